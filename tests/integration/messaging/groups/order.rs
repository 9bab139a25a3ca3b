//! The order of a consumer's requests without faults.

use futures_util::future::try_join_all;

use crate::common::prelude::*;
use crate::security::fixture::named;

/// The name of the topic and of the group.
const NAME: &str = "ordered";
const ROUNDS: i64 = 10;
const SETTLED: Duration = Duration::from_millis(100);

fn request(code: i32) -> Frame {
    named(NAME).request(code)
}

/// Returns a cluster, and connections to its leader and to a follower.
async fn start() -> (Cluster, [Connection; 2]) {
    let setup = Setup::default().with("useServerSideResetOffset", "false");
    let cluster = setup.with_slow_elections().start(NAME, 1).await;
    let leader = cluster.connect_leader().await;
    leader.call(request(200)).await.unwrap();
    let follower = cluster.connect_follower().await;
    (cluster, [leader, follower])
}

/// Commits the offset 1. Then sends two pulls with other offsets to `pulled`, and pipelines
/// `changes` to `changed`. Requires that the offset ends at `expected`.
async fn check(pulled: &Connection, changed: &Connection, changes: &[Frame], expected: i64) {
    for round in 0..ROUNDS {
        changed.commit_offset(NAME, NAME, 0, 1).await.unwrap();
        sleep(SETTLED).await;
        for commit in [100 + round, 200 + round].map(Some) {
            let pull = Pull {
                commit,
                ..Pull::new(NAME, NAME, 0, 0)
            };
            pulled.pull(&pull).await.unwrap();
        }
        let calls = changes.iter().map(|change| changed.call(change.clone()));
        try_join_all(calls).await.unwrap();
        sleep(SETTLED).await;
        let offset = changed.consumer_offset(NAME, NAME, 0).await.unwrap();
        assert_eq!(offset.unwrap_or(0), expected, "a pull undid a later change");
    }
}

#[apply(simulated)]
async fn pulls_at_a_follower_do_not_undo_a_commit_at_the_leader() {
    let (_cluster, [leader, follower]) = &start().await;
    check(follower, leader, &[request(15).with("commitOffset", 2)], 2).await;
}

#[apply(simulated)]
async fn pulls_at_a_follower_do_not_undo_a_commit_of_the_stored_offset() {
    let (_cluster, [leader, follower]) = &start().await;
    check(follower, leader, &[request(15).with("commitOffset", 1)], 1).await;
}

#[apply(simulated)]
async fn pulls_do_not_restore_the_offset_of_a_deleted_group() {
    let (_cluster, connections) = &start().await;
    let changes = [request(207).with("cleanOffset", true), request(200)];
    for connection in connections {
        check(connection, connection, &changes, 0).await;
    }
}

#[apply(simulated)]
async fn pulls_do_not_undo_a_reset() {
    let (_cluster, connections) = &start().await;
    for connection in connections {
        check(connection, connection, &[request(222)], 0).await;
    }
}

#[apply(simulated)]
async fn unregistering_at_a_follower_releases_the_latest_lock() {
    let (_cluster, [_, follower]) = &start().await;
    let queues = [QueueRef::new(NAME, 0)];
    for client in (0..5 * ROUNDS).map(|round| format!("c{round}")) {
        let locked = lock(follower, NAME, &client, &queues).await.unwrap();
        assert_eq!(locked, queues, "the queue stays locked");
        unregister(follower, &client, NAME).await.unwrap();
    }
}
