//! The record of a backup's history, and its comparison with earlier backups.
//!
//! [`LogEnd`] has the rules. A rotation deletes only the backups that the newest backup continues.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use quorumlog_raft::log::{base_name, identity_of};
use quorumlog_raft::offline::LogEnd;
use quorumlog_runtime::env::Env;
use quorumlog_store::replace_file;
use serde::{Deserialize, Serialize};

use crate::error::CliError;

/// The file with the [`Record`] of a backup. Full copies without this file share one in their
/// parent, which is the record of the newest of them.
pub(super) const FILE: &str = "newest";

/// The origin of a backup. Its file has one line of JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(flatten)]
    pub end: LogEnd,
    /// The machine or the node that has taken the backup.
    pub host: Option<String>,
    /// The backups that were already ahead of this log when it was copied. A log never shrinks, so
    /// they belong to a clone of an idle group. That clone can have the same `host`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ahead: Vec<LogEnd>,
}

/// Earlier backups, by their relation to a new backup.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Earlier {
    /// The backups that the new backup continues, oldest first.
    pub continued: Vec<PathBuf>,
    /// The backups of another history, those whose record is unreadable, and the newest backup
    /// of each other host.
    pub other_histories: Vec<PathBuf>,
    /// Those of `other_histories` that this host took of a longer log. The group has lost messages
    /// since, unless a clone has its address.
    pub longer: Vec<PathBuf>,
}

impl Earlier {
    /// Returns the backups to delete, so that `keep` of this history remain with the new backup.
    /// The new backup is no candidate, because it need not have the latest time after a clock step.
    pub fn outdated(&self, keep: NonZeroUsize) -> &[PathBuf] {
        &self.continued[..self.continued.len().saturating_sub(keep.get() - 1)]
    }

    /// Fails if the log has become shorter. A group that was rolled back looks healthy, so nothing
    /// else would report that loss. The error calls each longer backup by its `name`.
    pub fn check_length(&self, name: impl Fn(&Path) -> String) -> Result<(), CliError> {
        if self.longer.is_empty() {
            return Ok(());
        }
        let names: Vec<_> = self.longer.iter().map(|dir| name(dir)).collect();
        Err(CliError::new(format!(
            "the new backup has fewer entries than {}, so the group has lost messages, or a clone \
             uses this storage. Restore or salvage such a backup before you remove it \
             (docs/guides/changes.md#backups-of-another-history)",
            names.join(", ")
        )))
    }
}

impl Record {
    pub(super) fn new(end: LogEnd, host: Option<String>) -> Record {
        let ahead = Vec::new();
        Record { end, host, ahead }
    }

    /// Returns whether this backup is a later backup of the history of `earlier`.
    pub(crate) fn continues(&self, earlier: &Record) -> bool {
        let is_of_clone = earlier.ahead.iter().any(|end| self.end.continues(end));
        self.end.continues(&earlier.end) && !is_of_clone
    }

    /// Returns the record of the backup `dir`, or `None` if it is unreadable.
    pub(super) fn of_backup(dir: &Path) -> Option<Record> {
        if dir.join(FILE).try_exists().ok()? {
            return read(&dir.join(FILE)).ok()?;
        }
        // This copy has no record of its own. The shared record bounds all such copies.
        let mut end = LogEnd::unrecorded(identity_of(dir)?.group, None);
        if let Some(Record { end: newest, .. }) = read(&dir.with_file_name(FILE)).ok()? {
            if base_name(&newest.group) == base_name(&end.group) {
                end.log_id = newest.log_id;
            }
            if newest.group == end.group {
                end.last_entry = newest.last_entry;
            }
        }
        Some(Record::new(end, None))
    }

    /// Durably adds this record to the backup `dir`.
    pub(super) fn store(&self, dir: &Path) -> Result<(), CliError> {
        self.write(&dir.join(FILE))
    }

    /// Sorts the `backups` by their history, and stores the record of each backup without one.
    /// Adds the backups that are ahead to this record, so call this before [`Record::store`].
    ///
    /// # Errors
    ///
    /// Fails if the group has lost its data since them, and has formed again. It looks healthy, so
    /// nothing else would report that loss. Also fails if no record is readable.
    pub(super) fn compare(&mut self, backups: &[PathBuf]) -> Result<Earlier, CliError> {
        let mut known = Vec::new();
        let mut unknown = Vec::new();
        for dir in backups {
            match Record::of_backup(dir) {
                Some(record) => known.push((dir.clone(), record)),
                None => unknown.push(dir.clone()),
            }
        }
        // These records follow from the shared record, which a run of version 1.3.0 replaces.
        for (dir, record) in known.iter().filter(|(dir, _)| !dir.join(FILE).exists()) {
            record.store(dir)?;
        }
        if let Some(dir) = backups.first().filter(|_| known.is_empty()) {
            return Err(CliError::new(format!(
                "no earlier backup has a readable file `{FILE}`, such as {}, so a loss of data \
                 would go unnoticed. Check the storage, or remove those backups \
                 (docs/guides/changes.md#backups-of-another-history)",
                dir.display()
            )));
        }
        // An empty file keeps a backup unknown. A new shared record would adopt it.
        let files = unknown.iter().map(|dir| dir.join(FILE));
        for file in files.filter(|file| file.try_exists().is_ok_and(|exists| !exists)) {
            replace(&file, &[])?;
        }
        let ends = known.iter().map(|(_, record)| &record.end);
        if self.end.has_formed_again(ends.clone()) {
            return Err(CliError::new(
                "the log does not continue any backup in the storage, so the group has lost its \
                 data, or is another group. Restore a backup. To continue without that data, give \
                 the new backups another place, or remove the old ones \
                 (docs/guides/changes.md#backups-of-another-history)",
            ));
        }
        // Without terms, the backups of a group that was rolled back would look like a clone's.
        let is_ahead = |end: &&LogEnd| {
            end.is_proven() && end.last_entry > self.end.last_entry && end.continues(&self.end)
        };
        self.ahead = ends.filter(is_ahead).cloned().collect();
        Ok(self.classify(known, unknown))
    }

    /// Sorts the backups with a `known` record and the `unknown` backups by their relation to this
    /// backup. Only a backup that this pure function calls continued can be deleted by a rotation.
    fn classify(&self, mut known: Vec<(PathBuf, Record)>, unknown: Vec<PathBuf>) -> Earlier {
        let mut earlier = Earlier {
            other_histories: unknown,
            ..Earlier::default()
        };
        // After a clock step, the times of the backups are out of order.
        known.sort_by_key(|(_, record)| record.end.last_entry);
        // A clone continues all backups of an idle original, so each host keeps its newest one.
        let mut hosts = BTreeSet::from([self.host.clone(), None]);
        for (dir, record) in known.into_iter().rev() {
            let is_own = record.host.is_none() || record.host == self.host;
            if is_own && self.end.is_shorter_than(&record.end) {
                earlier.longer.insert(0, dir.clone());
            }
            let is_last_of_host = hosts.insert(record.host.clone());
            match self.continues(&record) && !is_last_of_host {
                true => earlier.continued.insert(0, dir),
                false => earlier.other_histories.insert(0, dir),
            }
        }
        earlier
    }

    /// Durably replaces the record in `file`. A missing or empty file accepts every log.
    ///
    /// # Errors
    ///
    /// Fails without a change if this log does not continue the recorded one, or if the file is
    /// unusable.
    pub(super) fn advance(&self, file: &Path) -> Result<(), CliError> {
        let name = file.display();
        let start_over =
            format!("run `truncate -s 0 {name}` to let the new backups replace the old ones");
        let earlier = read(file).map_err(|error| {
            CliError::new(format!(
                "cannot read {name}: {error}. Repair the file, or {start_over}"
            ))
        })?;
        if earlier.is_some_and(|earlier| !self.end.continues(&earlier.end)) {
            return Err(CliError::new(format!(
                "the log does not continue the newest backup, so the group has lost its data, was \
                 restored, or is a copy. Give its backups another place, or {start_over}"
            )));
        }
        self.write(file)
    }

    fn write(&self, file: &Path) -> Result<(), CliError> {
        let line = serde_json::to_vec(self).map_err(CliError::of)?;
        replace(file, &[&line, b"\n"])
    }
}

impl std::fmt::Display for Record {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let host = self.host.as_deref().unwrap_or("an unrecorded host");
        write!(out, "generation {} on {host}", self.end.group)
    }
}

fn replace(file: &Path, pieces: &[&[u8]]) -> Result<(), CliError> {
    replace_file(&*Env::real().files, file, pieces).map_err(|error| {
        CliError::new(format!(
            "cannot write {}: {error}. Check the free space, and the owner of its directory",
            file.display()
        ))
    })
}

fn read(file: &Path) -> std::io::Result<Option<Record>> {
    match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Ok(bytes) if bytes.is_empty() => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn record(group: &str, log_id: u64) -> Record {
        Record::new(LogEnd::unrecorded(group.into(), Some(log_id)), None)
    }

    /// Returns the ids of the continued, the other and the longer backups. A backup is
    /// `HOST LAST_ENTRY`, or the text of its file. The new backup is `a 9`.
    fn compare(backups: &[&str]) -> Option<[String; 3]> {
        let parse = |text: &str| {
            let (host, last_entry) = text.split_once(' ')?;
            let mut record = record("g", 1);
            record.end.last_entry = last_entry.parse().unwrap();
            record.host = Some(host.into());
            Some(record)
        };
        let storage = tempfile::tempdir().unwrap();
        let mut dirs = Vec::new();
        for (id, text) in backups.iter().enumerate() {
            let dir = storage.path().join(id.to_string());
            fs::create_dir(&dir).unwrap();
            match parse(text) {
                Some(record) => record.store(&dir).unwrap(),
                None => fs::write(dir.join(FILE), text).unwrap(),
            }
            dirs.push(dir);
        }
        let earlier = parse("a 9")?.compare(&dirs).ok()?;
        let id = |dir: &PathBuf| dir.file_name().unwrap().to_string_lossy().into_owned();
        let lists = [earlier.continued, earlier.other_histories, earlier.longer];
        Some(lists.map(|dirs| dirs.iter().map(id).collect()))
    }

    #[test]
    fn a_rotation_spares_unknown_backups_and_the_newest_of_each_other_host() {
        for (backups, expected) in [
            (&["a 5", "a 3", "a 10"][..], Some(["10", "2", "2"])),
            (&["b 10", "a 9"], Some(["1", "0", ""])),
            (&["b 1", "b 2", "a 3"], Some(["02", "1", ""])),
            (&["", "damaged", "a 3"], Some(["2", "01", ""])),
            (&["", "damaged"], None),
        ] {
            let expected = expected.map(|ids| ids.map(String::from));
            assert_eq!(compare(backups), expected, "{backups:?}");
        }
    }

    #[test]
    fn only_the_oldest_backups_that_the_new_backup_continues_are_outdated() {
        // A backup is `GROUP/HOST/LAST_ENTRY`, and the new backup is `g/a/9`.
        let parse = |name: &str| {
            let [group, host, last_entry] = name.split('/').collect::<Vec<_>>()[..] else {
                panic!("{name} is no backup");
            };
            let mut record = record(group, 1);
            record.end.last_entry = last_entry.parse().unwrap();
            record.host = Some(host.into());
            (PathBuf::from(name), record)
        };
        for (backups, keep, expected) in [
            ("", 1, ""),
            ("g/a/1 g/a/2", 3, ""),
            ("g/a/1 g/a/2 g/a/3", 3, "g/a/1"),
            ("g/a/1 g/a/9", 1, "g/a/1 g/a/9"),
            // The clock has stepped back between the first two.
            ("g/a/5 g/a/2 g/a/7", 3, "g/a/2"),
            // The other backups neither go, nor count towards `keep`.
            ("g/a/1 g.recovered-1/a/2 g/a/10 g/b/3", 2, ""),
            ("g/a/1 g.recovered-1/a/2 g/a/10 g/b/3", 1, "g/a/1"),
            ("g/b/1 g/b/2", 1, "g/b/1"),
        ] {
            let known = backups.split_whitespace().map(parse).collect();
            let earlier = parse("g/a/9").1.classify(known, vec!["unknown".into()]);
            let expected: Vec<_> = expected.split_whitespace().map(PathBuf::from).collect();
            let outdated = earlier.outdated(keep.try_into().unwrap());
            assert_eq!(outdated, expected, "{backups}, keep {keep}");
        }
    }

    /// Stores a backup of the host `a`, whose terms begin at the given entries. Returns the number
    /// of the earlier backups that it continues.
    fn take(backups: &mut Vec<PathBuf>, storage: &Path, terms: &[u64], last_entry: u64) -> usize {
        let term = |first: &u64| serde_json::json!({"term": first, "first": first, "stamp": 7});
        let terms: Vec<_> = terms.iter().map(term).collect();
        let fields = serde_json::json!({
            "group": "g", "last_entry": last_entry, "terms": terms, "host": "a"
        });
        let mut record: Record = serde_json::from_value(fields).unwrap();
        let earlier = record.compare(backups).unwrap();
        let dir = storage.join(backups.len().to_string());
        fs::create_dir(&dir).unwrap();
        record.store(&dir).unwrap();
        record.store(storage).unwrap();
        backups.push(dir);
        earlier.continued.len()
    }

    #[test]
    fn a_clone_with_the_same_host_spares_the_later_backups_of_an_idle_original() {
        let (storage, mut backups) = (tempfile::tempdir().unwrap(), Vec::new());
        let (original, clone) = (&[1][..], &[1, 6][..]);
        for (terms, last_entry, continued) in [
            (original, 5, 0),
            (clone, 8, 1),
            (original, 5, 1),
            (clone, 9, 2),
            (original, 5, 2),
        ] {
            let found = take(&mut backups, storage.path(), terms, last_entry);
            assert_eq!(found, continued, "backup {}", backups.len());
        }
    }

    #[test]
    fn a_backup_without_a_record_stays_unknown_after_the_shared_record_is_replaced() {
        let (storage, mut backups) = (tempfile::tempdir().unwrap(), Vec::new());
        take(&mut backups, storage.path(), &[1], 5);
        let unknown = storage.path().join("unknown");
        fs::create_dir(&unknown).unwrap();
        backups.push(unknown.clone());
        fs::write(storage.path().join(FILE), "damaged").unwrap();
        take(&mut backups, storage.path(), &[1], 6);
        assert_eq!(fs::read(unknown.join(FILE)).unwrap(), b"");
    }

    #[test]
    fn a_refusal_lasts_until_the_file_is_emptied() {
        for other in [record("g", 2), record("g.recovered-5", 1)] {
            let dir = tempfile::tempdir().unwrap();
            let file = &dir.path().join("newest");
            record("g", 1).advance(file).unwrap();
            assert!(other.advance(file).is_err() && other.advance(file).is_err());
            record("g", 1).advance(file).unwrap();
            fs::write(file, "damaged").unwrap();
            assert!(other.advance(file).is_err());
            fs::write(file, "").unwrap();
            other.advance(file).unwrap();
        }
    }
}
