//! The Raft state machine, which is the only writer of the replicated state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_limits::Pacer;
use quorumlog_raft::timeline::Work;
use quorumlog_raft::{AppliedMark, Committed, Position, StateMachine};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

use super::index::sealed::Sealed;
use super::persist::checkpoint;
use super::persist::checkpointer::{Checkpointer, Job, Unwritten};
use super::persist::shared::Shared;
use super::state::State;
use super::state::apply::{EntryContext, GrownQueue};

/// A larger entry is applied outside the runtime, so that it does not delay heartbeats.
const INLINE_BYTES_MAX: usize = 1024 * 1024;
/// Replicas take a digest of their state after the first entry of each such period of log time.
const DIGEST_PERIOD_MS: i64 = 60_000;
/// Minimum real time between two digests. A replay passes many periods in a second.
const DIGEST_PAUSE: Duration = Duration::from_secs(10);
const DIGESTS_KEPT: usize = 4;
/// Number of entries between two checks of the state's invariants.
const CHECK_PERIOD: u64 = 4;
/// Rows of each table that a periodic check examines.
const PERIODIC_CHECK_ROWS: usize = 64;
/// Rows of each table that are examined at a checkpoint or a restore.
const CHECKPOINT_CHECK_ROWS: usize = 4096;

/// Applies committed entries to the store, in log order.
///
/// Applying an entry that cannot be decoded panics, because skipping the entry would make this
/// replica diverge.
pub struct Machine {
    shared: Arc<Shared>,
    checkpointer: Checkpointer,
    pub(super) restored: Option<AppliedMark>,
    /// Start position of the segment of the last applied entry.
    segment: Option<Position>,
    /// Queues that grew in the current entry. The field exists to reuse the allocation.
    grown: Vec<GrownQueue>,
    last_digest: Option<Instant>,
}

impl Machine {
    pub(crate) fn new(shared: Arc<Shared>, checkpointer: Checkpointer) -> Machine {
        shared.check_invariants(CHECKPOINT_CHECK_ROWS);
        let restored = shared.read().mark.clone();
        Machine {
            shared,
            checkpointer,
            restored,
            segment: None,
            grown: Vec::new(),
            last_digest: None,
        }
    }

    fn apply_payload(&mut self, entry: &Committed) -> Bytes {
        self.enter_segment(entry);
        self.grown.clear();
        let counts = self.shared.counts.get().is_some_and(|counts| counts());
        let mut state = self.shared.write();
        state.counts = counts;
        let trimmed = state.metadata.trimmed;
        let mut context = EntryContext {
            payload_position: entry.payload_position,
            grown: &mut self.grown,
        };
        let outcomes = match state.apply(&entry.payload, &mut context) {
            Ok(outcomes) => outcomes,
            // Skipping the entry would make this replica differ from the replicas that can decode
            // it.
            Err(error) => panic!(
                "committed entry {} at position {} cannot be applied by this version: {error}. \
                 The entry's checksum is valid, so a different version wrote it, or this is a bug",
                entry.id, entry.payload_position
            ),
        };
        finish(&mut state, entry);
        let clock = state.metadata.clock;
        let before = std::mem::replace(&mut *self.shared.clock.lock(), clock);
        if std::mem::take(&mut state.users_changed) {
            let users = Arc::new(state.metadata.users.clone());
            self.shared.users.send_replace(users);
        }
        let trimmed = (state.metadata.trimmed > trimmed).then_some(Job::Trimmed);
        let unblocked = std::mem::take(&mut state.unblocked);
        drop(state);
        if entry.id.index.is_multiple_of(CHECK_PERIOD) {
            self.shared.check_invariants(PERIODIC_CHECK_ROWS);
        }
        if let Some(job) = trimmed {
            self.checkpointer.submit(job);
        }
        if let Some(listener) = self.shared.arrivals.get() {
            for GrownQueue { topic, queue, end } in self.grown.drain(..) {
                listener.arrived(&topic, queue, end);
            }
            for (topic, queue) in unblocked {
                listener.unblocked(&topic, queue);
            }
        }
        if clock.log_time_ms / DIGEST_PERIOD_MS > before.log_time_ms / DIGEST_PERIOD_MS {
            self.take_digest(entry.id.index);
        }
        outcomes
    }

    /// Takes a checkpoint if `entry` is the first entry of a new segment.
    ///
    /// Apply waits for the encoding, which is faster than a copy of the state would be. Readers and
    /// the runtime's other tasks do not wait.
    fn enter_segment(&mut self, entry: &Committed) {
        if self.segment.replace(entry.segment) == Some(entry.segment) {
            return;
        }
        let work = self.shared.log.begin(Work::Checkpoint);
        let Some(sealed) = seal(&mut self.shared.write(), entry) else {
            return;
        };
        let order = [self.shared.log.first_position(), sealed.first];
        debug_assert!(order.is_sorted(), "purged, checkpoint: {order:?}");
        self.shared.check_invariants(CHECKPOINT_CHECK_ROWS);
        let unwritten = self.shared.read_at_length(|state| Unwritten {
            keys: state.window.slots_from(sealed.first),
            checkpoint: Some(checkpoint::encode(state)),
            sealed,
        });
        drop(work);
        self.checkpointer.submit(Job::Sealed(unwritten));
    }

    fn take_digest(&mut self, index: u64) {
        if self
            .last_digest
            .is_some_and(|last| last.elapsed() < DIGEST_PAUSE)
        {
            return;
        }
        self.last_digest = Some(Instant::now());
        let _work = self.shared.log.begin(Work::Digest);
        let digest = self.shared.read_at_length(checkpoint::digest);
        let mut digests = self.shared.digests.lock();
        digests.insert(index, digest);
        if digests.len() > DIGESTS_KEPT {
            digests.pop_first();
        }
    }
}

impl StateMachine for Machine {
    fn restored(&self) -> Option<AppliedMark> {
        self.restored.clone()
    }

    fn apply(&mut self, entry: &Committed) -> Bytes {
        let begun = Instant::now();
        let outcomes = match entry.payload.len() {
            0 => {
                self.advance(entry);
                Bytes::new()
            }
            1..=INLINE_BYTES_MAX => self.apply_payload(entry),
            _ => Pacer::unblocking(|| self.apply_payload(entry)),
        };
        self.shared.apply_time.add(begun.elapsed());
        outcomes
    }

    fn advance(&mut self, entry: &Committed) {
        self.enter_segment(entry);
        finish(&mut self.shared.write(), entry);
    }
}

/// Seals and returns the active segment if `entry` is in a later one.
fn seal(state: &mut State, entry: &Committed) -> Option<Arc<Sealed>> {
    if state.mark.is_none() {
        state.segment = entry.segment;
        return None;
    }
    assert!(
        entry.segment >= state.segment,
        "entry {} is in the segment at position {}, which precedes the active segment at {}",
        entry.id,
        entry.segment,
        state.segment
    );
    if entry.segment == state.segment {
        return None;
    }
    let sealed = Arc::new(state.seal(entry.segment));
    Arc::make_mut(&mut state.sealed).push(sealed.clone());
    // Fault injection: labels the checkpoint with an entry that it does not include.
    if sabotage::on(Sabotage::CheckpointLate)
        && let Some(mark) = &mut state.mark
    {
        mark.id = entry.id;
    }
    Some(sealed)
}

fn finish(state: &mut State, entry: &Committed) {
    match &mut state.mark {
        // Clone the whole mark only when it changed: there may be 80,000 entries per second.
        Some(mark) if mark.members_id == entry.mark.members_id && mark.id.term == entry.id.term => {
            mark.id = entry.mark.id;
            mark.end = entry.mark.end;
        }
        mark => {
            *mark = Some(entry.mark.clone());
            state.enter_level(entry.mark.level());
        }
    }
}
