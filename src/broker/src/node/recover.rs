//! Backup of a node, and recovery of a group from one data directory or from a backup.
//!
//! [`quorumlog_raft::offline`] copies and changes the log. This module adds the broker's part: the
//! verification of messages, the new offset epoch with its audit record, and the role files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use quorumlog_config::{BrokerRole, CONTROLLERS_FILE, Config, MembershipConfig};
use quorumlog_raft::log::identity_in;
use quorumlog_raft::offline::{self, Contents, Links, OfflineError, OnProgress, Purpose, Sources};
use quorumlog_raft::{LogReader, is_remote};
use quorumlog_runtime::env::{Env, HANDSHAKE_FAILED};
use quorumlog_store::format::describe::{Described, describe};
use quorumlog_store::salvage::SalvageError;
use quorumlog_store::space::SpaceError;
use quorumlog_store::{Command, EntryBuilder, PlacementChange, QueueEnd, StoreError, queue_ends};
use tokio::time::timeout;

use super::lookup::Lookup;
use super::raft_config::raft_config;
use super::role::RoleFiles;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Reason why a backup or a recovery failed. Each message states the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The configuration is that of a slave.
    #[error(
        "the recovered broker becomes the master, but it is configured as a slave. Set brokerId=0 \
         and brokerRole=SYNC_MASTER or ASYNC_MASTER in its file"
    )]
    Slave,
    /// The configuration is that of a learner in controller mode.
    #[error(
        "the recovered broker must be a voter, but controllerAddr does not list it, or its \
         address is in use. Add it to controllerAddr, and stop it if it is running"
    )]
    Learner,
    /// The configuration is that of a remote replica.
    #[error(
        "the recovered broker must be a voter, but it is configured as a remote replica. Remove \
         asyncLearner, and list the nodes of the new group in its file \
         (docs/guides/runbooks.md#recover-from-the-loss-of-the-main-site)"
    )]
    Remote,
    /// A name server lists a running broker with this `brokerName`, at this address.
    #[error(
        "the broker at {0} is running and has data of this brokerName. If the group still works, \
         do not recover it. Otherwise stop that broker, and recover the most recent log"
    )]
    BrokerRunning(String),
    /// The data directory for a salvage has content.
    #[error(
        "{0} is not empty, and a salvage writes a new log there. Move the directory to a safe \
         place, and pass its new path with --from"
    )]
    Occupied(PathBuf),
    /// The disk is too small.
    #[error(transparent)]
    Space(#[from] SpaceError),
    /// The damaged log cannot be read.
    #[error(transparent)]
    Salvage(#[from] SalvageError),
    /// The log cannot be copied or recovered.
    #[error(transparent)]
    Offline(#[from] OfflineError),
}

/// Summary of a verified data directory or backup.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The owner and the extent of the log.
    pub log: Contents,
    /// Store time of the newest retained message, in Unix milliseconds.
    pub newest_message_ms: Option<i64>,
}

impl Summary {
    /// Describes the end of the log for operators.
    pub fn end(&self) -> String {
        let time = self.newest_message_ms;
        let message = match time.and_then(|ms| Timestamp::from_millisecond(ms).ok()) {
            Some(time) => format!("newest message stored at {}", time.strftime("%F %T%.3fZ")),
            None => "no retained messages".to_string(),
        };
        format!("entry {} ({message})", self.log.last)
    }
}

/// Verifies the operations of a payload, and raises `newest_ms` to the store times of its messages.
fn check_payload(
    payload: &[u8],
    newest_ms: &mut Option<i64>,
) -> Result<(), quorumlog_raft::BoxError> {
    for operation in describe(payload)? {
        let record = match &operation {
            Described::Send(records) => records.last(),
            Described::Delivery { record, .. } | Described::Requeue(record) => Some(record),
            Described::Command(_) => None,
        };
        *newest_ms = record.map(|record| record.store_ms()).max(*newest_ms);
    }
    Ok(())
}

/// Copies the data directory `from`, whose node may be running, to the new directory `to`, and
/// verifies the copy. A node can use the copy only after a [`Recovery`]. Blocks on disk I/O.
///
/// # Errors
///
/// See [`offline::backup`].
pub fn backup(
    env: &Env,
    from: &Path,
    to: &Path,
    progress: OnProgress<'_>,
) -> Result<Summary, RecoverError> {
    let mut newest_message_ms = None;
    let mut check = |payload: &[u8]| check_payload(payload, &mut newest_message_ms);
    let log = offline::backup(&*env.files, from, to, &mut check, progress)?;
    Ok(Summary {
        log,
        newest_message_ms,
    })
}

/// Like [`backup`], with hard links. Reads no segment that is unchanged since the `earlier` backup,
/// so the summary has the newest message of the other segments. Blocks on disk I/O.
///
/// # Errors
///
/// See [`offline::linked_backup`].
pub fn linked_backup(
    env: &Env,
    from: &Path,
    to: &Path,
    earlier: &Links,
    progress: OnProgress<'_>,
) -> Result<Summary, RecoverError> {
    let mut newest_message_ms = None;
    let mut check = |payload: &[u8]| check_payload(payload, &mut newest_message_ms);
    let log = offline::linked_backup(&*env.files, from, to, earlier, &mut check, progress)?;
    Ok(Summary {
        log,
        newest_message_ms,
    })
}

/// The result of a [`Recovery`].
#[derive(Debug)]
pub struct Recovered {
    /// The name of the recovered group.
    pub group: String,
    /// The last kept message of each queue. A failure to compute it does not fail the recovery.
    pub queues: Result<Vec<QueueEnd>, StoreError>,
}

/// A recovery that has been checked but not executed. A node that has run before cannot start while
/// this value exists.
pub struct Recovery {
    log: offline::Recovery,
    config: Config,
    env: Env,
    summary: Summary,
}

impl Recovery {
    /// Checks that the group of `config` can be recovered from the node's data directory, or from
    /// the backup `from`. Changes no data. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the configured node cannot lead, or if a name server lists another broker of the
    /// group that is running. See also [`offline::Recovery::plan`].
    pub async fn plan(
        config: Config,
        env: &Env,
        from: Option<&Path>,
        progress: OnProgress<'_>,
    ) -> Result<Recovery, RecoverError> {
        Recovery::plan_from(config, env, Sources::backup(from), progress).await
    }

    /// Like [`Recovery::plan`], with further sources.
    ///
    /// # Errors
    ///
    /// See [`Recovery::plan`].
    pub async fn plan_from(
        mut config: Config,
        env: &Env,
        from: Sources<'_>,
        progress: OnProgress<'_>,
    ) -> Result<Recovery, RecoverError> {
        let owner = identity_in(&*env.files, from.backup.unwrap_or(&config.dir));
        check_role(&config)?;
        // The file of a master names neither its group nor its node id.
        if let (Some(BrokerRole::Master), Some(owner)) = (config.role, owner) {
            let address = config.group.peers[&config.group.node].clone();
            let node = if is_remote(owner.node) { 1 } else { owner.node };
            config.group = MembershipConfig::single_node(&owner.group, node, address);
        }
        let mut newest_message_ms = None;
        let mut check = |payload: &[u8]| check_payload(payload, &mut newest_message_ms);
        let log =
            offline::Recovery::plan(raft_config(&config), env, from, &mut check, progress).await?;
        check_unregistered(&config, env).await?;
        let summary = Summary {
            log: log.contents().clone(),
            newest_message_ms,
        };
        Ok(Recovery {
            log,
            config,
            env: env.clone(),
            summary,
        })
    }

    /// Returns what the recovered group will have. Everything after it may be lost.
    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Returns the changes to the end of the log, which the summary already includes.
    pub fn changes(&self) -> offline::TailChanges {
        self.log.changes()
    }

    /// Returns the limits of the check for running members.
    pub fn unchecked(&self) -> &offline::Unchecked {
        self.log.unchecked()
    }

    /// Sets the effect on the original group, and returns it with all addresses to fence.
    ///
    /// # Errors
    ///
    /// See [`offline::Recovery::set_purpose`].
    pub fn set_purpose(&mut self, purpose: Purpose) -> Result<&Purpose, RecoverError> {
        Ok(self.log.set_purpose(purpose)?)
    }

    /// Executes the recovery. `reason` is added to the audit record. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// See [`offline::Recovery::execute`].
    pub async fn execute(
        self,
        reason: &str,
        progress: OnProgress<'_>,
    ) -> Result<Recovered, RecoverError> {
        let record = format!(
            "recovered from the log of {}, everything after {} may be lost: {reason}",
            self.summary.log.identity,
            self.summary.end()
        );
        let payload = self.first_payload(record);
        let mut queues = Ok(Vec::new());
        let prepare = |log: &LogReader, progress: OnProgress<'_>| {
            queues = queue_ends(&*self.env.files, &self.config.dir, log, progress);
            forget_old_group(&self.config, &self.env)
        };
        let group = self.log.execute(payload, prepare, progress).await?;
        Ok(Recovered { group, queues })
    }

    /// Returns the entry that begins an offset epoch with the audit `record`, and ends the
    /// maintenance of all nodes. A new node would otherwise inherit it with the id of an old node.
    fn first_payload(&self, record: String) -> Bytes {
        let wall_ms = self.env.clock.wall_ms();
        let mut builder = EntryBuilder::new();
        builder.push_command(&Command::BeginEpoch { wall_ms, record });
        let old = self.summary.log.members.nodes.keys();
        let nodes: BTreeSet<_> = old.chain(self.config.group.peers.keys()).collect();
        for node in nodes {
            builder.push_command(&Command::Place(*node, PlacementChange::EndMaintenance));
        }
        builder.take()
    }
}

/// Fails if the node `config` cannot lead a new group.
pub(super) fn check_role(config: &Config) -> Result<(), RecoverError> {
    match config.role {
        _ if config.is_remote() => Err(RecoverError::Remote),
        _ if config.is_witness => Err(OfflineError::Witness(config.dir.clone()).into()),
        Some(BrokerRole::Slave { .. }) => Err(RecoverError::Slave),
        Some(BrokerRole::Learner) => Err(RecoverError::Learner),
        _ => Ok(()),
    }
}

/// Fails if a name server lists a running broker of the group.
pub(super) async fn check_unregistered(config: &Config, env: &Env) -> Result<(), RecoverError> {
    for server in &config.name_servers {
        let connected = timeout(CONNECT_TIMEOUT, env.net.connect(server)).await;
        if matches!(connected, Ok(Err(error)) if error.kind() == HANDSHAKE_FAILED) {
            return Err(OfflineError::Rejected(server.clone()).into());
        }
    }
    let roster = Lookup::new(config, env).roster(|_, _| false).await;
    let mut brokers = roster.brokers.into_iter();
    if let Some(running) = brokers.find(|broker| broker.process.is_some()) {
        return Err(RecoverError::BrokerRunning(running.address));
    }
    Ok(())
}

/// Makes the next start record the configured role and voters, as for a new directory.
pub(super) fn forget_old_group(config: &Config, env: &Env) -> std::io::Result<()> {
    let (files, dir) = (&*env.files, &config.dir);
    let controllers = dir.join(CONTROLLERS_FILE);
    if files.exists(&controllers)? {
        files.remove(&controllers)?;
    }
    let role_files = RoleFiles::new(env, dir);
    role_files.clear()?;
    // A promotion outranks any old master that a name server still lists.
    if config.role == Some(BrokerRole::Master) {
        role_files
            .request_promotion(true)
            .map_err(std::io::Error::other)?;
    }
    files.sync_dir(dir)
}
