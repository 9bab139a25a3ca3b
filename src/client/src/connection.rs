//! Connection setup and the request/response exchange.
//!
//! A connection spawns no task and has at most one request in flight. Its buffers outlive a
//! request, so a timeout or cancellation never leaves a partial frame in the stream: the next
//! request first finishes the pending write, and then skips the late response.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorumlog_protocol::access::{Credentials, signature};
use quorumlog_protocol::frame::{Frame, encode_request};
use quorumlog_protocol::header::FLAG_ONEWAY;
use quorumlog_runtime::env::{Net, PeerStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::error::ClientError;
use super::exchange::{RawRequest, RawResponse};

/// Minimum free space in the receive buffer before each read, in bytes.
const READ_BYTES: usize = 16 * 1024;

/// Opens connections. Settings that apply to every connection of a process belong here.
#[derive(Clone)]
pub struct Connector {
    net: Arc<dyn Net>,
    timeout: Duration,
    credentials: Option<Credentials>,
}

impl Connector {
    /// Creates a connector on a real or simulated network. `timeout` limits each connect and each
    /// request. A name lookup has its own limit.
    pub fn new(net: Arc<dyn Net>, timeout: Duration) -> Connector {
        Connector {
            net,
            timeout,
            credentials: None,
        }
    }

    /// Sets the user that signs every request.
    pub fn with_credentials(mut self, credentials: Option<Credentials>) -> Connector {
        self.credentials = credentials;
        self
    }

    /// Connects to `host:port`. If the host has several addresses, they are tried in order.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Connect`] if name resolution or the connect fails or times out.
    pub async fn connect(&self, address: &str) -> Result<Connection, ClientError> {
        let failed = |kind, reason| ClientError::Connect {
            address: address.to_string(),
            reason,
            kind,
        };
        let _ = self.net.resolve(address).await;
        let stream = timeout(self.timeout, self.net.connect(address))
            .await
            .map_err(|_| {
                failed(
                    ErrorKind::TimedOut,
                    format!("timed out after {:?}", self.timeout),
                )
            })?
            .map_err(|error| failed(error.kind(), error.to_string()))?;
        Ok(Connection {
            address: address.to_string(),
            timeout: self.timeout,
            transport: Mutex::new(Transport {
                stream,
                input: BytesMut::new(),
                output: BytesMut::new(),
                last_opaque: 0,
                credentials: self.credentials.clone(),
            }),
        })
    }

    /// Sends one request over a new connection.
    ///
    /// # Errors
    ///
    /// Fails as [`Connector::connect`] and [`Connection::call`] do.
    pub async fn call(&self, to: &str, request: &RawRequest) -> Result<RawResponse, ClientError> {
        self.connect(to).await?.call(request).await
    }

    /// Runs `call` on each server in order, until a server responds with any code.
    ///
    /// A server that times out may still execute the request, so `call` must be idempotent.
    ///
    /// # Errors
    ///
    /// Returns the first [`ClientError::Code`], or the last error if no server responds.
    pub async fn first_response<T>(
        &self,
        servers: impl IntoIterator<Item = &str>,
        call: impl AsyncFn(&Connection) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut last = ClientError::Connect {
            address: "any server".to_string(),
            reason: "the address list is empty".to_string(),
            kind: ErrorKind::InvalidInput,
        };
        for server in servers {
            match async { call(&self.connect(server).await?).await }.await {
                Err(error) if error.code().is_none() => last = error,
                result => return result,
            }
        }
        Err(last)
    }
}

/// An open connection to a broker or a name server. Dropping it closes the socket.
///
/// All methods are cancel safe. Concurrent requests are sent one after another.
pub struct Connection {
    address: String,
    timeout: Duration,
    transport: Mutex<Transport>,
}

impl Connection {
    /// Returns the server's `host:port`, as passed to [`Connector::connect`].
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sets the timeout of subsequent requests.
    pub fn with_timeout(mut self, timeout: Duration) -> Connection {
        self.timeout = timeout;
        self
    }

    /// Sends a request and returns its response, whatever the response code.
    ///
    /// # Errors
    ///
    /// Fails if the request times out, the connection closes, or a frame is malformed.
    pub async fn request(&self, request: &RawRequest) -> Result<RawResponse, ClientError> {
        self.within_timeout(async {
            let mut transport = self.transport.lock().await;
            let opaque = transport.write(request, 0).await?;
            loop {
                // Skip late responses to earlier requests, and requests from the server.
                let frame = transport.read().await?;
                if frame.header.is_response() && frame.header.opaque == opaque {
                    return Ok(RawResponse::from_frame(frame));
                }
            }
        })
        .await
    }

    /// Sends a request and returns its response if the code is `SUCCESS`.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Code`] for any other code, or an error of [`Connection::request`].
    pub async fn call(&self, request: &RawRequest) -> Result<RawResponse, ClientError> {
        self.request(request).await?.success()
    }

    /// Sends a one-way request. The server does not respond.
    ///
    /// # Errors
    ///
    /// Fails if the write times out or the connection closes.
    pub async fn send_oneway(&self, request: &RawRequest) -> Result<(), ClientError> {
        self.within_timeout(async {
            let mut transport = self.transport.lock().await;
            transport.write(request, FLAG_ONEWAY).await.map(drop)
        })
        .await
    }

    /// Waits, without a timeout, until the idle connection fails, and returns the cause.
    pub async fn closed(&mut self) -> ClientError {
        loop {
            if let Err(error) = self.transport.get_mut().read().await {
                return error;
            }
        }
    }

    async fn within_timeout<T>(
        &self,
        operation: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let result = timeout(self.timeout, operation).await;
        result.unwrap_or(Err(ClientError::Timeout(self.timeout)))
    }
}

/// The stream of a connection and its buffers.
struct Transport {
    stream: Box<dyn PeerStream>,
    /// Received bytes that have not been decoded yet.
    input: BytesMut,
    /// Encoded bytes that have not been written yet.
    output: BytesMut,
    last_opaque: i32,
    credentials: Option<Credentials>,
}

impl Transport {
    /// Writes a request and returns the id (`opaque`) that its response will carry.
    async fn write(&mut self, request: &RawRequest, flag: i32) -> Result<i32, ClientError> {
        self.last_opaque = self.last_opaque.wrapping_add(1);
        let RawRequest { code, ext, body } = request;
        let mut ext = ext.clone();
        if let Some(credentials) = &self.credentials {
            signature::sign(&mut ext, body, credentials);
        }
        encode_request(*code, self.last_opaque, flag, &ext, body, &mut self.output);
        let written = async {
            self.stream.write_all_buf(&mut self.output).await?;
            self.stream.flush().await
        };
        written
            .await
            .map_err(|error| ClientError::Closed(error.to_string()))?;
        Ok(self.last_opaque)
    }

    async fn read(&mut self) -> Result<Frame, ClientError> {
        loop {
            if let Some(frame) = Frame::decode(&mut self.input).map_err(ClientError::malformed)? {
                return Ok(frame);
            }
            self.input.reserve(READ_BYTES);
            match self.stream.read_buf(&mut self.input).await {
                Ok(0) => return Err(ClientError::Closed("by the server".to_string())),
                Ok(_) => {}
                Err(error) => return Err(ClientError::Closed(error.to_string())),
            }
        }
    }
}

/// Splits a list of `host:port` addresses that are separated by semicolons or commas.
pub fn split_addresses(list: &str) -> impl Iterator<Item = &str> {
    let addresses = list.split([';', ',']).map(str::trim);
    addresses.filter(|address| !address.is_empty())
}

/// Returns whether `host:port` resolves to `wanted`. A failed lookup returns `false`.
pub async fn resolves_to(address: &str, wanted: SocketAddr) -> bool {
    let found = tokio::net::lookup_host(address).await;
    found.is_ok_and(|mut found| found.any(|candidate| candidate == wanted))
}
