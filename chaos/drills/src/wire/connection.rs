//! A connection that multiplexes concurrent requests. A reader task matches responses to requests
//! by their `opaque`. A writer task ensures that a cancelled request never leaves a partial frame
//! on the socket.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::frame::{FLAG_ONE_WAY, Frame, HeaderKind, split};
use super::identity::{Identity, Signer, server_name};
use crate::simulator::{Stream, connect};

/// Capacity of the queues for outgoing frames and for requests from the server.
const QUEUED_FRAMES_MAX: usize = 1024;

/// The reason why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The connection could not be established, so nothing was sent.
    #[error("cannot connect to {to}: {why}")]
    Connect {
        /// Address of the server.
        to: SocketAddr,
        /// Description of the failure.
        why: String,
    },
    /// The connection closed. The request may have been executed.
    #[error("connection closed: {0}")]
    Closed(String),
    /// The request timed out. It may have been executed, or may still be executed.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The server responded with an error code.
    #[error("code {code}: {remark}")]
    Code {
        /// Response code.
        code: i32,
        /// Response remark.
        remark: String,
    },
    /// The response violates the protocol.
    #[error("malformed response: {0}")]
    Malformed(String),
}

/// An open connection to one server. Closes when dropped.
pub struct Connection {
    to: SocketAddr,
    shared: Arc<Shared>,
    outgoing: mpsc::Sender<Bytes>,
    incoming: tokio::sync::Mutex<mpsc::Receiver<Frame>>,
    closed: watch::Receiver<Option<String>>,
    tasks: [JoinHandle<()>; 2],
    timeout: Duration,
    kind: HeaderKind,
    signer: Option<Signer>,
}

struct Shared {
    next_opaque: AtomicI32,
    /// The pending requests by `opaque`, or `None` once the connection is closed. The map is
    /// ordered, so that a close wakes the callers in a deterministic order.
    waiting: Mutex<Waiting>,
}

type Waiting = Option<BTreeMap<i32, oneshot::Sender<Frame>>>;

impl Shared {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }
}

impl Connection {
    /// Connects over TCP. `timeout` applies to connecting and is the default request timeout.
    ///
    /// # Errors
    ///
    /// Returns [`WireError::Connect`] if connecting fails or times out.
    pub async fn open(to: SocketAddr, timeout: Duration) -> Result<Connection, WireError> {
        Connection::open_as(&Identity::current(), to, timeout).await
    }

    /// Like [`Connection::open`], with an explicit identity.
    ///
    /// # Errors
    ///
    /// Returns [`WireError::Connect`] if connecting or the TLS handshake fails or times out.
    pub async fn open_as(
        identity: &Identity,
        to: SocketAddr,
        timeout: Duration,
    ) -> Result<Connection, WireError> {
        let failed = |why: String| WireError::Connect { to, why };
        let opening = async { Connection::start(identity, connect(to).await?, to, timeout).await };
        tokio::time::timeout(timeout, opening)
            .await
            .map_err(|_| failed(format!("timed out after {timeout:?}")))?
            .map_err(|error| failed(error.to_string()))
    }

    /// Creates a connection with an identity over a socket that is connected to `to`.
    ///
    /// # Errors
    ///
    /// Fails if the TLS handshake fails.
    pub async fn start(
        identity: &Identity,
        stream: Box<dyn Stream>,
        to: SocketAddr,
        timeout: Duration,
    ) -> std::io::Result<Connection> {
        let mut connection = if let Some(tls) = &identity.tls {
            let (read, write) = tokio::io::split(tls.connect(server_name(to), stream).await?);
            Connection::over(read, write, to, timeout)
        } else {
            let (read, write) = tokio::io::split(stream);
            Connection::over(read, write, to, timeout)
        };
        connection.signer.clone_from(&identity.signer);
        Ok(connection)
    }

    /// Creates a connection over an established stream. `timeout` is the default request timeout.
    pub fn over(
        read: impl AsyncRead + Send + Unpin + 'static,
        write: impl AsyncWrite + Send + Unpin + 'static,
        to: SocketAddr,
        timeout: Duration,
    ) -> Connection {
        let shared = Arc::new(Shared {
            next_opaque: AtomicI32::new(0),
            waiting: Mutex::new(Some(BTreeMap::new())),
        });
        let (outgoing, frames) = mpsc::channel(QUEUED_FRAMES_MAX);
        let (pushed, incoming) = mpsc::channel(QUEUED_FRAMES_MAX);
        let (closing, closed) = watch::channel(None);
        let tasks = [
            tokio::spawn(read_all(read, Arc::clone(&shared), pushed, closing)),
            tokio::spawn(write_all(write, frames)),
        ];
        Connection {
            to,
            shared,
            outgoing,
            incoming: tokio::sync::Mutex::new(incoming),
            closed,
            tasks,
            timeout,
            kind: HeaderKind::Json,
            signer: None,
        }
    }

    /// Sets the header encoding of subsequent requests.
    pub fn with_headers(mut self, kind: HeaderKind) -> Connection {
        self.kind = kind;
        self
    }

    /// Sets the default request timeout.
    pub fn with_timeout(mut self, timeout: Duration) -> Connection {
        self.timeout = timeout;
        self
    }

    /// Returns the address of the server.
    pub fn peer(&self) -> SocketAddr {
        self.to
    }

    /// Returns the default request timeout.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the reason why the connection closed, or `None` while it is open.
    pub fn closed(&self) -> Option<String> {
        self.closed.borrow().clone()
    }

    /// Returns whether neither side has closed the connection.
    pub(crate) fn is_open(&self) -> bool {
        self.shared.waiting().is_some()
    }

    /// Closes the socket, and fails all pending requests.
    pub fn close(&self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        *self.shared.waiting() = None;
    }

    /// Waits until the connection closes. Returns false if it is still open after `timeout`.
    pub async fn wait_closed(&self, timeout: Duration) -> bool {
        let mut closed = self.closed.clone();
        // A channel error means that the reader task has ended, so the connection is closed too.
        tokio::time::timeout(timeout, closed.wait_for(Option::is_some))
            .await
            .is_ok()
    }

    /// Sends a request and returns the response, whatever its code.
    ///
    /// # Errors
    ///
    /// Fails if the connection closes or the request times out.
    pub async fn request(&self, frame: Frame) -> Result<Frame, WireError> {
        self.request_within(frame, self.timeout).await
    }

    /// Like [`Connection::request`], with an explicit timeout.
    ///
    /// # Errors
    ///
    /// Fails if the connection closes or the request times out.
    pub async fn request_within(
        &self,
        mut frame: Frame,
        timeout: Duration,
    ) -> Result<Frame, WireError> {
        let opaque = self.shared.next_opaque.fetch_add(1, Ordering::Relaxed);
        frame.opaque = opaque;
        let (answer, answered) = oneshot::channel();
        match &mut *self.shared.waiting() {
            Some(waiting) => waiting.insert(opaque, answer),
            None => return Err(self.closed_error()),
        };
        let exchange = async {
            self.send_bytes(self.encode(frame)).await?;
            answered.await.map_err(|_| self.closed_error())
        };
        let result = tokio::time::timeout(timeout, exchange).await;
        if let Some(waiting) = &mut *self.shared.waiting() {
            waiting.remove(&opaque);
        }
        result.unwrap_or(Err(WireError::Timeout(timeout)))
    }

    /// Sends a request and returns the response if it is successful.
    ///
    /// # Errors
    ///
    /// Fails if the connection closes, the request times out, or the response code is not 0.
    pub async fn call(&self, frame: Frame) -> Result<Frame, WireError> {
        success(self.request(frame).await?)
    }

    /// Queues a one-way request, which gets no response.
    ///
    /// # Errors
    ///
    /// Fails if the connection is closed.
    pub async fn one_way(&self, mut frame: Frame) -> Result<(), WireError> {
        frame.flag |= FLAG_ONE_WAY;
        frame.opaque = self.shared.next_opaque.fetch_add(1, Ordering::Relaxed);
        self.send_bytes(self.encode(frame)).await
    }

    /// Queues raw bytes, which need not be a valid frame.
    ///
    /// # Errors
    ///
    /// Fails if the connection is closed.
    pub async fn send_bytes(&self, bytes: Bytes) -> Result<(), WireError> {
        self.outgoing
            .send(bytes)
            .await
            .map_err(|_| self.closed_error())
    }

    /// Returns the next request initiated by the server, or `None` if none arrives within
    /// `timeout`.
    pub async fn server_request(&self, timeout: Duration) -> Option<Frame> {
        let mut incoming = self.incoming.lock().await;
        tokio::time::timeout(timeout, incoming.recv())
            .await
            .ok()
            .flatten()
    }

    fn encode(&self, frame: Frame) -> Bytes {
        match &self.signer {
            Some(signer) => signer.sign(frame).encode(self.kind),
            None => frame.encode(self.kind),
        }
    }

    fn closed_error(&self) -> WireError {
        WireError::Closed(self.closed().unwrap_or_else(|| "by the client".to_owned()))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Converts a response with a non-zero code into an error.
pub(super) fn success(frame: Frame) -> Result<Frame, WireError> {
    if frame.code == super::code::SUCCESS {
        return Ok(frame);
    }
    Err(WireError::Code {
        code: frame.code,
        remark: frame.remark.unwrap_or_default(),
    })
}

async fn read_all(
    mut from: impl AsyncRead + Unpin,
    shared: Arc<Shared>,
    pushed: mpsc::Sender<Frame>,
    closing: watch::Sender<Option<String>>,
) {
    let mut input = BytesMut::with_capacity(16 * 1024);
    let why = loop {
        match split(&mut input) {
            Ok(Some(frame)) if frame.is_response() => {
                let waiter = shared
                    .waiting()
                    .as_mut()
                    .and_then(|waiting| waiting.remove(&frame.opaque));
                if let Some(waiter) = waiter {
                    // The caller may have just timed out.
                    let _gone = waiter.send(frame);
                }
                continue;
            }
            Ok(Some(frame)) => {
                // Drop the request if the queue is full, so that it cannot block later responses.
                let _full = pushed.try_send(frame);
                continue;
            }
            Ok(None) => {}
            Err(error) => break format!("server sent {error}"),
        }
        match from.read_buf(&mut input).await {
            Ok(0) => break "by the server".to_owned(),
            Ok(_) => {}
            Err(error) => break error.to_string(),
        }
    };
    closing.send_replace(Some(why));
    // Dropping the senders wakes all pending requests.
    *shared.waiting() = None;
}

async fn write_all(mut to: impl AsyncWrite + Unpin, mut frames: mpsc::Receiver<Bytes>) {
    while let Some(frame) = frames.recv().await {
        if to.write_all(&frame).await.is_err() || to.flush().await.is_err() {
            return;
        }
    }
}
