//! The state machine of the data nodes, and the record of all writes against which it is checked.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorumlog_drills::workload::hash;
use quorumlog_raft::{
    AppliedMark, BoxError, Checkpoint, Committed, EntryId, LogReader, Position, Refusal,
    StateMachine,
};

use crate::check::verdict::{Violation, violated};

pub(super) const SERVES_NOTHING: &str = "I-56 a witness serves no state";
pub(super) const REMOTE: &str = "I-58 a remote replica neither counts nor delays";
pub(super) const ALL_READ: &str = "I-59 the level rises only if all members read it";
pub(super) const KEEPS_LEVEL: &str = "I-60 the level stays and excludes older binaries";
const NO_LOSS: &str = "I-1 committed entries are the same on all nodes";
const ABSENT: &str = "I-3 a refused write is never applied";
/// Number of sealed segments that retention keeps.
const RETAINED_SEGMENTS: usize = 2;

/// The observations of all nodes of a run.
#[derive(Default)]
pub(super) struct Ledger {
    /// The id of each applied entry and the state after it, by index.
    states: BTreeMap<u64, (EntryId, Bytes)>,
    /// The entry of each applied write, by the hash of its payload.
    applied: BTreeMap<u64, EntryId>,
    /// The hashes of the refused payloads.
    refused: BTreeSet<u64>,
    written: u64,
    /// The applied writes whose durability has not been checked yet.
    pub unchecked: Vec<Committed>,
    pub acknowledged: u64,
    /// Number of writes that were refused for a full witness.
    pub refused_for_witness: u64,
    /// Number of times that a leader was found able to serve pulls.
    pub readable: u64,
    /// Position after the last entry that any node has applied.
    pub end: Position,
    /// Highest position up to which retention has requested a purge.
    pub expired: Position,
    pub violation: Option<Violation>,
}

#[derive(Clone, Default)]
pub(super) struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    pub fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ledger {
    /// Records a violation, unless there is an earlier one.
    pub fn violate(&mut self, invariant: &str, evidence: String) {
        if self.violation.is_none() {
            self.violation = violated(invariant, evidence).err();
        }
    }

    /// Returns a unique payload of 800 to 1,592 bytes.
    pub fn next_payload(&mut self) -> Bytes {
        self.written += 1;
        let repeats = 100 + self.written as usize * 37 % 100;
        self.written.to_le_bytes().repeat(repeats).into()
    }

    pub fn acknowledge(&mut self, payload: &[u8], id: EntryId) {
        self.acknowledged += 1;
        if self.applied.get(&hash(payload)) != Some(&id) {
            self.violate(NO_LOSS, format!("entry {id} is not the acknowledged write"));
        }
    }

    pub fn refuse(&mut self, payload: &[u8], why: &Refusal) {
        self.refused_for_witness += u64::from(matches!(why, Refusal::WitnessFull));
        let write = hash(payload);
        self.refused.insert(write);
        if let Some(id) = self.applied.get(&write).copied() {
            self.violate(ABSENT, format!("entry {id} was refused: {why}"));
        }
    }

    /// Records that a node has reached `state` by applying `entry`.
    fn apply(&mut self, entry: &Committed, state: Bytes) {
        let (id, reached) = (entry.id, (entry.id, state));
        match self.states.insert(id.index, reached.clone()) {
            Some(known) if known != reached => {
                self.violate(NO_LOSS, format!("{reached:?} has replaced {known:?}"));
            }
            None if !entry.payload.is_empty() => {
                let write = hash(&entry.payload);
                self.applied.insert(write, id);
                self.unchecked.push(entry.clone());
                if self.refused.contains(&write) {
                    self.violate(ABSENT, format!("entry {id} was refused"));
                }
            }
            _ => {}
        }
        self.end = self.end.max(entry.mark.end);
    }

    fn check_snapshot(&mut self, snapshot: &Checkpoint) {
        let id = snapshot.mark.id;
        if self.states.get(&id.index) != Some(&(id, snapshot.bytes.clone())) {
            let evidence = format!("a data node has a snapshot at {id} that no data node took");
            self.violate(SERVES_NOTHING, evidence);
        }
    }
}

/// A state machine whose state is a hash of all applied payloads. Its only durable checkpoint is
/// the snapshot, so every start reads the whole log.
pub(super) struct HashChain {
    ledger: SharedLedger,
    reader: LogReader,
    purges: bool,
    state: Option<Checkpoint>,
    /// The states at the ends of the retained segments, oldest first.
    sealed: VecDeque<Checkpoint>,
}

impl HashChain {
    pub fn restore(
        ledger: SharedLedger,
        reader: LogReader,
        purges: bool,
    ) -> Result<Box<dyn StateMachine>, BoxError> {
        let state = reader.snapshot()?;
        if let Some(snapshot) = &state {
            ledger.lock().check_snapshot(snapshot);
        }
        Ok(Box::new(HashChain {
            ledger,
            reader,
            purges,
            state,
            sealed: VecDeque::new(),
        }))
    }
}

impl StateMachine for HashChain {
    fn restored(&self) -> Option<AppliedMark> {
        self.state.as_ref().map(|state| state.mark.clone())
    }

    fn apply(&mut self, entry: &Committed) -> Bytes {
        self.advance(entry);
        Bytes::new()
    }

    fn advance(&mut self, entry: &Committed) {
        let mut input = entry.payload.to_vec();
        input.extend(entry.mark.level().0.to_le_bytes());
        if let Some(before) = self.state.take() {
            input.extend_from_slice(&before.bytes);
            if self.purges && before.mark.end == entry.segment {
                self.sealed.push_back(before);
            }
        }
        let bytes = Bytes::copy_from_slice(&hash(&input).to_le_bytes());
        let mut ledger = self.ledger.lock();
        ledger.apply(entry, bytes.clone());
        let mark = entry.mark.clone();
        self.state = Some(Checkpoint { mark, bytes });
        if self.sealed.len() > RETAINED_SEGMENTS
            && let Some(expired) = self.sealed.pop_front()
        {
            ledger.expired = ledger.expired.max(expired.mark.end);
            self.reader.purge_before(expired);
        }
    }
}
