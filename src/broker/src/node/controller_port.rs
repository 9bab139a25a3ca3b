//! Answers `mqadmin` on the peer port in controller mode.
//!
//! RocketMQ's documentation sends controller commands to an address from `controllerAddr`, which is
//! the peer port here. Each command first asks for the controller's metadata, and then continues at
//! the leader's address from the response. That first request is the only one served on this port.
//! With a cluster secret, the port responds to no client.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock, Weak};

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use quorumlog_api::{Listener, Principal};
use quorumlog_config::Config;
use quorumlog_protocol::codes::request::CONTROLLER_GET_METADATA_INFO;
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_runtime::env::{Env, Net, PeerListener, PeerStream, SERVED_ELSEWHERE, Trust};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::oneshot;

use crate::handlers::Node;
use crate::handlers::status::witness::Witness;
use crate::routing::router::Router;
use crate::server::gateway::check_address;
use crate::server::remoting::{Arrival, FrameOrigin, dispatch};
use crate::server::witness::describe_controller;

/// The maximum size of the request in bytes. It has no fields, and arrives in one packet.
const REQUEST_BYTES_MAX: usize = 1024;

type Stream = Box<dyn PeerStream>;

/// A network whose accepted connections may come from `mqadmin`.
pub(super) struct ControllerPort {
    net: Arc<dyn Net>,
    /// The router, once the node has started.
    pub router: OnceLock<Weak<Router<Node>>>,
    /// Set instead of the router on a witness.
    pub witness: OnceLock<Weak<Witness>>,
}

impl ControllerPort {
    /// Wraps the network of `env`, if the peer port of this node responds to clients.
    pub fn install(config: &Config, env: &mut Env) -> Option<Arc<ControllerPort>> {
        (config.controllers.is_some() && config.security.secret.is_none()).then(|| {
            let port = Arc::new(ControllerPort {
                net: env.net.clone(),
                router: OnceLock::new(),
                witness: OnceLock::new(),
            });
            env.net = port.clone();
            port
        })
    }

    /// Returns the reply to `request`, or `None` unless the node is running and serves `from`.
    async fn reply(&self, request: Frame, from: IpAddr) -> Option<Reply> {
        if let Some(witness) = self.witness.get().and_then(Weak::upgrade) {
            let config = witness.loaded.borrow().clone();
            check_address(&config.access, Some(&witness.group), from)
                .await
                .ok()?;
            return Some(describe_controller(&witness, request).await);
        }
        let router = self.router.get().and_then(Weak::upgrade)?;
        let config = router.node.loaded.borrow().clone();
        check_address(&config.access, Some(&router.node.routing.group), from)
            .await
            .ok()?;
        let unknown = IpAddr::from(Ipv4Addr::UNSPECIFIED);
        let origin = FrameOrigin {
            principal: Principal::Anonymous(unknown),
            is_peer: false,
            address: (unknown, 0).into(),
            listener: Listener::Broker,
            channel: None,
        };
        let (sender, reply) = oneshot::channel();
        dispatch(&router, origin, request, Arrival::now(), |reply| {
            drop(sender.send(reply))
        });
        reply.await.ok()
    }

    async fn respond(
        &self,
        stream: &mut (impl AsyncWriteExt + Unpin),
        request: Frame,
        from: IpAddr,
    ) -> io::Result<()> {
        let Some(reply) = self.reply(request, from).await else {
            return Ok(());
        };
        let mut bytes = BytesMut::new();
        reply.encode_head(&mut bytes);
        bytes.extend_from_slice(&reply.body);
        stream.write_all(&bytes).await
    }
}

impl Net for ControllerPort {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        self.net.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.net.connect(address)
    }

    fn connect_from<'a>(
        &'a self,
        own: &'a str,
        address: &'a str,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        self.net.connect_from(own, address)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
        self.net.resolve(address)
    }

    fn avoid_last(&self, address: &str) {
        self.net.avoid_last(address);
    }

    fn is_local(&self, ip: IpAddr) -> bool {
        self.net.is_local(ip)
    }

    fn authenticate(
        &self,
        stream: Stream,
        from: IpAddr,
    ) -> BoxFuture<'_, io::Result<(Stream, Trust)>> {
        Box::pin(async move {
            let mut stream = BufReader::with_capacity(REQUEST_BYTES_MAX, stream);
            match Frame::decode(&mut BytesMut::from(stream.fill_buf().await?)) {
                Ok(Some(request)) if request.header.code == CONTROLLER_GET_METADATA_INFO => {
                    self.respond(&mut stream, request, from).await?;
                    Err(SERVED_ELSEWHERE.into())
                }
                _ => self.net.authenticate(Box::new(stream), from).await,
            }
        })
    }
}
