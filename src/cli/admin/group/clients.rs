//! `quorumlog clients`: lists the connected producers and consumers.

use std::collections::BTreeMap;

use quorumlog_client::admin;
use serde::Serialize;
use serde_json::Value;

use crate::CliError;
use crate::admin::broker::Broker;
use crate::admin::cluster::Common;

/// The producer group that every Java client registers for its own use.
const INNER_PRODUCER: &str = "CLIENT_INNER_PRODUCER";

#[derive(clap::Args, Debug)]
#[command(after_help = "A client is listed after its first heartbeat.")]
pub(crate) struct ClientsArgs {
    /// List only the members of this consumer group or producer group
    #[arg(short, long)]
    group: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl ClientsArgs {
    pub fn run(&self) -> Result<(), CliError> {
        self.common.run(|cluster| {
            let mut rows = Vec::new();
            for (broker, clients) in cluster.ask(|broker| self.connected_to(broker))? {
                rows.extend(clients.into_iter().map(|row| cluster.row(broker, row)));
            }
            let columns = ["broker", "role", "group", "client", "address", "language"];
            let text = cluster.table(&columns, &rows, "no clients on the reachable nodes");
            cluster.print(&rows, &text)
        })
    }

    fn connected_to(&self, broker: &Broker) -> Result<Vec<ClientRow>, CliError> {
        let is_selected = |group: &String| match &self.group {
            Some(only) => group == only,
            None => group != INNER_PRODUCER,
        };
        let mut rows = Vec::new();
        for group in broker.groups()?.into_iter().filter(is_selected) {
            let body = broker.consumer_connections(&group)?;
            let clients = body["connectionSet"].as_array().into_iter().flatten();
            rows.extend(clients.map(|client| row("consumer", &group, client, "clientAddr")));
        }
        let producers: BTreeMap<String, Vec<Value>> = broker.ask(&admin::producers())?;
        for (group, clients) in producers.iter().filter(|(group, _)| is_selected(group)) {
            rows.extend(
                clients
                    .iter()
                    .map(|client| row("producer", group, client, "remoteIP")),
            );
        }
        Ok(rows)
    }
}

/// One connection of a client. `client` and `language` are as the broker has sent them.
#[derive(Serialize)]
struct ClientRow {
    role: &'static str,
    group: String,
    client: Value,
    address: String,
    language: Value,
}

fn row(role: &'static str, group: &str, client: &Value, address_field: &str) -> ClientRow {
    let address = client[address_field].as_str().unwrap_or_default();
    ClientRow {
        role,
        group: group.to_string(),
        client: client["clientId"].clone(),
        address: address.trim_start_matches('/').to_string(),
        language: client["language"].clone(),
    }
}
