//! The links themselves: bandwidth, packets that come twice, connections that are reset.

use super::netns::Network;
use super::switch::End;
use crate::cluster::ClusterError;

impl Network {
    /// Limits what goes to and comes from a node. `rate` as `tc` writes it (`1mbit`).
    pub fn limit(&self, at: usize, rate: &str) -> Result<(), ClusterError> {
        let shape = |device: &str| {
            format!("qdisc replace dev {device} root tbf rate {rate} burst 16kb latency 200ms")
        };
        let into = shape(&End::Node(at).port());
        self.switch.tool("tc", &into).run()?;
        self.nodes[at].tool("tc", &shape("eth0")).run()
    }

    /// Has every packet from one node to another come twice.
    pub fn duplicate(&self, from: usize, to: usize) -> Result<(), ClusterError> {
        let (port, other) = (End::Node(from).port(), End::Node(to).port());
        let ingress = format!("qdisc add dev {port} ingress");
        // There already when another destination was given before.
        let _there = self.switch.tool("tc", &ingress).run();
        let address = Network::address(to);
        let filter = format!("filter add dev {port} parent ffff: protocol ip u32");
        let matching = format!("match ip dst {address}/32 action mirred egress mirror dev {other}");
        self.switch.tool("tc", &filter).words(&matching).run()
    }

    /// Ends all cuts, limits and duplicates.
    pub fn heal(&self) -> Result<(), ClusterError> {
        for (at, node) in self.nodes.iter().enumerate() {
            let port = End::Node(at).port();
            // Each fails where there is nothing to end.
            let _none = node.tool("tc", "qdisc del dev eth0 root").run();
            for kind in ["root", "ingress"] {
                let end = format!("qdisc del dev {port} {kind}");
                let _none = self.switch.tool("tc", &end).run();
            }
        }
        self.mend()
    }

    /// Resets every connection of a node from or to `port`, at this end. Returns how many there were.
    pub(crate) fn reset_connections(&self, at: usize, port: u16) -> Result<usize, ClusterError> {
        let kill = self.nodes[at].tool("ss", "-H -n -K state established");
        let of_port = format!("( sport = :{port} or dport = :{port} )");
        Ok(kill.arg(of_port).output()?.lines().count())
    }

    /// How often the kernels of all nodes send a packet again before they give a connection up: 15 unless set,
    /// which is many minutes.
    pub(crate) fn set_tcp_retries(&self, retries: u32) -> Result<(), ClusterError> {
        for node in &self.nodes {
            node.set("ipv4/tcp_retries2", &retries.to_string())?;
        }
        Ok(())
    }
}
