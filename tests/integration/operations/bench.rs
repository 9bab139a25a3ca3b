//! `quorumlog bench` against real nodes.

use std::process::{Child, Command, Stdio};

use quorumlog_config::PROFILE;

use crate::common::prelude::*;

const PYTHON: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/python");

/// Starts a command at one node, with JSON output.
fn start(cluster: &Cluster, node: usize, words: &str) -> Child {
    cli(words)
        .args(["--json", "--broker", &cluster.address(node).to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Waits for a command, and returns whether it succeeded and its result.
fn finish(command: Child) -> (bool, Value) {
    let output = command.wait_with_output().unwrap();
    let result = serde_json::from_slice(&output.stdout).unwrap();
    (output.status.success(), result)
}

/// Returns the number of messages in each topic whose name starts with `BenchTopic`.
fn stored(cluster: &Cluster, node: usize) -> Vec<u64> {
    let (_, topics) = finish(start(cluster, node, "topic list"));
    let topics = topics.as_array().unwrap().iter();
    let own = topics.filter(|topic| topic.to_string().contains("\"BenchTopic"));
    own.map(|topic| topic["messages"].as_u64().unwrap())
        .collect()
}

/// Starts one node that has the benchmark's topic.
async fn single_node() -> Cluster {
    Setup::single().start("BenchTopic", 4).await
}

async fn wait_for_messages(cluster: &Cluster, count: u64) {
    let attempt = async || (stored(cluster, 0)[0] >= count).ok_or(count);
    let sent = retry(Duration::from_secs(30), Duration::from_millis(20), attempt).await;
    sent.expect("enough messages are sent");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_paused_broker_raises_the_corrected_percentiles() {
    let mut cluster = single_node().await;

    let open = start(&cluster, 0, "bench latency --rate 100 --warm-up 0 -d 4s");
    wait_for_messages(&cluster, 20).await;
    cluster.pause(0);
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.resume(0);

    let (_, open) = finish(open);
    let ms = |value: &Value| value.as_f64().unwrap();
    assert!(ms(&open["ack"]["p99_ms"]) > 900.0, "{open}");
    assert!(ms(&open["end_to_end"]["p99_ms"]) > 900.0, "{open}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_killed_broker_fails_the_run_and_the_report_shows_it() {
    let mut cluster = single_node().await;
    let run = start(
        &cluster,
        0,
        "bench latency --rate 100 --warm-up 0 -d 3s --drain 0",
    );
    wait_for_messages(&cluster, 1).await;
    cluster.kill(&[0]);
    let (succeeded, result) = finish(run);
    assert!(!succeeded, "{result}");
    assert_eq!(result["ack"]["p99_ms"], Value::Null, "{result}");

    std::fs::write(cluster.dir().join("run.json"), result.to_string()).unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/benches/report");
    let python = || Command::new(PYTHON);
    let examples = python().args([script, "--self-test"]).status();
    assert!(examples.unwrap().success());
    let report = python()
        .args([script, "run.json", "--html", "run.html", "--svg", "run.svg"])
        .current_dir(cluster.dir())
        .status();
    assert!(report.unwrap().success());
    let read = |name| std::fs::read_to_string(cluster.dir().join(name)).unwrap();
    assert!(read("run.html").contains("unsent messages: "));
    assert!(read("run.html").contains(&format!("bench: {PROFILE} profile")));
    assert!(read("run.html").contains(&read("run.svg")));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn every_group_pulls_or_pops_every_message_at_a_follower() {
    let cluster = Cluster::start_with(Setup::default().with_slow_elections()).await;
    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    for mode in ["", " --pop"] {
        let words = format!(
            "bench latency --rate 100 --connections 2 --consumer-groups 3 --warm-up 0.2s -d 0.5s \
             --drain 20s{mode}"
        );
        let (_, result) = finish(start(&cluster, follower, &words));
        assert_eq!(result["messages"]["acknowledged"], 50, "{result}");
        assert!(result["end_to_end"]["max_ms"].is_number(), "{result}");
        // A busy machine can delay the last messages beyond the measured interval.
        let tolerated = [json!([]), json!(["rate not reached"])];
        assert!(tolerated.contains(&result["problems"]), "{result}");
    }
    assert_eq!(stored(&cluster, leader), [140]);
    let (_, groups) = finish(start(&cluster, leader, "group list"));
    assert!(!groups.to_string().contains("BenchConsumer"), "{groups}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn produce_creates_many_topics_and_sends_to_all_queues_at_a_follower() {
    let cluster = Cluster::start_with(Setup::default().with_slow_elections()).await;
    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    let words = "bench produce --topics 20 --queues 3 --connections 4 -i 15 --warm-up 0 -d 4s";
    let (succeeded, result) = finish(start(&cluster, follower, words));
    assert!(succeeded, "{result}");
    let profiles = format!("bench: {PROFILE} profile, broker: {PROFILE} profile");
    assert!(
        result["profiles"].as_str().unwrap().starts_with(&profiles),
        "{result}"
    );
    assert_eq!(stored(&cluster, leader).len(), 20);
    let broker = cluster.connect(leader).await;
    for (topic, queue) in (0..60).map(|at| (format!("BenchTopic-{}", at / 3), at % 3)) {
        let end = broker.max_offset(&topic, queue).await.unwrap();
        assert!(end > 0, "{topic} {queue}");
    }
}

#[test]
#[ignore]
fn compare_measures_every_path_with_and_without_security_and_the_floor() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/benches");
    let out = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let python = |words: &str, paths: &[&str]| {
        let mut command = Command::new(PYTHON);
        command
            .current_dir(folder)
            .args(words.split(' '))
            .args(paths);
        assert!(command.status().unwrap().success(), "{words}");
    };
    python("-m doctest summary.py", &[]);
    python(
        "compare send:2x2 pull:2x2:100x3 pop:2x2:65536 grpc:2x2:100x3 grpc-send:100 --rounds 1 \
         --seconds 2 --system floor --system quorumlog --system secure",
        &[
            "--binary",
            env!("CARGO_BIN_EXE_quorumlog"),
            "--out",
            out.path().to_str().unwrap(),
        ],
    );
    let read = |name| std::fs::read_to_string(out.path().join(name)).unwrap();
    assert!(read("results.md").contains("quorumlog ÷ Floor"));
    assert!(read("compare.svg").contains("gRPC send and receive"));
    assert_eq!(read("results.jsonl").lines().count(), 11);
    for line in read("results.jsonl").lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        let tolerated = [Value::Null, json!([]), json!(["rate not reached"])];
        assert!(tolerated.contains(&record["result"]["problems"]), "{line}");
    }
}
