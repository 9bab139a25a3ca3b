//! Checks that a group address leads to a data node of the expected group.

use quorumlog_protocol::codes::response::{NO_PERMISSION, REQUEST_CODE_NOT_SUPPORTED};

use super::reports::{NodeReport, Probe};
use super::requests::node_report;
use crate::{ClientError, Connector};

/// The identity of one generation of a broker group.
#[derive(Clone, Copy, Debug)]
pub struct Expected<'a> {
    /// The `brokerName`.
    pub broker_name: &'a str,
    /// The name of the Raft group.
    pub group: &'a str,
    /// The id of the log, if it is known.
    pub log_id: Option<u64>,
}

impl Expected<'_> {
    fn classify(self, responder: NodeReport) -> Probe {
        // Machines that start with empty disks form a group with the same names.
        let logs = self.log_id.zip(responder.log_id);
        let is_member = responder.group == self.group
            && logs.is_none_or(|(ours, theirs)| ours == theirs)
            && responder
                .broker_name
                .is_none_or(|name| name == self.broker_name);
        if is_member && responder.witness.is_none() && !responder.is_remote {
            Probe::ServedBy(responder.name)
        } else if responder.name.is_empty() {
            // RocketMQ returns its runtime info, which has none of the fields.
            Probe::Misdirected("RocketMQ".into())
        } else {
            Probe::Misdirected(responder.address)
        }
    }
}

/// Sends one request to `address` over a new connection.
pub async fn probe(connector: &Connector, address: &str, expected: Expected<'_>) -> Probe {
    match connector.ask(address, &node_report()).await {
        Ok(responder) => expected.classify(responder),
        // Every broker supports the request, so this is another server, such as a name server.
        Err(ClientError::Code {
            code: REQUEST_CODE_NOT_SUPPORTED,
            ..
        }) => Probe::Misdirected(address.into()),
        // No member denies a node, because authentication needs the cluster secret.
        Err(error @ ClientError::Code { code, .. }) if code != NO_PERMISSION => {
            Probe::Refused(error.to_string())
        }
        Err(error) => Probe::Failed(error.to_string()),
    }
}
