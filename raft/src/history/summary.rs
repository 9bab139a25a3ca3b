//! The summary of a log that nodes exchange, and the pure rules that prove a fork.

use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};

use crate::types::{NodeId, Position, Stamp, Terms};

/// The history of one node's log at one instant. A missing value proves nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The log id: the first stamp, once it is committed.
    pub log: Option<Stamp>,
    pub terms: Terms,
    /// Index of the last entry.
    pub last: Option<u64>,
    /// Position after the last entry.
    pub end: Position,
    /// Index of the last entry that the node knows to be committed. A master or a slave reports
    /// none, because a takeover may truncate such entries.
    pub committed: Option<u64>,
    /// The term of the node's vote. No later leader has committed the entries up to `committed`.
    pub voted: Option<u64>,
    /// Whether the node was elected in the term of its vote.
    pub leads: bool,
}

/// One side of a [`Fork`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Branch {
    /// The log id and the time of the log's creation, if the log has had a leader.
    pub log: Option<Stamp>,
    /// The id in the stamp of the leader that wrote the first differing entry, or 0 if unknown.
    pub writer: u64,
    /// Number of entries, including purged ones, or `None` while the node is starting.
    pub entries: Option<u64>,
    /// Total size of those entries in bytes.
    pub bytes: u64,
}

/// The proof that a peer's log has another history than this node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The peer.
    pub node: NodeId,
    /// Index of the first entry that is known to differ.
    pub index: u64,
    /// This node's log at the last comparison.
    pub ours: Branch,
    /// The peer's log at the last comparison.
    pub theirs: Branch,
}

impl Summary {
    /// Returns the part that stays true when the log grows or loses uncommitted entries.
    pub fn partial(&self) -> Summary {
        Summary {
            log: self.log,
            terms: self.terms.clone(),
            last: self.committed,
            committed: self.committed,
            ..Summary::default()
        }
    }

    /// Returns whether the summary is [partial](Summary::partial), because its log is not open yet.
    pub fn is_partial(&self) -> bool {
        self.end == 0 && self.terms.last().is_some()
    }

    /// Returns whether the two logs were created separately.
    pub fn has_other_log_id(&self, other: &Summary) -> bool {
        self.log
            .zip(other.log)
            .is_some_and(|(ours, theirs)| ours != theirs)
    }

    /// Returns whether both logs begin with the same stamp, which need not be committed.
    pub fn has_same_origin(&self, other: &Summary) -> bool {
        let both = self.terms.origin.zip(other.terms.origin);
        both.is_some_and(|((ours, _), (theirs, _))| ours == theirs)
    }

    /// Returns the index of the first differing entry if the two logs provably have different
    /// histories. The result does not depend on the order of the arguments.
    pub fn fork_from(&self, other: &Summary) -> Option<u64> {
        let is_same_leader = |ours| Some(ours) == other.terms.last();
        let stamped = self.terms.last().filter(|last| last.stamp != 0);
        if stamped.is_some_and(is_same_leader) || sabotage::on(Sabotage::ForkIgnored) {
            return None;
        }
        if self.has_other_log_id(other) {
            return Some(0);
        }
        let conflict = self.first_conflict(other);
        if let Some(index) = self.repeated_term(other) {
            return conflict.or(Some(index));
        }
        conflict.filter(|index| self.binds(other, *index) || other.binds(self, *index))
    }

    /// Returns the first index at which both logs have an entry, and those entries differ.
    fn first_conflict(&self, other: &Summary) -> Option<u64> {
        let terms = self.terms.recent.iter().chain(&*other.terms.recent);
        let differs = |index: &u64| {
            let both = self.terms.at(*index).zip(other.terms.at(*index));
            Some(*index) <= self.last.min(other.last)
                && both.is_some_and(|(ours, theirs)| ours != theirs)
        };
        terms.map(|term| term.first).filter(differs).min()
    }

    /// Returns the start of the first term that had different leaders in the two logs.
    fn repeated_term(&self, other: &Summary) -> Option<u64> {
        let theirs = &other.terms.recent;
        self.terms.recent.iter().find_map(|ours| {
            let same = theirs[theirs
                .binary_search_by_key(&ours.term, |term| term.term)
                .ok()?];
            (same.stamp != ours.stamp).then_some(same.first.min(ours.first))
        })
    }

    /// Returns whether Raft guarantees that the entry of `other` at `index` equals this log's
    /// entry.
    ///
    /// That holds if both are committed. By Leader Completeness (Raft thesis section 3.6), it also
    /// holds if a leader of at least this node's term has continued the other log.
    fn binds(&self, other: &Summary, index: u64) -> bool {
        let terms = self.voted.zip(other.terms.last());
        let is_continued = terms.is_some_and(|(voted, last)| last.term >= voted)
            || sabotage::on(Sabotage::StaleTailIsFork);
        Some(index) <= self.committed && (Some(index) <= other.committed || is_continued)
    }

    /// Returns whether `other` leads the same log, and a majority has accepted its branch in a term
    /// after all entries of this node.
    pub fn is_outvoted_by(&self, other: &Summary) -> bool {
        let accepted = other.committed.and_then(|index| other.terms.at(index));
        let accepted = accepted.map(|term| term.term);
        other.leads
            && self.log == other.log
            && accepted == other.voted
            && accepted >= self.voted
            && accepted > self.terms.last().map(|last| last.term)
    }

    /// Describes this log as a side of a fork at `index`.
    pub fn branch(&self, index: u64) -> Branch {
        Branch {
            log: self.terms.origin.map(|(stamp, _)| stamp),
            writer: self.terms.at(index).map_or(0, |term| term.stamp),
            entries: self
                .last
                .filter(|_| !self.is_partial())
                .map(|last| last.saturating_add(1)),
            bytes: self.end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a log such as `1a 1a | 2b`. An entry is a term and its leader's stamp, and the bar
    /// follows the committed entries. The first entry has the index 1.
    fn log(entries: &str, voted: u64) -> Summary {
        let mut summary = Summary {
            voted: Some(voted),
            ..Summary::default()
        };
        for entry in entries.split_whitespace() {
            if let [term, id] = *entry.as_bytes() {
                let index = summary.last.unwrap_or(0) + 1;
                let stamp = Stamp {
                    id: id.into(),
                    wall_ms: 0,
                };
                summary
                    .terms
                    .record((term - b'0').into(), index, Some(stamp));
                summary.last = Some(index);
            } else {
                summary.committed = summary.last;
                summary.log = summary.terms.origin.map(|(stamp, _)| stamp);
            }
        }
        summary
    }

    #[test]
    fn only_a_difference_that_raft_cannot_cause_proves_a_fork() {
        for (case, ours, voted, theirs, fork) in [
            ("an empty node", "1a |", 1, "", None),
            ("a lagging node", "1a 1a 2b |", 2, "1a |", None),
            ("a deposed leader", "1a 2b |", 2, "1a | 1a 1a", None),
            ("a failed first leader", "2b |", 2, "1a", None),
            ("figure 3.7 of the thesis", "1a 2b |", 4, "1a | 3c", None),
            ("an unknown commit", "1a | 1a", 1, "1a 2b |", None),
            ("two logs", "1a |", 1, "2b |", Some(0)),
            ("a repeated term", "1a | 2b", 2, "1a | 2c", Some(2)),
            (
                "a repeated term, later",
                "1a | 2b",
                2,
                "1a | 1a 2c",
                Some(2),
            ),
            ("two commits", "1a 1a 1a |", 9, "1a 1a 2b |", Some(3)),
            ("an incomplete leader", "1a 1a |", 2, "1a | 2b", Some(2)),
        ] {
            let (ours, theirs) = (log(ours, voted), log(theirs, 3));
            assert_eq!(ours.fork_from(&theirs), fork, "{case}");
            assert_eq!(theirs.fork_from(&ours), fork, "{case}");
        }
    }

    #[test]
    fn only_an_accepted_later_leader_of_the_same_log_outvotes_a_node() {
        for (theirs, voted, leads, is_outvoted) in [
            ("1a 4c |", 4, true, true),
            ("1a 4c |", 4, false, false),
            ("1a 3d | 4c", 4, true, false),
            ("1a 2c |", 2, true, false),
            ("1x 4c |", 4, true, false),
        ] {
            let other = Summary {
                leads,
                ..log(theirs, voted)
            };
            assert_eq!(
                log("1a 2b |", 2).is_outvoted_by(&other),
                is_outvoted,
                "{theirs}"
            );
        }
    }

    #[test]
    fn a_log_that_cannot_be_opened_still_proves_a_rollback() {
        let saved = log("1a 1a | 1a", 1).partial();
        assert_eq!(saved.fork_from(&log("1a 2b |", 2)), Some(2));
        assert_eq!(saved.fork_from(&log("1a 1a 2b |", 2)), None);
    }

    #[test]
    fn forgotten_terms_prove_nothing_but_the_log_id_does() {
        let mut long = log("1a |", 1);
        for term in 2..5000 {
            long.terms.record(term, term, None);
        }
        (long.last, long.committed) = (Some(4999), Some(4999));
        assert_eq!(long.terms.recent.len(), 2000);
        assert_eq!(long.fork_from(&log("1a |", 1)), None);
        assert_eq!(long.fork_from(&log("1b |", 1)), Some(0));
    }
}
