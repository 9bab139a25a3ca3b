//! Test helpers: a log on the in-memory file system, with the writer running as a task.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_runtime::env::faulty::FaultyFiles;
use quorumlog_runtime::env::{Env, WriterMode};
use tokio::sync::oneshot;

use crate::log::format::codec::{Kind, Record};
use crate::log::{FlushMode, Log, NewEntry, OpenError, Options, Vote};
use crate::types::EntryId;

pub(crate) const DIR: &str = "/data/n1";

pub(crate) fn env(files: &FaultyFiles) -> Env {
    Env {
        files: Arc::new(files.clone()),
        writer: WriterMode::Task,
        ..Env::real()
    }
}

pub(crate) fn options(segment_bytes: u64) -> Options {
    Options {
        dir: PathBuf::from(DIR),
        group: "g".to_string(),
        node: 1,
        is_witness: false,
        level_max: crate::Level::FIRST,
        segment_bytes,
        trim_position: |_| 0,
        cache_bytes: 0,
        direct_io: true,
        reserve: 0,
        flush: FlushMode::Sync,
    }
}

pub(crate) fn open(files: &FaultyFiles, segment_bytes: u64) -> Result<Log, OpenError> {
    Log::open(options(segment_bytes), &env(files))
}

/// Returns the path of the segment that starts at `first`.
pub(crate) fn segment_path(first: u64) -> PathBuf {
    Path::new(DIR)
        .join("log")
        .join(crate::log::format::segment::file_name(first))
}

pub(crate) fn entry(term: u64, index: u64, payload: &str) -> NewEntry {
    NewEntry {
        kind: Kind::Normal,
        id: EntryId { term, index },
        payload: Bytes::copy_from_slice(payload.as_bytes()).into(),
    }
}

/// Appends entries without waiting. The receiver gets the result.
pub(crate) fn queue(log: &Log, entries: Vec<NewEntry>) -> oneshot::Receiver<io::Result<()>> {
    let (sender, receiver) = oneshot::channel();
    let refused = log.append(
        entries,
        Box::new(move |result| {
            let _ = sender.send(result);
        }),
    );
    // A rejected append drops the sender, which the receiver reports as an error.
    drop(refused);
    receiver
}

/// Appends entries and waits until they are durable.
pub(crate) async fn append(log: &Log, entries: Vec<NewEntry>) -> io::Result<()> {
    queue(log, entries)
        .await
        .unwrap_or_else(|_| Err(io::Error::other("refused")))
}

/// Appends `payloads` in one batch, as entries of `term` starting at `index`.
pub(crate) async fn append_all(log: &Log, term: u64, index: u64, payloads: &[&str]) {
    let entries = payloads
        .iter()
        .zip(index..)
        .map(|(payload, index)| entry(term, index, payload))
        .collect();
    append(log, entries).await.expect("appended");
}

/// Saves a vote for `term`, as a node does before it appends entries of that term.
pub(crate) async fn vote_in(log: &Log, term: u64) {
    let vote = Vote {
        term,
        voted_for: 1,
        committed: true,
    };
    log.save_vote(vote).await.expect("saved");
}

/// Returns a closed log with six entries in three segments.
pub(crate) async fn three_segments() -> FaultyFiles {
    let files = FaultyFiles::new(1);
    let log = open(&files, 120).expect("opens");
    vote_in(&log, 1).await;
    append_all(&log, 1, 0, &["00", "01", "02", "03", "04", "05"]).await;
    log.close().await.expect("closes");
    files
}

/// Returns term, index and payload of every entry in the log.
pub(crate) async fn contents(log: &Log) -> Vec<(u64, u64, String)> {
    log.read_entries(0..u64::MAX, u64::MAX)
        .await
        .expect("every entry is readable")
        .into_iter()
        .map(text)
        .collect()
}

pub(crate) fn text(record: Record) -> (u64, u64, String) {
    let payload = String::from_utf8(record.payload.to_vec()).expect("tests append text");
    (record.id.term, record.id.index, payload)
}

/// Waits until `condition` holds.
pub(crate) async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait)
        .await
        .expect("in time");
}
