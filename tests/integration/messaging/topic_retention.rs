//! The retention of single topics, at format level 2.

use quorumlog_protocol::codes::request;

use super::retention::{KEYS, displace};
use super::unread::{EXPIRED, stored, turn_over, update_group, warnings};
use crate::common::prelude::*;

async fn finalize(to: &Connection) {
    let request = Frame::request(request::FINALIZE_UPGRADE).with("level", 2);
    until_ok("level 2", async || to.call(request.clone()).await).await;
}

fn limited(topic: &str, attributes: &str) -> Frame {
    Topic::new(topic, 1)
        .request()
        .with("attributes", attributes)
}

fn of_topic(code: i32) -> Frame {
    Frame::request(code).with("topic", "t").with("group", "g")
}

async fn become_reader(to: &Connection) {
    update_group(to, "g", json!({})).await;
    to.commit_offset("g", "t", 0, 0).await.unwrap();
}

async fn first(to: &Connection, topic: &str) -> i64 {
    min_offset(to, topic, 0).await.unwrap()
}

async fn refusal(to: &Connection, request: Frame) -> String {
    let reply = to.request(request).await.unwrap();
    assert_ne!(reply.code, 0);
    reply.remark_text().to_string()
}

#[apply(simulated)]
async fn a_limit_that_cannot_work_is_refused() {
    let cluster = Setup::single().start("t", 1).await;
    let to = cluster.connect_leader().await;
    become_reader(&to).await;
    for request in [
        limited("t", "+reserve.time=1"),
        limited("t", "+reserve.bytes=1048576"),
        limited("t", "+reserve.unread=false"),
        of_topic(request::PURGE_TOPIC),
        of_topic(request::DELETE_OFFSETS),
    ] {
        let remark = refusal(&to, request).await;
        assert!(remark.contains("upgrade finalize"), "{remark}");
    }
    finalize(&to).await;
    for (request, expected) in [
        (limited("t", "+reserve.time=73"), "72 hours"),
        (limited("t", "+reserve.time=0"), "number of hours"),
        (limited("t", "+reserve.bytes=1G"), "number of bytes"),
        (limited("%DLQ%g", "+reserve.time=1"), "dead letters"),
        (
            of_topic(request::PURGE_TOPIC).with("topic", "SCHEDULE_TOPIC_XXXX"),
            "system topic",
        ),
    ] {
        let remark = refusal(&to, request).await;
        assert!(remark.contains(expected), "{remark}");
    }
}

#[apply(simulated)]
async fn a_size_limit_frees_the_log_behind_a_stopped_reader_through_a_leader_kill() {
    let setup = Setup::default().with("mappedFileSizeCommitLog", "1048576");
    let mut cluster = setup.start("t", 1).await;
    let to = cluster.connect_follower().await;
    finalize(&to).await;
    call_ok(&to, limited("t", "+reserve.bytes=1048576")).await;
    become_reader(&to).await;
    for round in 1..=2 {
        let to = cluster.connect_leader().await;
        for number in 0..10 {
            let key = format!("{round}-{number}");
            put(&to, &Message::new("t", 0, &key, vec![7; 300_000])).await;
        }
        let kept = 10 * round - 3;
        until("an expiry", async || first(&to, "t").await == kept).await;
        cluster.kill(&[cluster.leader().await]);
        cluster.leader().await;
        cluster.restart_dead().await;
    }
    let to = cluster.connect_leader().await;
    assert_eq!(stored(&to, "g", 0).await, Some(17));
    let found = async |key| to.query_messages("t", key).await.unwrap().len();
    assert_eq!((found("2-6").await, found("2-7").await), (0, 1));
    until("the segments are deleted", async || {
        let group = group_report_of(&to).await;
        group
            .reports()
            .all(|node| node.log.first_position > 3 << 20)
    })
    .await;
    let warnings = warnings(&to).await;
    assert!(warnings.contains("deleted unread"), "{warnings}");
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_topic_expires_after_its_own_hour() {
    let cluster = Setup::single().start("t", 1).await;
    let to = cluster.connect_leader().await;
    finalize(&to).await;
    call_ok(&to, limited("short", "+reserve.time=1")).await;
    for topic in ["t", "short"] {
        put(&to, &Message::new(topic, 0, "key", "body")).await;
    }
    for (minutes, expected) in [(59, 0), (3, 1)] {
        sleep(Duration::from_mins(minutes)).await;
        let to = cluster.connect_leader().await;
        let firsts = (first(&to, "t").await, first(&to, "short").await);
        assert_eq!(firsts, (0, expected));
    }
}

#[apply(simulated)]
async fn a_reader_holds_only_its_own_topic_until_its_offsets_are_deleted() {
    let cluster = Setup::single().with_all(&EXPIRED).start("t", 1).await;
    let to = cluster.connect_leader().await;
    become_reader(&to).await;
    put(&to, &Message::new("t", 0, "key", "body")).await;
    turn_over(&to).await;
    assert_eq!(first(&to, "bulk").await, 0);
    finalize(&to).await;
    turn_over(&to).await;
    assert_eq!(first(&to, "t").await, 0);
    assert!(first(&to, "bulk").await > 10);
    call_ok(&to, of_topic(request::DELETE_OFFSETS)).await;
    until("an expiry", async || first(&to, "t").await == 1).await;
    assert_eq!(stored(&to, "g", 0).await, None);
}

#[apply(simulated)]
async fn a_limit_of_the_log_keeps_pending_and_popped_messages() {
    let cluster = Setup::single().with_all(&KEYS).start("t", 1).await;
    let to = cluster.connect_leader().await;
    finalize(&to).await;
    put(&to, &Message::new("t", 0, "popped", "body")).await;
    let timer = Message::new("t", 0, "timer", "body").with_property("TIMER_DELAY_SEC", "30");
    call_ok(&to, send_request(&timer)).await;
    let pop = async || {
        let pop = Frame::pop("g", "t", 32, Duration::from_secs(600)).with("initMode", 0);
        let popped = to.request(pop).await.unwrap().popped("g");
        let keys = popped.iter().flatten().filter_map(|one| one.record.key());
        keys.map(String::from).collect::<Vec<_>>()
    };
    assert_eq!(pop().await, ["popped"]);
    displace(&to).await;
    assert_eq!(first(&to, "t").await, 1);
    assert_eq!(pop().await, ["popped"]);
    sleep(Duration::from_secs(31)).await;
    assert_eq!(pop().await, ["timer"]);
}
