//! gRPC's length-prefixed messages, and the accounting of their memory.
//!
//! tonic encodes the responses. Requests are read here, because tonic allocates by the length that
//! a message announces, before any limit of the broker could count it.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::BoxStream;
use http_body_util::BodyExt;
use hyper::Response;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use parking_lot::Mutex;
use quorumlog_limits::{Account, BACKLOG_BYTES, LargeFramePermit, holding};
use tokio::sync::{Notify, watch};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{BufferSettings, EncodeBody};
use tonic_prost::ProstEncoder;

/// The flow control window of a call: the bytes that can arrive while the call is not reading.
pub(super) const STREAM_WINDOW_BYTES: usize = 256 * 1024;
/// The length of the compression flag and the message length.
const PREFIX_BYTES: usize = 5;
/// A connection that has not logged in is read only while it holds fewer bytes: about three calls.
const SMALL_BYTES: usize = 32 * 1024;

/// The memory of all calls of one connection.
pub(super) struct Memory {
    pub account: Account,
    /// The bytes of each [`Use`].
    totals: Mutex<[usize; 4]>,
    /// Each send that waits for flow control holds a receiver.
    pub waiting_sends: watch::Sender<()>,
    pub is_backlogged: watch::Sender<bool>,
    became_small: Notify,
}

/// The purpose of memory.
#[derive(Clone, Copy)]
pub(super) enum Use {
    Request,
    /// A send in progress, which flow control limits.
    Send,
    /// Another write in progress, which flow control limits separately.
    Command,
    /// A response that the client has not received yet.
    Response,
}

impl Memory {
    pub fn new(account: Account) -> Arc<Memory> {
        Arc::new(Memory {
            account,
            totals: Mutex::default(),
            waiting_sends: watch::Sender::new(()),
            is_backlogged: watch::Sender::new(false),
            became_small: Notify::new(),
        })
    }

    /// Resolves when the connection holds less than [`SMALL_BYTES`]. Only one task may wait.
    pub async fn becomes_small(&self) {
        while self.totals.lock().iter().sum::<usize>() >= SMALL_BYTES {
            self.became_small.notified().await;
        }
    }

    /// Returns the bytes of [`Use::Request`].
    pub fn request_bytes(&self) -> usize {
        self.totals.lock()[Use::Request as usize]
    }

    /// Waits until the connection has few unwritten responses.
    pub async fn drained(&self) {
        let mut backlog = self.is_backlogged.subscribe();
        let _ = backlog.wait_for(|is_backlogged| !is_backlogged).await;
    }

    /// Counts `bytes` until the result is dropped.
    pub fn charge(self: &Arc<Self>, kind: Use, bytes: usize) -> Charge {
        let charge = Charge {
            memory: self.clone(),
            kind,
            bytes: AtomicUsize::new(0),
        };
        charge.set(bytes);
        charge
    }
}

/// Memory that counts against `maxClientBufferBytes`.
pub(super) struct Charge {
    memory: Arc<Memory>,
    kind: Use,
    bytes: AtomicUsize,
}

impl Charge {
    pub fn set(&self, bytes: usize) {
        let mut totals = self.memory.totals.lock();
        let total = &mut totals[self.kind as usize];
        let before = self.bytes.swap(bytes, Relaxed);
        *total = *total + bytes - before;
        let [requests, sends, commands, responses] = *totals;
        let writes = sends + commands;
        // A small write keeps a much larger call alive. Flow control must count that memory too, or
        // the node would close connections before it slows them down.
        let with_calls = [sends, commands].map(|bytes| bytes + requests.min(2 * bytes));
        self.memory
            .account
            .set(requests + writes + responses, with_calls);
        if requests + writes + responses < SMALL_BYTES {
            self.memory.became_small.notify_one();
        }
        let is_backlogged = responses > BACKLOG_BYTES;
        (self.memory.is_backlogged)
            .send_if_modified(|old| std::mem::replace(old, is_backlogged) != is_backlogged);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The messages of a request. It counts the latest message until it is dropped.
pub(super) struct Reader {
    body: Body,
    buffer: BytesMut,
    bytes_max: usize,
    charge: Charge,
    turn: Option<LargeFramePermit>,
}

impl Reader {
    pub fn new(body: Body, bytes_max: usize, memory: &Arc<Memory>) -> Reader {
        Reader {
            body,
            buffer: BytesMut::new(),
            bytes_max,
            charge: memory.charge(Use::Request, 0),
            turn: None,
        }
    }

    /// Returns the next message, or `None` at the end of the request.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if !self.fill(PREFIX_BYTES).await? && self.buffer.is_empty() {
            return Ok(None);
        }
        let truncated = || Status::invalid_argument("the request ends within a message");
        let is_compressed = self.buffer.try_get_u8().map_err(|_| truncated())? != 0;
        let length = self.buffer.try_get_u32().map_err(|_| truncated())? as usize;
        if is_compressed {
            return Err(Status::unimplemented("gRPC compression is not supported"));
        }
        if length > self.bytes_max {
            let why = format!(
                "the request has {length} bytes, but the limit is {}",
                self.bytes_max
            );
            return Err(Status::resource_exhausted(why));
        }
        if length > STREAM_WINDOW_BYTES {
            self.turn = Some(self.charge.memory.account.large_frame_permit(length).await);
        }
        if !self.fill(length).await? {
            return Err(truncated());
        }
        let rest = BytesMut::from(&self.buffer[length..]);
        self.buffer.truncate(length);
        Ok(Some(std::mem::replace(&mut self.buffer, rest).freeze()))
    }

    /// Reads until the buffer has `bytes` bytes. Returns `false` if the request ends first.
    async fn fill(&mut self, bytes: usize) -> Result<bool, Status> {
        loop {
            self.charge.set(self.buffer.len());
            if self.buffer.len() >= bytes {
                return Ok(true);
            }
            let Some(frame) = self.body.frame().await else {
                return Ok(false);
            };
            self.buffer
                .extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
    }

    /// Discards the rest of the request. Returns the charge and the turn of the latest message.
    pub fn finish(self) -> Input {
        let (charge, _turn) = (self.charge, self.turn);
        Input { charge, _turn }
    }
}

/// The resources that a request holds after it has been read.
pub(super) struct Input {
    pub charge: Charge,
    pub _turn: Option<LargeFramePermit>,
}

/// Returns a response that consists of `items`. They are produced as the client reads. `held` is
/// dropped when the last of them is written.
pub(super) fn respond<M: prost::Message + 'static>(
    memory: &Arc<Memory>,
    items: BoxStream<'static, Result<M, Status>>,
    held: impl Send + Sync + 'static,
) -> Response<Body> {
    let encoder = ProstEncoder::new(BufferSettings::new(256, 32 * 1024));
    counted(
        memory.clone(),
        Arc::new(held),
        Body::new(EncodeBody::new_server(
            encoder,
            items,
            None,
            Default::default(),
            None,
        )),
    )
}

fn counted(memory: Arc<Memory>, held: Arc<dyn Send + Sync>, body: Body) -> Response<Body> {
    let count = move |bytes: Bytes| {
        let charge = memory.charge(Use::Response, bytes.len());
        holding(bytes, (charge, held.clone()))
    };
    let mut response = Response::new(Body::new(
        body.map_frame(move |frame| frame.map_data(&count)),
    ));
    (response.headers_mut()).insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Returns the number of fields in an encoded message, and in the fields that `is_nested` selects
/// by their depth and number. Returns `None` if the encoding is invalid or there are more than
/// `max`.
///
/// Two bytes can encode an empty message that takes hundreds of bytes when it is decoded, so a
/// large request must pass this check first.
pub(super) fn count_fields(
    mut bytes: &[u8],
    depth: u32,
    is_nested: fn(u32, u64) -> bool,
    max: usize,
) -> Option<usize> {
    let varint = |bytes: &mut &[u8]| prost::encoding::decode_varint(bytes).ok();
    let mut count = 0;
    while !bytes.is_empty() {
        let key = varint(&mut bytes)?;
        let length = match key & 7 {
            0 => varint(&mut bytes).map(|_| 0)?,
            1 => 8,
            2 => usize::try_from(varint(&mut bytes)?).ok()?,
            5 => 4,
            _ => return None,
        };
        let content = bytes.split_off(..length)?;
        count += 1;
        let left = max.checked_sub(count)?;
        if is_nested(depth, key >> 3) {
            count += count_fields(content, depth + 1, is_nested, left)?;
        }
    }
    Some(count)
}
