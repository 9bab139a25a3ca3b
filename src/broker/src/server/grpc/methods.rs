//! The table of gRPC methods, and the steps that all calls share.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use http_body_util::BodyExt;
use hyper::{HeaderMap, Request, Response};
use prost::Message;
use quorumlog_protocol::codes::request as code;
use quorumlog_protocol::frame::FRAME_BYTES_MAX;
use quorumlog_protocol::grpc::{self, Code, Content, PATH_PREFIX, Status};
use tokio::time::Instant;
use tonic::body::Body;

use super::call::{Call, authenticate};
use super::connection::{Connection, StreamId};
use super::framing::{Input, Reader, Use, count_fields, respond};
use super::{consume, produce, routes, status, telemetry};
use crate::routing::stats::metrics;

/// The memory of a call beyond its messages and headers, in bytes.
const CALL_BYTES: usize = 12 * 1024;
/// The part of [`CALL_BYTES`] that is allocated before the first poll.
const UNSTARTED_CALL_BYTES: usize = 2560;
/// The size limit of a request that has no message bodies, in bytes.
const SMALL_REQUEST_BYTES_MAX: usize = 128 * 1024;
/// The size limit of a telemetry command, in bytes. A command can hold stack traces.
const COMMAND_BYTES_MAX: usize = 1024 * 1024;
/// The most fields in a send, and in any other request.
const SEND_FIELDS_MAX: usize = 65_536;
const FIELDS_MAX: usize = 4096;

/// Serves one call. The future must be dropped if the client cancels the call.
///
/// The call's memory is charged immediately, because the first poll may wait for a long time.
/// Until that poll, only the call of a stranger counts in full.
pub fn serve_call(
    connection: Arc<Connection>,
    request: Request<Body>,
) -> impl Future<Output = Response<Body>> + Send {
    let (head, body) = request.into_parts();
    let header_bytes = head
        .headers
        .iter()
        .map(|(name, value)| 64 + name.as_str().len() + value.len());
    let header_bytes: usize = header_bytes.sum();
    let bytes = match connection.admission.is_stranger() {
        true => CALL_BYTES,
        false => UNSTARTED_CALL_BYTES,
    };
    let charge = connection.memory.charge(Use::Request, bytes + header_bytes);
    let incoming = Incoming {
        connection,
        stream: head.extensions.get().copied().unwrap_or_default(),
        headers: head.headers,
        body,
        arrived: Instant::now(),
    };
    incoming.connection.note_call(incoming.arrived);
    // The copy releases the read buffer that the path is a part of.
    let method = head.uri.path().strip_prefix(PATH_PREFIX);
    let method = method.unwrap_or_default().to_string();
    async move {
        charge.set(CALL_BYTES + header_bytes);
        let response = dispatch(&method, incoming)
            .await
            .unwrap_or_else(tonic::Status::into_http);
        // The call counts until its response has ended.
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _held = &charge;
                frame
            }))
        })
    }
}

type Served = Result<Response<Body>, tonic::Status>;

async fn dispatch(method: &str, incoming: Incoming) -> Served {
    /// Serves the calls with one response. A code is that of the corresponding remoting request.
    /// A response without a status gets the status OK.
    macro_rules! unary {
        ($($name:literal, $code:ident => $handler:path;)*) => {
            $(if method == $name {
                return Box::pin(async {
                    let memory = incoming.connection.memory.clone();
                    let timer = incoming.timer($name, code::$code);
                    let result = match incoming.read($name).await? {
                        Ok((call, request)) => $handler(&call, request).await,
                        Err(status) => Err(status),
                    };
                    let failure = result.as_ref().err().cloned();
                    let mut response = result.unwrap_or_default();
                    response.status = failure.or(response.status).or_else(|| Some(Status::ok()));
                    timer(response.status.as_ref().map_or(0, |status| status.code));
                    Ok(respond(&memory, stream::iter([Ok(response)]).boxed(), ()))
                })
                .await;
            })*
        };
    }
    unary! {
        "SendMessage", SEND_MESSAGE_V2 => produce::send;
        "EndTransaction", END_TRANSACTION => produce::end_transaction;
        "RecallMessage", RECALL_MESSAGE => produce::recall;
        "QueryRoute", GET_ROUTEINFO_BY_TOPIC => routes::query_route;
        "QueryAssignment", QUERY_ASSIGNMENT => routes::query_assignment;
        "AckMessage", ACK_MESSAGE => consume::acknowledge;
        "ChangeInvisibleDuration", CHANGE_MESSAGE_INVISIBLETIME => consume::change_invisible;
        "ForwardMessageToDeadLetterQueue", CONSUMER_SEND_MSG_BACK => consume::dead_letter;
        "Heartbeat", HEART_BEAT => telemetry::heartbeat;
        "NotifyClientTermination", UNREGISTER_CLIENT => telemetry::terminate;
        "SyncLiteSubscription", HEART_BEAT => refuse_lite_topics;
    }
    match method {
        "ReceiveMessage" => Box::pin(receive(incoming)).await,
        "Telemetry" => Box::pin(open_telemetry(incoming)).await,
        _ => Err(tonic::Status::unimplemented(
            "the broker does not serve this method",
        )),
    }
}

async fn refuse_lite_topics(
    _: &Call,
    (): (),
) -> Result<grpc::SyncLiteSubscriptionResponse, Status> {
    Err(telemetry::no_lite_topics())
}

async fn receive(incoming: Incoming) -> Served {
    let connection = incoming.connection.clone();
    let watched = connection.cancellations.watch(incoming.stream);
    let timer = incoming.timer("ReceiveMessage", code::POP_MESSAGE);
    let result = match incoming.read("ReceiveMessage").await? {
        Ok((call, request)) => consume::receive(&Arc::new(call), request, watched).await,
        Err(status) => Err(status),
    };
    let failure = result.as_ref().err();
    timer(failure.map_or(Code::Ok.into(), |status| status.code));
    let (items, records) = result.unwrap_or_else(|status| {
        let now = grpc::Timestamp::from_ms(connection.service.router.node.wall_time_ms());
        let items = [Content::Status(status), Content::DeliveryTimestamp(now)];
        (stream::iter(items).boxed(), Bytes::new())
    });
    let items = items.map(|content| {
        Ok(grpc::ReceiveMessageResponse {
            content: Some(content),
        })
    });
    // The records keep their reservation until their encoded copies are written.
    let charge = connection.memory.charge(Use::Response, records.len());
    Ok(respond(
        &connection.memory,
        items.boxed(),
        (records, charge),
    ))
}

async fn open_telemetry(incoming: Incoming) -> Served {
    let (connection, headers, body) = (incoming.connection, incoming.headers, incoming.body);
    let memory = &connection.memory;
    let login = authenticate(&connection, "Telemetry", &headers).await;
    let input = Input {
        charge: memory.charge(Use::Request, 0),
        _turn: None,
    };
    let call = login
        .map_err(status::of_refusal)
        .and_then(|login| Call::begin(&connection, "Telemetry", headers, login, input))
        .map_err(telemetry::stream_error)?;
    Ok(respond(
        memory,
        telemetry::open(call, Reader::new(body, COMMAND_BYTES_MAX, memory)),
        (),
    ))
}

/// A call whose request has not been read.
struct Incoming {
    stream: StreamId,
    connection: Arc<Connection>,
    headers: HeaderMap,
    body: Body,
    arrived: Instant,
}

impl Incoming {
    /// Returns the function that records the latency of the call with its status code.
    fn timer(&self, method: &'static str, request: i32) -> impl FnOnce(i32) + use<> {
        let (stats, arrived) = (self.connection.service.router.stats().clone(), self.arrived);
        move |response| {
            if let Some(metrics) = stats.metrics.get() {
                let call = metrics::Call {
                    request,
                    response,
                    long_polling: request == code::POP_MESSAGE,
                    one_way: false,
                    grpc_method: Some(method),
                };
                metrics.answered(call, arrived.elapsed());
            }
        }
    }

    /// Authenticates, reads and decodes a request with one message. The outer error ends the call,
    /// and the inner error is the status of its response.
    async fn read<M: Message + Default>(
        self,
        method: &'static str,
    ) -> Result<Result<(Call, M), Status>, tonic::Status> {
        let (call, bytes) = match self.read_bytes(method).await? {
            Ok(read) => read,
            Err(status) => return Ok(Err(status)),
        };
        let decoded = if bytes.len() > SMALL_REQUEST_BYTES_MAX {
            let pacer = &call.node().routing.limits.pacer;
            pacer.large_request(|| decode(method, bytes)).await
        } else {
            decode(method, bytes)
        };
        Ok(decoded.map(|request| (call, request)))
    }

    async fn read_bytes(
        self,
        method: &'static str,
    ) -> Result<Result<(Call, Bytes), Status>, tonic::Status> {
        let login = match authenticate(&self.connection, method, &self.headers).await {
            Ok(login) => login,
            Err(refusal) => return Ok(Err(status::of_refusal(refusal))),
        };
        let bytes_max = if method == "SendMessage" {
            FRAME_BYTES_MAX
        } else {
            SMALL_REQUEST_BYTES_MAX
        };
        let mut reader = Reader::new(self.body, bytes_max, &self.connection.memory);
        let bytes = reader
            .next()
            .await?
            .ok_or_else(|| tonic::Status::invalid_argument("the request has no message"))?;
        let input = reader.finish();
        // A cancellation is noticed only while the call waits. A node that was paused must not
        // store the sends that their clients have long since repeated elsewhere.
        tokio::task::yield_now().await;
        let call = Call::begin(&self.connection, method, self.headers, login, input);
        Ok(call.map(|call| (call, bytes)))
    }
}

fn decode<M: Message + Default>(method: &str, bytes: Bytes) -> Result<M, Status> {
    let (is_nested, max): (fn(u32, u64) -> bool, _) = match method {
        "SendMessage" => (
            |depth, number| matches!((depth, number), (0, 1) | (1, 3)),
            SEND_FIELDS_MAX,
        ),
        _ => (|_, _| false, FIELDS_MAX),
    };
    let too_many = || {
        Code::BadRequest.because(format!(
            "the request is malformed, or has more than {max} fields"
        ))
    };
    count_fields(&bytes, 0, is_nested, max).ok_or_else(too_many)?;
    M::decode(bytes).map_err(|error| Code::BadRequest.because(error.to_string()))
}
