//! Graceful shutdown and rolling restarts under load, with minimal impact on clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorumlog_chaos::wire::{Connection, Message, Pull, SendOptions, SendOutcome, code};

use crate::common::{Cluster, Setup};

const TOPIC: &str = "stopping";
const PATIENCE: Duration = Duration::from_secs(10);
/// Default number of send attempts of clients. Each attempt uses another broker name.
const ATTEMPTS: usize = 3;
/// Longest allowed pause between sends. It is shorter than any election, which first waits for the
/// lease of 1.8 s to expire. On a busy machine the limit is [`GAP_MAX_IN_SENDS`] times the mean
/// send latency instead.
const GAP_MAX: Duration = Duration::from_millis(1500);
const GAP_MAX_IN_SENDS: u32 = 10;

/// Results of one producer.
#[derive(Debug, Default)]
struct Seen {
    sent: u64,
    failed: Vec<String>,
    longest_gap: Duration,
    mean: Duration,
    /// Errors of failed attempts.
    retried: Vec<String>,
}

/// Sends sequentially until `stop` is set, and retries on the next node like a real client.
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
    // A send that waits out its hold must exceed `GAP_MAX`.
    let setup = Setup::default().with("writeHoldTimeout", "2000");
    let mut cluster = Cluster::start_with(setup.with_slow_elections()).await;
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

/// An error response would make the consumer back off for 3 s.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_is_redirected_when_its_node_stops() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, 1).await;
    let leader = cluster.leader().await;
    let connection = cluster.connect(leader).await;
    let mut pull = Pull::new("readers", TOPIC, 0, 0);
    let made = connection.pull(&pull).await;
    made.expect("a pull, which creates the group");
    pull.suspend = Some(Duration::from_secs(15));
    let (pulled, status) = tokio::join!(connection.pull(&pull), async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        // The node reads a connection in order, so this response shows that it has read the pull.
        connection.runtime_info().await.expect("runtime info");
        cluster.terminate(leader).await
    });
    assert!(status.success());
    let pulled = pulled.map(|pulled| (pulled.code, pulled.next, pulled.suggested != 0));
    assert_eq!(pulled, Ok((code::PULL_RETRY, 0, true)));
}
