//! The decisions of the gate (admission control for writes and lease reads) as pure functions, a
//! short-lived cache of the last positive decision, and the disk space thresholds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

use super::quorum::{Quorum, read_lease};
use crate::types::{NodeId, Refusal, Role, WriteKind};

/// The node state on which the gate decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GateInput {
    pub role: Role,
    pub leader: Option<NodeId>,
    /// True if this node has applied every write that was acknowledged before the current term.
    pub ready: bool,
    /// State of the lease grants in the current term.
    pub quorum: Quorum,
    pub lease: Duration,
    /// True for a sole voter, which needs no lease.
    pub alone: bool,
    /// True if a leadership transfer may have started in the current term.
    pub transfer_started: bool,
    pub stopping: bool,
}

/// Decides whether this node may serve a linearizable read from local state. Requires a valid read
/// lease, because another leader may have acknowledged newer writes once the lease has expired.
pub(crate) fn read(input: &GateInput) -> Result<(), Refusal> {
    lead(input)?;
    if !input.alone && !input.quorum.has_majority_lease {
        let since = input.quorum.since.unwrap_or(input.lease);
        return Err(no_lease(since, read_lease(input.lease)));
    }
    Ok(())
}

fn no_lease(since: Duration, lease: Duration) -> Refusal {
    Refusal::NoLease {
        since_ms: since.as_millis() as u64,
        lease_ms: lease.as_millis() as u64,
    }
}

/// Decides whether this node may propose a write.
///
/// The write lease ends one `lease` after the newest request that a majority has answered was sent.
/// Safety does not depend on it, because no write is acknowledged before it commits. It only lets a
/// leader without a majority reject writes quickly.
pub(crate) fn lead(input: &GateInput) -> Result<(), Refusal> {
    if input.stopping {
        return Err(Refusal::Stopping);
    }
    if input.role != Role::Leader {
        return Err(Refusal::NotLeader {
            leader: input.leader,
        });
    }
    if !input.alone {
        let since = match input.quorum.since {
            Some(since) => since,
            // Just elected: the first responses are still in flight.
            None if !input.ready => return Err(Refusal::NotReady),
            None => input.lease,
        };
        if since >= input.lease {
            return Err(no_lease(since, input.lease));
        }
    }
    // Until the leader is ready, its state may lack writes that the previous leader acknowledged.
    // The target of a leadership transfer is elected regardless of any lease.
    if (!input.ready && !sabotage::on(Sabotage::NotReady)) || input.transfer_started {
        return Err(Refusal::NotReady);
    }
    Ok(())
}

/// Time for which the decision that this node may propose writes is cached. Each entry is checked
/// again when it is proposed.
const OPEN_FOR: Duration = Duration::from_millis(1);

/// Cache of the last decision that the gate is open for every kind of write. It avoids evaluating
/// the gate for each message under load.
pub(crate) struct LastOpen {
    start: Instant,
    /// Expiry of the cached decision that writes may be proposed, in microseconds after `start`.
    until_us: AtomicU64,
}

impl LastOpen {
    pub fn new() -> LastOpen {
        LastOpen {
            start: Instant::now(),
            until_us: AtomicU64::new(0),
        }
    }

    /// Invalidates the cached decision that writes may be proposed.
    pub fn invalidate(&self) {
        self.until_us.store(0, Ordering::Relaxed);
    }

    /// Evaluates `gate`, unless a cached positive decision is still valid.
    pub fn check(
        &self,
        write_kind: WriteKind,
        gate: impl FnOnce() -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let now = self.start.elapsed();
        if (now.as_micros() as u64) < self.until_us.load(Ordering::Relaxed) {
            return Ok(());
        }
        gate()?;
        if write_kind == WriteKind::Messages {
            let until = (now + OPEN_FOR).as_micros() as u64;
            self.until_us.store(until, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Free disk space at the last check, and the restrictions that follow from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpaceLevel {
    pub free: u64,
    /// True if free disk space is below the reserve, so that message proposals are rejected.
    pub refuse_messages: bool,
    /// True if free disk space is below three quarters of the reserve, so that metadata proposals
    /// are rejected too. The next quarter is for writes that free space.
    pub refuse_metadata: bool,
    /// True if free disk space is below half of the reserve, so that all proposals and entries from
    /// the leader are rejected. The remaining half is for votes, checkpoints, indexes, and entries
    /// that were in flight.
    pub refuse_entries: bool,
}

/// A disk that was full accepts writes again only when free space reaches `reserve + reserve /
/// HYSTERESIS_DIVISOR`, which prevents flapping.
const HYSTERESIS_DIVISOR: u64 = 16;

impl SpaceLevel {
    /// Returns the write restrictions for a new measurement of `free` disk bytes, with hysteresis.
    pub(crate) fn update(self, free: u64, reserve: u64) -> SpaceLevel {
        let enough = if self.refuse_messages {
            reserve.saturating_add(reserve / HYSTERESIS_DIVISOR)
        } else {
            reserve
        };
        SpaceLevel {
            free,
            refuse_messages: free < enough,
            refuse_metadata: free < enough / 4 * 3,
            refuse_entries: free < enough / 2,
        }
    }

    /// Returns the kind of write with the highest free space requirement that may still be
    /// proposed, if any.
    pub(crate) fn accepts(self) -> Option<WriteKind> {
        match (
            self.refuse_messages,
            self.refuse_metadata,
            self.refuse_entries,
        ) {
            (false, ..) => Some(WriteKind::Messages),
            (true, false, _) => Some(WriteKind::State),
            (true, true, false) => Some(WriteKind::Reclaim),
            (true, true, true) => None,
        }
    }
}

#[cfg(test)]
mod tests;
