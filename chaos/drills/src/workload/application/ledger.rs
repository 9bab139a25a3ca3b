//! The record of all sends and deliveries of the application, and its comparison with the stored
//! messages.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Instant;

use crate::wire::{Record, SendOutcome, code};
use crate::workload::payload::key_of;

/// A queue of the application's topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Queue {
    pub broker: String,
    pub id: i32,
}

impl Queue {
    pub fn new(broker: &str, id: i32) -> Queue {
        let broker = broker.to_owned();
        Queue { broker, id }
    }
}

/// A sequence of operations that pauses as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stream {
    /// All sends of the unordered producers.
    Producer,
    /// The sends of one key by the ordered producer.
    Ordered(usize),
    /// The deliveries from one queue.
    Consumer(Queue),
}

/// The result of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SendResult {
    /// `SEND_OK`. Only this result is an acknowledgement.
    Ok,
    /// The master stored the message, and a slave did not confirm it in time.
    FlushSlaveTimeout,
    /// The master stored the message, and has no slave in sync.
    SlaveNotAvailable,
    /// The broker refused the message.
    Refused,
    /// The message may or may not be stored.
    Unknown,
    /// The message was not sent, because no master could be reached.
    NoMaster,
}

impl fmt::Display for SendResult {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            SendResult::Ok => "SEND_OK",
            SendResult::FlushSlaveTimeout => "FLUSH_SLAVE_TIMEOUT",
            SendResult::SlaveNotAvailable => "SLAVE_NOT_AVAILABLE",
            SendResult::Refused => "REFUSED",
            SendResult::Unknown => "UNKNOWN",
            SendResult::NoMaster => "NO_MASTER",
        })
    }
}

/// One completed send.
#[derive(Clone, Debug)]
pub struct Sent {
    pub(crate) stream: Stream,
    /// The message's unique key.
    pub key: String,
    /// The broker that received the request, if any.
    pub to: Option<SocketAddr>,
    /// Start of the send.
    pub begun: Instant,
    /// Completion of the send.
    pub done: Instant,
    /// The result.
    pub result: SendResult,
    /// The response code, if a response arrived.
    pub code: Option<i32>,
    /// The queue and the offset in the response, if the message was stored.
    pub place: Option<(i32, i64)>,
}

impl Sent {
    /// Describes a send that completes now. `outcome` is `None` if the message was not sent.
    pub(crate) fn new(
        stream: Stream,
        key: &str,
        to: Option<SocketAddr>,
        begun: Instant,
        outcome: Option<SendOutcome>,
    ) -> Sent {
        let (result, code) = match &outcome {
            Some(SendOutcome::Ok(stored)) => match stored.code {
                code::SLAVE_NOT_AVAILABLE => (SendResult::SlaveNotAvailable, Some(stored.code)),
                code::FLUSH_SLAVE_TIMEOUT => (SendResult::FlushSlaveTimeout, Some(stored.code)),
                _ => (SendResult::Ok, Some(stored.code)),
            },
            None | Some(SendOutcome::Fail { code: -1, .. }) => (SendResult::NoMaster, None),
            Some(SendOutcome::Fail { code, .. }) => (SendResult::Refused, Some(*code)),
            Some(SendOutcome::Info { code, .. }) => (SendResult::Unknown, *code),
        };
        let stored = outcome.as_ref().and_then(SendOutcome::stored);
        Sent {
            stream,
            key: key.to_owned(),
            to,
            begun,
            done: Instant::now(),
            result,
            code,
            place: stored.map(|stored| (stored.queue, stored.offset)),
        }
    }
}

/// A message that a broker returned, and its queue and offset.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Placed {
    key: String,
    queue: Queue,
    offset: i64,
}

impl Placed {
    /// Takes the keys from the bodies, so that a corrupt message counts as missing.
    pub fn all(queue: &Queue, records: &[Record]) -> impl Iterator<Item = Placed> {
        records.iter().map(|record| Placed {
            key: key_of(&record.body).unwrap_or_else(|damage| format!("damaged: {damage}")),
            queue: Queue::new(&queue.broker, record.queue),
            offset: record.offset,
        })
    }
}

/// The result of comparing the sends and deliveries with the stored messages.
///
/// The last three lists are violations only if each queue has one producer, which does not retry.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    /// Number of sends that returned `SEND_OK`.
    pub acknowledged: u64,
    /// Number of sends that a broker refused.
    pub refused: u64,
    /// Number of sends with an unknown result. It includes `FLUSH_SLAVE_TIMEOUT` and
    /// `SLAVE_NOT_AVAILABLE`, because a failover may lose such a message.
    pub unknown: u64,
    /// Number of sends with an unknown result whose message is stored.
    pub unknown_found: u64,
    /// Number of distinct stored messages.
    pub stored: u64,
    /// The acknowledged messages that are not stored, in the order of their acknowledgement.
    pub lost: Vec<Sent>,
    /// Keys of the stored messages that a consumer group did not receive.
    pub missed: Vec<String>,
    /// Whether all consumers reached the end of the queues. Otherwise `missed` includes the
    /// messages that they had not reached yet.
    pub consumers_finished: bool,
    /// Keys of the refused messages that are stored.
    pub refused_but_stored: Vec<String>,
    /// Keys of the messages that are stored more than once.
    pub duplicates: Vec<String>,
    /// Keys of the messages whose offset was also given to another message, or was lower than the
    /// offset of an earlier send to the same queue.
    pub reused_offsets: Vec<String>,
}

/// The progress of one consumer group.
#[derive(Default)]
pub(super) struct Consumed {
    received: HashSet<Placed>,
    next_offsets: BTreeMap<Queue, i64>,
}

/// The observations of all clients of an application.
#[derive(Default)]
pub struct Ledger {
    /// All send attempts, in the order of completion.
    pub sends: Vec<Sent>,
    /// The start and the end of every successful operation, in the order of completion.
    pub successes: BTreeMap<Stream, Vec<Range<Instant>>>,
    /// The start of each send for which the unordered producer returned an error.
    pub failed_sends: Vec<Instant>,
    /// The keys of the ordered producer that were stored in more than one queue.
    pub moved_keys: BTreeSet<usize>,
    /// All consumer groups, including the groups that have received nothing.
    pub(super) groups: BTreeMap<String, Consumed>,
}

impl Ledger {
    pub fn succeeded(&mut self, stream: Stream, during: Range<Instant>) {
        self.successes.entry(stream).or_default().push(during);
    }

    /// Records the response to one pull.
    pub fn consumed(
        &mut self,
        group: &str,
        queue: &Queue,
        messages: impl IntoIterator<Item = Placed>,
        next: i64,
    ) {
        let group = self.groups.entry(group.to_owned()).or_default();
        group.received.extend(messages);
        group.next_offsets.insert(queue.clone(), next);
    }

    /// Returns whether every group is beyond all of the `stored` messages.
    pub fn has_passed(&self, stored: &[Placed]) -> bool {
        stored.iter().rev().all(|Placed { queue, offset, .. }| {
            let mut groups = self.groups.values();
            groups.all(|group| group.next_offsets.get(queue) > Some(offset))
        })
    }

    /// Audits the first `count` sends. `stored` must have been read after they completed.
    pub fn audit(&self, count: usize, stored: &[Placed]) -> Audit {
        let mut copies: HashMap<&str, usize> = HashMap::new();
        for message in stored {
            *copies.entry(&message.key).or_default() += 1;
        }
        let sends = &self.sends[..count];
        let with = |result| sends.iter().filter(move |sent| sent.result == result);
        let is_stored = |sent: &&Sent| copies.contains_key(sent.key.as_str());
        let missed = stored.iter().filter(|message| {
            let mut groups = self.groups.values();
            groups.any(|group| !group.received.contains(*message))
        });
        let lost = with(SendResult::Ok).filter(|sent| !is_stored(sent));
        let refused_but_stored = with(SendResult::Refused).filter(is_stored);
        let unknown = with(SendResult::Unknown)
            .chain(with(SendResult::FlushSlaveTimeout))
            .chain(with(SendResult::SlaveNotAvailable));
        let duplicates = copies.iter().filter(|(_, copies)| **copies > 1);
        Audit {
            acknowledged: with(SendResult::Ok).count() as u64,
            refused: with(SendResult::Refused).count() as u64,
            unknown: unknown.clone().count() as u64,
            unknown_found: unknown.filter(is_stored).count() as u64,
            stored: copies.len() as u64,
            lost: lost.cloned().collect(),
            missed: missed.map(|message| message.key.clone()).collect(),
            consumers_finished: self.has_passed(stored),
            refused_but_stored: refused_but_stored.map(|sent| sent.key.clone()).collect(),
            duplicates: duplicates.map(|(key, _)| (*key).to_owned()).collect(),
            reused_offsets: self.reused_offsets(sends, stored),
        }
    }

    fn reused_offsets(&self, sends: &[Sent], stored: &[Placed]) -> Vec<String> {
        let responses = sends
            .iter()
            .filter_map(|sent| Some((sent.place?, &sent.key)));
        let mut reused = BTreeSet::new();
        // Each queue has one producer, which waits for each response.
        let mut highest = BTreeMap::new();
        for ((queue, offset), key) in responses.clone() {
            let highest = highest.entry(queue).or_insert(-1);
            if offset <= *highest {
                reused.insert(key);
            }
            *highest = offset.max(*highest);
        }
        let received = self.groups.values().flat_map(|group| &group.received);
        let read = received
            .chain(stored)
            .map(|message| ((message.queue.id, message.offset), &message.key));
        let mut owners = HashMap::new();
        for (place, key) in responses.chain(read) {
            if *owners.entry(place).or_insert(key) != key {
                reused.insert(key);
            }
        }
        reused.into_iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed(messages: &[(&str, i64)]) -> Vec<Placed> {
        let one = |(key, offset): &(&str, i64)| Placed {
            key: (*key).to_owned(),
            queue: Queue::new("a", 0),
            offset: *offset,
        };
        messages.iter().map(one).collect()
    }

    /// Builds a ledger in which all groups have received `received`.
    fn ledger(sends: &[(&str, SendResult, Option<i64>)], received: &[(&str, i64)]) -> Ledger {
        let mut ledger = Ledger::default();
        for (key, result, offset) in sends {
            ledger.sends.push(Sent {
                result: *result,
                place: offset.map(|offset| (0, offset)),
                ..Sent::new(Stream::Producer, key, None, Instant::now(), None)
            });
        }
        let next = received.last().map_or(0, |(_, offset)| offset + 1);
        for group in ["first", "second"] {
            ledger.consumed(group, &Queue::new("a", 0), placed(received), next);
        }
        ledger
    }

    #[test]
    fn only_send_ok_counts_as_lost_and_a_gap_in_the_offsets_is_no_violation() {
        let sends = [
            ("a", SendResult::Ok, Some(0)),
            ("b", SendResult::Ok, Some(1)),
            ("c", SendResult::SlaveNotAvailable, Some(2)),
            ("d", SendResult::Unknown, None),
            ("e", SendResult::Ok, Some(1 << 40)),
        ];
        let stored = [("a", 0), ("e", 1 << 40)];
        let audit = ledger(&sends, &stored).audit(5, &placed(&stored));
        let lost: Vec<_> = audit.lost.iter().map(|sent| &*sent.key).collect();
        assert_eq!(lost, ["b"]);
        assert!(audit.missed.is_empty() && audit.reused_offsets.is_empty());
    }

    #[test]
    fn a_restore_that_reuses_offsets_makes_the_consumer_miss_messages() {
        let sends = [
            ("a", SendResult::Ok, Some(0)),
            ("b", SendResult::Ok, Some(1)),
            ("c", SendResult::Ok, Some(1)),
            ("d", SendResult::Ok, Some(2)),
        ];
        let ledger = ledger(&sends, &[("a", 0), ("b", 1), ("d", 2)]);
        let stored = placed(&[("a", 0), ("c", 1), ("d", 2)]);
        assert!(ledger.has_passed(&stored) && !ledger.has_passed(&placed(&[("e", 3)])));
        let audit = ledger.audit(4, &stored);
        assert_eq!(audit.missed, ["c"]);
        assert_eq!(audit.reused_offsets, ["c"]);
    }

    #[test]
    fn refused_and_duplicated_messages_are_found() {
        let sends = [
            ("a", SendResult::Ok, Some(0)),
            ("b", SendResult::Refused, None),
        ];
        let stored = [("a", 0), ("b", 1), ("a", 2)];
        let audit = ledger(&sends, &stored).audit(2, &placed(&stored));
        assert_eq!(audit.refused_but_stored, ["b"]);
        assert_eq!(audit.duplicates, ["a"]);
    }
}
