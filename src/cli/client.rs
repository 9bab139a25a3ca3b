//! Questions of the commands to brokers and name servers, one at a time.

use std::time::Duration;

use super::CliError;
use quorumlog::broker::status::health::GroupReport;
use quorumlog::broker::status::report;
use quorumlog::client::{ClientError, Connection, Connector, Request, split_addresses};
use quorumlog::protocol::codes::request as code;
use quorumlog::protocol::names::FRONT;

/// Where `quorumlog cluster` has its name servers.
const NAMESRV: &str = "127.0.0.1:9876;127.0.0.1:9877;127.0.0.1:9878";

/// As RocketMQ's tools find them, else those of the quick start.
pub(super) fn known_name_servers() -> String {
    let set = std::env::var("NAMESRV_ADDR")
        .ok()
        .filter(|list| !list.is_empty());
    set.unwrap_or_else(|| NAMESRV.to_string())
}

/// Which group is asked.
#[derive(clap::Args, Debug)]
#[group(multiple = false)]
pub(super) struct Place {
    /// Name servers of the nodes, tried in turn; NAMESRV_ADDR sets the default
    #[arg(long, value_name = "HOST:PORT[;HOST:PORT]", default_value_t = known_name_servers())]
    pub namesrv: String,
    /// Client ports of the nodes, in place of name servers
    #[arg(long, value_name = "HOST:PORT,HOST:PORT", value_delimiter = ',')]
    pub broker: Vec<String>,
}

impl Place {
    /// At least one address.
    pub fn addresses(&self, timeout: Duration) -> Result<Vec<String>, CliError> {
        Ok(self.groups(timeout)?.concat())
    }

    /// The leader first.
    pub fn nodes_of_one_group(&self, timeout: Duration) -> Result<Vec<String>, CliError> {
        match &self.groups(timeout)?[..] {
            [nodes] => Ok(nodes.clone()),
            several => {
                let choices =
                    Vec::from_iter(several.iter().map(|nodes| nodes.join(","))).join(" or ");
                Err(CliError::new(format!(
                    "the name server knows several groups of brokers: choose with --broker {choices}"
                )))
            }
        }
    }

    /// The addresses under each broker name but the write fronts, from the first name server that knows any.
    fn groups(&self, timeout: Duration) -> Result<Vec<Vec<String>>, CliError> {
        if !self.broker.is_empty() {
            return Ok(vec![self.broker.clone()]);
        }
        let mut why = "none is named".to_string();
        for server in split_addresses(&self.namesrv) {
            match ask(server, timeout, async |server| server.cluster_info().await) {
                Ok(cluster) => {
                    let brokers = cluster
                        .broker_addr_table
                        .into_values()
                        .filter(|broker| !broker.broker_name.contains(FRONT));
                    let groups: Vec<_> = brokers
                        .map(|broker| broker.broker_addrs.into_values().collect())
                        .collect();
                    if !groups.is_empty() {
                        return Ok(groups);
                    }
                    why = format!("{server} knows none yet");
                }
                Err(error) => why = error.source.to_string(),
            }
        }
        Err(CliError::new(format!(
            "no name server of {} names a node ({why}). Start `quorumlog cluster`, or name yours with --namesrv or --broker",
            self.namesrv
        )))
    }
}

/// Why a question has no usable answer.
#[derive(Debug, thiserror::Error)]
#[error("{servers}: {source}")]
pub(super) struct AskError {
    pub servers: String,
    pub source: ClientError,
}

impl AskError {
    /// The server's code, if it answered.
    pub fn code(&self) -> Option<i32> {
        self.source.code()
    }
}

/// Asks the servers of a list as clients have it (`a:9876;b:9876`) in turn, until one answers.
pub(super) fn ask<T>(
    servers: &str,
    timeout: Duration,
    question: impl AsyncFn(&Connection) -> Result<T, ClientError>,
) -> Result<T, AskError> {
    let failed = |source| AskError {
        servers: servers.to_owned(),
        source,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| failed(ClientError::Closed(error.to_string())))?;
    let connector = Connector::tcp(timeout);
    let result = runtime.block_on(connector.first_response(split_addresses(servers), question));
    // Do not wait for a DNS lookup that has timed out.
    runtime.shutdown_background();
    result.map_err(failed)
}

/// The group as a node sees it.
pub(super) fn group_report(address: &str, timeout: Duration) -> Result<GroupReport, AskError> {
    ask(address, timeout, async |node| {
        let request = Request::new(code::GET_BROKER_RUNTIME_INFO).with(report::FIELD, "group");
        node.call(&request).await?.json()
    })
}
