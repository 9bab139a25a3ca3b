//! Checkpoint files: the state at the end of a segment, in `<dir>/checkpoint/<end position>.ckpt`.
//!
//! Every sealed segment has a checkpoint. A restart therefore replays only the active segment, a
//! lost index is rebuilt from one segment, and the log can be purged up to any segment boundary. A
//! checkpoint does not contain the positions of messages.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes};
use quorumlog_raft::env::Files;
use quorumlog_raft::sabotage::{self, Sabotage};
use quorumlog_raft::{Checkpoint, Position};
use serde::{Deserialize, Serialize};

use super::files::{Fields, read_file};
use crate::store::format::codec;
use crate::store::format::command::TopicConfig;
use crate::store::state::dedup::Window;
use crate::store::state::queue::Queue;
use crate::store::state::{Metadata, State, Topic};

pub(crate) const SUFFIX: &str = ".ckpt";
const MAGIC: [u8; 8] = *b"QLCHECK\n";
/// Format version. A checkpoint cannot be rebuilt once the log before it is purged, so after a
/// release every new version must still read the previous one.
const VERSION: u32 = 30;

#[derive(Serialize, Deserialize)]
struct TopicRow<'a> {
    config: Cow<'a, TopicConfig>,
    incarnation: u64,
    queues: Cow<'a, BTreeMap<i32, Queue>>,
}

pub(crate) fn path(dir: &Path, end: Position) -> PathBuf {
    dir.join(format!("{end:020}{SUFFIX}"))
}

fn encode_tables(state: &State) -> Vec<u8> {
    let topics = state.topics.sorted().into_iter().map(|topic| TopicRow {
        config: Cow::Borrowed(&topic.config),
        incarnation: topic.incarnation,
        queues: Cow::Borrowed(&topic.queues),
    });
    codec::encode(&(&state.metadata, topics.collect::<Vec<_>>()))
}

/// Returns the CRC32C of the metadata and the queues. It omits the large deduplication window, in
/// which a difference matters only once it changes a queue.
pub(crate) fn digest(state: &State) -> u32 {
    crc32c::crc32c(&encode_tables(state))
}

/// Encodes the checkpoint file of `state`.
pub(crate) fn encode(state: &State) -> Bytes {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u32_le(VERSION);
    for part in [codec::encode(&state.mark), encode_tables(state)] {
        bytes.put_u64_le(part.len() as u64);
        bytes.put_slice(&part);
    }
    if sabotage::on(Sabotage::WindowNotKept) {
        // Fault injection: loses the deduplication window, so a retry after a restart is stored
        // twice.
        Window::default().encode(&mut bytes)
    } else {
        state.window.encode(&mut bytes)
    }
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    bytes.into()
}

fn damaged(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

/// Reads and verifies the checkpoint at position `end`.
pub(crate) fn read(files: &dyn Files, dir: &Path, end: Position) -> io::Result<Checkpoint> {
    verify(read_file(files, &path(dir, end))?.freeze(), end)
}

/// Verifies that `bytes` are the checkpoint at position `end`.
pub(crate) fn verify(bytes: Bytes, end: Position) -> io::Result<Checkpoint> {
    let [mark, ..] = split(&bytes)?;
    let mark: Option<_> = codec::decode(mark).map_err(damaged)?;
    let found = mark.map(|mark| Checkpoint { mark, bytes });
    found
        .filter(|found| found.mark.end == end)
        .ok_or_else(|| damaged("the checkpoint belongs to another log position"))
}

/// Decodes the state in a checkpoint. The list of sealed segments is left empty.
pub(crate) fn decode(checkpoint: Checkpoint) -> io::Result<State> {
    let [_, body, window] = split(&checkpoint.bytes)?;
    let (metadata, rows): (Metadata, Vec<TopicRow<'_>>) = codec::decode(body).map_err(damaged)?;
    let mut state = State {
        metadata,
        window: Window::decode(window)
            .ok_or_else(|| damaged("the deduplication window is truncated"))?,
        segment: checkpoint.mark.end,
        mark: Some(checkpoint.mark),
        ..State::default()
    };
    for row in rows {
        let mut topic = Topic::new(row.config.into_owned(), row.incarnation);
        // Fault injection: loses the queue ends, so offsets are reused.
        if !sabotage::on(Sabotage::EndsNotRestored) {
            topic.queues = row.queues.into_owned();
        }
        state.topics.insert(topic);
    }
    Ok(state)
}

/// Verifies a checkpoint file, and splits it into the apply progress (last entry and membership),
/// the metadata and the deduplication window.
fn split(bytes: &[u8]) -> io::Result<[&[u8]; 3]> {
    let mut fields = match bytes.split_last_chunk() {
        Some((checked, crc)) if crc32c::crc32c(checked) == u32::from_le_bytes(*crc) => {
            Fields(checked)
        }
        _ => return Err(damaged("checksum mismatch")),
    };
    if (fields.array(), fields.u32()) != (Some(MAGIC), Some(VERSION)) {
        return Err(damaged("the checkpoint has an unsupported format version"));
    }
    let mut part = || {
        let length = fields.u64().and_then(|length| usize::try_from(length).ok());
        length
            .and_then(|length| fields.take(length))
            .ok_or_else(|| damaged("the data is truncated"))
    };
    Ok([part()?, part()?, fields.0])
}
