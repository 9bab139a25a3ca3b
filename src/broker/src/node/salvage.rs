//! Creation of a new group from damaged data directories and backups.
//!
//! [`quorumlog_store::salvage`] selects the data. This module checks the node and writes its
//! directory.

use std::path::{Path, PathBuf};

use quorumlog_config::{BrokerRole, Config, MembershipConfig};
use quorumlog_raft::log::base_name;
use quorumlog_raft::offline::{DamagedLog, NewLog, OfflineError};
use quorumlog_runtime::env::Env;
use quorumlog_store::salvage::{Plan, Report, RewriteStep, SalvageError};
use quorumlog_store::space::{BYTES_PER_MESSAGE, Demand};

use super::raft_config::raft_config;
use super::recover::{RecoverError, check_role, check_unregistered, forget_old_group};
use crate::import::target::{Sink, Target, new_group};
use crate::import::{ImportError, Progress};

/// A salvage that has been checked but not executed. It holds the locks of its sources.
pub struct Salvage {
    plan: Plan,
    level: quorumlog_raft::Level,
    log_id: Option<quorumlog_raft::Stamp>,
    config: Config,
    env: Env,
}

impl Salvage {
    /// Reads the directories `from`, and checks that the node `config` can start a new group with
    /// their intact data. Changes nothing. Blocks on disk I/O.
    /// For `old_peers`, see [`DamagedLog::check_replaceable`].
    ///
    /// # Errors
    ///
    /// Fails if the node cannot lead, if its directory is not empty or too small, if a node of the
    /// old group is running, or if the sources do not hold one history of the configured group.
    pub async fn plan(
        mut config: Config,
        env: &Env,
        from: &[PathBuf],
        old_peers: Option<&[String]>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Salvage, RecoverError> {
        check_role(&config)?;
        check_target(env, &config.dir, from)?;
        let log = DamagedLog::open(env, from, &config.group.name, &mut reading(progress))?;
        config.group = new_group(&config, env);
        match log.identity() {
            Some(owner) if config.role == Some(BrokerRole::Master) => {
                let address = config.group.peers[&config.group.node].clone();
                config.group = MembershipConfig::single_node(&owner.group, owner.node, address);
            }
            Some(owner) if base_name(&owner.group) == base_name(&config.group.name) => {
                config.group.name.clone_from(&owner.group);
            }
            _ => {}
        }
        log.check_replaceable(&raft_config(&config), old_peers)
            .await?;
        check_unregistered(&config, env).await?;
        let (log_id, level) = (log.id(), log.level());
        let plan = Plan::new(log, env, &mut reading(progress))?;
        let bytes = plan.report().bytes + plan.report().messages * BYTES_PER_MESSAGE;
        Demand::of_log(&config, bytes).check(&*env.files, &config.dir, Some(&config))?;
        Ok(Salvage {
            plan,
            log_id,
            level,
            config,
            env: env.clone(),
        })
    }

    /// Returns the content and the losses of the sources.
    pub fn report(&self) -> &Report {
        self.plan.report()
    }

    /// Writes and verifies the new log. `reason` is added to the audit record. Blocks, and must not
    /// be called from async code.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. No node can then start with the directory, and the salvage can be
    /// repeated.
    pub fn execute(
        self,
        reason: &str,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), SalvageError> {
        let (config, report) = (&self.config, self.report());
        let lost: u64 = report
            .holes
            .iter()
            .map(|hole| hole.entries.end - hole.entries.start)
            .sum();
        let record = format!(
            "salvaged a damaged log without {lost} of its entries, and everything after entry {} \
             may be lost: {reason}",
            report.last.unwrap_or_default()
        );
        let mut target =
            Target::create_in(&config.group, self.log_id, config, &self.env).map_err(unwritten)?;
        target.raise_level(self.level).map_err(unwritten)?;
        self.plan
            .write(&record, &mut reading(progress), &mut |step| {
                let written = match step {
                    RewriteStep::Time(time_ms) => target.advance(time_ms),
                    RewriteStep::Segment => target.begin_segment(),
                    RewriteStep::Command(command) => target.command(command.clone()),
                    RewriteStep::Message(record, offset) => target.message(record, Some(offset)),
                };
                written.map_err(unwritten)
            })?;
        forget_old_group(config, &self.env)
            .map_err(|error| SalvageError::Invalid(error.to_string()))?;
        target.finish(0, &mut [], progress).map_err(unwritten)
    }
}

/// Checks that the new log replaces no data. A damaged source can resemble an unfinished copy.
fn check_target(env: &Env, dir: &Path, from: &[PathBuf]) -> Result<(), RecoverError> {
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.into());
    let has_source = from
        .iter()
        .any(|source| real(source).starts_with(real(dir)));
    match NewLog::check_vacant(&*env.files, dir) {
        Ok(()) if !has_source => Ok(()),
        Ok(()) | Err(OfflineError::NotEmpty(_)) => Err(RecoverError::Occupied(dir.into())),
        Err(error) => Err(error.into()),
    }
}

fn reading(progress: &mut dyn FnMut(Progress)) -> impl FnMut(u64, u64) {
    move |done, total| {
        progress(Progress {
            is_verifying: false,
            done,
            total,
        })
    }
}

fn unwritten(error: ImportError) -> SalvageError {
    match error {
        ImportError::Write(error) => error.into(),
        ImportError::Failed(what) => SalvageError::Invalid(what),
        ImportError::Store(error) => SalvageError::Invalid(error.to_string()),
        other => SalvageError::Invalid(other.to_string()),
    }
}
