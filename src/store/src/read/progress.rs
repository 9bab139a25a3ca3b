//! The progress of a consumer group with one message.

use quorumlog_protocol::message::Record;

use crate::Store;

/// The relation of a consumer group's offset to one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageProgress {
    /// The group has no offset in the message's queue.
    NoOffset,
    /// The offset has not passed the message. A consumer may have pulled the message already.
    Waiting,
    /// The message is popped, and neither acknowledged nor requeued.
    InFlight,
    /// The offset has passed the message. This also happens if the message fails or is skipped.
    Passed,
}

impl Store {
    /// Returns the progress of `group` with a record whose queue offset has been filled in.
    pub fn message_progress(&self, group: &str, record: &Record<'_>) -> MessageProgress {
        let (topic, queue, offset) = (record.topic(), record.queue_id(), record.queue_offset());
        let state = self.shared.read();
        let topics = state.metadata.offsets.get(group);
        let Some(&committed) = topics.and_then(|topics| topics.get(topic)?.get(&queue)) else {
            return MessageProgress::NoOffset;
        };
        let popped = state.metadata.popped.get(group, topic, queue);
        // An unordered pop advances the offset before the acknowledgement.
        if popped.is_some_and(|popped| popped.get(offset).is_some()) {
            MessageProgress::InFlight
        } else if offset < popped.map_or(committed, |popped| popped.next(committed)) {
            MessageProgress::Passed
        } else {
            MessageProgress::Waiting
        }
    }
}
