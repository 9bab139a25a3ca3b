//! The listener of `quorumlog namesrv`, a name server that runs without a broker.
//!
//! The request table and the handlers are in `handlers::naming`. There is no log and no leader
//! here, so every request is answered immediately instead of going through the router.

use std::sync::Arc;

use futures_util::FutureExt;
use quorumlog_api::{Listener, Login, Outcome, RequestKind};
use quorumlog_client::tls::{Acceptor, TlsError};
use quorumlog_config::NameServerConfig;
use quorumlog_limits::Limits;
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_raft::group::Pauses;
use quorumlog_runtime::env::ClientListener;
use tokio::time::Instant;

use super::audit::{self, AdminRequest};
use super::gateway::Gateway;
use super::listener::serve_with;
use super::remoting::client::{Client, ReplySlot};
use super::remoting::{Arrival, Encoder, FrameOrigin, read};
use crate::handlers::naming::{NameServer, Standalone, common_endpoints, expire_brokers};
use crate::routing::endpoint::authorizer::Authorizer;
use crate::routing::endpoint::{Audience, Endpoints, Handler, Prepared};
use crate::routing::request::Request;
use crate::routing::router::pauses;

/// The state and the request table of a name server.
pub struct Service {
    server: Standalone,
    endpoints: Endpoints<Standalone>,
    gateway: Arc<Gateway>,
    authorizer: Authorizer,
    pauses: Pauses,
}

impl Service {
    /// Creates a name server that has no registered brokers. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if a certificate or the cluster secret cannot be read.
    pub fn new(config: &NameServerConfig) -> Result<Service, TlsError> {
        let (port, registry) = (config.address.port(), Default::default());
        let limits = Arc::new(Limits::new(&config.limits.values()));
        let tls = Arc::new(Acceptor::new(&config.security)?);
        Ok(Service {
            server: Standalone {
                port,
                registry,
                started: Instant::now(),
            },
            endpoints: Endpoints::new(&[], &[common_endpoints()]),
            gateway: Arc::new(Gateway::new(config.access.clone(), limits, tls)),
            authorizer: Authorizer::disabled(),
            pauses: Pauses::default(),
        })
    }

    /// Serves requests on `socket`. Returns only if the socket fails permanently.
    pub async fn serve(self: Arc<Self>, socket: Box<dyn ClientListener>) {
        tokio::select! {
            () = serve_with(socket, self.clone(), self.gateway.clone()) => {}
            never = expire_brokers(&self.server) => match never {},
            never = self.gateway.tls.clone().reload() => match never {},
            never = self.pauses.watch() => match never {},
        }
    }

    fn answer(&self, origin: FrameOrigin, frame: Frame, arrival: Arrival) -> Reply {
        let audited = match origin.audience(&self.endpoints, &frame) {
            Ok(Audience::Admin(_)) => Some(AdminRequest::of(origin.address, &frame, None)),
            Ok(_) => None,
            Err(reply) => return *reply,
        };
        let encoder = Encoder::of(&frame.header);
        let code = frame.header.code;
        let client = origin.address;
        let request = origin.request(frame, Login::Exempt, arrival);
        let outcome = request.and_then(|request| self.handle(&request));
        audit::finished(client, code, audited, &outcome);
        encoder.encode(outcome)
    }

    fn handle(&self, request: &Request) -> Outcome {
        let endpoint = self.endpoints.admit(request, &self.authorizer)?;
        pauses::deadline(&self.pauses, request, endpoint)?;
        let outcome = match endpoint.handler {
            Handler::Read(_, read) => read(&self.server, request).now_or_never(),
            Handler::Write(_, prepare, _) => match prepare(&self.server, request)? {
                Prepared::Response(response) => Some(Ok(*response)),
                Prepared::Write(_) => None,
            },
            Handler::ReadThenWrite(..) | Handler::Pop(_) | Handler::Action(_) => None,
        };
        let outcome = outcome.expect("without a local group, no handler waits or writes to a log");
        // The endpoint may close the connection instead of responding, which discards the reply.
        outcome.or_else(|refusal| {
            if endpoint.is_write() {
                return Err(refusal);
            }
            (endpoint.refuse)(&self.server, request, refusal.clone()).unwrap_or(Err(refusal))
        })
    }
}

impl read::Handler for Service {
    fn is_admin(&self, kind: RequestKind) -> bool {
        self.endpoints.is_admin(Listener::NameServer, kind)
    }

    fn request(
        &self,
        client: &Arc<Client>,
        frame: Frame,
        arrival: Arrival,
        slot: ReplySlot,
    ) -> bool {
        slot.send(self.answer(client.origin(Listener::NameServer), frame, arrival));
        true
    }

    fn closed(&self, client: &Arc<Client>) {
        self.server.registry().connection_closed(client.id);
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorumlog_protocol::codes::{request as code, response};
    use quorumlog_protocol::frame::encode_request;
    use quorumlog_protocol::header::SentExt;

    use super::*;

    use crate::server::handshake::identified;
    use crate::server::remoting::kind_of;

    const REGISTRATION: &str = r#"{"topicConfigSerializeWrapper":{"topicConfigTable":{
        "t":{"topicName":"t","readQueueNums":4,"writeQueueNums":4,"perm":6},
        "u":{"topicName":"u","readQueueNums":4,"writeQueueNums":4,"perm":6}}}}"#;

    fn service() -> Service {
        let keys = "clientWhitelist=203.0.113.9\npeerWhitelist=203.0.113.1";
        let config = NameServerConfig::parse(keys, "test").unwrap();
        let mut service = Service::new(&config).unwrap();
        service.server.started -= std::time::Duration::from_secs(2);
        service
    }

    /// Sends a request that has the fields and the body for any code.
    fn call(service: &Service, peer: &str, code: i32) -> Reply {
        let (mut ext, mut bytes) = (SentExt::new(), BytesMut::new());
        ext.push("clusterName", "c");
        ext.push("cluster", "c");
        ext.push("brokerName", "b");
        ext.push("brokerId", 0);
        ext.push("brokerAddr", "h:1");
        ext.push("topic", "t");
        encode_request(code, 0, 0, &ext, REGISTRATION.as_bytes(), &mut bytes);
        let frame = Frame::decode_whole(bytes.freeze()).unwrap();
        let identity = identified(1, peer.parse().unwrap(), None, &service.gateway);
        let client = Arc::new(Client::of(identity, &service.gateway.limits.buffers));
        service.answer(client.origin(Listener::NameServer), frame, Arrival::now())
    }

    #[test]
    fn a_client_can_only_read_routes() {
        let mut closed_codes = Vec::new();
        for &(code, name) in code::ALL {
            let service = service();
            let Some(endpoint) = service.endpoints.find(Listener::NameServer, kind_of(code)) else {
                continue;
            };
            let remote = |code| call(&service, "203.0.113.9:1", code).code;
            let peer = |code| call(&service, "203.0.113.1:1", code).code;
            assert_eq!(peer(code::REGISTER_BROKER), response::SUCCESS);
            if remote(code) == response::NO_PERMISSION {
                closed_codes.push(code);
            }
            if matches!(endpoint.audience, Audience::Admin(_)) {
                assert_eq!(peer(code), response::NO_PERMISSION);
            }
            let reply = call(&service, "127.0.0.1:1", code);
            assert_eq!(reply.code, response::SUCCESS, "{name}");
        }
        closed_codes.sort_unstable();
        assert_eq!(closed_codes, [103, 104, 205, 216, 322, 327, 904]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_deletion_that_may_have_waited_for_a_pause_is_refused() {
        let service = service();
        let code_of = |code| call(&service, "127.0.0.1:1", code).code;
        let mut watch = std::pin::pin!(service.pauses.watch());
        assert!(futures_util::poll!(&mut watch).is_pending());
        tokio::time::advance(std::time::Duration::from_secs(5)).await;
        assert_eq!(code_of(code::REGISTER_BROKER), response::SUCCESS);
        assert_eq!(
            code_of(code::DELETE_TOPIC_IN_NAMESRV),
            response::SYSTEM_BUSY
        );
        assert_eq!(code_of(code::GET_ROUTEINFO_BY_TOPIC), response::SUCCESS);
    }

    #[test]
    fn routes_follow_registrations_and_admin_requests() {
        let service = service();
        for (request, perm) in [
            (code::REGISTER_BROKER, Some(6)),
            (code::WIPE_WRITE_PERM_OF_BROKER, Some(4)),
            (code::ADD_WRITE_PERM_OF_BROKER, Some(6)),
            (code::DELETE_TOPIC_IN_NAMESRV, None),
            (code::REGISTER_BROKER, Some(6)),
            (code::UNREGISTER_BROKER, None),
        ] {
            call(&service, "127.0.0.1:1", request);
            let route = service.server.find_route("t");
            assert_eq!(route.map(|route| route.brokers[0].perm), perm, "{request}");
        }
        let code_of = |code| call(&service, "127.0.0.1:1", code).code;
        assert_eq!(code_of(code::GET_ROUTEINFO_BY_TOPIC), 17);
        assert_eq!(code_of(code::GET_ALL_TOPIC_LIST_FROM_NAMESERVER), 0);
        assert_eq!(code_of(code::GET_KV_CONFIG), 3);
    }
}
