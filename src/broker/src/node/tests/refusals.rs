//! The write stream while it refuses sends: other writes pass, and the refusals are definite.

use quorumlog_protocol::codes::response::{
    RPC_TIME_OUT, SERVICE_NOT_AVAILABLE, SUCCESS, SYSTEM_BUSY, SYSTEM_ERROR,
};
use tokio::time::sleep;

use super::group::{Group, Mode, member, start_member};
use super::routes::valid;
use super::*;

const SEND: i32 = code::SEND_MESSAGE;

/// Pipelines the valid requests with these codes, and returns their response codes.
pub(super) async fn pipeline(server: &Server, codes: &[i32]) -> Vec<i32> {
    let mut client = server.client();
    for code in codes {
        let (fields, body) = valid(*code).unwrap();
        client.ask(*code, &fields, &body).await;
    }
    let mut responses = BTreeMap::new();
    while responses.len() < codes.len() {
        let header = client.frame().await.header;
        responses.insert(header.opaque, header.code);
    }
    responses.into_values().collect()
}

fn stored(server: &Server) -> usize {
    let bounds = server.node.store.queue_bounds("t", 0);
    bounds.map_or(0, |(_, end)| end as usize)
}

/// Requires that each node refuses sends with `refusal`, and takes the writes behind them.
async fn only_sends_are_refused(group: &Group, refusal: i32) {
    let (commit, lock) = (code::UPDATE_CONSUMER_OFFSET, code::LOCK_BATCH_MQ);
    for server in [&group.follower, &group.leader] {
        let writes = [SEND, commit, SEND, lock, SEND, code::UPDATE_BROKER_CONFIG];
        let expected = [refusal, SUCCESS].repeat(3);
        assert_eq!(pipeline(server, &writes).await, expected);
    }
    assert_eq!(group.leader.node.store.locked_by("g", "c1").len(), 1);
    assert_eq!(stored(&group.leader), 0);
}

pub(super) async fn with_topic(mode: Mode, keys: &str) -> Group {
    let group = Group::start(mode, keys).await;
    let mut client = group.leader.client();
    client.topic("t").await;
    client.heartbeat("c1", "t", "*").await;
    group
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn other_writes_pass_while_sends_lack_replicas() {
    let keys = "totalReplicas=3\ninSyncReplicas=3";
    let group = with_topic(Mode::MasterSlave, keys).await;
    only_sends_are_refused(&group, SYSTEM_ERROR).await;
    let _slave = start_member(member(Mode::MasterSlave, 2, keys), &group.leader.net).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(pipeline(&group.follower, &[SEND]).await, [SUCCESS]);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn other_writes_pass_while_sends_lack_space() {
    let group = with_topic(Mode::DLedger, "diskReserveBytes=100000000").await;
    let set_free = async |free| {
        group.leader.files.set_free(Some(free));
        group.follower.files.set_free(Some(free));
        sleep(Duration::from_secs(3)).await;
    };
    set_free(90_000_000).await;
    only_sends_are_refused(&group, SERVICE_NOT_AVAILABLE).await;
    set_free(60_000_000).await;
    let writes = [SEND, code::DELETE_EXPIRED_COMMITLOG];
    let responses = pipeline(&group.follower, &writes).await;
    assert_eq!(responses, [SERVICE_NOT_AVAILABLE, SUCCESS]);
    set_free(1 << 40).await;
    assert_eq!(pipeline(&group.follower, &[SEND]).await, [SUCCESS]);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn send_backs_stop_before_the_space_that_retention_needs_on_any_majority() {
    let group = with_topic(Mode::DLedger, "diskReserveBytes=100000000").await;
    let mut client = group.follower.client();
    client.send("t", "A").await;
    let position = group.leader.client().pull_one().await.to_string();
    let back = [("group", "g"), ("offset", &position), ("delayLevel", "1")];
    // Columns: the free MB of the leader and of both followers, and the response.
    for (leader, followers, expected) in [
        (200, 90, SUCCESS),
        (200, 74, SERVICE_NOT_AVAILABLE),
        (99, 90, SERVICE_NOT_AVAILABLE),
    ] {
        for server in group.servers() {
            server.files.set_free(Some(followers * 1_000_000));
        }
        group.leader.files.set_free(Some(leader * 1_000_000));
        sleep(Duration::from_secs(3)).await;
        let response = client.call(code::CONSUMER_SEND_MSG_BACK, &back, "").await;
        assert_eq!(response.header.code, expected, "{leader} {followers}");
        let responses = pipeline(&group.follower, &[SEND, code::DELETE_EXPIRED_COMMITLOG]).await;
        assert_eq!(responses, [SERVICE_NOT_AVAILABLE, SUCCESS]);
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_full_window_gives_definite_refusals_and_recovers() {
    let group = with_topic(Mode::DLedger, "").await;
    group.follower.node.routing.set_window_max(16);
    assert_eq!(pipeline(&group.follower, &[SEND; 40]).await, [SUCCESS; 40]);
    group.links.hold_responses();
    let responses = pipeline(&group.follower, &[SEND; 20]).await;
    let (numbered, refused) = responses.split_at(13);
    let is_stored = |code: &i32| [SUCCESS, RPC_TIME_OUT].contains(code);
    assert!(numbered.iter().all(is_stored), "{responses:?}");
    assert_eq!(refused, [SYSTEM_BUSY; 7]);
    group.links.reset();
    assert_eq!(pipeline(&group.follower, &[SEND; 40]).await, [SUCCESS; 40]);
    assert_eq!(stored(&group.leader), 40 + 13 + 40);
}
