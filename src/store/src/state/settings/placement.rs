//! The replicated part of leader placement. It outlives every leader.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::format::command::{CommandOutcome, PlacementChange};
use crate::format::rejection::Rejection;

const BACK_OFF_MIN_MS: i64 = 30_000;
const BACK_OFF_MAX_MS: i64 = 4 * 60_000;
/// The time without a transfer to a node after which its back-off starts at the minimum again.
const RESET_AFTER_MS: i64 = 60 * 60_000;

/// The nodes in maintenance, and the back-off of automatic transfers. All times are log time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementState {
    /// The start of each node's maintenance in ms, by node id.
    pub maintenance: BTreeMap<u64, i64>,
    /// The latest automatic transfer to each node, whether or not it has succeeded.
    transfers: BTreeMap<u64, Transfer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Transfer {
    at_ms: i64,
    back_off_ms: i64,
}

impl PlacementState {
    /// Returns whether it is too early for another automatic transfer to `node`.
    pub fn backs_off(&self, node: u64, now_ms: i64) -> bool {
        let last = self.transfers.get(&node);
        last.is_some_and(|last| now_ms.saturating_sub(last.at_ms) < last.back_off_ms)
    }

    /// Returns whether an earlier transfer to `node` counts towards its back-off.
    pub fn has_transfer(&self, node: u64) -> bool {
        self.transfers.contains_key(&node)
    }

    /// Applies a change. The beginning of a maintenance ends all back-offs, because the leadership
    /// must move now.
    pub(crate) fn apply(
        &mut self,
        node: u64,
        change: PlacementChange,
        now_ms: i64,
    ) -> CommandOutcome {
        match change {
            PlacementChange::BeginMaintenance(_) if self.maintenance.contains_key(&node) => {}
            PlacementChange::BeginMaintenance(voters) => {
                let stays = |voter: &&u64| **voter != node && !self.maintenance.contains_key(voter);
                if voters.iter().filter(stays).count() <= voters.len() / 2 {
                    return CommandOutcome::Rejected(Rejection::Maintenance);
                }
                self.maintenance.insert(node, now_ms);
                self.transfers.clear();
            }
            PlacementChange::EndMaintenance => {
                self.maintenance.remove(&node);
            }
            PlacementChange::Settled => {
                self.transfers.remove(&node);
            }
            PlacementChange::Transfer => {
                let back_off_ms = match self.transfers.get(&node) {
                    Some(last) if now_ms.saturating_sub(last.at_ms) < RESET_AFTER_MS => {
                        last.back_off_ms.saturating_mul(2).min(BACK_OFF_MAX_MS)
                    }
                    _ => BACK_OFF_MIN_MS,
                };
                let at_ms = now_ms;
                self.transfers.insert(node, Transfer { at_ms, back_off_ms });
            }
        }
        CommandOutcome::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_back_off_doubles_up_to_a_limit_and_resets_after_an_hour() {
        let (mut state, mut now_ms) = (PlacementState::default(), 0);
        for _ in 0..2 {
            for seconds in [30, 60, 120, 240, 240] {
                state.apply(1, PlacementChange::Transfer, now_ms);
                now_ms += seconds * 1000;
                assert!(state.backs_off(1, now_ms - 1), "{seconds}");
                assert!(!state.backs_off(1, now_ms) && !state.backs_off(2, now_ms - 1));
            }
            now_ms += RESET_AFTER_MS;
        }
    }

    #[test]
    fn a_majority_stays_out_of_maintenance() {
        let mut state = PlacementState::default();
        for (now_ms, node) in (0..).zip([1, 1, 9, 2, 3]) {
            let change = PlacementChange::BeginMaintenance(vec![1, 2, 3, 4, 5]);
            let outcome = state.apply(node, change, now_ms);
            assert_eq!(outcome == CommandOutcome::Done, node != 3);
        }
        assert_eq!(state.maintenance, [(1, 0), (9, 2), (2, 3)].into());
    }
}
