//! Nodes with wrong system clocks. On real processes, they need the package `faketime`.

use std::path::Path;
use std::time::Duration;

use quorumlog_chaos::faults::clock::WallClock;
pub use quorumlog_drills::simulator::wall_ms as real_ms;
use quorumlog_drills::wire::{Connection, Message, Pull, Record};

use super::requests::put;
use super::{Cluster, Setup, read_at_least};

pub const HOUR_MS: i64 = 3_600_000;
/// The topic of [`probe`]. It has one queue.
pub const PROBES: &str = "probes";
/// The largest error of group wall time that a test accepts, in ms. The broker tolerates 1 s.
const ERROR_MAX_MS: i64 = 2_000;

#[derive(Debug, thiserror::Error)]
#[error("the store time is {found_ms} ms ahead, not {ahead_ms}")]
pub struct WrongTime {
    found_ms: i64,
    ahead_ms: i64,
}

/// Creates a system clock that is `ahead_ms` ahead of the real time.
pub fn clock(file: &Path, ahead_ms: i64) -> WallClock {
    let clock = WallClock::create(file).expect("a fake clock");
    set(std::slice::from_ref(&clock), ahead_ms);
    clock
}

/// Steps the clocks to `ahead_ms` ahead of the real time.
pub fn set(clocks: &[WallClock], ahead_ms: i64) {
    let by = Duration::from_millis(ahead_ms.unsigned_abs());
    for clock in clocks {
        let set = match ahead_ms {
            0.. => clock.ahead(by),
            _ => clock.behind(by),
        };
        set.expect("a fake clock");
    }
}

/// Starts a cluster whose system clocks are `ahead_ms` ahead, and creates the topic [`PROBES`].
/// Returns one clock for each node.
pub async fn start(setup: Setup, ahead_ms: i64) -> (Cluster, Vec<WallClock>) {
    let mut clocks = Vec::new();
    let nodes = setup.nodes;
    let mut cluster = Cluster::prepare(setup).await;
    for at in 0..nodes {
        let clock = clock(&cluster.dir().join(format!("n{at}.clock")), ahead_ms);
        clock.apply(&mut cluster.processes[at].launch);
        clocks.push(clock);
    }
    cluster.restart_dead().await;
    cluster.create_topic(PROBES, 1).await;
    (cluster, clocks)
}

/// Stores a message in [`PROBES`]. Returns its record as `Ok` if its store time shows that group
/// wall time is `ahead_ms` ahead of the real time.
pub async fn probe(to: &Connection, ahead_ms: i64) -> Result<Record, WrongTime> {
    let before_ms = real_ms();
    let key = format!("probe-{before_ms}");
    let offset = put(to, &Message::new(PROBES, 0, &key, "probe")).await;
    let expected = before_ms - ERROR_MAX_MS..=real_ms() + ERROR_MAX_MS;
    let pull = Pull::new("probers", PROBES, 0, offset);
    let mut records = read_at_least(to, pull, 1, Duration::from_secs(60)).await;
    let record = records.remove(0);
    if expected.contains(&(record.store_ms - ahead_ms)) {
        return Ok(record);
    }
    let found_ms = record.store_ms - before_ms;
    Err(WrongTime { found_ms, ahead_ms })
}
