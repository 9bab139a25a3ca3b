//! The gate in front of every proposal and every read of the newest state: a pure decision. Also remembers for a
//! moment that it was open for writes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::quorum::{Quorum, read_lease};
use crate::sabotage::{self, Sabotage};
use crate::types::{NodeId, Refusal, Role, WriteKind};

/// What the gate looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GateInput {
    pub role: Role,
    pub leader: Option<NodeId>,
    /// See `View::ready`, for the term this node is in now.
    pub ready: bool,
    /// Of this node's term.
    pub quorum: Quorum,
    pub lease: Duration,
    /// A group of one needs no answers.
    pub alone: bool,
    /// See `DiskSpace::transfer_started`, for the term this node is in now.
    pub transfer_started: bool,
    pub stopping: bool,
}

/// May this node, as the leader, answer reads of the newest state now? Another one may lead, and have acknowledged
/// more, once the votes of a majority are free.
pub(crate) fn read(input: &GateInput) -> Result<(), Refusal> {
    lead(input)?;
    if !input.alone && !input.quorum.has_majority_lease {
        let since = input.quorum.since.unwrap_or(input.lease);
        return Err(no_lease(since, read_lease(input.lease)));
    }
    // Whom it asked to take over is elected without regard to any lease.
    if input.transfer_started {
        Err(Refusal::NotReady)
    } else {
        Ok(())
    }
}

fn no_lease(since: Duration, lease: Duration) -> Refusal {
    Refusal::NoLease {
        since_ms: since.as_millis() as u64,
        lease_ms: lease.as_millis() as u64,
    }
}

/// May this node act as the leader now? The lease ends one `lease` after the sending of the newest message
/// that a majority answered. Safety does not depend on this lease: no write is acknowledged before a majority has it
/// in this leader's term. It only lets a leader without a majority refuse quickly.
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
            // Just elected: the answers to its first messages are under way.
            None if !input.ready => return Err(Refusal::NotReady),
            None => input.lease,
        };
        if since >= input.lease {
            return Err(no_lease(since, input.lease));
        }
    }
    // I-8: the state may lack what the leader before has acknowledged.
    if !input.ready && !sabotage::on(Sabotage::NotReady) {
        return Err(Refusal::NotReady);
    }
    Ok(())
}

/// For how long the gate counts as open after a look at it. Every entry is checked again when it is proposed.
const OPEN_FOR: Duration = Duration::from_millis(1);

/// When the gate was last found open for every kind of write. Under load it is asked thousands of times in between.
pub(crate) struct LastOpen {
    start: Instant,
    /// Microseconds after `start` until which it counts as open.
    until_us: AtomicU64,
}

impl LastOpen {
    pub fn new() -> LastOpen {
        LastOpen {
            start: Instant::now(),
            until_us: AtomicU64::new(0),
        }
    }

    /// The gate was found shut: the next look asks it again.
    pub fn forget(&self) {
        self.until_us.store(0, Ordering::Relaxed);
    }

    /// Asks `gate` unless it was open a moment ago.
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

/// Free space as last looked at, with the memory that keeps a nearly full disk from flapping.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpaceLevel {
    pub free: u64,
    /// No new messages are proposed.
    pub refuse_messages: bool,
    /// Nothing else that is new either.
    pub refuse_proposals: bool,
    /// Nothing that others propose is taken either: what was under way when it became full had half of the
    /// reserve, the other half is for votes, checkpoints and indexes.
    pub refuse_entries: bool,
}

/// More than the reserve that must be free before a disk that was full takes writes again: a sixteenth.
const HYSTERESIS_DIVISOR: u64 = 16;

impl SpaceLevel {
    /// What is known after another look.
    pub(crate) fn look(self, free: u64, reserve: u64) -> SpaceLevel {
        let enough = if self.refuse_messages {
            reserve.saturating_add(reserve / HYSTERESIS_DIVISOR)
        } else {
            reserve
        };
        SpaceLevel {
            free,
            refuse_messages: free < enough,
            refuse_proposals: free < enough / 4 * 3,
            refuse_entries: free < enough / 2,
        }
    }

    /// The heaviest entries that may be proposed.
    pub(crate) fn accepts(self) -> Option<WriteKind> {
        match (self.refuse_messages, self.refuse_proposals) {
            (false, _) => Some(WriteKind::Messages),
            (true, false) => Some(WriteKind::State),
            (true, true) => None,
        }
    }
}

#[cfg(test)]
mod tests;
