//! The checks of the clock and of the limit of open files.

use std::process::Command;

use procfs::process::{LimitValue, Process};
use quorumlog_broker::server::listener::descriptors_needed;
use quorumlog_client::status::GroupReport;
use quorumlog_config::Config;
use quorumlog_limits::machine_memory_bytes;

use super::finding::{Finding, Level};

/// The clock skew between nodes, in milliseconds, that triggers a warning. It exceeds the time
/// needed to collect the node reports.
const CLOCKS_APART_MS: u64 = 1000;

pub(super) fn clock(group: Option<&GroupReport>) -> Finding {
    let times: Vec<i64> = group
        .iter()
        .flat_map(|group| group.reports())
        .map(|report| report.program.now_ms)
        .collect();
    let asked = Command::new("timedatectl")
        .args(["show", "--property=NTPSynchronized", "--value"])
        .output();
    let answer = asked.ok().filter(|output| output.status.success());
    clocks(
        &times,
        answer.map(|output| output.stdout.starts_with(b"yes")),
    )
}

/// Rates clock skew and NTP status. `times` has the wall clock of each reachable node, in ms.
fn clocks(times: &[i64], is_synchronised: Option<bool>) -> Finding {
    let apart = times
        .iter()
        .max()
        .zip(times.iter().min())
        .filter(|_| times.len() > 1);
    let (is_ok, fact) = match (
        apart.map(|(last, first)| last.abs_diff(*first)),
        is_synchronised,
    ) {
        (Some(ms @ CLOCKS_APART_MS..), _) => {
            (false, format!("the nodes' clocks are {ms} ms apart"))
        }
        (_, Some(false)) => (false, "this machine's clock is not synchronised".into()),
        (Some(_), _) => (
            true,
            "the nodes' clocks are less than a second apart".into(),
        ),
        (None, Some(true)) => (true, "this machine's clock is synchronised".into()),
        (None, None) => (
            false,
            "timedatectl does not report whether the clock is synchronised".into(),
        ),
    };
    Level::Warn.when(!is_ok).finding(
        "clock",
        fact,
        "Run NTP on all nodes. Store times, timers and POP receipts follow the median of their \
         clocks",
    )
}

/// Rates the hard limit of open files. A node raises its soft limit to the hard limit at startup.
pub(super) fn open_files(config: &Config, group: Option<&GroupReport>) -> Finding {
    let of_node = || {
        let process = Process::new(group?.own()?.program.process.cast_signed()).ok()?;
        match process.limits().ok()?.max_open_files.hard_limit {
            LimitValue::Value(limit) => Some(limit),
            LimitValue::Unlimited => Some(u64::MAX),
        }
    };
    let own = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    rate_open_files(config, of_node().or(own).unwrap_or(u64::MAX))
}

fn rate_open_files(config: &Config, limit: u64) -> Finding {
    let mut limits = config.limits.clone();
    limits.fit_to_machine(machine_memory_bytes(), u64::MAX);
    let needed = descriptors_needed(&limits);
    let level = Level::Fail
        .when(limit < 256)
        .max(Level::Warn.when(limit < needed));
    let advice = format!(
        "Each connection uses one file descriptor. Raise the limit to {needed} (ulimit -Hn, or \
         LimitNOFILE in the systemd unit), or lower maxClientConnections"
    );
    level.finding("limits", format!("{limit} open files"), &advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_are_rated_against_the_limit_on_connections() {
        let text = include_str!("../../../../conf/broker-n0.conf");
        for (line, limit, expected) in [
            ("maxClientConnections=1000", 1_256, Level::Ok),
            ("maxClientConnections=1000", 1_255, Level::Warn),
            ("maxClientConnections=10", 255, Level::Fail),
            ("machineMemoryBytes=17179869184", 20_000, Level::Warn),
        ] {
            let config = Config::parse(&format!("{text}{line}"), "f").unwrap();
            let finding = rate_open_files(&config, limit);
            assert!(finding.level == expected, "{line}: {finding}");
        }
    }

    #[test]
    fn clocks_are_rated_by_their_skew_and_their_synchronisation() {
        for (finding, level) in [
            (clocks(&[5, 900], None), Level::Ok),
            (clocks(&[5, 900, -900], Some(true)), Level::Warn),
            (clocks(&[5, 6], Some(false)), Level::Warn),
            (clocks(&[5], None), Level::Warn),
            (clocks(&[], Some(true)), Level::Ok),
        ] {
            assert_eq!(finding.level, level, "{finding}");
        }
    }
}
