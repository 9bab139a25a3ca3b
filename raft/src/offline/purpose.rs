//! The operator's choice of how a recovered group treats the original group.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use quorumlog_runtime::env::Files;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::log::AddressList;
use crate::log::format::generation::{next_name, rehearsal_name};
use crate::log::format::names::FENCED;
use crate::log::format::resync_marker;

/// Terms that a fencing recovery skips. An election of the old group uses one term, and a restart
/// of its master at most 2^20.
const SKIPPED_TERMS: u64 = 100_000_000;

/// The effect of a recovery on the original group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// An old node stops when it meets the new group as a peer.
    Replace,
    /// The recovered node also calls these peer addresses, and stops the old nodes there.
    Fence(BTreeSet<String>),
    /// The copy and the original treat each other as unrelated groups.
    Rehearse,
}

impl Purpose {
    /// Returns the name that a recovery of the group `name` at `wall_ms` gives the new group.
    pub(super) fn group_name(&self, name: &str, wall_ms: i64) -> String {
        if *self == Purpose::Rehearse && !sabotage::on(Sabotage::RehearsalFences) {
            return rehearsal_name(name, wall_ms);
        }
        next_name(name, wall_ms)
    }

    /// Returns the first term of the new group. `last` is the highest term that the node knows.
    ///
    /// Name servers prefer the leader with the higher term. An old site that holds elections after
    /// the recovery must not take the routes back.
    pub(super) fn first_term(&self, last: u64) -> u64 {
        if matches!(self, Purpose::Fence(_)) && !sabotage::on(Sabotage::OldSiteOutranks) {
            return last + SKIPPED_TERMS + 1;
        }
        last + 1
    }

    /// Extends the fence list of the recovered directory `dir`, and removes its marker `fenced`.
    pub(super) fn record(&self, files: &dyn Files, dir: &Path) -> io::Result<()> {
        if let Purpose::Fence(addresses) = self {
            // The members before an earlier recovery may still return.
            let mut listed = AddressList::Fence.read(files, dir)?;
            listed.extend(addresses.iter().cloned());
            AddressList::Fence.write(files, dir, &listed)?;
        }
        let marker = dir.join(FENCED);
        if files.exists(&marker)? {
            resync_marker::remove(files, &marker)?;
        }
        Ok(())
    }
}
