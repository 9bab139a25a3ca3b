//! What nodes ask of one another, and the answers, as bytes: a version, a bincode header, and the client's frame as
//! it came.

use std::net::SocketAddrV4;

use bincode::Options;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::cluster::clock::PeerTime;
use crate::store::{Command, SendId};

const VERSION: u8 = 6;
/// Length of the version byte and the header length (`u64`) that start a request.
const PREFIX_BYTES: usize = 9;

/// Upper bound on the bytes that precede a client's frame. Their fields have fixed sizes.
pub const REQUEST_HEAD_BYTES_MAX: usize = 128;

/// What is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Handle the frame that follows as if its client had come to you.
    Client {
        client: SocketAddrV4,
        /// It came in at the node's write front.
        write_front: bool,
        /// Of a send.
        id: Option<SendId>,
        /// A leader may have taken it already.
        is_retry: bool,
        /// It waited for a leader. What its client sent after it may have been answered since.
        was_delayed: bool,
        budget_ms: u32,
    },
    /// Write this into the log.
    Write(Command),
    /// What time it is.
    Time,
}

/// What came of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAnswer {
    /// The reply to the client, encoded, its opaque intact, and the index of the last entry that the asked node
    /// had applied when it replied: the reply shows nothing newer.
    Frame {
        applied: u64,
        frame: Bytes,
    },
    /// The asked node cannot serve it now, and has done nothing.
    NotServed,
    /// The command is written; `applied` as in a frame.
    Written {
        applied: u64,
    },
    /// The asked node may have stored it, or not: leadership was lost before that was known.
    Lost,
    Time(PeerTime),
}

/// Why bytes from a peer cannot be read: the nodes run different versions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("{0} bytes are too few")]
    Short(usize),
    #[error("format version {0}; this node speaks {VERSION}")]
    Version(u8),
    #[error("unreadable: {0}")]
    Header(String),
    #[error("answer of kind {0}")]
    Kind(u8),
}

fn codec() -> impl Options {
    bincode::DefaultOptions::new()
}

impl PeerRequest {
    /// Encodes a request of any size. The caller checks the result against the limit of a call.
    pub fn encode(&self, frame: &[u8]) -> Bytes {
        let header = codec()
            .serialize(self)
            .expect("encoding into memory without a size limit cannot fail");
        let mut out = BytesMut::with_capacity(PREFIX_BYTES + header.len() + frame.len());
        out.put_u8(VERSION);
        out.put_u64(header.len() as u64);
        out.put_slice(&header);
        out.put_slice(frame);
        out.freeze()
    }

    /// The question, and the frame behind it.
    pub fn decode(mut bytes: Bytes) -> Result<(PeerRequest, Bytes), WireError> {
        if bytes.len() < PREFIX_BYTES {
            return Err(WireError::Short(bytes.len()));
        }
        let version = bytes.get_u8();
        if version != VERSION {
            return Err(WireError::Version(version));
        }
        let len = usize::try_from(bytes.get_u64()).unwrap_or(usize::MAX);
        if bytes.len() < len {
            return Err(WireError::Short(bytes.len()));
        }
        let header = bytes.split_to(len);
        let ask = codec()
            .deserialize(&header)
            .map_err(|error| WireError::Header(error.to_string()))?;
        Ok((ask, bytes))
    }
}

const KIND_FRAME: u8 = 0;
const KIND_NOT_SERVED: u8 = 1;
const KIND_WRITTEN: u8 = 2;
const KIND_TIME: u8 = 3;
const KIND_LOST: u8 = 4;

impl PeerAnswer {
    pub fn encode(&self) -> Bytes {
        let time;
        let (kind, applied, frame): (u8, Option<u64>, &[u8]) = match self {
            PeerAnswer::Frame { applied, frame } => (KIND_FRAME, Some(*applied), frame),
            PeerAnswer::NotServed => (KIND_NOT_SERVED, None, &[]),
            PeerAnswer::Written { applied } => (KIND_WRITTEN, Some(*applied), &[]),
            PeerAnswer::Lost => (KIND_LOST, None, &[]),
            PeerAnswer::Time(told) => {
                time = codec()
                    .serialize(told)
                    .expect("encoding into memory without a size limit cannot fail");
                (KIND_TIME, None, &time)
            }
        };
        let mut out = BytesMut::with_capacity(10 + frame.len());
        out.put_u8(VERSION);
        out.put_u8(kind);
        if let Some(applied) = applied {
            out.put_u64(applied);
        }
        out.put_slice(frame);
        out.freeze()
    }

    pub fn decode(mut bytes: Bytes) -> Result<PeerAnswer, WireError> {
        if bytes.len() < 2 {
            return Err(WireError::Short(bytes.len()));
        }
        let version = bytes.get_u8();
        if version != VERSION {
            return Err(WireError::Version(version));
        }
        match bytes.get_u8() {
            KIND_FRAME if bytes.len() > 8 => Ok(PeerAnswer::Frame {
                applied: bytes.get_u64(),
                frame: bytes,
            }),
            KIND_NOT_SERVED => Ok(PeerAnswer::NotServed),
            KIND_WRITTEN if bytes.len() == 8 => Ok(PeerAnswer::Written {
                applied: bytes.get_u64(),
            }),
            KIND_LOST => Ok(PeerAnswer::Lost),
            KIND_TIME => codec()
                .deserialize(&bytes)
                .map(PeerAnswer::Time)
                .map_err(|error| WireError::Header(error.to_string())),
            kind => Err(WireError::Kind(kind)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests() -> Vec<PeerRequest> {
        vec![
            PeerRequest::Client {
                client: "10.0.0.9:4000".parse().unwrap(),
                write_front: true,
                id: None,
                is_retry: true,
                was_delayed: true,
                budget_ms: 1500,
            },
            PeerRequest::Write(Command::DeleteTopic { name: "t".into() }),
            PeerRequest::Write(Command::Trim {
                position: 1,
                mins: (0..100_000).map(|topic| ((topic, 0), 1 << 40)).collect(),
            }),
        ]
    }

    #[test]
    fn questions_and_answers_come_out_as_they_went_in() {
        for request in requests() {
            let bytes = request.encode(b"frame");
            assert_eq!(
                PeerRequest::decode(bytes).unwrap(),
                (request, Bytes::from_static(b"frame"))
            );
        }
        for answer in [
            PeerAnswer::Frame {
                applied: u64::MAX - 1,
                frame: Bytes::from_static(b"reply"),
            },
            PeerAnswer::NotServed,
            PeerAnswer::Written { applied: 7 },
            PeerAnswer::Lost,
        ] {
            assert_eq!(PeerAnswer::decode(answer.encode()).unwrap(), answer);
        }
    }

    #[test]
    fn what_is_cut_short_or_of_another_version_is_an_error() {
        let whole = requests()[0].encode(b"");
        for end in 0..whole.len() {
            assert!(
                PeerRequest::decode(whole.slice(..end)).is_err(),
                "cut at {end}"
            );
        }
        let mut other = whole.to_vec();
        other[0] = 9;
        assert_eq!(
            PeerRequest::decode(other.into()),
            Err(WireError::Version(9))
        );
        assert_eq!(
            PeerAnswer::decode(Bytes::from_static(&[VERSION, 0, 0, 0, 0, 0, 0, 0, 0, 7])),
            Err(WireError::Kind(0)),
            "a frame is never empty"
        );
        assert_eq!(
            PeerAnswer::decode(Bytes::from_static(&[VERSION])),
            Err(WireError::Short(1))
        );
    }
}
