//! Framing of the remoting protocol: decodes frames from a byte stream, and encodes frames.
//!
//! A frame has a 32-bit length, a serialization type (8 bits), a header length (24 bits), the
//! header and the body, as in RocketMQ's `RemotingCommand`.

use std::fmt::Display;

use bytes::{BufMut, Bytes, BytesMut};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::codes::response;
use super::header::{
    FLAG_RESPONSE, Header, HeaderError, SentExt, read_binary, read_json, write_string,
};

/// Maximum length in bytes of a frame including its length field
/// (`com.rocketmq.remoting.frameMaxLength`).
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The `version` in outgoing frames, `V5_3_3`. Clients refuse to use SQL92 subscriptions with
/// brokers below `V4_1_0`.
pub const VERSION: i32 = 479;

/// Maximum length in bytes of an outgoing remark. Remarks may quote client input, so longer ones
/// are truncated.
const REMARK_BYTES_MAX: usize = 4096;
/// Maximum length in bytes of a header, whose length field has 24 bits.
const HEADER_BYTES_MAX: usize = (1 << 24) - 1;

const LENGTH_BYTES: usize = 4;
/// Length in bytes of a frame's prefix: the frame length, the serialization type and the header
/// length.
const PREFIX_BYTES: usize = 8;

/// A decoded frame. The body and the header's strings are slices of the receive buffer.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The decoded header.
    pub header: Header,
    /// The body, which may be empty.
    pub body: Bytes,
    /// The complete frame as it was received, including the length field.
    pub raw: Bytes,
}

/// A frame cannot be decoded. The connection must be closed, because the start of the next frame is
/// unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The declared frame length exceeds [`FRAME_BYTES_MAX`].
    #[error("a frame of {0} bytes exceeds the limit of {FRAME_BYTES_MAX}")]
    TooLong(u64),
    /// The declared frame length is too small for the header length field.
    #[error("a frame of {0} bytes is too short to hold a header")]
    TooShort(u64),
    /// The declared header length exceeds the frame.
    #[error("a header of {header} bytes does not fit in its frame of {frame} bytes")]
    HeaderTooLong {
        /// Declared length of the header, in bytes.
        header: usize,
        /// Declared length of the frame, in bytes.
        frame: usize,
    },
    /// The serialization type is neither JSON nor ROCKETMQ.
    #[error("unknown header serialize type {0}")]
    SerializeType(u8),
    /// The header is malformed.
    #[error("the frame header cannot be read: {0}")]
    Header(HeaderError),
    /// The input of [`Frame::decode_whole`] is not exactly one frame.
    #[error("expected exactly one whole frame, but found {found} bytes")]
    NotWhole {
        /// Length of the input, in bytes.
        found: usize,
    },
}

/// The decoded first eight bytes of a frame.
#[derive(Clone, Copy)]
struct Prefix {
    /// Length in bytes of the frame including its length field.
    frame_bytes: usize,
    serialize_type: u8,
    header_bytes: usize,
}

const SERIALIZE_JSON: u8 = 0;
const SERIALIZE_ROCKETMQ: u8 = 1;

/// Decodes a frame's prefix, or returns `None` if it is incomplete. Each field is validated as soon
/// as it has arrived.
fn prefix(bytes: &[u8]) -> Result<Option<Prefix>, FrameError> {
    let Some(length) = bytes.first_chunk::<LENGTH_BYTES>() else {
        return Ok(None);
    };
    let frame_bytes = u64::from(u32::from_be_bytes(*length)) + LENGTH_BYTES as u64;
    if frame_bytes > FRAME_BYTES_MAX as u64 {
        return Err(FrameError::TooLong(frame_bytes));
    }
    let frame_bytes = frame_bytes as usize;
    if frame_bytes < PREFIX_BYTES {
        return Err(FrameError::TooShort(frame_bytes as u64));
    }
    let Some(serialize_type) = bytes.get(LENGTH_BYTES).copied() else {
        return Ok(None);
    };
    if serialize_type != SERIALIZE_JSON && serialize_type != SERIALIZE_ROCKETMQ {
        return Err(FrameError::SerializeType(serialize_type));
    }
    let Some([.., a, b, c]) = bytes.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    let header_bytes = u32::from_be_bytes([0, *a, *b, *c]) as usize;
    if header_bytes > frame_bytes - PREFIX_BYTES {
        return Err(FrameError::HeaderTooLong {
            header: header_bytes,
            frame: frame_bytes,
        });
    }
    Ok(Some(Prefix {
        frame_bytes,
        serialize_type,
        header_bytes,
    }))
}

impl Frame {
    /// Removes the next complete frame from the front of `buffer`, or returns `None` if more bytes
    /// are needed. Never allocates according to a declared length.
    ///
    /// # Errors
    ///
    /// Fails as soon as an invalid length or serialization type has arrived, or if the header is
    /// malformed.
    pub fn decode(buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        match prefix(buffer)? {
            Some(prefix) if buffer.len() >= prefix.frame_bytes => {
                let raw = buffer.split_to(prefix.frame_bytes).freeze();
                Frame::read(raw, prefix).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Returns the length in bytes that the frame at the start of `buffer` announces, or 0 if its
    /// prefix is incomplete or invalid.
    pub fn announced_bytes(buffer: &[u8]) -> usize {
        prefix(buffer)
            .ok()
            .flatten()
            .map_or(0, |sizes| sizes.frame_bytes)
    }

    /// Decodes a buffer that contains exactly one frame.
    ///
    /// # Errors
    ///
    /// Fails like [`Frame::decode`], and if the buffer is shorter or longer than one frame.
    pub fn decode_whole(raw: Bytes) -> Result<Frame, FrameError> {
        match prefix(&raw)? {
            Some(prefix) if prefix.frame_bytes == raw.len() => Frame::read(raw, prefix),
            _ => Err(FrameError::NotWhole { found: raw.len() }),
        }
    }

    /// The largest frame or body that is copied out of its receive buffer while it waits, in
    /// bytes. A larger one fills at least a quarter of the buffer.
    pub const DETACHED_BYTES_MAX: usize = 64 * 1024;

    /// Builds a request without a body, as if a client had sent it.
    ///
    /// # Panics
    ///
    /// Panics if the fields exceed the limit of a header. Callers must bound a client's values.
    pub fn request(code: i32, fields: &SentExt) -> Frame {
        let mut bytes = BytesMut::new();
        encode_request(code, 0, 0, fields, &[], &mut bytes);
        Frame::decode_whole(bytes.freeze()).expect("an encoded request can be decoded")
    }

    /// Copies a small frame into a buffer of its own, so that it does not keep the whole receive
    /// buffer allocated.
    pub fn detach(&mut self) {
        if self.raw.len() <= Frame::DETACHED_BYTES_MAX
            && let Ok(copy) = Frame::decode_whole(Bytes::copy_from_slice(&self.raw))
        {
            *self = copy;
        }
    }

    fn read(raw: Bytes, prefix: Prefix) -> Result<Frame, FrameError> {
        let header_end = PREFIX_BYTES + prefix.header_bytes;
        let header = raw.slice(PREFIX_BYTES..header_end);
        let header = match prefix.serialize_type {
            SERIALIZE_JSON => read_json(header),
            _ => read_binary(header),
        };
        Ok(Frame {
            header: header.map_err(FrameError::Header)?,
            body: raw.slice(header_end..),
            raw,
        })
    }
}

/// A response frame that is being built. There is no default response code, so that no handler
/// reports success by accident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// Response code.
    pub code: i32,
    /// Id of the request that this response answers.
    pub opaque: i32,
    /// Human-readable status or error message.
    pub remark: Option<String>,
    /// The header's `extFields`.
    pub ext: SentExt,
    /// The body, which may be empty.
    #[serde(with = "byte_string")]
    pub body: Bytes,
}

impl Reply {
    /// Creates an empty response with the given code.
    pub fn new(code: i32) -> Reply {
        Reply {
            code,
            opaque: 0,
            remark: None,
            ext: SentExt::new(),
            body: Bytes::new(),
        }
    }

    /// Sets the id of the request that this response answers.
    pub fn answering(mut self, opaque: i32) -> Reply {
        self.opaque = opaque;
        self
    }

    /// Sets the remark.
    pub fn with_remark(mut self, remark: impl Into<String>) -> Reply {
        self.remark = Some(truncate_remark(remark.into()));
        self
    }

    /// Adds an ext field. The value is always sent as a JSON string.
    pub fn with(mut self, name: &'static str, value: impl Display) -> Reply {
        self.ext.push(name, value);
        self
    }

    /// Sets the body.
    pub fn with_body(mut self, body: impl Into<Bytes>) -> Reply {
        self.body = body.into();
        self
    }

    /// Appends the frame without its body to `out`. The caller must send the body directly
    /// afterward.
    ///
    /// The header is JSON, with language `JAVA` and version [`VERSION`]. A remark above 4 KiB is
    /// truncated. A header above 16 MiB, such as the ids of a huge batch, is replaced by a
    /// `SYSTEM_ERROR` header.
    ///
    /// # Panics
    ///
    /// Panics if the frame has 4 GiB or more.
    pub fn encode_head(&self, out: &mut BytesMut) {
        let head = Head {
            code: self.code,
            opaque: self.opaque,
            flag: FLAG_RESPONSE,
            remark: self.remark.as_deref(),
            ext: &self.ext,
            body_bytes: self.body.len(),
        };
        if !head.write(out) {
            let substitute = Head {
                code: response::SYSTEM_ERROR,
                remark: Some("the header of the reply is too long"),
                ext: &SentExt::new(),
                ..head
            };
            let written = substitute.write(out);
            assert!(written, "a header without fields is short");
        }
    }

    /// Appends the complete frame to `out`, copying the body.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_head(out);
        out.extend_from_slice(&self.body);
    }
}

impl From<Frame> for Reply {
    /// Converts a received response. Its ext fields are dropped.
    fn from(frame: Frame) -> Reply {
        let remark = frame
            .header
            .remark
            .map(|remark| remark.as_str().to_string());
        Reply {
            remark,
            ..Reply::new(frame.header.code)
                .answering(frame.header.opaque)
                .with_body(frame.body)
        }
    }
}

/// Appends a request frame to `out`. Set `FLAG_ONEWAY` in `flag` for a one-way request.
///
/// # Panics
///
/// Panics if the header reaches 16 MiB or the frame reaches 4 GiB. Callers must bound any
/// client-supplied value in `ext`.
pub fn encode_request(
    code: i32,
    opaque: i32,
    flag: i32,
    ext: &SentExt,
    body: &[u8],
    out: &mut BytesMut,
) {
    let head = Head {
        code,
        opaque,
        flag,
        remark: None,
        ext,
        body_bytes: body.len(),
    };
    let written = head.write(out);
    assert!(written, "the header of an outgoing request exceeds 16 MiB");
    out.extend_from_slice(body);
}

/// The parts of a frame that precede the body.
#[derive(Clone, Copy)]
struct Head<'a> {
    code: i32,
    opaque: i32,
    flag: i32,
    remark: Option<&'a str>,
    ext: &'a SentExt,
    body_bytes: usize,
}

impl Head<'_> {
    /// Appends the prefix and the header. Appends nothing and returns `false` if the header is too
    /// long.
    fn write(&self, out: &mut BytesMut) -> bool {
        let start = out.len();
        out.reserve(512);
        out.put_bytes(0, PREFIX_BYTES);
        self.write_header(out);
        let header_bytes = out.len() - start - PREFIX_BYTES;
        if header_bytes > HEADER_BYTES_MAX {
            out.truncate(start);
            return false;
        }
        let rest_bytes = LENGTH_BYTES + header_bytes + self.body_bytes;
        let rest_bytes = u32::try_from(rest_bytes).expect("bodies are bounded far below 4 GiB");
        out[start..start + LENGTH_BYTES].copy_from_slice(&rest_bytes.to_be_bytes());
        // The byte above the 24-bit length is the serialization type, and 0 means JSON.
        let header_bytes = header_bytes as u32;
        out[start + LENGTH_BYTES..start + PREFIX_BYTES]
            .copy_from_slice(&header_bytes.to_be_bytes());
        true
    }

    /// Writes the JSON header with its keys in alphabetical order, as RocketMQ does.
    fn write_header(&self, out: &mut BytesMut) {
        let mut number = core::fmt::NumBuffer::new();
        out.put_slice(b"{\"code\":");
        out.put_slice(self.code.format_into(&mut number).as_bytes());
        out.put_slice(b",\"extFields\":{");
        out.put_slice(self.ext.json());
        out.put_slice(b"},\"flag\":");
        out.put_slice(self.flag.format_into(&mut number).as_bytes());
        out.put_slice(b",\"language\":\"JAVA\",\"opaque\":");
        out.put_slice(self.opaque.format_into(&mut number).as_bytes());
        if let Some(remark) = self.remark {
            out.put_slice(b",\"remark\":");
            write_string(out, cut(remark, REMARK_BYTES_MAX));
        }
        out.put_slice(b",\"serializeTypeCurrentRPC\":\"JSON\",\"version\":");
        out.put_slice(VERSION.format_into(&mut number).as_bytes());
        out.put_u8(b'}');
    }
}

/// Truncates `text` to at most `bytes_max` bytes at a character boundary.
fn cut(text: &str, bytes_max: usize) -> &str {
    if text.len() <= bytes_max {
        return text;
    }
    &text[..text.floor_char_boundary(bytes_max)]
}

/// Truncates a text to the longest remark that a reply carries.
pub fn truncate_remark(mut remark: String) -> String {
    remark.truncate(remark.floor_char_boundary(REMARK_BYTES_MAX));
    remark
}

/// A frame is forwarded between nodes in its original encoding.
impl Serialize for Frame {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        byte_string::serialize(&self.raw, serializer)
    }
}

impl<'de> Deserialize<'de> for Frame {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Frame, D::Error> {
        Frame::decode_whole(byte_string::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// Serializes [`Bytes`] as one byte string.
mod byte_string {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Bytes::copy_from_slice)
    }
}

#[cfg(test)]
mod tests;
