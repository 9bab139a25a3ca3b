//! Request limits: the largest accepted values, and the response codes beyond them.

use quorumlog_drills::wire::{SendForm, batch_body};
use quorumlog_protocol::codes::request;
use quorumlog_sim::scripted::FREE_BYTES;

use super::semantics::send;
use crate::common::prelude::*;

const TOPIC: &str = "limits";
const BODY_MAX: usize = 4 * 1024 * 1024;
const PROPERTIES_MAX: usize = 32767;

async fn refused(connection: &Connection, message: &Message, expected: i32, names: &str) {
    for form in [SendForm::V1, SendForm::V2] {
        let options = SendOptions {
            form,
            ..SendOptions::default()
        };
        match connection.send(message, &options).await {
            SendOutcome::Fail { code, remark } => {
                assert_eq!(code, expected, "{remark}");
                assert!(remark.contains(names), "{remark:?} does not name {names}");
            }
            outcome => panic!("instead of code {expected}: {outcome:?}"),
        }
    }
}

#[apply(simulated)]
async fn a_property_that_requests_a_missing_feature_is_rejected_by_name() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let follower = cluster.connect_follower().await;
    let options = SendOptions::default();
    let plain = Message::new(TOPIC, 0, "k", "body");
    for name in [
        "__LITE_TOPIC",
        "INNER_MULTI_DISPATCH",
        "_SYS_MSG_PRIORITY_",
        "INNER_NUM",
    ] {
        let message = plain.clone().with_property(name, "1");
        refused(&follower, &message, code::MESSAGE_ILLEGAL, name).await;
        let outcome = send_batch(&follower, &[plain.clone(), message], &options).await;
        assert!(
            matches!(&outcome, SendOutcome::Fail { remark, .. } if remark.contains(name)),
            "{outcome:?}"
        );
    }
    let inner_batch = options.request(&plain).with("f", 128);
    let reply = follower.request(inner_batch).await.expect("a reply");
    assert_eq!(reply.code, code::MESSAGE_ILLEGAL);
    assert_eq!(follower.max_offset(TOPIC, 0).await, Ok(0));
}

#[apply(simulated)]
async fn exceeding_a_limit_returns_its_code_and_value() {
    let setup = Setup::default().with("autoCreateTopicEnable", "false");
    let cluster = setup.start(TOPIC, 2).await;
    let leader = cluster.connect_leader().await;
    let message = |topic: &str, queue| Message::new(topic, queue, "k", &b"x"[..]);

    let exact = Message::new(TOPIC, 0, "exact", vec![7; BODY_MAX]);
    assert_eq!(send(&leader, &exact).await.offset, 0);
    let pulled = leader.pull(&Pull::new("readers", TOPIC, 0, 0)).await;
    assert_eq!(pulled.expect("the message").records[0].body, exact.body);
    let larger = Message::new(TOPIC, 0, "larger", vec![7; BODY_MAX + 1]);
    refused(&leader, &larger, code::MESSAGE_ILLEGAL, "4194304").await;
    let long = "p".repeat(PROPERTIES_MAX + 1);
    let larger = message(TOPIC, 0).with_property("long", &long);
    refused(&leader, &larger, code::MESSAGE_ILLEGAL, "32767").await;

    let batch = Message::new(TOPIC, 0, "batch", batch_body(&[message(TOPIC, 0)]));
    let delayed = send_request(&batch.with_property("DELAY", "1"));
    let reply = leader.request(delayed.with("m", true)).await;
    assert_eq!(reply.expect("an answer").code, code::MESSAGE_ILLEGAL);

    let illegal = code::INVALID_PARAMETER;
    refused(&leader, &message("bad topic!", 0), illegal, "bad topic!").await;
    refused(&leader, &message("", 0), illegal, "").await;
    refused(&leader, &message(&"t".repeat(128), 0), illegal, "127").await;
    refused(&leader, &message(TOPIC, 2), illegal, "2").await;
    refused(&leader, &message(TOPIC, i32::MAX), illegal, "").await;
    let system = "SCHEDULE_TOPIC_XXXX";
    refused(&leader, &message(system, 0), code::NO_PERMISSION, system).await;
    let unknown = "no_such_topic";
    refused(
        &leader,
        &message(unknown, 0),
        code::TOPIC_NOT_EXIST,
        unknown,
    )
    .await;
    assert_eq!(
        leader.max_offset(TOPIC, 0).await,
        Ok(1),
        "nothing else stored"
    );

    let any = send(&leader, &message(TOPIC, -1)).await;
    assert!((0..2).contains(&any.queue), "{any:?}");
}

#[apply(simulated)]
async fn requests_that_cannot_be_served_get_their_code() {
    let cluster = Setup::default().start(TOPIC, 2).await;
    let leader = cluster.connect_leader().await;
    for unknown in [-1, 9999, 32_000] {
        let reply = leader.request(Frame::request(unknown)).await;
        assert_eq!(reply.expect("an answer").code, code::NOT_SUPPORTED);
    }
    for (topic, queue, expected) in [
        ("no_such_topic", 0, code::TOPIC_NOT_EXIST),
        (TOPIC, 2, code::INVALID_PARAMETER),
        (TOPIC, -1, code::INVALID_PARAMETER),
    ] {
        let answer = leader.pull(&Pull::new("readers", topic, queue, 0)).await;
        assert_code(answer, expected);
    }
    let name_server = cluster.connect_name_server(0).await;
    let absent = name_server.route("no_such_topic").await;
    assert_code(absent, code::TOPIC_NOT_EXIST);

    leader.delete_topic(TOPIC).await.expect("an answer");
    let gone = leader.pull(&Pull::new("readers", TOPIC, 0, 0)).await;
    assert_code(gone, code::TOPIC_NOT_EXIST);
    leader.delete_topic(TOPIC).await.expect("absent already");
}

/// Disks of equal size fill up together. Consumers must still be able to pull, commit and lock.
#[apply(simulated)]
async fn consumers_continue_when_the_disks_are_full() {
    const GROUP: &str = "late-readers";
    let reserve = (FREE_BYTES + FREE_BYTES / 8).to_string();
    let setup = Setup::default().with("diskReserveBytes", &reserve);
    let cluster = setup.start(TOPIC, 2).await;
    let leader = cluster.connect_leader().await;
    let message = Message::new(TOPIC, 0, "k", &b"x"[..]);
    refused(
        &leader,
        &message,
        code::SERVICE_NOT_AVAILABLE,
        "diskReserveBytes",
    )
    .await;

    let pulled = leader.pull(&Pull::new(GROUP, TOPIC, 0, 0)).await;
    assert_eq!(
        pulled.expect("a new group reads").code,
        code::PULL_NOT_FOUND
    );
    assert_eq!(leader.commit_offset(GROUP, TOPIC, 0, 7).await, Ok(()));
    let offset = leader.consumer_offset(GROUP, TOPIC, 0).await;
    assert_eq!(offset, Ok(Some(7)));
    let queue = QueueRef::new(TOPIC, 0);
    let locked = lock(&leader, GROUP, "c1", std::slice::from_ref(&queue)).await;
    assert_eq!(locked, Ok(vec![queue]));
}

#[apply(simulated)]
async fn a_topic_cannot_get_the_message_type_of_a_missing_feature() {
    let cluster = Setup::single().start(TOPIC, 1).await;
    let broker = cluster.connect_leader().await;
    for topic in [TOPIC, "new"] {
        let request = Topic::new(topic, 1).request();
        let request = request.with("attributes", "+message.type=LITE");
        let error = broker.call(request).await.unwrap_err().to_string();
        assert!(error.contains("is not supported"), "{error}");
    }
}

#[apply(simulated)]
async fn a_read_of_a_light_message_queue_names_the_missing_feature() {
    const QUEUE: &str = "%LMQ%a";
    const GROUP: &str = "g";
    let cluster = Setup::default().start(TOPIC, 1).await;
    let broker = cluster.connect_follower().await;
    let mode = json!({"topic": QUEUE, "consumerGroup": GROUP, "mode": "POP"});
    for request in [
        Pull::new(GROUP, QUEUE, 0, 0).request(),
        Frame::pop(GROUP, QUEUE, 1, Duration::ZERO),
        Frame::request(request::SET_MESSAGE_REQUEST_MODE).with_body(mode.to_string()),
    ] {
        let reply = broker.request(request).await.unwrap();
        assert!(
            reply.remark_text().contains("light message queues"),
            "{reply:?}"
        );
    }
}
