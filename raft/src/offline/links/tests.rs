//! Tests of linked backups. They use the real file system, because the others have no hard links.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::SystemTime;

use quorumlog_runtime::env::{Env, WriterMode};
use tempfile::TempDir;

use super::*;
use crate::group::RaftConfig;
use crate::log::format::header::HEADER_BYTES;
use crate::log::tests::support::{append_all, options, vote_in};
use crate::log::{Log, Options};
use crate::offline::{Progress, Recovery, Sources, backup, linked_backup};

/// The length of a segment with two entries.
const SEGMENT: u64 = 116;

/// A node with the directory `node`, and room for its backups.
struct Site {
    root: TempDir,
    env: Env,
}

impl Site {
    /// Returns a site whose log has four segments, and is committed up to the index `committed`.
    async fn new(committed: u64) -> Site {
        let site = Site {
            root: tempfile::tempdir().unwrap(),
            env: Env {
                writer: WriterMode::Task,
                ..Env::real()
            },
        };
        site.append(0..8, committed).await;
        fs::remove_file(site.path("node/unfilled")).unwrap();
        fs::create_dir(site.path("node/checkpoint")).unwrap();
        for number in 0..3 {
            fs::write(site.file("node", number).with_extension("index"), "index").unwrap();
            let name = format!("node/checkpoint/{:020}.ckpt", (number + 1) * SEGMENT);
            fs::write(site.path(&name), "state").unwrap();
            // A write within the same tick of the kernel's clock would not change the time.
            let file = File::open(site.file("node", number)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn file(&self, dir: &str, number: u64) -> PathBuf {
        let name = segment::file_name(number * SEGMENT);
        self.path(dir).join(LOG).join(name)
    }

    fn open(&self) -> Log {
        let options = Options {
            dir: self.path("node"),
            direct_io: false,
            ..options(120)
        };
        Log::open(options, &self.env).unwrap()
    }

    async fn append(&self, indexes: std::ops::Range<u64>, committed: u64) {
        let log = self.open();
        vote_in(&log, 1).await;
        for index in indexes {
            append_all(&log, 1, index, &[&format!("{index:02}")]).await;
        }
        log.set_committed(Some(EntryId {
            term: 1,
            index: committed,
        }));
        log.close().await.unwrap();
    }

    fn damage(&self, number: u64) {
        let file = File::options().write(true).open(self.file("node", number));
        file.unwrap().write_at(b"!", HEADER_BYTES + 20).unwrap();
    }

    /// Takes a linked backup, and returns the number of entries that it has verified.
    fn link(&self, to: &str, since: Option<&str>) -> Result<usize, OfflineError> {
        let files = &*self.env.files;
        let earlier = since.map(|dir| Links::read(files, &self.path(dir).join(LINKS)).unwrap());
        let (from, to) = (self.path("node"), self.path(to));
        let mut verified = 0;
        let mut count = |_: &[u8]| {
            verified += 1;
            Ok(())
        };
        let earlier = earlier.unwrap_or_default();
        let log = linked_backup(files, &from, &to, &earlier, &mut count, &mut |_| {})?;
        assert_eq!(log.bytes, (log.last.index + 1) * SEGMENT / 2);
        Ok(verified)
    }

    fn check(&self, dir: &str) -> Result<usize, OfflineError> {
        check_links(&*self.env.files, &self.path(dir))
    }

    async fn recover(&self, dir: &str, from: Option<&str>) -> Result<String, OfflineError> {
        let peers = BTreeMap::from([(2, String::new())]);
        let mut config = RaftConfig::voter("g", 2, &peers, "", &self.path(dir));
        config.segment_bytes = 1000;
        let from = from.map(|dir| self.path(dir));
        let sources = Sources::backup(from.as_deref());
        let planned =
            Recovery::plan(config, &self.env, sources, &mut |_| Ok(()), &mut |_| {}).await?;
        planned
            .execute("epoch".into(), |_, _| Ok(()), &mut |_| {})
            .await
    }

    /// Returns the content of the files in the node's log and checkpoints.
    fn node_files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let dirs = ["node/log", "node/checkpoint"].map(|dir| fs::read_dir(self.path(dir)).unwrap());
        let paths = dirs
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path());
        paths
            .map(|path| (path.clone(), fs::read(path).unwrap()))
            .collect()
    }

    fn links(&self, path: &Path) -> u64 {
        self.env.files.stat(path).unwrap().links
    }
}

#[test]
fn a_segment_settles_when_the_next_one_has_a_durable_and_committed_entry() {
    let header = Header {
        group: 0,
        first: 100,
        first_index: 7,
        prev: None,
        capacity: 0,
    };
    for (position, committed, expected) in [
        (150, Some(7), true),
        (150, Some(6), false),
        (150, None, false),
        (100, Some(9), false),
    ] {
        let mark = Mark {
            position,
            ..Mark::default()
        };
        let committed = committed.map(|index| EntryId { term: 1, index });
        let found = settles_predecessors(&header, &mark, committed);
        assert_eq!(found, expected, "{position} {committed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_settled_files_are_linked_and_a_restore_shares_none() {
    let site = Site::new(5).await;
    let before = site.node_files();
    site.link("backup", None).unwrap();
    let links = [0, 1, 2, 3].map(|number| site.links(&site.file("backup", number)));
    assert_eq!(links, [2, 2, 1, 1]);
    // Each settled segment has an entry table, an index and a checkpoint.
    assert_eq!(site.check("backup").unwrap(), 8);

    site.recover("restored", Some("backup")).await.unwrap();
    assert_eq!(site.links(&site.file("restored", 0)), 1);
    let checkpoints = fs::read_dir(site.path("restored/checkpoint")).unwrap();
    assert_eq!(checkpoints.count(), 2);
    assert_eq!(site.node_files(), before);
    site.check("backup").unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_later_backup_verifies_the_log_from_its_first_change_on() {
    let site = Site::new(7).await;
    assert_eq!(site.link("first", None).unwrap(), 8);
    site.append(8..12, 11).await;
    assert_eq!(site.link("second", Some("first")).unwrap(), 6);
    site.recover("restored", Some("second")).await.unwrap();

    let repaired = site.file("node", 1);
    fs::write(&repaired, fs::read(&repaired).unwrap()).unwrap();
    assert_eq!(site.link("third", Some("second")).unwrap(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_later_backup_finds_the_loss_of_a_verified_segment() {
    for number in 0..4 {
        let site = Site::new(7).await;
        site.link("first", None).unwrap();
        fs::remove_file(site.file("node", number)).unwrap();
        let second = site.link("second", Some("first"));
        assert!(
            matches!(second, Err(OfflineError::Damaged { .. })),
            "{number}: {second:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_linked_backup_of_a_damaged_log_is_removed_and_changes_no_byte() {
    for number in 0..4 {
        let site = Site::new(7).await;
        site.damage(number);
        let before = site.node_files();
        let linked = site.link("backup", None);
        assert!(
            matches!(linked, Err(OfflineError::Damaged { .. })),
            "{number}: {linked:?}"
        );
        assert!(!site.path("backup").exists());
        assert_eq!(site.node_files(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_copy_over_an_interrupted_linked_backup_writes_through_no_link() {
    for damaged in [None, Some("node/log"), Some("node/node.id")] {
        let site = Site::new(7).await;
        site.link("backup", None).unwrap();
        fs::remove_file(site.path("backup/node.id")).unwrap();
        match damaged {
            Some("node/log") => site.damage(1),
            Some(name) => fs::write(site.path(name), "damaged").unwrap(),
            None => {}
        }
        let before = site.node_files();
        let (from, to) = (site.path("node"), site.path("backup"));
        let copied = backup(&*site.env.files, &from, &to, &mut |_| Ok(()), &mut |_| {});
        assert_eq!(copied.is_ok(), damaged.is_none(), "{copied:?}");
        assert_eq!(site.node_files(), before);
        assert!(before.keys().all(|path| site.links(path) == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_linked_backup_removes_no_foreign_file() {
    let site = Site::new(7).await;
    site.link("backup", None).unwrap();
    fs::remove_file(site.path("backup/node.id")).unwrap();
    assert!(matches!(
        site.link("backup", None),
        Err(OfflineError::NotEmpty(_))
    ));
    assert!(site.path("backup/links").exists());
    assert!(matches!(
        site.check("backup"),
        Err(OfflineError::Incomplete(_))
    ));
}

#[tokio::test(start_paused = true)]
async fn the_check_accepts_a_restart_and_a_deletion_but_no_truncation() {
    let site = Site::new(7).await;
    site.link("backup", None).unwrap();
    site.append(8..12, 11).await;
    site.check("backup").unwrap();

    // A takeover makes a new start of the node truncate committed entries.
    let log = site.open();
    log.truncate_after(Some(2)).await.unwrap();
    log.close().await.unwrap();
    let changed = site.file("backup", 1);
    assert!(
        matches!(site.check("backup"), Err(OfflineError::LinkChanged(path)) if path == changed)
    );
    let restored = site.recover("restored", Some("backup")).await;
    assert!(matches!(restored, Err(OfflineError::Damaged { .. })));

    let site = Site::new(7).await;
    site.link("backup", None).unwrap();
    segment::purge(&*site.env.files, &site.file("node", 0), true).unwrap();
    site.check("backup").unwrap();
    fs::remove_file(site.file("backup", 0)).unwrap();
    assert!(matches!(
        site.check("backup"),
        Err(OfflineError::LinkChanged(_))
    ));
}

#[tokio::test(start_paused = true)]
async fn a_recovery_in_place_waits_for_the_removal_of_the_other_links() {
    let site = Site::new(7).await;
    site.link("backup", None).unwrap();
    for dir in ["node", "backup"] {
        let recovered = site.recover(dir, None).await;
        assert!(
            matches!(recovered, Err(OfflineError::Linked(_))),
            "{recovered:?}"
        );
    }
    fs::remove_dir_all(site.path("node")).unwrap();
    site.recover("backup", None).await.unwrap();
    assert!(!site.path("backup/links").exists());
}

#[tokio::test(start_paused = true)]
async fn a_copy_omits_the_checkpoints_of_a_log_that_was_truncated_meanwhile() {
    for (is_truncated, checkpoints) in [(false, 3), (true, 0)] {
        let site = Site::new(7).await;
        let (from, to) = (site.path("node"), site.path("backup"));
        let mut truncate = |step: Progress| {
            if is_truncated && !step.is_verifying && step.done == 4 * SEGMENT {
                fs::remove_file(site.file("node", 3)).unwrap();
            }
        };
        backup(&*site.env.files, &from, &to, &mut |_| Ok(()), &mut truncate).unwrap();
        assert_eq!(
            fs::read_dir(to.join("checkpoint")).unwrap().count(),
            checkpoints
        );
    }
}

#[tokio::test]
async fn a_partial_copy_of_a_linked_backup_is_not_restored() {
    let site = Site::new(7).await;
    site.link("backup", None).unwrap();
    fs::remove_file(site.file("backup", 3)).unwrap();
    fs::remove_file(site.path("backup/vote")).unwrap();
    let result = site.recover("restored", Some("backup")).await;
    assert!(
        matches!(result, Err(OfflineError::Incomplete(_))),
        "{result:?}"
    );
}
