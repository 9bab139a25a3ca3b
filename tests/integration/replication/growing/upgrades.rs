//! Rolling upgrades from format level 1 to the level 3 of test builds.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorumlog_client::status::{GroupReport, NodeReport, State};
use quorumlog_drills::wire::{Identity, Signer};
use quorumlog_protocol::codes::request::{CONTROLLER_ELECT_MASTER, FINALIZE_UPGRADE};
use quorumlog_protocol::codes::response::{INVALID_PARAMETER, NO_PERMISSION, SYSTEM_BUSY};
use quorumlog_sim::scripted::FREE_BYTES;

use super::{BROKER, Sent, TOPIC, first_message, group_keys};
use crate::common::clocks::{self, HOUR_MS, PROBES, probe};
use crate::common::prelude::*;
use crate::common::test_dir;
use crate::messaging::retention::{KEYS, displace};
use crate::replication::followers::in_one_write;

const OLD: u16 = 1;
const NEW: u16 = 3;
const CANNOT_READ: &str = "needs format level 3";

/// Returns the files of three voters with small segments, and with the further `lines`.
fn files(lines: &str) -> Vec<String> {
    let port = free_port();
    let keys = |at| group_keys("g", port, at);
    let file = |at| {
        format!(
            "{BROKER}{}mappedFileSizeCommitLog=1048576\n{lines}\n",
            keys(at)
        )
    };
    (0..3).map(file).collect()
}

/// Kills a broker, and starts it with the binary that reads up to `level`.
fn install(brokers: &mut Pair, at: usize, level: u16) {
    brokers.environment = vec![("QUORUMLOG_TEST_LEVEL".into(), level.to_string())];
    brokers.spawn(at);
}

/// Replaces the binaries of `nodes` one at a time. The group must stay at level 1.
async fn roll(brokers: &mut Pair, nodes: &[usize], level: u16) {
    for at in nodes {
        install(brokers, *at, level);
        healthy_at(brokers, OLD).await;
    }
}

async fn report(brokers: &Pair) -> Result<GroupReport, WireError> {
    let request = Frame::request(code::RUNTIME_INFO).with("report", "group");
    let body = brokers.connect(0).await.call(request).await?.body;
    Ok(serde_json::from_slice(&body).expect("a report"))
}

/// Waits until the group is healthy, and all brokers have applied `level`.
async fn healthy_at(brokers: &Pair, level: u16) -> GroupReport {
    until_ok("the group is healthy", async || {
        let group = report(brokers).await.map_err(|error| error.to_string())?;
        let ready = group
            .reports()
            .filter(|node| node.ready && !node.needs_resync);
        let levels: Vec<_> = ready.map(|node| node.program.format_level).collect();
        if group.health.state == State::Healthy && levels == vec![level; brokers.len()] {
            return Ok(group);
        }
        Err(format!("{}, levels {levels:?}", group.health))
    })
    .await
}

async fn make_leader(brokers: &Pair, at: usize) -> Connection {
    let node = brokers.connect(at).await;
    let request = Frame::request(CONTROLLER_ELECT_MASTER).with("brokerId", at + 1);
    until_ok("a transfer", async || node.call(request.clone()).await).await;
    node
}

fn finalize(level: impl ToString) -> Frame {
    Frame::request(FINALIZE_UPGRADE).with("level", level.to_string())
}

/// Repeats the request for the new level until its response has the code `expected`, and `text`. Any
/// earlier attempt must fail.
async fn finalize_returns(node: &Connection, expected: i32, text: &str) {
    until_ok("the expected response", async || {
        let response = node.request(finalize(NEW)).await;
        let response = response.map_err(|error| error.to_string())?;
        assert!(response.code != 0 || expected == 0, "the level has risen");
        let holds = response.code == expected && response.remark_text().contains(text);
        holds.ok_or(format!("{response:?}"))
    })
    .await;
}

/// Writes until all nodes have taken their next state digest, and compares the digests.
async fn assert_same_state(brokers: &Pair, sent: &mut Sent) {
    let node = brokers.connect(0).await;
    let group = report(brokers).await.expect("a report");
    let applied = group.reports().filter_map(|node| node.log.applied).max();
    for round in 0..30 {
        sent.add(&node, &format!("digest-{round}")).await;
        sleep(Duration::from_secs(5)).await;
        let group = report(brokers).await.expect("a report");
        let latest = |node: &NodeReport| node.digests.clone().pop_last().unwrap_or_default();
        let digests: Vec<_> = group.reports().map(latest).collect();
        let first = digests[0];
        if Some(first.0) > applied && digests.iter().all(|(index, _)| *index == first.0) {
            assert_eq!(digests, [first; 3], "the states differ");
            return;
        }
    }
    panic!("the nodes have no common digest");
}

/// Starts the old binary, which must exit and name the level.
async fn assert_old_binary_exits(brokers: &mut Pair, at: usize) {
    install(brokers, at, OLD);
    until("the node exits", async || brokers.check_alive().is_err()).await;
    assert!(brokers[at].log().contains(CANNOT_READ), "another cause");
}

fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match std::fs::read_dir(path) {
        Ok(files) => files
            .flat_map(|file| contents(&file.expect("a file").path()))
            .collect(),
        Err(_) => [(path.to_owned(), std::fs::read(path).expect("a file"))].into(),
    }
}

#[apply(simulated)]
async fn mixed_versions_keep_the_same_state_and_the_old_binary_can_return() {
    let mut brokers = Pair::of_files(files("")).await;
    let mut sent = first_message(&brokers.connect(0).await).await;
    roll(&mut brokers, &[0, 1], NEW).await;
    for (leader, follower) in [(2, 0), (0, 2)] {
        make_leader(&brokers, leader).await;
        let follower = brokers.connect(follower).await;
        // At the new level, this request would become the new command.
        create_topic(&follower, &format!("led-by-{leader}")).await;
        finalize_returns(&follower, INVALID_PARAMETER, "n2").await;
    }
    assert_same_state(&brokers, &mut sent).await;

    // The earlier response of a member does not count, because its binary may have changed.
    roll(&mut brokers, &[2], NEW).await;
    brokers.kill(2);
    finalize_returns(&brokers.connect(1).await, SYSTEM_BUSY, "n2").await;
    for at in [2, 1, 0] {
        done(brokers.stop(at).await);
        roll(&mut brokers, &[at], OLD).await;
        sent.are_served_by(&brokers.connect(at).await).await;
    }
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn snapshots_pass_between_versions_and_carry_the_level() {
    let lines = KEYS.map(|(key, value)| format!("{key}={value}\n"));
    let mut brokers = Pair::of_files(files(&lines[1..].concat())).await;
    healthy_at(&brokers, OLD).await;
    for (sender, receiver, level) in [(OLD, NEW, OLD), (NEW, OLD, OLD), (NEW, NEW, NEW)] {
        roll(&mut brokers, &[0, 1, 2], sender).await;
        let leader = make_leader(&brokers, 0).await;
        until_ok("the level", async || leader.call(finalize(level)).await).await;
        create_topic(&leader, "in-snapshot").await;
        brokers.empty(2);
        displace(&leader).await;
        displace(&leader).await;
        if level == NEW {
            assert_old_binary_exits(&mut brokers, 2).await;
        }
        install(&mut brokers, 2, receiver);
        healthy_at(&brokers, level).await;
        assert!(
            brokers[2]
                .log()
                .contains("installing the leader's snapshot")
        );
    }
    let table = brokers.connect(2).await.runtime_info().await;
    assert_eq!(table.expect("a table")["testLabels"], "bulk,in-snapshot");
    let mut sent = first_message(&brokers.connect(2).await).await;
    assert_same_state(&brokers, &mut sent).await;
}

#[apply(simulated)]
async fn a_finalization_survives_a_lost_response_a_restart_and_old_binaries() {
    let mut brokers = Pair::of_files(files("")).await;
    let mut sent = first_message(&brokers.connect(0).await).await;
    roll(&mut brokers, &[0, 1, 2], NEW).await;
    let earlier = contents(&brokers.store(2));

    // The client gets no response, and repeats the request under the next leader.
    make_leader(&brokers, 0).await;
    healthy_at(&brokers, OLD).await;
    let follower = brokers.connect(1).await;
    follower.one_way(finalize(NEW)).await.expect("sent");
    healthy_at(&brokers, NEW).await;
    brokers.kill(0);
    finalize_returns(&follower, 0, "").await;
    assert_eq!(code_of(&follower, finalize(OLD)).await, 0);
    create_topic(&follower, "labeled").await;

    (0..3).for_each(|at| brokers.spawn(at));
    for node in healthy_at(&brokers, NEW).await.reports() {
        let records = node.setting_changes.join("\n");
        assert_eq!(records.matches("format level").count(), 1, "{records}");
    }

    done(brokers.stop(2).await);
    sleep(Duration::from_millis(10)).await;
    let before = contents(&brokers.store(2));
    assert_old_binary_exits(&mut brokers, 2).await;
    assert!(contents(&brokers.store(2)) == before, "a file has changed");
    sent.add(&brokers.connect(0).await, "old binary").await;

    brokers.empty(2);
    for (path, bytes) in earlier {
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(path, bytes).expect("a file");
    }
    assert_old_binary_exits(&mut brokers, 2).await;
    sent.add(&brokers.connect(0).await, "old volume").await;
    install(&mut brokers, 2, NEW);
    healthy_at(&brokers, NEW).await;
    sent.are_served_by(&brokers.connect(2).await).await;
}

#[apply(simulated)]
async fn a_finalization_after_a_clock_step_keeps_pipelined_sends_in_order_and_fires_no_timer() {
    let dir = test_dir();
    let clock = [clocks::clock(&dir.path().join("clock"), 0)];
    let mut brokers = Pair::of_files(files("")).await;
    first_message(&brokers.connect(0).await).await;
    roll(&mut brokers, &[1, 2], NEW).await;
    brokers.environment.extend(clock[0].environment());
    brokers.spawn(0);
    healthy_at(&brokers, OLD).await;
    let leader = make_leader(&brokers, 0).await;
    healthy_at(&brokers, OLD).await;
    create_topic(&leader, PROBES).await;
    let message = |number: i64| Message::new(TOPIC, 0, &number.to_string(), "body");
    let timer = message(0).with_property("TIMER_DELAY_SEC", "3600");
    call_ok(&leader, send_request(&timer)).await;

    clocks::set(&clock, 24 * HOUR_MS);
    let sends = (1..=20).map(|number| send_request(&message(number)));
    let mut requests: Vec<_> = sends.collect();
    requests.insert(10, finalize(NEW));
    let mut replies = in_one_write(brokers.address(1), requests.into_iter()).await;
    let finalized = replies.remove(10);
    assert_eq!(finalized.number("level"), Some(3_i64), "{finalized:?}");
    for (offset, reply) in (1_i64..).zip(replies) {
        let result = (reply.code, reply.number("queueOffset"));
        assert_eq!(result, (code::SUCCESS, Some(offset)), "{reply:?}");
    }
    // A leader steps group wall time after 10 s.
    sleep(Duration::from_secs(14)).await;
    probe(&leader, 0).await.expect("the time of the majority");
    assert_eq!(leader.max_offset(TOPIC, 0).await, Ok(21));
}

#[apply(simulated)]
async fn a_finalization_on_full_disks_does_not_restore_the_messages_of_a_recreated_topic() {
    let mut brokers = Pair::of_files(files("")).await;
    first_message(&brokers.connect(0).await).await;
    roll(&mut brokers, &[0, 1, 2], NEW).await;
    let reserve = |bytes: u64| format!("diskReserveBytes={bytes}");
    (0..3).for_each(|at| brokers.restart_with(at, &reserve(FREE_BYTES + FREE_BYTES / 8)));
    let node = brokers.connect(0).await;
    until_ok("a deletion", async || node.delete_topic(TOPIC).await).await;
    finalize_returns(&node, 0, "").await;
    create_topic(&node, TOPIC).await;
    let message = Message::new(TOPIC, 0, "recreated", "body");
    let refusal = node.request(send_request(&message)).await.expect("a reply");
    assert!(
        refusal.remark_text().contains("diskReserveBytes"),
        "{refusal:?}"
    );

    (0..3).for_each(|at| brokers.restart_with(at, &reserve(FREE_BYTES / 8)));
    healthy_at(&brokers, NEW).await;
    assert_eq!(put(&brokers.connect(0).await, &message).await, 1);
    for at in 0..3 {
        let node = brokers.connect(at).await;
        until_served(&node, TOPIC, &[(1, "recreated".into())]).await;
        assert_eq!(min_offset(&node, TOPIC, 0).await, Ok(1));
        let table = node.runtime_info().await.expect("a table");
        assert_eq!(table["testLabels"], TOPIC);
    }
}

#[apply(simulated)]
async fn a_witness_and_a_remote_replica_must_read_the_level_too() {
    let mut files = files("");
    let remote = format!("{}asyncLearner=true\n", files[0]);
    files[2] += "witness=true\n";
    let mut brokers = Pair::of_files(files).await;
    let mut sent = first_message(&brokers.connect(0).await).await;
    brokers.add(&remote).await;
    healthy_at(&brokers, OLD).await;
    roll(&mut brokers, &[0, 1, 2, 3], NEW).await;
    let node = brokers.connect(0).await;
    for old in [2, 3] {
        roll(&mut brokers, &[old], OLD).await;
        finalize_returns(&node, INVALID_PARAMETER, "level").await;
        roll(&mut brokers, &[old], NEW).await;
    }
    finalize_returns(&node, 0, "").await;
    create_topic(&node, "labeled").await;
    healthy_at(&brokers, NEW).await;
    assert_old_binary_exits(&mut brokers, 2).await;
    sent.add(&node, "finalized").await;
    sent.are_served_by(&brokers.connect(3).await).await;
}

#[apply(simulated)]
async fn a_master_needs_its_slave_and_a_promotion_keeps_the_level() {
    let mut pair = Pair::start(1, "mappedFileSizeCommitLog=1048576").await;
    let mut sent = first_message(&pair.connect(0).await).await;
    healthy_at(&pair, OLD).await;
    roll(&mut pair, &[0], NEW).await;
    let master = pair.connect(0).await;
    finalize_returns(&master, INVALID_PARAMETER, "slave").await;
    roll(&mut pair, &[1], NEW).await;
    finalize_returns(&master, 0, "").await;
    healthy_at(&pair, NEW).await;
    sent.add(&master, "finalized").await;

    pair.lose_master(0, 1).await;
    pair.promote(1).await;
    let master = pair.connect(1).await;
    create_topic(&master, "labeled").await;
    assert_eq!(
        master.runtime_info().await.expect("a table")["formatLevel"],
        "3"
    );
    sent.are_served_by(&master).await;
}

#[apply(simulated)]
async fn a_stranger_and_an_invalid_level_change_nothing() {
    const PASSWORD: &str = "planted-password-of-root";
    let dir = test_dir();
    let secret = dir.path().join("cluster.secret");
    std::fs::write(&secret, "planted-cluster-secret-0123456789abcdef\n").expect("a file");
    let root = json!({"username": "root", "password": PASSWORD});
    let mut brokers = Pair::of_files(files(&format!(
        "clusterSecretFile={}\nclusterSecretForNamesrv=false\nauthenticationEnabled=true\n\
         initAuthenticationUser={root}",
        secret.display()
    )))
    .await;
    let identify = |signer| Identity::set_for_thread(Identity { signer, tls: None });
    identify(Some(Signer::new("root", PASSWORD.as_bytes())));
    healthy_at(&brokers, OLD).await;
    roll(&mut brokers, &[0, 1, 2], NEW).await;
    identify(None);
    for at in 0..3 {
        let stranger = brokers.connect(at).await;
        assert_eq!(code_of(&stranger, finalize(NEW)).await, NO_PERMISSION);
    }
    identify(Some(Signer::new("root", PASSWORD.as_bytes())));
    let admin = brokers.connect(0).await;
    for level in ["", "0", "-1", "4", "65538", "two"] {
        assert_eq!(
            code_of(&admin, finalize(level)).await,
            INVALID_PARAMETER,
            "{level}"
        );
    }
    healthy_at(&brokers, OLD).await;
    finalize_returns(&admin, 0, "").await;
    brokers
        .until_said(0, r#"arguments="level=3" result="done""#)
        .await;
}
