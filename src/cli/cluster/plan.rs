//! Ports, directories and configuration files of a local cluster.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use quorumlog_chaos::workload;

use crate::cli::CliError;

/// The default client port of the first node, as in RocketMQ's DLedger quick start.
pub(super) const BASE_PORT: u16 = 30911;
/// The difference between the client ports of consecutive nodes.
const STEP: u32 = 10;
/// The distance from the base port to the first peer port (by default 40911, 40912, 40913).
const PEER_DISTANCE: u32 = 10_000;
/// The first name server port when the base port is the default.
const NAMESRV_PORT: u32 = 9876;
/// The first gRPC port when the base port is the default.
const GRPC_PORT: u32 = 8081;
/// The distance from the client port to the gRPC port with any other base port.
const GRPC_DISTANCE: u32 = 2;
/// The distance from any other base port to the first name server port.
const NAMESRV_DISTANCE: u32 = 20_000;
/// The number of groups whose nodes are name servers. Every node keeps two connections to every
/// name server, so more name servers would slow down the start of a large cluster.
const NAMESRV_GROUPS: u32 = 2;

/// The name, ports and directory of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Node {
    /// The node's `brokerName`: `RaftNode00`, `RaftNode01`, etc.
    pub group: String,
    /// The node's `dLegerSelfId`: `n0`, `n1`, etc.
    pub name: String,
    pub client_port: u16,
    pub peer_port: u16,
    /// The port of the built-in name server, or 0 if it is disabled.
    pub namesrv_port: u16,
    pub grpc_port: u16,
    pub dir: PathBuf,
}

impl Node {
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// Converts the node to the type that the workloads of `quorumlog_chaos` use.
    pub fn server(&self) -> workload::Node {
        workload::Node {
            name: self.name.clone(),
            address: (Ipv4Addr::LOCALHOST, self.client_port).into(),
        }
    }

    /// Returns the address of the node's name server, if the node has one.
    pub fn namesrv(&self) -> Option<String> {
        (self.namesrv_port != 0).then(|| format!("127.0.0.1:{}", self.namesrv_port))
    }

    /// Moves the gRPC port next to the client port if it is taken. Many other programs use 8081.
    pub fn avoid_taken_grpc_port(&mut self) {
        if std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, self.grpc_port)).is_err() {
            self.grpc_port = self.client_port + GRPC_DISTANCE as u16;
        }
    }

    pub fn config_file(&self) -> PathBuf {
        self.dir.join("broker.conf")
    }

    pub fn log_file(&self) -> PathBuf {
        self.dir.join("broker.log")
    }

    /// Returns the ports that the node listens on, each with its configuration key.
    pub fn ports(&self) -> Vec<(&'static str, u16)> {
        let ports = [
            ("listenPort", self.client_port),
            ("writeFrontPort", self.client_port + 1),
            ("namesrvListenPort", self.namesrv_port),
            ("dLegerPeers", self.peer_port),
            ("grpcServerPort", self.grpc_port),
        ];
        ports.into_iter().filter(|(_, port)| *port != 0).collect()
    }
}

/// Assigns ports and directories under `dir` to `groups` groups of `count` nodes. Fails if a port
/// exceeds 65535.
///
/// The nodes are numbered across the groups. The files of the first group are directly in `dir`, so
/// a later start with more groups finds its data.
///
/// With base port P, node n uses client port P + 10n and peer port P + 10000 + n. Its name server
/// port is 9876 + n for the default base port, P + 20000 + n if P is below 21024, and P - 20000 + n
/// otherwise. Its gRPC port is 8081 + n for the default base port, and P + 10n + 2 otherwise.
pub(super) fn plan(groups: u16, count: u16, base: u16, dir: &Path) -> Result<Vec<Node>, CliError> {
    let wide = u32::from(base);
    let namesrv = match base {
        BASE_PORT => NAMESRV_PORT,
        _ if wide >= NAMESRV_DISTANCE + 1024 => wide - NAMESRV_DISTANCE,
        _ => wide + NAMESRV_DISTANCE,
    };
    let port = |number: u32| {
        u16::try_from(number).map_err(|_| {
            CliError::new(format!(
                "--base-port {base} requires port {number}, which exceeds 65535 (peer ports are \
                 {PEER_DISTANCE} above the base port). Choose a base port below 55000"
            ))
        })
    };
    let count = u32::from(count);
    (0..u32::from(groups) * count)
        .map(|n| {
            let (group, name) = (
                format!("RaftNode{:02}", n / count),
                format!("n{}", n % count),
            );
            let folder = if n < count {
                name.clone()
            } else {
                format!("{group}-{name}")
            };
            let namesrv_port = if n / count < NAMESRV_GROUPS {
                port(namesrv + n)?
            } else {
                0
            };
            Ok(Node {
                group,
                name,
                client_port: port(wide + STEP * n)?,
                peer_port: port(wide + PEER_DISTANCE + n)?,
                namesrv_port,
                grpc_port: port(match base {
                    BASE_PORT => GRPC_PORT + n,
                    _ => wide + STEP * n + GRPC_DISTANCE,
                })?,
                dir: dir.join(folder),
            })
        })
        .collect()
}

/// Returns the contents of the configuration file of `node`.
pub(super) fn config_text(node: &Node, nodes: &[Node]) -> String {
    let group = &node.group;
    let peers: Vec<String> = nodes
        .iter()
        .filter(|n| n.group == *group)
        .map(|n| format!("{}-127.0.0.1:{}", n.name, n.peer_port))
        .collect();
    // With several groups, each node registers with all built-in name servers.
    let registration = if peers.len() < nodes.len() {
        format!("namesrvAddr={}\n", name_servers(nodes).join(";"))
    } else {
        String::new()
    };
    format!(
        "# Written by `quorumlog cluster`.\n\
         brokerClusterName=RaftCluster\n\
         brokerName={group}\n\
         brokerIP1=127.0.0.1\n\
         bindAddress=127.0.0.1\n\
         listenPort={}\n\
         namesrvListenPort={}\n\
         grpcServerPort={}\n\
         {registration}\
         storePathRootDir={}\n\
         enableDLegerCommitLog=true\n\
         dLegerGroup={group}\n\
         dLegerPeers={}\n\
         dLegerSelfId={}\n\
         slaveReadEnable=true\n\
         # The disk is shared with other programs, so only diskReserveBytes limits its use.\n\
         cleanFileForciblyEnable=false\n\
         diskSpaceWarningLevelRatio=100\n",
        node.client_port,
        node.namesrv_port,
        node.grpc_port,
        escaped(&node.dir.join("store")),
        peers.join(";"),
        node.name,
    )
}

/// Returns the addresses of the nodes' built-in name servers.
pub(super) fn name_servers(nodes: &[Node]) -> Vec<String> {
    nodes.iter().filter_map(Node::namesrv).collect()
}

/// Escapes a path for use as a value in a Java properties file.
fn escaped(path: &Path) -> String {
    path.display().to_string().replace('\\', "\\\\")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorumlog::config::Config;

    fn ports(nodes: &[Node]) -> Vec<(u16, u16, u16)> {
        nodes
            .iter()
            .map(|n| (n.client_port, n.peer_port, n.namesrv_port))
            .collect()
    }

    #[test]
    fn the_default_ports_match_the_rocketmq_quick_start() {
        let nodes = plan(1, 3, BASE_PORT, Path::new("/d")).unwrap();
        assert_eq!(
            ports(&nodes),
            [
                (30911, 40911, 9876),
                (30921, 40912, 9877),
                (30931, 40913, 9878)
            ]
        );
        assert_eq!(nodes[2].dir, Path::new("/d/n2"));
    }

    #[test]
    fn all_ports_are_derived_from_the_base_port() {
        let high = plan(1, 2, 31000, Path::new("/d")).unwrap();
        assert_eq!(ports(&high), [(31000, 41000, 11000), (31010, 41001, 11001)]);
        let low = plan(1, 1, 12000, Path::new("/d")).unwrap();
        assert_eq!(ports(&low), [(12000, 22000, 32000)]);
    }

    #[test]
    fn a_base_port_that_is_too_high_is_rejected() {
        let error = plan(1, 3, 60000, Path::new("/d")).unwrap_err().to_string();
        assert!(
            error.starts_with("--base-port 60000 requires port 70000"),
            "{error}"
        );
    }

    #[test]
    fn no_two_ports_of_a_cluster_are_the_same() {
        for base in [BASE_PORT, 1024, 5000, 12000, 21024, 30000, 50000] {
            let nodes = plan(16, 5, base, Path::new("/d")).unwrap();
            let mut all = Vec::from_iter(nodes.iter().flat_map(Node::ports).map(|(_, p)| p));
            let count = all.len();
            all.sort_unstable();
            all.dedup();
            assert_eq!(all.len(), count, "base port {base}");
        }
    }

    #[test]
    fn only_the_first_two_groups_are_name_servers() {
        let nodes = plan(16, 3, BASE_PORT, Path::new("/d")).unwrap();
        let config = Config::parse(&config_text(&nodes[6], &nodes), "n0").unwrap();
        assert_eq!(config.warnings, Vec::<String>::new());
        assert_eq!((config.namesrv_port, config.name_servers.len()), (0, 6));
    }

    #[test]
    fn the_written_configuration_is_read_back_without_a_warning() {
        let nodes = plan(1, 3, BASE_PORT, Path::new("/d e")).unwrap();
        let config = Config::parse(&config_text(&nodes[1], &nodes), "n1").unwrap();
        assert_eq!(config.warnings, Vec::<String>::new());
        assert_eq!((config.listen_port, config.namesrv_port), (30921, 9877));
        assert_eq!(config.group.node, 2);
        assert_eq!(config.peer_listen(), "127.0.0.1:40912");
        assert_eq!(config.dir, Path::new("/d e/n1/store"));
        assert!(config.slave_read);
    }
}
