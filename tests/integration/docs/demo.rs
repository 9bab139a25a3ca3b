//! `quorumlog cluster` as a demonstration: its web page, its subcommands and its cleanup.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::common::cli::{Finish, cli};
use crate::common::demo_group::DemoGroup;

/// Runs a command against the demonstration, and returns both output streams.
fn run(demo: &DemoGroup, words: &str, code: i32) -> String {
    let mut command = cli(words);
    if words.starts_with("cluster") {
        command.args(["--base-port", &demo.base_port.to_string()]);
    }
    let finished = command.env("NAMESRV_ADDR", demo.name_servers()).finish();
    assert_eq!(finished.code, Some(code), "{words}: {finished}");
    finished.to_string()
}

/// Requests `path` from the web page that the command has printed.
fn get(demo: &DemoGroup, path: &str) -> String {
    let (_, url) = demo.output.split_once("http://").unwrap();
    let (address, _) = url.split_once('/').unwrap();
    let mut stream = TcpStream::connect(address).expect("the page is reachable");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[track_caller]
fn assert_contains(text: String, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is missing:\n{text}");
}

#[track_caller]
fn wait_for_state(demo: &DemoGroup, state: &str) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let response = get(demo, "/page/now");
        let (_, body) = response.split_once("\r\n\r\n").expect(&response);
        let now: serde_json::Value = serde_json::from_str(body).expect(&response);
        if now["group"]["health"]["state"] == state {
            return;
        }
        assert!(Instant::now() < deadline, "not {state}: {body}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

fn directory(demo: &DemoGroup) -> PathBuf {
    let (_, rest) = demo.output.split_once("files in ").unwrap();
    rest.lines().next().unwrap().into()
}

#[test]
#[ignore]
fn the_page_shows_the_kill_and_the_restart_of_each_node() {
    let demo = DemoGroup::start("cluster");
    for (at, pid) in demo.pids().into_iter().enumerate() {
        signal(pid, Signal::KILL);
        wait_for_state(&demo, "degraded");
        assert_contains(
            run(&demo, &format!("cluster restart n{at}"), 0),
            &format!("restarted n{at}"),
        );
        wait_for_state(&demo, "healthy");
    }
}

#[test]
#[ignore]
fn one_command_recovers_from_a_paused_node_and_from_the_loss_of_all_nodes() {
    let demo = DemoGroup::start("cluster");
    assert_contains(run(&demo, "cluster restart", 0), "all nodes are running");
    assert_contains(run(&demo, "cluster kill n3", 1), "one of n0, n1, n2");
    assert_contains(run(&demo, "cluster", 1), "already running");
    signal(demo.pids()[0], Signal::STOP);
    wait_for_state(&demo, "degraded");
    assert_contains(run(&demo, "cluster restart n0", 0), "caught up");

    assert_contains(run(&demo, "cluster kill leader", 0), "is the leader after");
    for node in ["n0", "n1", "RaftNode00-n2"] {
        run(&demo, &format!("cluster kill {node}"), 0);
    }
    assert_contains(get(&demo, "/"), "No node responds");
    assert_contains(run(&demo, "cluster kill leader", 1), "no leader");
    assert_contains(run(&demo, "cluster restart n1", 0), "no majority");
    assert_contains(run(&demo, "cluster restart", 0), "restarted n2");
    assert_contains(run(&demo, "status", 0), "healthy");
    wait_for_state(&demo, "healthy");
}

#[test]
#[ignore]
fn a_cluster_with_a_witness_fails_over() {
    let demo = DemoGroup::start("cluster --witness");
    assert_contains(demo.output.clone(), "n2    witness");
    assert_contains(run(&demo, "status", 0), "witness n2: tail");
    assert_contains(run(&demo, "leader transfer n2", 1), "n2 is a witness");
    assert_contains(run(&demo, "maintenance begin n2", 0), "safe to stop");
    assert_contains(run(&demo, "maintenance begin n0", 1), "no majority");
    run(&demo, "maintenance end n2", 0);
    assert_contains(run(&demo, "cluster kill leader", 0), "is the leader after");
    assert_contains(run(&demo, "cluster restart", 0), "caught up");
    assert_contains(run(&demo, "cluster restart n2", 0), "caught up");
    wait_for_state(&demo, "healthy");
}

#[test]
#[ignore]
fn a_master_shows_a_quorum_write_and_a_downgrade() {
    let quorum = "cluster --slaves 2 --set totalReplicas=3 --set inSyncReplicas=2";
    for (keys, writes, code) in [
        ("", "writes: refused", 1),
        (
            " --set enableAutoInSyncReplicas=true",
            "acknowledged by 1",
            0,
        ),
    ] {
        let demo = DemoGroup::start(&format!("{quorum}{keys}"));
        assert_contains(
            demo.output.clone(),
            "3 of 3 replicas in sync; writes: acknowledged by 2",
        );
        run(&demo, "topic create orders", 0);
        assert_contains(run(&demo, "cluster kill n1 n2", 0), writes);
        run(&demo, "send orders alone", code);
        assert_contains(run(&demo, "cluster restart", 0), "acknowledged by 2");
        assert_contains(run(&demo, "cluster kill master", 0), "has no master");
        assert_contains(run(&demo, "cluster restart", 0), "caught up");
    }
}

#[test]
#[ignore]
fn the_page_shows_message_bodies() {
    let demo = DemoGroup::start("cluster --nodes 1");
    run(&demo, "topic create orders --queues 1", 0);
    run(&demo, "send orders first-order", 0);
    assert_contains(
        get(&demo, "/page/queue?topic=orders&queue=0"),
        "first-order",
    );
}

#[test]
#[ignore]
fn the_self_test_leaves_no_topic_and_no_consumer_group() {
    for arguments in ["cluster", "cluster --groups 2 --nodes 1"] {
        let demo = DemoGroup::start(arguments);
        let lists = run(&demo, "topic list", 0) + &run(&demo, "group list", 0);
        assert!(
            !lists.contains("ClusterCheck") && !lists.contains("chaos"),
            "{lists}"
        );
    }
}

#[test]
#[ignore]
fn no_signal_leaves_files_behind() {
    let mut killed = DemoGroup::start("cluster --nodes 1");
    signal(killed.pids()[0], Signal::KILL);
    killed.stop(Signal::KILL);
    for signal in [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT] {
        let mut demo = DemoGroup::start("cluster --nodes 1");
        assert!(directory(&demo).exists());
        demo.stop(signal);
        assert!(!directory(&demo).exists(), "{signal:?}");
        assert_contains(run(&demo, "cluster restart", 1), "no cluster is running");
    }
    assert!(!directory(&killed).exists());
}
