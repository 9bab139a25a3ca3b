//! `quorumlog drill`, run as an operator runs it.
//!
//! A drill on a temporary group produces a report with measurements and a verdict on each safety
//! guarantee. An external cluster is not touched without consent, and its faults are undone however
//! the drill ends.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use quorumlog_drills::cluster::Network;
use quorumlog_drills::drill::report::{Drill, Report, Verdict};
use quorumlog_drills::drill::{ExternalCluster, Verb};
use quorumlog_protocol::codes::request::SET_MAINTENANCE;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::common::drills::{PAUSE, assert_nothing_left, group_file, read_report};
use crate::common::prelude::*;

/// Runs a drill and returns its report. It uses loopback, so that it needs no privileges.
fn drill(words: &[&str], out: &Path) -> (Finished, Report) {
    let output = Command::new(PROGRAM)
        .arg("drill")
        .args(words)
        .args(["--loopback", "--seed", "7", "--out"])
        .arg(out)
        .finish();
    let json = std::fs::read(out.join("report.json"))
        .unwrap_or_else(|error| panic!("no report: {error}\n{output}"));
    let report = serde_json::from_slice(&json).expect("a report");
    (output, report)
}

/// Asserts that the group recovered, and the guarantees that do not depend on the machine's speed.
/// The length of an outage is not judged here, but by the tests on virtual time.
fn safety_held(drill: &Drill, output: &Finished) {
    let has_recovered = drill.runs.iter().all(|run| run.problem.is_none());
    let has_rpo = drill.promises.iter().any(|one| one.id.starts_with("rpo"));
    assert!(has_recovered && has_rpo, "{output}");
    let of_speed = |id: &str| matches!(id, "rto" | "unnoticed");
    for promise in drill.promises.iter().filter(|one| !of_speed(&one.id)) {
        assert_eq!(promise.verdict, Verdict::Held, "{promise:?}\n{output}");
    }
}

#[test]
#[ignore]
fn the_leader_kill_drill_reports_downtime_and_no_loss() {
    let out = tempfile::tempdir().expect("a directory");
    let (output, report) = drill(&["leader-kill", "--repeat", "2"], out.path());
    let drill = &report.drills[0];
    safety_held(drill, &output);
    assert_eq!(drill.runs.len(), 2, "{output}");
    for run in &drill.runs {
        let rto = run.downtime_ms.expect("a downtime");
        assert!(rto <= run.to_ms - run.from_ms);
        assert!(rto > 1.0 && run.counts.acknowledged > 0, "{run:?}");
        // Without the group address, the clients would wait for their route refresh.
        assert!(
            run.client_pause_ms.is_some_and(|ms| ms < 20_000.0),
            "{run:?}"
        );
    }
    assert!(drill.totals.acknowledged > 0 && drill.totals.commits > 0);
    let terms = drill.timeline.nodes.iter().flat_map(|node| &node.roles);
    let highest = terms
        .filter(|span| span.role == "leader")
        .map(|span| span.term)
        .max();
    assert!(
        highest >= Some(3),
        "two kills make two new leaders: {highest:?}"
    );
    let code = output.code.expect("an exit code");
    assert_eq!(code, i32::from(report.verdict.exit_code()), "{output}");
    let html = std::fs::read_to_string(out.path().join("report.html")).expect("a page");
    assert!(html.contains("leader-kill") && html.contains("Client pause"));
    assert!(output.contains("drill applications direct"), "{output}");
    let is_development = quorumlog_config::PROFILE == "dev";
    assert_eq!(output.stderr.contains("not optimized"), is_development);
}

#[test]
#[ignore]
fn the_majority_loss_drill_sees_every_write_refused() {
    let out = tempfile::tempdir().expect("a directory");
    let (output, report) = drill(&["majority-loss", "--repeat", "2", "--json"], out.path());
    let printed: Report = serde_json::from_str(&output.stdout).expect("only the report");
    assert_eq!(printed.begun_ms, report.begun_ms);
    let drill = &report.drills[0];
    safety_held(drill, &output);
    assert!(drill.runs[1].hit.ends_with("(with the leader)"), "{output}");
    for run in &drill.runs {
        assert!(
            run.counts.refused > 20 && run.counts.refused == run.counts.refused_by_contract,
            "{run:?}"
        );
        assert!(run.refusal_ms.is_some(), "{run:?}");
        // The totals would also include the refusals during the repair.
        assert!(run.counts.refused > 2 * run.counts.unknown, "{run:?}");
    }
    let count = "refused with IN_SYNC_REPLICAS_NOT_ENOUGH, 0 of them stored";
    assert!(
        drill.verdict != Verdict::Held || output.stderr.contains(count),
        "{output}"
    );
}

#[test]
#[ignore]
fn the_drills_of_operator_procedures_report_rpo_and_rto() {
    for name in ["manual-switch", "handover", "last-survivor"] {
        let out = tempfile::tempdir().expect("a directory");
        let (output, report) = drill(&[name, "--repeat", "1"], out.path());
        safety_held(&report.drills[0], &output);
        let run = &report.drills[0].runs[0];
        assert!(run.rpo_ms.is_some(), "{run:?}");
        assert!(run.lost == Some(0) || name == "last-survivor", "{run:?}");
        assert!(run.downtime_ms.is_some(), "{run:?}");
    }
}

#[test]
#[ignore]
fn the_witness_drill_loses_nothing_even_if_the_witness_has_the_longest_log() {
    let out = tempfile::tempdir().expect("a directory");
    let (output, report) = drill(&["witness-failover", "--repeat", "2"], out.path());
    safety_held(&report.drills[0], &output);
    let runs = &report.drills[0].runs;
    assert!(runs[1].hit.ends_with("lags"), "{output}");
    assert!(runs.iter().all(|run| run.lost == Some(0)), "{output}");
}

#[test]
#[ignore]
fn the_site_loss_drill_reports_the_loss_of_a_lagging_replica_and_reuses_no_offset() {
    let out = tempfile::tempdir().expect("a directory");
    let (output, report) = drill(&["site-loss", "--repeat", "2"], out.path());
    safety_held(&report.drills[0], &output);
    let run = &report.drills[0].runs[1];
    assert!(run.lost > Some(0) && run.rpo_ms > Some(0.0), "{run:?}");
    let promises = &report.drills[0].promises;
    for id in ["fenced", "resent"] {
        assert!(promises.iter().any(|promise| promise.id == id), "{output}");
    }
}

/// The drill and its nodes run for only a sixth of the time, as on an overloaded machine.
#[test]
#[ignore]
fn a_slow_machine_is_not_reported_as_a_broken_guarantee() {
    let out = tempfile::tempdir().expect("a directory");
    let mut command = cli("drill leader-kill --repeat 1 --loopback --downtime-only --out");
    command
        .arg(out.path())
        .stdout(Stdio::null())
        .process_group(0);
    let mut drill = command.spawn().expect("the program");
    let status = loop {
        if let Some(status) = drill.try_wait().expect("the drill's state") {
            break status;
        }
        for (signal, ms) in [(Signal::STOP, 100), (Signal::CONT, 20)] {
            kill_process_group(Pid::from_child(&drill), signal).expect("a signal");
            std::thread::sleep(Duration::from_millis(ms));
        }
    };
    let json = std::fs::read(out.path().join("report.json")).expect("a report");
    assert_ne!(
        status.code(),
        Some(1),
        "{}",
        String::from_utf8_lossy(&json[..2000])
    );
    let report: Report = serde_json::from_slice(&json).expect("a report");
    assert_ne!(
        report.verdict,
        Verdict::Broken,
        "{:?}",
        report.drills[0].promises
    );
}

#[test]
fn a_drill_prints_its_plan_and_does_not_touch_an_external_cluster_without_consent() {
    let dir = tempfile::tempdir().expect("a directory");
    let touched = dir.path().join("touched");
    let file = dir.path().join("group.conf");
    let lines: String = (0..3)
        .map(|at| {
            let touch = format!("touch {}", touched.display());
            format!("n{at}.address = 127.0.0.1:1\nn{at}.kill = {touch}\nn{at}.start = {touch}\n")
        })
        .collect();
    std::fs::write(&file, lines).expect("a file");
    let output = cli("drill leader-kill --out")
        .arg(dir.path().join("out"))
        .arg("--on")
        .arg(&file)
        .finish();
    assert_eq!(output.code, Some(2), "{output}");
    assert!(output.contains("kill of n2 may run: touch"), "{output}");
    assert!(!touched.exists(), "a command was run without consent");
}

/// Builds a drill command that pauses the cluster's leader. It runs in its own process group, as it
/// does in a terminal.
fn pause_leader_of(cluster: &Cluster, out: &Path) -> Command {
    let mut command = Command::new(PROGRAM);
    command
        .args(["drill", "leader-pause", "--yes-damage-this-group"])
        .args(["--repeat", "1", "--on"])
        .arg(group_file(cluster, &PAUSE))
        .arg("--out")
        .arg(out)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    command
}

/// Returns whether any node is paused by SIGSTOP.
fn is_any_paused(cluster: &Cluster) -> bool {
    (0..cluster.len()).any(|at| {
        let path = format!("/proc/{}/status", cluster.pid(at));
        let status = std::fs::read_to_string(path).expect("the node's status");
        status.contains("State:\tT")
    })
}

#[tokio::test]
async fn an_interrupted_drill_undoes_its_fault_and_removes_what_it_created() {
    let cluster = Cluster::start().await;
    let out = tempfile::tempdir().expect("a directory");
    let drill = pause_leader_of(&cluster, out.path())
        .spawn()
        .expect("the program");
    until("a node is paused", async || is_any_paused(&cluster)).await;
    // Like Ctrl-C, signal the drill's whole process group.
    kill_process_group(Pid::from_child(&drill), Signal::INT).expect("a signal");
    let output = Finished::from(drill.wait_with_output().expect("the drill's end"));
    assert!(!is_any_paused(&cluster), "{output}");
    assert_eq!(output.code, Some(2), "{output}");
    assert!(output.contains("kill -CONT"), "{output}");
    assert_nothing_left(&cluster).await;
}

#[tokio::test]
#[ignore]
async fn a_drill_skips_the_replica_check_when_followers_serve_no_reads() {
    let setup = Setup::default().with("slaveReadEnable", "false");
    let cluster = Cluster::start_with(setup).await;
    let out = tempfile::tempdir().expect("a directory");
    let output = pause_leader_of(&cluster, out.path()).finish();
    let report = read_report(out.path());
    let promise = |id: &str| {
        let found = report.drills[0].promises.iter().find(|one| one.id == id);
        found.unwrap_or_else(|| panic!("no {id}\n{output}"))
    };
    assert_eq!(promise("rpo").verdict, Verdict::Held, "{output}");
    assert!(promise("rpo").text.ends_with("on the leader"));
    assert_eq!(promise("copies").verdict, Verdict::Skipped);
}

#[tokio::test]
#[ignore]
async fn a_drill_injects_no_fault_if_a_precondition_fails() {
    let unreachable = Setup::default().with("brokerGroupAddress", "127.0.0.1:9");
    for (setup, start, expected) in [
        (Setup::default(), "false", "the undo command `false` failed"),
        (unreachable, "true", "clients cannot use their route"),
    ] {
        let cluster = Cluster::start_with(setup).await;
        let file = group_file(&cluster, &[("kill", "touch killed"), ("start", start)]);
        let output = cli("drill leader-kill --yes-damage-this-group --on")
            .arg(file)
            .current_dir(cluster.dir())
            .finish();
        assert_eq!(output.code, Some(2), "{output}");
        assert!(output.contains(expected), "{output}");
        assert!(!cluster.dir().join("killed").exists(), "{output}");
        assert_nothing_left(&cluster).await;
    }
}

/// Runs `leader-kill` with a `kill` command that only creates the file `killed`. Asserts that the
/// drill is inconclusive, and prints `expected`.
fn assert_inconclusive_kill(cluster: &Cluster, expected: &str) {
    let file = group_file(cluster, &[("kill", "touch killed"), ("start", "true")]);
    let output = cli("drill leader-kill --repeat 1 --yes-damage-this-group --on")
        .arg(file)
        .current_dir(cluster.dir())
        .finish();
    assert_eq!(output.code, Some(2), "{output}");
    assert!(output.contains(expected), "{output}");
}

#[tokio::test]
#[ignore]
async fn a_drill_injects_no_fault_into_a_degraded_group() {
    let cluster = Cluster::start_with(Setup::default()).await;
    let follower = cluster.followers().await[0];
    let request = Frame::request(SET_MAINTENANCE)
        .with("node", format!("n{follower}"))
        .with("begins", true);
    call_ok(&cluster.connect_leader().await, request).await;
    assert_inconclusive_kill(&cluster, "is in maintenance");
    assert!(!cluster.dir().join("killed").exists());
}

#[tokio::test]
#[ignore]
async fn a_drill_whose_command_misses_the_leader_is_inconclusive() {
    let cluster = Cluster::start_with(Setup::default()).await;
    assert_inconclusive_kill(&cluster, "the fault caused no election");
    assert_nothing_left(&cluster).await;
}

/// Needs root.
#[test]
#[ignore]
fn a_silent_machine_pauses_the_clients_for_longer_than_the_group() {
    let out = tempfile::tempdir().expect("a directory");
    let output = cli("drill silent-machine --repeat 1 --out")
        .arg(out.path())
        .finish();
    let drill = read_report(out.path()).drills.remove(0);
    safety_held(&drill, &output);
    let run = &drill.runs[0];
    assert!(run.client_pause_ms > run.downtime_ms, "{run:?}");
    assert!(run.failed_sends > Some(0), "{run:?}");
}

/// Needs root.
#[tokio::test]
#[ignore]
async fn the_silence_of_a_machine_spares_ssh_and_ends_without_a_command() {
    let network = done(Network::create(1));
    let machine = Network::address(0);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("group.conf");
    // The shell shortens the time after which the kernel ends the fault.
    let text = format!(
        "n0.address = {machine}:10911\nn1.address = 127.0.0.1:1\n\
         n0.shell = sed s/120s/10s/ | SSH_CONNECTION= ip netns exec {} sh\n",
        network.nodes[0].name()
    );
    std::fs::write(&file, text).expect("a file");
    let group = ExternalCluster::read(&file).expect("a group file");
    // No program listens on the machine, so its response is a refusal.
    let responds = |port: u16| {
        let address = SocketAddr::from((machine, port));
        let connect = move || Ok(TcpStream::connect_timeout(&address, Duration::from_secs(1)));
        let connected = done(network.clients.run(connect));
        connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    for verb in [
        Verb::Unsilence,
        Verb::Silence,
        Verb::Unsilence,
        Verb::Silence,
    ] {
        group.run(0, verb).await.expect("the command succeeds");
        assert_eq!(responds(10911), verb == Verb::Unsilence);
        assert!(responds(22));
    }
    until("the silence ends", async || responds(10911)).await;
}
