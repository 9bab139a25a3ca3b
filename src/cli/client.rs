//! Questions of the commands to brokers and name servers, one at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumlog_chaos::wire::{Connection, Frame, WireError, code, first_answer, resolve};

use super::CliError;
use crate::broker::health::GroupReport;
use crate::broker::report;

/// Where `quorumlog cluster` has the first node's name server.
pub(super) const NAMESRV: &str = "127.0.0.1:9876";

/// Which group is asked.
#[derive(clap::Args, Debug)]
#[group(multiple = false)]
pub(super) struct Place {
    /// Name servers of the nodes; the first one that answers names the leader, and that one the others
    #[arg(long, value_name = "HOST:PORT[;HOST:PORT]", default_value = NAMESRV)]
    pub namesrv: String,
    /// Client ports of the nodes
    #[arg(long, value_name = "HOST:PORT,HOST:PORT", value_delimiter = ',')]
    pub broker: Vec<String>,
}

impl Place {
    /// At least one address.
    pub fn addresses(&self, timeout: Duration) -> Result<Vec<String>, CliError> {
        if !self.broker.is_empty() {
            return Ok(self.broker.clone());
        }
        let known = cluster_addresses(&self.namesrv, timeout)?;
        match known.is_empty() {
            true => Err(CliError::new(
                "the name server knows no node yet; name the nodes with --broker",
            )),
            false => Ok(known.into_iter().collect()),
        }
    }
}

/// Why a question has no usable answer.
#[derive(Debug, thiserror::Error)]
#[error("{servers}: {source}")]
pub(super) struct AskError {
    pub servers: String,
    pub source: WireError,
}

impl AskError {
    /// The server's code, if it answered.
    pub fn code(&self) -> Option<i32> {
        match self.source {
            WireError::Code { code, .. } => Some(code),
            _ => None,
        }
    }
}

/// Asks the servers of a list as clients have it (`a:9876;b:9876`) in turn, until one answers.
pub(super) fn ask<T>(
    servers: &str,
    timeout: Duration,
    question: impl AsyncFn(&Connection) -> Result<T, WireError>,
) -> Result<T, AskError> {
    let failed = |source| AskError {
        servers: servers.to_owned(),
        source,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| failed(WireError::Closed(error.to_string())))?;
    let addresses = resolve(servers).map_err(|why| failed(WireError::Closed(why)))?;
    runtime
        .block_on(first_answer(&addresses, timeout, question))
        .map_err(failed)
}

/// The group as a node sees it.
pub(super) fn group_report(address: &str, timeout: Duration) -> Result<GroupReport, AskError> {
    ask(address, timeout, async |node| {
        let reply = node
            .call(Frame::request(code::RUNTIME_INFO).with(report::FIELD, "group"))
            .await?;
        serde_json::from_slice(&reply.body).map_err(|error| WireError::Malformed(error.to_string()))
    })
}

/// Addresses of all nodes that a name server of the list knows, sorted.
pub(super) fn cluster_addresses(
    namesrv: &str,
    timeout: Duration,
) -> Result<BTreeSet<String>, CliError> {
    let cluster = ask(namesrv, timeout, async |server| server.cluster().await);
    let cluster = cluster.map_err(|error| {
        CliError::new(format!(
            "name server {error}. Check --namesrv (namesrvListenPort of a node), or name the nodes with --broker"
        ))
    })?;
    let brokers = cluster.broker_addr_table.into_values();
    Ok(brokers
        .flat_map(|broker| broker.broker_addrs.into_values())
        .collect())
}
