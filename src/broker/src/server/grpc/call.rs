//! One gRPC call: its metadata, its authentication, and its way to the router.

mod bodies;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::HeaderMap;
use jiff::Timestamp;
use quorumlog_api::{
    Caller, Cause, ClientChannel, ClientRequest, Failure, Listener, Login, Outcome, RequestKind,
    Responder, Sdk, ServerCommand,
};
use quorumlog_config::GrpcConfig;
use quorumlog_limits::{SEND_WAIT_MAX, WriteClass};
use quorumlog_protocol::access::{Secret, signature};
use quorumlog_protocol::grpc::{Code, Status};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

pub(super) use self::bodies::PlainBodies;
use super::connection::Connection;
use super::framing::{Charge, Input, Memory, Use};
use super::libraries::{self, Library};
use super::session::{Registration, Session};
use super::status::{self, require};
use crate::handlers::Node;
use crate::routing::request::Request;
use crate::server::audit::{self, DENIALS};

const CLIENT_ID_BYTES_MAX: usize = 255;
/// The ordinal of `V5_0_0`, which tools show as the version of every gRPC client.
const VERSION_5: i32 = 413;
/// The memory of a typed request in progress beyond its message, in bytes.
const REQUEST_BYTES: usize = 2 * 1024;
/// The largest difference between the signed date and this machine's clock, in ms. Several clients
/// sign their local time as if it were UTC.
const DATE_SKEW_MAX_MS: u64 = 24 * 3_600_000;

/// An authenticated call.
pub(super) struct Call {
    pub connection: Arc<Connection>,
    pub method: &'static str,
    pub caller: Caller,
    pub client_id: String,
    library: &'static Library,
    pub headers: HeaderMap,
    pub arrived: Instant,
    /// The duration of the wait in [`Call::wait_for_send`], if that wait has timed out.
    waited: OnceLock<Duration>,
    /// The memory of the request. Typed requests keep it, because they can outlive the call.
    pub input: Arc<Input>,
}

/// Returns the value of a header, or an empty string.
pub(super) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

impl Call {
    /// Identifies the client of a call. `login` is the result of [`authenticate`].
    pub fn begin(
        connection: &Arc<Connection>,
        method: &'static str,
        headers: HeaderMap,
        login: Login,
        input: Input,
    ) -> Result<Call, Status> {
        let client_id = header(&headers, "x-mq-client-id").to_string();
        require(
            (1..=CLIENT_ID_BYTES_MAX).contains(&client_id.len()),
            Code::ClientIdRequired,
            "the header x-mq-client-id must have 1 to 255 ASCII characters",
        )?;
        let config = &connection.service.router.node.config.grpc;
        status::check_namespace(config, header(&headers, "x-mq-namespace"))?;
        let identity = connection.identity;
        let (language, library) = libraries::identify(|name| header(&headers, name));
        let caller = Caller {
            principal: identity.principal,
            is_peer: identity.is_peer,
            login,
            address: identity.peer,
            listener: Listener::Grpc,
            sdk: Sdk {
                language,
                version: VERSION_5,
            },
        };
        Ok(Call {
            connection: connection.clone(),
            method,
            caller,
            client_id,
            library,
            headers,
            arrived: Instant::now(),
            waited: OnceLock::new(),
            input: Arc::new(input),
        })
    }

    pub fn node(&self) -> &Node {
        &self.connection.service.router.node
    }

    pub fn config(&self) -> &GrpcConfig {
        &self.node().config.grpc
    }

    /// Returns the client's row in the table of libraries.
    pub fn library(&self) -> &'static Library {
        self.library
    }

    /// Counts `bytes` for the call's connection until the result is dropped.
    pub fn charge(&self, kind: Use, bytes: usize) -> Charge {
        self.connection.memory.charge(kind, bytes)
    }

    pub fn session(&self) -> Arc<Session> {
        self.connection.session(&self.client_id)
    }

    /// Returns the time after which the client stops waiting (`grpc-timeout`), if it has a limit.
    pub fn timeout(&self) -> Option<Duration> {
        let text = header(&self.headers, "grpc-timeout");
        let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
        let unit = match unit {
            "H" => Duration::from_secs(3600),
            "M" => Duration::from_secs(60),
            "S" => Duration::from_secs(1),
            "m" => Duration::from_millis(1),
            "u" => Duration::from_micros(1),
            "n" => Duration::from_nanos(1),
            _ => return None,
        };
        unit.checked_mul(number.parse().ok()?)
    }

    /// Waits until flow control permits a write that is not a send.
    pub async fn wait_for_command(&self) {
        let rate = &self.node().routing.limits.send_rate;
        if let Some(time) = rate.pause_of(self.caller.owner()) {
            Box::pin(sleep(time)).await;
        }
        let account = &self.connection.memory.account;
        if !account.may_write(WriteClass::Command, REQUEST_BYTES) {
            account.wait_for_write_memory(WriteClass::Command).await;
        }
    }

    /// Waits until flow control permits sends of `bytes` bytes. After [`SEND_WAIT_MAX`], the wait
    /// ends, and the router will refuse the sends of this call.
    pub async fn wait_for_send(&self, bytes: usize) {
        let (memory, class) = (&self.connection.memory, WriteClass::Send);
        if !memory.account.may_write(class, bytes + REQUEST_BYTES) {
            let (begun, _waiting) = (Instant::now(), memory.waiting_sends.subscribe());
            let turn = timeout_at(
                begun + SEND_WAIT_MAX,
                memory.account.wait_for_write_memory(class),
            );
            // The future is boxed to keep the future of an ordinary send small.
            if Box::pin(turn).await.is_err() {
                self.waited.get_or_init(|| begun.elapsed());
            }
        }
    }

    /// Checks that the client may send a typed request, without starting it.
    pub fn authorize(&self, body: ClientRequest) -> Result<(), Failure> {
        let router = &self.connection.service.router;
        let request = Request::new(body, self.caller, Instant::now());
        let admitted = router
            .endpoints()
            .admit(&request, router.authorizer())
            .map(drop);
        admitted.inspect_err(|refusal| {
            DENIALS.record(self.caller.address, self.method, &refusal.to_string())
        })
    }

    /// Starts a typed request immediately, and returns the future of its outcome. Dropping the
    /// future cancels a long poll.
    pub fn request(&self, body: ClientRequest) -> BoxFuture<'static, Outcome> {
        let (waiting, cancelled) = tokio::sync::watch::channel(());
        let channel = body.kind().is_poll().then(|| {
            Arc::new(PollChannel {
                id: self.connection.identity.id,
                address: self.caller.address,
                memory: self.connection.memory.clone(),
                cancelled,
            }) as _
        });
        let outcome = self.request_on(body, channel);
        outcome.inspect(|_| drop(waiting)).boxed()
    }

    fn request_on(
        &self,
        body: ClientRequest,
        channel: Option<Arc<dyn ClientChannel>>,
    ) -> BoxFuture<'static, Outcome> {
        let kind = body.kind();
        let mut request = Request::new(body, self.caller, Instant::now());
        request.waited = self.waited.get().copied().unwrap_or_default();
        (request.channel, request.wire_bytes) = (channel, request.memory_bytes());
        let (sender, outcome) = oneshot::channel();
        let purpose = match kind {
            RequestKind::Send => Use::Send,
            _ if kind.is_write() => Use::Command,
            _ => Use::Request,
        };
        let responder = CallResponder {
            sender,
            client: self.caller.address,
            method: self.method,
            _input: self.input.clone(),
            _charge: self.charge(purpose, REQUEST_BYTES + request.wire_bytes),
        };
        self.connection
            .service
            .router
            .handle(request, Box::new(responder));
        let dropped = |_| Failure::Unknown("the request ended without a result".into());
        Box::pin(async move { outcome.await.map_err(dropped)? })
    }

    /// Renews the client's registration with the result of `change`, and then keeps that result.
    pub async fn register(&self, change: impl Fn(&mut Registration)) -> Result<(), Status> {
        let session = self.session();
        let mut registration = session.registration();
        change(&mut registration);
        let heartbeat = ClientRequest::Heartbeat(registration.heartbeat(&self.client_id));
        let outcome = self.request_on(heartbeat, Some(session.clone())).await;
        // The connection may have closed before the registration.
        if session.is_closed() {
            self.connection.unregister(&session);
        }
        outcome.map_err(status::of_refusal)?;
        session.update(change);
        Ok(())
    }

    /// Sends a typed request on behalf of the client's registration.
    pub async fn request_as_member(&self, body: ClientRequest) -> Outcome {
        self.request_on(body, Some(self.session())).await
    }
}

/// Verifies the signature of a call, within the budget of failed logins.
pub(super) async fn authenticate(
    connection: &Connection,
    method: &str,
    headers: &HeaderMap,
) -> Result<Login, Failure> {
    if let Some(refusal) = connection.identity.refusal {
        // Only a new connection sees a reloaded list.
        connection.drain();
        return Err(Cause::Denied.refusal(refusal.to_string()));
    }
    let router = &connection.service.router;
    let authorizer = router.authorizer();
    if !authorizer.config.authenticates {
        return Ok(Login::Exempt);
    }
    let (name, hex) = credentials(header(headers, "authorization"));
    let admission = &connection.admission;
    let attempt = admission.attempt(authorizer.claim(name)).await;
    let date = header(headers, "x-mq-date-time");
    let login = if name.is_empty() || is_recent(date, router.node.system_time_ms()) {
        let proves = |password: &Secret| signature::verify_date(date, hex, password);
        let login = authorizer.login(name, proves);
        login.map_err(|refusal| router.explain_login(refusal))
    } else {
        Err(Cause::Denied.refusal(
            "authentication failed: x-mq-date-time is not a time within 24 hours of the broker's \
             clock",
        ))
    };
    if login.is_err() {
        audit::failed_login(authorizer, connection.identity.peer, method, name);
    }
    attempt.finish(login.is_ok());
    connection
        .memory
        .account
        .set_stranger(admission.is_stranger());
    login
}

/// Returns the user and the signature from `MQv2-HMAC-SHA1 Credential=USER, ..., Signature=HEX`.
fn credentials(authorization: &str) -> (&str, &str) {
    let (_, fields) = authorization.split_once(' ').unwrap_or_default();
    let field = |name| {
        fields
            .split(',')
            .find_map(|field| field.trim().strip_prefix(name))
    };
    // The Go client appends a region and a service to the user.
    let user = field("Credential=").and_then(|text| text.split('/').next());
    (
        user.unwrap_or_default(),
        field("Signature=").unwrap_or_default(),
    )
}

/// Returns whether the signed text is a date near `now_ms`. Without this check, the signature of
/// any remoting request would also be valid here.
fn is_recent(date: &str, now_ms: i64) -> bool {
    // This accepts both forms of ISO 8601, which the clients use: with separators, and without.
    date.parse::<Timestamp>()
        .is_ok_and(|time| time.as_millisecond().abs_diff(now_ms) <= DATE_SKEW_MAX_MS)
}

struct CallResponder {
    sender: oneshot::Sender<Outcome>,
    client: SocketAddr,
    method: &'static str,
    _input: Arc<Input>,
    _charge: Charge,
}

impl Responder for CallResponder {
    fn respond(self: Box<Self>, outcome: Outcome) {
        if let Err(refusal) = &outcome
            && refusal.cause() == Some(Cause::Denied)
        {
            DENIALS.record(self.client, self.method, &refusal.to_string());
        }
        // The client may have cancelled the call.
        let _ = self.sender.send(outcome);
    }
}

/// The view that a long poll has of its client. It closes with the call, not with the connection.
struct PollChannel {
    id: u64,
    address: SocketAddr,
    memory: Arc<Memory>,
    /// The call holds the sender.
    cancelled: tokio::sync::watch::Receiver<()>,
}

impl ClientChannel for PollChannel {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> SocketAddr {
        self.address
    }

    fn close(&self) {}

    fn is_closed(&self) -> bool {
        self.cancelled.has_changed().is_err()
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { _ = self.cancelled.clone().changed().await })
    }

    fn is_backlogged(&self) -> bool {
        *self.memory.is_backlogged.borrow()
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.memory.drained())
    }

    fn push(&self, _: ServerCommand) {}

    fn call(&self, _: ServerCommand) -> BoxFuture<'_, Option<Outcome>> {
        Box::pin(async { None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_credentials_of_each_client_are_parsed() {
        for user in ["app", "app//Rocketmq"] {
            let text = format!(
                "MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, Signature=0aF1"
            );
            assert_eq!(credentials(&text), ("app", "0aF1"));
        }
        assert_eq!(credentials("Basic"), ("", ""));
    }

    #[test]
    fn only_a_recent_date_can_be_signed() {
        // 2026-12-25T18:27:30Z
        let now_ms = 1_798_223_250_000;
        for (date, expected) in [
            ("20261225T182730Z", true),
            ("20261226T082730Z", true),
            ("2026-12-25T18:27:30.123456789+08:00", true),
            ("20261223T182730Z", false),
            ("appTBW102", false),
        ] {
            assert_eq!(is_recent(date, now_ms), expected, "{date}");
        }
    }
}
