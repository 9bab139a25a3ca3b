//! Looks up the brokers that the name servers list under this node's `brokerName`.
//!
//! Only requests that RocketMQ's own name server answers are used. Nothing here blocks the runtime,
//! not even name resolution: a slave must keep serving reads while its master is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_client::{ClientError, ClusterInfo, Connection, Connector, RawRequest};
use quorumlog_config::Config;
use quorumlog_protocol::codes::request as code;
use quorumlog_raft::group::{Process, Registered, Roster, RosterSource};
use quorumlog_runtime::env::Env;
use serde::Deserialize;
use tokio::time::Instant;

use crate::handlers::IDENTIFY;
use crate::handlers::naming::{ALLOWS_PARTIAL, WAS_REPLICATED};

/// Timeout of each connect and request. It bounds the delay that a dead server adds to a lookup.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Time within which every running broker registers with a name server that has just started.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// The term of each listed master, or `None` for a slave, by client address.
type Listing = BTreeMap<String, Option<u64>>;

/// The connections to all configured name servers.
pub(super) struct Lookup<'a> {
    config: &'a Config,
    connector: Connector,
    /// For each name server, the open connection and the time of its first response.
    connections: Vec<Option<(Connection, Instant)>>,
    /// The last error, if no name server responded to the latest lookup.
    pub failure: Option<String>,
}

impl<'a> Lookup<'a> {
    pub fn new(config: &'a Config, env: &Env) -> Lookup<'a> {
        Lookup {
            config,
            connector: Connector::new(env.net.clone(), TIMEOUT),
            connections: config.name_servers.iter().map(|_| None).collect(),
            failure: None,
        }
    }

    /// Asks all name servers for their brokers, and each broker for its identity. Brokers for
    /// which `is_known` is true are left out; its second argument is true for a listed master.
    pub async fn roster(&mut self, is_known: impl Fn(&str, bool) -> bool) -> Roster {
        let began = Instant::now();
        let mut listing = self.list().await;
        listing.retain(|address, master_term| !is_known(address, master_term.is_some()));
        let connector = &self.connector;
        let brokers = listing
            .into_iter()
            .map(async |(address, master_term)| Registered {
                process: identify(connector, &address).await.ok(),
                address,
                master_term,
            });
        let mut open = self.connections.iter().flatten();
        Roster {
            is_complete: self.failure.is_none()
                && open.all(|(_, since)| *since + SETTLED_AFTER <= began),
            brokers: join_all(brokers).await,
        }
    }

    /// Returns whether a name server of the last lookup remembers a replica with this broker's
    /// name. Returns `None` if one of them does not respond.
    pub async fn was_replicated(&self) -> Option<bool> {
        let request = RawRequest::new(code::GET_BROKER_CLUSTER_INFO)
            .with(ALLOWS_PARTIAL, true)
            .with(WAS_REPLICATED, &self.config.broker_name);
        let mut remembers = false;
        for (connection, _) in self.connections.iter().flatten() {
            let response = connection.call(&request).await.ok()?;
            remembers |= response.ext.text(WAS_REPLICATED).is_some();
        }
        Some(remembers)
    }

    /// Returns the union of the responding name servers' lists, without this node's own address.
    async fn list(&mut self) -> Listing {
        let (config, connector) = (self.config, &self.connector);
        let servers = config.name_servers.iter().zip(&mut self.connections);
        let results = join_all(servers.map(async |(server, open)| {
            let listed = list_at(config, connector, server, open).await;
            listed.map_err(|error| format!("name server {server}: {error}"))
        }));
        let results = results.await;
        let has_response = results.iter().any(Result::is_ok);
        self.failure = results
            .last()
            .filter(|_| !has_response)
            .and_then(|last| last.clone().err());
        let mut union = Listing::new();
        for (address, master_term) in results.into_iter().flatten().flatten() {
            let known = union.entry(address).or_default();
            *known = master_term.max(*known);
        }
        union
    }
}

/// Returns a function that performs one lookup with new connections.
pub(super) fn roster_source(config: &Config, env: &Env) -> RosterSource {
    let shared = Arc::new((config.clone(), env.clone()));
    RosterSource(Arc::new(move || {
        let shared = shared.clone();
        Box::pin(async move { Lookup::new(&shared.0, &shared.1).roster(|_, _| false).await })
    }))
}

/// Returns one name server's list. The connection in `open` is kept unless a request fails.
async fn list_at(
    config: &Config,
    connector: &Connector,
    server: &str,
    open: &mut Option<(Connection, Instant)>,
) -> Result<Listing, ClientError> {
    let (connection, since) = match open.take() {
        Some((connection, since)) => (connection, Some(since)),
        None => (connector.connect(server).await?, None),
    };
    // `SETTLED_AFTER` covers a name server that has just started.
    let request = RawRequest::new(code::GET_BROKER_CLUSTER_INFO).with(ALLOWS_PARTIAL, true);
    let mut cluster = ClusterInfo::of(&connection.call(&request).await?)?;
    let group = cluster.broker_addr_table.remove(&config.broker_name);
    let mut listing = Listing::new();
    for (id, address) in group.into_iter().flat_map(|group| group.broker_addrs) {
        if address != config.address() {
            let master_term = match id {
                0 => Some(registered_term(config, &connection, &address).await?),
                _ => None,
            };
            listing.insert(address, master_term);
        }
    }
    *open = Some((connection, since.unwrap_or_else(Instant::now)));
    Ok(listing)
}

/// Returns the term with which the master at `address` has registered, or 0 if it is not known.
async fn registered_term(
    config: &Config,
    name_server: &Connection,
    address: &str,
) -> Result<u64, ClientError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct DataVersion {
        state_version: u64,
    }
    let request = version_request(config, address);
    let version = name_server.request(&request).await?.json::<DataVersion>();
    Ok(version.map_or(0, |version| version.state_version))
}

/// Returns the request for the data version with which the broker at `address` has registered.
pub(super) fn version_request(config: &Config, address: &str) -> RawRequest {
    RawRequest::new(code::QUERY_DATA_VERSION)
        .with("clusterName", &config.cluster)
        .with("brokerName", &config.broker_name)
        .with("brokerAddr", address)
        .with("brokerId", 0)
        .with_body("{}")
}

async fn identify(connector: &Connector, address: &str) -> Result<Process, ClientError> {
    let request = RawRequest::new(code::GET_BROKER_HA_STATUS).with(IDENTIFY, true);
    connector.call(address, &request).await?.json()
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::io;

    use futures_util::future::BoxFuture;
    use quorumlog_runtime::env::{Net, PeerListener, PeerStream};

    use super::*;

    /// A network on which every name lookup hangs.
    struct HangingDns;

    impl Net for HangingDns {
        fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
            Box::pin(pending())
        }

        fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
            Box::pin(pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn name_lookups_are_asynchronous_and_time_out_together() {
        let text = "brokerIP1=127.0.0.1\nbrokerRole=SLAVE\nbrokerId=1\nnamesrvAddr=ns1.invalid:\
                    9876;ns2.invalid:9876";
        let config = Config::parse(text, "test").unwrap();
        let env = Env {
            net: Arc::new(HangingDns),
            ..Env::real()
        };
        let (started, mut lookup) = (Instant::now(), Lookup::new(&config, &env));
        assert_eq!(lookup.roster(|_, _| false).await, Roster::default());
        assert_eq!(started.elapsed(), TIMEOUT);
        let failure = lookup.failure.unwrap();
        assert!(
            failure.starts_with("name server ns2.invalid:9876"),
            "{failure}"
        );
    }
}
