//! Subscriptions and permissions that change while a poll waits.

use quorumlog_protocol::codes::{request, response};
use quorumlog_protocol::grpc::{FilterExpression, FilterType, ReceiveMessageRequest};

use crate::common::grpc::{self, Client};
use crate::common::prelude::*;

const POLL: Duration = Duration::from_secs(15);
const SECOND: Duration = Duration::from_secs(1);

async fn subscribe_to(to: &Connection, client: &str, tags: &str, version: i64) {
    let member = [Consumer::new("g", "t", tags, version)];
    to.heartbeat(client, &[], &member).await.unwrap();
}

/// Returns the leader and a follower, each with a new group whose topic is empty.
pub async fn places(follower_reads: bool) -> Vec<(Cluster, usize)> {
    let mut places = Vec::new();
    for is_at_leader in [true, false] {
        let setup = Setup::default().with("slaveReadEnable", &follower_reads.to_string());
        let mut cluster = grpc::prepare(setup).await;
        cluster.restart_dead().await;
        cluster.create_topic("t", 1).await;
        let at = match is_at_leader {
            true => cluster.leader().await,
            false => cluster.followers().await[0],
        };
        places.push((cluster, at));
    }
    places
}

/// Returns the number of messages of one long poll. They stay invisible until the test ends.
async fn pop(to: &Connection, tags: &str) -> usize {
    let pop = Frame::pop("g", "t", 32, 100 * POLL).with("pollTime", POLL.as_millis());
    let response = to.request(pop.with("expType", "TAG").with("exp", tags));
    let popped = response.await.unwrap().popped("g");
    popped.unwrap_or_default().len()
}

/// Widens the filter after a second, and then sends a message that only the new filter matches.
async fn widen(to: &Connection) {
    sleep(SECOND).await;
    subscribe_to(to, "c", "old || new", 2).await;
    sleep(SECOND).await;
    put(to, &Message::new("t", 0, "k", "body").with_tag("new")).await;
}

#[apply(simulated)]
async fn a_waiting_pull_moves_past_no_message_after_its_filter_has_changed() {
    for follower_reads in [false, true] {
        for (cluster, at) in places(follower_reads).await {
            let to = cluster.connect(at).await.with_timeout(2 * POLL);
            subscribe_to(&to, "c", "old", 1).await;
            let pull = Pull {
                subscription: None,
                subscription_version: 1,
                suspend: Some(POLL),
                ..Pull::new("g", "t", 0, 0)
            };
            let (pulled, ()) = tokio::join!(to.pull(&pull), widen(&to));
            let pulled = pulled.unwrap();
            // The Java client would drop a message that the old tags do not match.
            assert_eq!(
                (pulled.next, pulled.records.len()),
                (0, 0),
                "a skipped message"
            );
        }
    }
}

#[apply(simulated)]
async fn a_waiting_pop_takes_no_message_after_its_filter_has_changed() {
    for (cluster, at) in places(false).await {
        let to = cluster.connect(at).await.with_timeout(2 * POLL);
        subscribe_to(&to, "c", "old", 1).await;
        let (old, ()) = tokio::join!(pop(&to, "old"), widen(&to));
        assert_eq!((old, pop(&to, "old || new").await), (0, 1));
    }
}

#[apply(simulated)]
async fn a_later_or_unregistered_member_takes_no_message_by_its_old_filter() {
    for is_registered in [true, false] {
        for (cluster, at) in places(false).await {
            let to = cluster.connect(at).await.with_timeout(2 * POLL);
            if is_registered {
                subscribe_to(&to, "c", "old", 1).await;
                subscribe_to(&to, "first", "old || new", 2).await;
            }
            let (old, ()) = tokio::join!(pop(&to, "old"), widen(&to));
            assert_eq!((old, pop(&to, "old || new").await), (0, 1));
        }
    }
}

#[apply(simulated)]
async fn a_new_filter_hides_no_message_of_a_pop_in_progress() {
    for (mut cluster, at) in places(false).await {
        let to = cluster.connect(at).await.with_timeout(2 * POLL);
        let leader = cluster.leader().await;
        for round in 0..12 {
            let message = Message::new("t", 0, &round.to_string(), "body").with_tag("old");
            put(&to, &message).await;
            // The heartbeat arrives at each stage of the commit, and once while that commit hangs.
            let mut paused = Vec::from_iter((0..3).filter(|node| *node != leader));
            paused.retain(|_| round == 11 && at == leader);
            paused.iter().for_each(|node| cluster.pause(*node));
            let change = async {
                sleep(Duration::from_micros(round * 500)).await;
                subscribe_to(&to, "c", &format!("old || {round}"), round as i64 + 1).await;
                paused.iter().for_each(|node| cluster.resume(*node));
            };
            let (popped, ()) = tokio::join!(pop(&to, "old"), change);
            assert!(popped == 1 || pop(&to, "old").await == 1, "hidden messages");
        }
    }
}

#[apply(simulated)]
async fn a_waiting_grpc_receive_takes_no_message_after_its_filter_has_changed() {
    let poll = |tags: &str| ReceiveMessageRequest {
        filter_expression: Some(FilterExpression {
            r#type: FilterType::Tag.into(),
            expression: tags.into(),
        }),
        ..grpc::poll("g", "t")
    };
    for (cluster, at) in places(false).await {
        let client = Client::connect(grpc::address(&cluster, at), "c").await;
        let after = async |time, tags| {
            sleep(time).await;
            client.try_receive(&poll(tags)).await.1.len()
        };
        let send = async {
            sleep(2 * SECOND).await;
            let message = Message::new("t", 0, "k", "body").with_tag("new");
            put(&cluster.connect(at).await, &message).await
        };
        let counts = tokio::join!(after(Duration::ZERO, "old"), after(SECOND, "new"), send);
        assert_eq!((counts.0, counts.1), (0, 1));
    }
}

#[apply(simulated)]
async fn a_new_version_of_the_same_filter_ends_no_pull() {
    let cluster = Setup::single().start("t", 1).await;
    let to = cluster.connect(0).await.with_timeout(2 * POLL);
    subscribe_to(&to, "c", "new||old", 1).await;
    let pull = Pull {
        suspend: Some(POLL),
        ..Pull::new("g", "t", 0, 0)
    };
    let (pulled, ()) = tokio::join!(to.pull(&pull), widen(&to));
    assert_eq!(pulled.unwrap().records.len(), 1);
}

#[apply(simulated)]
async fn a_waiting_pull_gets_no_message_after_its_group_was_paused() {
    for (cluster, at) in places(true).await {
        let to = cluster.connect(at).await.with_timeout(2 * POLL);
        let pull = Pull {
            suspend: Some(POLL),
            ..Pull::new("g", "t", 0, 0)
        };
        let pause = async {
            sleep(SECOND).await;
            let update = Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
            let settings = json!({"groupName": "g", "consumeEnable": false});
            call_ok(&to, update.with_body(settings.to_string())).await;
            put(&to, &Message::new("t", 0, "k", "body")).await;
        };
        let (pulled, ()) = tokio::join!(to.pull(&pull), pause);
        assert_code(pulled, response::NO_PERMISSION);
    }
}
