//! Audit records. The replicated state holds them as values, so that releases can word them
//! differently and still have identical replicas.

use std::fmt;

use jiff::Timestamp;
use quorumlog_raft::Level;
use serde::{Deserialize, Serialize};

use super::command::SettingsSource;

/// One audited change. It is displayed as one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuditRecord {
    /// The time of the change, in Unix ms.
    pub wall_ms: i64,
    pub event: AuditEvent,
}

/// The content of an [`AuditRecord`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuditEvent {
    /// A durability setting changed in the configuration file of the node at `address`.
    File {
        key: String,
        was: String,
        now: String,
        address: String,
        source: SettingsSource,
    },
    /// A request changed the override of a key. `None` means no override.
    Request {
        key: String,
        was: Option<String>,
        now: Option<String>,
        caller: String,
    },
    /// An offset epoch began. The text comes from the log entry, so all replicas have the same.
    Epoch(String),
    /// The group's format level was raised.
    Level { was: Level, now: Level },
}

quorumlog_tagged::tagged!(AuditEvent {
    0 => File { key, was, now, address, source },
    1 => Request { key, was, now, caller },
    2 => Epoch(text),
    3 => Level { was, now },
});

impl fmt::Display for AuditRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = Timestamp::from_millisecond(self.wall_ms).unwrap_or_default();
        write!(out, "{} ", at.strftime("%F %TZ"))?;
        match &self.event {
            AuditEvent::File {
                key,
                was,
                now,
                address,
                source: SettingsSource { file, note },
            } => {
                let comma = if note.is_empty() { "" } else { ", " };
                write!(
                    out,
                    "{key}: {was} -> {now} at {address}, in {file}{comma}{note}"
                )
            }
            AuditEvent::Request {
                key,
                was,
                now,
                caller,
            } => {
                let [was, now] =
                    [was, now].map(|value| value.as_deref().unwrap_or("as in the files"));
                write!(out, "{key}: {was} -> {now}, by a request from {caller}")
            }
            AuditEvent::Epoch(text) => out.write_str(text),
            AuditEvent::Level { was, now } => write!(out, "format level: {was} -> {now}"),
        }
    }
}
