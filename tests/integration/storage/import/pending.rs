//! Imported messages keep their due times and their ages, in each mode of the new group.

use std::path::Path;
use std::sync::Arc;

use quorumlog_broker::import::{Import, load_conf};
use quorumlog_config::Config;
use quorumlog_drills::simulator::wall_ms;
use quorumlog_protocol::codes::request;
use quorumlog_runtime::env::{Clock, Env};

use super::fixture::{PATIENCE, POLL, Site};
use super::generator::Generator;
use crate::common::prelude::*;

const HOUR_MS: i64 = 3_600_000;
const REVIVE: &str = "REAL_TOPIC=rmq_sys_REVIVE_LOG_Old REAL_QID=0";
const TIMERS: (&str, i32) = ("rmq_sys_wheel_timer", 0);

/// Writes a store with 2 MiB of messages that are 100 hours old, and one delayed, timer and popped
/// message each that is due at `due_ms`. The popped message 1 is invisible for an hour.
fn generate(site: &Site, due_ms: i64) {
    let (mut store, now_ms) = (Generator::new(site, 1 << 20), wall_ms());
    store.store_ms = now_ms - 100 * HOUR_MS;
    store.fill("Old", 2);
    store.store_ms = now_ms - HOUR_MS;
    store.fill("Recent", 2);
    store.append(("Later", 1), b"unrelated", "UNIQ_KEY=A", 0);
    // The level has another delay in the new configuration.
    let later = "REAL_TOPIC=Later REAL_QID=0";
    store.append(
        ("SCHEDULE_TOPIC_XXXX", 0),
        b"delayed",
        &format!("DELAY=1 {later}"),
        due_ms,
    );
    let timer = format!("TIMER_OUT_MS={} TIMER_DELAY_SEC=3605 {later}", due_ms - 999);
    store.append(TIMERS, b"timer", &format!("UNIQ_KEY=B {timer}"), 0);
    store.append(TIMERS, b"recalled", &format!("UNIQ_KEY=C {timer}"), 0);
    store.append(
        TIMERS,
        b"recall",
        &format!("TIMER_DEL_UNIQKEY=Later+C {timer}"),
        0,
    );
    for (offset, until_ms) in [(0, due_ms), (1, due_ms + HOUR_MS)] {
        store.append(("Popped", 0), b"popped", "UNIQ_KEY=D", 0);
        let checkpoint = json!({"c": "g", "t": "Popped", "q": 0, "so": offset, "n": 1,
            "pt": 1000 + offset, "it": until_ms - 1000 - offset});
        let properties = format!("TAGS=ck TIMER_OUT_MS={until_ms} {REVIVE}");
        store.append(TIMERS, checkpoint.to_string().as_bytes(), &properties, 0);
    }
    store.finish();
    site.write(
        "n0/config/consumerOffset.json",
        r#"{"offsetTable":{"Popped@g":{0:2}}}"#,
    );
}

#[test]
fn progress_files_that_are_ahead_of_the_log_lose_no_message() {
    let site = Site::empty();
    generate(&site, wall_ms() - 10_000);
    let counts = || {
        let report = site.import("--dry-run");
        ["delayed", "timers", "popped"].map(|key| report[key].as_u64())
    };
    let expected = [1, 1, 2].map(Some);
    assert_eq!(counts(), expected);
    site.write("n0/config/delayOffset.json", r#"{"offsetTable":{1:1}}"#);
    let timers = [wall_ms(), 0, 5, 5].map(i64::to_be_bytes).concat();
    site.write("n0/config/timercheck", timers);
    assert_eq!(counts(), expected);
}

/// The wall clock of a simulation whose time is paused.
struct StoppedClock(i64);

impl Clock for StoppedClock {
    fn wall_ms(&self) -> i64 {
        self.0
    }

    fn boot_ms(&self) -> i64 {
        0
    }

    fn now(&self) -> tokio::time::Instant {
        tokio::time::Instant::now()
    }
}

/// Imports the store at the simulated time. `quorumlog import` would read the system clock.
fn import(site: &Site, conf: &Path) {
    let config = Config::load(conf, "", &|_: &Path| None).expect("a valid file");
    let import = Import {
        accepted: Vec::new(),
        conf: load_conf(&site.path("old.conf")).expect("a valid file"),
        dirs: Vec::new(),
        excluded: Vec::new(),
        is_dry_run: false,
    };
    let env = Env {
        clock: Arc::new(StoppedClock(wall_ms())),
        ..Env::real()
    };
    // The import starts a runtime, so it needs a thread of its own.
    let thread = std::thread::spawn(move || import.run(&config, &env, &mut |_| {}).1.obstacles);
    let obstacles = thread.join().expect("the import ends");
    assert!(obstacles.is_empty(), "{obstacles:?}");
}

/// Imports the generated store into node 0, and checks the running group.
async fn import_and_wait(mut cluster: Cluster) {
    let (site, due_ms) = (Site::empty(), wall_ms() + 6_000);
    generate(&site, due_ms);
    let conf = cluster[0].file.clone();
    import(&site, &conf);
    cluster.restart_dead().await;
    let node = cluster.connect(0).await;

    let later = read_at_least(&node, Pull::new("r", "Later", 0, 0), 2, PATIENCE).await;
    let retried = read_at_least(&node, Pull::new("r", "%RETRY%g+Popped", 0, 0), 1, PATIENCE).await;
    for record in later.iter().chain(&retried) {
        let late_ms = record.store_ms - due_ms;
        assert!(
            (0..=100).contains(&late_ms),
            "{late_ms} ms late: {record:?}"
        );
    }
    // The receipt that RocketMQ issued is valid, and no other receipt is.
    for (pop_ms, is_valid) in [(1000, false), (1001, true)] {
        let change = Frame::request(request::CHANGE_MESSAGE_INVISIBLETIME)
            .with("consumerGroup", "g")
            .with("topic", "Popped");
        let change = change
            .with("queueId", 0)
            .with("offset", 1)
            .with("invisibleTime", HOUR_MS);
        let change = change.with("extraInfo", format!("1 {pop_ms} 0 0 0 broker-a 0 1"));
        assert_eq!(code_of(&node, change).await == 0, is_valid, "{pop_ms}");
    }

    // Only the segments with messages older than fileReservedTime expire.
    node.call(Frame::request(request::DELETE_EXPIRED_COMMITLOG))
        .await
        .unwrap();
    let has_expired = async || matches!(min_offset(&node, "Old", 0).await, Ok(1..));
    until("the old messages expire", has_expired).await;
    assert_eq!(min_offset(&node, "Recent", 0).await.unwrap(), 0);

    cluster.restart_all().await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let node = cluster.connect_leader().await;
    for (topic, end) in [("Later", 2), ("%RETRY%g+Popped", 1), ("Recent", 256)] {
        let served = retry(PATIENCE, POLL, async || node.max_offset(topic, 0).await);
        assert_eq!(served.await.unwrap(), end, "{topic}");
    }
}

fn small_segments(nodes: usize) -> Setup {
    let setup = Setup::of(nodes).with("fileReservedTime", "72");
    setup.with("mappedFileSizeCommitLog", "1048576")
}

#[apply(simulated)]
async fn pending_messages_arrive_once_and_not_early() {
    import_and_wait(Cluster::prepare(small_segments(1)).await).await;
}

#[apply(simulated)]
async fn the_new_group_can_be_in_controller_mode() {
    let setup = small_segments(3).with("enableDLegerCommitLog", "false");
    let mut cluster = Cluster::prepare(setup.with("enableControllerMode", "true")).await;
    let peers = Vec::from_iter(cluster.iter().map(|node| node.peer.to_string())).join(";");
    cluster.configure_all(&format!("controllerAddr={peers}"));
    import_and_wait(cluster).await;
}

#[apply(simulated)]
async fn the_new_group_can_be_a_master_and_a_slave() {
    let mut cluster =
        Cluster::prepare(small_segments(2).with("enableDLegerCommitLog", "false")).await;
    for (at, role) in ["SYNC_MASTER", "SLAVE"].into_iter().enumerate() {
        let (naming, port) = (cluster.name_server(0), cluster[at].peer.port());
        let keys = format!(
            "brokerRole={role}\nbrokerId={at}\nnamesrvAddr={naming}\nhaListenPort={port}\n\
             dLegerGroup=\ndLegerPeers=\ndLegerSelfId="
        );
        cluster.configure(at, &keys);
    }
    import_and_wait(cluster).await;
}
