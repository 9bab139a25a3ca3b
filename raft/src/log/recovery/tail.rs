//! Classification of the end of the log after a crash: keep it, truncate it, or refuse to open.
//!
//! [`decide`] is a pure function. [`recover`] scans the active segment for its inputs and does not
//! modify the file.

use std::path::Path;
use std::sync::Arc;

use quorumlog_runtime::env::LogFile;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::log::error::OpenError;
use crate::log::format::codec::{Expected, FrameError};
use crate::log::format::header::{HEADER_BYTES, Header, Mark};
use crate::log::format::scan::{ScanStep, Scanner};
use crate::log::format::table::Table;
use crate::types::{EntryId, Position};

/// Reason why the scan of the active segment stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The file ends, or has zeros where the next entry would start.
    Empty,
    /// The next bytes are not a valid entry.
    Bad,
    /// The next entry has a valid checksum, but was written by a newer version or for another
    /// group.
    Unknown,
}

impl Stop {
    pub fn of(error: &FrameError) -> Stop {
        match error {
            FrameError::Zero => Stop::Empty,
            FrameError::Version(_) | FrameError::Kind(_) | FrameError::Group => Stop::Unknown,
            _ => Stop::Bad,
        }
    }
}

/// Action to take on the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// No data follows the last valid entry.
    Keep,
    /// The invalid data after the last valid entry is beyond the durable mark: a torn tail.
    Truncate,
    /// Durable data is missing or damaged, or was written by another version or group. The file
    /// must not be changed.
    Refuse,
}

/// Decides what to do with the tail. `end` is the position after the last valid entry, and `mark`
/// is the position in the durable mark.
pub(crate) fn decide(end: Position, stop: &Stop, mark: Position) -> Decision {
    match stop {
        // Data that was durable is never truncated.
        _ if end < mark && !sabotage::on(Sabotage::DamageTruncated) => Decision::Refuse,
        Stop::Empty => Decision::Keep,
        Stop::Bad => Decision::Truncate,
        Stop::Unknown => Decision::Refuse,
    }
}

/// Result of scanning the active segment.
pub(crate) struct Found {
    pub table: Table,
    pub decision: Decision,
    /// The error that stopped the scan, if any.
    pub reason: Option<FrameError>,
}

/// Scans the active segment from its first entry.
pub(crate) fn recover(
    path: &Path,
    file: &Arc<dyn LogFile>,
    header: &Header,
    mark: &Mark,
) -> Result<Found, OpenError> {
    let io = |source| OpenError::io(path, source);
    let len = file.len().map_err(io)?;
    let limit = header.first + len.saturating_sub(HEADER_BYTES).min(header.capacity);
    let mut scanner = Scanner::new(
        file.clone(),
        header.group,
        header.first,
        limit,
        beginning(header),
    );
    let mut table = Table::empty(header);
    let (stop, reason) = loop {
        match scanner.step().map_err(io)? {
            ScanStep::Entry(record) => table.push(&record),
            ScanStep::End => break (Stop::Empty, None),
            ScanStep::Bad(error) => break (Stop::of(&error), Some(error)),
        }
    };
    let decision = decide(table.end, &stop, mark.position);
    if decision == Decision::Refuse {
        let path = path.to_path_buf();
        let offset = HEADER_BYTES + (table.end - header.first);
        let entry = describe(table.last().or(header.prev), reason.as_ref());
        return Err(match stop {
            Stop::Unknown => OpenError::Unknown {
                path,
                offset,
                entry,
            },
            Stop::Empty | Stop::Bad => OpenError::Damaged {
                path,
                offset,
                entry: format!("entry {entry}"),
                durable: mark.position,
            },
        });
    }
    Ok(Found {
        table,
        decision,
        reason,
    })
}

/// Returns the expectation for the first entry of a segment.
pub(crate) fn beginning(header: &Header) -> Expected {
    Expected {
        position: header.first,
        index: Some(header.first_index),
        prev_term: Some(header.prev.map_or(0, |prev| prev.term)),
    }
}

/// Describes, for an error message, the entry that should follow `last`.
pub(crate) fn describe(last: Option<EntryId>, reason: Option<&FrameError>) -> String {
    let index = last.map_or(0, |last| last.index + 1);
    match reason {
        Some(reason) => format!("{index} ({reason})"),
        None => format!("{index} (unexpected end of file)"),
    }
}

#[cfg(test)]
mod tests;
