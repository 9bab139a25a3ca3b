//! The configuration and the observer of a broker in the master/slave simulation.

use std::net::{IpAddr, SocketAddr};

use quorumlog_config::Config;
use quorumlog_raft::Committed;

use super::clients::{Observation, Observations, messages_in};
use super::plan::{Machine, Mode, Plan};
use crate::host::process::{OnApply, SLOW_HEARTBEATS, broker_config};

pub(super) const HA_PORT: u16 = 10912;
/// Offset of the wall clocks in milliseconds. It moves them past 2026, where offset epochs begin.
pub(super) const CLOCK_OFFSET_MS: i64 = 100_000_000_000;

/// Value of `brokerRole` in a broker's configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConfiguredRole {
    /// The master role of the group's [`Mode`].
    Master,
    /// `ASYNC_MASTER`, with the other keys of the group's [`Mode`] left in the file.
    AsyncMaster,
    Slave,
}

/// Returns the configuration of the broker on `machine`.
pub(super) fn config(
    plan: &Plan,
    machine: Machine,
    ip: IpAddr,
    role: ConfiguredRole,
    name_servers: &[SocketAddr],
) -> Config {
    let (role, id) = match (role, plan.mode) {
        (ConfiguredRole::Slave, _) => ("SLAVE", machine + 1),
        (ConfiguredRole::AsyncMaster, _) | (_, Mode::Async) => ("ASYNC_MASTER", 0),
        (ConfiguredRole::Master, _) => ("SYNC_MASTER", 0),
    };
    let counts = |total| format!("totalReplicas={total}\ninSyncReplicas=2\n");
    let policy = match plan.mode {
        Mode::Sync | Mode::Async => String::new(),
        Mode::Quorum(total) => counts(total),
        Mode::Adaptive => counts(3) + "enableAutoInSyncReplicas=true\nminInSyncReplicas=1\n",
    };
    let name_servers: Vec<_> = name_servers.iter().map(SocketAddr::to_string).collect();
    let keys = format!(
        "brokerRole={role}\nbrokerId={id}\n{policy}haListenPort={HA_PORT}\nnamesrvAddr={}\n\
         flushDiskType=SYNC_FLUSH\nslaveReadEnable={}\n{SLOW_HEARTBEATS}",
        name_servers.join(";"),
        plan.slave_reads,
    );
    broker_config(ip, plan.segment_bytes, &keys)
}

/// Returns the function that reports the messages in each entry that `broker` applies.
pub(super) fn observe_applied(broker: Machine, observations: Observations) -> OnApply {
    Box::new(move |entry: &Committed| {
        for message in messages_in(&entry.payload) {
            let term = entry.id.term;
            observations.push(Observation::Applied {
                broker,
                term,
                message,
            });
        }
    })
}
