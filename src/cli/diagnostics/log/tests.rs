//! Writes a log with a real node, then dumps and verifies the log before and after damaging it.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use quorumlog_broker::node::{self, StartOptions};
use quorumlog_config::Config;
use quorumlog_protocol::message::{NewRecord, property, push_property};
use quorumlog_runtime::env::{Env, WriterMode, seeded_tokio};
use quorumlog_store::{Command, Deduplication, EntryBuilder, TopicConfig, WriteOutcome};
use tokio::sync::oneshot;

use super::*;

fn topic(name: &str) -> TopicConfig {
    TopicConfig {
        name: name.into(),
        read_queues: 1,
        write_queues: 1,
        perm: 6,
        sys_flag: 0,
        order: false,
        attributes: String::new(),
    }
}

/// Writes a log with one topic and two messages to `dir`.
async fn written_log(dir: &Path) {
    let text = format!("brokerIP1=127.0.0.1\nstorePathRootDir={}\n", dir.display());
    let options = StartOptions {
        open_ports: false,
        ..StartOptions::default()
    };
    let config = Config::parse(&text, "test").unwrap();
    let env = Env {
        writer: WriterMode::Task,
        ..Env::real()
    };
    let running = node::start(config, env, options).await.unwrap();
    let cluster = &running.router().node.routing;
    let mut view = cluster.group.view();
    let leads = view.wait_for(|view| view.ready && view.leader == Some(1));
    let leads = tokio::time::timeout(Duration::from_secs(20), leads);
    leads.await.unwrap().unwrap();
    let proposer = running.router().proposer();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    let command = Command::PutTopic(topic("T"));
    proposer.command(deadline, &command).await.unwrap();
    let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1);
    let mut properties = Vec::new();
    push_property(&mut properties, property::KEYS, "k1");
    push_property(&mut properties, property::UNIQ_KEY, "u1");
    let record = NewRecord {
        topic: "T",
        queue_id: 0,
        flag: 0,
        sys_flag: 0,
        born_ms: 1,
        born_host: host,
        store_ms: 2,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: b"hello body",
        properties: &properties,
    };
    let (done, outcome) = oneshot::channel();
    let encode = |(): &(), entry: &mut EntryBuilder| {
        entry.push_send(&[record.clone(), record], Deduplication::Off)
    };
    let done = move |(), result| done.send(result).unwrap();
    let write_kind = quorumlog_raft::WriteKind::Messages;
    proposer.put(write_kind, deadline, (), encode, done);
    let stored = outcome.await.unwrap().unwrap();
    assert!(matches!(
        stored,
        WriteOutcome::Stored {
            queue_offset: 0,
            ..
        }
    ));
    running.shutdown().await;
}

fn dumped(dir: &Path, messages: bool) -> String {
    let mut text = String::new();
    let report = read(dir, false, &mut |entry| {
        text.push_str(&entry_lines(entry, &units(entry), messages));
    })
    .unwrap();
    text + &findings_text(&report)
}

fn verified(dir: &Path) -> (bool, String) {
    let mut counts = Counts::default();
    let report = read(dir, false, &mut |entry| counts.take(entry)).unwrap();
    let sound = report.sound() && counts.damaged.is_empty();
    (sound, verdict(&report, &counts))
}

/// Returns the only segment file, and the offset of the first occurrence of `content` in it.
fn place_of(dir: &Path, content: &[u8]) -> (PathBuf, u64) {
    let segment = std::fs::read_dir(dir.join("log"))
        .unwrap()
        .map(|found| found.unwrap().path())
        .find(|path| path.extension().is_some_and(|e| e == "seg"))
        .unwrap();
    let bytes = std::fs::read(&segment).unwrap();
    let at = memchr::memmem::find(&bytes, content).unwrap();
    (segment, at as u64)
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn dump_and_verify_read_a_log_and_locate_damage() {
    let dir = tempfile::tempdir().unwrap();
    written_log(dir.path()).await;

    let lines = dumped(dir.path(), false);
    // The node's own commands may be batched into the same entries.
    assert!(lines.contains("put topic T"), "{lines}");
    assert!(lines.contains("sends 1 (messages 2)"), "{lines}");
    assert!(!lines.contains("k1"));
    let records = dumped(dir.path(), true);
    for field in [
        r#""topic":"T""#,
        r#""key":"k1""#,
        r#""id":"u1""#,
        r#""body":"#,
    ] {
        assert_eq!(records.matches(field).count(), 2, "{records}");
    }

    let (sound, text) = verified(dir.path());
    assert!(sound, "{text}");
    assert!(
        text.contains("messages: 2 (20 bytes of bodies)\n"),
        "{text}"
    );
    assert!(text.ends_with("log is intact\n"), "{text}");

    let (segment, at) = place_of(dir.path(), b"hello body");
    let file = std::fs::OpenOptions::new()
        .write(true)
        .open(&segment)
        .unwrap();
    file.write_all_at(b"J", at).unwrap();
    let (sound, text) = verified(dir.path());
    assert!(!sound, "{text}");
    assert!(
        text.contains(&format!("DAMAGED: {} at byte", segment.display())),
        "{text}"
    );
    assert!(text.ends_with("log is DAMAGED\n"), "{text}");
}

#[test]
fn a_directory_in_use_is_rejected_unless_forced() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("log")).unwrap();
    let held = Env::real().files.lock(&dir.path().join("LOCK")).unwrap();
    let error = read(dir.path(), false, &mut |_| {})
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("is in use by a running node") && error.contains("--force"),
        "{error}"
    );
    assert!(read(dir.path(), true, &mut |_| {}).is_ok());
    drop(held);
    assert!(read(dir.path(), false, &mut |_| {}).is_ok());
}

#[test]
fn the_error_for_a_missing_data_directory_names_the_path() {
    let error = verify(Path::new("/no/such/dir"), false, Format::default())
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("/no/such/dir") && error.contains("storePathRootDir"),
        "{error}"
    );
}
