//! The encoding of calls between nodes.
//!
//! A request or response consists of a version byte, a bincode header and a payload. The payload
//! holds the message bodies of sends or the records of a pull, so the receiver does not copy them.
//!
//! Nodes of different releases exchange these messages. A new request, response or field needs a
//! new tag, which a node sends only once the group has the format level that introduces the tag.

use std::sync::Arc;

use bincode::Options;
use bytes::{Buf, Bytes};
use quorumlog_api::{Caller, ClientRequest, ClientResponse, Failure, LogPoint, Outcome};
use quorumlog_raft::CALL_BYTES_MAX;
use quorumlog_store::{ForwardedId, WriteId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::routing::clock::{LogTime, PeerTime};
use crate::routing::request::{RESPONSE_MARGIN, Request};
use crate::routing::stats::downtime::Ledger;
use crate::routing::stream::{AttemptResult, PassId, Stall};

const VERSION: u8 = 1;
/// The length in bytes of a peer message's prefix: the version byte and the header's length
/// (`u64`).
const PREFIX_BYTES: usize = 9;
/// The initial buffer space for a header, in bytes. The header of a typical send fits.
const HEADER_BYTES_TYPICAL: usize = 512;

/// The maximum number of writes in a [`PeerRequest::Batch`]. The results of that many sends are
/// small enough to overtake large pull responses on the peer link.
pub(crate) const BATCH_WRITES_MAX: usize = 32;

/// A request from one node to another. The sender encodes references, and the receiver decodes
/// owned values.
#[derive(Debug)]
pub(crate) enum PeerRequest<R = ClientRequest> {
    /// Serve a read as if its caller had sent it to the receiving node.
    Forward(R, Forwarded),
    /// Open a pass of the sender's write stream, which ends the sender's previous pass.
    OpenPass(OpenPass),
    /// Return the receiving node's clocks.
    Time,
    /// Return the receiving node's record of the group's outages.
    Downtime,
    /// Respond when the log is applied up to this index.
    WaitApplied(u64),
    /// Serve writes in this order, and return all their results in one [`PeerAnswer::Batch`].
    Batch(Batch<R>),
}

quorumlog_tagged::tagged!(PeerRequest<R> {
    0 => Forward(request, forwarded),
    1 => OpenPass(pass),
    2 => Time,
    3 => Downtime,
    4 => WaitApplied(index),
    5 => Batch(batch),
});

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct OpenPass {
    pub pass: PassId,
    /// The sender's session in the replicated state, as far as the sender knows.
    pub replaces: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct OpenedPass {
    /// The sender's session in the leader's state.
    pub session: Option<u64>,
    pub log_time: Option<LogTime>,
}

/// Consecutive writes of a pass.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Batch<R = ClientRequest> {
    pub pass: PassId,
    /// The number of earlier batches of the pass.
    pub number: u64,
    pub writes: Vec<BatchedWrite<R>>,
}

/// One write of a [`Batch`]. The fields mirror those of [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BatchedWrite<R = ClientRequest> {
    pub request: R,
    pub caller: Caller,
    pub id: WriteId,
    pub is_retry: bool,
    /// The time that the receiver has for its response, in ms.
    pub budget_ms: u32,
    /// The length of the message body. The payload holds the bodies in the order of the writes.
    body_bytes: usize,
}

/// The routing state of a forwarded read.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Forwarded {
    pub caller: Caller,
    pub id: Option<ForwardedId>,
    /// The time that the receiver has for its response, long poll included, in ms.
    pub budget_ms: u32,
}

/// The response to a [`PeerRequest`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PeerAnswer {
    /// The request was served. The outcome reflects no entry after log index `applied`.
    Served {
        applied: u64,
        outcome: Outcome,
    },
    /// The receiver cannot serve the request now and has changed nothing.
    NotServed,
    Pass(Result<OpenedPass, Stall>),
    /// The result of each write of a batch, and a point of the log after their entries.
    Batch(Vec<AttemptResult>, LogPoint),
    Time(PeerTime),
    Downtime(Option<Ledger>),
}

quorumlog_tagged::tagged!(PeerAnswer {
    0 => Served { applied, outcome },
    1 => NotServed,
    2 => Pass(result),
    3 => Batch(results, point),
    4 => Time(time),
    5 => Downtime(ledger),
});

/// A peer's message is invalid, usually because the nodes run different versions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireError {
    #[error("the peer's message is truncated after {0} bytes")]
    Short(usize),
    #[error("the peer uses forwarding format {0}, but this node uses format {VERSION}")]
    Version(u8),
    #[error("the header of the peer's message cannot be decoded: {0}")]
    Header(String),
    #[error("the deadline of a request is out of range")]
    Deadline,
    #[error("a batch has too many writes")]
    LongBatch,
    #[error("the number or the deadline of a write is out of range")]
    WriteId,
    #[error("a write was forwarded as a read, or a read as a write")]
    Misplaced,
}

/// Encodes a message of any size. The caller checks the result against the limit of a call.
fn encode(header: &impl Serialize, payload: &[&[u8]]) -> Bytes {
    let sizes = payload.iter().map(|part| HEADER_BYTES_TYPICAL + part.len());
    let mut out = Vec::with_capacity(sizes.sum());
    out.resize(PREFIX_BYTES, VERSION);
    bincode::DefaultOptions::new()
        .serialize_into(&mut out, header)
        .expect("encoding into memory without a size limit cannot fail");
    let header_bytes = (out.len() - PREFIX_BYTES) as u64;
    out[1..PREFIX_BYTES].copy_from_slice(&header_bytes.to_be_bytes());
    payload.iter().for_each(|part| out.extend_from_slice(part));
    out.into()
}

/// Returns the header and the payload.
fn decode<T: for<'de> Deserialize<'de>>(mut bytes: Bytes) -> Result<(T, Bytes), WireError> {
    let short = WireError::Short(bytes.len());
    let version = bytes.try_get_u8().map_err(|_| short.clone())?;
    if version != VERSION {
        return Err(WireError::Version(version));
    }
    let len = bytes.try_get_u64().ok().and_then(|len| len.try_into().ok());
    let header = bytes.split_to(len.filter(|len| *len <= bytes.len()).ok_or(short)?);
    let header = bincode::DefaultOptions::new().deserialize(&header);
    let header = header.map_err(|error| WireError::Header(error.to_string()))?;
    Ok((header, bytes))
}

/// Returns the time that a peer has for a response that is due at `give_up`, in ms.
pub(crate) fn budget_ms(give_up: Instant, now: Instant) -> u32 {
    give_up.duration_since(now + RESPONSE_MARGIN).as_millis() as u32
}

/// Encodes the batch `number` of a pass.
pub(crate) fn encode_batch(
    pass: PassId,
    number: u64,
    attempts: &[Arc<Request>],
) -> Result<Bytes, Failure> {
    let now = Instant::now();
    let writes = attempts.iter().map(|attempt| BatchedWrite {
        request: &attempt.body,
        caller: attempt.caller,
        id: attempt.write_id(),
        is_retry: attempt.is_retry,
        budget_ms: budget_ms(attempt.deadline, now),
        body_bytes: attempt.body.body().len(),
    });
    let writes = writes.collect();
    PeerRequest::Batch(Batch {
        pass,
        number,
        writes,
    })
    .encode_checked()
}

impl PeerRequest<&ClientRequest> {
    /// Like [`PeerRequest::encode`], but refuses a request that is larger than a peer link accepts.
    pub fn encode_checked(&self) -> Result<Bytes, Failure> {
        let call = self.encode();
        let bytes = call.len() as u64;
        let limit = CALL_BYTES_MAX as u64;
        (bytes <= limit)
            .then_some(call)
            .ok_or(Failure::TooLarge { bytes, limit })
    }

    pub fn encode(&self) -> Bytes {
        match self {
            PeerRequest::Forward(request, _) => encode(self, &[request.body()]),
            PeerRequest::Batch(batch) => {
                let bodies = batch.writes.iter().map(|write| write.request.body());
                encode(self, &Vec::from_iter(bodies))
            }
            _ => encode(self, &[]),
        }
    }
}

impl PeerRequest {
    /// Returns the length that an encoded request announces for its fields, without a message body.
    pub fn header_bytes(bytes: &[u8]) -> usize {
        let length = bytes.get(1..).and_then(<[u8]>::first_chunk);
        length.map_or(0, |length| u64::from_be_bytes(*length) as usize)
    }

    pub fn decode(bytes: Bytes) -> Result<PeerRequest, WireError> {
        let short = WireError::Short(bytes.len());
        let (mut decoded, mut payload): (PeerRequest, _) = decode(bytes)?;
        let mut restore = |request: &mut ClientRequest, len: Option<usize>| {
            let len = len.unwrap_or(payload.len());
            if len > payload.len() {
                return Err(short.clone());
            }
            let part = payload.split_to(len);
            if let Some(body) = request.body_mut() {
                *body = part;
            }
            Ok(())
        };
        match &mut decoded {
            PeerRequest::Forward(request, _) => restore(request, None)?,
            PeerRequest::Batch(batch) => {
                for write in &mut batch.writes {
                    restore(&mut write.request, Some(write.body_bytes))?;
                }
            }
            _ => {}
        }
        Ok(decoded)
    }
}

impl PeerAnswer {
    pub fn encode(mut self) -> Bytes {
        let payload = self.records_mut().map(std::mem::take).unwrap_or_default();
        let encoded = encode(&self, &[&payload]);
        if payload.is_empty() {
            return encoded;
        }
        // The records keep their reservation until the copy is sent.
        quorumlog_limits::holding(encoded, payload)
    }

    pub fn decode(bytes: Bytes) -> Result<PeerAnswer, WireError> {
        let (mut decoded, payload): (PeerAnswer, _) = decode(bytes)?;
        if let Some(records) = decoded.records_mut() {
            *records = payload;
        }
        Ok(decoded)
    }

    fn records_mut(&mut self) -> Option<&mut Bytes> {
        match self {
            PeerAnswer::Served { outcome, .. } => {
                outcome.as_mut().ok().and_then(ClientResponse::records_mut)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_api::{Cause, PeekResponse, SendRequest};
    use quorumlog_protocol::frame::{Frame, Reply};
    use quorumlog_runtime::env::recorded::Samples;
    use quorumlog_store::Deadline;

    use super::*;

    const FORWARDED: Forwarded = Forwarded {
        caller: Caller::NODE,
        id: None,
        budget_ms: 1500,
    };

    fn send() -> SendRequest {
        SendRequest {
            topic: "t".into(),
            body: Bytes::from_static(b"body"),
            ..SendRequest::default()
        }
    }

    #[test]
    fn a_forwarded_send_keeps_its_fields_and_its_body_is_not_copied() {
        let bytes = PeerRequest::Forward(&ClientRequest::Send(send()), FORWARDED).encode();
        let Ok(PeerRequest::Forward(ClientRequest::Send(decoded), forwarded)) =
            PeerRequest::decode(bytes.clone())
        else {
            panic!("not a forwarded send");
        };
        assert!(bytes.as_ptr_range().contains(&decoded.body.as_ptr()));
        assert_eq!((decoded, forwarded), (send(), FORWARDED));
    }

    #[test]
    fn each_write_of_a_batch_keeps_its_own_body() {
        let requests = ["one", "", "three"].map(|body| {
            let body = Bytes::from_static(body.as_bytes());
            ClientRequest::Send(SendRequest { body, ..send() })
        });
        let id = Some(WriteId {
            session: 1,
            number: 1,
            lowest: 1,
            deadline: Deadline {
                generation: 0,
                ms: 0,
            },
        });
        let attempt = |body| Request::new(body, Caller::NODE, Instant::now());
        let attempts = requests.map(|body| {
            Arc::new(Request {
                id,
                ..attempt(body)
            })
        });
        let bytes = encode_batch(PassId::default(), 0, &attempts).unwrap();
        let Ok(PeerRequest::Batch(Batch { writes, .. })) = PeerRequest::decode(bytes.clone())
        else {
            panic!("not a batch");
        };
        let bodies = Vec::from_iter(writes.iter().map(|write| write.request.body()));
        assert_eq!(bodies, [&b"one"[..], b"", b"three"]);
        assert!(bytes.as_ptr_range().contains(&bodies[2].as_ptr()));
        let cut = bytes.len() - 1;
        let decoded = PeerRequest::decode(bytes.slice(..cut));
        assert_eq!(decoded.err(), Some(WireError::Short(cut)));
    }

    /// The schema freezes the fields. These samples cover the framing and the manual encodings.
    #[test]
    fn the_calls_of_level_1_are_frozen() {
        let mut samples = Samples::default();
        let raw = Bytes::from_static(b"\0\0\0\x1a\0\0\0\x16{\"code\":28,\"opaque\":1}");
        let admin = ClientRequest::Admin(Box::new(Frame::decode_whole(raw).unwrap()));
        samples.add("admin", &PeerRequest::Forward(&admin, FORWARDED).encode());
        let request = ClientRequest::Send(send());
        let write = |number| BatchedWrite {
            request: &request,
            caller: Caller::NODE,
            id: WriteId {
                session: 7,
                number,
                lowest: 1,
                deadline: Deadline {
                    generation: 2,
                    ms: 300,
                },
            },
            is_retry: false,
            budget_ms: 1500,
            body_bytes: 4,
        };
        let batch = Batch {
            pass: PassId::default(),
            number: 3,
            writes: vec![write(1), write(2)],
        };
        samples.add("batch", &PeerRequest::Batch(batch).encode());
        let peek = ClientResponse::Peek(PeekResponse {
            remaining: 3,
            records: Bytes::from_static(b"records"),
        });
        let reply = Reply::new(17).with("name", 1).with_body("body");
        for (name, outcome) in [
            ("records", Ok(peek)),
            ("reply", Ok(reply.into())),
            ("refusal", Err(Cause::TopicNotFound.refusal("text"))),
        ] {
            let applied = 300;
            samples.add(name, &PeerAnswer::Served { applied, outcome }.encode());
        }
        samples.assert_recorded("level-1/calls.txt");
    }

    #[test]
    fn answers_survive_a_round_trip() {
        let outcomes = [
            Ok(ClientResponse::Peek(PeekResponse {
                remaining: 3,
                records: Bytes::from_static(b"records"),
            })),
            Ok(Reply::new(17).with("name", 1).with_body("body").into()),
            Err(Cause::TopicNotFound.refusal("no such topic")),
            Err(Failure::Unknown("no majority".into())),
        ];
        let applied = u64::MAX - 1;
        let served = outcomes.map(|outcome| PeerAnswer::Served { applied, outcome });
        let others = [
            PeerAnswer::NotServed,
            PeerAnswer::Pass(Err(Stall::new(Failure::ReplicasFull))),
            PeerAnswer::Batch(
                vec![
                    AttemptResult::Returned(None),
                    AttemptResult::Applied(Ok(ClientResponse::Done)),
                ],
                LogPoint::default(),
            ),
        ];
        for answer in served.into_iter().chain(others) {
            assert_eq!(PeerAnswer::decode(answer.clone().encode()), Ok(answer));
        }
    }

    #[test]
    fn a_truncated_header_or_another_version_is_an_error() {
        let request = ClientRequest::Send(SendRequest::default());
        let whole = PeerRequest::Forward(&request, FORWARDED).encode();
        for end in 0..whole.len() {
            let decoded = PeerRequest::decode(whole.slice(..end));
            assert_eq!(decoded.err(), Some(WireError::Short(end)));
        }
        let mut other = whole.to_vec();
        other[0] = VERSION + 1;
        let decoded = PeerRequest::decode(other.into());
        assert_eq!(decoded.err(), Some(WireError::Version(VERSION + 1)));
    }
}
