//! The network in which a group runs: loopback, which needs no privileges, or network namespaces,
//! which allow network faults.
//!
//! A socket belongs to the namespace of the thread that opens it. With namespaces, the clients
//! therefore run on a runtime whose threads have all entered the clients' namespace
//! ([`Site::block_on`]). This avoids restarting the program inside the namespace.

use std::net::{IpAddr, Ipv4Addr};

use super::netns::{Namespace, Network};
use super::ports;
use crate::cluster::ClusterError;

/// The kind of network in which a group runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// 127.0.0.1, with free ports for each node.
    Loopback,
    /// One network namespace per node, connected by a bridge. Requires root.
    Namespaces,
}

/// The addresses, ports and namespaces of one group.
pub struct Site {
    network: Option<Network>,
    /// First port of each node.
    ports: Vec<u16>,
}

/// First port of a node in its own namespace.
const FIRST_PORT: u16 = 10_911;
/// Number of worker threads of the clients' runtime.
const CLIENT_THREADS: usize = 2;

impl Site {
    /// Allocates the ports or namespaces for `nodes` nodes.
    ///
    /// # Errors
    ///
    /// Fails if no ports are free or the namespaces cannot be created.
    pub fn create(placement: Placement, nodes: usize) -> Result<Site, ClusterError> {
        match placement {
            Placement::Loopback => Ok(Site {
                network: None,
                ports: (0..nodes)
                    .map(|_| ports::block())
                    .collect::<Result<_, _>>()?,
            }),
            Placement::Namespaces => Ok(Site {
                network: Some(Network::create(nodes)?),
                ports: vec![FIRST_PORT; nodes],
            }),
        }
    }

    /// Returns the kind of network.
    pub fn placement(&self) -> Placement {
        match self.network {
            None => Placement::Loopback,
            Some(_) => Placement::Namespaces,
        }
    }

    /// Returns the number of nodes.
    pub fn nodes(&self) -> usize {
        self.ports.len()
    }

    /// Returns the IP address of node `at`.
    pub fn address(&self, at: usize) -> IpAddr {
        match self.network {
            None => IpAddr::V4(Ipv4Addr::LOCALHOST),
            Some(_) => IpAddr::V4(Network::address(at)),
        }
    }

    /// Returns the first of the eight ports of node `at`.
    pub fn first_port(&self, at: usize) -> u16 {
        self.ports[at]
    }

    /// Returns the namespaces, or `None` on loopback.
    pub fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Runs `work` on a new runtime whose threads are in the clients' network. It must not be
    /// called from within another runtime.
    ///
    /// # Errors
    ///
    /// Fails if the namespace cannot be entered or the runtime cannot be started.
    pub fn block_on<T: Send>(
        &self,
        work: impl AsyncFnOnce() -> T + Send,
    ) -> Result<T, ClusterError> {
        let Some(network) = &self.network else {
            return Ok(runtime(None)?.block_on(work()));
        };
        let clients = &network.clients;
        clients.run(|| Ok(runtime(Some(clients))?.block_on(work())))
    }

    /// Runs `work`, which starts a process, in the namespace of node `at`.
    pub(crate) fn at_node<T: Send>(
        &self,
        at: usize,
        work: impl FnOnce() -> Result<T, ClusterError> + Send,
    ) -> Result<T, ClusterError> {
        match &self.network {
            None => work(),
            Some(network) => network.nodes[at].run(work),
        }
    }
}

fn runtime(inside: Option<&Namespace>) -> Result<tokio::runtime::Runtime, ClusterError> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(CLIENT_THREADS)
        .thread_name("clients")
        .enable_all();
    if let Some(namespace) = inside {
        let handle = namespace.handle()?;
        builder.on_thread_start(move || {
            if let Err(error) = handle.enter() {
                // A client outside the namespace would measure the wrong network.
                panic!("a client thread cannot enter its namespace: {error}");
            }
        });
    }
    builder
        .build()
        .map_err(ClusterError::io("the clients' runtime cannot be started"))
}
