//! The procedures of `quorumlog_migration` between quorumlog groups, on virtual time.

mod beginnings;
mod fixture;
mod readers;

use quorumlog_client::RawRequest;
use quorumlog_migration::{self as migration, MoveError};
use quorumlog_protocol::codes::request;

use self::fixture::{Client, NEW, OLD, Site, TOPIC, put_topic};
use crate::common::prelude::*;
use crate::messaging::unread::{EXPIRED, turn_over, update_group};
use crate::security::fixture::{add_user, connect, identity};

const FIFO: &str = "+message.type=FIFO";
const SAFE: [&str; 0] = [];

#[track_caller]
fn assert_fails(result: Result<(), MoveError>, part: &str) {
    let text = result.expect_err(part).to_string();
    assert!(text.contains(part), "{text}");
}

async fn populate(site: &Site) {
    site.create_topic("+message.type=NORMAL").await;
    site.create_group(
        "stopped",
        json!({"retryMaxTimes": 3, "consumeMessageOrderly": true}),
    )
    .await;
    let mode = json!({"topic": TOPIC, "consumerGroup": "stopped", "mode": "POP"});
    call_ok(
        &site.old,
        Frame::request(request::SET_MESSAGE_REQUEST_MODE).with_body(mode.to_string()),
    )
    .await;
    add_user(&site.old, "ann", Some(TOPIC)).await;
}

/// Asserts that the new group has everything that [`populate`] has created.
async fn assert_copied(site: &Site) {
    let group = Frame::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with("group", "stopped");
    for request in [
        Frame::request(request::GET_TOPIC_CONFIG).with("topic", TOPIC),
        group,
        Frame::request(request::GET_ALL_MESSAGE_REQUEST_MODE),
        Frame::request(request::AUTH_LIST_ACL),
    ] {
        assert_eq!(
            json_of(&site.new, request.clone()).await,
            json_of(&site.old, request).await
        );
    }
    let query = Frame::request(request::QUERY_CONSUMER_OFFSET)
        .with("consumerGroup", "stopped")
        .with("topic", TOPIC)
        .with("queueId", 0)
        .with("setZeroIfNotFound", false);
    let first = min_offset(&site.new, TOPIC, 0).await.unwrap();
    assert_eq!(
        call_ok(&site.new, query).await.number("offset"),
        Some(first)
    );
    let ann = connect(&identity("ann"), site.new.peer()).await;
    call_ok(&ann, send_request(&Message::new(TOPIC, 0, "ann", "body"))).await;
}

#[apply(simulated)]
#[ignore = "adds a group about 200 times"]
async fn an_addition_is_interrupted_after_each_request_and_a_repetition_completes_it() {
    let site = Site::start(1).await;
    populate(&site).await;
    for requests in 1.. {
        let client = Client::default();
        let attempt = async {
            let first = site.interrupt(requests, site.add(&site.context())).await;
            if site.writers().await.len() == 2 {
                assert_copied(&site).await;
            }
            site.add(&site.context()).await.unwrap();
            assert_copied(&site).await;
            client.until_it_reads_the_new_group().await;
            first.map(Result::unwrap).is_some()
        };
        let has_ended = client.during(&site, attempt).await;
        assert_eq!(client.skipped.get(), 0, "after {requests} requests");
        if has_ended {
            println!("the addition has {requests} requests");
            return assert!(requests > 50);
        }
        for deletion in [
            Frame::request(request::DELETE_TOPIC_IN_BROKER).with("topic", TOPIC),
            Frame::request(request::DELETE_SUBSCRIPTIONGROUP)
                .with("groupName", "stopped")
                .with("cleanOffset", true),
            Frame::request(request::AUTH_DELETE_USER).with("username", "ann"),
        ] {
            call_ok(&site.new, deletion).await;
        }
        until("the topic has left", async || site.writers().await == [OLD]).await;
    }
}

#[apply(simulated)]
async fn a_priority_topic_keeps_its_type_and_its_factor_in_a_new_group() {
    let site = Site::start(1).await;
    site.create_topic("+message.type=PRIORITY").await;
    let factor = json!({"attributes": {"+priority.factor": "80"}});
    site.create_group("stopped", factor).await;
    site.add(&site.context()).await.unwrap();
    let topic = json_of(
        &site.new,
        Frame::request(request::GET_TOPIC_CONFIG).with("topic", TOPIC),
    )
    .await;
    assert_eq!(topic["attributes"]["message.type"], "PRIORITY");
    let group = json_of(
        &site.new,
        Frame::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with("group", "stopped"),
    )
    .await;
    assert_eq!(group["attributes"]["priority.factor"], "80");
}

#[apply(simulated)]
async fn an_abandoned_group_becomes_no_reader_in_a_new_group() {
    let site = Site::start_with(1, &EXPIRED).await;
    site.create_topic("").await;
    site.create_group("abandoned", json!({})).await;
    // The offsets of a deleted group stay, and hold nothing.
    let delete = Frame::request(request::DELETE_SUBSCRIPTIONGROUP);
    call_ok(&site.old, delete.with("groupName", "abandoned")).await;
    site.send(OLD).await;
    turn_over(&site.old).await;
    update_group(&site.old, "abandoned", json!({})).await;
    site.create_group("stopped", json!({})).await;
    site.add(&site.context()).await.unwrap();
    let readers = Frame::request(request::QUERY_TOPIC_CONSUME_BY_WHO).with("topic", TOPIC);
    assert_eq!(
        json_of(&site.new, readers).await["groupList"],
        json!(["stopped"])
    );
}

#[apply(simulated)]
async fn a_protected_group_stays_protected_in_a_new_group() {
    let site = Site::start(1).await;
    site.create_topic("").await;
    let settings = json!({"consumeBroadcastEnable": false, "attributes": {"+keep.unread": TOPIC}});
    site.create_group("stopped", settings).await;
    site.add(&site.context()).await.unwrap();
    let group = json_of(
        &site.new,
        Frame::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with("group", "stopped"),
    )
    .await;
    assert_eq!(group["attributes"]["keep.unread"], TOPIC);
}

#[apply(simulated)]
async fn the_settings_of_a_group_that_a_heartbeat_has_created_are_copied_or_reported() {
    let site = Site::start(1).await;
    site.create_topic("").await;
    site.create_group("disabled", json!({"consumeEnable": false}))
        .await;
    site.create_group("tuned", json!({"brokerId": 2})).await;
    let put = async |settings: Value| {
        call_ok(
            &site.new,
            Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
                .with_body(settings.to_string()),
        )
        .await;
    };
    put(json!({"groupName": "disabled", "retryMaxTimes": 3})).await;
    assert_fails(site.add(&site.context()).await, "consumeEnable");

    for group in ["disabled", "tuned"] {
        put(json!({"groupName": group, "retryMaxTimes": 16})).await;
    }
    site.add(&site.context()).await.unwrap();
    for group in ["disabled", "tuned"] {
        let request = Frame::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with("group", group);
        assert_eq!(
            json_of(&site.new, request.clone()).await,
            json_of(&site.old, request).await
        );
    }
}

/// The false assumption is the deliberate bug for the other tests of broadcasting.
#[apply(simulated)]
async fn a_broadcasting_consumer_skips_messages_if_the_queues_open_early() {
    let site = Site::start(1).await;
    site.create_topic("").await;
    let mut context = site.context();
    context.decisions.assumed_moved.push("model".into());
    let client = Client::default();
    let test = async {
        site.add(&context).await.unwrap();
        client.until_it_reads_the_new_group().await;
    };
    client.during(&site, test).await;
    assert!(client.skipped.get() > 0);
}

#[apply(simulated)]
async fn a_group_is_safe_to_stop_only_with_evidence_for_broadcasting_and_stopped_consumers() {
    let site = Site::start(1).await;
    populate(&site).await;
    let mut context = site.context();
    let client = Client::default();
    let stall = async {
        site.add(&context).await.unwrap();
        assert_copied(&site).await;
        site.drain(&context).await.unwrap();
        assert_eq!(site.backlog(&context).await, ["not connected: stopped"]);
        context.decisions.assumed_moved.push("stopped".into());
        assert_eq!(site.backlog(&context).await, SAFE);
        client.is_stalled.set(true);
        sleep(Duration::from_millis(500)).await;
        assert_eq!(site.backlog(&context).await, ["no progress: model"]);
    };
    client.during(&site, stall).await;
    assert_eq!(client.skipped.get(), 0);
    // A producer has an old route, and the broadcasting consumer has left.
    site.send(OLD).await;
    assert_eq!(
        site.backlog(&context).await[..2],
        ["lag: model", "lag: stopped"]
    );
}

#[apply(simulated)]
async fn an_assigning_consumer_is_named_until_it_reads_the_new_queues() {
    let site = Site::start(1).await;
    site.create_topic("").await;
    let client = Client {
        assigns: true,
        ..Client::default()
    };
    let test = async {
        let mut context = site.context();
        assert_fails(site.add(&context).await, "--assume-moved model");
        assert_eq!(site.writers().await, [OLD]);
        context.decisions.assumed_moved.push("model".into());
        site.add(&context).await.unwrap();
        site.drain(&context).await.unwrap();
        assert_eq!(site.backlog(&site.context()).await, ["lacks queues: model"]);
        client.offsets.borrow_mut().insert(NEW, 0);
        assert_eq!(site.backlog(&site.context()).await, SAFE);
    };
    client.during(&site, test).await;
}

#[apply(simulated)]
async fn the_queues_of_an_ordered_topic_change_only_while_it_stands_still() {
    let site = Site::start(1).await;
    site.create_topic(FIFO).await;
    site.create_group("g", json!({})).await;
    assert_fails(site.add(&site.context()).await, "--producers-stopped t");
    let mut context = site.context();
    context.decisions.stopped_topics.push(TOPIC.into());
    context.timing.route_wait = Duration::from_secs(1);
    site.send(OLD).await;
    assert_fails(site.add(&context).await, "was not started: g");
    // The message arrives during the first check, before the opening, and after it.
    for (consumed, delay_ms, error, writers) in [
        (1, 700, "still gets", 1),
        (2, 2000, "still gets", 1),
        (3, 3200, "may be out of order", 2),
    ] {
        site.old
            .commit_offset("g", TOPIC, 0, consumed)
            .await
            .unwrap();
        let producer = async {
            sleep(Duration::from_millis(delay_ms)).await;
            site.send(OLD).await;
        };
        assert_fails(tokio::join!(site.add(&context), producer).0, error);
        assert_eq!(site.writers().await.len(), writers);
    }
    assert_fails(site.drain(&site.context()).await, "--producers-stopped t");
    assert_fails(site.drain(&context).await, "was not started: g");
    site.old.commit_offset("g", TOPIC, 0, 4).await.unwrap();
    site.drain(&context).await.unwrap();
    assert_fails(
        migration::resume(&site.context(), OLD).await,
        "--producers-stopped t",
    );
}

#[apply(simulated)]
async fn a_topic_that_no_other_group_has_keeps_its_group_running() {
    let site = Site::start(1).await;
    site.create_topic("").await;
    let mut context = site.context();
    assert_fails(
        site.drain(&context).await,
        "no other group takes the sends of t",
    );
    context.decisions.abandoned.push(TOPIC.into());
    site.drain(&context).await.unwrap();
    assert_eq!(
        site.backlog(&site.context()).await,
        ["no other group takes its sends: "]
    );
    assert_eq!(site.backlog(&context).await, SAFE);
}

/// Adds the new group, and runs `change` during the wait for the consumers.
async fn add_beside(site: &Site, change: impl Future<Output = ()>) -> Result<(), MoveError> {
    let mut context = site.context();
    context.timing.route_wait = Duration::from_secs(3);
    let later = async {
        sleep(Duration::from_secs(2)).await;
        change.await;
    };
    tokio::join!(site.add(&context), later).0
}

#[apply(simulated)]
async fn an_addition_follows_the_changes_during_its_wait() {
    let site = Site::start(1).await;
    populate(&site).await;
    let deletion = |name| Frame::request(request::DELETE_TOPIC_IN_BROKER).with("topic", name);
    call_ok(&site.old, put_topic("deleted")).await;
    call_ok(&site.old, put_topic("grown")).await;
    call_ok(&site.old, put_topic("write-only").with("readQueueNums", 0)).await;
    let change = async {
        call_ok(&site.old, deletion("deleted")).await;
        call_ok(&site.new, deletion("deleted")).await;
        call_ok(&site.new, deletion(TOPIC)).await;
        call_ok(&site.old, put_topic("created")).await;
        call_ok(&site.old, put_topic("grown").with("readQueueNums", 2)).await;
    };
    add_beside(&site, change).await.unwrap();
    assert_copied(&site).await;
    let old = json_of(&site.old, Frame::request(request::GET_ALL_TOPIC_CONFIG)).await;
    let new = json_of(&site.new, Frame::request(request::GET_ALL_TOPIC_CONFIG)).await;
    for name in ["deleted", "created", "grown", "write-only"] {
        assert_eq!(new["topicConfigTable"][name], old["topicConfigTable"][name]);
    }
}

#[apply(simulated)]
async fn a_topic_that_becomes_ordered_during_the_wait_stays_closed() {
    let site = Site::start(1).await;
    site.create_topic("").await;
    let change = async {
        call_ok(&site.old, put_topic(TOPIC).with("order", true)).await;
    };
    assert_fails(add_beside(&site, change).await, "order of topic t");
    assert_eq!(site.writers().await, [OLD]);
}

#[apply(simulated)]
async fn contradicting_settings_stop_an_addition() {
    let site = Site::start(1).await;
    populate(&site).await;
    site.new.create_topic(&Topic::new(TOPIC, 1)).await.unwrap();
    assert_fails(
        site.add(&site.context()).await,
        "message.type of topic t is the default in",
    );
}

#[apply(simulated)]
async fn only_a_super_user_with_the_cluster_secret_reads_passwords() {
    let site = Site::start(1).await;
    populate(&site).await;
    let users = json_of(
        &site.old,
        Frame::request(request::AUTH_LIST_USER).with("withPasswords", true),
    )
    .await;
    assert!(!users.to_string().contains("planted"), "{users}");
    let acl = json!({"subject": "User:ann", "policies": [{"entries": [
        {"resource": "Cluster:DefaultCluster", "actions": ["Get"], "decision": "Allow"},
    ]}]});
    call_ok(
        &site.old,
        Frame::request(request::AUTH_UPDATE_ACL)
            .with("subject", "User:ann")
            .with_body(acl.to_string()),
    )
    .await;
    let request = RawRequest::new(3005).with("withPasswords", true);
    for (user, expected) in [
        ("root", Some(true)),
        ("ann", Some(false)),
        ("stranger", None),
    ] {
        let node = site
            .trusted(user)
            .connect(&site.old.peer().to_string())
            .await
            .unwrap();
        let reply = node.call(&request).await.ok();
        let reveals = reply.map(|reply| String::from_utf8_lossy(&reply.body).contains("planted"));
        assert_eq!(reveals, expected, "{user}");
    }
}

#[apply(simulated)]
async fn the_write_queues_stay_the_same_when_a_group_loses_its_leader_and_its_majority() {
    let site = Site::start(3).await;
    site.create_topic(FIFO).await;
    let mut context = site.context();
    context.decisions.stopped_topics.push(TOPIC.into());
    site.add(&context).await.unwrap();
    for ticks in [100, 300] {
        let route = site.naming.route(TOPIC).await.unwrap();
        let leader = site.groups.borrow()[1]
            .iter()
            .position(|node| node.address.to_string() == route.broker_datas[1].broker_addrs[&0]);
        site.groups.borrow_mut()[1].kill(leader.unwrap());
        for _ in 0..ticks {
            sleep(Duration::from_millis(20)).await;
            assert_eq!(site.writers().await, [OLD, NEW]);
        }
    }
}
