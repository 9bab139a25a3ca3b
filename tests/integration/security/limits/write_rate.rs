//! The budget of the writes other than sends, on virtual time.

use futures_util::future::join_all;
use quorumlog_protocol::codes::request;
use tokio::time::Instant;

use crate::common::prelude::*;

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
