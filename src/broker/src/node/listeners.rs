//! The client ports and the HTTP port of a node.
//!
//! Client ports are bound before the log is opened, but listen only once the node can respond.
//! Until then a connect is refused, so a client moves on to another node without a timeout.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorumlog_api::Listener;
use quorumlog_client::tls::Acceptor;
use quorumlog_config::Config;
use quorumlog_runtime::env::Ports;
use quorumlog_runtime::tasks::Tasks;
use tokio::sync::watch;

use super::error::StartError;
use crate::handlers::Node;
use crate::handlers::status::witness::Witness;
use crate::routing::router::Router;
use crate::server::gateway::Gateway;
use crate::server::grpc;
use crate::server::listener::{self, BoundPort, ListenError};
use crate::server::web::{self, Site};

/// Returns the client ports that a node needs, each with its configuration key.
pub fn client_ports(config: &Config) -> Vec<(&'static str, u16, Listener)> {
    let mut ports = vec![("listenPort", config.listen_port, Listener::Broker)];
    if config.is_witness {
        return ports;
    }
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
) -> Result<BoundPort, ListenError> {
    listener::bind(ports, SocketAddr::new(config.bind_address, port), key)
}

/// Listens on the gRPC port. Only listening shows whether the port is free, and the node must know
/// that before it announces its addresses.
fn open_grpc(
    ports: &dyn Ports,
    config: &mut Config,
    tasks: &Tasks,
) -> Result<Option<grpc::Port>, StartError> {
    if config.grpc.port == 0 || config.is_witness {
        return Ok(None);
    }
    match bind(ports, config, config.grpc.port, "grpcServerPort").and_then(BoundPort::listen) {
        Ok(socket) => Ok(Some(grpc::Port::new(socket, tasks))),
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
    tls: Arc<Acceptor>,
}

impl BoundPorts {
    /// Binds the client ports and opens the HTTP port. Removes the default gRPC port from `config`
    /// if the port is taken.
    pub(super) async fn bind(
        ports: &dyn Ports,
        config: &mut Config,
        tasks: &Tasks,
    ) -> Result<BoundPorts, StartError> {
        let tls = Arc::new(Acceptor::new(&config.security)?);
        let mut clients = Vec::new();
        for (key, port, kind) in client_ports(config) {
            let bound = bind(ports, config, port, key)?;
            clients.push((bound, kind));
        }
        let site = match &config.web {
            Some(keys) => web::open(keys, &tls, tasks).await?,
            None => None,
        };
        let grpc = open_grpc(ports, config, tasks)?;
        Ok(BoundPorts {
            clients,
            site,
            grpc,
            tls,
        })
    }

    /// Like [`BoundPorts::serve`], for a witness.
    pub(super) fn serve_witness(
        mut self,
        witness: &Arc<Witness>,
        tasks: &Tasks,
    ) -> Result<(), StartError> {
        let tls = self.tls.clone();
        tasks.spawn("TLS reload", async { match tls.reload().await {} });
        if let Some(site) = self.site {
            site.attach_witness(witness);
        }
        let (port, _) = self.clients.pop().expect("a witness has one client port");
        let socket = port.listen()?;
        let loaded = witness.loaded.subscribe();
        let gateway = Gateway::of_node(
            loaded,
            witness.group.clone(),
            witness.limits.clone(),
            self.tls,
        );
        let port = crate::server::witness::serve(socket, witness.clone(), gateway, tasks.handle());
        tasks.spawn("remoting port", port);
        Ok(())
    }

    /// Starts to listen, and adds the accept loops to `tasks`. Each loop holds a receiver of `open`
    /// until its last connection has closed.
    ///
    /// Fails if another process that had bound the same port started to listen first.
    pub(super) fn serve(
        self,
        router: &Arc<Router<Node>>,
        tasks: &Tasks,
        open: &watch::Sender<()>,
    ) -> Result<(), StartError> {
        let tls = self.tls.clone();
        tasks.spawn("TLS reload", async { match tls.reload().await {} });
        router.node.status.watch_certificate(&self.tls);
        if let Some(site) = self.site {
            site.attach(&router.node);
        }
        let (node, limits) = (&router.node, router.node.routing.limits.clone());
        let group = node.routing.group.clone();
        let gateway = Arc::new(Gateway::of_node(
            node.loaded.subscribe(),
            group,
            limits,
            self.tls,
        ));
        let supervise = |name, port: BoxFuture<'static, ()>| {
            let (open, node) = (open.subscribe(), node.clone());
            tasks.spawn(name, async move {
                port.await;
                drop(open);
                // Only during a shutdown is the end of a port not fatal.
                if node.routing.is_stopping() {
                    std::future::pending().await
                }
            });
        };
        let serve = |socket, kind| {
            let port = listener::serve(socket, kind, router.clone(), gateway.clone());
            supervise("remoting port", Box::pin(port));
        };
        for (port, kind) in self.clients {
            serve(port.listen()?, kind);
        }
        if let Some(port) = self.grpc {
            let port = port.serve(router.clone(), gateway.clone());
            supervise("gRPC port", Box::pin(port));
        }
        // RocketMQ's VIP channel is the port two below a broker port. Few clients use it, so the
        // node runs without it if that port is taken.
        let (config, ports) = (&node.config, &*node.routing.group.env().ports);
        for (key, port, kind) in client_ports(config) {
            let wanted = config.vip_channel && kind != Listener::NameServer;
            let Some(port) = port.checked_sub(2).filter(|_| wanted) else {
                continue;
            };
            match bind(ports, config, port, key).and_then(BoundPort::listen) {
                Ok(socket) => serve(socket, kind),
                Err(why) => tracing::warn!(
                    "the VIP channel ({key} - 2) is unavailable: {why}, or set \
                     vipChannelEnabled=false"
                ),
            }
        }
        Ok(())
    }
}
