//! A remote replica (`asyncLearner`) in DLedger mode and in controller mode.

use quorumlog_client::status::NodeReport;
use tokio::time::{Instant, timeout};

use super::{BROKER as BROKER_KEYS, TOPIC, first_message, group_keys};
use crate::common::pair::send;
use crate::common::prelude::*;

const REMOTE: usize = 3;

#[apply(simulated)]
async fn a_remote_replica_serves_its_site_and_delays_nothing_in_dledger_mode() {
    let port = free_port();
    let file = |at| format!("{BROKER_KEYS}{}", group_keys("g", port, at));
    check_remote_replica([0, 1, 2].map(file)).await;
}

#[apply(simulated)]
async fn a_remote_replica_serves_its_site_and_delays_nothing_in_controller_mode() {
    let file = controller_file() + "brokerIP1=127.0.0.1\n";
    check_remote_replica([file.clone(), file.clone(), file]).await;
}

async fn check_remote_replica(files: [String; 3]) {
    let files = files.map(|file| file + "allAckInSyncStateSet=true\n");
    let mut brokers = Pair::of_files(files.to_vec()).await;
    let at = brokers.master_with_in_sync(3).await;
    let leader = brokers.connect(at).await;
    let mut sent = first_message(&leader).await;
    let port = free_port();
    let file = format!("{}asyncLearner=true\nnamesrvListenPort={port}", files[0]);
    brokers.add(&file).await;
    brokers.until_filled(REMOTE).await;
    let remote = brokers.connect(REMOTE).await;
    sent.add(&remote, "forwarded").await;
    sent.are_served_by(&remote).await;
    let half = Message::new(TOPIC, 0, "half", "half").with_property("TRAN_MSG", "true");
    let outcome = send_once(&remote, &half.with_property("PGROUP", "p")).await;
    let text = format!("{outcome:?}");
    assert!(text.contains("accepts no transactions"), "{text}");

    // The routes of each site list only its own nodes.
    let address = brokers.address(REMOTE).to_string();
    assert!(!routed(brokers.name_server.port()).await.contains(&address));
    assert_eq!(routed(port).await, [address]);

    // The paused replica is still connected, like a replica behind any delay.
    brokers.pause(REMOTE);
    let begun = Instant::now();
    create_topic(&leader, "other").await;
    assert_eq!(send(&leader, "other", "not awaited").await, Some(0));
    assert!(begun.elapsed() < Duration::from_millis(450), "a wait");
    brokers.resume(REMOTE);

    brokers.kill(REMOTE);
    sent.add(&leader, "unreachable").await;
    brokers.kill(at);
    brokers.spawn(REMOTE);
    let remote = brokers.connect(REMOTE).await;
    sent.add(&remote, "next leader").await;
    sent.are_served_by(&remote).await;
    (0..3).for_each(|at| brokers.kill(at));
    sent.are_served_by(&remote).await;

    brokers.restart_with(REMOTE, "asyncLearner=false");
    brokers.until_said(REMOTE, "belongs to a remote").await;
}

/// Returns the addresses in the topic's route at the name server on `port`.
async fn routed(port: u16) -> Vec<String> {
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], port));
    let ask = async || {
        let name_server = Connection::open(address, Duration::from_secs(3)).await?;
        name_server.route(TOPIC).await
    };
    let brokers = until_ok("a route", ask).await.broker_datas.into_iter();
    let addresses = brokers.flat_map(|broker| broker.broker_addrs.into_values());
    addresses.collect()
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn the_lag_time_of_a_remote_replica_survives_restarts_of_all_leaders() {
    let port = free_port();
    let keys = "catchUpBytesPerSecond=1048576\n";
    let file = |at| format!("{BROKER_KEYS}{}{keys}", group_keys("g", port, at));
    let mut brokers = Pair::of_files((0..3).map(file).collect()).await;
    let leader = brokers.connect(brokers.master_with_in_sync(3).await).await;
    first_message(&leader).await;
    brokers.add(&format!("{}asyncLearner=true", file(0))).await;
    brokers.until_filled(REMOTE).await;
    brokers.kill(REMOTE);
    for _ in 0..40 {
        put(&leader, &Message::new(TOPIC, 0, "large", vec![7; 1 << 20])).await;
    }
    sleep(Duration::from_secs(67)).await;
    for at in 0..3 {
        brokers.restart_with(at, "");
        sleep(Duration::from_secs(3)).await;
    }
    let leader = brokers.connect(brokers.master_with_in_sync(3).await).await;
    let lag = async || {
        let request = Frame::request(code::RUNTIME_INFO).with("report", "node");
        let body = leader.call(request).await.unwrap().body;
        let report: NodeReport = serde_json::from_slice(&body).unwrap();
        let remote = report
            .leading
            .replicas
            .iter()
            .find(|replica| replica.is_remote);
        remote.unwrap().lag_seconds
    };
    assert_eq!(lag().await, None);

    brokers.spawn(REMOTE);
    let measure = async {
        // The rate limit of a catch-up applies only while the group commits writes.
        loop {
            put(&leader, &Message::new(TOPIC, 0, "small", "small")).await;
            if let Some(seconds) = lag().await {
                break seconds;
            }
        }
    };
    let seconds = timeout(Duration::from_secs(10), measure).await.unwrap();
    assert!((76.0..90.0).contains(&seconds), "a lag of {seconds} s");
    until("the lag ends", async || lag().await == Some(0.0)).await;
}
