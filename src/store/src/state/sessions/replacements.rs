//! Orders the offsets in pulls behind the resets and deletions of other sessions.

use std::collections::VecDeque;

use quorumlog_raft::Position;
use serde::{Deserialize, Serialize};

const REPLACEMENTS_MAX: usize = 32;

/// The latest resets and deletions, which replace consumer offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replacements {
    /// Names of groups and topics with the log position of their latest replacement, oldest first.
    latest: VecDeque<(String, Position)>,
    /// The position of the newest evicted replacement. It counts for every name.
    forgotten: Position,
}

impl Replacements {
    pub(crate) fn record(&mut self, name: &str, position: Position) {
        self.latest.retain(|(known, _)| known != name);
        self.latest.push_back((name.to_string(), position));
        if self.latest.len() > REPLACEMENTS_MAX
            && let Some((_, evicted)) = self.latest.pop_front()
        {
            self.forgotten = evicted;
        }
    }

    /// Returns whether the offsets of a group in a topic may have been replaced after `since`.
    pub(crate) fn may_follow(&self, since: Position, group: &str, topic: &str) -> bool {
        let mut later = self.latest.iter().rev().take_while(|(_, at)| since < *at);
        since < self.forgotten || later.any(|(name, _)| name == group || name == topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_affects_other_names_only_once_it_is_evicted() {
        let mut replacements = Replacements::default();
        replacements.record("a", 10);
        for (since, group, topic, expected) in [
            (9, "a", "t", true),
            (9, "g", "a", true),
            (9, "g", "t", false),
            (10, "a", "t", false),
        ] {
            assert_eq!(replacements.may_follow(since, group, topic), expected);
        }
        (0..REPLACEMENTS_MAX).for_each(|name| replacements.record(&name.to_string(), 20));
        assert!(replacements.may_follow(9, "a", "t"));
        assert!(!replacements.may_follow(10, "a", "t"));
    }
}
