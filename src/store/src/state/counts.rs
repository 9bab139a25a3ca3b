//! Counts of the messages that this node has stored as leader since it started. The counts are
//! local, and are not part of the replicated state.

use std::ops::AddAssign;

/// Upper bounds of the message size histogram in bytes, as in RocketMQ's metrics.
pub const SIZE_BOUNDS: [u32; 6] = [1 << 10, 4 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20];

/// Cumulative counts of messages, bytes and requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// Number of messages.
    pub messages: u64,
    /// Total length of the messages' records, in bytes.
    pub bytes: u64,
    /// Number of requests that carried the messages.
    pub times: u64,
}

impl AddAssign for Count {
    fn add_assign(&mut self, more: Count) {
        self.messages += more.messages;
        self.bytes += more.bytes;
        self.times += more.times;
    }
}

impl Count {
    /// Returns the increase since `before`, or `self` if the counters were reset in between.
    pub fn since(self, before: Count) -> Count {
        let added = || {
            Some(Count {
                messages: self.messages.checked_sub(before.messages)?,
                bytes: self.bytes.checked_sub(before.bytes)?,
                times: self.times.checked_sub(before.times)?,
            })
        };
        added().unwrap_or(self)
    }
}

/// Counts and size histogram of stored messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The total numbers of stored messages, bytes and requests.
    pub count: Count,
    /// Number of messages in each bucket of [`SIZE_BOUNDS`], not cumulative. The last element
    /// counts larger messages.
    pub sizes: [u64; SIZE_BOUNDS.len() + 1],
}

/// The way in which a message reached its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A message that a send stored directly.
    Plain,
    /// A message that was delivered from a delay level.
    Delayed,
    /// A message that was delivered by a timer.
    Timer,
    /// A message that was delivered from the half message of a transaction.
    Transaction,
}

impl Stored {
    pub(crate) fn without(self, part: &Stored) -> Stored {
        Stored {
            count: self.count.since(part.count),
            sizes: std::array::from_fn(|at| self.sizes[at] - part.sizes[at]),
        }
    }

    /// Counts the records of one send.
    pub(crate) fn add(&mut self, lengths: impl Iterator<Item = u32>) {
        self.count.times += 1;
        for length in lengths {
            self.count.messages += 1;
            self.count.bytes += u64::from(length);
            self.sizes[SIZE_BOUNDS.partition_point(|bound| *bound < length)] += 1;
        }
    }
}
