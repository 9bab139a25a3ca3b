//! Message lookup by key or tag.
//!
//! A search consists of *passes*. The first pass covers the applied log from its end backward, and
//! skips the segments that run files exclude. It can miss a message that is delivered or moved
//! concurrently: the original is no longer pending or is deleted, and the copy is newer than the
//! pass. Each further pass therefore covers the entries that were applied since the previous pass
//! began.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::{TRANSACTION_DLQ_TOPIC, TRANSACTION_GIVEN_UP_TOPIC};
use quorumlog_raft::Position;

use crate::format::pending::{PendingMessage, TimerKind, abandoned_destination};
use crate::index::key_item::{KeyItem, KeyKind, WantedKeys};
use crate::index::sealed::Sealed;
use crate::state::keys;
use crate::{ReadLimits, Store, StoreError};

/// Maximum number of candidates that one pass examines for each hash. Different keys may share a
/// hash. The overflow key has its own limit, so that it cannot hide an indexed key.
const EXAMINED_MAX: usize = 1024;
/// Maximum number of consecutive passes.
const PASSES_MAX: usize = 8;
/// Maximum number of run files, index files and candidates that one step reads.
const STEP_ITEMS: usize = 8;
/// The topics with the copies of an abandoned transaction.
const ABANDONED: [&str; 2] = [TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_DLQ_TOPIC];

/// The parameters of a lookup by key.
#[derive(Clone, Debug)]
pub struct KeyQuery {
    /// The topic to search, or `None` for all topics.
    pub topic: Option<String>,
    /// Whether `key` is a message key or a tag.
    pub kind: KeyKind,
    /// The exact key or tag.
    pub key: String,
    /// Range of store times, in Unix milliseconds.
    pub stored_ms: RangeInclusive<i64>,
    /// Limits on the number and total size of the messages returned.
    pub limits: ReadLimits,
}

impl KeyQuery {
    /// Creates a query for the messages of `topic` that have the `UNIQ_KEY` `key`, up to 32 MiB.
    pub fn unique(topic: &str, key: &str) -> KeyQuery {
        KeyQuery {
            topic: Some(topic.to_string()),
            kind: KeyKind::UniqueKey,
            key: key.to_string(),
            stored_ms: i64::MIN..=i64::MAX,
            limits: ReadLimits {
                messages_max: usize::MAX,
                bytes_max: 32 << 20,
            },
        }
    }

    /// `topic` is the topic to which `record` belongs.
    fn fits(&self, record: &Record<'_>, topic: &str) -> bool {
        let hot = record.properties().hot();
        let has_key = match self.kind {
            KeyKind::Key => hot.all_keys().any(|key| key == self.key),
            KeyKind::UniqueKey => hot.unique_key == Some(&self.key),
            KeyKind::Tag => hot.tags == Some(&self.key),
        };
        has_key
            && self.topic.as_ref().is_none_or(|wanted| wanted == topic)
            && self.stored_ms.contains(&record.store_ms())
    }
}

type Selector = Box<dyn Fn(&Record<'_>) -> bool + Send + Sync>;

/// A lookup by key that proceeds in bounded steps. It holds no lock or file between the steps.
pub struct KeySearch {
    query: KeyQuery,
    selects: Selector,
    store_host: SocketAddrV4,
    /// If set, only segments with a pending timer message that is due before this time are read.
    due_before_ms: Option<i64>,
    /// See [`KeySearch::with_abandoned`].
    has_abandoned: bool,
    pass: Option<Pass>,
    passes_left: usize,
    /// The end of the applied log at the start of the latest pass.
    searched: Position,
    /// The matches of the finished passes, the newest first.
    found: Vec<Bytes>,
    /// Whether candidates were skipped because of [`EXAMINED_MAX`].
    has_skipped: bool,
    /// Whether the search has reached the query's limits or [`PASSES_MAX`].
    has_stopped_early: bool,
}

impl KeySearch {
    /// Creates a search for the newest records that match `query`.
    pub fn new(query: KeyQuery, store_host: SocketAddrV4) -> KeySearch {
        KeySearch::selecting(query, store_host, |_| true)
    }

    /// Like [`KeySearch::new`], for the records that `selects` accepts. Other records do not count
    /// toward the limits of `query`.
    pub fn selecting(
        query: KeyQuery,
        store_host: SocketAddrV4,
        selects: impl Fn(&Record<'_>) -> bool + Send + Sync + 'static,
    ) -> KeySearch {
        KeySearch {
            query,
            selects: Box::new(selects),
            store_host,
            due_before_ms: None,
            has_abandoned: false,
            pass: None,
            passes_left: PASSES_MAX,
            searched: 0,
            found: Vec::new(),
            has_skipped: false,
            has_stopped_early: false,
        }
    }

    /// Creates a search for the newest pending messages for `topic` that have the `UNIQ_KEY` `key`
    /// and that `selects` accepts, up to 32 MiB.
    pub fn pending(
        topic: &str,
        key: &str,
        selects: impl Fn(&Record<'_>) -> bool + Send + Sync + 'static,
        store_host: SocketAddrV4,
    ) -> KeySearch {
        let query = KeyQuery::unique(topic, key);
        KeySearch::selecting(query, store_host, move |record| {
            PendingMessage::of(record).is_some() && selects(record)
        })
    }

    /// Lets the search skip the segments without a pending timer message that is due before
    /// `due_ms`.
    pub fn among_timers_before(mut self, due_ms: i64) -> KeySearch {
        self.due_before_ms = Some(due_ms);
        self
    }

    /// Makes each abandoned transaction a message of its destination topic, while it waits for the
    /// operator. A search in a topic that stores such transactions still finds all their copies.
    pub fn with_abandoned(mut self) -> KeySearch {
        let topic = self.query.topic.as_deref();
        self.has_abandoned = topic.is_none_or(|topic| !ABANDONED.contains(&topic));
        self
    }

    fn abandoned_destination<'a>(&self, record: &Record<'a>) -> Option<&'a str> {
        abandoned_destination(record).filter(|_| self.has_abandoned)
    }

    /// Returns whether a record has waited, and was since delivered, moved or discarded.
    fn is_obsolete(&self, store: &Store, record: &Record<'_>) -> bool {
        match self.abandoned_destination(record) {
            Some(_) => !store.awaits_operator(record),
            None => PendingMessage::of(record).is_some_and(|pending| !store.is_pending(pending)),
        }
    }

    /// Adds a match to the result of `pass`, unless it is obsolete or exceeds the limits.
    fn accept(&self, store: &Store, pass: &mut Pass, message: Bytes) {
        if self.is_obsolete(store, &Record::stored(&message)) {
            pass.may_miss_copy = true;
            return;
        }
        let limits = self.query.limits;
        pass.bytes += message.len();
        pass.is_full |= pass.bytes > limits.bytes_max && !pass.found.is_empty();
        if !pass.is_full {
            pass.found.push(message);
            pass.is_full = pass.found.len() >= limits.messages_max;
        }
    }

    /// Returns whether no further step is needed.
    pub fn is_done(&self) -> bool {
        self.passes_left == 0 || self.query.limits.messages_max == 0
    }

    /// Returns whether the search is done, and has found every match.
    pub fn is_exhaustive(&self) -> bool {
        self.is_done() && !self.has_skipped && !self.has_stopped_early
    }

    /// Extends a finished search to the entries that were applied since.
    pub fn resume(&mut self) {
        self.passes_left = PASSES_MAX;
    }

    /// Returns the filled-in matches so far, in log order. More matches may exist unless the search
    /// [is exhaustive](KeySearch::is_exhaustive).
    pub fn found(&self) -> Vec<Bytes> {
        self.found.iter().rev().cloned().collect()
    }

    /// Returns the filled-in records that a finished search has found, in log order. A caller that
    /// needs every match must also check [`KeySearch::is_exhaustive`].
    ///
    /// # Errors
    ///
    /// Fails if the search has found nothing but is not exhaustive.
    pub fn messages(&self) -> Result<Vec<Bytes>, StoreError> {
        if !self.found.is_empty() || self.is_exhaustive() {
            Ok(self.found())
        } else if self.has_skipped {
            Err(StoreError::TooManyKeys)
        } else {
            Err(StoreError::SearchOvertaken)
        }
    }

    /// Runs the remaining steps. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if a step fails, or if `is_cancelled` returns `true` before a step.
    pub fn finish(
        &mut self,
        store: &Store,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<(), StoreError> {
        while !self.is_done() {
            if is_cancelled() {
                return Err(StoreError::SearchCancelled);
            }
            self.step(store)?;
        }
        Ok(())
    }

    /// Continues the search for a few reads. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the log or an index cannot be read. The caller must then drop the search.
    pub fn step(&mut self, store: &Store) -> Result<(), StoreError> {
        for _ in 0..STEP_ITEMS {
            if self.is_done() {
                break;
            }
            let mut pass = match self.pass.take() {
                Some(pass) => pass,
                None => self.begin_pass(store)?,
            };
            if self.advance(store, &mut pass)? {
                self.pass = Some(pass);
            } else {
                self.end_pass(store, pass);
            }
        }
        Ok(())
    }

    /// Starts a pass with the candidates of the active segment.
    fn begin_pass(&mut self, store: &Store) -> Result<Pass, StoreError> {
        let query = &self.query;
        let topic = query.topic.as_deref();
        let in_topic = |topic| WantedKeys::new(topic, query.kind, &query.key, &query.stored_ms);
        let mut wanted = in_topic(topic);
        if self.has_abandoned && topic.is_some() {
            let more = ABANDONED.map(|topic| in_topic(Some(topic)).hashes);
            wanted.hashes.extend(more.into_iter().flatten());
        }
        let state = store.shared.read();
        let active = state.segment;
        let chunks = state.keys.chunks(&wanted);
        let mut pass = Pass {
            start: std::mem::replace(&mut self.searched, state.applied_end()),
            trimmed: state.metadata.trimmed,
            budgets: vec![EXAMINED_MAX; wanted.hashes.len()],
            wanted,
            sealed: state.sealed.clone(),
            unvisited: state.sealed.len(),
            selected: Vec::new(),
            candidates: BTreeSet::new(),
            found: Vec::new(),
            bytes: 0,
            is_full: false,
            has_skipped: false,
            may_miss_copy: false,
        };
        drop(state);
        pass.add_candidates(active, |wanted, limit| {
            Ok(keys::newest(&chunks, wanted, limit))
        })?;
        Ok(pass)
    }

    /// Reads one candidate, index file or run file. Returns `false` if the pass is complete.
    fn advance(&self, store: &Store, pass: &mut Pass) -> Result<bool, StoreError> {
        let shared = &store.shared;
        if pass.is_full {
            return Ok(false);
        }
        if let Some(position) = pass.candidates.pop_last() {
            if let Some(message) = self.examine(store, pass, position)? {
                self.accept(store, pass, message);
            }
        } else if let Some(segment) = pass.selected.pop() {
            pass.add_candidates(segment.first, |wanted, limit| {
                let keys = shared.with_index(&segment, |index| index.newest_keys(wanted, limit))?;
                Ok(keys.unwrap_or_default())
            })?;
        } else if !shared.load_next_run() {
            return Ok(self.select_segments(store, pass));
        }
        Ok(true)
    }

    /// Selects the segments to read from the next run, or the next segment if it has no run.
    /// Returns `false` if no segment is left.
    fn select_segments(&self, store: &Store, pass: &mut Pass) -> bool {
        let start = pass.start;
        let unvisited = &pass.sealed[..pass.unvisited];
        if pass.budgets.is_empty() || unvisited.last().is_none_or(|last| last.end <= start) {
            return false;
        }
        // A segment may have no timer because retention has moved it during this pass.
        pass.may_miss_copy |= self.due_before_ms.is_some();
        let is_relevant = |segment: &&Arc<Sealed>| segment.end > start && self.may_match(segment);
        let Some(newest) = unvisited.iter().rfind(is_relevant) else {
            return false;
        };
        let run = store.shared.key_runs.at(newest.first);
        let first = run.as_ref().map_or(newest.first, |run| run.coverage.first);
        let from = unvisited.partition_point(|segment| segment.first < first);
        let until = unvisited.partition_point(|segment| segment.first <= newest.first);
        pass.selected = unvisited[from..until]
            .iter()
            .filter(is_relevant)
            .cloned()
            .collect();
        pass.unvisited = from;
        if let Some(run) = run {
            store.shared.narrow(&run, &pass.wanted, &mut pass.selected);
        }
        true
    }

    fn may_match(&self, segment: &Sealed) -> bool {
        self.due_before_ms.is_none_or(|due_ms| {
            let hint = &segment.timer_hints[TimerKind::Message as usize];
            hint.first_key.load(Relaxed) < TimerKind::Message.key(due_ms)
        })
    }

    /// Returns the filled-in record of a candidate if it matches, and if its topic still exists.
    fn examine(
        &self,
        store: &Store,
        pass: &mut Pass,
        position: Position,
    ) -> Result<Option<Bytes>, StoreError> {
        // The search for the queue offset takes many more reads than the record itself.
        let record = store.indexed_record(position)?;
        let fits = |record: &Record<'_>| {
            let topic = self.abandoned_destination(record);
            self.query
                .fits(record, topic.unwrap_or_else(|| record.real_topic()))
        };
        if !record.is_some_and(|record| fits(&Record::stored(&record))) {
            return Ok(None);
        }
        let message = store.message_at(position, self.store_host)?;
        // At level 2, the original of a moved message expires before its segment is trimmed.
        pass.may_miss_copy |= message.is_none();
        Ok(message.filter(|message| (self.selects)(&Record::stored(message))))
    }

    /// Adds the older matches of the earlier passes, and decides whether another pass is needed.
    fn end_pass(&mut self, store: &Store, mut pass: Pass) {
        for message in std::mem::take(&mut self.found) {
            self.accept(store, &mut pass, message);
        }
        self.found = pass.found;
        self.has_skipped |= pass.has_skipped;
        self.has_stopped_early |= pass.is_full;
        let state = store.shared.read();
        let may_miss_copy = pass.may_miss_copy || pass.trimmed != state.metadata.trimmed;
        if may_miss_copy && state.applied_end() > self.searched {
            self.passes_left -= 1;
            self.has_stopped_early |= self.passes_left == 0;
        } else {
            self.passes_left = 0;
        }
    }
}

/// The progress of one pass, from the newest message to the oldest.
struct Pass {
    /// The lowest position that the pass covers.
    start: Position,
    /// The trimmed position at the start of the pass.
    trimmed: Position,
    /// The hashes that have not reached [`EXAMINED_MAX`].
    wanted: WantedKeys,
    /// The number of candidates that are left for each of those hashes.
    budgets: Vec<usize>,
    sealed: Arc<Vec<Arc<Sealed>>>,
    /// The number of leading segments of `sealed` that are neither selected nor excluded yet.
    unvisited: usize,
    /// The segments whose index is read next, oldest first.
    selected: Vec<Arc<Sealed>>,
    candidates: BTreeSet<Position>,
    found: Vec<Bytes>,
    /// The total length of the matches so far.
    bytes: usize,
    /// Whether `found` has reached the query's limits.
    is_full: bool,
    has_skipped: bool,
    /// Whether a match may have been replaced with a copy that is newer than the pass.
    may_miss_copy: bool,
}

impl Pass {
    /// Adds the candidates of one segment. `newest` returns a limited number of its matching keys.
    fn add_candidates(
        &mut self,
        segment: Position,
        newest: impl Fn(&WantedKeys, usize) -> Result<Vec<KeyItem>, StoreError>,
    ) -> Result<(), StoreError> {
        for at in (0..self.budgets.len()).rev() {
            let wanted = WantedKeys {
                hashes: vec![self.wanted.hashes[at].clone()],
                stored_s: self.wanted.stored_s.clone(),
            };
            let keys = newest(&wanted, self.budgets[at])?;
            let positions: BTreeSet<_> = keys.iter().map(|key| key.position_in(segment)).collect();
            self.candidates.extend(positions.range(self.start..));
            if keys.len() < self.budgets[at] {
                self.budgets[at] -= positions.len();
            } else {
                self.budgets.remove(at);
                self.wanted.hashes.remove(at);
                self.has_skipped = true;
            }
        }
        Ok(())
    }
}
