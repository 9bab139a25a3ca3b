//! Consumers keep working against a remote replica while its link is slow or down.

use super::no_master::{CONSUMED, GROUP, SENT, TOPIC, check_consumers, check_refusals};
use crate::common::pair::send;
use crate::common::prelude::*;

const REMOTE: usize = 3;

/// Three voters and a remote replica.
pub struct Sites {
    pub brokers: Pair,
    /// A connection to the first leader.
    pub leader: Connection,
}

impl Sites {
    /// Starts both sites, and waits until the replica has a half-consumed queue.
    pub async fn start() -> Sites {
        let file = controller_file() + "brokerIP1=127.0.0.1\ncatchUpBytesPerSecond=1048576\n";
        let mut brokers = Pair::of_files(vec![file.clone(); REMOTE]).await;
        let leader = brokers.connect(brokers.master_with_in_sync(3).await).await;
        let topic = Topic::new(TOPIC, 2);
        leader.create_topic(&topic).await.expect("a topic");
        subscribe(&leader, "client", GROUP, TOPIC).await;
        let committed = leader.commit_offset(GROUP, TOPIC, 0, CONSUMED).await;
        committed.expect("a commit");
        for number in 0..SENT {
            assert_eq!(send(&leader, TOPIC, &number.to_string()).await, Some(0));
        }
        // The member leaves with its connection. It would otherwise get a share of the queues.
        drop(leader);
        let port = free_port();
        let file = format!("{file}asyncLearner=true\nnamesrvListenPort={port}");
        brokers.add(&file).await;
        brokers.until_filled(REMOTE).await;
        let leader = brokers.connect(brokers.master_with_in_sync(3).await).await;
        Sites { brokers, leader }
    }

    /// Silences the main site, and waits until the connections have timed out. As with a failed
    /// link, the replica cannot know whether a leader exists.
    pub async fn cut_link(&self) {
        (0..REMOTE).for_each(|at| self.brokers.pause(at));
        sleep(Duration::from_secs(6)).await;
    }
}

#[apply(simulated)]
async fn consumers_start_at_a_remote_replica_while_its_link_is_down() {
    let mut sites = Sites::start().await;
    sites.cut_link().await;
    for restarts in [false, true] {
        if restarts {
            sites.brokers.restart_with(REMOTE, "");
            sleep(Duration::from_secs(6)).await;
        }
        let remote = sites.brokers.connect(REMOTE).await;
        check_consumers(&remote).await;
        check_refusals(&remote).await;
        assert!(group_report_of(&remote).await.own().unwrap().serves_reads);
    }
}

#[apply(simulated)]
async fn a_forwarded_read_does_not_move_the_pulls_of_a_lagging_replica_to_its_link() {
    const LARGE: i64 = 40;
    let mut sites = Sites::start().await;
    sites.brokers.kill(REMOTE);
    let large = Message::new(TOPIC, 1, "large", vec![7; 1 << 20]);
    for _ in 0..LARGE {
        put(&sites.leader, &large).await;
    }
    let small = Message::new(TOPIC, 0, "small", "small");
    put(&sites.leader, &small).await;
    sites.brokers.spawn(REMOTE);
    // The rate limit of a catch-up applies only while the group commits writes.
    let write = async {
        for _ in 0..10_000 {
            put(&sites.leader, &small).await;
        }
    };
    let stored = Pull::new(GROUP, TOPIC, 0, CONSUMED);
    let read = async {
        let remote = sites.brokers.connect(REMOTE).await;
        let is_forwarded = async || remote.max_offset(TOPIC, 1).await == Ok(LARGE);
        until("the leader serves a read", is_forwarded).await;
        let is_local = async || {
            remote
                .pull(&stored)
                .await
                .is_ok_and(|pulled| pulled.max == SENT)
        };
        until("the replica serves a pull", is_local).await;
        assert!(!group_report_of(&remote).await.own().unwrap().serves_reads);
        remote
    };
    let remote = tokio::select! {
        biased;
        remote = read => remote,
        () = write => panic!("the pulls have not returned to the replica"),
    };

    sites.cut_link().await;
    let pulled = remote.pull(&stored).await.expect("messages");
    assert_eq!(pulled.records.len() as i64, SENT - CONSUMED);
    // A consumer that has its offset from the leader keeps that offset.
    let ahead = Pull {
        suspend: Some(Duration::from_millis(300)),
        ..Pull::new(GROUP, TOPIC, 0, SENT + 1)
    };
    let pulled = remote.pull(&ahead).await.expect("a long poll");
    assert_eq!((pulled.code, pulled.next), (code::PULL_RETRY, SENT + 1));
}

#[apply(simulated)]
async fn a_remote_replica_with_a_late_report_is_unreachable_only_after_a_long_silence() {
    let sites = Sites::start().await;
    sleep(Duration::from_secs(1)).await;
    sites.brokers.pause(REMOTE);
    for (seconds, expected) in [(0, "has sent no status in time"), (11, "is unreachable")] {
        sleep(Duration::from_secs(seconds)).await;
        let health = group_report_of(&sites.leader).await.health;
        assert!(health.summary.contains(expected), "{health}");
    }
}
