//! Codec for remoting frames: total length, header encoding and length, header, body. Both header
//! encodings (JSON and binary) are supported. The decoder never allocates memory based on an
//! announced length.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Maximum frame size in bytes, including the length field.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
pub(crate) const FLAG_RESPONSE: i32 = 1;
pub(crate) const FLAG_ONE_WAY: i32 = 2;

/// Client version sent to servers. It corresponds to RocketMQ 5.5, so servers respond with standard
/// JSON.
const VERSION: i32 = 513;

/// The encoding of a frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderKind {
    /// The header is encoded as JSON.
    Json,
    /// The header uses RocketMQ's binary encoding.
    Binary,
}

/// An error in decoding a frame.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame length is too small or too large.
    #[error("frame length {0} is out of bounds")]
    Length(u32),
    /// The header is longer than the frame.
    #[error("header of {header} bytes in a frame of {frame}")]
    Header {
        /// Header length in bytes.
        header: usize,
        /// Frame length in bytes.
        frame: usize,
    },
    /// The header encoding is unknown.
    #[error("unknown header encoding {0}")]
    Kind(u8),
    /// The JSON header is invalid.
    #[error("invalid JSON header: {0}")]
    Json(String),
    /// The binary header is truncated.
    #[error("truncated binary header: {0}")]
    Short(#[from] TryGetError),
}

/// Values of RocketMQ's `LanguageCode`.
const LANGUAGE_JAVA: u8 = 0;
const LANGUAGE_GO: u8 = 9;

/// A request or a response. Serializing a frame with serde yields its JSON header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame {
    /// Request code or response code.
    pub code: i32,
    /// Flag bits: 1 for a response, 2 for a one-way request.
    #[serde(default)]
    pub flag: i32,
    /// Request id, which the response repeats.
    #[serde(default)]
    pub opaque: i32,
    /// Protocol version of the sender.
    #[serde(default)]
    pub version: i32,
    /// Whether the encoded frame names Go instead of Java as the sender's language.
    #[serde(skip)]
    pub is_from_go: bool,
    /// Optional text, usually the description of an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remark: Option<String>,
    /// The header fields. Values must be strings, because clients in other languages decode them
    /// into string maps.
    #[serde(default, rename = "extFields")]
    pub ext: BTreeMap<String, String>,
    /// The body of the frame, which may be empty.
    #[serde(skip)]
    pub body: Bytes,
}

impl Frame {
    /// Creates a request without fields or body. The connection assigns its `opaque`.
    pub fn request(code: i32) -> Frame {
        Frame {
            code,
            flag: 0,
            opaque: 0,
            version: VERSION,
            is_from_go: false,
            remark: None,
            ext: BTreeMap::new(),
            body: Bytes::new(),
        }
    }

    /// Adds a header field.
    pub fn with(mut self, name: &str, value: impl ToString) -> Frame {
        self.ext.insert(name.to_owned(), value.to_string());
        self
    }

    /// Sets the body.
    pub fn with_body(mut self, body: impl Into<Bytes>) -> Frame {
        self.body = body.into();
        self
    }

    /// Returns whether the frame is a response.
    pub fn is_response(&self) -> bool {
        self.flag & FLAG_RESPONSE != 0
    }

    /// Returns a header field as a number, or `None` if it is missing or not a number.
    pub fn number(&self, name: &str) -> Option<i64> {
        self.ext.get(name)?.parse().ok()
    }

    /// Returns the remark, or an empty string if there is none.
    pub fn remark_text(&self) -> &str {
        self.remark.as_deref().unwrap_or_default()
    }

    /// Encodes the complete frame.
    pub fn encode(&self, kind: HeaderKind) -> Bytes {
        let (header, kind_byte) = match kind {
            HeaderKind::Json => (self.json_header(), 0u32),
            HeaderKind::Binary => (self.binary_header(), 1),
        };
        let mut out = BytesMut::with_capacity(8 + header.len() + self.body.len());
        out.put_u32((4 + header.len() + self.body.len()) as u32);
        out.put_u32(kind_byte << 24 | header.len() as u32);
        out.put_slice(&header);
        out.put_slice(&self.body);
        out.freeze()
    }

    fn json_header(&self) -> Vec<u8> {
        let mut header = json!(self);
        header["language"] = if self.is_from_go { "GO" } else { "JAVA" }.into();
        header["serializeTypeCurrentRPC"] = "JSON".into();
        header.to_string().into_bytes()
    }

    fn binary_header(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_i16(self.code as i16);
        out.put_u8(if self.is_from_go {
            LANGUAGE_GO
        } else {
            LANGUAGE_JAVA
        });
        out.put_i16(self.version as i16);
        out.put_i32(self.opaque);
        out.put_i32(self.flag);
        let remark = self.remark_text();
        out.put_u32(remark.len() as u32);
        out.put_slice(remark.as_bytes());
        let mut ext = Vec::new();
        for (name, value) in &self.ext {
            ext.put_u16(name.len() as u16);
            ext.put_slice(name.as_bytes());
            ext.put_u32(value.len() as u32);
            ext.put_slice(value.as_bytes());
        }
        out.put_u32(ext.len() as u32);
        out.put_slice(&ext);
        out
    }
}

/// Removes and decodes the first frame of `input`. Returns `None` if the frame is incomplete.
///
/// # Errors
///
/// Fails if the frame's lengths or header are invalid.
pub fn split(input: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    let Some(word) = input.get(..4) else {
        return Ok(None);
    };
    let length = u32::from_be_bytes([word[0], word[1], word[2], word[3]]);
    if length < 4 || length as usize + 4 > FRAME_BYTES_MAX {
        return Err(FrameError::Length(length));
    }
    if input.len() < 4 + length as usize {
        return Ok(None);
    }
    let mut frame = input.split_to(4 + length as usize).freeze();
    frame.advance(4);
    let word = frame.get_u32();
    let header_len = (word & 0x00ff_ffff) as usize;
    if header_len > frame.len() {
        return Err(FrameError::Header {
            header: header_len,
            frame: length as usize,
        });
    }
    let header = frame.split_to(header_len);
    match (word >> 24) as u8 {
        0 => from_json(&header, frame).map(Some),
        1 => from_binary(header, frame).map(Some),
        kind => Err(FrameError::Kind(kind)),
    }
}

fn from_json(header: &[u8], body: Bytes) -> Result<Frame, FrameError> {
    let frame: Frame =
        serde_json::from_slice(header).map_err(|error| FrameError::Json(error.to_string()))?;
    Ok(Frame { body, ..frame })
}

fn from_binary(mut header: Bytes, body: Bytes) -> Result<Frame, FrameError> {
    let code = i32::from(header.try_get_i16()?);
    let _language = header.try_get_u8()?;
    let version = i32::from(header.try_get_i16()?);
    let opaque = header.try_get_i32()?;
    let flag = header.try_get_i32()?;
    let len = header.try_get_u32()?;
    let remark = take(&mut header, len as usize)?;
    let len = header.try_get_u32()?;
    let mut fields = take(&mut header, len as usize)?;
    let mut ext = BTreeMap::new();
    while !fields.is_empty() {
        let len = fields.try_get_u16()?;
        let name = take(&mut fields, len as usize)?;
        let len = fields.try_get_u32()?;
        let value = take(&mut fields, len as usize)?;
        ext.insert(text(&name), text(&value));
    }
    Ok(Frame {
        code,
        flag,
        opaque,
        version,
        is_from_go: false,
        remark: (!remark.is_empty()).then(|| text(&remark)),
        ext,
        body,
    })
}

/// Removes and returns the first `requested` bytes.
pub(super) fn take(from: &mut Bytes, requested: usize) -> Result<Bytes, TryGetError> {
    let available = from.len();
    if requested <= available {
        Ok(from.split_to(requested))
    } else {
        Err(TryGetError {
            requested,
            available,
        })
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_of(hex: &str) -> Vec<u8> {
        let hex: String = hex.split_whitespace().collect();
        (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
            .collect()
    }

    #[test]
    fn a_frame_round_trips_in_both_encodings_when_it_arrives_byte_by_byte() {
        let mut frame = Frame::request(310)
            .with("b", "topic")
            .with("i", "TAGS\u{1}A\u{2}")
            .with_body("body");
        frame.opaque = -7;
        frame.remark = Some("why".to_owned());
        for kind in [HeaderKind::Json, HeaderKind::Binary] {
            let bytes = frame.encode(kind);
            let mut input = BytesMut::new();
            for (at, byte) in bytes.iter().enumerate() {
                input.put_u8(*byte);
                let got = split(&mut input).unwrap();
                if at + 1 < bytes.len() {
                    assert_eq!(got, None, "complete after {} bytes", at + 1);
                } else {
                    assert_eq!(got.as_ref(), Some(&frame));
                }
            }
        }
    }

    #[test]
    fn test_vectors_from_rocketmq_decode() {
        let binary = bytes_of(
            "0000002a 01000026 0069 00 01dd 00000007 00000000 00000000 00000011 0005 746f706963 \
             00000006 544257313032",
        );
        let got = split(&mut BytesMut::from(&binary[..])).unwrap().unwrap();
        assert_eq!((got.code, got.version, got.opaque), (105, 477, 7));
        assert_eq!(got.ext["topic"], "TBW102");
        let json = br#"{"code":0,"flag":1,"language":"JAVA","opaque":7,"serializeTypeCurrentRPC":"JSON","version":477}"#;
        let mut input = BytesMut::new();
        input.put_u32(0x64);
        input.put_u32(0x5f);
        input.put_slice(json);
        input.put_slice(b"x");
        let got = split(&mut input).unwrap().unwrap();
        assert!(got.is_response());
        assert_eq!((got.code, got.body.as_ref()), (0, &b"x"[..]));
    }

    #[test]
    fn invalid_lengths_and_encodings_are_rejected() {
        for (bytes, error) in [
            (vec![0, 0, 0, 3], FrameError::Length(3)),
            (vec![0xff; 4], FrameError::Length(u32::MAX)),
            (
                vec![0, 0, 0, 4, 0, 0, 0, 1],
                FrameError::Header {
                    header: 1,
                    frame: 4,
                },
            ),
            (vec![0, 0, 0, 4, 7, 0, 0, 0], FrameError::Kind(7)),
        ] {
            assert_eq!(split(&mut BytesMut::from(&bytes[..])), Err(error));
        }
    }
}
