//! Graceful shutdown and rolling restarts under load, with minimal impact on clients.

use std::collections::BTreeMap;

use quorumlog_drills::history::{Call, Reply, What};
use quorumlog_drills::workload::Producers;

use crate::common::prelude::*;

const TOPIC: &str = "stopping";
/// Default number of send attempts of clients. Each attempt uses another node.
const ATTEMPTS: u32 = 3;
/// Pause between two sends of a producer.
const PACE: Duration = Duration::from_millis(10);
/// Longest time between two acknowledgements of one producer. It includes [`PACE`], and 10 ms
/// before each retry. An election takes at least 400 ms.
const GAP_MAX: Duration = Duration::from_millis(50);

#[apply(simulated)]
async fn a_rolling_restart_fails_no_send_and_leaves_no_gap() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let recorder = cluster.recorder();
    let reading = cluster.readers(TOPIC, 1).start(&recorder);
    let load = Producers {
        connections: 6,
        // One more attempt shows in the history that a client would have failed the send.
        attempts: ATTEMPTS + 1,
        pace: PACE,
        ..cluster.producers(TOPIC, 1)
    };
    let load = load.start(&recorder);
    let (between, mut leaders) = (Duration::from_millis(300), 0);
    for at in [0, 1, 2, 0, 1, 2] {
        sleep(between).await;
        leaders += usize::from(cluster.leader().await == at);
        let status = cluster.terminate(at).await;
        assert!(status.success(), "node {at} ended with {status}");
        cluster.restart_dead().await;
    }
    assert!(leaders >= 2, "{leaders} leaders were stopped");
    sleep(between).await;
    load.stop().await;
    let end = recorder.now();
    assert!(reading.stop().await > 0);

    let mut times: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for event in recorder.events().expect("the history") {
        match event.what {
            What::Invoke(Call::Send { key, attempt, .. }) => assert!(attempt <= ATTEMPTS, "{key}"),
            What::Ok(Reply::Send { .. }) => times.entry(event.a).or_insert(vec![0]).push(event.t),
            _ => {}
        }
    }
    assert_eq!(times.len(), 6);
    for (producer, mut times) in times {
        times.push(end);
        let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
        let longest = Duration::from_nanos(gaps.max().expect("a gap"));
        println!("longest gap of {producer}: {longest:?}");
        assert!(longest <= GAP_MAX, "{producer}: {longest:?}");
    }
    cluster.drain_and_check(&recorder, TOPIC, 1).await;
}

/// An error response would make the consumer back off for 3 s.
#[apply(simulated)]
async fn a_long_poll_is_redirected_when_its_node_stops() {
    let mut cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.leader().await;
    let connection = cluster.connect(leader).await;
    let mut pull = Pull::new("readers", TOPIC, 0, 0);
    let made = connection.pull(&pull).await;
    made.expect("a pull, which creates the group");
    pull.suspend = Some(Duration::from_secs(15));
    let (pulled, status) = tokio::join!(connection.pull(&pull), async {
        sleep(Duration::from_millis(300)).await;
        cluster.terminate(leader).await
    });
    assert!(status.success());
    let pulled = pulled.map(|pulled| (pulled.code, pulled.next, pulled.suggested != 0));
    assert_eq!(pulled, Ok((code::PULL_RETRY, 0, true)));
}
