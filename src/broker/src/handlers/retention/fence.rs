//! The order between trims and the writes that protect a consumer group.
//!
//! The leader plans a trim from its applied state, and apply does not check the plan. A trim that
//! was planned before a protection took effect must therefore not follow it in the log. A plan
//! starts with a [`Ticket`]. The trim is proposed only if no protection has been in flight since,
//! and if the term has not changed. Otherwise the next round plans again.

use std::sync::Arc;

use parking_lot::Mutex;
use quorumlog_api::Failure;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::routing::write::Guard;

/// Returns the refusal of a write that [`Fence::admit_protection`] has not admitted.
pub(super) fn deletion_in_progress() -> Failure {
    Failure::Busy("a deletion of old messages is in progress: retry".into())
}

#[derive(Default)]
struct Counts {
    protections_in_flight: u64,
    protections_ended: u64,
    /// The trims that have passed the fence, and may not be in the proposer's queue yet.
    trims: u64,
}

/// The state of a [`Fence`] before the plan of a trim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket {
    term: u64,
    protections_ended: u64,
}

#[derive(Default)]
pub(super) struct Fence(Arc<Mutex<Counts>>);

impl Fence {
    pub fn ticket(&self, term: u64) -> Ticket {
        Ticket {
            term,
            protections_ended: self.0.lock().protections_ended,
        }
    }

    /// Admits a trim, unless its plan may be outdated. Keep the guard until the trim is queued.
    pub fn admit_trim(&self, ticket: Ticket, term: u64) -> Option<Guard> {
        let mut counts = self.0.lock();
        let now = Ticket {
            term,
            protections_ended: counts.protections_ended,
        };
        let is_current = ticket == now && counts.protections_in_flight == 0;
        if !is_current && !sabotage::on(Sabotage::TrimFollowsProtection) {
            return None;
        }
        counts.trims += 1;
        Some(self.on_drop(|counts| counts.trims -= 1))
    }

    /// Admits a protection, unless a trim could still follow it. Keep the guard until the outcome
    /// of the write is known.
    pub fn admit_protection(&self) -> Option<Guard> {
        let mut counts = self.0.lock();
        if counts.trims > 0 {
            return None;
        }
        counts.protections_in_flight += 1;
        Some(self.on_drop(|counts| {
            counts.protections_in_flight -= 1;
            counts.protections_ended += 1;
        }))
    }

    fn on_drop(&self, end: fn(&mut Counts)) -> Guard {
        Box::new(std::mem::DropGuard::new(self.0.clone(), move |counts| {
            end(&mut counts.lock());
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trim_never_follows_a_protection_that_its_plan_has_missed() {
        let fence = Fence::default();
        let before = fence.ticket(1);
        let protection = fence.admit_protection().unwrap();
        let during = fence.ticket(1);
        assert!(fence.admit_trim(during, 1).is_none(), "an outdated trim");
        drop(protection);
        assert!(fence.admit_trim(before, 1).is_none());
        assert!(fence.admit_trim(during, 1).is_none());
        assert!(fence.admit_trim(fence.ticket(1), 3).is_none());

        let trim = fence.admit_trim(fence.ticket(1), 1).unwrap();
        assert!(fence.admit_protection().is_none());
        drop(trim);
        assert!(fence.admit_protection().is_some());
    }
}
