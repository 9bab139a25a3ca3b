//! Comparison of this node's log with a better log, and truncation of the entries that differ.
//!
//! The entries may have been applied, and the state machine cannot undo them. The node therefore
//! notes the last common entry in the file `truncate-after` and restarts. Startup truncates the log
//! before the state machine is restored.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use crate::log::{Log, Note};
use crate::peer::Link;
use crate::storage::entry::{AppendEntriesRequest, entry_id};
use crate::types::EntryId;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The relation of this node's log to another log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// This log is a prefix of the other log, or ends before it and will be replaced by a snapshot.
    Compatible,
    /// The entries after this index are not in the other log, or cannot be compared with it.
    DivergesAfter(u64),
    /// The logs differ in entries that this node has already purged.
    DivergedLongAgo,
}

/// Requests the id of the peer's entry at index `after` and, if `wanted`, the entries that follow.
pub(super) async fn fetch(
    link: &Link,
    after: Option<u64>,
    wanted: bool,
) -> io::Result<AppendEntriesRequest> {
    let response = timeout(FETCH_TIMEOUT, link.entries(after, wanted)).await?;
    response.map_err(io::Error::other)
}

/// Compares `log`, which must not change meanwhile, with the log of the peer at `link`.
pub(super) async fn compare(log: &Log, link: &Link) -> io::Result<Comparison> {
    let Some(last) = log.appended() else {
        return Ok(Comparison::Compatible);
    };
    // For a purged entry, the peer returns its last purged entry.
    let theirs = async |index| {
        let response = fetch(link, Some(index), false).await?;
        io::Result::Ok(response.prev_log_id.as_ref().map(entry_id))
    };
    if (theirs(last.index).await?).is_some_and(|id| id == last || id.index > last.index) {
        return Ok(Comparison::Compatible);
    }
    // Binary search for the first entry that differs. By Log Matching, two logs that share an entry
    // are identical up to that entry.
    let purged = log.purged().map(|id| id.index);
    let mut low = purged.unwrap_or_default();
    let mut high = last.index;
    while low < high {
        let middle = low + (high - low) / 2;
        match theirs(middle).await? {
            Some(id) if id.index > middle => low = id.index.min(high),
            Some(id) if Some(id) == id_at(log, middle).await? => low = middle + 1,
            _ => high = middle,
        }
    }
    let keep = high.checked_sub(1).filter(|keep| Some(*keep) >= purged);
    Ok(keep.map_or(Comparison::DivergedLongAgo, Comparison::DivergesAfter))
}

async fn id_at(log: &Log, index: u64) -> io::Result<Option<EntryId>> {
    let entries = log.read_entries(index..index + 1, 0).await?;
    let id = entries.first().map(|record| record.id).or(log.purged());
    Ok(id.filter(|id| id.index == index))
}

/// Truncates the log if the previous process found that it had diverged, and saves a copy of the
/// truncated entries. Must be called before Raft starts. A crash repeats the work.
pub(crate) async fn apply_pending_truncation(log: &Log) -> io::Result<()> {
    let Some([keep]) = log.note(Note::TruncateAfter).await? else {
        return Ok(());
    };
    let purged = log.purged().map(|id| id.index);
    if Some(keep) >= purged
        && let Some(copy) = log.copy_tail(Some(keep)).await?
    {
        log.mark_needs_resync().await?;
        log.set_committed(log.purged());
        log.truncate_after(Some(keep)).await?;
        tracing::warn!(
            copy = %copy.display(),
            "another broker has become the master or leader: entries that it lacks were truncated \
             from this broker's log and saved in a copy (read it with quorumlog log dump)"
        );
    }
    log.set_note(Note::TruncateAfter, None).await
}
