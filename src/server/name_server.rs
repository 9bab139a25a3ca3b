//! The listener of `quorumlog namesrv`, a name server that runs without a broker.
//!
//! The request table and the handlers are in `broker::naming`. There is no log and no leader here,
//! so every request is answered immediately instead of going through the router.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::listener::{LIMITS, serve_with, stored_address};
use super::remoting::read;
use crate::broker::naming::{NameServer, Standalone, common_endpoints, registration_endpoints};
use crate::cluster::client::Client;
use crate::cluster::endpoint::{Endpoints, Handler, Prepared};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::{Listener, ReplyTo, Request};
use crate::config::Access;
use crate::protocol::frame::{Frame, Reply};

/// Interval between checks for brokers that have stopped registering or sending heartbeats.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

struct Service {
    server: Standalone,
    endpoints: Endpoints<Standalone>,
    access: Access,
}

/// Serves name-server requests on `socket`. Returns only if the socket fails permanently.
pub async fn serve(socket: TcpListener, port: u16, access: Access) {
    let registry = Default::default();
    let service = Arc::new(Service {
        server: Standalone { port, registry },
        endpoints: Endpoints::new(&[], &[common_endpoints(), registration_endpoints()]),
        access,
    });
    let expire = async {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let server = &service.server;
            server.with_registry(|registry| registry.expire(Instant::now()));
        }
    };
    tokio::select! {
        () = serve_with(socket, service.clone(), LIMITS) => {}
        () = expire => {}
    }
}

impl Service {
    fn answer(&self, request: &Request) -> Reply {
        let endpoint = match self.endpoints.admit(request, &self.access) {
            Ok(endpoint) => endpoint,
            Err(reply) => return reply,
        };
        let reply = match endpoint.handler {
            Handler::Read(read) => read(&self.server, request).now_or_never(),
            Handler::Write(prepare, _) => match prepare(&self.server, request) {
                Ok(Prepared::Reply(reply)) => Some(Ok(*reply)),
                Ok(Prepared::Write(_)) => None,
                Err(refusal) => Some(Err(refusal)),
            },
            Handler::ReadThenWrite(..) => None,
        };
        reply
            .expect("without a local group, no handler waits or writes to a log")
            .unwrap_or_else(Refusal::of_read)
    }
}

impl read::Handler for Service {
    fn request(&self, client: &Arc<Client>, frame: Frame, arrived: Instant, reply: ReplyTo) {
        let address = stored_address(client.peer);
        let mut request = Request::new(frame, Listener::NameServer, address, arrived);
        request.client = Some(client.clone());
        reply.send(self.answer(&request).answering(request.frame.header.opaque));
    }

    fn access(&self) -> &Access {
        &self.access
    }

    fn closed(&self, client: &Arc<Client>) {
        let server = &self.server;
        server.with_registry(|registry| registry.connection_closed(client.id));
    }
}
