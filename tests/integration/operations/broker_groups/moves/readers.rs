//! A topic that gains a broker group without a move keeps its readers.

use quorumlog_protocol::codes::request;

use super::beginnings::{beginnings, pop, reset};
use super::fixture::{NEW, OLD, Site, TOPIC, put_topic};
use crate::common::prelude::*;
use crate::messaging::unread::{
    EXPIRED, LITE_PULL, PUSH, pull_once, stored, turn_over, update_group, warnings,
};
use crate::security::fixture::TIMEOUT;

/// Waits, and keeps the connections from being closed as idle.
async fn wait_minutes(site: &Site, minutes: u32) {
    for _ in 0..minutes {
        for to in [&site.old, &site.new, &site.naming] {
            _ = tokio::time::timeout(Duration::from_secs(1), to.route(TOPIC)).await;
        }
        sleep(Duration::from_secs(60)).await;
    }
}

pub(super) async fn start(nodes: usize, more: &[(&str, &str)]) -> Site {
    let keys = [&EXPIRED[..], more].concat();
    let site = Site::start_with(nodes, &keys).await;
    site.create_topic("").await;
    site
}

async fn groups_in_new(site: &Site) -> Value {
    let readers = Frame::request(request::QUERY_TOPIC_CONSUME_BY_WHO).with("topic", TOPIC);
    json_of(&site.new, readers).await["groupList"].take()
}

async fn assert_waits(site: &Site, advice: &str) {
    turn_over(&site.new).await;
    call_ok(&site.new, Frame::request(request::DELETE_EXPIRED_COMMITLOG)).await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(min_offset(&site.new, TOPIC, 0).await, Ok(0), "{advice}");
    let warnings = warnings(&site.new).await;
    assert!(warnings.contains(advice), "{warnings}");
}

/// Stops the old broker group, and removes the name server's record of it.
async fn stop_without_trace(site: &mut Site) {
    done(site.groups.get_mut()[0].stop(0).await);
    sleep(Duration::from_secs(1)).await;
    let forget = Frame::request(request::UNREGISTER_BROKER)
        .with("clusterName", "")
        .with("brokerName", OLD)
        .with("brokerAddr", "");
    call_ok(&site.naming, forget).await;
}

async fn set(site: &Site, change: &str) {
    let update = Frame::request(request::UPDATE_BROKER_CONFIG).with_body(change.to_string());
    call_ok(&site.new, update).await;
}

#[apply(simulated)]
async fn a_topic_that_mqadmin_adds_to_another_group_keeps_its_messages_for_a_stopped_reader() {
    let site = Site::start_with(1, &EXPIRED).await;
    site.create_topic("").await;
    site.create_group("stopped", json!({})).await;
    site.create_group("released", json!({"attributes": {"+release.unread": "*"}}))
        .await;
    call_ok(&site.new, put_topic(TOPIC)).await;
    site.send(NEW).await;
    sleep(Duration::from_secs(2)).await;
    turn_over(&site.new).await;
    assert_eq!(min_offset(&site.new, TOPIC, 0).await, Ok(0));
    let readers = Frame::request(request::QUERY_TOPIC_CONSUME_BY_WHO).with("topic", TOPIC);
    assert_eq!(
        json_of(&site.new, readers).await["groupList"],
        json!(["stopped"])
    );
}

#[apply(simulated)]
async fn a_reader_that_the_creation_of_a_topic_misses_is_found_before_the_first_trim() {
    for cause in [
        "no write queue",
        "a restart",
        "a stopped group",
        "a later reader",
    ] {
        let mut site = start(1, &[]).await;
        if cause != "a later reader" {
            site.create_group("stopped", json!({})).await;
        }
        let [old, new] = site.groups.get_mut();
        if cause == "a stopped group" {
            done(old.stop(0).await);
        }
        let queues = u8::from(cause != "no write queue");
        call_ok(&site.new, put_topic(TOPIC).with("writeQueueNums", queues)).await;
        match cause {
            "a restart" => new.kill(0),
            _ => sleep(Duration::from_secs(3)).await,
        }
        for (group, stopped) in [(&mut *old, "a stopped group"), (&mut *new, "a restart")] {
            if cause == stopped {
                done(group.start(0));
                done(group.wait_in_sync(TIMEOUT).await);
            }
        }
        site.new = Connection::open(new[0].address, TIMEOUT).await.unwrap();
        call_ok(&site.new, put_topic(TOPIC)).await;
        site.send(NEW).await;
        sleep(Duration::from_secs(2)).await;
        if cause == "no write queue" {
            let readers = Frame::request(request::QUERY_TOPIC_CONSUME_BY_WHO).with("topic", TOPIC);
            assert_eq!(
                json_of(&site.new, readers).await["groupList"],
                json!(["stopped"])
            );
        }
        if cause == "a later reader" {
            site.create_group("stopped", json!({})).await;
        }
        turn_over(&site.new).await;
        let first = min_offset(&site.new, TOPIC, 0).await;
        assert_eq!(first, Ok(0), "a deleted message after {cause}");
    }
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_broker_group_that_no_name_server_remembers_names_its_readers_when_it_returns() {
    for meanwhile in ["nothing", "a restart", "a trim", "a trim and a restart"] {
        let mut site = start(1, &[]).await;
        site.create_group("stopped", json!({})).await;
        stop_without_trace(&mut site).await;
        call_ok(&site.new, put_topic(TOPIC)).await;
        sleep(Duration::from_secs(3)).await;
        let first = i64::from(meanwhile.starts_with("a trim"));
        if first > 0 {
            put(&site.new, &Message::new(TOPIC, 0, "trimmed", "body")).await;
            turn_over(&site.new).await;
        }
        if meanwhile.ends_with("a restart") {
            let new = &mut site.groups.get_mut()[1];
            new.kill(0);
            done(new.start(0));
            done(new.wait_in_sync(TIMEOUT).await);
            site.new = Connection::open(new[0].address, TIMEOUT).await.unwrap();
        }
        done(site.groups.get_mut()[0].start(0));
        wait_minutes(&site, 2).await;
        stop_without_trace(&mut site).await;
        put(&site.new, &Message::new(TOPIC, 0, "key", "body")).await;
        turn_over(&site.new).await;
        let retained = min_offset(&site.new, TOPIC, 0).await;
        assert_eq!(retained, Ok(first), "after {meanwhile}");
        assert_eq!(stored(&site.new, "stopped", 0).await, Some(first));
    }
}

#[apply(simulated)]
async fn a_pull_consumer_that_commits_only_in_another_broker_group_holds_from_its_pull_on() {
    let site = start(1, &[("accessMessageInMemoryMaxRatio", "0")]).await;
    call_ok(&site.new, put_topic(TOPIC)).await;
    site.send(NEW).await;
    sleep(Duration::from_secs(3)).await;
    for group in ["commits", "never-commits"] {
        pull_once(&site.new, group, LITE_PULL, 0).await;
    }
    site.send(NEW).await;
    // A long poll lasts for 20 s.
    sleep(Duration::from_secs(20)).await;
    site.create_group("commits", json!({})).await;
    sleep(Duration::from_secs(15)).await;
    assert_eq!(stored(&site.new, "commits", 0).await, Some(1));
    assert_eq!(stored(&site.new, "never-commits", 0).await, None);
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_group_that_has_read_only_another_broker_group_skips_nothing_here() {
    let site = start(1, &[("accessMessageInMemoryMaxRatio", "0")]).await;
    call_ok(&site.new, put_topic(TOPIC)).await;
    site.send(NEW).await;
    wait_minutes(&site, 6).await;
    site.send(OLD).await;
    site.create_group("g", json!({})).await;
    site.old.commit_offset("g", TOPIC, 0, 1).await.unwrap();
    turn_over(&site.new).await;
    assert_eq!(stored(&site.new, "g", 0).await, Some(0));
    assert_eq!(min_offset(&site.new, TOPIC, 0).await, Ok(0));
}

#[apply(simulated)]
async fn an_offset_in_one_new_queue_does_not_hide_the_others() {
    let site = start(1, &[]).await;
    site.create_group("g", json!({})).await;
    call_ok(&site.new, put_topic(TOPIC).with("readQueueNums", 2)).await;
    update_group(&site.new, "g", json!({})).await;
    site.new.commit_offset("g", TOPIC, 0, 0).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(stored(&site.new, "g", 1).await, Some(0));
}

#[apply(simulated)]
async fn a_reader_that_may_not_be_created_holds_the_log_until_it_exists() {
    let site = start(1, &[("autoCreateSubscriptionGroup", "false")]).await;
    site.create_group("stopped", json!({})).await;
    call_ok(&site.new, put_topic(TOPIC)).await;
    site.send(NEW).await;
    assert_waits(&site, "create that group here").await;
    update_group(&site.new, "stopped", json!({})).await;
    sleep(Duration::from_secs(3)).await;
    assert_waits(&site, "group release stopped").await;
    assert!(!warnings(&site.new).await.contains("no message expires"));
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_silent_name_server_holds_the_log_until_the_operator_gives_up_the_readers() {
    let mut site = start(1, &[]).await;
    call_ok(&site.new, put_topic(TOPIC)).await;
    site.send(NEW).await;
    site.groups.get_mut()[0].kill_name_server();
    for minutes in [0, 3] {
        wait_minutes(&site, minutes).await;
        assert_waits(&site, "add unknown-readers to disposableGroups").await;
    }
    set(&site, "disposableGroups=unknown-readers").await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(min_offset(&site.new, TOPIC, 0).await, Ok(1));
}

#[apply(simulated)]
async fn a_lost_broker_group_names_its_readers_when_it_returns() {
    for cause in ["expiry", "a size limit", "a new leader"] {
        let limit = [("fileReservedBytes", "1048576")];
        let keys = &limit[..usize::from(cause == "a size limit")];
        let mut site = start(if cause == "a new leader" { 3 } else { 1 }, keys).await;
        site.create_group("stopped", json!({})).await;
        site.groups.get_mut()[0].kill(0);
        sleep(Duration::from_secs(1)).await;
        call_ok(&site.new, put_topic(TOPIC)).await;
        let message = Message::new(TOPIC, 0, "first", "body");
        put(&site.new, &message).await;
        match cause {
            "expiry" => assert_waits(&site, "broker-group forget").await,
            "a size limit" => {
                turn_over(&site.new).await;
                assert_eq!(min_offset(&site.new, TOPIC, 0).await, Ok(1));
            }
            _ => {
                sleep(Duration::from_secs(3)).await;
                let route = site.naming.route(TOPIC).await.unwrap();
                let new = &mut site.groups.get_mut()[1];
                let leads = |at: &usize| {
                    new[*at].address.to_string() == route.broker_datas[0].broker_addrs[&0]
                };
                let leader = (0..3).find(leads).unwrap();
                new.kill(leader);
                let other = new[(leader + 1) % 3].address;
                site.new = Connection::open(other, TIMEOUT).await.unwrap();
            }
        }
        done(site.groups.get_mut()[0].start(0));
        sleep(Duration::from_secs(8)).await;
        assert_eq!(groups_in_new(&site).await, json!(["stopped"]), "{cause}");
    }
}

/// Returns a site whose new group has trimmed the topic, and has one retained message.
pub(super) async fn with_old_topic() -> Site {
    let site = start(1, &[("accessMessageInMemoryMaxRatio", "0")]).await;
    call_ok(&site.new, put_topic(TOPIC)).await;
    put(&site.new, &Message::new(TOPIC, 0, "trimmed", "body")).await;
    sleep(Duration::from_secs(3)).await;
    turn_over(&site.new).await;
    put(&site.new, &Message::new(TOPIC, 0, "history", "body")).await;
    assert_eq!(min_offset(&site.new, TOPIC, 0).await, Ok(1));
    site
}

pub(super) async fn restart_new(site: &mut Site) {
    let new = &mut site.groups.get_mut()[1];
    new.kill(0);
    done(new.start(0));
    done(new.wait_in_sync(TIMEOUT).await);
    site.new = Connection::open(new[0].address, TIMEOUT).await.unwrap();
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_later_reader_of_another_group_holds_an_old_topic() {
    let site = with_old_topic().await;
    site.create_group("g", json!({})).await;
    wait_minutes(&site, 5).await;
    let unread = put(&site.new, &Message::new(TOPIC, 0, "unread", "body")).await;
    wait_minutes(&site, 5).await;
    turn_over(&site.new).await;
    let first = min_offset(&site.new, TOPIC, 0).await.unwrap();
    assert!(first <= unread, "deleted: {}", warnings(&site.new).await);
}

#[apply(simulated)]
async fn a_running_pull_consumer_keeps_its_start_when_the_leader_asks() {
    let mut site = with_old_topic().await;
    restart_new(&mut site).await;
    pull_once(&site.new, "g", LITE_PULL, 0).await;
    site.create_group("g", json!({})).await;
    // The leader asks again when the other broker group leaves the route, and when it returns.
    stop_without_trace(&mut site).await;
    sleep(Duration::from_secs(2)).await;
    done(site.groups.get_mut()[0].start(0));
    sleep(Duration::from_secs(25)).await;
    assert_eq!(stored(&site.new, "g", 0).await, Some(2));
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_group_keeps_its_choice_of_queues_in_a_young_topic() {
    let site = start(1, &[]).await;
    let topic = put_topic(TOPIC).with("readQueueNums", 2);
    call_ok(&site.new, topic.with("writeQueueNums", 2)).await;
    wait_minutes(&site, 2).await;
    site.create_group("g", json!({})).await;
    update_group(&site.new, "g", json!({})).await;
    site.send(NEW).await;
    site.new.commit_offset("g", TOPIC, 0, 1).await.unwrap();
    put(&site.new, &Message::new(TOPIC, 1, "other", "body")).await;
    turn_over(&site.new).await;
    let warnings = warnings(&site.new).await;
    assert_eq!(stored(&site.new, "g", 1).await, None, "{warnings}");
}

#[apply(simulated)]
async fn a_broker_group_that_returns_asks_before_the_consumers_find_it() {
    let mut site = with_old_topic().await;
    site.create_group("g", json!({})).await;
    restart_new(&mut site).await;
    let query = Frame::request(request::QUERY_CONSUMER_OFFSET).with("consumerGroup", "g");
    let start = site
        .new
        .request(query.with("topic", TOPIC).with("queueId", 0));
    assert_eq!(start.await.unwrap().number("offset"), Some(1));
}

#[apply(simulated)]
async fn a_new_group_that_could_not_reach_a_broker_group_starts_there_at_its_own_time() {
    let mut site = with_old_topic().await;
    sleep(Duration::from_secs(1)).await;
    for group in ["push", "reset"] {
        pull_once(&site.old, group, PUSH, 0).await;
    }
    for (group, starts_at_first) in [("pop", 0), ("pop-from-first", 1)] {
        let pop = Frame::pop(group, TOPIC, 1, Duration::from_secs(60));
        update_group(&site.old, group, json!({})).await;
        let pop = pop.with("initMode", 1 - starts_at_first);
        site.old.request(pop).await.unwrap();
    }
    pull_once(&site.old, "lite", LITE_PULL, 0).await;
    site.old.commit_offset("lite", TOPIC, 0, 0).await.unwrap();
    call_ok(&site.old, reset("reset")).await;
    let unread = put(&site.new, &Message::new(TOPIC, 0, "unread", "body")).await;
    put(&site.new, &Message::new(TOPIC, 0, "last", "body")).await;
    restart_new(&mut site).await;
    let popped = site.new.request(pop("pop")).await.unwrap().popped("pop");
    assert_eq!(popped.unwrap().len(), 2);
    sleep(Duration::from_secs(2)).await;
    // A third broker group would get the same time from this one.
    let ages = beginnings(&site.new).await;
    assert!(ages["push"]["ageMs"].as_u64() > Some(3000), "{ages}");
    for (group, start) in [
        ("lite", unread - 1),
        ("push", unread),
        ("pop-from-first", unread - 1),
        ("reset", unread - 1),
    ] {
        assert_eq!(stored(&site.new, group, 0).await, Some(start), "{group}");
    }
}

#[apply(simulated)]
async fn the_beginning_of_a_group_outlasts_its_leader_but_not_its_deletion() {
    let mut site = with_old_topic().await;
    sleep(Duration::from_secs(1)).await;
    call_ok(&site.old, put_topic("other")).await;
    for group in ["push", "reset-elsewhere", "deleted"] {
        pull_once(&site.old, group, PUSH, 0).await;
    }
    update_group(&site.old, "pop", json!({})).await;
    site.old.request(pop("pop")).await.unwrap();
    call_ok(&site.old, reset("reset-elsewhere").with("topic", "other")).await;
    sleep(Duration::from_secs(2)).await;
    let delete = Frame::request(request::DELETE_SUBSCRIPTIONGROUP).with("groupName", "deleted");
    call_ok(&site.old, delete.with("cleanOffset", true)).await;
    update_group(&site.old, "deleted", json!({})).await;
    let pop = Frame::pop("deleted", TOPIC, 1, Duration::from_secs(60)).with("initMode", 0);
    site.old.request(pop).await.unwrap();
    let unread = put(&site.new, &Message::new(TOPIC, 0, "unread", "body")).await;
    let [old, new] = site.groups.get_mut();
    new.kill(0);
    old.kill(0);
    sleep(Duration::from_secs(10)).await;
    done(old.start(0));
    done(old.wait_in_sync(TIMEOUT).await);
    done(new.start(0));
    done(new.wait_in_sync(TIMEOUT).await);
    site.new = Connection::open(new[0].address, TIMEOUT).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    for (group, start) in [
        ("push", unread),
        ("pop", unread),
        ("reset-elsewhere", unread),
        ("deleted", unread - 1),
    ] {
        assert_eq!(stored(&site.new, group, 0).await, Some(start), "{group}");
    }
}

#[apply(simulated)]
async fn a_start_that_a_reset_has_overtaken_is_written_again() {
    let mut site = with_old_topic().await;
    sleep(Duration::from_secs(1)).await;
    // The start of the first group is a reset, and has the name of the topic.
    site.create_group(TOPIC, json!({})).await;
    pull_once(&site.old, "timed", PUSH, 0).await;
    let unread = put(&site.new, &Message::new(TOPIC, 0, "unread", "body")).await;
    restart_new(&mut site).await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(stored(&site.new, TOPIC, 0).await, Some(unread - 1));
    assert_eq!(stored(&site.new, "timed", 0).await, Some(unread));
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_read_only_topic_gains_no_reader() {
    let mut site = with_old_topic().await;
    call_ok(&site.new, put_topic(TOPIC).with("perm", 4)).await;
    site.create_group("g", json!({})).await;
    restart_new(&mut site).await;
    wait_minutes(&site, 2).await;
    assert_eq!(stored(&site.new, "g", 0).await, None);
}

#[apply(simulated)]
async fn a_first_commit_keeps_the_known_starts_of_the_other_queues() {
    let site = start(1, &[("accessMessageInMemoryMaxRatio", "0")]).await;
    let topic = put_topic(TOPIC).with("readQueueNums", 2);
    call_ok(&site.new, topic.with("writeQueueNums", 2)).await;
    let mut starts = Vec::new();
    for (group, commits_here) in [("there", false), ("here", true)] {
        for queue in 0..2 {
            put(&site.new, &Message::new(TOPIC, queue, group, "body")).await;
        }
        sleep(Duration::from_secs(3)).await;
        for queue in 0..2 {
            pull_once(&site.new, group, LITE_PULL, queue).await;
        }
        let key = format!("{group}-unread");
        let unread = put(&site.new, &Message::new(TOPIC, 1, &key, "body")).await;
        site.create_group(group, json!({})).await;
        if commits_here {
            let end = put(&site.new, &Message::new(TOPIC, 0, &key, "body")).await + 1;
            site.new.commit_offset(group, TOPIC, 0, end).await.unwrap();
        }
        sleep(Duration::from_secs(15)).await;
        starts.push(stored(&site.new, group, 1).await.map(|it| it - unread));
    }
    assert_eq!(starts, [Some(0); 2], "skipped messages");
}
