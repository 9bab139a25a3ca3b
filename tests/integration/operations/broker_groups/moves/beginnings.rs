//! A new group that starts at the last offset receives every later message of each broker group.

use quorumlog_protocol::codes::request;
use rustix::process::Signal;
use tokio::time::Instant;

use super::fixture::{Site, TOPIC, put_topic};
use super::readers::{restart_new, start, with_old_topic};
use crate::common::clocks;
use crate::common::prelude::*;
use crate::common::test_dir;
use crate::messaging::unread::{LITE_PULL, PUSH, heartbeat, pull_once, stored, update_group};
use crate::security::fixture::TIMEOUT;
use crate::storage::salvage::{salvage, set_aside};

async fn send(site: &Site, key: &str) -> i64 {
    put(&site.new, &Message::new(TOPIC, 0, key, "body")).await
}

pub(super) async fn beginnings(to: &Connection) -> Value {
    let ask = Frame::request(request::QUERY_TOPIC_CONSUME_BY_WHO).with("topic", TOPIC);
    json_of(to, ask.with("readers", true)).await["beginnings"].take()
}

/// Returns the offset at which a Java push consumer starts.
async fn push_start(to: &Connection, group: &str) -> i64 {
    heartbeat(to, group, PUSH).await;
    let query = Frame::request(request::QUERY_CONSUMER_OFFSET).with("consumerGroup", group);
    let query = query.with("topic", TOPIC).with("queueId", 0);
    match to.request(query).await.unwrap().number("offset") {
        Some(offset) => offset,
        None => to.max_offset(TOPIC, 0).await.unwrap(),
    }
}

pub(super) fn pop(group: &str) -> Frame {
    Frame::pop(group, TOPIC, 32, Duration::from_secs(60)).with("initMode", 1)
}

pub(super) fn reset(group: &str) -> Frame {
    let reset = Frame::request(request::INVOKE_BROKER_TO_RESET_OFFSET).with("group", group);
    let reset = reset.with("topic", TOPIC).with("timestamp", 0);
    reset.with("isForce", true)
}

#[apply(simulated)]
async fn a_push_group_that_reaches_a_running_broker_group_late_skips_nothing() {
    let site = with_old_topic().await;
    pull_once(&site.old, "g", PUSH, 0).await;
    let unread = send(&site, "unread").await;
    sleep(Duration::from_secs(20)).await;
    assert_eq!(push_start(&site.new, "g").await, unread);
}

#[apply(simulated)]
async fn a_pop_group_that_reaches_a_running_broker_group_late_skips_nothing() {
    let site = with_old_topic().await;
    for to in [&site.old, &site.new] {
        update_group(to, "g", json!({})).await;
    }
    site.old.request(pop("g")).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    for key in ["a", "b", "c"] {
        send(&site, key).await;
    }
    sleep(Duration::from_secs(20)).await;
    let popped = site.new.request(pop("g")).await.unwrap().popped("g");
    assert_eq!(popped.unwrap().len(), 3);
}

#[apply(simulated)]
async fn a_new_group_without_a_beginning_keeps_its_own_choice() {
    let site = with_old_topic().await;
    pull_once(&site.old, "g", LITE_PULL, 0).await;
    site.old.commit_offset("g", TOPIC, 0, 0).await.unwrap();
    assert_eq!(push_start(&site.new, "g").await, 2);
}

#[apply(simulated)]
async fn the_queries_of_a_new_group_wait_only_once_for_a_silent_broker_group() {
    let mut site = with_old_topic().await;
    done(site.groups.get_mut()[0][0].signal(Signal::STOP));
    let began = Instant::now();
    for _ in 0..8 {
        assert_eq!(push_start(&site.new, "g").await, 2);
    }
    assert!(began.elapsed() < Duration::from_secs(3));
}

#[apply(simulated)]
async fn a_step_forward_of_the_asking_clock_skips_nothing() {
    let mut site = with_old_topic().await;
    let dir = test_dir();
    let clock = [clocks::clock(&dir.path().join("clock"), 0)];
    clock[0].apply(&mut site.groups.get_mut()[1][0].launch);
    sleep(Duration::from_secs(1)).await;
    pull_once(&site.old, "g", PUSH, 0).await;
    let unread = send(&site, "unread").await;
    clocks::set(&clock, 30_000);
    restart_new(&mut site).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(stored(&site.new, "g", 0).await, Some(unread));
}

#[apply(simulated)]
async fn a_step_back_during_an_outage_of_the_answering_group_skips_nothing() {
    let mut site = with_old_topic().await;
    let dir = test_dir();
    let clock = [clocks::clock(&dir.path().join("clock"), 0)];
    clock[0].apply(&mut site.groups.get_mut()[0][0].launch);
    sleep(Duration::from_secs(1)).await;
    pull_once(&site.old, "g", PUSH, 0).await;
    let unread = send(&site, "unread").await;
    let [old, new] = site.groups.get_mut();
    old.kill(0);
    new.kill(0);
    sleep(Duration::from_secs(40)).await;
    clocks::set(&clock, -30_000);
    done(old.start(0));
    done(old.wait_in_sync(TIMEOUT).await);
    restart_new(&mut site).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(stored(&site.new, "g", 0).await, Some(unread));
}

#[apply(simulated)]
async fn a_constant_difference_of_the_clocks_neither_replays_nor_skips() {
    for ahead_ms in [-30_000, 30_000] {
        let mut site = with_old_topic().await;
        let dir = test_dir();
        let clock = clocks::clock(&dir.path().join("clock"), ahead_ms);
        let old = &mut site.groups.get_mut()[0];
        clock.apply(&mut old[0].launch);
        old.kill(0);
        done(old.start(0));
        done(old.wait_in_sync(TIMEOUT).await);
        let address = old[0].address;
        sleep(Duration::from_secs(45)).await;
        site.old = Connection::open(address, TIMEOUT).await.unwrap();
        send(&site, "older").await;
        sleep(Duration::from_secs(1)).await;
        pull_once(&site.old, "g", PUSH, 0).await;
        let unread = send(&site, "unread").await;
        assert_eq!(push_start(&site.new, "g").await, unread, "{ahead_ms}");
    }
}

#[apply(simulated)]
async fn a_record_that_a_leader_of_1_3_0_would_leave_is_invalid() {
    let cluster = Setup::single().start(TOPIC, 1).await;
    let (to, naming) = (
        cluster.connect(0).await,
        cluster.connect_name_server(0).await,
    );
    let entry = |code| {
        let entry = Frame::request(code).with("namespace", "QUORUMLOG_READER_BEGINNINGS");
        entry.with("key", format!("{TOPIC}@g"))
    };
    pull_once(&to, "g", PUSH, 0).await;
    assert!(beginnings(&to).await["g"].is_object());
    let record = call_ok(&naming, entry(request::GET_KV_CONFIG)).await;
    let delete = Frame::request(request::DELETE_SUBSCRIPTIONGROUP).with("groupName", "g");
    call_ok(&to, delete.with("cleanOffset", true)).await;
    update_group(&to, "g", json!({})).await;
    to.request(pop("g").with("initMode", 0)).await.unwrap();
    let value = &record.ext["value"];
    call_ok(&naming, entry(request::PUT_KV_CONFIG).with("value", value)).await;
    assert_eq!(beginnings(&to).await["g"], Value::Null);
}

#[apply(simulated)]
async fn other_deletions_keep_a_beginning_through_restarts_and_revive_no_other() {
    let setup = Setup::single().with("mappedFileSizeCommitLog", "1048576");
    let mut cluster = setup.start(TOPIC, 1).await;
    let mut to = cluster.connect(0).await;
    for group in ["kept", "reset"] {
        pull_once(&to, group, PUSH, 0).await;
    }
    call_ok(&to, reset("reset")).await;
    let groups = async |to: &Connection| {
        let mut all = beginnings(to).await.as_object().unwrap().clone();
        all.retain(|_, beginning| beginning.is_object());
        Vec::from_iter(all.keys().cloned())
    };
    for _ in 0..2 {
        for number in 0..100 {
            let name = format!("other-{number}");
            update_group(&to, &name, json!({})).await;
            let delete = Frame::request(request::DELETE_SUBSCRIPTIONGROUP);
            call_ok(&to, delete.with("groupName", name)).await;
        }
        assert_eq!(groups(&to).await, ["kept"]);
        sleep(Duration::from_secs(2)).await;
        // The node starts from a checkpoint behind the deletions.
        for _ in 0..20 {
            put(&to, &Message::new(TOPIC, 0, "key", vec![0; 200_000])).await;
        }
        sleep(Duration::from_secs(2)).await;
        cluster.restart_all().await;
        to = cluster.connect(0).await;
        assert_eq!(groups(&to).await, ["kept"]);
    }
}

#[apply(simulated)]
async fn a_salvage_drops_the_beginnings() {
    let mut cluster = Setup::single().start(TOPIC, 1).await;
    let to = cluster.connect(0).await;
    pull_once(&to, "g", PUSH, 0).await;
    assert!(beginnings(&to).await["g"].is_object());
    sleep(Duration::from_secs(2)).await;
    cluster.kill(&[0]);
    salvage(&cluster[0].file, &[set_aside(&cluster.store(0))]).unwrap();
    cluster.restart_dead().await;
    let to = cluster.connect(0).await;
    assert_eq!(stored(&to, "g", 0).await, Some(0));
    assert_eq!(beginnings(&to).await["g"], Value::Null);
}

/// Returns a site whose new group has three nodes, and the index of their leader.
async fn with_three_nodes() -> (Site, usize) {
    let mut site = start(3, &[("accessMessageInMemoryMaxRatio", "0")]).await;
    call_ok(&site.new, put_topic(TOPIC)).await;
    sleep(Duration::from_secs(3)).await;
    let leader = done(site.groups.get_mut()[1].wait_in_sync(TIMEOUT).await);
    (site, leader)
}

async fn connect(site: &mut Site, at: usize) -> Connection {
    let address = site.groups.get_mut()[1][at % 3].address;
    Connection::open(address, TIMEOUT).await.unwrap()
}

#[apply(simulated)]
async fn a_beginning_outlasts_a_change_of_the_leader() {
    let (mut site, leader) = with_three_nodes().await;
    let to = connect(&mut site, leader).await;
    pull_once(&to, "push", PUSH, 0).await;
    let follower = connect(&mut site, leader + 1).await;
    update_group(&follower, "pop", json!({})).await;
    follower.request(pop("pop")).await.unwrap();
    site.groups.get_mut()[1].kill(leader);
    sleep(Duration::from_secs(10)).await;
    let beginnings = beginnings(&follower).await;
    for group in ["push", "pop"] {
        let age_ms = beginnings[group]["ageMs"].as_u64().unwrap_or(0);
        assert!((10_000..14_000).contains(&age_ms), "{beginnings}");
    }
}

#[apply(simulated)]
async fn a_push_group_behind_a_group_address_has_a_beginning() {
    let setup = Setup::of(3).with_all(&[("brokerGroupAddress", "127.0.0.1:10911")]);
    let cluster = setup.start(TOPIC, 1).await;
    let leader = cluster.leader().await;
    let follower = cluster.connect((leader + 1) % 3).await;
    let mut offsets = Vec::new();
    for _ in 0..3 {
        pull_once(&follower, "g", PUSH, 0).await;
        offsets.push(stored(&follower, "g", 0).await);
    }
    let end = put(&follower, &Message::new(TOPIC, 0, "read", "body")).await + 1;
    follower.commit_offset("g", TOPIC, 0, end).await.unwrap();
    let beginnings = beginnings(&follower).await;
    assert!(
        beginnings["g"].is_object(),
        "{beginnings}, after the pulls {offsets:?}"
    );
}

#[apply(simulated)]
async fn a_reset_beside_the_first_offset_leaves_no_beginning() {
    let (mut site, leader) = with_three_nodes().await;
    let to = connect(&mut site, leader).await;
    let admin = connect(&mut site, leader).await;
    update_group(&to, "g", json!({})).await;
    heartbeat(&to, "g", PUSH).await;
    let new = &site.groups.get_mut()[1];
    let signal = |signal| (1..3).for_each(|at| done(new[(leader + at) % 3].signal(signal)));
    signal(Signal::STOP);
    let first = async { to.commit_offset("g", TOPIC, 0, 0).await.unwrap() };
    let reset = async {
        sleep(Duration::from_millis(20)).await;
        call_ok(&admin, reset("g")).await;
    };
    let resume = async {
        sleep(Duration::from_millis(60)).await;
        signal(Signal::CONT);
    };
    tokio::join!(first, reset, resume);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(beginnings(&to).await["g"], Value::Null);
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_group_that_comes_minutes_late_skips_nothing_with_the_default_retention() {
    let mut site = Site::start_with(1, &[("accessMessageInMemoryMaxRatio", "0")]).await;
    site.create_topic("").await;
    call_ok(&site.new, put_topic(TOPIC)).await;
    send(&site, "history").await;
    sleep(Duration::from_secs(30)).await;
    pull_once(&site.old, "g", PUSH, 0).await;
    let unread = send(&site, "unread").await;
    sleep(Duration::from_mins(10)).await;
    let to = connect(&mut site, 0).await;
    assert_eq!(push_start(&to, "g").await, unread);
}

#[apply(simulated)]
async fn many_starts_at_the_first_message_do_not_displace_a_start_by_time() {
    let mut site = with_old_topic().await;
    sleep(Duration::from_secs(1)).await;
    for number in 0..40 {
        site.create_group(&format!("a{number}"), json!({})).await;
    }
    pull_once(&site.old, "timed", PUSH, 0).await;
    let unread = send(&site, "unread").await;
    restart_new(&mut site).await;
    assert_eq!(push_start(&site.new, "timed").await, unread);
}

#[apply(simulated)]
async fn a_recreated_topic_has_no_old_beginning() {
    let site = with_old_topic().await;
    pull_once(&site.old, "g", PUSH, 0).await;
    let delete = Frame::request(request::DELETE_TOPIC_IN_BROKER).with("topic", TOPIC);
    call_ok(&site.old, delete).await;
    sleep(Duration::from_secs(10)).await;
    site.create_topic("").await;
    pull_once(&site.old, "g", LITE_PULL, 0).await;
    site.old.commit_offset("g", TOPIC, 0, 0).await.unwrap();
    assert_eq!(beginnings(&site.old).await["g"], Value::Null);
}
