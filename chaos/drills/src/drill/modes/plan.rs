//! The replication modes that the drill compares, and the faults that it injects into each.

use crate::drill::deployed::rig::Layout::{self, Group, MasterSlave};

/// A replication mode: a number of brokers and their configuration.
pub struct Mode {
    /// The mode's name in the report.
    pub name: &'static str,
    pub(super) layout: Layout,
    pub(super) brokers: usize,
    /// Configuration lines that select the mode.
    pub(super) config: &'static str,
    /// Whether the mode is allowed to lose acknowledged messages together with the leader.
    pub(super) may_lose: bool,
}

const fn mode(name: &'static str, layout: Layout, brokers: usize, config: &'static str) -> Mode {
    Mode {
        name,
        layout,
        brokers,
        config,
        may_lose: false,
    }
}

/// All modes, in the order of the report.
pub const MODES: [Mode; 8] = [
    mode("DLedger group", Group, 3, ""),
    mode("group, all confirm", Group, 3, "inSyncReplicas=3\n"),
    mode(
        "group, adaptive",
        Group,
        3,
        "inSyncReplicas=3\nenableAutoInSyncReplicas=true\n",
    ),
    mode("SYNC_MASTER", MasterSlave, 2, "brokerRole=SYNC_MASTER\n"),
    mode(
        "quorum write",
        MasterSlave,
        3,
        "totalReplicas=3\ninSyncReplicas=2\n",
    ),
    Mode {
        may_lose: true,
        ..mode(
            "quorum write, adaptive",
            MasterSlave,
            3,
            "totalReplicas=3\ninSyncReplicas=2\nminInSyncReplicas=1\n\
             enableAutoInSyncReplicas=true\n",
        )
    },
    mode(
        "all slaves confirm",
        MasterSlave,
        3,
        "totalReplicas=3\ninSyncReplicas=3\n",
    ),
    Mode {
        may_lose: true,
        ..mode("ASYNC_MASTER", MasterSlave, 2, "brokerRole=ASYNC_MASTER\n")
    },
];

/// A fault. All brokers are in sync again before the next fault is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    KillOne,
    KillTwo,
    PauseOne,
    FallBehind,
    /// One follower of a group, or every slave, runs only for short moments.
    SlowDown,
    KillLeader,
}

impl Mode {
    /// Returns the `brokerRole` to which a slave is promoted.
    pub(super) fn master_role(&self) -> &'static str {
        if self.config.contains("ASYNC_MASTER") {
            "ASYNC_MASTER"
        } else {
            "SYNC_MASTER"
        }
    }

    /// Returns the faults to inject, in order, each with its name in the report.
    pub(super) fn faults(&self) -> impl Iterator<Item = (Fault, &'static str)> {
        let all = [
            (Fault::KillOne, "one replica killed"),
            (Fault::KillTwo, "two replicas killed"),
            (Fault::PauseOne, "one replica paused"),
            (Fault::FallBehind, "one replica lagging"),
            match self.layout {
                MasterSlave => (Fault::SlowDown, "slaves slow"),
                _ => (Fault::SlowDown, "one replica slow"),
            },
            (Fault::KillLeader, "leader killed"),
        ];
        all.into_iter()
            .filter(|(fault, _)| self.brokers > 2 || *fault != Fault::KillTwo)
    }
}
