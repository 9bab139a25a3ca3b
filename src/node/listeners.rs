//! The client ports and the HTTP port of a node.
//!
//! Client ports are bound before the log is opened, but listen only once the node can respond.
//! Until then a connect is refused, so a client moves on to another node without a timeout.

use std::net::SocketAddr;
use std::sync::Arc;

use quorumlog_raft::env::Ports;
use tokio::task::JoinSet;

use super::error::StartError;
use crate::api::Listener;
use crate::broker::Node;
use crate::cluster::router::Router;
use crate::config::Config;
use crate::server::gateway::Gateway;
use crate::server::grpc;
use crate::server::listener::{self, BoundPort};
use crate::server::web::{self, Site};
use crate::tls::Acceptor;

/// Returns the client ports that a node needs, each with its configuration key.
pub fn client_ports(config: &Config) -> Vec<(&'static str, u16, Listener)> {
    let mut ports = vec![("listenPort", config.listen_port, Listener::Broker)];
    if config.write_fronts {
        ports.push(("writeFrontPort", config.front_port, Listener::WriteFront));
    }
    if config.namesrv_port != 0 {
        let port = config.namesrv_port;
        ports.push(("namesrvListenPort", port, Listener::NameServer));
    }
    ports
}

fn bind(
    ports: &dyn Ports,
    config: &Config,
    port: u16,
    key: &'static str,
) -> Result<BoundPort, String> {
    listener::bind(ports, SocketAddr::new(config.bind_address, port), key)
}

/// Listens on the gRPC port. Only listening shows whether the port is free, and the node must know
/// that before it announces its addresses.
fn open_grpc(ports: &dyn Ports, config: &mut Config) -> Result<Option<grpc::Port>, StartError> {
    if config.grpc.port == 0 {
        return Ok(None);
    }
    match bind(ports, config, config.grpc.port, "grpcServerPort").and_then(BoundPort::listen) {
        Ok(socket) => Ok(Some(grpc::Port::new(socket))),
        Err(why) if config.grpc.is_required => Err(StartError::Listen(why)),
        Err(why) => {
            tracing::warn!("this node serves no gRPC clients: {why}, or set it to 0");
            config.grpc.port = 0;
            Ok(None)
        }
    }
}

/// The ports of a node that is still starting.
pub(super) struct BoundPorts {
    clients: Vec<(BoundPort, Listener)>,
    /// The HTTP port, which already reports that the node is starting.
    site: Option<Arc<Site>>,
    grpc: Option<grpc::Port>,
    pub tls: Arc<Acceptor>,
}

impl BoundPorts {
    /// Binds the client ports and opens the HTTP port. Removes the default gRPC port from `config`
    /// if the port is taken.
    pub(super) async fn bind(
        ports: &dyn Ports,
        config: &mut Config,
    ) -> Result<BoundPorts, StartError> {
        let tls = Arc::new(Acceptor::new(&config.security)?);
        let mut clients = Vec::new();
        for (key, port, kind) in client_ports(config) {
            let bound = bind(ports, config, port, key).map_err(StartError::Listen)?;
            clients.push((bound, kind));
        }
        let site = match &config.web {
            Some(keys) => web::open(keys, &tls).await.map_err(StartError::Listen)?,
            None => None,
        };
        let grpc = open_grpc(ports, config)?;
        Ok(BoundPorts {
            clients,
            site,
            grpc,
            tls,
        })
    }

    /// Starts to listen, and adds the accept loops to `loops`.
    ///
    /// Fails if another process that had bound the same port started to listen first.
    pub(super) fn serve(
        self,
        router: &Arc<Router<Node>>,
        loops: &mut JoinSet<()>,
    ) -> Result<(), StartError> {
        if let Some(site) = self.site {
            site.attach(&router.node);
        }
        let (node, limits) = (&router.node, router.node.cluster.limits.clone());
        let gateway = Gateway::new(node.config.access.clone(), limits, self.tls);
        let gateway = Arc::new(gateway.with_login(node.config.security.auth.authenticates));
        let serve = |socket, kind| listener::serve(socket, kind, router.clone(), gateway.clone());
        for (port, kind) in self.clients {
            let socket = port.listen().map_err(StartError::Listen)?;
            loops.spawn(serve(socket, kind));
        }
        if let Some(port) = self.grpc {
            loops.spawn(port.serve(router.clone(), gateway.clone()));
        }
        // RocketMQ's VIP channel is the port two below a broker port. Few clients use it, so the
        // node runs without it if that port is taken.
        let (config, ports) = (&node.config, &*node.cluster.group.env().ports);
        for (key, port, kind) in client_ports(config) {
            let wanted = config.vip_channel && kind != Listener::NameServer;
            let Some(port) = port.checked_sub(2).filter(|_| wanted) else {
                continue;
            };
            match bind(ports, config, port, key).and_then(BoundPort::listen) {
                Ok(socket) => drop(loops.spawn(serve(socket, kind))),
                Err(why) => tracing::warn!(
                    "the VIP channel ({key} - 2) is unavailable: {why}, or set \
                     vipChannelEnabled=false"
                ),
            }
        }
        Ok(())
    }
}
