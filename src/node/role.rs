//! Decides the identity and role with which a node starts, and maintains the role files.
//!
//! In master/slave mode the master is the only Raft voter, and the slaves are learners. A slave is
//! promoted in these steps:
//!
//! 1. Every successful start records the configured role in the file `brokerRole`.
//! 2. The operator changes `brokerRole` from `SLAVE` to a master role and restarts the broker.
//! 3. `plan_start` sees the change and returns [`StartRole::Promote`]. Raft then fetches missing
//!    entries from the other brokers and begins a new epoch with this node as the only voter.
//! 4. The start succeeds and records `master`. A crash before that repeats step 3.
//!
//! Only the change requests a promotion; a master role in the configuration does not. The
//! old master can therefore restart with its old file: it learns of the new epoch from the other
//! brokers and becomes a slave. This assumes that it reaches a broker that knows the new epoch, so
//! a master waits for its slaves at every start, within the limits that `plan_start` sets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorumlog_raft::env::{Env, Files};
use quorumlog_raft::group::{LearnerWait, StartRole};
use quorumlog_raft::log::identity_in;
use quorumlog_raft::{Group, NodeId};
use tokio::time::sleep;

use super::data_dir::{exists, read_text, write_text};
use super::error::StartError;
use super::master_discovery;
use crate::config::{BrokerRole, Config, Copies, MembershipConfig, controller_voters};

/// Name of the file that contains `master` or `slave`: the configured role at the last successful
/// start.
const ROLE_FILE: &str = "brokerRole";
/// Name of the file that contains the node ids of [`RoleHistory::lost_slaves`], separated by
/// spaces.
const LOST_SLAVES_FILE: &str = "lostSlaves";

/// How long a master that can acknowledge writes without a slave waits for its slaves at startup.
const SLAVE_WAIT: Duration = Duration::from_secs(30);
/// How long a master waits for its slaves at startup with `--alone`: just enough for running slaves
/// to respond.
const SLAVE_WAIT_ALONE: Duration = Duration::from_secs(2);
const LOST_SLAVES_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecordedRole {
    Master,
    Slave,
}

/// Content of the role files at startup.
#[derive(Debug, Default)]
pub(super) struct RoleHistory {
    /// The role at the last successful start, or `None` if the data directory is new or was not
    /// used in master/slave mode.
    previous: Option<RecordedRole>,
    /// Slaves that were unreachable at a start with `--alone` and have not connected since. The
    /// master does not wait for them at later starts.
    pub lost_slaves: BTreeSet<NodeId>,
}

/// Returns the Raft role with which the node starts. This function does no I/O.
///
/// `alone` is the `--alone` flag. `master` is the node id and peer address of a slave's master, if
/// the master is known.
pub(super) fn plan_start(
    config: &Config,
    history: &RoleHistory,
    alone: bool,
    master: Option<(NodeId, String)>,
) -> StartRole {
    let wait = |timeout| LearnerWait {
        timeout: alone.then_some(SLAVE_WAIT_ALONE).or(timeout),
        lost: history.lost_slaves.clone(),
    };
    match config.role {
        Some(BrokerRole::Slave { .. }) => StartRole::Learner {
            leaders: BTreeMap::from_iter(master),
        },
        Some(BrokerRole::Learner) => {
            let voters = config.controllers.as_deref().map(controller_voters);
            let leaders = voters.unwrap_or_default();
            StartRole::Learner { leaders }
        }
        // Another slave may have acknowledged messages that this slave lacks.
        Some(BrokerRole::Master) if history.previous == Some(RecordedRole::Slave) => {
            StartRole::Promote(wait(None))
        }
        None if expands(config, history) => StartRole::ExpandToVoters,
        None if config.group.peers.len() > 1 => StartRole::Voter,
        Some(BrokerRole::Master) | None => {
            // If every write needs a slave's acknowledgement, the operator has chosen consistency
            // over availability, and the master waits without a limit.
            let acks = &config.acks;
            let acks_alone = !acks.is_enabled || matches!(acks.copies, Copies::AtMost(_));
            StartRole::SoleVoter(wait(acks_alone.then_some(SLAVE_WAIT)))
        }
    }
}

/// Returns whether a former master or slave is now configured as one of several voters.
fn expands(config: &Config, history: &RoleHistory) -> bool {
    config.group.peers.len() > 1 && history.previous.is_some()
}

/// Sets the group name and node id in `config`. Only voters have them in their configuration file.
///
/// Any other node uses the identity recorded in its data directory. If the directory is empty, a
/// slave waits until its master assigns an identity. A master instead creates a group whose name
/// includes the current time, so that slaves can distinguish its log from an earlier log.
pub(super) async fn identify(
    config: &mut Config,
    env: &Env,
    history: &RoleHistory,
    accept_empty: bool,
) -> Result<(), StartError> {
    let (group, node) = match (identity_in(&*env.files, &config.dir), config.role) {
        (Some(identity), None)
            if expands(config, history)
                && (identity.group != config.group.name || identity.node != config.group.node) =>
        {
            let dir = config.dir.clone();
            return Err(StartError::IdentityChanged { dir, identity });
        }
        (_, None) => return Ok(()),
        (Some(identity), Some(_)) => (identity.group, identity.node),
        (None, Some(BrokerRole::Master)) => {
            if !accept_empty {
                master_discovery::check_no_other_brokers(config, env).await?;
            }
            (format!("{}.{}", config.broker_name, env.clock.wall_ms()), 1)
        }
        (None, Some(BrokerRole::Slave { .. } | BrokerRole::Learner)) => {
            master_discovery::join(config, env).await?
        }
    };
    let address = config.group.peers[&config.group.node].clone();
    config.group = MembershipConfig::single_node(&group, node, address);
    Ok(())
}

/// The files in a data directory that record a broker's master/slave role between starts.
pub struct RoleFiles {
    files: Arc<dyn Files>,
    role: PathBuf,
    lost_slaves: PathBuf,
}

impl RoleFiles {
    /// Refers to the role files in the data directory `dir`. They need not exist.
    pub fn new(env: &Env, dir: &Path) -> RoleFiles {
        RoleFiles {
            files: env.files.clone(),
            role: dir.join(ROLE_FILE),
            lost_slaves: dir.join(LOST_SLAVES_FILE),
        }
    }

    pub(super) fn read(&self) -> RoleHistory {
        let files = &*self.files;
        let role = || match read_text(files, &self.role).as_str() {
            "slave" => RecordedRole::Slave,
            _ => RecordedRole::Master,
        };
        let lost = read_text(files, &self.lost_slaves);
        let lost = lost.split_whitespace().filter_map(|id| id.parse().ok());
        RoleHistory {
            previous: exists(files, &self.role).then(role),
            lost_slaves: lost.collect(),
        }
    }

    /// Durably records the role of a master or a slave. Does nothing for other nodes.
    ///
    /// # Errors
    ///
    /// Returns [`StartError::Write`] if the role file cannot be written.
    pub fn record_role(&self, role: Option<BrokerRole>) -> Result<(), StartError> {
        match role {
            Some(BrokerRole::Master) => write_text(&*self.files, &self.role, "master"),
            Some(BrokerRole::Slave { .. }) => write_text(&*self.files, &self.role, "slave"),
            Some(BrokerRole::Learner) | None => Ok(()),
        }
    }

    /// Removes the role file once the former master and slaves serve as a group of voters.
    pub(super) async fn clear_role_when_expanded(self, group: Group) {
        let mut view = group.view();
        let expanded = view.wait_for(|view| view.ready && view.voters.len() > 1);
        if expanded.await.is_ok()
            && let Err(error) = self.files.remove(&self.role)
        {
            tracing::warn!(
                "cannot remove the obsolete master/slave role file {}: {error}. The broker continues as a voter; delete the file manually",
                self.role.display()
            );
        }
    }

    /// Records the `lost` slaves, and removes each slave from the record when that slave connects.
    pub(super) async fn track_lost_slaves(self, group: Group, mut lost: BTreeSet<NodeId>) {
        loop {
            let ids: Vec<String> = lost.iter().map(NodeId::to_string).collect();
            if let Err(error) = write_text(&*self.files, &self.lost_slaves, &ids.join(" ")) {
                tracing::warn!("{error}");
            }
            if lost.is_empty() {
                return;
            }
            let before = lost.len();
            while lost.len() == before {
                sleep(LOST_SLAVES_POLL_INTERVAL).await;
                let unreachable = group.unreachable_peers(Duration::from_nanos(1));
                lost.retain(|slave| unreachable.contains(slave));
            }
        }
    }
}

#[cfg(test)]
mod tests;
