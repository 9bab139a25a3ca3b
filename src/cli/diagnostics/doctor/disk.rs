//! The checks of the data directory, its free space and its fsync latency.

use std::path::Path;
use std::time::Duration;

use quorumlog_broker::node::data_dir::holds_rocketmq;
use quorumlog_config::Config;
use quorumlog_raft::offline::is_unrecovered;
use quorumlog_runtime::env::Env;

use super::finding::{Finding, Level};
use crate::bench;

const SYNC_FOR: Duration = Duration::from_secs(1);

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    const TMPFS: u32 = 0x0102_1994;
    const ELSEWHERE: &str = "Set storePathRootDir to another directory";
    // The data directory does not exist before the first start. Test its nearest existing parent.
    let log = config.dir.join("log");
    let there = log
        .ancestors()
        .find(|dir| dir.exists())
        .unwrap_or(Path::new("."));
    let dir = config.dir.display();
    let looked =
        tempfile::tempfile_in(there).and_then(|file| Ok((rustix::fs::fstatfs(&file)?, file)));
    let (system, file) = match looked {
        Ok(looked) => looked,
        Err(error) => {
            let fact = format!("cannot write to {dir}: {error}");
            return vec![Level::Fail.finding(
                "directory",
                fact,
                "Free disk space and grant this user write access, or change storePathRootDir",
            )];
        }
    };
    let (level, fact) = match () {
        () if holds_rocketmq(&*Env::real().files, &config.dir) => {
            (Level::Fail, "contains a RocketMQ store")
        }
        () if system.f_type as u32 == TMPFS => (
            Level::Warn,
            "is in memory (tmpfs): a reboot or power failure loses all data",
        ),
        () if config.dir.starts_with("/tmp") => (
            Level::Warn,
            "is under /tmp, which many systems clear at boot",
        ),
        () => (Level::Ok, "is writable"),
    };
    let syncs = match bench::sync_p99(&file, SYNC_FOR) {
        Ok(p99) => syncs(p99, config),
        Err(error) => Level::Fail.finding(
            "fsync",
            error,
            "Free disk space, or check the kernel log for disk errors",
        ),
    };
    let free = system.f_bavail * system.f_frsize as u64;
    let used = system.f_blocks.saturating_sub(system.f_bfree) * system.f_frsize as u64;
    vec![
        level.finding("directory", format!("{dir} {fact}"), ELSEWHERE),
        space(used, free, config),
        syncs,
    ]
}

/// Returns a finding if the node would refuse to start with the data directory `dir`.
pub(super) fn unfinished_recovery(dir: &Path) -> Option<Finding> {
    const ADVICE: &str = "Repeat `quorumlog recover` or `quorumlog import`. If another node has \
                          the data, replace the directory with an empty one";
    let name = dir.display();
    let fact = format!("{name} holds a backup, or an unfinished recovery or import");
    is_unrecovered(&*Env::real().files, dir).then(|| Level::Fail.finding("directory", fact, ADVICE))
}

fn space(used: u64, free: u64, config: &Config) -> Finding {
    let (needed, keys) = (
        config.disk_reserve + config.segment_bytes,
        &config.retention,
    );
    let percent = (used * 100).div_ceil((used + free).max(1)) as u8;
    let level = Level::Fail
        .when(free < needed || percent > keys.refused_percent)
        .max(Level::Warn.when(free / 2 < needed || percent > keys.expired_percent));
    let fact = format!(
        "{percent} % used, {} MiB free; sends are rejected above {} % or below {} MiB",
        free >> 20,
        keys.refused_percent,
        needed >> 20
    );
    level.finding(
        "disk space",
        fact,
        "Free disk space, or lower fileReservedTime",
    )
}

/// Rates the fsync latency. An election needs two consecutive fsyncs (the candidate's vote and a
/// voter's), and both must complete within the minimum election timeout.
fn syncs(p99: Duration, config: &Config) -> Finding {
    let needed = config.election_min / 2;
    let fails = p99 >= needed && config.group.peers.len() > 1;
    let level = Level::Fail
        .when(fails)
        .max(Level::Warn.when(p99 >= needed / 3));
    let fact = format!("p99 {:.2} ms", p99.as_secs_f64() * 1000.0);
    if config.is_master_slave() {
        return level.finding("fsync", fact, "Use a faster, dedicated disk");
    }
    let fact = format!("{fact}; elections need less than {} ms", needed.as_millis());
    level.finding(
        "fsync",
        fact,
        "Use a faster, dedicated disk, or raise raftElectionTimeoutMin and raftElectionTimeoutMax",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_are_rated_against_the_configuration() {
        let text = include_str!("../../../../conf/broker-n0.conf");
        let group = Config::parse(text, "f").unwrap();
        let slow = Config::parse(
            &format!("{text}raftElectionTimeoutMin=900\nraftElectionTimeoutMax=1800"),
            "f",
        )
        .unwrap();
        let ms = Duration::from_millis;
        for (finding, level) in [
            (syncs(ms(24), &group), Level::Ok),
            (syncs(ms(25), &group), Level::Warn),
            (syncs(ms(75), &group), Level::Fail),
            (syncs(ms(75), &slow), Level::Ok),
            (space(0, 2 << 30, &group), Level::Ok),
            (space(0, 1 << 30, &group), Level::Warn),
            (space(0, 1 << 29, &group), Level::Fail),
            (space(80 << 30, 20 << 30, &group), Level::Warn),
            (space(91 << 30, 9 << 30, &group), Level::Fail),
        ] {
            assert_eq!(finding.level, level, "{finding}");
        }
    }
}
