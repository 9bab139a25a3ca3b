//! Accepts the `:authority` that gRPC's C library sends to a list of addresses.
//!
//! That library, which the Python and C++ clients use, sends `10.0.0.1:8081,10.0.0.2:8081`. The `h2`
//! crate resets every stream with such a malformed authority, and has no option to tolerate it. The
//! broker does not use the value, so a reader replaces its punctuation before `h2` parses it. The
//! length stays the same, which keeps the HPACK tables of both ends in step.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS_FRAME: u8 = 1;
/// The length and the name of the field, which the library sends without Huffman coding.
const NAME: &[u8] = b"\x0a:authority";

/// The reading half of an HTTP/2 connection.
pub(super) struct AuthorityFilter<R> {
    inner: R,
    /// The bytes that remain of the preface or of a frame's payload.
    payload_left: usize,
    /// The received part of the next frame header.
    header: Vec<u8>,
    /// The position in the payload, if it is that of a HEADERS frame.
    field: Option<Field>,
}

/// A position relative to the `:authority` field (RFC 7541, sections 5.1 and 6.2).
#[derive(Clone, Copy)]
enum Field {
    /// This many bytes of [`NAME`] have matched.
    Name(usize),
    Length,
    /// The second byte of a length of 127 to 254.
    LongLength,
    /// This many bytes of the value remain.
    Value(usize),
}

impl Field {
    fn after(self, byte: &mut u8) -> Field {
        match (self, *byte) {
            (Field::Name(matched), it) if it == NAME[matched] && matched + 1 == NAME.len() => {
                Field::Length
            }
            (Field::Name(matched), it) if it == NAME[matched] => Field::Name(matched + 1),
            (Field::Name(_), it) => Field::Name(usize::from(it == NAME[0])),
            (Field::Length, length @ 1..127) => Field::Value(length.into()),
            (Field::Length, 127) => Field::LongLength,
            (Field::LongLength, more @ ..128) => Field::Value(127 + usize::from(more)),
            (Field::Length | Field::LongLength, _) => Field::Name(0),
            (Field::Value(left), it) => {
                *byte = if it.is_ascii_alphanumeric() { it } else { b'-' };
                if left > 1 {
                    Field::Value(left - 1)
                } else {
                    Field::Name(0)
                }
            }
        }
    }
}

impl<R> AuthorityFilter<R> {
    pub fn new(inner: R) -> AuthorityFilter<R> {
        AuthorityFilter {
            inner,
            payload_left: PREFACE_BYTES,
            header: Vec::new(),
            field: None,
        }
    }

    fn filter(&mut self, mut bytes: &mut [u8]) {
        loop {
            let payload;
            (payload, bytes) = bytes.split_at_mut(self.payload_left.min(bytes.len()));
            self.payload_left -= payload.len();
            self.field = self
                .field
                .map(|field| payload.iter_mut().fold(field, Field::after));
            let header;
            (header, bytes) =
                bytes.split_at_mut((FRAME_HEADER_BYTES - self.header.len()).min(bytes.len()));
            self.header.extend_from_slice(header);
            let [a, b, c, kind, _, _, _, _, _] = self.header[..] else {
                return;
            };
            self.payload_left = u32::from_be_bytes([0, a, b, c]) as usize;
            self.field = (kind == HEADERS_FRAME).then_some(Field::Name(0));
            self.header.clear();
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

    #[test]
    fn only_the_authority_in_headers_changes_however_the_bytes_arrive() {
        let frame = |kind: u8, value: &str| {
            let length = match value.len() as u8 {
                short @ ..127 => vec![short],
                long => vec![127, long - 127],
            };
            let payload = [b"@\n", NAME, &length, value.as_bytes(), b"\x83:,"].concat();
            [
                &[0, 0, payload.len() as u8, kind, 4, 0, 0, 0, 1],
                &payload[..],
            ]
            .concat()
        };
        let empty = vec![0, 0, 0, 4, 0, 0, 0, 0, 0];
        let connection = |short: &str, long: &str| {
            [
                vec![b':'; PREFACE_BYTES],
                empty.clone(),
                frame(1, short),
                frame(0, "a:1,b:2"),
                frame(1, &long.repeat(20)),
            ]
            .concat()
        };
        for piece in [1, 2, 7, 1000] {
            let (mut filter, mut bytes) =
                (AuthorityFilter::new(()), connection("a:1,b:2", "[::1]:1,"));
            bytes.chunks_mut(piece).for_each(|it| filter.filter(it));
            assert_eq!(bytes, connection("a-1-b-2", "---1--1-"));
        }
    }
}
