//! Finds the changes of users that a restarted node has stored but not applied.
//!
//! The stored commit index trails the real one. A node that restarts without a leader therefore
//! applies fewer entries than it had applied before, and its state can have a user that it had
//! already deleted. Only a leader can decide whether the remaining entries are committed. Until
//! then, the node refuses the users that those entries change, and serves all other users.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quorumlog_limits::LogRateLimit;
use quorumlog_protocol::access::Change;
use quorumlog_raft::LogReader;
use quorumlog_store::Command;
use quorumlog_store::format::describe::{Described, describe};

use crate::handlers::context::Context;

/// The number of entries that one blocking call reads.
const STEP_ENTRIES: usize = 64;

/// A scan from the applied index to the end of the log. It runs once, because the node cannot have
/// applied a later entry before its restart.
#[derive(Clone, Default)]
pub(super) struct UnappliedUsers {
    next_index: u64,
    is_complete: bool,
    /// The log index of the last change of each user.
    changes: BTreeMap<String, u64>,
}

impl UnappliedUsers {
    /// Completes the scan, and returns the users with unapplied changes. Returns `None` if the log
    /// cannot be read. The next call then continues the scan.
    pub async fn names(
        &mut self,
        node: &Context,
        warnings: &LogRateLimit,
    ) -> Option<BTreeSet<String>> {
        while !self.is_complete {
            let mut scan = self.clone();
            scan.next_index = scan.next_index.max(node.store.applied_index() + 1);
            let log = node.routing.group.reader();
            match node.blocking(move |_| scan.step(&log)).await.ok()? {
                Ok(scan) => *self = scan,
                Err(error) => {
                    if warnings.allow().is_some() {
                        tracing::warn!(%error,
                            "cannot read the end of the log, so logins fail: check the disk");
                    }
                    return None;
                }
            }
        }
        let applied = node.store.applied_index();
        self.changes.retain(|_, index| *index > applied);
        Some(self.changes.keys().cloned().collect())
    }

    /// Reads the next entries. Blocks on disk I/O.
    fn step(mut self, log: &LogReader) -> io::Result<UnappliedUsers> {
        for _ in 0..STEP_ENTRIES {
            let Some(entry) = log.entry(self.next_index)? else {
                self.is_complete = true;
                break;
            };
            self.next_index += 1;
            // Raft's own entries have no payload.
            if entry.payload.is_empty() {
                continue;
            }
            for operation in describe(&entry.payload).map_err(io::Error::other)? {
                if let Described::Command(Command::ChangeUser { name, change, .. }) = operation
                    && may_revoke(&change)
                {
                    self.changes.insert(name, entry.id.index);
                }
            }
        }
        Ok(self)
    }
}

/// Returns whether a change can take a password or a right from an existing user.
fn may_revoke(change: &Change) -> bool {
    match change {
        Change::Create(_) | Change::Initialize(_) => false,
        // A new policy entry can deny access, or replace an entry with more actions.
        Change::Allow(_) | Change::Revoke(_) | Change::Update(_) | Change::Delete => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_but_a_creation_may_revoke_access() {
        for (change, expected) in [
            (Change::Create(Default::default()), false),
            (Change::Initialize(None), false),
            (Change::Update(Default::default()), true),
            (Change::Allow(Default::default()), true),
            (Change::Revoke(None), true),
            (Change::Delete, true),
        ] {
            assert_eq!(may_revoke(&change), expected, "{change:?}");
        }
    }
}
