//! `quorumlog scheduled-backup`: the backups that `cluster.yaml` describes.
//!
//! A run takes one backup, and then deletes the oldest backups. Only a verified backup gets a name
//! or a tag that counts, so a failure never deletes a backup. A restored or copied group may use
//! the same storage. Each group deletes only the backups that it continues.
//!
//! `apply` renders the file `backup/run`, which passes the settings to this command. The script of
//! version 1.3.0 has the same actions, locks and files, so each continues the work of the other.
//!
//! - `attempt` is one run, and `status` is its state on the node's machine.
//! - `copies` and `snapshots` are the two kinds of storage. `restic` runs that program.
//! - `access` prepares and checks the storage for the user of the node.

mod access;
mod attempt;
mod copies;
mod listing;
mod restic;
mod settings;
mod snapshots;
mod status;
mod system;

use std::collections::BTreeSet;
use std::process::ExitCode;

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Parser;

use self::attempt::Attempt;
use self::restic::Restic;
use self::settings::Schedule;
use self::status::Status;
use super::{RecoverArgs, check_user, recover};
use crate::args::Format;
use crate::error::{CliError, CliResult};
use crate::serve;

#[derive(clap::Args, Debug)]
pub(crate) struct ScheduleArgs {
    #[command(flatten)]
    schedule: Schedule,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Take a backup, as the user quorumlog (the default)
    Take,
    /// Clean up after a run that was killed
    Finish,
    /// Check that the storage is mounted
    Check,
    /// Create the directories, as root
    Prepare,
    /// Create the directories, and check that the user quorumlog can use the storage, as root
    Verify,
    /// The part of `verify` that runs as the user quorumlog
    #[command(hide = true)]
    Probe,
    /// Check the secrets of the repository, and change nothing
    TryLogin,
    /// Print the id, the start, the size and the origin of each verified backup, as root
    List,
    /// The part of `list` that runs as the user quorumlog
    #[command(hide = true)]
    ListAsUser,
    /// Delete these backups, as the user quorumlog
    Remove {
        /// The ids from `quorumlog restore --list`
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
    },
    /// Restore a backup into the empty data directory, as the user quorumlog
    Restore {
        /// The id of the backup
        id: String,
        /// Its start, in seconds since the Unix epoch
        seconds: i64,
        /// Options of `quorumlog recover`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        options: Vec<String>,
    },
}

#[derive(Parser)]
struct RecoverLine {
    #[command(flatten)]
    args: RecoverArgs,
}

pub(crate) fn scheduled_backup(args: &ScheduleArgs) -> CliResult {
    serve::keep_new_files_private();
    let schedule = &args.schedule;
    match args.action.as_ref().unwrap_or(&Action::Take) {
        Action::Take => schedule.take()?,
        Action::Finish => schedule.finish()?,
        Action::Check => access::check_mount(schedule)?,
        Action::Prepare => access::prepare(schedule)?,
        Action::Verify => {
            access::prepare(schedule)?;
            return access::continue_as_user("probe");
        }
        Action::Probe => match schedule.restic()? {
            Some(restic) => restic.open_or_create(&schedule.cache)?,
            None => copies::check_size(schedule)?,
        },
        Action::TryLogin => schedule.restic()?.iter().try_for_each(Restic::try_login)?,
        Action::List => {
            access::check_mount(schedule)?;
            access::create_for_user(&schedule.cache)?;
            return access::continue_as_user("list-as-user");
        }
        Action::ListAsUser => schedule.list()?,
        Action::Remove { ids } => schedule.remove(&ids.iter().cloned().collect())?,
        Action::Restore {
            id,
            seconds,
            options,
        } => return schedule.restore(id, *seconds, options),
    }
    Ok(ExitCode::SUCCESS)
}

impl Schedule {
    /// Returns the group's repository, or `None` if the backups are full copies.
    fn restic(&self) -> Result<Option<Restic>, CliError> {
        let open = |parent| {
            let secrets = self.config_dir.join("backup");
            Restic::new(&format!("{parent}/{}", self.name), &secrets, &self.cache)
        };
        self.repository.as_ref().map(open).transpose()
    }

    fn take(&self) -> Result<(), CliError> {
        check_user(&self.store)?;
        let status = Status::lock(self)?;
        status.finish()?;
        let taken = self.attempt(Attempt::new(self, &status));
        let finished = status.finish();
        taken.and(finished)
    }

    /// Takes a backup, and deletes the backups that it replaces. After an error, the status names
    /// the failed step, and [`Status::finish`] records the failure.
    fn attempt(&self, mut attempt: Attempt<'_>) -> Result<(), CliError> {
        attempt.step("open")?;
        access::check_mount(self)?;
        let earlier = match self.restic()? {
            Some(restic) => snapshots::take(&attempt, &restic)?,
            None => copies::take(&mut attempt)?,
        };
        attempt.conclude(&earlier)
    }

    fn finish(&self) -> Result<(), CliError> {
        // A run that holds the lock cleans up by itself.
        Status::try_lock(self)?.map_or(Ok(()), |status| status.finish())
    }

    fn list(&self) -> Result<(), CliError> {
        access::check_readable(self)?;
        let backups = match self.restic()? {
            Some(restic) => snapshots::list(&restic)?,
            None => copies::list(self)?,
        };
        for backup in backups {
            let record = BASE64_STANDARD.encode(backup.record);
            let voters = Vec::from_iter(backup.voters.lines()).join(",");
            let (id, begun, bytes) = (backup.id, backup.begun, backup.bytes);
            let line = format!("backup {id} {begun} {bytes} {record} {voters}");
            Format::default().print(&(), &line)?;
        }
        Ok(())
    }

    /// Deletes the backups, and ends the warning about them. Deletes none if an id is unknown.
    fn remove(&self, ids: &BTreeSet<String>) -> Result<(), CliError> {
        check_user(&self.store)?;
        let status = Status::lock(self)?;
        match self.restic()? {
            Some(restic) => snapshots::remove(&restic, ids)?,
            None => copies::remove(self, ids)?,
        }
        status.forget_others(ids)
    }

    fn restore(&self, id: &str, begun: i64, options: &[String]) -> CliResult {
        let conf = format!("--config={}", self.broker_conf().display());
        let words = ["quorumlog recover", &conf, "--reason=restore", "--yes"];
        let words = words.into_iter().chain(options.iter().map(String::as_str));
        let mut args = RecoverLine::try_parse_from(words)
            .map_err(CliError::of)?
            .args;
        match self.restic()? {
            Some(restic) => snapshots::download(&restic, id, &self.store)?,
            None => args.from.push(copies::path(self, id)),
        }
        let code = recover(&args)?;
        status::set_last_good(&self.store, begun)?;
        Ok(code)
    }
}
