//! A scanner for the responses to sends.

use quorumlog_protocol::codes::response;

/// The maximum accepted size of a response, in bytes. A send response has no body.
const REPLY_BYTES_MAX: usize = 1024 * 1024;

/// A receive buffer that splits the stream into responses without fully decoding them.
pub(super) struct Replies {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl Replies {
    pub fn new() -> Replies {
        Replies {
            buffer: vec![0; 64 * 1024],
            start: 0,
            end: 0,
        }
    }

    /// Compacts or grows the buffer, and returns its free part, which is never empty.
    pub fn space(&mut self) -> &mut [u8] {
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        if self.end == self.buffer.len() {
            self.buffer.resize(self.buffer.len() * 2, 0);
        }
        &mut self.buffer[self.end..]
    }

    pub fn filled(&mut self, count: usize) -> usize {
        self.end += count;
        count
    }

    /// Returns the `opaque`, code and raw remark of the next complete response, or `None` if more
    /// bytes are needed. Fails if the bytes are not a valid response.
    pub fn next(&mut self) -> std::io::Result<Option<(i32, i32, &[u8])>> {
        let invalid =
            |what: &str| std::io::Error::new(std::io::ErrorKind::InvalidData, what.to_string());
        let bytes = &self.buffer[self.start..self.end];
        let Some((length, rest)) = bytes.split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if !(4..=REPLY_BYTES_MAX).contains(&length) {
            return Err(invalid("the reply's length is out of bounds"));
        }
        let Some(frame) = rest.get(..length) else {
            return Ok(None);
        };
        self.start += 4 + length;
        match opaque_and_code(frame) {
            Some((opaque, response::SUCCESS)) => Ok(Some((opaque, response::SUCCESS, b""))),
            Some((opaque, code)) => Ok(Some((opaque, code, remark(frame)))),
            None => Err(invalid("the reply has no opaque or code")),
        }
    }
}

/// Extracts `opaque` and the code from a JSON or binary header. `frame` excludes the length field.
fn opaque_and_code(frame: &[u8]) -> Option<(i32, i32)> {
    let (word, rest) = frame.split_first_chunk::<4>()?;
    let header_len = usize::from(word[1]) << 16 | usize::from(word[2]) << 8 | usize::from(word[3]);
    let header = rest.get(..header_len)?;
    if word[0] == 1 {
        let code = i16::from_be_bytes(header.get(..2)?.try_into().ok()?);
        let opaque = i32::from_be_bytes(header.get(5..9)?.try_into().ok()?);
        return Some((opaque, i32::from(code)));
    }
    Some((
        number_after(header, b"\"opaque\":")?,
        number_after(header, b"\"code\":")?,
    ))
}

/// Returns up to 200 bytes of a JSON header's remark, without unescaping. Empty if there is none.
fn remark(frame: &[u8]) -> &[u8] {
    let name = b"\"remark\":\"";
    let Some(at) = memchr::memmem::find(frame, name) else {
        return b"";
    };
    let rest = &frame[at + name.len()..];
    let end = memchr::memchr(b'"', rest).unwrap_or(rest.len());
    &rest[..end.min(200)]
}

fn number_after(header: &[u8], name: &[u8]) -> Option<i32> {
    let at = memchr::memmem::find(header, name)? + name.len();
    let rest = &header[at..];
    let end = rest
        .iter()
        .position(|b| !b.is_ascii_digit() && *b != b'-')
        .unwrap_or(rest.len());
    std::str::from_utf8(&rest[..end]).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use quorumlog_protocol::frame::Reply;

    use super::*;
    use bytes::BytesMut;

    fn feed(replies: &mut Replies, bytes: &[u8]) {
        for part in bytes.chunks(50_000) {
            let space = replies.space();
            let count = part.len().min(space.len());
            space[..count].copy_from_slice(&part[..count]);
            replies.filled(count);
        }
    }

    #[test]
    fn responses_are_scanned_one_at_a_time() {
        let mut bytes = BytesMut::new();
        Reply::new(0)
            .answering(1_000_000_007)
            .with("msgId", "7F")
            .encode(&mut bytes);
        Reply::new(14)
            .answering(1_000_000_008)
            .with_remark("disk full")
            .with("note", "say \"opaque\":5, \"code\":6")
            .encode(&mut bytes);
        let mut replies = Replies::new();
        let (first, last) = bytes.split_at(bytes.len() - 1);
        feed(&mut replies, first);
        assert_eq!(replies.next().unwrap(), Some((1_000_000_007, 0, &b""[..])));
        assert_eq!(replies.next().unwrap(), None);
        feed(&mut replies, last);
        assert_eq!(
            replies.next().unwrap(),
            Some((1_000_000_008, 14, &b"disk full"[..]))
        );
        assert_eq!(replies.next().unwrap(), None);
    }

    #[test]
    fn a_binary_header_is_scanned_too() {
        let mut frame = vec![1, 0, 0, 21, 0, 2, 0, 1, 223];
        frame.extend_from_slice(&77i32.to_be_bytes());
        frame.extend_from_slice(&[0; 12]);
        assert_eq!(opaque_and_code(&frame), Some((77, 2)));
        assert_eq!(opaque_and_code(&frame[..10]), None);
    }

    #[test]
    fn an_invalid_response_is_an_error() {
        for bytes in [
            &b"HTTP/1.1 400"[..],
            &[0, 0, 0, 0],
            &[0, 0, 0, 5, 0, 0, 0, 1, b'{'],
        ] {
            let mut replies = Replies::new();
            feed(&mut replies, bytes);
            assert!(replies.next().is_err(), "{bytes:?}");
        }
    }
}
