//! Log output: its first line, its levels, and a full disk.

use std::fs::OpenOptions;
use std::os::unix::fs::MetadataExt;
use std::process::Stdio;

use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::common::prelude::*;

const SERVES_WITHIN: Duration = Duration::from_secs(20);

/// A log file on a full disk must not stop the node, which still has to serve reads and reject
/// writes.
#[tokio::test]
#[ignore]
async fn a_node_serves_though_its_output_cannot_be_written() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let port = free_port();
    let conf = dir.path().join("broker.conf");
    let store = dir.path().join("store");
    // The unknown key causes a warning before the listeners open.
    let text = format!(
        "brokerName=b\nbrokerIP1=127.0.0.1\nlistenPort={port}\nnamesrvListenPort={}\n\
         storePathRootDir={}\nunknownKey=1\n",
        port + 2,
        store.display()
    );
    std::fs::write(&conf, text).expect("the configuration");
    let full = || {
        let full = OpenOptions::new().write(true).open("/dev/full");
        full.expect("a file that is always full")
    };
    let mut process = cli("serve -c")
        .arg(&conf)
        .stdin(Stdio::null())
        .stdout(full())
        .stderr(full())
        .spawn()
        .expect("the server's binary");
    let begun = Instant::now();
    let mut serves = false;
    let mut ended = None;
    while !serves && ended.is_none() && begun.elapsed() < SERVES_WITHIN {
        sleep(Duration::from_millis(20)).await;
        serves =
            store.join("vote").exists() && TcpStream::connect(("127.0.0.1", port)).await.is_ok();
        ended = process.try_wait().expect("the node's state");
    }
    // The node logs its addresses after the listeners open, and must survive that write too.
    if ended.is_none() {
        sleep(Duration::from_millis(500)).await;
        ended = process.try_wait().expect("the node's state");
    }
    let _ = process.kill();
    let _ = process.wait();
    assert_eq!(ended, None, "the node ended");
    assert!(serves, "the node does not serve");
}

#[test]
fn the_first_line_names_the_profile_and_debug_lines_can_be_switched_on() {
    let profile = format!("({} profile", quorumlog_config::PROFILE);
    for (levels, has_debug) in [("", false), ("debug", true), ("quorumlog=debug", true)] {
        let mut command = cli("namesrv -c missing.conf");
        let log = command.env("RUST_LOG", levels).finish().stderr;
        assert!(log.lines().next().unwrap().contains(&profile), "{log}");
        assert_eq!(log.contains(" DEBUG "), has_debug, "{log}");
    }
}

#[test]
fn lines_have_priorities_only_in_the_journal() {
    let dir = tempfile::tempdir().unwrap();
    // The unknown key causes a warning, and the start then fails.
    let keys = "brokerIP1=127.0.0.1\nstorePathRootDir=/dev/null/store\nunknownKey=1\n";
    let keys = format!("{keys}listenPort={}\n", free_port());
    std::fs::write(dir.path().join("broker.conf"), keys).unwrap();
    let path = dir.path().join("stderr");
    for is_journal in [true, false] {
        let stderr = std::fs::File::create(&path).unwrap();
        let journal = if is_journal { &path } else { dir.path() };
        let journal = journal.metadata().unwrap();
        cli("serve -c broker.conf")
            .current_dir(&dir)
            .env(
                "JOURNAL_STREAM",
                format!("{}:{}", journal.dev(), journal.ino()),
            )
            .stderr(stderr)
            .finish();
        let log = std::fs::read_to_string(&path).unwrap();
        for (words, prefix) in [(" INFO ", "<6>"), (" WARN ", "<4>"), ("quorumlog: ", "<3>")] {
            let line = log.lines().rfind(|line| line.contains(words)).expect(&log);
            assert_eq!(line.starts_with(prefix), is_journal, "{log}");
        }
    }
}
