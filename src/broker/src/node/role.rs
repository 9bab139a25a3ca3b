//! Decides the identity and role with which a node starts, and maintains the role files.
//!
//! In master/slave mode the master is the only Raft voter, and the slaves are learners. A slave is
//! promoted in these steps:
//!
//! 1. Every successful start records the configured role in the file `brokerRole`.
//! 2. The operator changes `brokerRole` from `SLAVE` to a master role and restarts the broker.
//! 3. `plan_start` sees the change and claims a promotion. Raft then consults the other brokers,
//!    fetches missing entries, and makes this node the only voter.
//! 4. The node records `master` when it leads, or when another promotion has superseded its own. A
//!    restart before that repeats step 3.
//!
//! Only the change requests a promotion; a master role in the configuration does not. The old
//! master can therefore restart with its old file: it learns of its successor from the other
//! brokers or from a name server, and runs as a slave.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorumlog_config::{BrokerRole, Config, Copies, MembershipConfig, controller_voters};
use quorumlog_raft::group::{MasterClaim, StartRole};
use quorumlog_raft::log::identity_in;
use quorumlog_raft::{Group, is_remote};
use quorumlog_runtime::env::{Env, Files};
use quorumlog_runtime::tasks::Tasks;

use super::data_dir::{exists, read_text, remove, write_text};
use super::error::StartError;
use super::master_discovery;

/// Name of the file that contains `master` or `slave`: the last role that the broker has
/// assumed.
const ROLE_FILE: &str = "brokerRole";
/// Name of the file that makes the next start behave as with `--alone`.
const ALONE_FILE: &str = "alone";

/// How long a master that can acknowledge writes without a slave waits for its slaves at startup.
/// It must exceed the 25 s for which a stopped slave keeps its record of losing the master.
const SLAVE_WAIT: Duration = Duration::from_secs(30);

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
    /// Whether the operator has accepted the loss of unreachable replicas for this start.
    pub alone: bool,
}

/// Returns the Raft role with which the node starts. This function does no I/O.
pub(super) fn plan_start(config: &Config, history: &RoleHistory) -> StartRole {
    match config.role {
        Some(BrokerRole::Slave { .. }) => StartRole::Slave,
        Some(BrokerRole::Learner) => {
            let voters = config.controllers.as_deref().map(controller_voters);
            let main_site = config.main_site.clone().map(|site| site.voters);
            let leaders = main_site.or(voters).unwrap_or_default();
            StartRole::Learner { leaders }
        }
        None if expands(config, history) => StartRole::ExpandToVoters,
        None if history.previous.is_none() => StartRole::Voter,
        Some(BrokerRole::Master) | None => {
            let is_promotion =
                config.role.is_some() && history.previous == Some(RecordedRole::Slave);
            // If every write needs a slave's acknowledgement, the operator has chosen consistency
            // over availability, and the master waits without a limit.
            let acks = &config.acks;
            let acks_alone = !acks.is_enabled || matches!(acks.copies, Copies::AtMost(_));
            StartRole::Master(MasterClaim {
                is_promotion,
                accepts_loss: history.alone,
                patience: (acks_alone && !is_promotion).then_some(SLAVE_WAIT),
            })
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
/// slave waits until its master assigns an identity. A master waits until the name servers confirm
/// that no replica has data. It then creates a group whose name includes the current time, so that
/// slaves can distinguish its log from an earlier log.
pub(super) async fn identify(
    config: &mut Config,
    env: &Env,
    history: &RoleHistory,
) -> Result<(), StartError> {
    let (group, node) = match (identity_in(&*env.files, &config.dir), config.role) {
        (Some(identity), _) if is_remote(identity.node) != config.is_remote() => {
            return Err(match config.is_remote() {
                true => StartError::NotRemote(config.dir.clone()),
                false => StartError::Remote(config.dir.clone()),
            });
        }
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
            master_discovery::confirm_first_start(config, env, history.alone).await?;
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
#[derive(Clone)]
pub struct RoleFiles {
    files: Arc<dyn Files>,
    role: PathBuf,
    alone: PathBuf,
}

impl RoleFiles {
    /// Refers to the role files in the data directory `dir`. They need not exist.
    pub fn new(env: &Env, dir: &Path) -> RoleFiles {
        RoleFiles {
            files: env.files.clone(),
            role: dir.join(ROLE_FILE),
            alone: dir.join(ALONE_FILE),
        }
    }

    /// Reads the files for one start. An acceptance of loss is consumed, so it applies only once.
    pub(super) fn take(&self) -> Result<RoleHistory, StartError> {
        let files = &*self.files;
        let role = || match read_text(files, &self.role).as_str() {
            "slave" => RecordedRole::Slave,
            _ => RecordedRole::Master,
        };
        let history = RoleHistory {
            previous: exists(files, &self.role).then(role),
            alone: exists(files, &self.alone),
        };
        self.set_alone(false)?;
        Ok(history)
    }

    /// Makes the next start with a master role a promotion. With `alone`, that promotion skips
    /// unreachable replicas.
    ///
    /// # Errors
    ///
    /// Returns [`StartError::Write`] if a file cannot be written.
    pub fn request_promotion(&self, alone: bool) -> Result<(), StartError> {
        write_text(&*self.files, &self.role, "slave")?;
        self.set_alone(alone)
    }

    /// Reverts [`RoleFiles::request_promotion`] for a broker that is configured with `role`.
    ///
    /// # Errors
    ///
    /// Returns [`StartError::Write`] if a file cannot be written.
    pub fn cancel_promotion(&self, role: Option<BrokerRole>) -> Result<(), StartError> {
        self.set_alone(false)?;
        self.record_role(role)
    }

    pub(super) fn set_alone(&self, alone: bool) -> Result<(), StartError> {
        if alone {
            write_text(&*self.files, &self.alone, "true")
        } else {
            remove(&*self.files, &self.alone)
        }
    }

    /// Durably records the role of a master or a slave. Does nothing for other nodes.
    pub(super) fn record_role(&self, role: Option<BrokerRole>) -> Result<(), StartError> {
        match role {
            Some(BrokerRole::Master) => write_text(&*self.files, &self.role, "master"),
            Some(BrokerRole::Slave { .. }) => write_text(&*self.files, &self.role, "slave"),
            Some(BrokerRole::Learner) | None => Ok(()),
        }
    }

    /// Removes the role files, without an fsync of the directory.
    pub(super) fn clear(&self) -> std::io::Result<()> {
        for path in [&self.role, &self.alone] {
            if self.files.exists(path)? {
                self.files.remove(path)?;
            }
        }
        Ok(())
    }

    /// Records the role of a started node, or adds a task that does so when the role is settled.
    pub(super) fn maintain(
        self,
        role: Option<BrokerRole>,
        expands: bool,
        group: &Group,
        tasks: &Tasks,
    ) -> Result<(), StartError> {
        if role == Some(BrokerRole::Master) {
            tasks.spawn_finite("role file", self.track_master(group.clone()));
        } else if expands {
            tasks.spawn_finite("role file", self.clear_role_when_expanded(group.clone()));
        } else {
            self.record_role(role)?;
        }
        Ok(())
    }

    /// Removes the role file once the former master and slaves serve as a group of voters.
    async fn clear_role_when_expanded(self, group: Group) {
        let mut view = group.view();
        let expanded = view.wait_for(|view| view.ready && view.voters.len() > 1);
        if expanded.await.is_ok()
            && let Err(error) = self.files.remove(&self.role)
        {
            tracing::warn!(
                "cannot remove the obsolete master/slave role file {}: {error}. The broker \
                 continues as a voter; delete the file manually",
                self.role.display()
            );
        }
    }

    /// Records the master role once the takeover has ended. Then logs a warning when this node
    /// turns out to be a slave.
    async fn track_master(self, group: Group) {
        if let Some(mut standing) = group.standing() {
            let _ = standing.wait_for(|now| !now.is_candidate).await;
        }
        if let Err(error) = self.record_role(Some(BrokerRole::Master)) {
            tracing::warn!("{error}");
        }
        let mut view = group.view();
        let follows = view.wait_for(|view| view.leader.is_some_and(|leader| leader != view.node));
        if follows.await.is_ok() {
            tracing::warn!(
                "another broker is now the master, so this broker runs as a slave regardless of \
                 brokerRole. Set brokerRole=SLAVE and an unused brokerId in its configuration \
                 file. To make this broker the master again, run `quorumlog promote`"
            );
        }
    }
}

#[cfg(test)]
mod tests;
