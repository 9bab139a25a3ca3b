//! Link faults: bandwidth limits, duplicated packets and connection resets.

use super::netns::Network;
use super::switch::End;
use crate::cluster::ClusterError;

impl Network {
    /// Limits the bandwidth to and from node `at`. `rate` uses the syntax of `tc`, such as `1mbit`.
    ///
    /// # Errors
    ///
    /// Fails if `tc` fails.
    pub fn limit(&self, at: usize, rate: &str) -> Result<(), ClusterError> {
        let shape = |device: &str| {
            format!("qdisc replace dev {device} root tbf rate {rate} burst 16kb latency 200ms")
        };
        let into = shape(&End::Node(at).port());
        self.switch.tool("tc", &into).run()?;
        self.nodes[at].tool("tc", &shape("eth0")).run()
    }

    /// Duplicates every packet from node `from` to node `to`.
    ///
    /// # Errors
    ///
    /// Fails if `tc` fails.
    pub fn duplicate(&self, from: usize, to: usize) -> Result<(), ClusterError> {
        let (port, other) = (End::Node(from).port(), End::Node(to).port());
        let ingress = format!("qdisc add dev {port} ingress");
        // The qdisc already exists if an earlier call named another destination.
        let _there = self.switch.tool("tc", &ingress).run();
        let address = Network::address(to);
        let filter = format!("filter add dev {port} parent ffff: protocol ip u32");
        let matching = format!("match ip dst {address}/32 action mirred egress mirror dev {other}");
        self.switch.tool("tc", &filter).words(&matching).run()
    }

    /// Removes all partitions, bandwidth limits and packet duplication.
    ///
    /// # Errors
    ///
    /// Fails if the partition rules cannot be removed.
    pub fn heal(&self) -> Result<(), ClusterError> {
        for (at, node) in self.nodes.iter().enumerate() {
            let port = End::Node(at).port();
            // Each command fails harmlessly if there is nothing to remove.
            let _none = node.tool("tc", "qdisc del dev eth0 root").run();
            for kind in ["root", "ingress"] {
                let end = format!("qdisc del dev {port} {kind}");
                let _none = self.switch.tool("tc", &end).run();
            }
        }
        self.remove_cuts()
    }

    /// Resets every connection of node `at` from or to `port`, and returns their number.
    ///
    /// # Errors
    ///
    /// Fails if `ss` fails.
    pub fn reset_connections(&self, at: usize, port: u16) -> Result<usize, ClusterError> {
        let kill = self.nodes[at].tool("ss", "-H -n -K state established");
        let of_port = format!("( sport = :{port} or dport = :{port} )");
        Ok(kill.arg(of_port).output()?.lines().count())
    }

    /// Sets `tcp_retries2` on all nodes: the number of retransmissions before the kernel drops a
    /// connection. The default of 15 takes many minutes.
    ///
    /// # Errors
    ///
    /// Fails if the sysctl cannot be written.
    pub fn set_tcp_retries(&self, retries: u32) -> Result<(), ClusterError> {
        for node in &self.nodes {
            node.set("ipv4/tcp_retries2", &retries.to_string())?;
        }
        Ok(())
    }
}
