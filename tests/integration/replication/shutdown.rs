//! Nodes that are told to stop, one after the other, under load: clients notice as little as can be.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorumlog_chaos::wire::{Connection, Message, Pull, SendOptions, SendOutcome, code};

use crate::common::Cluster;

const TOPIC: &str = "stopping";
const PATIENCE: Duration = Duration::from_secs(10);
/// As clients try by default, each time another broker name.
const ATTEMPTS: usize = 3;
/// Shorter than any election, on a machine that has time for a send at once; on a busy one each takes longer.
const GAP_MAX: Duration = Duration::from_millis(250);
const GAP_MAX_IN_SENDS: u32 = 10;

/// What one producer saw.
#[derive(Debug, Default)]
struct Seen {
    sent: u64,
    failed: Vec<String>,
    longest_gap: Duration,
    mean: Duration,
    /// Attempts that failed and were made up for.
    retried: Vec<String>,
}

/// Sends one message after the other until it is told to stop, as a client does that knows all nodes.
async fn produce(nodes: Vec<SocketAddr>, first: usize, stop: Arc<AtomicBool>) -> Seen {
    let mut seen = Seen::default();
    let mut connection: Option<Connection> = None;
    let mut at = first;
    let begun = Instant::now();
    let mut last = begun;
    while !stop.load(Ordering::Relaxed) {
        let message = Message::new(TOPIC, 0, &format!("{first}-{}", seen.sent), "text");
        let mut errors = Vec::new();
        while errors.len() < ATTEMPTS {
            let open = match connection.take() {
                Some(open) if open.closed().is_none() => Ok(open),
                _ => Connection::open(nodes[at % nodes.len()], PATIENCE).await,
            };
            let error = match open {
                Err(error) => error.to_string(),
                Ok(open) => match open.send(&message, &SendOptions::default()).await {
                    SendOutcome::Ok(_) => {
                        connection = Some(open);
                        break;
                    }
                    outcome => format!("{outcome:?}"),
                },
            };
            errors.push(error);
            at += 1;
        }
        match errors.len() {
            ATTEMPTS => seen.failed.push(errors.join("; ")),
            _ => seen.sent += 1,
        }
        seen.longest_gap = seen.longest_gap.max(last.elapsed());
        seen.retried.append(&mut errors);
        last = Instant::now();
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    seen.mean = begun.elapsed() / seen.sent.max(1) as u32;
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_send_and_leaves_no_gap() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, 1).await;
    let nodes: Vec<SocketAddr> = (0..3).map(|at| cluster.address(at)).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let producers: Vec<_> = (0..6)
        .map(|first| tokio::spawn(produce(nodes.clone(), first, stop.clone())))
        .collect();
    for at in 0..3 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let status = cluster.terminate(at).await;
        assert!(status.success(), "node {at} ended with {status}");
        cluster.restart_dead().await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    stop.store(true, Ordering::Relaxed);
    let mut all = Vec::new();
    for producer in producers {
        all.push(producer.await.expect("a producer"));
    }
    println!("{all:#?}");
    for seen in all {
        assert!(seen.failed.is_empty() && seen.sent > 0, "{seen:?}");
        assert!(
            seen.longest_gap < GAP_MAX.max(seen.mean * GAP_MAX_IN_SENDS),
            "{seen:?}"
        );
    }
}

/// After an error consumers wait for 3 s.
#[tokio::test(flavor = "multi_thread")]
async fn a_held_pull_is_sent_elsewhere_when_its_node_stops() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, 1).await;
    let leader = cluster.leader().await;
    let connection = cluster.connect(leader).await;
    let mut pull = Pull::new("readers", TOPIC, 0, 0);
    let made = connection.pull(&pull).await;
    made.expect("an answer, and the group is made");
    pull.suspend = Some(Duration::from_secs(15));
    let (pulled, status) = tokio::join!(connection.pull(&pull), async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.terminate(leader).await
    });
    assert!(status.success());
    let pulled = pulled.map(|pulled| (pulled.code, pulled.next, pulled.suggested != 0));
    assert_eq!(pulled, Ok((code::PULL_RETRY, 0, true)));
}
