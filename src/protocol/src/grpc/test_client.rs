//! The gRPC client of the tests and the simulation. It makes single calls without retries.

use bytes::{Buf, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;

use super::PATH_PREFIX;

/// The flag for compression and the length precede each message.
const PREFIX_BYTES: usize = 5;

/// The names and the values of a call's metadata.
pub type Headers = Vec<(&'static str, String)>;

/// Returns the metadata with which a client library identifies itself.
pub fn headers(client_id: &str, language: &str, version: &str) -> Headers {
    vec![
        ("x-mq-client-id", client_id.into()),
        ("x-mq-language", language.into()),
        ("x-mq-client-version", version.into()),
    ]
}

/// Prefixes an encoded message as gRPC does.
pub fn framed(message: &[u8]) -> Bytes {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message]
        .concat()
        .into()
}

/// An HTTP/2 connection. Its methods return `None` if the connection fails.
#[derive(Clone, Debug)]
pub struct Connection(SendRequest<Body>);

impl Connection {
    /// Starts a task that drives `socket`, and closes it when all clones are dropped.
    pub async fn over(
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Option<Self> {
        let opened = handshake(TokioExecutor::new(), TokioIo::new(socket)).await;
        let (sender, driver) = opened.ok()?;
        #[allow(
            clippy::disallowed_methods,
            reason = "the task ends with its connection"
        )]
        tokio::spawn(driver);
        Some(Connection(sender))
    }

    /// Returns whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Starts a call with the given bytes.
    ///
    /// # Panics
    ///
    /// Panics if `method` or a header is not valid in HTTP.
    pub async fn open(
        &self,
        method: &str,
        headers: &Headers,
        body: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Option<Responses> {
        let mut request = hyper::Request::post(format!("http://broker{PATH_PREFIX}{method}"));
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let body = StreamBody::new(body.map(|data| Ok::<_, tonic::Status>(Frame::data(data))));
        let request = request.body(Body::new(body)).expect("a valid request");
        let response = self.0.clone().send_request(request);
        let (head, body) = response.await.ok()?.into_parts();
        Some(Responses {
            end: tonic::Status::from_header_map(&head.headers),
            body,
            buffer: BytesMut::new(),
        })
    }

    /// Makes a call, and returns all messages of its response.
    pub async fn call<R: Message + Default>(
        &self,
        method: &str,
        headers: &Headers,
        request: &impl Message,
    ) -> Option<Vec<R>> {
        let body = stream::iter([framed(&request.encode_to_vec())]);
        let mut responses = self.open(method, headers, body).await?;
        let mut messages = Vec::new();
        while let Some(message) = responses.next().await {
            messages.push(message);
        }
        responses.end.map(|_| messages)
    }
}

/// The response stream of a call.
#[derive(Debug)]
pub struct Responses {
    body: Incoming,
    buffer: BytesMut,
    /// The gRPC status, once the stream has ended.
    pub end: Option<tonic::Status>,
}

impl Responses {
    /// Returns the next message, or `None` at the end of the stream and after a failure.
    ///
    /// # Panics
    ///
    /// Panics if the message is not an `R`.
    pub async fn next<R: Message + Default>(&mut self) -> Option<R> {
        let length = |buffer: &[u8]| Some(buffer.get(1..PREFIX_BYTES)?.get_u32() as usize);
        while length(&self.buffer).is_none_or(|size| self.buffer.len() < PREFIX_BYTES + size) {
            match self.body.frame().await?.ok()?.into_data() {
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => self.end = tonic::Status::from_header_map(frame.trailers_ref()?),
            }
        }
        let item = self.buffer.split_to(PREFIX_BYTES + length(&self.buffer)?);
        Some(R::decode(&item[PREFIX_BYTES..]).expect("a valid response"))
    }
}
