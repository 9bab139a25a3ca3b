//! The requests that list, resend and purge dead letters.

use quorumlog_protocol::codes::request::{
    self, LIST_DEAD_LETTERS as LIST, PURGE_DEAD_LETTERS as PURGE, RESEND_DEAD_LETTERS as RESEND,
};
use quorumlog_protocol::codes::response::NO_PERMISSION;
use quorumlog_protocol::grpc::Code;

use crate::common::grpc::{self, Client};
use crate::common::prelude::*;
use crate::security::fixture::{add_user, connect, identity, secured};
use crate::storage::salvage::{flip_message, salvage, set_aside};

pub(super) const RETRIES: &str = "%RETRY%g";

pub(super) fn request(code: i32, offsets: &str) -> Frame {
    Frame::request(code)
        .with("group", "g")
        .with("offsets", offsets)
}

async fn record_at(broker: &Connection, topic: &str, offset: i64) -> Record {
    let pull = Pull::new("reader", topic, 0, offset);
    read_at_least(broker, pull, 1, Duration::from_secs(30))
        .await
        .remove(0)
}

/// Sends a message to the topic `t`, and makes it a dead letter of the group `g`.
pub(super) async fn fail(broker: &Connection, key: &str) -> Record {
    let offset = put(broker, &Message::new("t", 0, key, "body")).await;
    let record = record_at(broker, "t", offset).await;
    send_back(broker, &SendBack::new("g", &record, -1))
        .await
        .unwrap();
    record
}

/// Joins the group `g` as a push consumer, which subscribes to the retry topic.
pub(super) async fn join(broker: &Connection) {
    subscribe(broker, "c", "g", RETRIES).await;
    broker.commit_offset("g", RETRIES, 0, 0).await.unwrap();
}

/// Returns the ids of the waiting dead letters.
async fn waiting(broker: &Connection) -> Value {
    let page = json_of(broker, request(LIST, "")).await;
    let letters = page["letters"].as_array().unwrap();
    assert_eq!(page["waiting"], letters.len());
    letters.iter().map(|letter| letter["id"].clone()).collect()
}

async fn assert_refused(broker: &Connection, why: &str) {
    let reply = broker.request(request(RESEND, "0")).await.unwrap();
    assert!(
        reply.code != 0 && reply.remark_text().contains(why),
        "{reply:?}"
    );
    assert_eq!(json_of(broker, request(LIST, "")).await["waiting"], 1);
}

#[apply(simulated)]
async fn a_resend_reaches_only_the_group_once_with_fresh_retries_across_a_failover() {
    let mut cluster = Setup::default().start("t", 1).await;
    let (leader, broker) = (
        cluster.connect_leader().await,
        cluster.connect_follower().await,
    );
    let original = fail(&leader, "a").await;
    fail(&leader, "b").await;
    subscribe(&leader, "d", "g", "t").await;
    join(&leader).await;
    assert_eq!(
        json_of(&broker, Frame::request(LIST)).await,
        json!({"g": 2})
    );
    assert_eq!(json_of(&broker, request(RESEND, "0,0")).await["count"], 1);
    assert_eq!(waiting(&broker).await, json!(["b"]));

    // The next leader knows no consumer of the group.
    let old = cluster.leader().await;
    cluster.kill(&[old]);
    let broker = cluster.connect_leader().await;
    let repeated = json_of(&broker, request(RESEND, "0,1")).await;
    assert_eq!(repeated, json!({"count": 1, "remaining": []}));
    for topic in ["t", RETRIES, "%DLQ%g"] {
        assert_eq!(broker.max_offset(topic, 0).await, Ok(2), "{topic}");
    }
    let copy = record_at(&broker, RETRIES, 0).await;
    assert_eq!((copy.reconsume_times, &copy.body), (0, &original.body));
    assert_eq!(copy.property("UNIQ_KEY"), original.property("UNIQ_KEY"));
    assert_eq!(copy.property("RETRY_TOPIC"), Some("t"));
    assert_eq!(waiting(&broker).await, json!([]));
}

#[apply(simulated)]
async fn a_resend_is_refused_unless_the_group_would_receive_the_message() {
    let cluster = Setup::single().start("t", 1).await;
    let broker = cluster.connect_leader().await;
    fail(&broker, "a").await;
    assert_refused(&broker, "no consumer of the group").await;
    join(&broker).await;
    assert_refused(&broker, "do not subscribe").await;
    unregister_consumer(&broker).await;
    subscribe(&broker, "c", "g", "t").await;
    assert_refused(&broker, "Lite pull").await;
    unregister_consumer(&broker).await;
    lock(&broker, "g", "c", &[QueueRef::new("t", 0)])
        .await
        .unwrap();
    assert_refused(&broker, "--out-of-order").await;
    call_ok(&broker, Topic::new(RETRIES, 1).request().with("perm", 2)).await;
    assert_refused(&broker, "cannot be read").await;
    call_ok(
        &broker,
        Frame::request(request::DELETE_SUBSCRIPTIONGROUP).with("groupName", "g"),
    )
    .await;
    assert_refused(&broker, "does not exist").await;
}

async fn unregister_consumer(broker: &Connection) {
    let leave = Frame::request(request::UNREGISTER_CLIENT).with("clientID", "c");
    call_ok(broker, leave.with("consumerGroup", "g")).await;
}

#[apply(simulated)]
async fn a_purge_spares_later_dead_letters_even_in_a_recreated_topic() {
    let mut cluster = Setup::single().start("t", 1).await;
    let broker = cluster.connect_leader().await;
    for key in ["a", "b", "c"] {
        fail(&broker, key).await;
    }
    assert_eq!(json_of(&broker, request(PURGE, "1")).await["count"], 1);
    assert_eq!(json_of(&broker, request(RESEND, "1")).await["count"], 0);
    cluster.restart_all().await;
    let broker = cluster.connect_leader().await;
    assert_eq!(waiting(&broker).await, json!(["a", "c"]));
    broker.delete_topic("%DLQ%g").await.unwrap();
    fail(&broker, "later").await;
    assert_eq!(json_of(&broker, request(PURGE, "0,2")).await["count"], 0);
    assert_eq!(waiting(&broker).await, json!(["later"]));
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_grpc_group_receives_a_resent_message_with_all_of_its_attempts() {
    for is_orderly in [false, true] {
        let mut cluster = grpc::prepare(Setup::single()).await;
        cluster.restart_dead().await;
        cluster.create_topic("t", 1).await;
        let broker = cluster.connect_leader().await;
        let group = json!({"groupName": "g", "retryMaxTimes": 1,
            "consumeMessageOrderly": is_orderly});
        call_ok(
            &broker,
            Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
                .with_body(group.to_string()),
        )
        .await;
        let client = Client::connect(grpc::address(&cluster, 0), "c").await;
        client.send(&grpc::message("t", "m", |_| {})).await;
        let other = client.receive(&grpc::poll("other", "t")).await;
        assert_eq!(client.ack("other", &other[0]).await, Code::Ok);
        for offset in ["0", "1"] {
            for attempt in [1, 2] {
                let message = client.receive(&grpc::poll("g", "t")).await.remove(0);
                let system = grpc::system(&message);
                assert_eq!(message.topic, grpc::named("t"));
                assert_eq!(
                    (&*system.message_id, system.delivery_attempt),
                    ("m", Some(attempt))
                );
                sleep(Duration::from_secs(61)).await;
            }
            // The broker has closed the idle connection.
            let broker = cluster.connect_leader().await;
            let resend = request(RESEND, offset).with("outOfOrder", is_orderly);
            if is_orderly {
                assert_ne!(code_of(&broker, request(RESEND, offset)).await, 0);
            }
            assert_eq!(json_of(&broker, resend).await["count"], 1);
        }
        assert_eq!(client.receive(&grpc::poll("other", "t")).await, []);
        if !is_orderly {
            // The earlier dead letters of the message do not count as this late one.
            let message = client.receive(&grpc::poll("g", "t")).await.remove(0);
            sleep(Duration::from_secs(61)).await;
            assert_eq!(client.dead_letter("g", &message).await.code(), Code::Ok);
            let broker = cluster.connect_leader().await;
            assert_eq!(json_of(&broker, request(LIST, "")).await["waiting"], 1);
        }
    }
}

#[apply(simulated)]
async fn a_forwarded_or_imported_dead_letter_returns_to_the_popped_topic() {
    let mut cluster = grpc::prepare(Setup::single()).await;
    cluster.restart_dead().await;
    cluster.create_topic("t", 1).await;
    let broker = cluster.connect_leader().await;
    let client = Client::connect(grpc::address(&cluster, 0), "c").await;
    let with_origin = |topic, key, origin: &str| {
        Message::new(topic, 0, key, "body").with_property("RETRY_TOPIC", origin)
    };
    put(&broker, &with_origin("t", "forwarded", "earlier")).await;
    let message = client.receive(&grpc::poll("g", "t")).await.remove(0);
    assert_eq!(client.dead_letter("g", &message).await.code(), Code::Ok);
    for (key, origin) in [("v1", "%RETRY%g_t"), ("v2", "%RETRY%g+t")] {
        put(&broker, &with_origin("%DLQ%g", key, origin)).await;
    }
    for (offset, key) in [("0", "forwarded"), ("1", "v1"), ("2", "v2")] {
        assert_eq!(json_of(&broker, request(RESEND, offset)).await["count"], 1);
        let message = client.receive(&grpc::poll("g", "t")).await.remove(0);
        assert_eq!(grpc::system(&message).message_id, key);
    }
}

#[apply(simulated)]
#[ignore]
async fn a_salvage_restores_only_the_dead_letters_whose_end_is_lost() {
    let mut cluster = Setup::single().start("t", 1).await;
    let broker = cluster.connect_leader().await;
    for key in ["purged", "resent", "lost", "waiting"] {
        fail(&broker, key).await;
    }
    join(&broker).await;
    unregister_consumer(&broker).await;
    for (code, offset) in [(PURGE, "0"), (RESEND, "1"), (RESEND, "2")] {
        assert_eq!(json_of(&broker, request(code, offset)).await["count"], 1);
    }
    fail(&broker, "later").await;
    sleep(Duration::from_secs(2)).await;
    cluster.kill(&[0]);
    let old = set_aside(&cluster.store(0));
    flip_message(&old, |copy| &*copy.topic == RETRIES && copy.got.off == 1);
    salvage(&cluster[0].file, &[old]).unwrap();
    cluster.restart_dead().await;
    let broker = cluster.connect_leader().await;
    assert_eq!(waiting(&broker).await, json!(["lost", "waiting", "later"]));
    assert_eq!(broker.consumer_offset("g", RETRIES, 0).await, Ok(Some(0)));
}

#[apply(simulated)]
async fn each_request_needs_rights_on_the_group_and_on_its_dead_letter_topic() {
    let cluster = secured(Setup::default()).await;
    let root = cluster.connect_follower().await;
    // Columns: the user, its actions on the group and on the topic, and the permitted request.
    for (user, on_group, on_topic, permitted) in [
        ("consumer", "Sub", "All", None),
        ("owner", "All", "Pub", None),
        ("viewer", "Get", "All", Some(LIST)),
        ("sender", "Update", "Get", Some(RESEND)),
        ("cleaner", "Update", "Delete", Some(PURGE)),
    ] {
        add_user(&root, user, None).await;
        let entries = [("Group:g", on_group), ("Topic:%DLQ%g", on_topic)].map(
            |(name, action)| json!({"resource": name, "actions": [action], "decision": "Allow"}),
        );
        let body = json!({"policies": [{"entries": entries}]}).to_string();
        let allow =
            Frame::request(request::AUTH_CREATE_ACL).with("subject", format!("User:{user}"));
        call_ok(&root, allow.with_body(body)).await;
        let broker = connect(&identity(user), root.peer()).await;
        for code in [LIST, RESEND, PURGE] {
            let expected = if permitted == Some(code) {
                0
            } else {
                NO_PERMISSION
            };
            assert_eq!(
                code_of(&broker, request(code, "0")).await,
                expected,
                "{user} {code}"
            );
            assert_eq!(code_of(&broker, Frame::request(code)).await, NO_PERMISSION);
        }
    }
}
