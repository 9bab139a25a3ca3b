//! A gRPC connection that makes single calls, without routes or retries.

use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use h2::client::{Builder, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Request};
use prost::Message;
use quorumlog_protocol::access::{Credentials, signature};
use quorumlog_protocol::grpc::PATH_PREFIX;
use quorumlog_runtime::env::PeerStream;
use tokio::task::JoinSet;

use crate::client::Identity;

/// The flow control windows. They are large, so that they never delay a response.
const WINDOW_BYTES: u32 = 64 << 20;
/// The compression flag and the length that precede each item of a stream.
const PREFIX_BYTES: usize = 5;

pub(super) struct Channel {
    sender: SendRequest<Bytes>,
    /// The URL of a call, without the name of the method.
    url: String,
    headers: HeaderMap,
    _connection: JoinSet<Result<(), h2::Error>>,
}

impl Channel {
    /// Starts HTTP/2 on `stream`. The connection runs on the current runtime until it is dropped.
    pub async fn new(
        stream: Box<dyn PeerStream>,
        address: &str,
        client_id: &str,
    ) -> io::Result<Arc<Channel>> {
        let mut builder = Builder::new();
        builder.initial_window_size(WINDOW_BYTES);
        builder.initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        let mut tasks = JoinSet::new();
        tasks.spawn(connection);
        let scheme = Identity::get().tls.as_ref().map_or("http", |_| "https");
        Ok(Arc::new(Channel {
            sender,
            url: format!("{scheme}://{address}{PATH_PREFIX}"),
            headers: headers(client_id)?,
            _connection: tasks,
        }))
    }

    /// Makes a call that has one request and one response.
    pub async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: impl Message,
    ) -> io::Result<R> {
        let mut call = self.start(method, request, true).await?;
        let response = call.read().await?;
        // Dropping a stream before its end would reset it.
        call.read::<R>().await?;
        response.ok_or_else(|| io::Error::other(format!("{method} returned no response")))
    }

    /// Starts a call. Unless the request `is_last`, the call stays open and has no deadline.
    pub async fn start(
        &self,
        method: &str,
        request: impl Message,
        is_last: bool,
    ) -> io::Result<Call> {
        let head = Request::post(format!("{}{method}", self.url)).body(());
        let mut head = head.map_err(io::Error::other)?;
        head.headers_mut().clone_from(&self.headers);
        if !is_last {
            head.headers_mut().remove("grpc-timeout");
        }
        let mut sender = self
            .sender
            .clone()
            .ready()
            .await
            .map_err(io::Error::other)?;
        let (response, mut requests) =
            sender.send_request(head, false).map_err(io::Error::other)?;
        requests
            .send_data(framed(&request), is_last)
            .map_err(io::Error::other)?;
        let response = response.await.map_err(io::Error::other)?;
        check_status(response.headers())?;
        Ok(Call {
            _requests: requests,
            responses: response.into_body(),
            buffer: BytesMut::new(),
        })
    }
}

/// A call in progress. Dropping the value cancels the call.
pub(super) struct Call {
    _requests: SendStream<Bytes>,
    responses: RecvStream,
    buffer: BytesMut,
}

impl Call {
    /// Returns the next response, or `None` if the call has ended with success.
    pub async fn read<R: Message + Default>(&mut self) -> io::Result<Option<R>> {
        loop {
            let length = self
                .buffer
                .get(1..PREFIX_BYTES)
                .map(|mut word| word.get_u32() as usize);
            if let Some(length) = length.filter(|length| PREFIX_BYTES + length <= self.buffer.len())
            {
                self.buffer.advance(PREFIX_BYTES);
                let item = self.buffer.split_to(length).freeze();
                return R::decode(item).map(Some).map_err(io::Error::other);
            }
            let Some(data) = self.responses.data().await else {
                let trailers = self.responses.trailers().await.map_err(io::Error::other)?;
                return check_status(&trailers.unwrap_or_default()).map(|()| None);
            };
            let data = data.map_err(io::Error::other)?;
            let window = self.responses.flow_control();
            window
                .release_capacity(data.len())
                .map_err(io::Error::other)?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

fn framed(request: &impl Message) -> Bytes {
    let length = request.encoded_len();
    let mut item = Vec::with_capacity(PREFIX_BYTES + length);
    item.push(0);
    item.extend_from_slice(&(length as u32).to_be_bytes());
    request.encode(&mut item).expect("a vector grows");
    item.into()
}

fn check_status(headers: &HeaderMap) -> io::Result<()> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match (
        text("grpc-status"),
        text("grpc-message").unwrap_or_default(),
    ) {
        (None | Some("0"), _) => Ok(()),
        (Some(code), message) => Err(io::Error::other(format!("gRPC status {code}: {message}"))),
    }
}

/// Returns the headers of the Java client, so that a measurement includes the deduplication that
/// quorumlog performs for that library.
fn headers(client_id: &str) -> io::Result<HeaderMap> {
    let date = jiff::Timestamp::now()
        .strftime("%Y%m%dT%H%M%SZ")
        .to_string();
    let signed = Identity::get()
        .credentials
        .as_ref()
        .map(|user| authorization(user, &date));
    let mut fields = vec![
        ("content-type", "application/grpc"),
        ("te", "trailers"),
        ("grpc-timeout", "60S"),
        ("x-mq-language", "JAVA"),
        ("x-mq-client-version", "5.2.2"),
        ("x-mq-protocol", "v2"),
        ("x-mq-client-id", client_id),
        ("x-mq-date-time", date.as_str()),
    ];
    fields.extend(signed.as_deref().map(|value| ("authorization", value)));
    let mut headers = HeaderMap::new();
    for (name, value) in fields {
        headers.insert(
            name,
            HeaderValue::from_str(value).map_err(io::Error::other)?,
        );
    }
    Ok(headers)
}

fn authorization(user: &Credentials, date: &str) -> String {
    let signature = STANDARD.decode(signature::of_text(&user.password, [date.as_bytes()]));
    let signature = signature.expect("a signature is Base64");
    format!(
        "MQv2-HMAC-SHA1 Credential={}, SignedHeaders=x-mq-date-time, Signature={}",
        user.username,
        hex::encode_upper(signature)
    )
}
