//! The list of a group's scheduled backups, and the choice among them.

use std::fmt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use indicatif::HumanBytes;
use jiff::Timestamp;
use quorumlog_config::Config;
use quorumlog_raft::log::{base_name, supersedes};
use quorumlog_runtime::env::Space;
use quorumlog_store::space::{Demand, SpaceError};

use super::error::{ApplyError, RestoreError};
use super::fencing::Addresses;
use super::machines::{Host, Machines, Script};
use super::versions;
use crate::deployment::files::{HostFiles, host_files};
use crate::deployment::folder::Folder;
use crate::deployment::nodes::{Group, Node};
use crate::recover::Record;

/// A verified backup.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    /// The name of a full copy without its prefix, or the short id of a snapshot.
    pub id: String,
    /// The start of the backup, in seconds since the Unix epoch. Two histories can share it.
    begun: u64,
    bytes: u64,
    /// `None` if the record is unreadable.
    record: Option<Record>,
    /// The peer addresses of the voters at that time. A master records none.
    pub voters: Addresses,
}

impl Backup {
    /// Parses a line of the step `backups`.
    fn parse(line: &str) -> Option<Backup> {
        let ["backup", id, begun, bytes, record, voters] = line.split(' ').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let record = BASE64_STANDARD.decode(record).ok()?;
        // The id becomes a word of a shell command.
        id.chars().all(char::is_alphanumeric).then_some(Backup {
            id: id.to_string(),
            begun: begun.parse().ok()?,
            bytes: bytes.parse().ok()?,
            record: serde_json::from_slice(&record).ok(),
            voters: voters.split_terminator(',').map(String::from).collect(),
        })
    }

    fn time(&self) -> Timestamp {
        Timestamp::from_second(self.begun as i64).unwrap_or_default()
    }

    /// Returns whether `name` is the id or the start of this backup.
    fn has_name(&self, name: &str) -> bool {
        self.id == name
            || name
                .parse::<Timestamp>()
                .is_ok_and(|time| time == self.time())
    }

    fn continues(&self, earlier: &Backup) -> bool {
        let records = self.record.as_ref().zip(earlier.record.as_ref());
        records.is_some_and(|(own, earlier)| {
            // The clone of an idle group continues all backups of its original.
            let hosts = own.host.as_ref().zip(earlier.host.as_ref());
            own.continues(earlier) && hosts.is_none_or(|(own, other)| own == other)
        })
    }

    /// Returns a generation among `backups` that a restore of this backup at the time `now` would
    /// not supersede. The machines of that generation could not be fenced.
    pub fn later_generation<'a>(&self, backups: &'a [Backup], now: SystemTime) -> Option<&'a str> {
        let own = &self.record.as_ref()?.end.group;
        let now_ms = now.duration_since(UNIX_EPOCH).ok()?.as_millis();
        let by_clock = format!("{}.recovered-{now_ms}", base_name(own));
        let records = backups.iter().flat_map(|backup| &backup.record);
        let mut groups = records.map(|record| record.end.group.as_str());
        groups.find(|group| supersedes(group, own) && supersedes(group, &by_clock))
    }

    /// Returns the arguments of the script's command `restore`, with `options` for the recovery.
    pub fn arguments(&self, options: &str) -> String {
        format!("{} {} {options}", self.id, self.begun)
    }

    /// Checks that a node with `config` accepts sends when `host` has this backup in `dir`.
    pub fn check_space(&self, host: &Host, dir: &str, config: &Config) -> Result<(), SpaceError> {
        let space = Space {
            used: host.used_bytes,
            free: host.free_bytes,
            free_for_metadata: host.free_bytes,
            inodes: u64::MAX,
        };
        Demand::of_log(config, self.bytes).check_in(space, Path::new(dir), config)
    }
}

impl fmt::Display for Backup {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self.time();
        write!(out, "{time} ({}, id {}, ", HumanBytes(self.bytes), self.id)?;
        match &self.record {
            // The voters identify a backup whose record names no host.
            Some(Record {
                end, host: None, ..
            }) if !self.voters.is_empty() => {
                let voters = Vec::from_iter(self.voters.iter().cloned()).join(" ");
                write!(out, "generation {} with the voters {voters})", end.group)
            }
            Some(record) => write!(out, "{record})"),
            None => write!(out, "of an unknown history)"),
        }
    }
}

/// Returns the node that takes the backups. Only its host is known to reach their storage.
pub(super) fn scheduled_node(group: &Group) -> Result<&Node, RestoreError> {
    let id = group.description.backup.as_ref().map(|backup| &backup.node);
    let node = group.nodes.iter().find(|node| Some(&node.id) == id);
    node.ok_or_else(|| RestoreError::NoNode(group.description.name.clone()))
}

/// Returns the script and the secrets with which a host reads the backups of `group`.
pub(super) fn storage_files(folder: &Folder, group: &Group) -> Result<HostFiles, RestoreError> {
    let mut files = host_files(folder, group, scheduled_node(group)?);
    files.retain(|name, _| name.starts_with("backup/"));
    Ok(files)
}

/// Like [`storage_files`], for a described `host`, whose version a run may change.
pub(super) fn storage_files_of(
    folder: &Folder,
    group: &Group,
    host: &Host,
) -> Result<HostFiles, RestoreError> {
    let mut files = storage_files(folder, group)?;
    versions::use_former_script(&mut files, group, host, folder.version());
    versions::use_new_program(&mut files, host, folder.version());
    Ok(files)
}

/// Shows and returns the backups of `group`, oldest first. The observed `host` finds them with the
/// `files` of the storage.
pub(super) fn list(
    group: &Group,
    host: &str,
    files: &HostFiles,
    machines: &mut dyn Machines,
) -> Result<Vec<Backup>, ApplyError> {
    let listing = machines.run(host, Script::Backups, files)?;
    let mut backups: Vec<_> = listing.lines().filter_map(Backup::parse).collect();
    backups.sort_by_key(|backup| backup.begun);
    let name = &group.description.name;
    machines.show(&format!("{name} has {} backup(s)", backups.len()));
    for backup in &backups {
        machines.show(&format!("  {backup}"));
    }
    Ok(backups)
}

/// Returns the backup with the id or the start `wanted`. Without it, returns the backup that
/// continues all others. The clock alone must not choose, because a trial has the latest backup.
pub(super) fn choose(
    backups: &[Backup],
    wanted: Option<&str>,
    group: &str,
) -> Result<Backup, RestoreError> {
    if backups.is_empty() {
        return Err(RestoreError::NoBackups(group.into()));
    }
    let Some(wanted) = wanted else {
        let continues_all = |backup: &&Backup| {
            let mut others = backups.iter().filter(|other| other.id != backup.id);
            others.all(|other| backup.continues(other))
        };
        let newest = backups.iter().rfind(continues_all).cloned();
        return newest.ok_or_else(|| RestoreError::SeveralHistories(group.into()));
    };
    let named: Vec<_> = backups.iter().filter(|one| one.has_name(wanted)).collect();
    match named[..] {
        [backup] => Ok(backup.clone()),
        [] => Err(RestoreError::NoBackup(group.into())),
        _ => Err(RestoreError::AmbiguousTime(group.into())),
    }
}
