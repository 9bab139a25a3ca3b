//! A group under load and leader kills. The status that the nodes report, the messages that they
//! serve and the contents of their files must agree.

use std::sync::Arc;

use quorumlog_chaos::file_checks::{common_prefix, compare_files, run_dir, save_options};
use quorumlog_chaos::offline::{self, NodeFiles};
use quorumlog_drills::checker::{Floor, Invariant, Options, Verdict, check};
use quorumlog_drills::history::{Call, Event, Got, KEPT, MAJORITY, NODE, Recorder, Reply, What};
use quorumlog_drills::workload::{Drainer, Node, body};
use tokio::task::JoinHandle;

use super::copies::{edit, of_kind};
use crate::common::prelude::*;
use crate::messaging::semantics::send;

const TOPIC: &str = "offline";
const QUEUES: i32 = 3;
const PATIENCE: Duration = Duration::from_secs(90);

/// Records the runtime info of every node in a loop.
fn observe(nodes: Vec<Node>, recorder: Arc<Recorder>) -> JoinHandle<()> {
    tokio::spawn(async move {
        loop {
            for node in &nodes {
                let within = Duration::from_millis(500);
                if let Ok(connection) = Connection::open(node.address, within).await
                    && let Ok(table) = connection.runtime_info().await
                {
                    recorder.observe(&node.name, table);
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
}

/// Writes log entries other than plain sends: duplicates, batches, a recreated topic and a delayed
/// message.
async fn write_special_entries(cluster: &Cluster) {
    cluster.create_topic("gone", 1).await;
    cluster.create_topic("twice", 1).await;
    let leader = cluster.connect_leader().await;
    for topic in ["gone", "twice"] {
        let message = Message::new(topic, 0, "same", body("same", 100)).with_tag("Tag");
        let first = send(&leader, &message).await;
        let again = send(&leader, &message).await;
        assert_eq!((first.offset, again.offset), (0, 0));
    }
    // A repeated batch, and a longer batch that starts with the same messages.
    let messages = ["b1", "b2", "b3"].map(|key| Message::new("twice", 0, key, body(key, 100)));
    for (count, offset) in [(2, 1), (2, 1), (3, 3)] {
        let options = SendOptions::default();
        let outcome = send_batch(&leader, &messages[..count], &options).await;
        let stored = outcome.stored().map(|stored| stored.offset);
        assert_eq!(stored, Some(offset), "{outcome:?}");
    }
    leader.delete_topic("gone").await.expect("a deletion");
    cluster.create_topic("gone", 1).await;
    // The recreated topic continues at the end offset of the deleted topic.
    let message = Message::new("gone", 0, "same", body("same", 100));
    assert_eq!(send(&leader, &message).await.offset, 1);
    let delayed = Message::new("twice", 0, "late", body("late", 50)).with_property("DELAY", "1");
    send(&leader, &delayed).await;
}

/// Returns the messages that the last drain of node `name` read from a queue.
fn drained(events: &[Event], name: &str, queue: i32) -> Vec<Got> {
    let mut op = None;
    let mut found = Vec::new();
    for event in events {
        match &event.what {
            What::Invoke(Call::Drain { q, node, .. }) if node == name && *q == queue => {
                op = Some(event.op);
            }
            What::Ok(Reply::Drain { got, .. }) if op == Some(event.op) => found.clone_from(got),
            _ => {}
        }
    }
    found
}

#[apply(simulated)]
#[ignore]
async fn reported_status_and_served_messages_match_the_files() {
    let setup = Setup::default().with("mappedFileSizeCommitLog", "1048576");
    let mut cluster = setup.start(TOPIC, QUEUES).await;
    write_special_entries(&cluster).await;
    let recorder = cluster.recorder();
    for node in cluster.nodes() {
        recorder.boot(&node.name);
    }
    let observing = observe(cluster.nodes(), Arc::clone(&recorder));
    let reading = cluster.readers(TOPIC, QUEUES).start(&recorder);
    let mut load = cluster.producers(TOPIC, QUEUES);
    load.body = (32, 16 * 1024);
    load.pace = Duration::from_millis(20);
    let load = load.start(&recorder);
    for round in 1..=3 {
        let grows = load.progress(100, PATIENCE).await;
        assert!(grows, "no load in round {round}");
        let leader = cluster.leader().await;
        let name = cluster[leader].name.clone();
        recorder.fault_start("kill", &[(NODE, &name), (MAJORITY, KEPT)]);
        cluster.kill(&[leader]);
        recorder.exit(&name, "killed", true);
        tokio::time::sleep(Duration::from_millis(1500)).await;
        recorder.boot(&name);
        cluster.restart_dead().await;
        recorder.fault_end("kill");
    }
    recorder.heal();
    let more = load.progress(400, PATIENCE).await;
    assert!(more, "no load after healing");
    load.stop().await;
    reading.stop().await;
    // The delayed message is due after a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    Drainer::new(cluster.nodes(), TOPIC, QUEUES)
        .drain_all(&recorder)
        .await
        .unwrap_or_else(|error| panic!("drain: {error}"));
    tokio::time::sleep(Duration::from_millis(300)).await;
    observing.abort();
    cluster.kill(&[0, 1, 2]);

    let files: Vec<NodeFiles> = (0..cluster.len())
        .map(|at| offline::read(&cluster[at].store).expect("readable files"))
        .collect();
    judge_files(&files);
    let committed = common_prefix(&files);
    for (node, files) in cluster.nodes().iter().zip(&files) {
        recorder.exit(&node.name, "killed", true);
        offline::record(&recorder, &node.name, files, &[(TOPIC, QUEUES)], committed);
    }
    let events = recorder.events().expect("the history");
    for q in 0..QUEUES {
        let online = drained(&events, "n0", q);
        assert!(online.len() > 100);
        for at in 0..3 {
            let name = format!("n{at}:files");
            assert!(drained(&events, &name, q) == online, "{name}, queue {q}");
        }
    }
    check_history(&cluster, &events);
}

fn check_history(cluster: &Cluster, events: &[Event]) {
    let options = Options {
        floor: Floor {
            acknowledged: 700,
            leader_changes: 3,
            boots: 6,
            dumps: 3,
            faults: 3,
            last_drains: 2 * 3 * QUEUES as usize,
            all_faults: true,
            ..Floor::default()
        },
        recovers_acks: 20,
        ..Options::default()
    };
    let report = check(events, &options);
    assert!(report.is_green(), "{report}");
    println!("{report}");
    // The run's directory is enough to repeat the check, which includes the nodes' files.
    save_options(cluster.dir(), &options).expect("written options");
    let again = run_dir(cluster.dir()).expect("a run's directory");
    assert!(again.is_green(), "{again}");
    assert_eq!(again.coverage, report.coverage);
    let first = of_kind(&cluster.dir().join("n1"), "seg").swap_remove(0);
    edit(&first, |bytes| {
        bytes[offline::SEGMENT_HEADER_BYTES + 2000] ^= 1
    });
    let broken = run_dir(cluster.dir()).expect("a run's directory");
    assert_eq!(broken.verdict(), Verdict::Broken);
    assert!(broken.counts.contains_key(&Invariant::Durable), "{broken}");
}

fn judge_files(files: &[NodeFiles]) {
    let committed = common_prefix(files).expect("a common log");
    assert_eq!(compare_files(files), []);
    for node in files {
        assert_eq!(node.damage, []);
        assert_eq!(node.bad_indexes, []);
        assert_eq!(node.voters.len(), 3);
        assert!(node.segments.len() > 2, "{:?}", node.segments);
        assert!(
            node.indexes.len() + 1 >= node.segments.len() - 1,
            "{:?}",
            node.indexes.len()
        );
        assert!(node.last() >= Some(committed));
        let keys = |topic: &str| -> Vec<String> {
            let got = node.queue(topic, 0, committed).expect("a whole log");
            got.into_iter().map(|got| got.key).collect()
        };
        // Duplicates add nothing, a recreated topic starts empty, and a delayed message is
        // delivered.
        assert_eq!(
            keys("twice"),
            ["same", "b1", "b2", "b1", "b2", "b3", "late"]
        );
        assert_eq!(keys("gone"), ["same"]);
    }
}
