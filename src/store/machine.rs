//! The state machine: the only writer of the state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorumlog_raft::sabotage::{self, Sabotage};
use quorumlog_raft::{AppliedMark, Committed, StateMachine};

use super::persist::checkpoint;
use super::persist::checkpointer::{Checkpointer, Job};
use super::persist::shared::Shared;
use super::state::State;
use super::state::apply::{EntryContext, Grown};

/// The state machine. Owns all changes.
pub struct Machine {
    shared: Arc<Shared>,
    checkpointer: Checkpointer,
    pub(super) restored: Option<AppliedMark>,
    /// Of the entry being applied; kept for its memory.
    grown: Vec<Grown>,
}

impl Machine {
    pub(crate) fn new(shared: Arc<Shared>, checkpointer: Checkpointer) -> Machine {
        let restored = shared.read().mark.clone();
        Machine {
            shared,
            checkpointer,
            restored,
            grown: Vec::new(),
        }
    }
}

impl StateMachine for Machine {
    fn restored(&self) -> Option<AppliedMark> {
        self.restored.clone()
    }

    fn apply(&mut self, entry: &Committed) -> Bytes {
        if entry.payload.is_empty() {
            self.advance(entry);
            return Bytes::new();
        }
        self.grown.clear();
        let counts = self.shared.counts.get().is_some_and(|counts| counts());
        let mut state = self.shared.write();
        state.counts = counts;
        let (sealed, trimmed) = (begin(&mut state, entry), state.metadata.trimmed);
        let mut context = EntryContext {
            payload_position: entry.payload_position,
            grown: &mut self.grown,
        };
        let outcomes = match state.apply(&entry.payload, &mut context) {
            Ok(outcomes) => outcomes,
            // To skip it would make this replica differ from those that can read it.
            Err(error) => panic!(
                "committed entry {} at position {} cannot be applied by this program: {error}. \
                 Its checksum is right: it was written by a newer version, or this is a bug",
                entry.id, entry.payload_position
            ),
        };
        finish(&mut state, entry);
        self.shared
            .now_ms
            .store(state.metadata.now_ms, Ordering::Release);
        let trimmed = (state.metadata.trimmed > trimmed).then_some(Job::Trimmed);
        drop(state);
        if let Some(job) = sealed.or(trimmed) {
            self.checkpointer.hand_over(job);
        }
        if let Some(listener) = self.shared.arrivals.get() {
            for Grown { topic, queue, end } in self.grown.drain(..) {
                listener.arrived(&topic, queue, end);
            }
        }
        outcomes
    }

    fn advance(&mut self, entry: &Committed) {
        let mut state = self.shared.write();
        let sealed = begin(&mut state, entry);
        finish(&mut state, entry);
        drop(state);
        if let Some(job) = sealed {
            self.checkpointer.hand_over(job);
        }
    }
}

/// When the entry is the first of its segment, everything before belongs to sealed ones.
fn begin(state: &mut State, entry: &Committed) -> Option<Job> {
    if state.mark.is_none() {
        state.segment = entry.segment;
        return None;
    }
    assert!(
        entry.segment >= state.segment,
        "entry {} is in the segment at {}, but the one at {} has been begun",
        entry.id,
        entry.segment,
        state.segment
    );
    if entry.segment == state.segment {
        return None;
    }
    let sealed = Arc::new(state.seal(entry.segment));
    Arc::make_mut(&mut state.sealed).push(sealed.clone());
    // I-20: with a stamp that is not of its content no checkpoint can be gone on from.
    if sabotage::on(Sabotage::CheckpointLate)
        && let Some(mark) = &mut state.mark
    {
        mark.id = entry.id;
    }
    Some(Job::Sealed(sealed, checkpoint::encode(state)))
}

fn finish(state: &mut State, entry: &Committed) {
    match &mut state.mark {
        // The members are cloned only when they changed: there may be 80,000 entries a second.
        Some(mark) if mark.members_id == entry.mark.members_id => {
            mark.id = entry.mark.id;
            mark.end = entry.mark.end;
        }
        mark => *mark = Some(entry.mark.clone()),
    }
}
