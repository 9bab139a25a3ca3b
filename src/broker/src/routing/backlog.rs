//! Disk space for consumer groups while their unread messages fill the disk.
//!
//! Only their progress lets retention free space. Their commits, pops, acknowledgements and locks
//! may therefore continue when other metadata writes are refused. They use at most an eighth of the
//! disk reserve until the next trim, so another eighth remains for that trim or for a release.
//!
//! While some groups hold the oldest segment, the other groups may only acknowledge. Their progress
//! would use up that space, and cause no trim.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use quorumlog_api::{ClientRequest, Failure};
use quorumlog_raft::Position;

/// The writes between two trims may use one part in this many of the disk reserve.
const RESERVE_DIVISOR: u64 = 8;

/// The positions in the log at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub trimmed: Position,
    pub end: Position,
}

/// The state of the groups that hold the log on a full disk.
pub(crate) struct Backlog {
    /// The size of the disk reserve in bytes.
    reserve: u64,
    /// The log when the first write was admitted beyond the limit for metadata.
    begun: Mutex<Option<Extent>>,
    /// The groups that keep retention from deleting the oldest segment.
    holders: RwLock<BTreeSet<String>>,
    /// The reason why retention frees no space, with its remedy.
    advice: RwLock<Option<String>>,
    has_refused: AtomicBool,
}

impl Backlog {
    pub(super) fn new(reserve: u64) -> Backlog {
        Backlog {
            reserve,
            begun: Mutex::default(),
            holders: RwLock::default(),
            advice: RwLock::default(),
            has_refused: AtomicBool::new(false),
        }
    }

    /// Returns whether another write fits, with `free` bytes on the leader's disk. The count also
    /// protects followers with less space. The free space also protects a restarted leader.
    pub(super) fn admits(&self, log: Extent, free: u64) -> bool {
        let allowance = self.reserve / RESERVE_DIVISOR;
        let mut begun = self.begun.lock();
        begun.take_if(|begun| begun.trimmed != log.trimmed);
        let used = log.end.saturating_sub(begun.get_or_insert(log).end);
        used < allowance && free > self.reserve / 2 + allowance
    }

    /// Starts a new count. Call this while the disks accept metadata.
    pub(crate) fn reset(&self) {
        self.begun.lock().take();
    }

    /// Returns the previous holders.
    pub(crate) fn replace_holders(&self, groups: BTreeSet<String>) -> BTreeSet<String> {
        std::mem::replace(&mut self.holders.write(), groups)
    }

    pub(super) fn is_holder(&self, group: &str) -> bool {
        self.holders.read().contains(group)
    }

    /// Returns the consumer group of a request that can lead to a trim, and stores no message.
    /// Changes of the invisible time are omitted, because a failing consumer repeats them for ever.
    pub(super) fn advanced_group<'a>(&self, request: &'a ClientRequest) -> Option<&'a str> {
        let group: &str = match request {
            ClientRequest::Ack(ack) => return Some(&ack.group),
            ClientRequest::BatchAck(batch) => return Some(&batch.0.first()?.group),
            ClientRequest::CommitOffset(commit) => &commit.group,
            ClientRequest::Pop(pop) => &pop.source.group,
            ClientRequest::Lock(lock) => &lock.0.consumer_group,
            ClientRequest::Unlock(unlock) => &unlock.0.consumer_group,
            _ => return None,
        };
        let holders = self.holders.read();
        (holders.is_empty() || holders.contains(group)).then_some(group)
    }

    pub(crate) fn set_advice(&self, advice: Option<String>) {
        *self.advice.write() = advice;
    }

    /// Returns whether this node has refused a write for space since the last call.
    pub(crate) fn take_refusals(&self) -> bool {
        self.has_refused.swap(false, Ordering::Relaxed)
    }

    /// Adds the cause and its remedy to the refusal of a full disk.
    pub(crate) fn explain(&self, refusal: Failure) -> Failure {
        if !matches!(refusal, Failure::DiskFull { .. } | Failure::ReplicasFull) {
            return refusal;
        }
        self.has_refused.store(true, Ordering::Relaxed);
        match self.advice.read().clone() {
            Some(advice) => Failure::Held {
                full: Box::new(refusal),
                advice,
            },
            None => refusal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_uses_an_eighth_of_the_reserve_between_two_trims() {
        let backlog = Backlog::new(800);
        for (trimmed, end, free, expected) in [
            (0, 1_000, 9_000, true),
            (0, 1_099, 9_000, true),
            (0, 1_100, 9_000, false),
            (10, 1_100, 501, true),
            (10, 1_100, 500, false),
        ] {
            let is_admitted = backlog.admits(Extent { trimmed, end }, free);
            assert_eq!(is_admitted, expected, "{trimmed} {end} {free}");
        }
    }
}
