//! Accepts the `:authority` that gRPC libraries send to a list of addresses.
//!
//! The Python and Go clients send values such as `10.0.0.1:8081;10.0.0.2:8081`. The `h2` crate
//! resets every stream with such a malformed authority, and has no option to tolerate it. The
//! broker does not use the value, so a reader overwrites it with dashes before `h2` parses it.
//!
//! The encoded length stays the same, and a Huffman-coded value becomes a shorter plain value. The
//! broker's HPACK table may then keep old entries for longer than the client's table. That is
//! harmless, because indexes count from the newest entry (RFC 7541, section 2.3.3).
//!
//! The same reader reports the streams that the client resets: see [`Cancellations`].

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

use super::connection::{Cancellations, StreamId};

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS_FRAME: u8 = 1;
const PRIORITY_FRAME: u8 = 2;
const RESET_FRAME: u8 = 3;
const CONTINUATION_FRAME: u8 = 9;
const PADDED_FLAG: u8 = 0x08;
const PRIORITY_FLAG: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
const NAME: &[u8] = b":authority";

/// The reading half of an HTTP/2 connection.
pub(super) struct AuthorityFilter<R> {
    inner: R,
    /// The bytes that remain of the preface or of a frame's payload.
    payload_left: usize,
    /// The received part of the next frame header.
    header: Vec<u8>,
    /// The layout of the payload, if it holds a fragment of a header block.
    fragment: Option<Fragment>,
    position: Position,
    streams: usize,
    /// The stream that the current frame resets, if any.
    reset: Option<StreamId>,
    cancellations: Cancellations,
}

/// The bytes around a fragment of a header block (RFC 9113, section 6.2).
struct Fragment {
    /// The length of the padding after the fragment, or `None` if the next byte holds it.
    padding: Option<usize>,
    /// The bytes that remain before the fragment.
    priority_left: usize,
}

impl Fragment {
    fn of(kind: u8, flags: u8) -> Option<Fragment> {
        let has = |flag: u8| kind == HEADERS_FRAME && flags & flag != 0;
        matches!(kind, HEADERS_FRAME | CONTINUATION_FRAME).then(|| Fragment {
            padding: (!has(PADDED_FLAG)).then_some(0),
            priority_left: if has(PRIORITY_FLAG) {
                PRIORITY_BYTES
            } else {
                0
            },
        })
    }

    /// Consumes the first of `left` bytes of the payload. Returns whether it is in the fragment.
    fn consume(&mut self, byte: u8, left: usize) -> bool {
        match self.padding {
            None => self.padding = Some(byte.into()),
            Some(_) if self.priority_left > 0 => self.priority_left -= 1,
            Some(padding) => return left > padding,
        }
        false
    }
}

/// The meaning of a string in a header block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Text {
    /// A name that equals [`NAME`] so far.
    MatchingName,
    OtherName,
    Authority,
    OtherValue,
}

/// The position of the next byte in a header block (RFC 7541, sections 5 and 6).
#[derive(Clone, Copy)]
enum Position {
    Field,
    /// A further byte of an index or of a table size.
    LongIndex {
        has_value: bool,
    },
    Length(Text),
    LongLength {
        text: Text,
        sum: usize,
        unit: usize,
    },
    /// A string of which this many bytes remain.
    Within(Text, usize),
}

impl Position {
    /// Returns the position after `byte`, and overwrites the byte if it belongs to the authority.
    fn after(self, byte: &mut u8) -> Position {
        let (has_more, number) = (*byte >= 0x80, usize::from(*byte & 0x7f));
        match self {
            Position::Field => Position::after_first(*byte),
            Position::LongIndex { .. } if has_more => self,
            Position::LongIndex { has_value: true } => Position::Length(Text::OtherValue),
            Position::LongIndex { has_value: false } => Position::Field,
            Position::Length(mut text) => {
                match text {
                    // The highest bit announces Huffman coding.
                    Text::Authority => *byte &= 0x7f,
                    Text::MatchingName if usize::from(*byte) != NAME.len() => {
                        text = Text::OtherName
                    }
                    _ => {}
                }
                match number {
                    sum @ 0x7f => Position::LongLength { text, sum, unit: 1 },
                    length => Position::within(text, length),
                }
            }
            Position::LongLength { text, sum, unit } => {
                let sum = sum.saturating_add(number.saturating_mul(unit));
                let unit = unit.saturating_mul(0x80);
                if has_more {
                    Position::LongLength { text, sum, unit }
                } else {
                    Position::within(text, sum)
                }
            }
            Position::Within(mut text, left) => {
                match text {
                    Text::Authority => *byte = b'-',
                    Text::MatchingName if *byte != NAME[NAME.len() - left] => {
                        text = Text::OtherName
                    }
                    _ => {}
                }
                Position::within(text, left - 1)
            }
        }
    }

    /// Returns the position after the first byte of a field. The authority has the static index 1.
    fn after_first(byte: u8) -> Position {
        match byte {
            // An indexed field, or a table size.
            0xff | 0x3f => Position::LongIndex { has_value: false },
            0x80..0xff | 0x20..0x3f => Position::Field,
            // A literal field with indexing, without indexing, or never indexed.
            0x40 | 0x00 | 0x10 => Position::Length(Text::MatchingName),
            0x41 | 0x01 | 0x11 => Position::Length(Text::Authority),
            0x7f | 0x0f | 0x1f => Position::LongIndex { has_value: true },
            _ => Position::Length(Text::OtherValue),
        }
    }

    fn within(text: Text, left: usize) -> Position {
        match text {
            _ if left > 0 => Position::Within(text, left),
            Text::MatchingName => Position::Length(Text::Authority),
            Text::OtherName => Position::Length(Text::OtherValue),
            Text::Authority | Text::OtherValue => Position::Field,
        }
    }
}

impl<R> AuthorityFilter<R> {
    pub fn new(inner: R, cancellations: Cancellations) -> AuthorityFilter<R> {
        AuthorityFilter {
            inner,
            payload_left: PREFACE_BYTES,
            header: Vec::new(),
            fragment: None,
            position: Position::Field,
            streams: 0,
            reset: None,
            cancellations,
        }
    }

    /// Returns the number of frames so far that can create a stream.
    pub fn streams(&self) -> usize {
        self.streams
    }

    fn filter(&mut self, mut bytes: &mut [u8]) {
        loop {
            let payload;
            (payload, bytes) = bytes.split_at_mut(self.payload_left.min(bytes.len()));
            if let Some(fragment) = &mut self.fragment {
                for (index, byte) in payload.iter_mut().enumerate() {
                    if fragment.consume(*byte, self.payload_left - index) {
                        self.position = self.position.after(byte);
                    }
                }
            }
            // The payload is an error code. Clients also close complete calls, with the code 0.
            if let Some(stream) = self.reset
                && payload.iter().any(|byte| *byte != 0)
            {
                self.cancellations.record(stream);
            }
            self.payload_left -= payload.len();
            let header;
            (header, bytes) =
                bytes.split_at_mut((FRAME_HEADER_BYTES - self.header.len()).min(bytes.len()));
            self.header.extend_from_slice(header);
            let [a, b, c, kind, flags, s0, s1, s2, s3] = self.header[..] else {
                return;
            };
            self.payload_left = u32::from_be_bytes([0, a, b, c]) as usize;
            self.fragment = Fragment::of(kind, flags);
            let stream = StreamId(u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]));
            self.reset = (kind == RESET_FRAME).then_some(stream);
            self.header.clear();
            self.streams += usize::from(matches!(kind, HEADERS_FRAME | PRIORITY_FRAME));
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for AuthorityFilter<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(task, buffer))?;
        self.filter(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Returns a connection whose authorities consist of `filler`, with the Huffman bit `coding`.
    fn connection(filler: u8, coding: u8, split: usize) -> Vec<u8> {
        let block = [
            // A table size, two indexed fields, and fields that resemble an authority.
            &b"\x3f\xe1\x41\x83\xff\x41\x0f\x41\x03\x41\x01:\x00\x0a:authorize\x01:\x44\x00"[..],
            b"\x40\x0a:authority",
            &[2, filler, filler],
            &[0x01, coding | 1, filler],
            &[0x41, coding | 0x7f, 0x81, 1],
            &[filler; 256],
            b"\x44\x81:",
        ]
        .concat();
        let (first, rest) = block.split_at(split);
        let padded = [&[2, 0x41, 1, 0x41, 1, 0x41], first, &[0, 0]].concat();
        [
            vec![b':'; PREFACE_BYTES],
            frame(4, 0, &[]),
            frame(HEADERS_FRAME, PADDED_FLAG | PRIORITY_FLAG, &padded),
            frame(CONTINUATION_FRAME, 4, rest),
            frame(0, 0, b"\x41\x01:"),
            frame(HEADERS_FRAME, 4, &block),
        ]
        .concat()
    }

    #[test]
    fn only_a_reset_with_an_error_cancels_its_stream() {
        for (kind, code, id, is_cancelled) in [
            (RESET_FRAME, 8, 1, true),
            (RESET_FRAME, 0, 1, false),
            (RESET_FRAME, 8, 3, false),
            (0, 8, 1, false),
        ] {
            for piece in [1, 7, 1000] {
                let cancellations = Cancellations::default();
                let stream = cancellations.watch(StreamId(id));
                let mut filter = AuthorityFilter::new((), cancellations);
                let mut bytes = vec![b':'; PREFACE_BYTES];
                bytes.extend(frame(kind, 0, &[0, 0, 0, code]));
                bytes.extend(frame(0, 0, b"data"));
                bytes.chunks_mut(piece).for_each(|part| filter.filter(part));
                assert_eq!(stream.is_cancelled(), is_cancelled, "{kind} {code} {id}");
            }
        }
    }

    #[test]
    fn only_the_authority_in_headers_changes_however_the_bytes_arrive() {
        for split in 0..60 {
            for piece in [1, 2, 7, 1000] {
                let mut filter = AuthorityFilter::new((), Cancellations::default());
                let mut bytes = connection(b':', 0x80, split);
                bytes.chunks_mut(piece).for_each(|part| filter.filter(part));
                assert_eq!(bytes, connection(b'-', 0, split));
            }
        }
    }
}
