//! Priority topics on both protocols. `tests/clients/test_priority.py` tests the real clients.

use futures_util::future::join_all;
use quorumlog_drills::wire::Popped;
use quorumlog_protocol::codes::request;
use quorumlog_protocol::grpc::{self, Code};

use super::pop::pop;
use super::retention::{KEYS, displace};
use crate::common::grpc::{Client, address, message, named, poll, prepare, system};
use crate::common::prelude::*;

const TOPIC: &str = "t";
const GROUP: &str = "g";
const LEVELS: i32 = 4;
const PRIORITY: &str = "_SYS_MSG_PRIORITY_";
const LONG: Duration = Duration::from_secs(3_600);

fn creation() -> Frame {
    let request = Topic::new(TOPIC, LEVELS).request();
    request.with("attributes", "+message.type=PRIORITY")
}

async fn start() -> Cluster {
    start_with(Setup::default()).await
}

async fn start_with(setup: Setup) -> Cluster {
    let mut cluster = prepare(setup).await;
    cluster.restart_dead().await;
    let leader = cluster.connect_leader().await;
    until_ok("all nodes have reported", async || {
        leader.call(creation()).await
    })
    .await;
    cluster
}

fn ranked(priority: i32, key: &str) -> Message {
    Message::new(TOPIC, 0, key, "body").with_property(PRIORITY, &priority.to_string())
}

/// Sends `count` messages for each level, the least urgent first.
async fn fill(to: &Connection, count: usize) {
    for level in 0..LEVELS {
        let batch: Vec<_> = (0..count)
            .map(|at| ranked(level, &format!("{level}-{at}")))
            .collect();
        let sent = send_batch(to, &batch, &SendOptions::default()).await;
        assert_eq!(sent.stored().map(|stored| stored.queue), Some(level));
    }
}

fn pop_of(messages: usize) -> Frame {
    Frame::pop(GROUP, TOPIC, messages, LONG).with("pollTime", 1_000)
}

fn priorities(popped: &[Popped]) -> Vec<i32> {
    let of = |popped: &Popped| popped.record.property(PRIORITY).unwrap().parse().unwrap();
    popped.iter().map(of).collect()
}

#[apply(simulated)]
async fn a_grpc_backlog_arrives_by_priority_through_a_follower_and_a_failover() {
    let mut cluster = start().await;
    let follower = cluster.followers().await[0];
    let client = Client::connect(address(&cluster, follower), "c").await;
    let route = grpc::QueryRouteRequest {
        topic: named(TOPIC),
        endpoints: None,
    };
    let route: grpc::QueryRouteResponse = client.call("QueryRoute", &route).await;
    let types: Vec<_> = route.message_queues[0].accept_message_types().collect();
    assert_eq!(types, [grpc::MessageType::Priority]);

    let with = |id, priority| message(TOPIC, id, |system| system.priority = priority);
    let mixed = [("a", 0), ("b", 2), ("c", 9), ("d", 1), ("e", 2)];
    let messages = mixed.map(|(id, priority)| with(id, Some(priority))).into();
    let send = grpc::SendMessageRequest { messages };
    assert_eq!(client.code("SendMessage", &send).await, Code::Ok);
    let ordered = message(TOPIC, "x", |system| {
        system.priority = Some(1);
        system.message_group = Some("key".into());
    });
    for (refused, code) in [
        (with("x", None), 40014),
        (ordered, 40014),
        (with("x", Some(-1)), 40000),
    ] {
        assert_eq!(client.try_send(&refused).await.status.unwrap().code, code);
    }

    let two = grpc::ReceiveMessageRequest {
        batch_size: 2,
        ..poll(GROUP, TOPIC)
    };
    let mut received = client.receive(&two).await;
    cluster.kill(&[cluster.leader().await]);
    client.send(&with("late", Some(3))).await;
    received.extend(client.receive(&poll(GROUP, TOPIC)).await);
    let found = received.iter().map(system);
    let found: Vec<_> = found
        .map(|system| (&*system.message_id, system.priority()))
        .collect();
    assert_eq!(
        found,
        [
            ("c", 9),
            ("b", 2),
            ("late", 3),
            ("e", 2),
            ("d", 1),
            ("a", 0)
        ]
    );
    assert_eq!(
        system(&received[5]).message_type(),
        grpc::MessageType::Priority
    );
    assert!(!received[0].user_properties.contains_key(PRIORITY));
}

#[apply(simulated)]
async fn concurrent_pops_take_the_highest_level_first() {
    let cluster = start().await;
    let nodes = [
        cluster.connect_leader().await,
        cluster.connect_follower().await,
    ];
    fill(&nodes[1], 40).await;
    let pops = (0..8).map(|at| pop(&nodes[at % 2], pop_of(5)));
    assert_eq!(priorities(&join_all(pops).await.concat()), [3; 40]);
}

#[apply(simulated)]
async fn a_small_message_does_not_overtake_large_urgent_ones() {
    let cluster = start().await;
    let leader = cluster.connect_leader().await;
    put(&leader, &ranked(0, "small")).await;
    for key in ["a", "b"] {
        let body = vec![0; 200 << 10].into();
        put(
            &leader,
            &Message {
                body,
                ..ranked(1, key)
            },
        )
        .await;
    }
    assert_eq!(priorities(&pop(&leader, pop_of(32)).await), [1]);
    assert_eq!(priorities(&pop(&leader, pop_of(32)).await), [1, 0]);
}

#[apply(simulated)]
async fn urgent_messages_that_the_filter_excludes_hold_up_no_other() {
    let cluster = start().await;
    let leader = cluster.connect_leader().await;
    let other = ranked(3, "urgent").with_tag("other");
    put(&leader, &ranked(0, "routine").with_tag("mine")).await;
    put(&leader, &other).await;
    let stream = |_| async {
        loop {
            put(&leader, &other).await;
        }
    };
    tokio::select! {
        biased;
        _ = join_all((0..8).map(stream)) => unreachable!("the streams do not end"),
        popped = pop(&leader, pop_of(1).with("exp", "mine").with("pollTime", 0)) => {
            assert_eq!(priorities(&popped), [0]);
        }
    }
}

#[apply(simulated)]
async fn a_retry_does_not_wait_for_the_backlog() {
    let cluster = start().await;
    let leader = cluster.connect_leader().await;
    put(&leader, &ranked(0, "failed")).await;
    let failed = pop(&leader, pop_of(1)).await.remove(0);
    fill(&leader, 100).await;
    call_ok(&leader, failed.hide_for(Duration::ZERO)).await;
    sleep(Duration::from_secs(1)).await;
    let mut popped = Vec::new();
    while popped.len() < 100 {
        popped.extend(pop(&leader, pop_of(1)).await);
    }
    let mut found = priorities(&popped);
    found.retain(|priority| *priority != 3);
    assert_eq!(found, [0]);
}

#[apply(simulated)]
async fn the_factor_is_the_share_of_the_pops_that_go_by_priority() {
    let cluster = start().await;
    let leader = cluster.connect_leader().await;
    fill(&leader, 1_000).await;
    for (factor, expected) in [("100", 200..=200), ("50", 90..=170), ("0", 10..=110)] {
        let group = json!({"groupName": GROUP, "attributes": {"+priority.factor": factor}});
        call_ok(
            &leader,
            Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
                .with_body(group.to_string()),
        )
        .await;
        let mut urgent = 0;
        for pause in 0..200 {
            sleep(Duration::from_millis(pause % 7)).await;
            urgent += usize::from(priorities(&pop(&leader, pop_of(1)).await) == [3]);
        }
        assert!(expected.contains(&urgent), "{urgent} of 200 at {factor}");
    }
}

#[apply(simulated)]
async fn a_batch_with_several_levels_is_refused_whole() {
    let cluster = start().await;
    let follower = cluster.connect_follower().await;
    let options = SendOptions::default();
    for other in [ranked(2, "b"), Message::new(TOPIC, 0, "b", "body")] {
        let outcome = send_batch(&follower, &[ranked(1, "a"), other], &options).await;
        let SendOutcome::Fail { remark, .. } = outcome else {
            panic!("{outcome:?}");
        };
        assert!(remark.contains("same priority"), "{remark}");
    }
    send_batch(&follower, &[ranked(3, "c"), ranked(7, "d")], &options).await;
    assert_eq!(priorities(&pop(&follower, pop_of(32)).await), [3, 7]);
}

#[apply(simulated)]
async fn a_delayed_message_keeps_its_level_and_a_retry_topic_accepts_a_priority() {
    let cluster = start().await;
    let leader = cluster.connect_leader().await;
    put(&leader, &ranked(2, "late").with_property("DELAY", "1")).await;
    until("the message is due", async || {
        leader.max_offset(TOPIC, 2).await == Ok(1)
    })
    .await;
    let topic = "%RETRY%g".to_string();
    put(
        &leader,
        &Message {
            topic,
            ..ranked(2, "again")
        },
    )
    .await;
}

#[apply(simulated)]
async fn a_level_that_retention_has_emptied_holds_up_no_other() {
    let cluster = start_with(Setup::single().with_all(&KEYS)).await;
    let leader = cluster.connect_leader().await;
    assert!(pop(&leader, pop_of(1)).await.is_empty());
    fill(&leader, 2).await;
    displace(&leader).await;
    for (level, key) in [(0, "a"), (2, "b")] {
        put(&leader, &ranked(level, key)).await;
    }
    assert_eq!(priorities(&pop(&leader, pop_of(32)).await), [2, 0]);
}

#[apply(simulated)]
async fn a_recreated_topic_has_only_its_new_levels() {
    let cluster = start().await;
    let follower = cluster.connect_follower().await;
    fill(&follower, 2).await;
    assert_eq!(priorities(&pop(&follower, pop_of(3)).await), [3, 3, 2]);
    let deletion = Frame::request(request::DELETE_TOPIC_IN_BROKER).with("topic", TOPIC);
    call_ok(&follower, deletion.clone()).await;
    let two_levels = creation()
        .with("readQueueNums", 2)
        .with("writeQueueNums", 2);
    call_ok(&follower, two_levels).await;
    for (priority, key) in [(0, "a"), (1, "b"), (3, "c")] {
        put(&follower, &ranked(priority, key)).await;
    }
    assert_eq!(priorities(&pop(&follower, pop_of(32)).await), [1, 3, 0]);

    call_ok(&follower, deletion).await;
    call_ok(&follower, Topic::new(TOPIC, LEVELS).request()).await;
    let refusal = follower.request(send_request(&ranked(1, "d"))).await;
    assert!(
        refusal
            .unwrap()
            .remark_text()
            .contains("not a priority topic")
    );
}
