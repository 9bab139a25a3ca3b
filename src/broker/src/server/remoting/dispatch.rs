//! Connects remoting frames to the router: decodes each request and encodes its outcome.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{
    Caller, ClientChannel, Failure, Language, Listener, Login, Outcome, Principal, RequestKind,
    Responder, Sdk,
};
use quorumlog_limits::{ClaimedIdentity, LogRateLimit};
use quorumlog_protocol::access::{Secret, signature};
use quorumlog_protocol::codes::request as code;
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_protocol::unsupported;
use tokio::time::Instant;

use super::decode::{decode, kind_of};
use super::encode::Encoder;
use crate::routing::endpoint::authorizer::Authorizer;
use crate::routing::endpoint::{Audience, Endpoints};
use crate::routing::request::Request;
use crate::routing::router::Router;
use crate::routing::stats::Stats;
use crate::routing::stats::metrics::Call;
use crate::server::audit::{self, AdminRequest};

static ONE_WAY_LINES: LogRateLimit = LogRateLimit::new();

/// The time at which a transport passes a request on.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// The start of the request's time limit.
    pub at: Instant,
    /// The time for which flow control has held a send before that.
    pub waited: Duration,
}

impl Arrival {
    /// Returns the arrival of a request that has not waited.
    pub fn now() -> Arrival {
        Arrival {
            at: Instant::now(),
            waited: Duration::ZERO,
        }
    }
}

/// The connection on which a frame arrived.
#[derive(Clone)]
pub struct FrameOrigin {
    /// The client's identity for access control.
    pub principal: Principal,
    /// See [`Caller::is_peer`].
    pub is_peer: bool,
    /// The client's address.
    pub address: SocketAddr,
    /// The port that accepted the connection.
    pub listener: Listener,
    /// The connection, if the broker can send requests over it.
    pub channel: Option<Arc<dyn ClientChannel>>,
}

impl FrameOrigin {
    /// Decodes a frame into the request that the router and the handlers work on.
    pub(crate) fn request(
        self,
        frame: Frame,
        login: Login,
        arrival: Arrival,
    ) -> Result<Request, Failure> {
        let caller = Caller {
            principal: self.principal,
            is_peer: self.is_peer,
            login,
            address: self.address,
            listener: self.listener,
            sdk: sdk_of(&frame),
        };
        let wire_bytes = frame.raw.len();
        Ok(Request {
            channel: self.channel,
            is_one_way: frame.header.is_oneway(),
            wire_bytes,
            waited: arrival.waited,
            ..Request::new(decode(frame)?, caller, arrival.at)
        })
    }

    /// Returns the audience of a frame's endpoint, or the reply if this port does not serve it.
    pub(crate) fn audience<N>(
        &self,
        endpoints: &Endpoints<N>,
        frame: &Frame,
    ) -> Result<Audience, Box<Reply>> {
        let header = &frame.header;
        let endpoint = endpoints.find(self.listener, kind_of(header.code));
        let unsupported = || Box::new(unsupported::reply(header.code).answering(header.opaque));
        Ok(endpoint.ok_or_else(unsupported)?.audience)
    }

    /// Verifies the signature of a frame, if it needs one.
    fn authenticate(&self, authorizer: &Authorizer, frame: &Frame) -> Result<Login, Failure> {
        let (config, header) = (&authorizer.config, &frame.header);
        if is_exempt(authorizer, self.principal, frame) {
            return Ok(Login::Exempt);
        }
        let name = header.ext.text(signature::ACCESS_KEY).unwrap_or_default();
        let proves = |password: &Secret| signature::verify(&header.ext, &frame.body, password);
        match authorizer.login(name, proves) {
            Ok(Login::Restricted(id)) if config.unrestricted_codes.contains(&header.code) => {
                Ok(Login::Authenticated(id))
            }
            Err(refusal) => {
                let request = audit::request_name(header.code);
                audit::failed_login(authorizer, self.address, request, name);
                Err(refusal)
            }
            login => login,
        }
    }
}

fn sdk_of(frame: &Frame) -> Sdk {
    Sdk {
        language: Language(frame.header.language),
        version: frame.header.version,
    }
}

/// Returns whether a temporary error would make the client skip messages, while a timeout is safe.
fn prefers_timeout(frame: &Frame) -> bool {
    frame.header.code == code::QUERY_CONSUMER_OFFSET
        && sdk_of(frame).takes_errors_for_missing_offsets()
}

fn is_exempt(authorizer: &Authorizer, principal: Principal, frame: &Frame) -> bool {
    let config = &authorizer.config;
    // No node manages accounts. A tool that proves the cluster secret still needs a user for that.
    let manages_accounts =
        (code::AUTH_CREATE_USER..=code::AUTH_LIST_ACL).contains(&frame.header.code);
    !config.authenticates
        || (principal == Principal::Node && !manages_accounts)
        || config.anonymous_codes.contains(&frame.header.code)
}

/// Returns the identity that [`dispatch`] will verify.
pub(in crate::server) fn claim<'a>(
    authorizer: &Authorizer,
    principal: Principal,
    frame: &'a Frame,
) -> ClaimedIdentity<'a> {
    if is_exempt(authorizer, principal, frame) {
        return ClaimedIdentity::Exempt;
    }
    let name = frame.header.ext.text(signature::ACCESS_KEY);
    authorizer.claim(name.unwrap_or_default())
}

/// Starts processing a request frame, without waiting for the result.
///
/// `respond` is called once with the reply. It is dropped instead if the request ends without a
/// reply, for example because the client disconnected. Returns `false` if the request has failed
/// authentication, so that the transport can slow down a client that guesses passwords.
pub fn dispatch<N: Send + Sync>(
    router: &Arc<Router<N>>,
    origin: FrameOrigin,
    frame: Frame,
    arrival: Arrival,
    respond: impl FnOnce(Reply) + Send + Sync + 'static,
) -> bool {
    let client = origin.address;
    let (encoder, stats) = (Encoder::of(&frame.header), router.stats());
    let (authorizer, prefers_timeout) = (router.authorizer(), prefers_timeout(&frame));
    let login = match origin.authenticate(authorizer, &frame) {
        Ok(login) => login,
        Err(refusal) => {
            let must_close = refusal.is_retryable() && origin.listener == Listener::NameServer;
            // A client moves to its next name server only if the connection closes.
            match origin.channel.filter(|_| must_close) {
                Some(channel) => channel.close(),
                None if prefers_timeout && refusal.is_retryable() => {}
                None => respond(encoder.encode(Err(router.explain_login(refusal)))),
            }
            return false;
        }
    };
    let audited = match origin.audience(router.endpoints(), &frame) {
        Ok(Audience::Admin(_)) => Some(AdminRequest::of(
            origin.address,
            &frame,
            authorizer.user(login, |user| user.name.clone()),
        )),
        Ok(_) => None,
        Err(reply) => {
            respond(*reply);
            return true;
        }
    };
    let (code, one_way) = (frame.header.code, frame.header.is_oneway());
    let request = origin.request(frame, login, arrival);
    let timing = stats.metrics.get().map(|_| Timing {
        stats: stats.clone(),
        arrived: arrival.at,
        one_way,
        long_polling: matches!(&request, Ok(request) if !request.body.long_poll().is_zero()),
    });
    let responder = Box::new(FrameResponder {
        send_stats: (encoder.kind == RequestKind::Send).then(|| stats.clone()),
        one_way_stats: one_way.then(|| stats.clone()),
        encoder,
        code,
        client,
        audited,
        timing,
        prefers_timeout,
        respond,
    });
    match request {
        Ok(request) => router.handle(request, responder),
        Err(refusal) => responder.respond(Err(refusal)),
    }
    true
}

struct FrameResponder<F> {
    encoder: Encoder,
    /// The request code.
    code: i32,
    client: SocketAddr,
    /// For an admin request, its part of the audit line.
    audited: Option<Box<AdminRequest>>,

    /// For a send, the statistics that count its result. Only this node knows which result the
    /// producer receives, because a forwarded send can fail after the leader has served it.
    send_stats: Option<Arc<Stats>>,
    /// For a one-way request, the statistics that count its failure.
    one_way_stats: Option<Arc<Stats>>,
    /// The data for measuring the request's latency, or `None` if metrics are disabled.
    timing: Option<Timing>,
    /// Whether a temporary error gets no response. See [`prefers_timeout`].
    prefers_timeout: bool,
    respond: F,
}

/// The labels and the start time for `rocketmq_rpc_latency_milliseconds`.
struct Timing {
    stats: Arc<Stats>,
    arrived: Instant,
    one_way: bool,
    long_polling: bool,
}

impl<F: FnOnce(Reply) + Send + Sync> Responder for FrameResponder<F> {
    fn respond(self: Box<Self>, outcome: Outcome) {
        if self.prefers_timeout && outcome.as_ref().is_err_and(Failure::is_retryable) {
            return;
        }
        if let Some(stats) = &self.send_stats {
            stats.send_results.count(&outcome);
        }
        if let (Some(stats), Err(refusal)) = (&self.one_way_stats, &outcome) {
            stats.one_way_results.count(&outcome);
            log_one_way_failure(self.client, self.code, refusal);
        }
        audit::finished(self.client, self.code, self.audited, &outcome);
        let reply = self.encoder.encode(outcome);
        if let Some(timing) = &self.timing
            && let Some(metrics) = timing.stats.metrics.get()
        {
            let call = Call {
                request: self.code,
                response: reply.code,
                long_polling: timing.long_polling,
                one_way: timing.one_way,
                grpc_method: None,
            };
            metrics.answered(call, timing.arrived.elapsed());
        }
        (self.respond)(reply);
    }
}

fn log_one_way_failure(client: SocketAddr, code: i32, refusal: &Failure) {
    // Invalid requests are routine: clients commit offsets of retry topics that do not exist yet.
    if refusal.cause().is_none()
        && let Some(suppressed) = ONE_WAY_LINES.allow()
    {
        let request = audit::request_name(code);
        tracing::warn!(%client, request, suppressed, "a one-way request failed: {refusal}");
    }
}
