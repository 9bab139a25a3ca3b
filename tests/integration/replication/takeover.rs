//! Changes of master in which a replica is stale, moved, wiped or new, or has lost its tail.

use std::os::unix::fs::FileExt;

use quorumlog_broker::node::role::RoleFiles;
use quorumlog_protocol::codes::request;
use quorumlog_runtime::env::Env;

use crate::common::pair::send;
use crate::common::prelude::*;

const TOPIC: &str = "takeover";
const SEND_OK: Option<i32> = Some(0);

/// Starts a master and one slave, and creates the topic.
async fn pair() -> Pair {
    pair_with("").await
}

/// Like [`pair`], with further `lines` in both files.
async fn pair_with(lines: &str) -> Pair {
    let pair = Pair::start(1, lines).await;
    pair.until_filled(1).await;
    create_topic(&pair.connect(0).await, TOPIC).await;
    pair.until_in_sync(0, 2).await;
    pair
}

async fn store(pair: &Pair, at: usize, keys: std::ops::Range<usize>) {
    let master = pair.connect(at).await;
    for key in keys {
        assert_eq!(send(&master, TOPIC, &format!("m{key}")).await, SEND_OK);
    }
}

async fn assert_stored(pair: &Pair, at: usize, count: usize) {
    let master = pair.connect(at).await;
    for key in (0..count).map(|key| format!("m{key}")) {
        let found = master.query_messages(TOPIC, &key).await;
        assert_eq!(found.expect("a response").len(), 1, "{key}");
    }
}

async fn max_offset(pair: &Pair, at: usize) -> i64 {
    let offset = pair.connect(at).await.max_offset(TOPIC, 0).await;
    offset.expect("an offset")
}

#[apply(simulated)]
async fn a_stale_slave_fetches_from_a_slave_that_only_the_name_server_knows() {
    let mut pair = pair().await;
    pair.kill(1);
    pair.add(&example_file(2)).await;
    pair.until_in_sync(0, 2).await;
    pair.master_of(2).await;
    store(&pair, 0, 0..20).await;
    pair.kill(0);

    pair.promote(1).await;

    pair.until_in_sync(1, 2).await;
    assert_stored(&pair, 1, 20).await;
    assert!(pair.cut(2).is_empty());
}

#[apply(simulated)]
async fn swapped_roles_wait_for_the_old_master_and_keep_the_offsets() {
    let mut pair = pair().await;
    pair.lose_master(0, 1).await;
    pair.restart_with(0, "brokerRole=ASYNC_MASTER");
    pair.until_in_sync(0, 2).await;
    // The record of the master's restart would let the slave take over alone.
    let is_removed = async || !pair.store(1).join("lost-master").exists();
    until("the slave has removed its record of the loss", is_removed).await;
    pair.kill(1);
    store(&pair, 0, 0..22).await;
    pair.kill(0);
    pair.set_master(0, false);

    pair.promote(1).await;
    pair.until_said(1, "no response from the old master").await;
    pair.spawn(0);

    pair.until_in_sync(1, 2).await;
    assert_stored(&pair, 1, 22).await;
    assert_eq!(max_offset(&pair, 1).await, 22);
}

#[apply(simulated)]
async fn a_wiped_master_that_starts_before_the_name_server_creates_no_second_log() {
    let mut pair = pair().await;
    store(&pair, 0, 0..5).await;
    pair.kill_name_server();
    pair.empty(0);
    pair.spawn(0);
    sleep(Duration::from_secs(2)).await;
    pair.start_name_server("").unwrap();

    pair.until_said(0, "would create a second log").await;
    assert!(pair.log(0).contains(&format!("({})", pair.address(1))));
    assert!(!pair.store(0).join("node.id").exists());
}

#[apply(simulated)]
async fn two_different_logs_are_reported_and_the_old_one_can_be_kept() {
    let mut pair = pair().await;
    store(&pair, 0, 0..5).await;
    pair.kill(1);
    pair.empty(0);
    pair.spawn(0);
    pair.until_said(0, "start once with --alone").await;
    assert!(!pair.store(0).join("node.id").exists());
    pair.kill(0);
    std::fs::create_dir_all(pair.store(0)).unwrap();
    std::fs::write(pair.store(0).join("alone"), "true").unwrap();
    pair.spawn(0);
    pair.until_in_sync(0, 1).await;
    pair.spawn(1);
    for at in [0, 1] {
        pair.until_said(at, "has a different log").await;
    }

    pair.empty(0);
    // `quorumlog promote --alone` writes the same request.
    let requested = RoleFiles::new(&Env::real(), &pair.store(1)).request_promotion(true);
    requested.expect("a writable directory");
    pair.promote(1).await;
    pair.until_in_sync(1, 1).await;
    pair.set_master(0, false);
    pair.spawn(0);

    pair.until_in_sync(1, 2).await;
    assert_stored(&pair, 1, 5).await;
    assert!(max_offset(&pair, 1).await > 1 << 32);
}

#[apply(simulated)]
async fn brokers_return_with_their_disks_under_new_addresses() {
    let mut pair = pair().await;
    store(&pair, 0, 0..5).await;
    [0, 1].into_iter().for_each(|at| pair.kill(at));
    for at in [0, 1] {
        pair.move_to_new_ports(at).await;
    }

    pair.until_in_sync(0, 2).await;
    assert_eq!(pair.master_of(2).await, 0);
    store(&pair, 0, 5..10).await;
    assert_stored(&pair, 0, 10).await;
}

#[apply(simulated)]
async fn an_empty_slave_at_a_new_address_replaces_the_member_with_its_broker_id() {
    let mut pair = pair().await;
    let master = pair.connect(0).await;
    let info = async |key: &str| master.runtime_info().await.expect("runtime info")[key].clone();
    until("the slave has announced its address", async || {
        let address = pair.address(1).to_string();
        info("raftAddresses").await.contains(&address)
    })
    .await;
    pair.empty(1);
    pair.move_to_new_ports(1).await;
    pair.until_filled(1).await;
    pair.until_in_sync(0, 2).await;
    let slaves = info("raftReplicas").await;
    assert_eq!(slaves.matches(';').count(), 1, "{slaves}");
    store(&pair, 0, 0..5).await;

    pair.restart_with(0, "");

    pair.until_in_sync(0, 2).await;
    assert_stored(&pair, 0, 5).await;
    assert_eq!(max_offset(&pair, 0).await, 5);
}

#[apply(simulated)]
async fn a_slave_that_has_confirmed_a_send_can_be_promoted_at_once() {
    let mut pair = pair().await;
    store(&pair, 0, 0..20).await;
    pair.lose_master(0, 1).await;
    // A slave still has this marker in the first moments after it joins.
    std::fs::write(pair.store(1).join("unfilled"), "").expect("a file");

    pair.promote(1).await;
    pair.until_in_sync(1, 1).await;

    assert_stored(&pair, 1, 20).await;
}

#[apply(simulated)]
async fn a_slave_that_missed_the_return_of_its_master_needs_alone() {
    let mut pair = pair().await;
    store(&pair, 0, 0..20).await;
    pair.lose_master(0, 1).await;
    pair.kill(1);
    pair.restart_with(
        0,
        "totalReplicas=2\ninSyncReplicas=2\nminInSyncReplicas=1\nenableAutoInSyncReplicas=true",
    );
    sleep(Duration::from_secs(30)).await;
    pair.until_in_sync(0, 1).await;
    store(&pair, 0, 20..70).await;
    pair.kill(0);

    pair.promote(1).await;
    sleep(Duration::from_secs(15)).await;
    assert!(
        !pair.ids().await.contains_key(&0),
        "the slave was promoted without 50 messages"
    );
    pair.until_said(1, "has kept running since").await;

    pair.set_master(0, false);
    pair.spawn(0);
    pair.until_in_sync(1, 2).await;
    assert_stored(&pair, 1, 70).await;
}

#[apply(simulated)]
async fn a_slave_that_has_kept_running_is_promoted_long_after_the_loss() {
    let mut pair = pair().await;
    pair.lose_master(0, 1).await;
    sleep(Duration::from_secs(90)).await;
    pair.kill(1);
    sleep(Duration::from_secs(20)).await;
    pair.promote(1).await;
    pair.until_in_sync(1, 1).await;
}

/// After a power loss, the name server still lists the old address, which reaches the same machine.
#[apply(simulated)]
async fn a_master_does_not_take_its_own_old_address_for_a_copy() {
    let keys = "bindAddress=0.0.0.0\nclientWhitelist=127.0.0.0/8\nbrokerRole=ASYNC_MASTER";
    let mut pair = Pair::start(0, keys).await;
    create_topic(&pair.connect(0).await, TOPIC).await;
    pair.kill(0);
    sleep(Duration::from_secs(1)).await;
    let name_server = Connection::open(pair.name_server, Duration::from_secs(1))
        .await
        .unwrap();
    let old = Frame::request(request::REGISTER_BROKER)
        .with("clusterName", "DefaultCluster")
        .with("brokerName", "broker-a")
        .with("brokerAddr", pair.address(0))
        .with("haServerAddr", pair.address(0))
        .with("brokerId", 0)
        .with_body(r#"{"topicConfigSerializeWrapper":{"topicConfigTable":{},"dataVersion":{}}}"#);
    name_server.call(old).await.unwrap();
    assert_eq!(pair.ids().await.len(), 1);
    pair.restart_with(0, "brokerIP1=127.0.0.2");
    sleep(Duration::from_secs(2)).await;
    store(&pair, 0, 0..1).await;
}

/// Key and body of the message that [`lose_tail`] destroys.
const LAST_KEY: &str = "last-acknowledged";

/// Stores a message, kills broker `at` before it is idle, and destroys that broker's copy.
/// The copy gets a flipped bit if `is_corrupt`. Otherwise it vanishes, as in a power failure.
async fn lose_tail(pair: &mut Pair, at: usize, is_corrupt: bool) {
    const HEADER_BYTES: usize = 16 << 10;
    sleep(Duration::from_secs(2)).await;
    let files = std::fs::read_dir(pair.store(at).join("log")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    let segments = paths.filter(|path| path.extension().is_some_and(|suffix| suffix == "seg"));
    let mut options = std::fs::File::options();
    let segment = options.read(true).write(true).open(segments.max().unwrap());
    let segment = segment.unwrap();
    let read = || {
        let mut bytes = vec![0_u8; 4 * HEADER_BYTES];
        assert!(segment.read_at(&mut bytes, 0).unwrap() > HEADER_BYTES);
        bytes
    };
    let mut damaged = read();
    assert_eq!(send(&pair.connect(0).await, TOPIC, LAST_KEY).await, SEND_OK);
    sleep(Duration::from_millis(10)).await;
    pair.kill(at);
    let written = read();
    let mut windows = written.windows(LAST_KEY.len());
    let position = windows.position(|bytes| bytes == LAST_KEY.as_bytes());
    let position = position.expect("the message is in this segment");
    if is_corrupt {
        damaged = written;
        damaged[position] ^= 1;
    }
    segment.write_all_at(&damaged, 0).unwrap();
}

async fn assert_tail_survives(pair: &Pair, master: usize) {
    pair.until_in_sync(master, 2).await;
    let master = pair.connect(master).await;
    let found = master.query_messages(TOPIC, LAST_KEY).await;
    assert_eq!(found.expect("a response").len(), 1);
}

#[apply(simulated)]
async fn a_master_fetches_its_lost_tail_from_its_slave() {
    let mut pair = pair().await;
    lose_tail(&mut pair, 0, true).await;
    pair.spawn(0);
    assert_tail_survives(&pair, 0).await;
}

#[apply(simulated)]
async fn a_master_with_a_lost_tail_waits_for_a_late_slave() {
    let mut pair = pair().await;
    lose_tail(&mut pair, 0, false).await;
    pair.kill(1);
    pair.spawn(0);
    // A master that may acknowledge alone would continue after 30 s.
    sleep(Duration::from_secs(35)).await;
    pair.spawn(1);
    assert_tail_survives(&pair, 0).await;
}

#[apply(simulated)]
async fn a_promoted_slave_fetches_its_lost_tail_from_the_running_master() {
    let mut pair = pair().await;
    lose_tail(&mut pair, 1, false).await;
    pair.promote(1).await;
    pair.until_said(1, "was promoted to master").await;
    assert_tail_survives(&pair, 1).await;
}

#[apply(simulated)]
async fn a_promoted_slave_with_a_lost_tail_waits_for_the_old_master() {
    let mut pair = pair().await;
    lose_tail(&mut pair, 1, true).await;
    pair.kill(0);
    pair.set_master(0, false);
    pair.promote(1).await;
    pair.until_said(1, "no response from the old master").await;
    pair.spawn(0);
    assert_tail_survives(&pair, 1).await;
}

#[apply(simulated)]
async fn a_broker_that_waits_for_a_repair_finds_its_peer_at_a_new_address() {
    for (damaged, intact) in [(0, 1), (1, 0)] {
        let mut pair = pair_with("flushDiskType=SYNC_FLUSH\nflushDurableMark=true").await;
        lose_tail(&mut pair, damaged, true).await;
        pair.kill(intact);
        pair.spawn(damaged);
        pair.until_said(damaged, "no other node can supply a copy")
            .await;
        pair.move_to_new_ports(intact).await;
        assert_tail_survives(&pair, 0).await;
    }
}
