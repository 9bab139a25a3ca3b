//! Everything that `apply` can see and do outside its folder. Tests replace it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use quorumlog_client::status::GroupReport;
use quorumlog_config::live::Values;

use crate::client::RequestError;
use crate::deployment::draft::properties;
use crate::deployment::files::{BROKER_CONF, HostFiles};
use crate::deployment::revision::Revision;

/// An empty file among the files of a step. The step then runs the program of the description's
/// package, which the host has not installed.
pub(super) const NEW_PACKAGE: &str = "new-package";

/// A step of the script `install`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Script {
    Check,
    Record,
    Certificate,
    Package,
    Copy,
    Start,
    Restart,
    Reboot,
    Rebooted,
    Reload,
    Serve,
    Retire,
    Mark,
    Unmark,
    Seal,
    Verify,
    Backups,
    Stop,
    SetAside,
    Restore,
    EndRestore,
    Inform,
    Rehearse,
    Inspect,
}

/// An idempotent request to a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Maintenance { node: String, begins: bool },
    Voter { node: String, votes: bool },
    PrometheusUser,
}

/// A fact that the script's step `observe` prints as one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Fact {
    Runs,
    RunsReplacedBinary,
    /// The file has been replaced since the node last read it.
    AwaitsReload,
    RunsKeepalived,
    RunsTimer,
    Enabled,
    /// A run has begun the node's maintenance, and has not ended it.
    BeganMaintenance,
    HasAdminFile,
    /// The node has a data directory, which may still be empty.
    HasStore,
    HasData,
    /// The node has learned that a recovery has replaced its group, and no longer starts.
    IsFenced,
    HoldsAddress,
    /// The package is on hold, so apt would refuse another version.
    HoldsPackage,
    /// The unit of a restore is running.
    Restores,
    /// A restore has succeeded, and no run has seen the group healthy since.
    Restored,
    /// The unit of a rehearsal is running.
    Rehearses,
    /// This program runs on the machine.
    IsLocal,
    /// Only the planner sets this fact, for a restart or a reboot that the operator has requested.
    #[serde(skip)]
    AwaitsRestart,
}

/// The relation of an installed file to the checksum that the host has kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum FileOrigin {
    Recorded,
    Edited,
    Unrecorded,
}

/// The state of one machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Host {
    pub files: HostFiles,
    pub origins: BTreeMap<String, FileOrigin>,
    /// The `broker.conf` with which the running node has started. It is empty if that is unknown.
    pub started_with: String,
    /// The `broker.conf` that this tool has installed last.
    pub last_installed: Option<String>,
    /// The revision of the last description that a run has begun to apply.
    pub revision: Option<Revision>,
    /// The version of the installed Debian package.
    pub package: Option<String>,
    /// The version of the installed program, which need not come from a package.
    pub program: Option<String>,
    /// The version of the running node.
    pub running_program: Option<String>,
    /// The backup script of version 1.3.0, which the host has kept at its upgrade.
    pub former_script: Option<String>,
    /// The id of the backup for which a restore has cleared the host, until the group is healthy.
    pub restore: Option<String>,
    /// The path to which that restore has renamed the earlier data, while the data is there.
    pub set_aside: Option<String>,
    /// The last lines of the output of that restore.
    pub restore_log: String,
    /// The files that runs keep in the data directory. An empty file is omitted.
    pub store_files: HostFiles,
    /// The used space on the file system of the data directory.
    pub used_bytes: u64,
    /// The available space for the data directory.
    pub free_bytes: u64,
    /// The machine's Debian architecture.
    pub architecture: String,
    /// The machine's time at the observation.
    pub clock: Option<SystemTime>,
    /// The kernel's random id, which changes with each boot.
    pub boot_id: String,
    pub facts: BTreeSet<Fact>,
}

impl Host {
    pub fn has(&self, fact: Fact) -> bool {
        self.facts.contains(&fact)
    }

    /// Returns whether the host has the data of a restore that no run has ended.
    pub fn is_restored(&self) -> bool {
        self.has(Fact::Restored) && self.has(Fact::HasData)
    }

    /// Returns the text of an installed file. A missing file is empty.
    pub fn file(&self, name: &str) -> &str {
        self.files.get(name).map_or("", String::as_str)
    }

    /// Returns the keys of the installed `broker.conf`.
    pub fn keys(&self) -> Values {
        properties(self.file(BROKER_CONF))
    }

    /// Like [`Host::keys`], without the edits that were made on the host.
    pub fn unedited_keys(&self) -> Values {
        self.last_installed
            .as_deref()
            .map_or_else(|| self.keys(), properties)
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum HostError {
    #[error(
        "cannot run commands on {host}: {cause}\nCheck `ssh {host} sudo -n true`. To change \
         only the other machines, pass --skip {host}. If the machine is lost, see \
         docs/guides/changes.md#replace-a-machine"
    )]
    Unreachable { host: String, cause: String },
    #[error("another run holds the lock of {host}: {holder}. Wait for it, or end that process")]
    Locked { host: String, holder: String },
    #[error("{0} and {1} are the same machine. Give each node of cluster.yaml its own machine")]
    SameMachine(String, String),
    #[error("{host}: {output}\nCorrect the cause, and repeat the command")]
    Failed { host: String, output: String },
}

/// All methods block.
pub(super) trait Machines {
    /// Returns the state of a host, and locks the host until the end of the run.
    fn observe(&mut self, host: &str) -> Result<Host, HostError>;

    /// Returns whether the lock of an observed host is still held.
    fn is_locked(&mut self, host: &str) -> bool;

    /// Runs a step in a folder with `files`, under the host's lock. Returns its output.
    fn run(&mut self, host: &str, step: Script, files: &HostFiles) -> Result<String, HostError>;

    /// Returns the report of a group, as its node at `address` sees it.
    fn report(&mut self, address: &str) -> Result<GroupReport, RequestError>;

    /// Returns the values that `quorumlog config set` has stored in a group.
    fn overrides(&mut self, address: &str) -> Result<Values, RequestError>;

    fn change(&mut self, address: &str, change: &Change) -> Result<(), RequestError>;

    /// Returns the time since the start of the run.
    fn elapsed(&self) -> Duration;

    fn sleep(&mut self, duration: Duration);

    /// Shows a line of progress to the operator.
    fn show(&mut self, line: &str);

    /// Returns the first report that has a leader, or else any report or error.
    fn best_report(&mut self, addresses: &[String]) -> Result<GroupReport, RequestError> {
        let mut best = self.report(&addresses[0]);
        for address in &addresses[1..] {
            if best.as_ref().is_ok_and(|report| report.leader.is_some()) {
                break;
            }
            // A response says more than a timeout.
            best = match (best, self.report(address)) {
                (Err(silent), Err(error)) if silent.code().is_none() => Err(error),
                (best, next) => next.or(best),
            };
        }
        best
    }
}
