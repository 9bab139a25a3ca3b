//! A witness combined with lost responses, clock steps, deleted topics and a second broker group.

use quorumlog_sim::scripted::FREE_BYTES;

use super::{WITNESS, dledger_files, until_healthy};
use crate::common::clocks::{self, HOUR_MS, PROBES, probe};
use crate::common::prelude::*;
use crate::common::test_dir;
use crate::replication::followers::in_one_write;
use crate::replication::growing::{Sent, TOPIC, first_message};

const BURST: i64 = 20;
/// Enough time for a few round trips, but much less than a lease.
const MOMENT: Duration = Duration::from_millis(20);

fn files(lines: &str) -> Vec<String> {
    let mut files = dledger_files(lines);
    files[2] += WITNESS;
    files
}

/// Starts a group with one message at offset 0. Also returns the leader, which is node 0 or 1.
async fn start(lines: &str) -> (Pair, usize) {
    let brokers = Pair::of_files(files(lines)).await;
    until_healthy(&brokers, 0, 1).await;
    let leader = brokers.master_of(2).await;
    first_message(&brokers.connect(1 - leader).await).await;
    (brokers, leader)
}

fn message(key: &str) -> Message {
    Message::new(TOPIC, 0, key, key.to_owned())
}

/// Pipelines `count` sends, and asserts that they get the offsets from 1 in order.
async fn send_in_order(to: std::net::SocketAddr, count: i64) {
    let sends = (1..=count).map(|number| send_request(&message(&number.to_string())));
    for (offset, reply) in (1..).zip(in_one_write(to, sends).await) {
        let result = (reply.code, reply.number("queueOffset"));
        assert_eq!(result, (code::SUCCESS, Some(offset)), "{reply:?}");
    }
}

#[apply(simulated)]
async fn forwarded_sends_without_a_response_are_stored_once_and_in_order() {
    let (mut brokers, leader) = start("writeHoldTimeout=2000").await;
    let (follower, witness) = (1 - leader, brokers.connect(2).await);
    let tail = async || witness.runtime_info().await.unwrap()["witnessTailBytes"].clone();
    brokers.pause(leader);
    let sends = send_in_order(brokers.address(follower), BURST);
    tokio::join!(sends, async {
        // The leader appends the forwarded sends, but cannot commit them.
        sleep(MOMENT).await;
        brokers.pause(follower);
        brokers.pause(2);
        brokers.resume(leader);
        sleep(MOMENT).await;
        brokers.kill(leader);
        brokers.resume(2);
        sleep(MOMENT).await;
        // A term without the follower leaves the witness with the longest log.
        let before = tail().await;
        brokers.spawn(leader);
        until("the tail grows", async || tail().await != before).await;
        brokers.kill(leader);
        brokers.resume(follower);
    });
    let survivor = brokers.connect(follower).await;
    assert_eq!(put(&survivor, &message("last")).await, BURST + 1);
}

#[apply(simulated)]
async fn client_retries_are_deduplicated_against_the_tail() {
    let (mut brokers, leader) = start("brokerDeduplication=true").await;
    let follower = 1 - leader;
    brokers.kill(follower);
    send_in_order(brokers.address(leader), BURST).await;
    brokers.kill(leader);
    brokers.spawn(follower);
    let survivor = brokers.connect(follower).await;
    assert_eq!(put(&survivor, &message("2")).await, 2);
    // The client repeats all sends as if their responses were lost, and pipelines new sends.
    send_in_order(brokers.address(follower), 2 * BURST).await;
    assert_eq!(survivor.max_offset(TOPIC, 0).await, Ok(2 * BURST + 1));
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_clock_step_on_the_witness_fires_no_timer_and_expires_no_segment() {
    let dir = test_dir();
    let clock = [clocks::clock(&dir.path().join("clock"), 0)];
    let hours: Vec<_> = (0..24).map(|hour| format!("{hour:02}")).collect();
    let lines = "mappedFileSizeCommitLog=1048576\nfileReservedTime=1";
    let (mut brokers, leader) = start(&format!("{lines}\ndeleteWhen={}", hours.join(";"))).await;
    brokers.environment = clock[0].environment();
    brokers.spawn(2);
    brokers.environment.clear();
    until_healthy(&brokers, leader, 1).await;
    let node = brokers.connect(leader).await;
    create_topic(&node, PROBES).await;
    for _ in 0..8 {
        put(&node, &Message::new(PROBES, 0, "bulk", vec![7; 300_000])).await;
    }
    let timer = message("timer").with_property("TIMER_DELAY_SEC", "3600");
    call_ok(&node, send_request(&timer)).await;

    let assert_nothing_is_early = async |node: Connection| {
        // A leader steps group wall time after 10 s.
        sleep(Duration::from_secs(14)).await;
        probe(&node, 0).await.unwrap();
        assert_eq!(min_offset(&node, TOPIC, 0).await, Ok(0));
        assert_eq!(node.max_offset(TOPIC, 0).await, Ok(1));
        let group = group_report_of(&node).await;
        let skews = group
            .reports()
            .filter_map(|report| report.program.clock_skew_ms);
        assert!(skews.max() > Some(23 * HOUR_MS), "{}", group.health);
    };
    clocks::set(&clock, 24 * HOUR_MS);
    assert_nothing_is_early(node).await;
    brokers.kill(leader);
    assert_nothing_is_early(brokers.connect(1 - leader).await).await;
    // The restarted node sets group wall time from only two clocks.
    brokers.kill(1 - leader);
    brokers.spawn(leader);
    assert_nothing_is_early(brokers.connect(leader).await).await;
}

#[apply(simulated)]
async fn a_data_node_learns_of_a_recreated_topic_from_the_tail() {
    let (mut brokers, leader) = start("").await;
    let (node, mut sent) = (brokers.connect(leader).await, Sent::default());
    brokers.kill(1 - leader);
    put(&node, &message("deleted")).await;
    node.delete_topic(TOPIC).await.unwrap();
    create_topic(&node, TOPIC).await;
    sent.add(&node, "recreated").await;
    brokers.kill(leader);
    brokers.spawn(1 - leader);

    let survivor = brokers.connect(1 - leader).await;
    assert_eq!(put(&survivor, &message("last")).await, 3);
    sent.are_served_by(&survivor).await;
    assert_eq!(min_offset(&survivor, TOPIC, 0).await, Ok(2));
}

#[apply(simulated)]
async fn two_groups_with_witnesses_have_separate_routes_and_reports() {
    fail_over_one_of_two_groups("").await;
}

#[apply(simulated)]
async fn one_of_two_groups_fails_over_with_a_flushed_mark() {
    fail_over_one_of_two_groups("flushDurableMark=true").await;
}

async fn fail_over_one_of_two_groups(lines: &str) {
    let (mut brokers, leader) = start(lines).await;
    for file in files(&format!("brokerName=broker-b\ndLegerGroup=b\n{lines}")) {
        brokers.add(&file).await;
    }
    first_message(&brokers.connect(3).await).await;
    sleep(Duration::from_secs(1)).await;
    brokers.kill(leader);
    let naming = Connection::open(brokers.name_server, Duration::from_secs(1));
    let naming = naming.await.unwrap();
    for (name, data_nodes, witness) in [(BROKER, vec![1 - leader], 2), ("broker-b", vec![3, 4], 5)]
    {
        let address = |at| brokers.address(at).to_string();
        let expected: Vec<_> = data_nodes.into_iter().map(address).collect();
        until_ok("only the running data nodes are routed", async || {
            let route = naming.route(TOPIC).await.unwrap();
            let is_exact = route.broker(name).is_some_and(|broker| {
                let mut routed = broker.broker_addrs.values();
                routed.len() == expected.len() && routed.all(|node| expected.contains(node))
            });
            let holds = is_exact && route.has_master(name);
            holds.ok_or(route)
        })
        .await;
        let group = group_report_of(&brokers.connect(witness).await).await;
        assert_eq!(group.group, name);
        assert_eq!(group.reports().count(), expected.len() + 1);
    }
    until_healthy(&brokers, 3, 1).await;
}

#[apply(simulated)]
async fn a_new_leader_serves_committed_messages_beside_a_full_witness() {
    fail_over_beside_a_full_witness("slaveReadEnable=false").await;
}

#[apply(simulated)]
async fn a_full_witness_recovers_with_a_flushed_mark() {
    fail_over_beside_a_full_witness("slaveReadEnable=false\nflushDurableMark=true").await;
}

async fn fail_over_beside_a_full_witness(lines: &str) {
    let (mut brokers, leader) = start(lines).await;
    let survivor = 1 - leader;
    let node = brokers.connect(leader).await;
    let mut sent = Sent::default();
    brokers.kill(2);
    sent.add(&node, "backlog").await;
    node.commit_offset("g", TOPIC, 0, 1).await.expect("stored");
    // The follower learns the commit index, and stores it.
    sleep(Duration::from_secs(2)).await;
    brokers.kill(leader);
    brokers.restart_with(2, &format!("diskReserveBytes={}", 5 * FREE_BYTES));

    for restarts in [false, true] {
        if restarts {
            brokers.spawn(survivor);
        }
        let node = brokers.connect(survivor).await;
        sent.are_served_by(&node).await;
        assert_eq!(node.consumer_offset("g", TOPIC, 0).await, Ok(Some(1)));
        assert_eq!(brokers.master_of(1).await, survivor);
        let health = group_report_of(&node).await.health;
        assert!(health.summary.contains("the witness is full"), "{health}");
        assert!(health.advice.contains("enlarge the disk"), "{health}");
        let refused = send_request(&message("refused"));
        assert_ne!(code_of(&node, refused).await, code::SUCCESS);
    }

    brokers.restart_with(2, "diskReserveBytes=0");
    let node = brokers.connect(survivor).await;
    sent.add(&node, "enlarged").await;
    assert_eq!(node.max_offset(TOPIC, 0).await, Ok(3));
}

#[apply(simulated)]
async fn each_leader_warns_when_the_backlog_of_a_stopped_witness_does_not_fit() {
    let (mut brokers, leader) = start("mappedFileSizeCommitLog=1048576").await;
    brokers.restart_with(2, &format!("diskReserveBytes={}", FREE_BYTES - (1 << 20)));
    until_healthy(&brokers, leader, 1).await;
    // Both data nodes poll the witness.
    sleep(Duration::from_secs(3)).await;
    brokers.kill(2);
    let node = brokers.connect(1 - leader).await;
    let warns = async |text: &str| {
        let group = group_report_of(&node).await;
        let mut warnings = group.reports().flat_map(|report| &report.warnings);
        warnings.any(|warning| warning.contains(text))
    };
    put(&node, &message("fits")).await;
    assert!(!warns("must copy").await);
    for _ in 0..4 {
        put(&node, &Message::new(TOPIC, 0, "bulk", vec![7; 300_000])).await;
    }
    assert!(warns("up to 2 MiB, and it last had room for 1 MiB").await);

    brokers.spawn(leader);
    until("the next leader warns", async || warns("must copy").await).await;
    brokers.spawn(2);
    until_healthy(&brokers, leader, 1).await;
    until("the warning ends", async || !warns("must copy").await).await;
}

#[apply(simulated)]
async fn a_recovered_node_serves_its_messages_beside_a_new_witness_that_is_too_small() {
    let (mut brokers, survivor) = start("slaveReadEnable=false").await;
    let node = brokers.connect(survivor).await;
    let mut sent = Sent::default();
    sent.add(&node, "kept").await;
    node.commit_offset("g", TOPIC, 0, 1).await.expect("stored");
    // The survivor stores the commit index.
    sleep(Duration::from_secs(2)).await;
    brokers.kill(survivor);
    brokers.empty(1 - survivor);
    brokers.empty(2);
    let recovery = cli("recover --yes -c").arg(brokers.file(survivor)).finish();
    assert!(recovery.succeeded(), "{recovery}");
    assert!(recovery.contains("room for the whole log"), "{recovery}");

    brokers.spawn(survivor);
    brokers.restart_with(2, &format!("diskReserveBytes={}", 5 * FREE_BYTES));
    let node = brokers.connect(survivor).await;
    sent.are_served_by(&node).await;
    assert_eq!(node.consumer_offset("g", TOPIC, 0).await, Ok(Some(1)));
    let health = group_report_of(&node).await.health;
    assert!(health.summary.contains("the witness is full"), "{health}");
    let refused = send_request(&message("refused"));
    assert_ne!(code_of(&node, refused).await, code::SUCCESS);

    brokers.restart_with(2, "diskReserveBytes=0");
    brokers.spawn(1 - survivor);
    until_healthy(&brokers, survivor, 1).await;
    sent.are_served_by(&node).await;
    put(&node, &message("resumed")).await;
}
