//! Volumes that return after the group has continued without them, as clients and operators see it.

use quorumlog_client::status::{GroupReport, State};

use crate::common::pair::send;
use crate::common::prelude::*;

const TOPIC: &str = "orders";

async fn store(cluster: &Cluster, prefix: &str, count: usize) {
    cluster.create_topic(TOPIC, 1).await;
    let leader = cluster.connect_leader().await;
    for key in (0..count).map(|number| format!("{prefix}-{number}")) {
        assert_eq!(send(&leader, TOPIC, &key).await, Some(0));
    }
}

async fn report(cluster: &Cluster, at: usize) -> GroupReport {
    let request = Frame::request(code::RUNTIME_INFO).with("report", "group");
    let response = cluster.connect(at).await.call(request).await.unwrap();
    serde_json::from_slice(&response.body).unwrap()
}

/// Returns a group that has started again without its volumes. n0 is down, and has its volume back.
async fn emptied_group() -> Cluster {
    let mut cluster = Cluster::start_with(Setup::default().with("slaveReadEnable", "true")).await;
    store(&cluster, "old", 100).await;
    cluster.kill(&[0, 1, 2]);
    for at in 0..3 {
        std::fs::rename(cluster.store(at), cluster.store(at).with_extension("old")).unwrap();
    }
    cluster.restart_dead().await;
    store(&cluster, "new", 200).await;
    cluster.kill(&[0]);
    std::fs::remove_dir_all(cluster.store(0)).unwrap();
    std::fs::rename(cluster.store(0).with_extension("old"), cluster.store(0)).unwrap();
    cluster.wait_serving().await;
    cluster
}

fn segment_of_n0(cluster: &Cluster) -> std::path::PathBuf {
    cluster.store(0).join(format!("log/{:020}.seg", 0))
}

#[apply(simulated)]
async fn a_returning_volume_is_refused_and_keeps_its_data() {
    let mut cluster = emptied_group().await;
    let entries = |cluster: &Cluster| {
        std::fs::read(segment_of_n0(cluster))
            .unwrap()
            .split_off(16_384)
    };
    let before = entries(&cluster);
    cluster.spawn(0);
    for restarted in [1, 2] {
        sleep(Duration::from_secs(3)).await;
        cluster.kill(&[restarted]);
        cluster.spawn(restarted);
    }
    sleep(Duration::from_secs(5)).await;

    let majority = report(&cluster, 1).await;
    let health = &majority.health;
    assert_eq!(health.state, State::Degraded, "{health}");
    assert!(
        health
            .summary
            .ends_with("n0 has a log with a different history"),
        "{health}"
    );
    assert_eq!(health.advice.matches("(created 20").count(), 2, "{health}");
    let audit = majority.own().unwrap().setting_changes.join("\n");
    assert_eq!(audit.matches("new offset epoch").count(), 1, "{audit}");
    let member = cluster.connect(1).await;
    assert_eq!(send(&member, TOPIC, "later").await, Some(0));
    assert!(member.max_offset(TOPIC, 0).await.unwrap() > 1 << 32);

    assert_eq!(report(&cluster, 0).await.health.state, State::Unavailable);
    let refused = cluster.connect(0).await;
    assert_ne!(send(&refused, TOPIC, "refused").await, Some(0));
    let pulled = refused
        .request(Pull::new("billing", TOPIC, 0, 0).request())
        .await;
    assert!(pulled.unwrap().body.is_empty());
    assert!(entries(&cluster) == before);
}

#[apply(simulated)]
async fn a_damaged_volume_is_not_repaired_from_another_history() {
    let mut cluster = emptied_group().await;
    let mut damaged = std::fs::read(segment_of_n0(&cluster)).unwrap();
    // The first leader's entry has the same position in both logs.
    let second = memchr::memmem::find_iter(&damaged, b"1ELQ").nth(1).unwrap();
    damaged[second + 60] ^= 1;
    std::fs::write(segment_of_n0(&cluster), &damaged).unwrap();
    cluster.spawn(0);
    let is_refused = async || cluster[0].log().contains("has a different history");
    until("n0 refuses its peers", is_refused).await;
    sleep(Duration::from_secs(5)).await;
    assert!(std::fs::read(segment_of_n0(&cluster)).unwrap() == damaged);
}

#[apply(simulated)]
async fn replicas_take_equal_digests_at_the_same_entries() {
    let cluster = Cluster::start_with(Setup::default().with_slow_elections()).await;
    sleep(Duration::from_secs(61)).await;
    store(&cluster, "first", 3).await;
    let group = report(&cluster, 0).await;
    let digests: Vec<_> = group.reports().map(|node| &node.digests).collect();
    assert_eq!(digests[0].len(), 1);
    assert_eq!(digests, [digests[0]; 3]);
    assert_eq!(group.health.state, State::Healthy);
}
