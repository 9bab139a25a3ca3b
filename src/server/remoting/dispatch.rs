//! Connects remoting frames to the router: decodes each request and encodes its outcome.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::time::Instant;

use super::decode::{decode, kind_of};
use super::encode::Encoder;
use crate::api::{
    Caller, ClientChannel, Language, Listener, Outcome, Principal, Refusal, RequestKind, Responder,
    Sdk,
};
use crate::cluster::endpoint::Endpoints;
use crate::cluster::request::{ReplyTo, Request};
use crate::cluster::router::Router;
use crate::cluster::stats::Stats;
use crate::cluster::stats::metrics::Call;
use crate::protocol::frame::{Frame, Reply};
use crate::protocol::unsupported;

/// The connection on which a frame arrived.
#[derive(Clone)]
pub struct Origin {
    /// The client's identity for access control.
    pub principal: Principal,
    /// The client's address.
    pub address: SocketAddr,
    /// The port that accepted the connection.
    pub listener: Listener,
    /// The connection, if the broker can send requests over it.
    pub channel: Option<Arc<dyn ClientChannel>>,
}

impl Origin {
    /// Decodes a frame into the request that the router and the handlers work on.
    pub(crate) fn request(self, frame: Frame, arrived: Instant) -> Result<Request, Refusal> {
        let caller = Caller {
            principal: self.principal,
            address: self.address,
            listener: self.listener,
            sdk: Sdk {
                language: Language(frame.header.language),
                version: frame.header.version,
            },
        };
        let wire_bytes = frame.raw.len();
        Ok(Request {
            channel: self.channel,
            wire_bytes,
            ..Request::new(decode(frame)?, caller, arrived)
        })
    }

    /// Returns the reply to a frame whose request code this port does not serve.
    pub(crate) fn unsupported<N>(&self, endpoints: &Endpoints<N>, frame: &Frame) -> Option<Reply> {
        let header = &frame.header;
        let endpoint = endpoints.find(self.listener, kind_of(header.code));
        (endpoint.is_none()).then(|| unsupported::reply(header.code).answering(header.opaque))
    }
}

/// Starts processing a request frame, without waiting for the result.
///
/// `respond` is called once with the reply. It is dropped instead if the request ends without a
/// reply, for example because the client disconnected.
pub fn dispatch<N: Send + Sync>(
    router: &Arc<Router<N>>,
    origin: Origin,
    frame: Frame,
    arrived: Instant,
    respond: impl FnOnce(Reply) + Send + Sync + 'static,
) {
    if let Some(reply) = origin.unsupported(router.endpoints(), &frame) {
        return respond(reply);
    }
    let (encoder, stats) = (Encoder::of(&frame.header), router.stats());
    let (code, one_way) = (frame.header.code, frame.header.is_oneway());
    let request = origin.request(frame, arrived);
    let timing = stats.metrics.get().map(|_| Timing {
        stats: stats.clone(),
        arrived,
        code,
        one_way,
        long_polling: (request.as_ref()).is_ok_and(|request| !request.body.long_poll().is_zero()),
    });
    let responder = Box::new(FrameResponder {
        send_stats: (encoder.kind == RequestKind::Send).then(|| stats.clone()),
        encoder,
        timing,
        respond,
    });
    match request {
        Ok(request) => router.handle(request, ReplyTo::Client(responder)),
        Err(refusal) => responder.respond(Err(refusal)),
    }
}

struct FrameResponder<F> {
    encoder: Encoder,
    /// For a send, the statistics that count its result. Only this node knows which result the
    /// producer receives, because a forwarded send can fail after the leader has served it.
    send_stats: Option<Arc<Stats>>,
    /// The data for measuring the request's latency, or `None` if metrics are disabled.
    timing: Option<Timing>,
    respond: F,
}

/// The labels and the start time for `rocketmq_rpc_latency_milliseconds`.
struct Timing {
    stats: Arc<Stats>,
    arrived: Instant,
    code: i32,
    one_way: bool,
    long_polling: bool,
}

impl<F: FnOnce(Reply) + Send + Sync> Responder for FrameResponder<F> {
    fn respond(self: Box<Self>, outcome: Outcome) {
        if let Some(stats) = &self.send_stats {
            stats.send_results.count(&outcome);
        }
        let reply = self.encoder.encode(outcome);
        if let Some(timing) = &self.timing
            && let Some(metrics) = timing.stats.metrics.get()
        {
            let call = Call {
                request: timing.code,
                response: reply.code,
                long_polling: timing.long_polling,
                one_way: timing.one_way,
            };
            metrics.answered(call, timing.arrived.elapsed());
        }
        (self.respond)(reply);
    }
}
