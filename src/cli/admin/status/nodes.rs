//! The responses of the nodes of one broker group.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use quorumlog_client::ClientError;
use quorumlog_client::status::{Member, NodeReport};
use quorumlog_config::standby_broker_id;
use quorumlog_protocol::codes::response;
use quorumlog_raft::Role;

use crate::client::{CREDENTIALS_HINT, RequestError, TLS_HINT};

pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// The report of one node, or the reason why the node did not return one.
pub(super) struct NodeStatus {
    pub address: String,
    pub report: Result<NodeReport, RequestError>,
}

/// Succeeds if a node responds at `address`. The request needs neither TLS nor a login.
fn probe(address: &str) -> io::Result<()> {
    let mut connections = address
        .to_socket_addrs()?
        .flat_map(|resolved| TcpStream::connect_timeout(&resolved, TIMEOUT));
    let mut stream = connections.next().ok_or(ErrorKind::NotConnected)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /probe HTTP/1.0\r\n\r\n")?;
    stream.read_exact(&mut [0])
}

impl NodeStatus {
    /// Returns the cause and the remedy if a process runs at the address, but has returned no
    /// report. Its group may be healthy. Blocks.
    pub(super) fn rejection(&self) -> Option<String> {
        let error = self.report.as_ref().err()?;
        let advice = match &error.source {
            // A load balancer without back ends closes connections too.
            source if source.is_closed_by_server() && probe(&self.address).is_err() => return None,
            source if source.is_failed_handshake() => TLS_HINT,
            ClientError::Connect { .. } | ClientError::Timeout(_) => return None,
            ClientError::Code {
                code: response::NO_PERMISSION,
                ..
            } => CREDENTIALS_HINT,
            ClientError::Code { .. } => "Check that this is the listenPort of a node",
            ClientError::Closed(_) | ClientError::Malformed(_) => {
                "If the node needs TLS, pass --client-config. Otherwise check the address and the \
                 node's log"
            }
        };
        Some(format!("{error}. {advice}"))
    }
}

pub(super) fn reports(nodes: &[NodeStatus]) -> impl Iterator<Item = &NodeReport> {
    nodes.iter().filter_map(|node| node.report.as_ref().ok())
}

/// Returns the node's `brokerId`. A configured master has none unless it leads.
pub(super) fn broker_id(node: &NodeReport) -> Option<u64> {
    (node.broker_id != standby_broker_id(&node.address)).then_some(node.broker_id)
}

/// Returns the leader or, without a leader, the node with the highest term.
pub(super) fn best_informed(nodes: &[NodeStatus]) -> Option<(&str, &NodeReport)> {
    let answering = nodes
        .iter()
        .filter_map(|node| Some((node.address.as_str(), node.report.as_ref().ok()?)));
    answering.max_by_key(|(_, report)| (report.leads(), report.witness.is_none(), report.term))
}

/// Returns the witnesses without a report. They announce no address, so only `members` has them.
pub(super) fn missing_witnesses(members: &[Member]) -> impl Iterator<Item = &Member> {
    let witnesses = members.iter().filter(|member| member.is_witness);
    witnesses.filter(|witness| witness.report.is_none())
}

/// Returns the leader with the highest term. An isolated former leader may still report that role.
pub(super) fn leader(nodes: &[NodeStatus]) -> Option<&NodeReport> {
    quorumlog_client::status::leader_among(reports(nodes))
}

/// Returns the node's role in the terms of its replication mode.
pub(super) fn role_name(node: &NodeReport) -> &str {
    match node.role {
        _ if node.witness.is_some() => "witness",
        Role::Leader if node.master_slave => "master",
        Role::Learner | Role::Follower | Role::Candidate if node.master_slave => "slave",
        Role::Learner if node.is_remote => "remote",
        role => role.name(),
    }
}
