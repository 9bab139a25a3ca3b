//! A minimal TCP load balancer, which stands in for HAProxy as the group address of a temporary
//! group. It has no health checks, so it handles a killed node but not a paused node.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A load balancer. Dropping it closes its connections.
pub struct Balancer {
    /// The address that clients connect to.
    pub address: SocketAddr,
    nodes: watch::Sender<Vec<SocketAddr>>,
    _task: JoinSet<()>,
}

impl Balancer {
    /// Listens on a free port of `ip`, without nodes.
    ///
    /// # Errors
    ///
    /// Fails if no port is free.
    pub async fn start(ip: Ipv4Addr) -> std::io::Result<Balancer> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let address = listener.local_addr()?;
        let (nodes, current) = watch::channel(Vec::new());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(forward(client, current.borrow().clone()));
            }
        });
        Ok(Balancer {
            address,
            nodes,
            _task: task,
        })
    }

    /// Forwards each new connection to the first of `nodes` that accepts it.
    pub fn set_nodes(&self, nodes: Vec<SocketAddr>) {
        self.nodes.send_replace(nodes);
    }
}

async fn forward(mut client: TcpStream, nodes: Vec<SocketAddr>) -> std::io::Result<()> {
    for node in nodes {
        if let Ok(mut server) = TcpStream::connect(node).await {
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            return copy_bidirectional(&mut client, &mut server).await.map(drop);
        }
    }
    Ok(())
}
