//! Reads of entries by index, from the cache or from segment files. Entries read from files are
//! verified.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use quorumlog_runtime::env::LogFile;

use crate::log::error::is_lost;
use crate::log::format::codec::{Expected, FrameError, Record};
use crate::log::format::header::Header;
use crate::log::format::scan::{ScanStep, Scanner};
use crate::log::format::segment::Segment;
use crate::log::format::table::Table;
use crate::log::repair::damaged_segments::Damage;
use crate::log::shared::Shared;
use crate::log::shared::state::State;
use crate::types::{EntryId, Position};

/// A range of entries to read from one segment file.
struct Part {
    segment: Arc<Segment>,
    /// Header of the following segment; `None` for the active segment.
    next: Option<Header>,
    indexes: Range<u64>,
    /// Log positions of the entries to read; `None` if the entry table has to be loaded first.
    positions: Option<Range<Position>>,
}

/// The steps of one read. The plan is made under the state lock and executed without it.
struct Plan {
    generation: u64,
    /// Index of the first readable entry when the read was planned.
    first_index: u64,
    parts: Vec<Part>,
    /// Cached entries that follow the entries which are read from the segment files.
    cached: Vec<Record>,
}

/// Reads the entries of `range` that the log holds, oldest first. Returns at most `limit` bytes,
/// but at least one entry. Blocks if the entries are not cached.
pub(crate) fn read(shared: &Shared, range: Range<u64>, limit: u64) -> io::Result<Vec<Record>> {
    loop {
        let plan = plan(&mut shared.state.lock(), &range, limit);
        let (generation, first_index) = (plan.generation, plan.first_index);
        let result = execute(shared, plan, limit);
        // Retry if a concurrent truncation or purge may have removed the entries being read.
        let state = shared.state.lock();
        let purged = state.first_index() != first_index;
        if state.generation == generation && (result.is_ok() || !purged) {
            return result;
        }
    }
}

/// Like [`read`], but returns `None` if any entry is not cached.
pub(crate) fn read_cached(shared: &Shared, range: &Range<u64>, limit: u64) -> Option<Vec<Record>> {
    let plan = plan(&mut shared.state.lock(), range, limit);
    plan.parts.is_empty().then_some(plan.cached)
}

fn plan(state: &mut State, range: &Range<u64>, limit: u64) -> Plan {
    let from = range.start.max(state.first_index());
    let to = range.end.min(state.next_index().unwrap_or(0));
    let mut plan = Plan {
        generation: state.generation,
        first_index: state.first_index(),
        parts: Vec::new(),
        cached: Vec::new(),
    };
    if from >= to {
        return plan;
    }
    let cached_from = state.cache.first_index().unwrap_or(to).clamp(from, to);
    let mut index = from;
    while index < cached_from {
        let Some(at) = state.segment_of_index(index) else {
            break;
        };
        let next = state.segments.get(at + 1).map(|next| next.header);
        let until = next.map_or(cached_from, |next| next.first_index.min(cached_from));
        let segment = state.segments[at].clone();
        let table = match (&state.active, &next) {
            (Some(active), None) => Some(positions(active, &(index..until))),
            _ => segment
                .pinned_table()
                .or_else(|| state.cached_table(segment.header.first))
                .map(|table| positions(&table, &(index..until))),
        };
        plan.parts.push(Part {
            segment,
            next,
            indexes: index..until,
            positions: table,
        });
        index = until;
        if limit < u64::MAX {
            // A read with a byte limit covers only one segment.
            return plan;
        }
    }
    let mut bytes = 0;
    for record in state.cache.from(cached_from) {
        bytes += record.framed();
        let over = bytes > limit && !plan.cached.is_empty();
        if record.id.index >= to || over {
            break;
        }
        plan.cached.push(record.clone());
    }
    plan
}

fn positions(table: &Table, indexes: &Range<u64>) -> Range<Position> {
    let at = |index| {
        table
            .position(index)
            .expect("the index is within the segment")
    };
    at(indexes.start)..at(indexes.end)
}

fn execute(shared: &Shared, plan: Plan, limit: u64) -> io::Result<Vec<Record>> {
    let mut records = Vec::new();
    for part in plan.parts {
        let positions = match (part.positions.clone(), part.next) {
            (Some(positions), _) => positions,
            (None, Some(next)) => {
                let table = load_table(shared, &part.segment, &next)?;
                positions(&table, &part.indexes)
            }
            (None, None) => {
                return Err(damaged(
                    &part.segment,
                    part.indexes.start,
                    part.segment.header.first,
                    None,
                ));
            }
        };
        read_part(shared, &part, positions, limit, &mut records)?;
    }
    records.extend(plan.cached);
    Ok(records)
}

fn read_part(
    shared: &Shared,
    part: &Part,
    positions: Range<Position>,
    limit: u64,
    into: &mut Vec<Record>,
) -> io::Result<()> {
    let segment = &part.segment;
    let expected = Expected {
        position: positions.start,
        index: Some(part.indexes.start),
        prev_term: None,
    };
    let mut scanner = Scanner::new(
        file(shared, segment)?,
        segment.header.group,
        segment.header.first,
        positions.end,
        expected,
    );
    let mut bytes = 0;
    for index in part.indexes.clone() {
        match scanner.step().map_err(|error| unreadable(segment, error))? {
            ScanStep::Entry(record) => {
                bytes += record.framed();
                if bytes > limit && !into.is_empty() {
                    return Ok(());
                }
                into.push(record);
            }
            ScanStep::End => return Err(damaged(segment, index, scanner.position(), None)),
            ScanStep::Bad(error) => {
                return Err(damaged(segment, index, scanner.position(), Some(error)));
            }
        }
    }
    Ok(())
}

/// Opens the segment's file and adds its path to any error.
fn file(shared: &Shared, segment: &Arc<Segment>) -> io::Result<Arc<dyn LogFile>> {
    let file = shared.file(segment);
    file.map_err(|error| unreadable(segment, error))
}

/// Adds the segment's path to an I/O error, and marks a fault of the file as damage.
fn unreadable(segment: &Segment, error: io::Error) -> io::Error {
    let text = format!("{}: {error}", segment.path.display());
    if !is_lost(&error) {
        return io::Error::new(error.kind(), text);
    }
    let position = segment.header.first;
    io::Error::new(error.kind(), Damage { position, text })
}

fn damaged(
    segment: &Segment,
    index: u64,
    position: Position,
    error: Option<FrameError>,
) -> io::Error {
    let why = error.map_or("the segment ends before the entry".to_string(), |error| {
        error.to_string()
    });
    let text = format!(
        "{}: entry {index} at byte {} is damaged: {why}",
        segment.path.display(),
        segment.offset(position)
    );
    io::Error::new(io::ErrorKind::InvalidData, Damage { position, text })
}

/// Returns the entry table of a sealed segment from memory or its file, or rebuilds it.
fn load_table(shared: &Shared, segment: &Arc<Segment>, next: &Header) -> io::Result<Arc<Table>> {
    if let Some(table) = segment.pinned_table() {
        return Ok(table);
    }
    let first = segment.header.first;
    if let Some(table) = shared.state.lock().cached_table(first) {
        return Ok(table);
    }
    let files = shared.files.as_ref();
    let path = segment.table_path();
    let table = match Table::read(files, &path, &segment.header, next) {
        Ok(Some(table)) => table,
        Ok(None) | Err(_) => {
            tracing::info!(path = %path.display(), "rebuilding the entry table from its segment");
            let table = scan_table(shared, segment, next)?;
            if let Err(error) = table.write(files, &path) {
                tracing::warn!(
                    path = %path.display(), %error,
                    "cannot save the entry table; it will be rebuilt from its segment when \
                     needed"
                );
            }
            table
        }
    };
    let table = Arc::new(table);
    shared.state.lock().keep_table(table.clone());
    Ok(table)
}

/// Builds the entry table of a sealed segment by scanning it. Fails if the segment is damaged.
pub(crate) fn scan_table(
    shared: &Shared,
    segment: &Arc<Segment>,
    next: &Header,
) -> io::Result<Table> {
    let header = &segment.header;
    let mut table = Table::empty(header);
    let mut scanner = Scanner::new(
        file(shared, segment)?,
        header.group,
        header.first,
        next.first,
        crate::log::recovery::tail::beginning(header),
    );
    loop {
        match scanner.step().map_err(|error| unreadable(segment, error))? {
            ScanStep::Entry(record) => table.push(&record),
            ScanStep::End if table.fits(header, next) => return Ok(table),
            ScanStep::End => {
                return Err(damaged(segment, table.next_index(), table.end, None));
            }
            ScanStep::Bad(error) => {
                return Err(damaged(segment, table.next_index(), table.end, Some(error)));
            }
        }
    }
}

/// Returns the entry table of the segment that holds index `keep`, if that segment is sealed. A
/// truncation makes that segment active again.
pub(crate) fn table_to_reopen(shared: &Shared, keep: Option<u64>) -> io::Result<Option<Table>> {
    let Some(keep) = keep else {
        return Ok(None);
    };
    let found = {
        let state = shared.state.lock();
        state.segment_of_index(keep).and_then(|at| {
            let next = state.segments.get(at + 1)?;
            Some((state.segments[at].clone(), next.header))
        })
    };
    match found {
        Some((segment, next)) => {
            let table = load_table(shared, &segment, &next)?;
            Ok(Some(Table::clone(&table)))
        }
        None => Ok(None),
    }
}

/// Returns the last entry of each term among the indexes `from..=to`, oldest first. May block.
pub(crate) fn last_of_terms(shared: &Shared, from: u64, to: u64) -> io::Result<Vec<EntryId>> {
    let mut found: Vec<EntryId> = Vec::new();
    let (segments, active) = {
        let state = shared.state.lock();
        (state.segments.clone(), state.active.clone())
    };
    for (at, segment) in segments.iter().enumerate() {
        let header = &segment.header;
        let Some(next) = segments.get(at + 1).map(|next| next.header) else {
            let table = active.as_ref().expect("the last segment has a table");
            merge(&mut found, table.last_of_terms(from, to));
            break;
        };
        if header.first_index > to || next.first_index <= from {
            continue;
        }
        // Terms never decrease. If the term before the segment equals the term at its end, all its
        // entries have that term.
        match (header.prev, next.prev) {
            (Some(before), Some(last)) if before.term == last.term => {
                let index = last.index.min(to);
                merge(
                    &mut found,
                    vec![EntryId {
                        term: last.term,
                        index,
                    }],
                );
            }
            _ => {
                let table = load_table(shared, segment, &next)?;
                merge(&mut found, table.last_of_terms(from, to));
            }
        }
    }
    Ok(found)
}

fn merge(found: &mut Vec<EntryId>, more: Vec<EntryId>) {
    for id in more {
        match found.last_mut() {
            Some(last) if last.term == id.term => *last = id,
            _ => found.push(id),
        }
    }
}
