//! The accident of a run, and the lengths of its phases.

use quorumlog_drills::rng::Rng;

use crate::plan::{between, pick};

/// The event that makes the group lose committed entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accident {
    /// All nodes start with empty volumes.
    Wiped,
    /// All nodes start with snapshots of their volumes.
    RolledBack,
    /// Two nodes lose power under `ASYNC_FLUSH`, while the third node is down.
    LostTail,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) seed: u64,
    pub(super) accident: Accident,
    /// Time from the start to the snapshots of the volumes, in milliseconds.
    pub(super) common_ms: u64,
    /// Time from the snapshots to the accident, in milliseconds.
    pub(super) old_branch_ms: u64,
    /// Time from the accident to the return of the first volume, in milliseconds.
    pub(super) new_branch_ms: u64,
    /// Number of volumes that return.
    pub(super) returning: usize,
    /// Whether retention purges the common entries.
    pub(super) purges: bool,
    /// Whether the operator empties a node of the majority instead of the refused node.
    pub(super) empties_wrong_node: bool,
}

impl Plan {
    /// Derives a plan in which each of the three phases takes up to `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        use Accident::*;
        let rng = &mut Rng::new(seed);
        // A short phase leaves a branch without committed entries, or interrupts a bootstrap.
        let phase_ms = |rng: &mut Rng| {
            let longest_ms = if rng.percent(15) {
                100
            } else {
                1 + seconds * 1000
            };
            between(rng, 0..longest_ms)
        };
        Plan {
            seed,
            accident: *pick(
                &[Wiped, Wiped, RolledBack, RolledBack, RolledBack, LostTail],
                rng,
            ),
            common_ms: 2000 + phase_ms(rng),
            old_branch_ms: phase_ms(rng),
            new_branch_ms: phase_ms(rng) + phase_ms(rng),
            returning: *pick(&[1, 1, 2], rng),
            purges: rng.percent(25),
            empties_wrong_node: rng.percent(20),
        }
    }
}
