//! Adapter that implements openraft's log storage traits on top of [`Log`].

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds, RangeInclusive};
use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use quorumlog_runtime::env::{Clock, random};
use quorumlog_runtime::sabotage::{self, Sabotage};
use rand::Rng;
use tokio::sync::watch;

use super::entry::{
    EntryContent, LogEntry, Payload, RaftLogId, RaftVote, TypeConfig, entry_id, members,
    membership, raft_log_id,
};
use super::machine::AppliedAt;
use crate::history::{History, Summary};
use crate::log::format::codec::{Kind, Record, decode_members, encode_members, framed};
use crate::log::{Damage, Log, NewEntry, Vote};
use crate::types::{AppliedMark, EntryId, NodeId, Stamp};

/// Maximum total size in bytes of the entries in one read for replication or apply.
const READ_BYTES: u64 = 1 << 20;

/// openraft's log storage. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LogStore {
    pub node: NodeId,
    pub log: Log,
    pub applied: watch::Receiver<AppliedAt>,
    /// Whether the group has no election that could replace this node as the leader.
    pub has_sole_voter: bool,
    /// Whether a takeover may truncate committed entries.
    pub is_master_slave: bool,
    /// Follows every change of the log.
    pub history: History,
    pub clock: Arc<dyn Clock>,
}

impl LogStore {
    /// Sets the history from the restored checkpoint and the entries after it. Must be called
    /// before Raft starts.
    pub async fn load_history(&self, restored: Option<&AppliedMark>) -> io::Result<()> {
        let mut terms = restored.map(|mark| mark.terms.clone()).unwrap_or_default();
        let applied = restored.map(|mark| mark.id.index);
        let last = self.log.appended().map(|last| last.index);
        let mut first = applied.map_or(0, |index| index + 1);
        if let Some(last) = last.filter(|last| *last >= first) {
            let log = self.log.clone();
            for end in self
                .log
                .read_repaired(move || log.last_of_terms(first, last))
                .await?
            {
                for record in self.log.read_entries(first..first + 1, 0).await? {
                    terms.record(record.id.term, record.id.index, record.stamp());
                }
                first = end.index + 1;
            }
        }
        // The summary that the last process saved can be more recent than the durable mark.
        let saved = self.history.summary();
        let is_own = |index: &u64| {
            terms
                .at(*index)
                .is_some_and(|term| term.stamp != 0 && Some(term) == saved.terms.at(*index))
        };
        let known = saved.committed.min(last).filter(is_own);
        // The restored state depends on the entry after its checkpoint, which has begun a segment.
        let is_checkpoint = applied > self.log.snapshot_mark().map(|mark| mark.id.index);
        let next = applied.filter(|_| is_checkpoint).map(|index| index + 1);
        let proven = applied.max(next.min(last)).max(known);
        let committed = self.committed().map(|id| id.index).max(proven);
        // A node that needs a resync may have lost a later vote.
        let vote = self.log.vote().filter(|_| !self.log.needs_resync());
        let summary = Summary {
            terms,
            last,
            end: self.log.end_position(),
            committed: committed.filter(|_| !self.is_master_slave),
            voted: vote.map(|vote| vote.term),
            ..Summary::default()
        };
        self.history.update(|own| *own = summary);
        Ok(())
    }

    /// Returns the recorded commit index, limited to the last entry of the log.
    fn committed(&self) -> Option<EntryId> {
        let (committed, last) = self.log.committed().zip(self.log.appended())?;
        Some(if committed.index > last.index {
            last
        } else {
            committed
        })
    }

    /// Adds entries to the history, stamps this leader's first entry, and converts them for the
    /// log.
    fn record(&self, entries: impl IntoIterator<Item = LogEntry>) -> Vec<NewEntry> {
        let mut converted = Vec::new();
        self.history.update(|own| {
            for mut entry in entries {
                if matches!(entry.content, EntryPayload::Blank) {
                    entry.stamp.get_or_insert_with(|| Stamp {
                        id: random::thread_rng().next_u64(),
                        wall_ms: self.clock.wall_ms(),
                    });
                }
                let (stamp, entry) = (entry.stamp, new_entry(entry));
                own.terms.record(entry.id.term, entry.id.index, stamp);
                own.last = Some(entry.id.index);
                own.end += framed(entry.payload.len());
                converted.push(entry);
            }
        });
        converted
    }

    async fn read(&self, range: Range<u64>, limit: u64) -> io::Result<Vec<LogEntry>> {
        let records = self.log.read_entries(range, limit).await?;
        records.into_iter().map(log_entry).collect()
    }
}

/// Converts an openraft entry to an entry for the log.
pub(crate) fn new_entry(entry: LogEntry) -> NewEntry {
    let (kind, payload) = match entry.content {
        EntryPayload::Blank => (Kind::Blank, Stamp::encode(entry.stamp).into()),
        EntryPayload::Normal(Payload(payload)) => (Kind::Normal, payload),
        EntryPayload::Membership(changed) => {
            let members = encode_members(&members(&changed));
            (Kind::Membership, members.into())
        }
    };
    NewEntry {
        kind,
        id: entry_id(&entry.id),
        payload,
    }
}

/// Converts a log record to an openraft entry.
pub(crate) fn log_entry(record: Record) -> io::Result<LogEntry> {
    let stamp = record.stamp();
    let content: EntryContent = match record.kind {
        Kind::Blank => EntryPayload::Blank,
        Kind::Normal => EntryPayload::Normal(Payload(record.payload)),
        Kind::Membership => {
            let members = decode_members(&record.payload).ok_or_else(|| {
                let text = format!("cannot decode the membership in entry {}", record.id);
                io::Error::new(io::ErrorKind::InvalidData, text)
            })?;
            EntryPayload::Membership(membership(&members)?)
        }
    };
    Ok(LogEntry {
        id: raft_log_id(record.id),
        content,
        stamp,
        position: record.position,
    })
}

fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        self.read(indexes(&range), u64::MAX).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let mut entries = match self.read(start..end, READ_BYTES).await {
            // An error stops the node, so that another voter can lead. A sole voter has no such
            // successor: it keeps serving, and its replica waits for a repair or a snapshot.
            Err(error) if self.has_sole_voter && Damage::position_in(&error).is_some() => {
                Vec::new()
            }
            entries => entries?,
        };
        // The first entries were purged concurrently. The rest would be sent with a wrong previous
        // log id.
        if entries
            .first()
            .is_some_and(|first| first.id.index() != start)
        {
            entries.clear();
        }
        Ok(entries)
    }

    /// Streams entries for apply. Batches are read on demand, so a long replay needs little memory.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let batches = stream::unfold(
            (self.clone(), indexes(&range)),
            |(store, range)| async move {
                if range.is_empty() {
                    return None;
                }
                match store.read(range.clone(), READ_BYTES).await {
                    Ok(entries) => {
                        let next = entries.last()?.id.index() + 1;
                        let batch: Vec<_> = entries.into_iter().map(Ok).collect();
                        Some((stream::iter(batch), (store, next..range.end)))
                    }
                    // Yield the error and end the stream.
                    Err(error) => Some((stream::iter(vec![Err(error)]), (store, 0..0))),
                }
            },
        );
        Box::pin(batches.flatten())
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        Ok(self.log.vote().map(|vote| RaftVote {
            leader_id: openraft::impls::leader_id_std::LeaderId {
                term: vote.term,
                voted_for: vote.voted_for,
            },
            committed: vote.committed,
        }))
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<RaftLogId>,
    ) -> Result<Vec<RaftLogId>, io::Error> {
        let (from, to) = (range.start().index(), range.end().index());
        let log = self.log.clone();
        let found = self
            .log
            .read_repaired(move || log.last_of_terms(from, to))
            .await?;
        Ok(found.into_iter().map(raft_log_id).collect())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState {
            last_purged_log_id: self.log.purged().map(raft_log_id),
            last_log_id: self.log.appended().map(raft_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        let vote = Vote {
            term: vote.leader_id.term,
            voted_for: vote.leader_id.voted_for,
            committed: vote.committed,
        };
        self.history.update(|own| {
            own.voted = (own.voted.is_some() || vote.committed).then_some(vote.term);
            own.leads = vote.committed && vote.voted_for == self.node;
        });
        self.log.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> Result<(), io::Error> {
        let id = committed.as_ref().map(entry_id);
        // The commit index comes from a peer, so release builds do not assert it.
        if cfg!(debug_assertions) {
            let applied = self.applied.borrow().id;
            let order = [applied, id, self.log.appended()].map(|id| id.map(|id| id.index));
            assert!(order.is_sorted(), "applied, committed, appended: {order:?}");
        }
        self.log.set_committed(id);
        if !self.is_master_slave {
            self.history
                .update(|own| own.committed = own.committed.max(committed.map(|id| id.index())));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        Ok(self.committed().map(raft_log_id))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        let level = entries.iter().filter_map(LogEntry::level).max();
        if let Some(level) = level {
            self.log.require_level(level).await?;
        }
        let entries = self.record(entries);
        self.log.wait_for_capacity().await;
        self.log.append(
            entries,
            Box::new(move |result| callback.io_completed(result)),
        )?;
        if sabotage::on(Sabotage::DiskOnCore) {
            // Fault injection: the Raft core waits for the disk, so a disk stall stalls the node.
            self.log.barrier().await?;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<RaftLogId>) -> Result<(), io::Error> {
        let keep = last_log_id.map(|id| id.index());
        let applied = self.applied.borrow().id.map(|id| id.index);
        if keep < applied && !sabotage::on(Sabotage::TruncateOneShort) {
            let text = format!(
                "cannot truncate after index {keep:?}: entries up to {applied:?} are applied"
            );
            return Err(io::Error::other(text));
        }
        let keep = if sabotage::on(Sabotage::TruncateOneShort) {
            // Fault injection: keeps the first conflicting entry.
            Some(keep.map_or(0, |keep| keep + 1))
        } else {
            keep
        };
        self.log.truncate_after(keep).await?;
        let end = self.log.end_position();
        self.history.update(|own| {
            own.terms.truncate_after(keep);
            (own.last, own.end) = (own.last.min(keep), end);
        });
        Ok(())
    }

    async fn purge(&mut self, log_id: RaftLogId) -> Result<(), io::Error> {
        // The Raft core need not wait for the disk: the snapshot is durable, and startup repeats
        // the purge.
        self.log
            .begin_purge(entry_id(&log_id), None, Box::new(|_| {}))
    }
}
