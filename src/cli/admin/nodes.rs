//! Requests to whichever node of one broker group can serve them.

use std::time::Duration;

use quorumlog_client::status::{GroupReport, Member};
use quorumlog_client::{Call, ClientError};
use quorumlog_config::node_id;
use quorumlog_protocol::codes::response;

use crate::CliError;
use crate::client::{ServerArgs, call_first, connector, group_report};

const TIMEOUT: Duration = Duration::from_secs(4);

/// The addresses of the group's nodes.
pub(super) struct Nodes(pub Vec<String>);

impl Nodes {
    pub fn find(servers: &ServerArgs) -> Result<Nodes, CliError> {
        servers.nodes_of_one_group(TIMEOUT).map(Nodes)
    }

    /// Returns the group's report, if possible from a node that reaches the leader.
    pub fn report(&self) -> Result<GroupReport, CliError> {
        let mut best = Err(CliError::unknown("no node responds"));
        for address in &self.0 {
            match group_report(&connector(TIMEOUT), address) {
                Ok(report) if report.leader.is_some() => return Ok(report),
                Err(error) if error.code() == Some(response::NO_PERMISSION) => {
                    return Err(CliError::of(error));
                }
                other => best = best.or(other.map_err(CliError::unknown)),
            }
        }
        best
    }

    /// Sends an idempotent request to one node after another, until a node executes or rejects it.
    pub fn change<T>(&self, call: &Call<T>) -> Result<T, CliError> {
        let mut unknown = None;
        let mut refused = None;
        let mut unreachable = None;
        let mut denied = None;
        for address in &self.0 {
            let error = match call_first(address, TIMEOUT, async |node| node.ask(call).await) {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let text = format!("{error}. Check `quorumlog status`");
            match error.code() {
                Some(response::INVALID_PARAMETER | response::CONTROLLER_ELECT_MASTER_FAILED) => {
                    return Err(CliError::of(error));
                }
                // Without `adminWhitelist`, only a node on this machine accepts the request.
                Some(response::NO_PERMISSION) => denied = Some(CliError::of(error)),
                _ if error.source.is_refusal() => refused = Some(CliError::refused(text)),
                _ if matches!(error.source, ClientError::Connect { .. }) => {
                    unreachable = Some(CliError::unknown(text));
                }
                _ => unknown = Some(CliError::unknown(text)),
            }
        }
        // A refusal is the result only if no other node may have executed the request.
        Err(unknown
            .or(refused)
            .or(unreachable)
            .or(denied)
            .unwrap_or_else(|| CliError::unknown("no node responds")))
    }
}

/// Returns the member whose id or client address is `node`.
pub(super) fn member<'a>(group: &'a GroupReport, node: &str) -> Result<&'a Member, CliError> {
    let found = group.members.iter().rfind(|member| {
        node_id(&member.name) == node_id(node) || member.address.as_deref() == Some(node)
    });
    found.ok_or_else(|| {
        let labels: Vec<_> = group.members.iter().map(|member| &*member.label).collect();
        CliError::new(format!(
            "{} has no node {node}. Name one of these by its id or address: {}",
            group.group,
            labels.join(", ")
        ))
    })
}
