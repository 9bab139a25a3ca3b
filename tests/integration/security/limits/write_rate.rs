//! The budget of the writes other than sends, on virtual time.

use futures_util::future::join_all;
use quorumlog_protocol::codes::request;
use tokio::time::Instant;

use crate::common::prelude::*;
use crate::messaging::unread::update_group;

#[apply(simulated)]
async fn repeated_locks_are_delayed_and_leave_the_budget_of_sends() {
    const REQUESTS: usize = 3000;
    let setup = Setup::default().with("maxSendBytesPerSecond", "1048576");
    let cluster = setup.start("t", 128).await;
    let queue = |id| json!({"brokerName": BROKER, "queueId": id, "topic": "t"});
    let queues = Vec::from_iter((0..128).map(queue));
    let body = json!({"clientId": "c".repeat(1000), "consumerGroup": "g", "mqSet": queues});
    let lock = Frame::request(request::LOCK_BATCH_MQ).with_body(body.to_string());
    let (locker, producer) = (
        cluster.connect_follower().await,
        cluster.connect_leader().await,
    );
    let consumer = [Consumer::new("g", "t", "*", 1)];
    locker.heartbeat("c", &[], &consumer).await.unwrap();
    call_ok(&locker, lock.clone()).await;

    let begun = Instant::now();
    for key in 0..REQUESTS / 100 {
        join_all((0..100).map(|_| call_ok(&locker, lock.clone()))).await;
        put(&producer, &Message::new("t", 0, &key.to_string(), "body")).await;
    }
    let mebibytes = (REQUESTS * lock.body.len()) as f64 / f64::from(1 << 20);
    let (took, expected) = (begun.elapsed().as_secs_f64(), mebibytes / 4.0 - 1.0);
    assert!(
        (expected..2.0 * expected).contains(&took),
        "{took} s for {mebibytes} MiB"
    );
}

#[apply(simulated)]
async fn unregistrations_are_delayed_but_small_writes_beside_them_hold_back_no_send() {
    const REQUESTS: usize = 1000;
    let setup = Setup::default().with("maxSendBytesPerSecond", "1048576");
    let cluster = setup.start("t", 16).await;
    let unregister = Frame::request(request::UNREGISTER_CLIENT)
        .with("clientID", "c".repeat(1000))
        .with("consumerGroup", "h".repeat(1000));
    let flood = async |_| {
        let to = cluster.connect_leader().await;
        for _ in 0..REQUESTS / 100 {
            join_all((0..100).map(|_| call_ok(&to, unregister.clone()))).await;
        }
    };
    let bystander = async {
        let to = cluster.connect_leader().await;
        update_group(&to, "g", json!({})).await;
        sleep(Duration::from_secs(2)).await;
        let begun = Instant::now();
        for queue in 0..16 {
            to.commit_offset("g", "t", queue, 0).await.unwrap();
        }
        put(&to, &Message::new("t", 0, "key", "body")).await;
        begun.elapsed()
    };
    let begun = Instant::now();
    let (_, waited) = tokio::join!(join_all((0..16).map(flood)), bystander);
    // The budget is 4 MiB per second, and the log gets 30 MiB.
    assert!(begun.elapsed().as_secs() >= 5, "{:?}", begun.elapsed());
    assert!(waited < Duration::from_millis(500), "{waited:?}");
}

#[apply(simulated)]
async fn pulls_commit_no_offsets_beyond_the_budget() {
    let setup = Setup::default().with("maxSendBytesPerSecond", "1048576");
    let cluster = setup.start("t", 1).await;
    let to = cluster.connect_leader().await;
    for key in ["a", "b"] {
        put(&to, &Message::new("t", 0, key, "body")).await;
    }
    update_group(&to, "g", json!({})).await;
    to.commit_offset("g", "t", 0, 0).await.unwrap();
    let offset_after_pull = async || {
        let pull = Pull {
            commit: Some(1),
            ..Pull::new("g", "t", 0, 1)
        };
        to.pull(&pull).await.unwrap();
        sleep(Duration::from_millis(200)).await;
        to.consumer_offset("g", "t", 0).await.unwrap()
    };
    let unregister = Frame::request(request::UNREGISTER_CLIENT)
        .with("clientID", "c".repeat(1000))
        .with("consumerGroup", "h".repeat(1000));
    let flood = async |_| {
        let to = cluster.connect_leader().await;
        for _ in 0..10 {
            join_all((0..100).map(|_| call_ok(&to, unregister.clone()))).await;
        }
    };
    let meanwhile = async {
        sleep(Duration::from_secs(2)).await;
        offset_after_pull().await
    };
    let (_, during) = tokio::join!(join_all((0..16).map(flood)), meanwhile);
    assert_eq!(during, Some(0));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(offset_after_pull().await, Some(1));
}
