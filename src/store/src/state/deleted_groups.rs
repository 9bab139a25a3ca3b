//! Recent deletions of consumer groups. The list is local, and is not part of the replicated state.

use std::collections::VecDeque;

/// The log time for which a deletion is kept, in ms. It exceeds the lifetime of a long poll.
const KEPT_MS: i64 = 60_000;

/// The log time in ms and the group of each deletion, oldest first.
#[derive(Default)]
pub(crate) struct DeletedGroups(VecDeque<(i64, String)>);

impl DeletedGroups {
    pub(crate) fn record(&mut self, group: &str, now_ms: i64) {
        let expired = self
            .0
            .partition_point(|(ms, _)| now_ms.saturating_sub(*ms) > KEPT_MS);
        self.0.drain(..expired);
        self.0.push_back((now_ms, group.to_string()));
    }

    /// Returns whether `group` was deleted after log time `since_ms`.
    pub(crate) fn has_after(&self, group: &str, since_ms: i64) -> bool {
        let mut later = self.0.iter().rev().take_while(|(ms, _)| *ms > since_ms);
        later.any(|(_, name)| name == group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_concerns_only_earlier_requests_of_its_group() {
        let mut deleted = DeletedGroups::default();
        deleted.record("expired", 10);
        deleted.record("a", 20);
        deleted.record("b", 20 + KEPT_MS);
        for (group, since_ms, expected) in [
            ("a", 19, true),
            ("a", 20, false),
            ("b", 20, true),
            ("other", 0, false),
            ("expired", 0, false),
        ] {
            assert_eq!(deleted.has_after(group, since_ms), expected, "{group}");
        }
    }
}
