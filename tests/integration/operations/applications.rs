//! The drills that measure applications, and the watch of a cluster with several groups.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use quorumlog_drills::cluster::Deployment;
use quorumlog_drills::drill::report::{Run, Verdict};

use crate::common::drills::read_report;
use crate::common::prelude::*;

/// A seed that puts the route refresh 4.5 s after the fault.
const EARLY_REFRESH: &str = "27";
/// A seed that puts the route refresh 28 s after the fault.
const LATE_REFRESH: &str = "20";

/// The times of one repetition, in milliseconds.
#[derive(Debug)]
struct Times {
    /// A lower bound of the time from the fault to the route refresh.
    refresh: f64,
    producer_pause: f64,
    ordered_pause: f64,
    consumer_pause: f64,
}

/// Runs one repetition, and asserts that all guarantees held.
fn run(drill: &str, seed: &str) -> Times {
    let out = tempfile::tempdir().expect("a directory");
    let real_store = out.path().join("real");
    let output = Command::new(PROGRAM)
        .args(["drill", "applications", drill, "--repeat", "1"])
        .args(["--seed", seed, "--out"])
        .arg(out.path())
        .env("QUORUMLOG_STORE_PATH_ROOT_DIR", &real_store)
        .output()
        .expect("the program");
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    assert!(
        !real_store.exists(),
        "a temporary node inherited a variable"
    );
    let drill = read_report(out.path()).drills.remove(0);
    assert_eq!(drill.verdict, Verdict::Held, "{:?}", drill.promises);
    assert!(text.contains("ordered producer pause"));
    let run = &drill.runs[0];
    Times {
        refresh: refresh_ms(run),
        producer_pause: run.producer_pause_ms.expect("a producer's pause"),
        ordered_pause: run.ordered_pause_ms.expect("an ordered producer's pause"),
        consumer_pause: run.consumer_pause_ms.expect("a consumer's pause"),
    }
}

/// Returns a lower bound of the time in milliseconds from the fault to the route refresh. The
/// report rounds that time to 100 ms.
fn refresh_ms(run: &Run) -> f64 {
    let before = run.hit.strip_suffix(" s before a route refresh");
    let seconds = before.and_then(|text| text.rsplit(' ').next()?.parse::<f64>().ok());
    seconds.unwrap_or_else(|| panic!("no time until the refresh in {:?}", run.hit)) * 1000.0 - 100.0
}

#[test]
#[ignore]
fn without_a_group_address_consumers_and_ordered_producers_wait_for_their_route() {
    let times = run("direct", EARLY_REFRESH);
    assert!(times.ordered_pause >= times.refresh, "{times:?}");
    assert!(times.consumer_pause >= times.refresh, "{times:?}");
    assert!(times.producer_pause < times.consumer_pause, "{times:?}");
}

#[test]
#[ignore]
fn with_a_group_address_no_application_waits_for_its_route() {
    let times = run("group-address", LATE_REFRESH);
    assert!(times.ordered_pause < times.refresh, "{times:?}");
    assert!(times.consumer_pause < times.refresh, "{times:?}");
    // The consumer lost its connection, and waited before it pulled again.
    assert!(times.consumer_pause >= 1000.0, "{times:?}");
}

#[test]
#[ignore]
fn the_loss_of_a_group_pauses_only_ordered_producers() {
    let times = run("group-loss", EARLY_REFRESH);
    assert!(times.ordered_pause >= times.refresh, "{times:?}");
    assert!(times.producer_pause < times.ordered_pause, "{times:?}");
    assert!(times.consumer_pause < times.ordered_pause, "{times:?}");
}

#[tokio::test]
#[ignore]
async fn a_watch_covers_every_group_and_does_not_overlook_a_lost_group() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut first = Deployment::create(Path::new(PROGRAM), dir.path()).expect("a name server");
    let mut second = first.beside("broker-b");
    for group in [&mut first, &mut second] {
        group.start_group(1, "").expect("a broker");
        let started = group.wait_in_sync(Duration::from_secs(60)).await;
        started.expect("a leader");
    }
    let watch = |length: &str| {
        let mut command = Command::new(PROGRAM);
        command.args([
            "drill",
            "watch",
            "--rate",
            "200",
            "--duration",
            length,
            "--out",
        ]);
        command.arg(dir.path()).stdout(Stdio::piped());
        command.env("NAMESRV_ADDR", first.name_server.to_string());
        command
    };
    let mut running = watch("4s").spawn().expect("the program");
    let output = BufReader::new(running.stdout.take().expect("a pipe"));
    let mut lines = output.lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("broker broker-b with")));
    second.kill(0);
    tokio::time::sleep(Duration::from_millis(500)).await;
    second.start(0).expect("a restart");
    lines.for_each(|line| println!("{line}"));
    running.wait().expect("an exit status");
    let both = read_report(dir.path());
    let names = Vec::from_iter(both.drills.iter().map(|drill| drill.name.as_str()));
    assert_eq!(names, ["watch broker-a", "watch broker-b"]);
    assert_eq!(both.verdict, Verdict::Held);
    let mut outages = both.drills[1].runs.iter();
    assert!(outages.any(|run| run.downtime_ms >= Some(500.0)));

    second.kill(0);
    let output = watch("1s").args(["--hook", "true"]).output();
    assert_eq!(output.expect("the program").status.code(), Some(2));
    let drills = read_report(dir.path()).drills;
    assert_eq!(drills[0].verdict, Verdict::Held);
    let reason = drills[1].reason.as_deref().unwrap_or_default();
    assert!(reason.contains("unknown"), "{reason}");
}
