//! Adapter that implements openraft's state machine trait on top of the caller's [`StateMachine`],
//! and publishes the apply progress.
//!
//! openraft sees only a snapshot's applied mark, that is, its last entry and its membership. The
//! log stores the snapshot's bytes, and a snapshot is installed only at startup.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::entry::RaftPayload;
use openraft::storage::{
    EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot, SnapshotMeta,
};
use openraft::{EntryPayload, OptionalSend, StoredMembership};
use parking_lot::Mutex;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;

use super::entry::{
    Applied, LogEntry, Payload, RaftLogId, RaftMembership, TermId, TypeConfig, entry_id, members,
    membership, raft_log_id,
};
use crate::log::Log;
use crate::log::format::codec::{FRAME_BYTES, encode_members, framed};
use crate::timeline::Milestone;
use crate::types::{AppliedMark, Committed, EntryId, Level, Position, Stamp, StateMachine};

/// Apply progress of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedAt {
    /// The last applied entry; `None` when there is none.
    pub id: Option<EntryId>,
    /// Position after the last applied entry.
    pub position: Position,
    /// The format level in effect.
    pub level: Level,
}

/// The last entry and the membership that a snapshot includes; `None` if nothing was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotData(pub Option<AppliedMark>);

type Meta = SnapshotMeta<TermId, RaftMembership>;
type MachineSnapshot = Snapshot<TermId, RaftMembership, SnapshotData>;

/// Wraps the caller's state machine for openraft.
pub(crate) struct MachineAdapter {
    pub(super) log: Log,
    /// The mutex only makes the type `Sync`. It is never locked, because openraft calls through
    /// `&mut self`.
    inner: Mutex<Box<dyn StateMachine>>,
    /// The last applied entry and the membership in effect there; `None` until an entry has been
    /// applied.
    pub mark: Option<AppliedMark>,
    /// The membership in effect at the last applied entry, in openraft's form.
    stored: StoredMembership<TermId, RaftMembership>,
    /// First position of the segment that holds the last applied entry.
    segment: Position,
    applied: watch::Sender<AppliedAt>,
}

impl MachineAdapter {
    /// Wraps `machine`, resuming at its restored checkpoint. Fails if the log has been purged
    /// beyond that checkpoint.
    pub fn new(log: Log, machine: Box<dyn StateMachine>) -> io::Result<MachineAdapter> {
        let mark = machine.restored();
        let (restored, purged) = (
            mark.as_ref().map(|mark| mark.id.index),
            log.purged().map(|id| id.index),
        );
        if restored < purged {
            let text = format!(
                "the restored state ends at entry {restored:?}, but the log is purged up to \
                 {purged:?}"
            );
            return Err(io::Error::other(text));
        }
        let (applied, _) = watch::channel(AppliedAt::default());
        let mut this = MachineAdapter {
            log,
            inner: Mutex::new(machine),
            mark: None,
            stored: StoredMembership::default(),
            segment: 0,
            applied,
        };
        if let Some(mark) = mark {
            this.take_over(mark)?;
        }
        Ok(this)
    }

    /// Subscribes to the apply progress.
    pub fn applied(&self) -> watch::Receiver<AppliedAt> {
        self.applied.subscribe()
    }

    pub(super) fn take_over(&mut self, mark: AppliedMark) -> io::Result<()> {
        self.stored = stored(&mark)?;
        self.mark = Some(mark);
        self.publish();
        Ok(())
    }

    fn publish(&self) {
        let at = self
            .mark
            .as_ref()
            .map_or(AppliedAt::default(), |mark| AppliedAt {
                id: Some(mark.id),
                position: mark.end,
                level: mark.level(),
            });
        self.applied.send_replace(at);
    }

    /// Fault injection: reports the committed entry after `id` as applied, so that it is skipped.
    fn skip_next_committed(&self, mut id: EntryId) -> EntryId {
        if self
            .log
            .committed()
            .is_some_and(|last| last.index > id.index)
        {
            id.index += 1;
        }
        id
    }

    fn inner(&mut self) -> &mut dyn StateMachine {
        self.inner.get_mut().as_mut()
    }

    /// Applies one entry and returns its result, which is empty for blank and membership entries.
    fn apply_one(&mut self, entry: LogEntry) -> Applied {
        let id = entry_id(&entry.id);
        if let Some(mark) = &self.mark {
            assert!(
                id.index > mark.id.index && id.term >= mark.id.term,
                "entry {id} is applied after {}",
                mark.id
            );
            assert!(
                id.index > mark.id.index + 1 || entry.position == mark.end,
                "entry {id} is at position {}, but the previous entry ends at {}",
                entry.position,
                mark.end
            );
        }
        if let Some(changed) = entry.content.get_membership() {
            self.stored = StoredMembership::new(Some(entry.id), changed);
        }
        let (payload, payload_len, normal) = match entry.content {
            EntryPayload::Normal(Payload(payload)) => {
                let len = payload.len();
                (payload.into(), len, true)
            }
            EntryPayload::Blank => (Bytes::new(), Stamp::encode(entry.stamp).len(), false),
            EntryPayload::Membership(changed) => {
                let len = encode_members(&members(&changed)).len();
                (Bytes::new(), len, false)
            }
        };
        let mark = self.mark_after(id, entry.stamp, entry.position + framed(payload_len));
        self.mark = Some(mark.clone());
        if let Some(segment) = self.log.segment_of(entry.position) {
            self.segment = segment;
        }
        let committed = Committed {
            id,
            segment: self.segment,
            payload_position: entry.position + FRAME_BYTES as u64,
            payload,
            mark,
        };
        if normal {
            Applied(self.inner().apply(&committed))
        } else {
            self.inner().advance(&committed);
            Applied(Bytes::new())
        }
    }

    fn mark_after(&self, id: EntryId, stamp: Option<Stamp>, end: Position) -> AppliedMark {
        let mut terms = self
            .mark
            .as_ref()
            .map(|mark| mark.terms.clone())
            .unwrap_or_default();
        terms.record(id.term, id.index, stamp);
        AppliedMark {
            terms,
            id,
            end,
            members_id: self.stored.log_id().as_ref().map(entry_id),
            members: members(self.stored.membership()),
        }
    }
}

fn stored(mark: &AppliedMark) -> io::Result<StoredMembership<TermId, RaftMembership>> {
    Ok(StoredMembership::new(
        mark.members_id.map(raft_log_id),
        membership(&mark.members)?,
    ))
}

impl SnapshotData {
    pub(super) fn with_meta(self) -> io::Result<MachineSnapshot> {
        let meta = match &self.0 {
            None => SnapshotMeta::default(),
            Some(mark) => SnapshotMeta {
                last_log_id: Some(raft_log_id(mark.id)),
                last_membership: stored(mark)?,
            },
        };
        Ok(Snapshot {
            meta,
            snapshot: self,
        })
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotData {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<MachineSnapshot, io::Error> {
        self.clone().with_meta()
    }
}

impl RaftStateMachine<TypeConfig> for MachineAdapter {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotData;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<RaftLogId>, StoredMembership<TermId, RaftMembership>), io::Error> {
        let mut id = self.mark.as_ref().map(|mark| mark.id);
        if sabotage::on(Sabotage::EntrySkipped) {
            id = id.map(|id| self.skip_next_committed(id));
        }
        Ok((id.map(raft_log_id), self.stored.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let result = loop {
            match entries.next().await {
                None => break Ok(()),
                Some(Err(error)) => break Err(error),
                Some(Ok((entry, responder))) => {
                    let index = entry.id.index();
                    debug_assert!(
                        Some(index) <= self.log.committed().map(|id| id.index),
                        "entry {index} is applied before it is committed"
                    );
                    // A repair copies entries into the log without an append.
                    if let Some(level) = entry.level()
                        && let Err(error) = self.log.require_level(level).await
                    {
                        break Err(error);
                    }
                    let applied = self.apply_one(entry);
                    if let Some(responder) = responder {
                        // Publish first, so that a proposer that receives the result sees the entry
                        // as applied.
                        self.publish();
                        self.log.timeline().reach(Milestone::Applied, index);
                        responder.send(applied);
                    }
                }
            }
        };
        self.publish();
        result
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotData {
        let snapshot = self.log.snapshot_mark();
        let [saved, applied] = [&snapshot, &self.mark].map(|mark| Some(mark.as_ref()?.id.index));
        let order = [self.log.purged().map(|id| id.index), saved, applied];
        assert!(order.is_sorted(), "purged, snapshot, applied: {order:?}");
        SnapshotData(snapshot)
    }

    async fn install_snapshot(&mut self, _: &Meta, _: SnapshotData) -> Result<(), io::Error> {
        Err(io::Error::other("snapshots are installed only at startup"))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<MachineSnapshot>, io::Error> {
        let mark = self.log.snapshot_mark();
        mark.map(|mark| SnapshotData(Some(mark)).with_meta())
            .transpose()
    }
}
