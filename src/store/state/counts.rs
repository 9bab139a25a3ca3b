//! How many messages this node has stored as the leader since it started, by topic. No part of the replicated state.

use std::ops::AddAssign;

/// Upper bounds of the sizes that messages are counted by, bytes (RocketMQ's).
pub const SIZE_BOUNDS: [u32; 6] = [1 << 10, 4 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    pub messages: u64,
    /// Of whole records.
    pub bytes: u64,
    /// The requests that carried them.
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
    /// What was added since `before`; all of it where the count has begun again.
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    pub count: Count,
    /// Messages by the first of [`SIZE_BOUNDS`] that they do not exceed; then the larger ones.
    pub sizes: [u64; SIZE_BOUNDS.len() + 1],
}

/// How a message came into its topic: at once, or after it had waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Plain,
    Delayed,
    Timer,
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
