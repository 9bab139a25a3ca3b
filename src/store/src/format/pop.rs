//! Payload types of the POP operations in the log.

use std::ops::Range;

use quorumlog_protocol::names::pop_retry_topic;
use serde::{Deserialize, Serialize};

/// The parameters of one POP request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pop {
    /// Consumer group.
    pub group: String,
    /// Topic name.
    pub topic: String,
    /// Ids of the topic's queues that the request covers. It also covers the retry queue.
    pub queues: Range<i32>,
    /// Group wall time of the pop, in Unix milliseconds. Receipts contain this value.
    pub pop_ms: i64,
    /// Log time of the pop, in milliseconds.
    pub now_ms: i64,
    /// Time in milliseconds for which the popped messages stay invisible.
    pub invisible_ms: i64,
    /// Set for an orderly pop, which delivers nothing from a queue with a message in flight. The
    /// value is the number of retries after which a message is no longer redelivered.
    pub orderly: Option<i32>,
    /// Hash of the client's `attemptId`. A pop that repeats the id gets the same messages again.
    pub attempt: Option<u64>,
    /// Hash of the id of the client for which the broker renews the invisible time.
    pub holder: Option<u64>,
}

impl Pop {
    /// Returns the name of the stored topic and the queue id that `queue` denotes for this pop.
    pub fn locate(&self, queue: PopQueue) -> (String, i32) {
        match queue {
            PopQueue::Topic(id) => (self.topic.clone(), id),
            PopQueue::Retry => (pop_retry_topic(&self.group, &self.topic), 0),
        }
    }

    /// Iterates over all queues that the request covers.
    pub fn all_queues(&self) -> impl Iterator<Item = PopQueue> + use<> {
        let of_topic = self.queues.clone().map(PopQueue::Topic);
        of_topic.chain([PopQueue::Retry])
    }
}

/// A queue that a pop reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PopQueue {
    /// The queue of the topic with this id.
    Topic(i32),
    /// The retry queue of the group and topic.
    Retry,
}

quorumlog_tagged::tagged!(PopQueue { 0 => Topic(queue), 1 => Retry });

/// The messages that a pop has read from one queue, and asks apply to make invisible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopSelection {
    /// The queue that holds the messages.
    pub queue: PopQueue,
    /// Queue offsets of the selected messages, ascending.
    pub offsets: Vec<i64>,
    /// The examined offsets. `None` if the pop repeats an attempt.
    pub scanned: Option<Range<i64>>,
}

/// Identifies one delivery of popped messages from one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Consumer group.
    pub group: String,
    /// The topic that stores the messages. For retries, this is the POP retry topic.
    pub topic: String,
    /// Queue id.
    pub queue: i32,
    /// Queue offsets of the popped messages.
    pub offsets: Vec<i64>,
    /// The [`Pop::pop_ms`] of the delivery. It is compared only for equality, because group wall
    /// time can go backward.
    pub pop_ms: i64,
}

/// Identifies the message that a requeue operation replaces, for one group, with a copy in a retry
/// or dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requeue {
    /// Consumer group.
    pub group: String,
    /// The topic that stores the message.
    pub topic: String,
    /// Queue id.
    pub queue: i32,
    /// Queue offset of the message.
    pub offset: i64,
    /// The state that the message must still have. Otherwise the operation has no effect.
    pub expected: Expected,
}

/// The state in which the leader found a message that it requeues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// The message is in flight.
    InFlight {
        /// The [`Pop::pop_ms`] of the delivery.
        pop_ms: i64,
        /// The end of the invisible time in log time, or [`EVICTED`].
        until_ms: i64,
    },
    /// The message is the next one in a retry queue.
    Waiting,
    /// The message is a dead letter of the group that has been neither resent nor purged.
    DeadLetter,
}

quorumlog_tagged::tagged!(Expected {
    0 => InFlight { pop_ms, until_ms },
    1 => Waiting,
    2 => DeadLetter,
});

/// The end of the invisible time of a message whose segment retention waits to delete. It precedes
/// every log time.
pub const EVICTED: i64 = i64::MIN;

impl Requeue {
    /// Returns whether retention waits for the operation.
    pub fn is_eviction(&self) -> bool {
        matches!(self.expected, Expected::InFlight { until_ms, .. } if until_ms == EVICTED)
    }
}
