//! The end of the log in a backup, and the rules that assign backups to histories.
//!
//! A restored group and a copied group have the names of the original, and may write to its storage.
//! A rotation may therefore delete a backup only if the newest backup continues it. One process
//! writes all entries of a term, so the stamp of that term and an index identify a prefix of a log
//! (see `history`). A log continues a backup if it has the backup's last entry from the same leader.
//!
//! Versions before 1.3.0 recorded no terms. Their backups are compared by generation, log id and
//! index, which cannot distinguish two copies of one generation.

use std::path::Path;

use quorumlog_runtime::env::Files;
use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};

use crate::history;
use crate::log::{base_name, is_rehearsal, supersedes};
use crate::types::{EntryId, Term};

/// The end of a log. Its JSON form is stored with backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The name of the group, with its generation.
    pub group: String,
    /// The random number in the first stamp of the log, if it is known.
    pub log_id: Option<u64>,
    /// The index of the last entry.
    pub last_entry: u64,
    /// The recent terms up to the last entry, oldest first.
    #[serde(default)]
    terms: Vec<Term>,
}

impl LogEnd {
    /// Returns the end of a backup of the data directory `dir`, which has ended with `last`. Blocks
    /// on disk I/O.
    ///
    /// The result is not [proven](Self::is_proven) if the node has yet to save the term of `last`, is
    /// just saving its terms, or has truncated `last` since.
    pub fn of(files: &dyn Files, dir: &Path, group: &str, last: EntryId) -> LogEnd {
        let mut saved = history::file::read(files, dir).terms;
        saved.truncate_after(Some(last.index));
        let terms = match saved.last() {
            Some(term) if term.term == last.term => saved.recent.to_vec(),
            // Without any term, the backup would pass for that of an earlier version.
            _ => vec![Term {
                term: last.term,
                first: last.index,
                stamp: 0,
            }],
        };
        LogEnd {
            group: group.to_string(),
            log_id: saved.origin.map(|(stamp, _)| stamp.id),
            last_entry: last.index,
            terms,
        }
    }

    /// Returns the id of the log in the data directory `dir`, if it was saved. Blocks on disk I/O.
    pub fn log_id_of(files: &dyn Files, dir: &Path) -> Option<u64> {
        let (stamp, _) = history::file::read(files, dir).terms.origin?;
        Some(stamp.id)
    }

    /// Returns the end of a backup that records only its group. Its last entry is unknown.
    pub fn unrecorded(group: String, log_id: Option<u64>) -> LogEnd {
        LogEnd {
            group,
            log_id,
            ..LogEnd::default()
        }
    }

    /// Returns whether the leader that wrote the last entry is known.
    pub fn is_proven(&self) -> bool {
        self.terms.last().is_some_and(|term| term.stamp != 0)
    }

    /// Returns whether this log has had all entries of the log `earlier`, in the same generation.
    pub fn continues(&self, earlier: &LogEnd) -> bool {
        if self.group != earlier.group
            || !self.has_origin_of(earlier)
            || self.last_entry < earlier.last_entry
        {
            return false;
        }
        let lacks_terms = self.terms.is_empty() || earlier.terms.is_empty();
        if lacks_terms || sabotage::on(Sabotage::IndexProvesBackup) {
            return true;
        }
        self.term_of(earlier.last_entry) == earlier.terms.last()
    }

    /// Returns whether `other` has more entries of the same generation.
    pub fn is_shorter_than(&self, other: &LogEnd) -> bool {
        self.group == other.group && self.has_origin_of(other) && self.last_entry < other.last_entry
    }

    /// Returns whether this group has lost its data, and has formed again since the `backups`.
    /// An operator starts a generation on purpose, so the result is false for a recovered group.
    pub fn has_formed_again<'a>(&self, backups: impl IntoIterator<Item = &'a LogEnd>) -> bool {
        let is_recovered =
            supersedes(&self.group, base_name(&self.group)) || is_rehearsal(&self.group);
        let mut backups = backups.into_iter().peekable();
        !is_recovered && backups.peek().is_some() && !backups.any(|end| self.has_origin_of(end))
    }

    /// Returns false if the two logs are known to have been created separately.
    fn has_origin_of(&self, other: &LogEnd) -> bool {
        let ids = self.log_id.zip(other.log_id);
        base_name(&self.group) == base_name(&other.group)
            && ids.is_none_or(|(ours, theirs)| ours == theirs)
    }

    fn term_of(&self, index: u64) -> Option<&Term> {
        self.terms.iter().rfind(|term| term.first <= index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a log such as `g 1a 1a 2b`: the group, and the term and the stamp of each entry. The
    /// entry `-` has no recorded term.
    fn end(text: &str) -> LogEnd {
        let mut words = text.split_whitespace();
        let mut end = LogEnd::unrecorded(words.next().unwrap().into(), None);
        for (index, entry) in (1..).zip(words) {
            end.last_entry = index;
            let [term, stamp] = *entry.as_bytes() else {
                continue;
            };
            end.log_id = end.log_id.or(Some(stamp.into()));
            if end
                .terms
                .last()
                .is_none_or(|last| last.term != u64::from(term))
            {
                end.terms.push(Term {
                    term: term.into(),
                    first: index,
                    stamp: stamp.into(),
                });
            }
        }
        end
    }

    #[test]
    fn a_log_continues_a_backup_only_with_its_last_entry_from_the_same_leader() {
        for (case, own, earlier, expected) in [
            ("an idle group", "g 1a 2b", "g 1a 2b", true),
            ("later leaders", "g 1a 2b 2b 3c", "g 1a 2b", true),
            ("a shorter log", "g 1a 2b", "g 1a 2b 2b", false),
            ("a copy with the same term", "g 1a 2c 2c", "g 1a 2b", false),
            ("a rollback", "g 1a 2b 2b", "g 1a 1a", false),
            ("a copy that has elected", "g 1a 1a 1a", "g 1a 2b", false),
            ("a new formation", "g 1x 1x", "g 1a", false),
            ("a later generation", "g.recovered-5 1a 2b", "g 1a", false),
            (
                "an earlier generation",
                "g 1a 1a",
                "g.recovered-5 1a",
                false,
            ),
            ("a backup of 1.2.0", "g 1a 2b", "g - -", true),
            ("a trial of 1.2.0", "g 1a 2b", "g.recovered-5 -", false),
        ] {
            assert_eq!(end(own).continues(&end(earlier)), expected, "{case}");
        }
    }

    #[test]
    fn only_an_unrecovered_log_that_no_backup_shares_has_formed_again() {
        for (own, backups, expected) in [
            ("g 1x", "", false),
            ("g 1x", "g 1a", true),
            ("g 1x", "g.recovered-5 1a", true),
            ("b.2 -", "b.1 -", true),
            ("g 1x", "g 1a,g 1x", false),
            ("g 1a", "g.recovered-5 1a", false),
            ("g 1a", "g 1a 1a", false),
            ("g.recovered-5 1x", "g 1a", false),
        ] {
            let ends: Vec<_> = backups.split_terminator(',').map(end).collect();
            assert_eq!(
                end(own).has_formed_again(&ends),
                expected,
                "{own}: {backups}"
            );
        }
    }

    #[test]
    fn the_frozen_records_of_both_versions_are_read() {
        let older = r#"{"group":"g","log_id":97,"last_entry":1"#;
        let newer = format!(r#"{older},"terms":[{{"term":49,"first":1,"stamp":97}}]}}"#);
        assert_eq!(serde_json::to_string(&end("g 1a")).unwrap(), newer);
        let read: LogEnd = serde_json::from_str(&format!("{older}}}")).unwrap();
        assert!(end("g 1a").continues(&read) && !read.is_proven());
    }
}
