//! The processes that have called with the id of another running node.
//!
//! A cloned machine or volume has the id, the log and the secret of its original. No node dials it,
//! so it gives no vote and no acknowledgement. It can campaign, though, and its log is as recent as
//! any other while the group is idle. A voter therefore rejects a caller while its own link leads to
//! another process of that id.
//!
//! A restarted node looks the same until the connection to its previous process has timed out. That
//! process sends nothing more, however. If the original has responded after the first call, the
//! caller is a copy, and stays rejected while the original is down.

use std::collections::VecDeque;
use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

use crate::types::NodeId;

/// The time after the first call in which a packet of a previous process can still arrive.
const LATE_PACKETS: Duration = Duration::from_secs(1);
const CALLERS_MAX: usize = 64;

/// One run of a node's program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub node: NodeId,
    pub incarnation: u64,
}

/// The process at the configured address of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Original {
    pub incarnation: u64,
    /// The time since the link has received anything from it.
    pub silent_for: Duration,
}

struct Rejected {
    process: Process,
    since: Instant,
    is_copy: bool,
}

/// The rejected callers, ordered by their latest call.
#[derive(Default)]
pub(super) struct Copies(VecDeque<Rejected>);

impl Copies {
    /// Records a call at the time `now`, and returns whether the caller must be rejected.
    /// `original` is `None` while the link to the caller's id has no connection.
    pub fn rejects(&mut self, caller: Process, original: Option<Original>, now: Instant) -> bool {
        let place = self.0.iter().position(|known| known.process == caller);
        let known = place.and_then(|place| self.0.remove(place));
        let rejected = match original {
            // The address may have moved to the caller, as after the forced deletion of a pod.
            Some(original) if original.incarnation == caller.incarnation => None,
            Some(original) => {
                let mut rejected = known.unwrap_or(Rejected {
                    process: caller,
                    since: now,
                    is_copy: false,
                });
                rejected.is_copy |= now >= rejected.since + LATE_PACKETS + original.silent_for;
                Some(rejected)
            }
            // Any other caller must pass, because it may be a node that this node cannot dial.
            None => known.filter(|known| known.is_copy && !sabotage::on(Sabotage::CopyForgotten)),
        };
        let Some(rejected) = rejected else {
            return false;
        };
        if self.0.len() >= CALLERS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(rejected);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_caller_that_ran_beside_the_original_stays_rejected() {
        let caller = Process {
            node: 1,
            incarnation: 9,
        };
        // A call in each second. The link has no connection (`-`), leads to the caller (`=`), or
        // leads to another process that has been silent for this many seconds.
        for (case, links, expected) in [
            ("a one-way link", "--", "aa"),
            ("a restart after a power loss", "0123-", "rrrra"),
            ("a copy", "00--0", "rrrrr"),
            ("a moved address", "00-=-", "rrraa"),
        ] {
            let mut copies = Copies::default();
            let start = Instant::now();
            let call = |(second, link): (u64, char)| {
                let original = (link != '-').then(|| Original {
                    incarnation: if link == '=' { 9 } else { 1 },
                    silent_for: Duration::from_secs(link.to_digit(10).unwrap_or(0).into()),
                });
                match copies.rejects(caller, original, start + Duration::from_secs(second)) {
                    true => 'r',
                    false => 'a',
                }
            };
            let results: String = (0..).zip(links.chars()).map(call).collect();
            assert_eq!(results, expected, "{case}");
        }
    }
}
