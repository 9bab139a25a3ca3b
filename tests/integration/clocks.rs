//! Log time and group wall time across restarts, promotions and restores with changed system
//! clocks. `tests/clients/test_clock_steps.py` covers steps while the group runs.

use crate::common::clocks::{self, HOUR_MS, PROBES, probe, real_ms};
use crate::common::prelude::*;
use crate::storage::recovery::restore;

const TOPIC: &str = "timed";
const LEVELS: &str = "1s 1h";

fn message(key: &str, property: &str, value: i64) -> Message {
    Message::new(TOPIC, 0, key, key.to_owned()).with_property(property, &value.to_string())
}

/// Sends a timer and a delayed message that are due in a second, and asserts that they are the only
/// deliveries since the last call. Any message that was due too early would precede them.
async fn assert_nothing_else_is_due(to: &Connection, from: &mut i64) {
    put(to, &message("soon", "TIMER_DELAY_MS", 1_000)).await;
    put(to, &message("soon", "DELAY", 1)).await;
    let pull = Pull::new("g", TOPIC, 0, *from);
    for record in read_at_least(to, pull, 2, Duration::from_secs(60)).await {
        assert_eq!(record.body, "soon", "delivered early");
        assert_eq!(record.property("DELAY_START_MS"), None);
        *from = record.offset + 1;
    }
}

#[apply(simulated)]
async fn a_pair_recovers_from_a_first_start_with_a_wrong_clock() {
    let dir = crate::common::test_dir();
    let clock = [clocks::clock(&dir.path().join("clock"), 24 * HOUR_MS)];
    let mut pair = Pair::of_files(Vec::new()).await;
    pair.environment = clock[0].environment();
    pair.add(&example_file(0)).await;
    let master = pair.connect(0).await;
    for topic in [PROBES, TOPIC] {
        create_topic(&master, topic).await;
    }
    let environment = std::mem::take(&mut pair.environment);
    pair.add(&example_file(1)).await;
    pair.until_filled(1).await;
    probe(&master, 24 * HOUR_MS).await.unwrap();

    let levels = format!("messageDelayLevel={LEVELS}");
    pair.kill(0);
    pair.restart_with(1, &levels);
    pair.restart_with(0, &levels);
    let (master, mut from) = (pair.connect(0).await, 0);
    put(
        &master,
        &message("timer", "TIMER_DELIVER_MS", real_ms() + HOUR_MS),
    )
    .await;
    assert_nothing_else_is_due(&master, &mut from).await;
    probe(&master, 0).await.unwrap();

    // After a promotion the timer follows the clock, but the delay level does not.
    put(&master, &message("level", "DELAY", 2)).await;
    pair.until_filled(1).await;
    clocks::set(&clock, 8 * HOUR_MS);
    pair.environment = environment;
    pair.kill(1);
    pair.set_master(0, false);
    pair.restart_with(0, "");
    pair.promote(1).await;
    let master = pair.connect(1).await;
    probe(&master, 8 * HOUR_MS).await.unwrap();
    let pull = Pull::new("g", TOPIC, 0, from);
    let due = read_at_least(&master, pull, 1, Duration::from_secs(60)).await;
    assert_eq!(
        Vec::from_iter(due.iter().map(|record| &record.body)),
        ["timer"]
    );
    assert_nothing_else_is_due(&master, &mut (due[0].offset + 1)).await;
}

#[apply(simulated)]
async fn a_majority_restart_sets_wall_time_but_does_not_advance_log_time() {
    let setup = Setup::default().with("messageDelayLevel", LEVELS);
    let (mut cluster, clocks) = clocks::start(setup, 0).await;
    cluster.create_topic(TOPIC, 1).await;
    put(
        &cluster.connect_leader().await,
        &message("level", "DELAY", 2),
    )
    .await;
    let mut from = 0;
    for ahead_ms in [8 * HOUR_MS, -8 * HOUR_MS] {
        cluster.kill(&[0, 1, 2]);
        clocks::set(&clocks, ahead_ms);
        cluster.restart_dead().await;
        let follower = cluster.connect_follower().await;
        probe(&follower, ahead_ms).await.unwrap();
        assert_nothing_else_is_due(&follower, &mut from).await;
    }
}

/// The restore leaves a gap in the queue offsets exactly where the store times step back.
#[apply(simulated)]
async fn searches_by_time_work_after_a_restore_with_an_earlier_clock() {
    let (mut cluster, clocks) = clocks::start(Setup::single(), 8 * HOUR_MS).await;
    let leader = cluster.connect_leader().await;
    let first = probe(&leader, 8 * HOUR_MS).await.unwrap();
    let (file, backup) = (cluster.dir().join("n0.conf"), cluster.dir().join("backup"));
    let store = cluster[0].store.clone();
    quorumlog(&[&"backup", &store, &backup]).unwrap();
    cluster.kill(&[0]);
    std::fs::remove_dir_all(&store).expect("the node's directory");
    restore(&file, &backup);
    clocks::set(&clocks, 0);
    cluster.restart_dead().await;

    let leader = cluster.connect_leader().await;
    let last = probe(&leader, 0).await.unwrap();
    for (time_ms, expected) in [
        (last.store_ms, first.offset),
        (first.store_ms, first.offset),
        (first.store_ms + 1, last.offset + 1),
    ] {
        let found = search_offset(&leader, PROBES, 0, time_ms).await;
        assert_eq!(found, Ok(expected), "at {time_ms}");
    }
}
