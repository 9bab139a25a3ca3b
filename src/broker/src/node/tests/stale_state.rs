//! Responses of a node whose state may lack the latest writes.

use quorumlog_protocol::codes::response::{RPC_TIME_OUT, SUCCESS, SYSTEM_BUSY, SYSTEM_ERROR};
use tokio::time::sleep;

use super::at_most_once::{UNKNOWN, plain, with};
use super::group::{Group, Mode};
use super::refusals::{pipeline, with_topic};
use super::*;

/// Timers with which the write lease outlasts the steps of a test.
const LONG_LEASE: &str = "raftElectionTimeoutMin=1500\nraftElectionTimeoutMax=3000";

/// Requires that a node that lacks the group `g` draws no conclusion from that.
async fn assert_no_response_from_state(server: &Server) {
    assert!(server.node.store.group("g").is_none());
    let writes = [
        code::UNLOCK_BATCH_MQ,
        code::LOCK_BATCH_MQ,
        code::UPDATE_CONSUMER_OFFSET,
    ];
    let responses = pipeline(server, &writes).await;
    let is_failure = |code| [RPC_TIME_OUT, SYSTEM_BUSY, SYSTEM_ERROR].contains(code);
    assert!(
        responses.iter().all(is_failure),
        "a leader without a lease responded from its state: {responses:?}"
    );
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_leader_does_not_respond_from_its_state_after_a_transfer() {
    let group = Group::start(Mode::DLedger, LONG_LEASE).await;
    let (old, new) = (&group.leader, &group.follower);
    old.client().topic("t").await;
    sleep(ms(200)).await;
    // The slow disk delays the election until the input is cut.
    new.files.set_pace(ms(20), ms(21));
    let raft = &old.node.routing.group;
    let (_, ()) = tokio::join!(raft.transfer_to(new.node.id()), async {
        until("the transfer has begun", || raft.lease_read().is_err()).await;
        group.cut_input(old);
        group
            .successor()
            .await
            .client()
            .heartbeat("c1", "t", "*")
            .await;
        plain(code::LOCK_BATCH_MQ).at(new).await;
        assert_eq!(new.node.store.locked_by("g", "c1").len(), 1);
        assert_eq!(raft.view().borrow().leader, Some(old.node.id()));
        assert_no_response_from_state(old).await;
    });
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_leader_does_not_respond_from_its_state_after_its_read_lease() {
    let group = Group::start(Mode::DLedger, LONG_LEASE).await;
    let routing = &group.leader.node.routing;
    group.leader.client().topic("t").await;
    group.isolate(&group.leader);
    until("the read lease has lapsed", || {
        routing.group.lease_read().is_err()
    })
    .await;
    assert!(routing.accepts(WriteKind::State));
    assert_no_response_from_state(&group.leader).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_pop_that_may_have_taken_messages_fails_as_unknown() {
    let group = with_topic(Mode::DLedger, "").await;
    group.leader.client().send("t", "A").await;
    sleep(ms(200)).await;
    group.cut_input(&group.follower);
    let response = plain(code::POP_MESSAGE).at(&group.follower).await;
    assert!(
        group
            .leader
            .node
            .store
            .in_flight("pops", "t", 0, 0)
            .is_some()
    );
    assert_eq!(response, UNKNOWN, "a pop that took a message was refused");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_pop_at_a_leader_that_loses_its_majority_fails_as_unknown() {
    let group = with_topic(Mode::DLedger, "").await;
    let pop = with(code::POP_MESSAGE, &[("attemptId", "")]);
    pop.at(&group.leader).await;
    group.leader.client().send("t", "A").await;
    sleep(ms(200)).await;
    group.cut_input(&group.leader);
    let response = pop.at(&group.leader).await;
    let store = &group.successor().await.node.store;
    assert!(store.in_flight("pops", "t", 0, 0).is_some());
    assert_eq!(response, UNKNOWN, "the pop has taken a message");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn unregistering_releases_a_lock_that_the_follower_has_not_applied() {
    let group = with_topic(Mode::DLedger, LONG_LEASE).await;
    let locks = |server: &Server| server.node.store.locked_by("g", "c1").len();
    sleep(ms(200)).await;
    group.follower.files.set_pace(ms(200), ms(201));
    assert_eq!(
        pipeline(&group.follower, &[code::LOCK_BATCH_MQ]).await,
        [SUCCESS]
    );
    assert_eq!((locks(&group.leader), locks(&group.follower)), (1, 0));
    let unregister = with(code::UNREGISTER_CLIENT, &[("clientID", "c1")]);
    let response = unregister.at(&group.follower).await;
    assert!(response.starts_with("0 "), "{response}");
    assert_eq!(locks(&group.leader), 0, "the queue stays locked");
}
