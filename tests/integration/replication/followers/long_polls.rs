//! More long polls at a follower than its link to the leader has calls.

use std::sync::Arc;

use futures_util::future::select_all;
use quorumlog_protocol::codes::request;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::common::grpc;
use crate::common::prelude::*;
use crate::messaging::assert_elapsed;
use crate::messaging::semantics::send;

const TOPIC: &str = "polled";
const IDLE: &str = "idle";
const GROUP: &str = "g";
/// The number of a follower's long polls that wait at the leader.
const AT_LEADER: usize = 512;
const POLL: Duration = Duration::from_secs(25);
const LONG: Duration = Duration::from_secs(600);
/// The time after which a poll is parked.
const SETTLED: Duration = Duration::from_millis(1_300);
/// The virtual time of a few round trips and commits.
const PROMPT: Duration = Duration::from_millis(200);

/// A group with a follower that parks all further long polls.
struct Crowded {
    cluster: Cluster,
    leader: Connection,
    follower: usize,
    /// The polls that wait at the leader.
    idle: JoinSet<Frame>,
}

impl Crowded {
    async fn start() -> Crowded {
        Crowded::start_with("maxLongPollBytes", "536870912").await
    }

    async fn start_with(key: &str, value: &str) -> Crowded {
        let setup = Setup::default()
            .with("slaveReadEnable", "false")
            .with("useServerSideResetOffset", "true")
            .with(key, value);
        let mut cluster = grpc::prepare(setup).await;
        cluster.restart_dead().await;
        cluster.create_topic(TOPIC, 2).await;
        cluster.create_topic(IDLE, 1).await;
        let leader = cluster.connect_leader().await;
        // This pull creates the consumer group.
        leader.pull(&Pull::new(GROUP, IDLE, 0, 0)).await.unwrap();
        let follower = cluster.followers().await[0];
        let idle = start_polls(&cluster, follower, pull(IDLE, 0), AT_LEADER).await;
        Crowded {
            cluster,
            leader,
            follower,
            idle,
        }
    }

    async fn park(&self, poll: Frame, count: usize) -> JoinSet<Frame> {
        start_polls(&self.cluster, self.follower, poll, count).await
    }
}

/// Sends `count` copies of a poll to a node, and checks that they wait.
async fn start_polls(cluster: &Cluster, at: usize, poll: Frame, count: usize) -> JoinSet<Frame> {
    const PER_CONNECTION: usize = 1_000;
    let mut polls = JoinSet::new();
    while polls.len() < count {
        let to = Arc::new(cluster.connect(at).await.with_timeout(LONG));
        for _ in 0..PER_CONNECTION.min(count - polls.len()) {
            let to = to.clone();
            let poll = poll.clone();
            polls.spawn(async move { to.request(poll).await.expect("a response") });
        }
    }
    assert_waiting(&mut polls).await;
    polls
}

async fn assert_waiting(polls: &mut JoinSet<Frame>) {
    let ended = timeout(SETTLED, polls.join_next()).await;
    assert!(ended.is_err(), "{ended:?}");
}

async fn next_response(polls: &mut JoinSet<Frame>, within: Duration) -> Frame {
    let ended = timeout(within, polls.join_next()).await;
    ended.expect("a response in time").unwrap().unwrap()
}

fn pull(topic: &str, offset: i64) -> Frame {
    let mut pull = Pull::new(GROUP, topic, 0, offset);
    pull.suspend = Some(POLL);
    pull.request()
}

fn pop() -> Frame {
    Frame::pop(GROUP, TOPIC, 1, LONG).with("pollTime", POLL.as_millis())
}

fn message(key: &str) -> Message {
    Message::new(TOPIC, 0, key, key.to_owned())
}

/// Wakes `count` pulls with one message, and sends through their follower meanwhile.
async fn wake_beside_sends(count: usize) {
    let group = Crowded::start().await;
    let follower = group.cluster.connect(group.follower).await;
    let mut pulls = group.park(pull(TOPIC, 0), count).await;
    for number in 0..10 {
        send(&follower, &message(&number.to_string())).await;
        assert_eq!(follower.max_offset(TOPIC, 0).await, Ok(number + 1));
    }
    for _ in 0..count {
        let response = next_response(&mut pulls, PROMPT).await;
        assert_eq!(response.code, code::SUCCESS, "{response:?}");
    }
}

#[apply(simulated)]
async fn forwarded_long_polls_do_not_block_sends() {
    wake_beside_sends(600).await;
}

#[apply(simulated)]
#[ignore = "holds 30,000 long polls"]
async fn one_message_reaches_30_000_polls_beside_sends() {
    wake_beside_sends(30_000).await;
}

#[apply(simulated)]
async fn a_parked_pull_ends_at_its_deadline_or_a_reset_and_survives_a_failover() {
    let mut group = Crowded::start().await;
    let begun = Instant::now();
    let short = pull(TOPIC, 0).with("suspendTimeoutMillis", 6_000);
    let mut pulls = group.park(short, 1).await;
    assert_eq!(
        next_response(&mut pulls, POLL).await.code,
        code::PULL_NOT_FOUND
    );
    assert_elapsed(begun, 6_000..=6_200);

    send(&group.leader, &message("first")).await;
    let mut pulls = group.park(pull(TOPIC, 1), 1).await;
    let other = pull(TOPIC, 1).with("consumerGroup", "other");
    let mut others = group.park(other, 1).await;
    let reset = Frame::request(request::INVOKE_BROKER_TO_RESET_OFFSET)
        .with("topic", TOPIC)
        .with("group", GROUP);
    call_ok(&group.leader, reset.with("timestamp", 0)).await;
    assert_eq!(
        next_response(&mut pulls, PROMPT).await.code,
        code::PULL_OFFSET_MOVED
    );

    let dead = group.cluster.leader().await;
    group.cluster.kill(&[dead]);
    put(&group.cluster.connect_leader().await, &message("second")).await;
    assert_eq!(next_response(&mut others, PROMPT).await.code, code::SUCCESS);
}

#[apply(simulated)]
async fn parked_pops_receive_new_messages_and_retries() {
    let group = Crowded::start().await;
    let mut notification = pop().with("consumerGroup", "notified");
    notification.code = request::NOTIFICATION;
    let mut notifications = group.park(notification, 1).await;
    let mut pops = group.park(pop(), 5).await;
    send(&group.leader, &message("retried")).await;
    let popped = next_response(&mut pops, PROMPT)
        .await
        .popped(GROUP)
        .unwrap();
    assert_eq!(
        next_response(&mut notifications, PROMPT).await.ext["hasMsg"],
        "true"
    );
    assert_waiting(&mut pops).await;

    call_ok(&group.leader, popped[0].hide_for(Duration::ZERO)).await;
    let retried = next_response(&mut pops, 2 * SETTLED).await;
    assert_eq!(retried.popped(GROUP).unwrap()[0].record.reconsume_times, 1);
    assert_waiting(&mut pops).await;
}

#[apply(simulated)]
async fn parked_orderly_pops_follow_acknowledgements_and_the_invisible_time() {
    let group = Crowded::start().await;
    send(&group.leader, &message("unordered")).await;
    let unordered = group.leader.request(pop()).await.unwrap();
    let unordered = unordered.popped(GROUP).unwrap();
    send(&group.leader, &message("first")).await;
    send(&group.leader, &message("second")).await;
    let mut pops = group.park(pop().with("order", true), 3).await;
    call_ok(&group.leader, unordered[0].acknowledge()).await;
    let first = next_response(&mut pops, PROMPT)
        .await
        .popped(GROUP)
        .unwrap();
    assert_waiting(&mut pops).await;

    call_ok(&group.leader, first[0].acknowledge()).await;
    let second = next_response(&mut pops, PROMPT)
        .await
        .popped(GROUP)
        .unwrap();
    assert_eq!(second[0].record.key(), Some("second"));

    call_ok(&group.leader, second[0].hide_for(SETTLED)).await;
    let again = next_response(&mut pops, SETTLED + PROMPT).await;
    assert_eq!(again.popped(GROUP).unwrap()[0].record.key(), Some("second"));
}

#[apply(simulated)]
async fn a_parked_poll_does_not_recreate_its_deleted_group() {
    let group = Crowded::start().await;
    for poll in [
        pull(TOPIC, 0).with("suspendTimeoutMillis", 3_000),
        pop().with("pollTime", 3_000),
    ] {
        let mut polls = group.park(poll.with("consumerGroup", "retired"), 1).await;
        delete_group(&group.leader, "retired").await;
        next_response(&mut polls, POLL).await;
        assert!(!has_group(&group.leader, "retired").await);
    }
}

async fn delete_group(leader: &Connection, name: &str) {
    call_ok(
        leader,
        Frame::request(request::DELETE_SUBSCRIPTIONGROUP).with("groupName", name),
    )
    .await;
}

async fn has_group(leader: &Connection, prefix: &str) -> bool {
    let listed = call_ok(
        leader,
        Frame::request(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG),
    )
    .await;
    String::from_utf8_lossy(&listed.body).contains(prefix)
}

#[apply(simulated)]
async fn a_paused_follower_does_not_recreate_deleted_groups() {
    let mut group = Crowded::start().await;
    let follower = Arc::new(
        group
            .cluster
            .connect(group.follower)
            .await
            .with_timeout(LONG),
    );
    let names: Vec<_> = (0..20).map(|number| format!("retired{number}")).collect();
    let kinds = [
        pull(TOPIC, 0).with("suspendTimeoutMillis", 3_000),
        pop().with("pollTime", 3_000),
    ];
    let mut polls = JoinSet::new();
    for (name, poll) in names.iter().zip(kinds.iter().cycle()) {
        let to = follower.clone();
        let poll = poll.clone().with("consumerGroup", name);
        polls.spawn(async move { to.request(poll).await.expect("a response") });
    }
    assert_waiting(&mut polls).await;
    group.cluster.pause(group.follower);
    for name in &names {
        delete_group(&group.leader, name).await;
    }
    sleep(Duration::from_secs(2)).await;
    group.cluster.resume(group.follower);
    polls.join_all().await;
    assert!(!has_group(&group.leader, "retired").await);

    // A poll that directly follows a deletion creates the group.
    for poll in kinds {
        delete_group(&group.leader, "returning").await;
        follower
            .request(poll.with("consumerGroup", "returning"))
            .await
            .unwrap();
        assert!(has_group(&group.leader, "returning").await);
    }
}

#[apply(simulated)]
async fn a_failover_does_not_recreate_the_deleted_group_of_a_poll() {
    let setup = Setup::default().with("slaveReadEnable", "false");
    let mut cluster = setup.start(TOPIC, 1).await;
    let mut polls = Vec::new();
    for at in cluster.followers().await {
        for poll in [pull(TOPIC, 0), pop()] {
            polls.push(start_polls(&cluster, at, poll.with("consumerGroup", "retired"), 1).await);
        }
    }
    delete_group(&cluster.connect_leader().await, "retired").await;
    let dead = cluster.leader().await;
    cluster.kill(&[dead]);
    sleep(POLL).await;
    assert!(!has_group(&cluster.connect_leader().await, "retired").await);
}

#[apply(simulated)]
async fn a_woken_grpc_poll_does_not_recreate_its_deleted_group() {
    let group = Crowded::start().await;
    for (at, topic) in [
        (group.cluster.leader().await, "near"),
        (group.follower, "far"),
    ] {
        group.cluster.create_topic(topic, 1).await;
        let client = grpc::Client::connect(grpc::address(&group.cluster, at), "c").await;
        let poll = grpc::poll("retired", topic);
        let mut received = Box::pin(client.receive(&poll));
        assert!(timeout(SETTLED, &mut received).await.is_err());
        delete_group(&group.leader, "retired").await;
        send(&group.leader, &Message::new(topic, 0, topic, "body")).await;
        sleep(SETTLED).await;
        assert!(!has_group(&group.leader, "retired").await, "{topic}");
    }
}

#[apply(simulated)]
async fn a_parked_pull_fails_when_the_majority_is_lost() {
    let mut group = Crowded::start().await;
    let mut pulls = group.park(pull(TOPIC, 0), 1).await;
    let others: Vec<_> = (0..3).filter(|at| *at != group.follower).collect();
    group.cluster.kill(&others);
    let response = next_response(&mut pulls, Duration::from_secs(5)).await;
    assert!(matches!(response.code, 1 | 2 | 14), "{response:?}");
}

#[apply(simulated)]
async fn polls_that_wait_for_an_election_are_not_queued_reads() {
    let mut group = Crowded::start_with("maxQueuedReads", "100").await;
    let dead = group.cluster.leader().await;
    group.cluster.kill(&[dead]);
    while let Ok(Some(ended)) = timeout(SETTLED, group.idle.join_next()).await {
        let response = ended.unwrap();
        assert!(
            !response.remark_text().contains("maxQueuedReads"),
            "{response:?}"
        );
    }
}

#[apply(simulated)]
async fn a_parked_poll_counts_twice() {
    // One client may use 80 % of the limit. That leaves 102 KiB beside the polls at the leader.
    let group = Crowded::start_with("maxLongPollBytes", "2097152").await;
    let _parked = group.park(pull(TOPIC, 0), 10).await;
    let follower = group.cluster.connect(group.follower).await;
    let further = (0..10).map(|_| Box::pin(follower.request(pull(TOPIC, 0))));
    let (first, ..) = timeout(PROMPT, select_all(further))
        .await
        .expect("a refusal");
    assert!(first.unwrap().remark_text().contains("maxLongPollBytes"));

    // A poll that loses its wait is not older than a preceding deletion.
    delete_group(&group.leader, GROUP).await;
    let refused = follower.request(pull(TOPIC, 0)).await.unwrap();
    assert!(refused.remark_text().contains("maxLongPollBytes"));
}

#[apply(simulated)]
async fn a_parked_grpc_poll_receives_a_message_unless_it_was_cancelled() {
    let group = Crowded::start().await;
    let address = grpc::address(&group.cluster, group.follower);
    let client = grpc::Client::connect(address, "c").await;
    let poll = grpc::poll(GROUP, TOPIC);
    assert!(timeout(SETTLED, client.receive(&poll)).await.is_err());
    let mut received = Box::pin(client.receive(&poll));
    assert!(timeout(SETTLED, &mut received).await.is_err());
    send(&group.leader, &message("first")).await;
    assert_eq!(timeout(PROMPT, received).await.unwrap().len(), 1);
}

#[apply(simulated)]
async fn a_parked_pull_commits_its_offset_once_and_survives_a_catch_up() {
    let mut group = Crowded::start().await;
    send(&group.leader, &message("first")).await;
    let mut committing = Pull::new(GROUP, TOPIC, 0, 1);
    committing.suspend = Some(POLL);
    committing.commit = Some(0);
    let mut pulls = group.park(committing.request(), 1).await;
    let leader = &group.leader;
    leader.commit_offset(GROUP, TOPIC, 0, 1).await.unwrap();

    group.cluster.pause(group.follower);
    send(leader, &message("missed")).await;
    sleep(2 * SETTLED).await;
    group.cluster.resume(group.follower);
    assert_eq!(
        next_response(&mut pulls, 2 * SETTLED).await.code,
        code::SUCCESS
    );
    sleep(SETTLED).await;
    assert_eq!(leader.consumer_offset(GROUP, TOPIC, 0).await, Ok(Some(1)));
}

#[apply(simulated)]
async fn a_parked_poll_ends_without_moving_when_its_filter_changes() {
    let group = Crowded::start().await;
    let client = group.cluster.connect(group.follower).await;
    let subscribe = async |tags, version| {
        let member = [Consumer::new(GROUP, TOPIC, tags, version)];
        client.heartbeat("c", &[], &member).await.unwrap();
    };
    subscribe("old", 1).await;
    let mut parked = group.park(pull(TOPIC, 0), 1).await;
    subscribe("new", 2).await;
    let response = next_response(&mut parked, PROMPT).await;
    assert_eq!(response.number("nextBeginOffset"), Some(0));
}
