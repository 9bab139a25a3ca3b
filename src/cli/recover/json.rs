//! The output of `quorumlog backup --json` and `quorumlog recover --json`.

use std::collections::BTreeSet;
use std::path::Path;

use quorumlog_broker::node::recover::Summary;
use quorumlog_raft::offline::TailChanges;
use quorumlog_store::QueueEnd;
use quorumlog_store::salvage::Report;
use serde::Serialize;

use super::continuity::Earlier;

#[derive(Serialize)]
pub(super) struct BackupOutput {
    backup: String,
    group: String,
    bytes: u64,
    unread_bytes: u64,
    last_entry: u64,
    newest_message_ms: Option<i64>,
    node_running: Option<bool>,
    #[serde(flatten)]
    earlier: Earlier,
}

impl BackupOutput {
    pub fn of(
        dir: &Path,
        summary: &Summary,
        node_running: Option<bool>,
        earlier: Earlier,
    ) -> BackupOutput {
        BackupOutput {
            backup: dir.to_string_lossy().into_owned(),
            group: summary.log.identity.group.clone(),
            bytes: summary.log.bytes,
            unread_bytes: summary.log.unread_bytes,
            last_entry: summary.log.last.index,
            newest_message_ms: summary.newest_message_ms,
            node_running,
            earlier,
        }
    }
}

#[derive(Serialize)]
pub(super) struct CheckOutput {
    pub backup: String,
    pub links: usize,
}

#[derive(Serialize)]
pub(super) struct RecoverOutput {
    #[serde(flatten)]
    pub log: LogOutput,
    pub dry_run: bool,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum LogOutput {
    Intact(IntactLog),
    Salvaged(SalvagedLog),
}

/// The end of an undamaged log, and the changes of its tail.
#[derive(Serialize)]
pub(super) struct IntactLog {
    last_entry: u64,
    newest_message_ms: Option<i64>,
    was_resyncing: bool,
    unconfirmed_entries: u64,
    witness_entries: u64,
    /// `None` in a dry run, whose output lacks these fields.
    #[serde(flatten)]
    pub new_group: Option<NewGroup>,
}

impl IntactLog {
    pub fn of(summary: &Summary, changes: TailChanges) -> IntactLog {
        IntactLog {
            last_entry: summary.log.last.index,
            newest_message_ms: summary.newest_message_ms,
            was_resyncing: summary.log.was_resyncing,
            unconfirmed_entries: changes.removed,
            witness_entries: changes.added,
            new_group: None,
        }
    }
}

/// The group that a recovery has formed.
#[derive(Serialize)]
pub(super) struct NewGroup {
    pub group: String,
    /// `None` if the ends of the queues could not be read.
    pub queues: Option<Vec<QueueEnd>>,
}

/// The published part of a salvage's [`Report`].
#[derive(Serialize)]
pub(super) struct SalvagedLog {
    last_entry: Option<u64>,
    newest_message_ms: Option<i64>,
    messages: u64,
    lost: Vec<LostEntries>,
    lacks_newest_segment: bool,
    unproven_messages: u64,
    metadata_is_exact: bool,
    undeleted: BTreeSet<String>,
}

#[derive(Serialize)]
struct LostEntries {
    first_entry: u64,
    last_entry: u64,
    after_ms: Option<i64>,
    before_ms: Option<i64>,
}

impl SalvagedLog {
    pub fn of(report: &Report) -> SalvagedLog {
        let lost = report.holes.iter().map(|hole| LostEntries {
            first_entry: hole.entries.start,
            last_entry: hole.entries.end - 1,
            after_ms: hole.after_ms,
            before_ms: hole.before_ms,
        });
        SalvagedLog {
            last_entry: report.last.map(|last| last.index),
            newest_message_ms: report.newest_message_ms,
            messages: report.messages,
            lost: lost.collect(),
            lacks_newest_segment: report.lacks_end,
            unproven_messages: report.unproven,
            metadata_is_exact: report.is_exact,
            undeleted: report.undeleted.clone(),
        }
    }
}
