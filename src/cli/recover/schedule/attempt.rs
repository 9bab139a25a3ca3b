//! One run of a schedule, with the steps that both kinds of storage share.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorumlog_client::status::BackupResult;
use quorumlog_raft::offline::Links;
use quorumlog_runtime::env::Env;

use super::listing::id_of;
use super::settings::Schedule;
use super::status::{self, Status};
use super::system::cannot_run;
use crate::args::Format;
use crate::error::CliError;
use crate::recover::continuity::{Earlier, Record};
use crate::recover::{backup, freshness, load};

/// The options with which curl waits five minutes for a node.
const PATIENCE: &str = "--max-time 5 --retry 20 --retry-delay 15 --retry-all-errors";

pub(super) struct Attempt<'a> {
    pub schedule: &'a Schedule,
    /// The start, in seconds since the Unix epoch.
    pub begun: i64,
    status: &'a Status<'a>,
}

impl<'a> Attempt<'a> {
    pub fn new(schedule: &'a Schedule, status: &'a Status<'a>) -> Attempt<'a> {
        Attempt {
            schedule,
            begun: Env::real().clock.wall_ms() / 1000,
            status,
        }
    }

    /// Records the success of all steps, unless the log is shorter than an `earlier` backup.
    pub fn conclude(&self, earlier: &Earlier) -> Result<(), CliError> {
        // The new backup stays, or a clone could stop the backups of its original.
        self.step("compare")?;
        earlier.check_length(id_of)?;
        self.status.record(self.begun, "prune", BackupResult::Good)
    }

    /// Shows the present step in `quorumlog status`.
    pub fn step(&self, name: &str) -> Result<(), CliError> {
        self.status.record(self.begun, name, BackupResult::Running)
    }

    /// Waits until the node accepts writes. The backups of a stopped or lagging node would replace
    /// all current backups.
    pub fn await_node(&self) -> Result<(), CliError> {
        self.step("wait")?;
        let address = &self.schedule.http;
        let probed = Command::new("curl")
            .args(["--fail-with-body", "--no-progress-meter", "--noproxy", "*"])
            .args(PATIENCE.split(' '))
            .arg(format!("http://{address}/readyz?for=write"))
            .stdin(Stdio::null())
            .status();
        if !probed.map_err(cannot_run("curl"))?.success() {
            return Err(CliError::new(format!(
                "the node at {address} accepts no writes, so its data may be outdated. Check \
                 `quorumlog status`, and then run `systemctl start quorumlog-backup`"
            )));
        }
        Ok(())
    }

    /// Writes a verified backup into `target`, and compares it with the `backups` in the storage.
    /// With `links`, it is a linked backup that does not read those files again.
    pub fn back_up(
        &self,
        target: &Path,
        links: Option<&Links>,
        backups: &[PathBuf],
    ) -> Result<Earlier, CliError> {
        let store = &self.schedule.store;
        let config = load(&self.schedule.broker_conf())?;
        let is_running = freshness::is_running(store);
        backup::check_space(&config, links.is_some(), store, target)?;
        let summary = backup::transfer(store, target, links)?;
        let end = backup::end_of(store, &summary, is_running);
        let mut record = Record::new(end, Some(config.broker_host));
        let earlier = record.compare(backups)?;
        record.store(target)?;
        let others = backups
            .iter()
            .filter(|dir| !earlier.continued.contains(dir));
        let others: Vec<_> = others.map(|dir| id_of(dir)).collect();
        for id in &others {
            note!("warning: the backup {id} belongs to another history, and stays");
        }
        self.status.set_others(&others)?;
        Ok(earlier)
    }

    /// Records that the storage has the new backup, which `name` describes.
    pub fn succeed(&self, name: &str) -> Result<(), CliError> {
        status::set_last_good(&self.schedule.store, self.begun)?;
        Format::default().step(&format!("{name} is a verified backup"));
        Ok(())
    }
}
