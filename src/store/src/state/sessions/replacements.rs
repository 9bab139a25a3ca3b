//! Orders the offsets in pulls behind the resets and deletions of other sessions.

use std::collections::VecDeque;

use quorumlog_raft::Position;
use serde::{Deserialize, Serialize};

const REPLACEMENTS_MAX: usize = 32;
const RECENT_MAX: usize = 1024;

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

    /// Returns the position of the latest replacement.
    pub(crate) fn end(&self) -> Position {
        self.latest.back().map_or(0, |(_, at)| *at)
    }
}

/// A more exact history than [`Replacements`]. No checkpoint contains it, so apply must not read it.
pub(crate) struct RecentReplacements {
    earlier: Replacements,
    /// The replacements after `earlier`, oldest first. Only a reset has a topic beside its name.
    latest: VecDeque<(String, Option<String>, Position)>,
}

impl RecentReplacements {
    pub(crate) fn after(earlier: &Replacements) -> Self {
        RecentReplacements {
            earlier: earlier.clone(),
            latest: VecDeque::new(),
        }
    }

    pub(crate) fn record(&mut self, name: &str, topic: Option<&str>, position: Position) {
        let topic = topic.map(String::from);
        self.latest.push_back((name.into(), topic, position));
        if self.latest.len() > RECENT_MAX
            && let Some((name, _, position)) = self.latest.pop_front()
        {
            self.earlier.record(&name, position);
        }
    }

    /// Like [`Replacements::may_follow`].
    pub(crate) fn may_follow(&self, since: Position, group: &str, topic: &str) -> bool {
        let mut later = self.latest.iter().rev().take_while(|(.., at)| since < *at);
        self.earlier.may_follow(since, group, topic)
            || later.any(|(name, only, _)| match only {
                Some(only) => name == group && only == topic,
                None => name == group || name == topic,
            })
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

    #[test]
    fn the_recent_history_misses_no_earlier_or_evicted_replacement() {
        let mut earlier = Replacements::default();
        earlier.record("deleted", 10);
        let mut recent = RecentReplacements::after(&earlier);
        recent.record("g", Some("t"), 20);
        (1..RECENT_MAX).for_each(|_| recent.record("other", None, 30));
        assert!(!recent.may_follow(9, "g", "u"));
        recent.record("other", None, 40);
        for (group, topic) in [("deleted", "t"), ("g", "t"), ("h", "other")] {
            assert!(recent.may_follow(9, group, topic), "{group}");
        }
        assert!(!recent.may_follow(9, "h", "t"));
    }
}
