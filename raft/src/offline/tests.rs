//! Tests of backup and recovery on the in-memory file system, with a power cut after every change.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use quorumlog_runtime::env::Files;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::contents::last_proven;
use super::{OfflineError, Progress, Recovery, Sources, backup};
use crate::group::RaftConfig;
use crate::log::format::segment;
use crate::log::tests::support::{
    DIR, append_all, contents, env, options, segment_path, three_segments, vote_in,
};
use crate::log::{Log, Options, identity_in};
use crate::types::{EntryId, REMOTE_IDS};

const COPY: &str = "/data/backup";
const RESTORED: &str = "/data/restored";

fn back_up(files: &FaultyFiles) -> Result<(), OfflineError> {
    backup(
        files,
        Path::new(DIR),
        Path::new(COPY),
        &mut |_| Ok(()),
        &mut |_| {},
    )
    .map(drop)
}

async fn plan(
    files: &FaultyFiles,
    dir: &str,
    from: Option<&str>,
) -> Result<Recovery, OfflineError> {
    plan_from(files, dir, Sources::backup(from.map(Path::new))).await
}

async fn plan_from(
    files: &FaultyFiles,
    dir: &str,
    from: Sources<'_>,
) -> Result<Recovery, OfflineError> {
    let peers = BTreeMap::from([(2, String::new())]);
    let mut config = RaftConfig::voter("g", 2, &peers, "", Path::new(dir));
    config.segment_bytes = 1000;
    let env = env(files);
    Recovery::plan(config, &env, from, &mut |_| Ok(()), &mut |_| {}).await
}

async fn recover(files: &FaultyFiles, dir: &str, from: Option<&str>) -> Result<(), OfflineError> {
    execute(plan(files, dir, from).await?).await
}

async fn execute(planned: Recovery) -> Result<(), OfflineError> {
    let payload = Bytes::from_static(b"epoch");
    planned
        .execute(payload, |_, _| Ok(()), &mut |_| {})
        .await
        .map(drop)
}

fn has(files: &FaultyFiles, dir: &str, name: &str) -> bool {
    files.exists(&Path::new(dir).join(name)).unwrap()
}

/// Asserts that `dir` has the six entries of `three_segments` and ends with a finished recovery.
async fn assert_recovered(files: &FaultyFiles, dir: &str) {
    assert!(!has(files, dir, "unrecovered"));
    let identity = identity_in(files, Path::new(dir)).unwrap();
    assert!(identity.group.starts_with("g.recovered-"), "{identity}");
    let options = Options {
        dir: dir.into(),
        group: identity.group,
        node: 2,
        ..options(1000)
    };
    let log = Log::open(options, &env(files)).unwrap();
    assert!(!log.needs_resync());
    assert_eq!(log.last_members().await.unwrap().unwrap().voters, [[2]]);
    let payloads = Vec::from_iter(contents(&log).await.into_iter().map(|entry| entry.2));
    assert_eq!(payloads[..6], ["00", "01", "02", "03", "04", "05"]);
    assert!(!payloads.iter().any(|payload| payload == "stale"));
    assert_eq!(payloads.last().unwrap(), "epoch");
    log.close().await.unwrap();
}

/// Returns a disk with the closed log of a node that has finished its resync.
async fn intact_node() -> FaultyFiles {
    let files = three_segments().await;
    files.remove(&Path::new(DIR).join("unfilled")).unwrap();
    files.sync_dir(Path::new(DIR)).unwrap();
    files
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_recovery_cannot_be_served_and_can_be_repeated() {
    for changes in 0.. {
        let files = three_segments().await;
        files.reseed(changes);
        files.cut_after(changes);
        let finished = recover(&files, DIR, None).await.is_ok();
        files.power_cycle();
        let is_unchanged = identity_in(&files, Path::new(DIR)).unwrap().group == "g";
        if is_unchanged || has(&files, DIR, "unrecovered") {
            assert!(!finished, "cut after {changes}");
            recover(&files, DIR, None).await.unwrap();
        }
        assert_recovered(&files, DIR).await;
        if finished {
            return assert!(changes > 10);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_backup_cannot_be_restored_and_can_be_repeated() {
    for changes in 0.. {
        let files = intact_node().await;
        files.reseed(changes);
        files.cut_after(changes);
        let finished = back_up(&files).is_ok();
        files.power_cycle();
        if !has(&files, COPY, "node.id") {
            assert!(!finished, "cut after {changes}");
            assert!(recover(&files, RESTORED, Some(COPY)).await.is_err());
            back_up(&files).unwrap();
        }
        recover(&files, RESTORED, Some(COPY)).await.unwrap();
        assert_recovered(&files, RESTORED).await;
        assert!(has(&files, COPY, "unrecovered"));
        if finished {
            return assert!(changes > 10);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_never_replaces_other_data() {
    let files = intact_node().await;
    back_up(&files).unwrap();
    assert!(matches!(back_up(&files), Err(OfflineError::NotEmpty(_))));
    let over_a_node = recover(&files, DIR, Some(COPY)).await;
    assert!(matches!(over_a_node, Err(OfflineError::Occupied(_))));
    let from_a_node = recover(&files, RESTORED, Some(DIR)).await;
    assert!(matches!(from_a_node, Err(OfflineError::NotABackup(_))));
    assert!(!has(&files, DIR, "unrecovered"));

    let overtaken = plan(&files, RESTORED, Some(COPY)).await.unwrap();
    recover(&files, RESTORED, Some(COPY)).await.unwrap();
    assert!(matches!(
        execute(overtaken).await,
        Err(OfflineError::Occupied(_))
    ));
    assert_recovered(&files, RESTORED).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_resyncing_node_yields_no_restorable_backup() {
    let files = three_segments().await;
    assert!(matches!(back_up(&files), Err(OfflineError::Resyncing(_))));
    for is_missing in [false, true] {
        let files = intact_node().await;
        let mut bytes = files.bytes(&segment_path(0)).unwrap();
        bytes[16_384 + 20] ^= 1;
        files.put(&segment_path(0), bytes);
        if is_missing {
            files.remove(&segment_path(0)).unwrap();
        }
        assert!(matches!(
            back_up(&files),
            Err(OfflineError::DamagedCopy { .. })
        ));
        assert!(has(&files, COPY, "damaged"));
        let restored = recover(&files, RESTORED, Some(COPY)).await;
        assert!(matches!(restored, Err(OfflineError::Damaged { .. })));
        let recovered = recover(&files, DIR, None).await;
        assert!(matches!(recovered, Err(OfflineError::Damaged { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_vote_does_not_prevent_a_recovery() {
    let files = intact_node().await;
    files.remove(&Path::new(DIR).join("vote")).unwrap();
    recover(&files, DIR, None).await.unwrap();
    assert_recovered(&files, DIR).await;
}

/// Returns the path of the newest segment in `dir`.
fn newest_segment(files: &FaultyFiles, dir: &str) -> std::path::PathBuf {
    let log = Path::new(dir).join("log");
    let newest = segment::list(files, &log).unwrap().pop().unwrap();
    log.join(segment::file_name(newest))
}

#[tokio::test(start_paused = true)]
async fn a_source_that_has_lost_the_end_of_its_log_yields_no_restorable_backup() {
    for is_missing in [false, true] {
        let files = intact_node().await;
        let path = newest_segment(&files, DIR);
        let mut bytes = files.bytes(&path).unwrap();
        bytes[16_384 + 20] ^= 1;
        files.put(&path, bytes);
        if is_missing {
            files.remove(&path).unwrap();
        }
        let result = back_up(&files);
        assert!(
            matches!(result, Err(OfflineError::DamagedCopy { .. })),
            "{result:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn damage_to_the_newest_entry_of_a_backup_is_not_taken_for_a_torn_tail() {
    let files = intact_node().await;
    let log = Log::open(options(1000), &env(&files)).unwrap();
    let last = log.appended().unwrap();
    append_all(&log, last.term, last.index + 1, &["newest"]).await;
    back_up(&files).unwrap();
    let path = newest_segment(&files, COPY);
    let mut bytes = files.bytes(&path).unwrap();
    bytes.pop();
    files.put(&path, bytes);
    let restored = recover(&files, RESTORED, Some(COPY)).await;
    assert!(
        matches!(restored, Err(OfflineError::Damaged { .. })),
        "{restored:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_backup_and_a_restore_report_each_pass_from_start_to_end() {
    let (files, mut steps) = (intact_node().await, Vec::<Progress>::new());
    let (copy, record) = (Path::new(COPY), &mut |step| steps.push(step));
    let log = backup(&files, Path::new(DIR), copy, &mut |_| Ok(()), record).unwrap();
    let peers = BTreeMap::from([(2, String::new())]);
    let mut config = RaftConfig::voter("g", 2, &peers, "", Path::new(RESTORED));
    config.segment_bytes = 1000;
    let from = Sources::backup(Some(copy));
    let planned = Recovery::plan(config, &env(&files), from, &mut |_| Ok(()), record).await;
    let executed = planned
        .unwrap()
        .execute("epoch".into(), |_, _| Ok(()), record);
    executed.await.unwrap();

    let mut passes: Vec<_> = steps.chunk_by(|a, b| a.done < b.done).collect();
    let verifies: Vec<_> = passes.iter().map(|pass| pass[0].is_verifying).collect();
    assert_eq!(verifies, [false, true, true, false, true]);
    let read_back = passes.pop().unwrap();
    assert_eq!(read_back[0].total, log.bytes / 3, "only the last segment");
    for pass in passes {
        let (first, last) = (pass[0], pass[pass.len() - 1]);
        assert!(first.done < first.total, "{pass:?}");
        assert_eq!((last.done, last.total), (log.bytes, log.bytes));
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_finds_damage_that_appears_after_its_plan() {
    for first in [0, 116, 232] {
        for is_missing in [false, true] {
            let files = intact_node().await;
            back_up(&files).unwrap();
            let planned = plan(&files, RESTORED, Some(COPY)).await.unwrap();
            let path = Path::new(COPY).join("log").join(segment::file_name(first));
            let mut bytes = files.bytes(&path).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            files.put(&path, bytes);
            if is_missing {
                files.remove(&path).unwrap();
            }
            assert!(execute(planned).await.is_err(), "{first} {is_missing}");
            assert!(has(&files, RESTORED, "unrecovered") && !has(&files, RESTORED, "node.id"));
        }
    }
}

fn id((term, index): (u64, u64)) -> EntryId {
    EntryId { term, index }
}

#[test]
fn a_commit_proves_only_entries_up_to_its_own_term() {
    let term_ends = BTreeMap::from([(1, 4), (3, 9)]);
    for (commits, expected) in [
        (vec![], None),
        (vec![(1, 2), (3, 7)], Some((3, 7))),
        (vec![(3, 12)], Some((3, 9))),
        // The leader of term 4 may have replaced all entries after the first commit.
        (vec![(1, 2), (4, 8)], Some((1, 2))),
    ] {
        let commits: Vec<_> = commits.into_iter().map(id).collect();
        assert_eq!(last_proven(&term_ends, &commits), expected.map(id));
    }
}

/// Returns an open log that has the `payloads` in term 1.
async fn log_with(files: &FaultyFiles, options: Options, payloads: &[&str]) -> Log {
    let log = Log::open(options, &env(files)).unwrap();
    vote_in(&log, 1).await;
    append_all(&log, 1, 0, payloads).await;
    log
}

/// Recovers the disk that `create` returns, with a power cut after each number of changes.
async fn recover_with_cuts(create: impl AsyncFn() -> FaultyFiles, from: Sources<'_>) {
    for changes in 0.. {
        let files = create().await;
        files.reseed(changes);
        files.cut_after(changes);
        let attempt = async || execute(plan_from(&files, DIR, from).await?).await;
        let finished = attempt().await.is_ok();
        files.power_cycle();
        if !finished {
            attempt().await.unwrap();
        }
        assert_recovered(&files, DIR).await;
        if finished {
            return assert!(has(&files, DIR, "cut"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_remote_replica_keeps_only_committed_entries() {
    let create = async || {
        let (files, mut remote) = (FaultyFiles::new(1), options(1000));
        remote.node = REMOTE_IDS.start;
        let payloads = ["00", "01", "02", "03", "04", "05", "stale"];
        let log = log_with(&files, remote.clone(), &payloads).await;
        log.close().await.unwrap();
        // The commit arrives when the durable mark already covers all entries.
        let log = Log::open(remote, &env(&files)).unwrap();
        log.set_committed(Some(id((1, 5))));
        log.close().await.unwrap();
        files
    };
    recover_with_cuts(create, Sources::backup(None)).await;
}

#[tokio::test(start_paused = true)]
async fn the_tail_of_a_witness_replaces_the_end_of_an_older_log() {
    let dir = Path::new("/data/witness");
    let create = async || {
        let (files, mut witness) = (FaultyFiles::new(1), options(120));
        let own = log_with(&files, options(1000), &["00", "01", "02", "stale"]).await;
        own.close().await.unwrap();
        (witness.dir, witness.node, witness.is_witness) = (dir.into(), 3, true);
        let log = log_with(&files, witness, &["00", "01", "02"]).await;
        vote_in(&log, 2).await;
        append_all(&log, 2, 3, &["03", "04", "05"]).await;
        log.close().await.unwrap();
        files
    };
    let from = Sources {
        witness: Some(dir),
        ..Sources::default()
    };
    recover_with_cuts(create, from).await;
    let alone = recover(&create().await, "/data/witness", None).await;
    assert!(matches!(alone, Err(OfflineError::Witness(_))), "{alone:?}");
}
