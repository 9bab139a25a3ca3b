//! An in-memory segmented log that rejects the same reads as the real log.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorumlog_raft::log::{ReadError, ScannedEntry};
use quorumlog_raft::{AppliedMark, Checkpoint, Committed, EntryId, Level, Members, Peer, Position};

use crate::persist::log_bytes::LogBytes;

/// Length in bytes of the entry header before each payload, which the store never reads.
const FRAME_BYTES: u64 = 40;

#[derive(Default)]
struct LogState {
    bytes: Vec<u8>,
    /// The start position of each segment.
    segments: Vec<Position>,
    /// The start position, payload length and term of each entry.
    entries: Vec<(Position, usize, u64)>,
    /// The terms up to each entry.
    terms: Vec<quorumlog_raft::Terms>,
    /// Number of leader changes so far.
    elections: u64,
    snapshot: Option<Checkpoint>,
    /// The entry that has raised the format level to the highest known level.
    raised: Option<(EntryId, Level)>,
}

/// A log of segments in memory.
#[derive(Clone)]
pub struct FakeLog {
    state: Arc<Mutex<LogState>>,
    segment_bytes: u64,
    /// The directory of the index files.
    pub dir: PathBuf,
    /// If set, no data is cached, so every non-blocking read fails.
    pub cold: Arc<AtomicBool>,
    pub reads: Arc<AtomicUsize>,
    /// The positions that were prefetched and not yet read.
    pub in_flight: Arc<Mutex<Vec<Position>>>,
    /// The greatest length of `in_flight` so far.
    pub in_flight_max: Arc<AtomicUsize>,
    pub level_max: Level,
}

impl FakeLog {
    pub fn new(segment_bytes: u64) -> FakeLog {
        FakeLog {
            state: Arc::default(),
            segment_bytes,
            dir: PathBuf::from("/node/log"),
            cold: Arc::default(),
            reads: Arc::default(),
            in_flight: Arc::default(),
            in_flight_max: Arc::default(),
            level_max: Level::LATEST,
        }
    }

    /// Appends an entry and returns it as committed.
    pub fn append(&self, payload: Bytes) -> Committed {
        let mut state = self.state.lock();
        let position = state.bytes.len() as u64;
        let full = |first: &Position| position - first >= self.segment_bytes;
        if state.segments.last().is_none_or(full) {
            state.segments.push(position);
        }
        let term = 1 + state.elections;
        state.entries.push((position, payload.len(), term));
        state.bytes.extend_from_slice(&[0xEE; FRAME_BYTES as usize]);
        state.bytes.extend_from_slice(&payload);
        let number = state.entries.len() - 1;
        let mut terms = state.terms.last().cloned().unwrap_or_default();
        terms.record(term, number as u64, None);
        state.terms.push(terms);
        state.committed(number)
    }

    /// Starts a new segment with the next entry.
    pub fn begin_segment(&self) {
        let mut state = self.state.lock();
        let position = state.bytes.len() as u64;
        state.segments.push(position);
    }

    /// Appends a membership entry with the highest level that this node reads.
    pub fn raise_level(&self) -> Committed {
        self.begin_segment();
        let id = self.append(Bytes::new()).id;
        self.state.lock().raised = Some((id, self.level_max));
        self.committed(id.index as usize)
    }

    /// Gives later entries a new term.
    pub fn elect(&self) {
        self.state.lock().elections += 1;
    }

    pub fn committed(&self, number: usize) -> Committed {
        self.state.lock().committed(number)
    }

    pub fn entries(&self) -> usize {
        self.state.lock().entries.len()
    }

    pub fn flip(&self, position: Position) {
        self.state.lock().bytes[position as usize] ^= 0x10;
    }
}

impl LogState {
    fn committed(&self, number: usize) -> Committed {
        let (position, length, term) = self.entries[number];
        let payload_position = position + FRAME_BYTES;
        let end = payload_position + length as u64;
        let id = EntryId {
            term,
            index: number as u64,
        };
        let raised = self.raised.filter(|(at, _)| at.index <= id.index);
        let members_id = raised.map(|(at, _)| at);
        let mut members = Members::default();
        if let Some((_, level)) = raised {
            members.nodes.insert(1, Peer::at("n0:1"));
            members.set_level(level);
        }
        Committed {
            id,
            segment: *self
                .segments
                .iter()
                .rfind(|first| **first <= position)
                .unwrap(),
            payload_position,
            payload: Bytes::copy_from_slice(&self.bytes[payload_position as usize..end as usize]),
            mark: AppliedMark {
                id,
                end,
                members_id,
                members,
                terms: self.terms[number].clone(),
            },
        }
    }

    fn segments(&self) -> Vec<(Position, Position)> {
        let ends = self.segments.iter().skip(1).copied();
        let ends = ends.chain([self.bytes.len() as u64]);
        let purged = self
            .snapshot
            .as_ref()
            .map_or(0, |snapshot| snapshot.mark.end);
        let all = self.segments.iter().copied().zip(ends);
        all.filter(|segment| segment.0 >= purged).collect()
    }
}

impl LogBytes for FakeLog {
    fn level_max(&self) -> Level {
        self.level_max
    }

    fn read_cached(&self, position: Position, len: usize) -> Result<Option<Bytes>, ReadError> {
        if self.cold.load(Ordering::Relaxed) {
            return Ok(None);
        }
        self.read(position, len).map(Some)
    }

    fn prefetch(&self, position: Position, _len: usize) {
        let mut in_flight = self.in_flight.lock();
        in_flight.push(position);
        self.in_flight_max
            .fetch_max(in_flight.len(), Ordering::Relaxed);
    }

    fn read(&self, position: Position, len: usize) -> Result<Bytes, ReadError> {
        self.in_flight.lock().retain(|start| *start != position);
        self.reads.fetch_add(1, Ordering::Relaxed);
        let state = self.state.lock();
        let end = position + len as u64;
        let whole = |(first, behind): &(Position, Position)| *first <= position && end <= *behind;
        if !state.segments().iter().any(whole) {
            return Err(ReadError::OutOfRange(position));
        }
        Ok(Bytes::copy_from_slice(
            &state.bytes[position as usize..end as usize],
        ))
    }

    fn segments(&self) -> Vec<(Position, Position)> {
        self.state.lock().segments()
    }

    fn segment_at(&self, position: Position) -> Option<(Position, Position)> {
        let mut segments = self.segments().into_iter();
        segments.find(|(first, end)| (*first..*end).contains(&position))
    }

    fn scan(
        &self,
        segment: Position,
        until: Position,
        visit: &mut dyn FnMut(ScannedEntry),
    ) -> Result<(), ReadError> {
        for number in 0..self.entries() {
            let entry = self.committed(number);
            if entry.segment == segment && entry.mark.end <= until {
                visit(ScannedEntry {
                    id: entry.id,
                    position: entry.payload_position - FRAME_BYTES,
                    payload_position: entry.payload_position,
                    payload: entry.payload,
                    members: (entry.mark.members_id == Some(entry.id))
                        .then_some(entry.mark.members),
                    stamp: None,
                });
            }
        }
        Ok(())
    }

    fn first_position(&self) -> Position {
        self.segments().first().map_or(0, |first| first.0)
    }

    fn snapshot(&self) -> std::io::Result<Option<Checkpoint>> {
        Ok(self.state.lock().snapshot.clone())
    }

    fn purge_before(&self, checkpoint: Checkpoint) {
        self.state.lock().snapshot = Some(checkpoint);
    }

    fn dir(&self) -> PathBuf {
        self.dir.clone()
    }
}
