//! Framing of peer connections: length, CRC32C, kind, request id and payload.
//!
//! Reads are bounded in time and memory. `codec` interprets the payload.

use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quorumlog_runtime::crc::{crc32c, crc32c_append};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::checksum::Checksummed;

/// Maximum value of a frame's length field, in bytes. It fits an append request (1 MiB of entries
/// plus one entry of up to 18 MiB) and a call that carries a client frame of up to 16 MiB.
pub(crate) const MAX_FRAME_BYTES: usize = 20 << 20;
/// Maximum length in bytes of the request of a call between nodes.
pub const CALL_BYTES_MAX: usize = MAX_FRAME_BYTES - COUNTED_HEADER_BYTES;
/// Maximum frame length in bytes until the handshake has completed.
pub(crate) const MAX_HANDSHAKE_BYTES: usize = 64 << 10;
/// Length in bytes of the frame header that precedes the payload: length 4, CRC 4, kind 1, flags 1,
/// group 4, request id 8.
pub(crate) const HEADER_BYTES: usize = 22;
/// Number of bytes that a frame's length field counts besides the payload: kind, flags, group,
/// request id.
const COUNTED_HEADER_BYTES: usize = 14;
/// Frames of up to this many bytes are copied out of the staging buffer. A larger frame gets its
/// own buffer, so a retained slice never pins more memory than its own frame.
const STAGED_BYTES: usize = 16 << 10;
const STAGING_BYTES: usize = 64 << 10;
/// Initial buffer size in bytes for a large frame. The buffer doubles as bytes arrive, regardless
/// of the announced length.
const FIRST_GROWTH_BYTES: usize = 128 << 10;
/// Upper limit in bytes of the initial buffer size for a large frame. That size grows to twice the
/// largest frame received on the connection to avoid reallocations.
const FIRST_GROWTH_BYTES_MAX: usize = 2 << 20;
/// The reader yields after this many bytes, because its task also writes the connection's frames.
const YIELD_BYTES: usize = 4 << 20;
/// Payload pieces of fewer bytes than this are copied into one buffer, which is cheaper than
/// writing them separately.
const COPIED_PIECE_BYTES: usize = 2 << 10;

/// Type of a frame. The values are part of the wire format and must never be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Hello = 1,
    Welcome = 2,
    Reject = 3,
    Ping = 4,
    Pong = 5,
    /// The new summary of the sender's log. It has no response.
    History = 6,
    Vote = 16,
    VoteAnswer = 17,
    PreVote = 18,
    PreVoteAnswer = 19,
    Append = 20,
    StreamAppend = 21,
    AppendAnswer = 22,
    Transfer = 23,
    TransferAnswer = 24,
    Status = 25,
    StatusAnswer = 26,
    Report = 27,
    ReportAnswer = 28,
    Call = 32,
    CallAnswer = 33,
    Entries = 34,
    EntriesAnswer = 35,
    Copies = 36,
    CopiesAnswer = 37,
    /// Ends the call with the same id. The call still gets a response.
    Cancel = 38,
    Snapshot = 40,
    SnapshotAnswer = 41,
    /// The request was rejected and had no effect. The payload is the reason.
    Refused = 48,
    /// The request failed and may have had an effect. The payload is the reason.
    Failed = 49,
}

impl Kind {
    const ALL: [Kind; 30] = [
        Kind::Hello,
        Kind::Welcome,
        Kind::Reject,
        Kind::Ping,
        Kind::Pong,
        Kind::History,
        Kind::Vote,
        Kind::VoteAnswer,
        Kind::PreVote,
        Kind::PreVoteAnswer,
        Kind::Append,
        Kind::StreamAppend,
        Kind::AppendAnswer,
        Kind::Transfer,
        Kind::TransferAnswer,
        Kind::Status,
        Kind::StatusAnswer,
        Kind::Report,
        Kind::ReportAnswer,
        Kind::Call,
        Kind::CallAnswer,
        Kind::Entries,
        Kind::EntriesAnswer,
        Kind::Copies,
        Kind::CopiesAnswer,
        Kind::Cancel,
        Kind::Snapshot,
        Kind::SnapshotAnswer,
        Kind::Refused,
        Kind::Failed,
    ];

    fn from_byte(byte: u8) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// A received frame whose checksum has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub kind: Kind,
    pub id: u64,
    pub payload: Checksummed,
}

/// An encoded frame as a sequence of buffers. Large payloads are shared, not copied.
#[derive(Clone, Debug)]
pub(crate) struct OutFrame {
    pub pieces: Vec<Bytes>,
    pub bytes: usize,
}

impl OutFrame {
    /// Encodes a frame whose payload is `head` followed by `body`. Fails with `TooLarge` above
    /// [`MAX_FRAME_BYTES`].
    pub(crate) fn new(
        kind: Kind,
        id: u64,
        head: &[u8],
        body: &[Checksummed],
    ) -> Result<OutFrame, FrameError> {
        let payload = head.len() + body.iter().map(|piece| piece.len()).sum::<usize>();
        let counted = COUNTED_HEADER_BYTES + payload;
        let length = u32::try_from(counted)
            .ok()
            .filter(|_| counted <= MAX_FRAME_BYTES)
            .ok_or(FrameError::TooLarge {
                length: counted as u64,
                limit: MAX_FRAME_BYTES,
            })?;
        let mut first = BytesMut::with_capacity(HEADER_BYTES + head.len());
        first.put_u32_le(length);
        first.put_u32_le(0);
        first.put_u8(kind as u8);
        first.put_u8(0);
        first.put_u32_le(0);
        first.put_u64_le(id);
        first.put_slice(head);
        let mut crc = crc32c_append(crc32c(&first[..4]), &first[8..]);
        for piece in body {
            crc = piece.crc_after(crc);
        }
        first[4..8].copy_from_slice(&crc.to_le_bytes());
        Ok(OutFrame {
            pieces: join_small(first, body),
            bytes: HEADER_BYTES + payload,
        })
    }
}

/// Merges adjacent small pieces into one buffer, and keeps large pieces uncopied.
fn join_small(first: BytesMut, body: &[Checksummed]) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    let mut open = first;
    for piece in body {
        if piece.len() < COPIED_PIECE_BYTES {
            open.put_slice(piece);
            continue;
        }
        if !open.is_empty() {
            pieces.push(std::mem::take(&mut open).freeze());
        }
        pieces.push(Bytes::clone(piece));
    }
    if !open.is_empty() {
        pieces.push(open.freeze());
    }
    pieces
}

/// Error in reading or building a frame. After a read error the connection must be closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("nothing received for {0:?}")]
    Timeout(Duration),
    #[error("the peer closed the connection in the middle of a frame")]
    Truncated,
    #[error("invalid frame length {length}, the limit is {limit} bytes (first bytes {first})")]
    Length {
        length: u64,
        limit: usize,
        first: FirstBytes,
    },
    #[error("a frame of {length} bytes exceeds the limit of {limit} bytes")]
    TooLarge { length: u64, limit: usize },
    #[error("frame checksum is {found:08x}, expected {expected:08x} (first bytes {first})")]
    Checksum {
        expected: u32,
        found: u32,
        first: FirstBytes,
    },
    #[error("unknown {what} {value} (first bytes {first})")]
    Unknown {
        what: &'static str,
        value: u64,
        first: FirstBytes,
    },
}

impl FrameError {
    /// Returns true if the received bytes were invalid, as opposed to an I/O error or a timeout.
    pub(crate) fn is_malformed(&self) -> bool {
        matches!(
            self,
            FrameError::Length { .. } | FrameError::Checksum { .. } | FrameError::Unknown { .. }
        )
    }
}

/// The first 16 bytes of malformed data, displayed in hex for log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FirstBytes(Vec<u8>);

impl FirstBytes {
    pub(crate) fn of(bytes: &[u8]) -> FirstBytes {
        FirstBytes(bytes[..bytes.len().min(16)].to_vec())
    }
}

impl std::fmt::Display for FirstBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

/// Returns the total length of the frame, including its header, from its first four bytes.
fn frame_bytes(prefix: &[u8], limit: usize) -> Result<usize, FrameError> {
    let length = le_u32(prefix) as usize;
    if length < COUNTED_HEADER_BYTES || length > limit {
        return Err(FrameError::Length {
            length: length as u64,
            limit,
            first: FirstBytes::of(prefix),
        });
    }
    Ok(length + HEADER_BYTES - COUNTED_HEADER_BYTES)
}

/// Verifies and decodes a complete frame.
fn check(header: &[u8], payload: Bytes) -> Result<Frame, FrameError> {
    let first = || FirstBytes::of(header);
    let payload = Checksummed::from(payload);
    let front = crc32c_append(crc32c(&header[..4]), &header[8..HEADER_BYTES]);
    let expected = payload.crc_after(front);
    let found = le_u32(&header[4..]);
    // A frame that was corrupted in transit must never be accepted.
    if found != expected && !sabotage::on(Sabotage::FrameUnchecked) {
        return Err(FrameError::Checksum {
            expected,
            found,
            first: first(),
        });
    }
    let unknown = |what, value: u64| FrameError::Unknown {
        what,
        value,
        first: first(),
    };
    let kind = Kind::from_byte(header[8]).ok_or_else(|| unknown("kind", u64::from(header[8])))?;
    // The flags and the group number are reserved and must be zero.
    if header[9] != 0 {
        return Err(unknown("flags", u64::from(header[9])));
    }
    let group = le_u32(&header[10..]);
    if group != 0 {
        return Err(unknown("group number", u64::from(group)));
    }
    let mut id = [0; 8];
    id.copy_from_slice(&header[14..HEADER_BYTES]);
    let id = u64::from_le_bytes(id);
    Ok(Frame { kind, id, payload })
}

fn le_u32(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// Frame decoder for a byte stream. Every read has a timeout, and memory grows only with the bytes
/// received.
pub(crate) struct FrameReader<R> {
    from: R,
    limit: usize,
    read_timeout: Duration,
    staging: Vec<u8>,
    /// Offset of the first unread byte in the staging buffer.
    start: usize,
    /// A partly received large frame and its total length.
    large: Option<(Vec<u8>, usize)>,
    first_growth: usize,
    /// The bytes read since the task last yielded.
    unyielded: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader that accepts frames of up to `limit` bytes, with the read timeout
    /// `silence`.
    pub(crate) fn new(from: R, limit: usize, read_timeout: Duration) -> FrameReader<R> {
        FrameReader {
            from,
            limit,
            read_timeout,
            staging: Vec::new(),
            start: 0,
            large: None,
            first_growth: FIRST_GROWTH_BYTES,
            unyielded: 0,
        }
    }

    pub(crate) fn set_bounds(&mut self, limit: usize, read_timeout: Duration) {
        self.limit = limit;
        self.read_timeout = read_timeout;
    }

    /// Returns the next frame, or `None` if the peer closed the connection between frames. Cancel
    /// safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        self.next_reporting(|| ()).await
    }

    /// Like [`FrameReader::next`], and calls `received` after each read. On a thin link, one frame
    /// can take longer than the timeout of an idle connection.
    pub(crate) async fn next_reporting(
        &mut self,
        received: impl Fn(),
    ) -> Result<Option<Frame>, FrameError> {
        loop {
            if self.unyielded >= YIELD_BYTES && !sabotage::on(Sabotage::ReaderNeverYields) {
                self.unyielded = 0;
                tokio::task::yield_now().await;
            }
            if let Some(frame) = self.take()? {
                return Ok(Some(frame));
            }
            let count = self.fill().await?;
            if count == 0 {
                let between = self.large.is_none() && self.start == self.staging.len();
                return if between {
                    Ok(None)
                } else {
                    Err(FrameError::Truncated)
                };
            }
            self.unyielded += count;
            received();
        }
    }

    /// Decodes the next frame from the buffered bytes, if it is complete.
    fn take(&mut self) -> Result<Option<Frame>, FrameError> {
        if let Some((bytes, _)) = self.large.take_if(|(bytes, whole)| bytes.len() == *whole) {
            self.first_growth = (2 * bytes.len()).clamp(self.first_growth, FIRST_GROWTH_BYTES_MAX);
            let bytes = Bytes::from(bytes);
            return check(&bytes, bytes.slice(HEADER_BYTES..)).map(Some);
        }
        if self.large.is_some() {
            return Ok(None);
        }
        let arrived = &self.staging[self.start..];
        if arrived.len() < 4 {
            return Ok(None);
        }
        let whole = frame_bytes(arrived, self.limit)?;
        if arrived.len() >= whole {
            let payload = Bytes::copy_from_slice(&arrived[HEADER_BYTES..whole]);
            let frame = check(arrived, payload)?;
            self.start += whole;
            return Ok(Some(frame));
        }
        if whole > STAGED_BYTES {
            let mut bytes = Vec::with_capacity(whole.min(self.first_growth));
            bytes.extend_from_slice(arrived);
            self.large = Some((bytes, whole));
            self.start = self.staging.len();
        }
        Ok(None)
    }

    /// Reads more bytes and returns their number, which is 0 at the end of the stream.
    async fn fill(&mut self) -> Result<usize, FrameError> {
        let read_timeout = self.read_timeout;
        let read = async {
            if let Some((bytes, whole)) = &mut self.large {
                let missing = *whole - bytes.len();
                if bytes.len() == bytes.capacity() {
                    bytes.reserve_exact(missing.min(bytes.len()));
                }
                let room = missing.min(bytes.capacity() - bytes.len());
                return self.from.read_buf(&mut bytes.limit(room)).await;
            }
            self.staging.drain(..self.start);
            self.start = 0;
            let wanted = STAGING_BYTES.min(self.limit + HEADER_BYTES);
            if self.staging.capacity() < wanted {
                self.staging.reserve_exact(wanted - self.staging.len());
            }
            let room = self.staging.capacity() - self.staging.len();
            self.from
                .read_buf(&mut (&mut self.staging).limit(room))
                .await
        };
        match tokio::time::timeout(read_timeout, read).await {
            Ok(read) => Ok(read?),
            Err(_) => Err(FrameError::Timeout(read_timeout)),
        }
    }
}

#[cfg(test)]
mod tests;
