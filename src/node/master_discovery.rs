//! Finds the master of a slave through the name servers. A learner in controller mode finds its
//! leader in the same way.
//!
//! The slave looks up the broker with its own `brokerName` and `brokerId` 0, and sends it an
//! `EXCHANGE_BROKER_HA_INFO` request. The master adds the slave as a Raft learner and returns its
//! group name, its peer address and both node ids. Replication then uses the peer connection.
//!
//! Nothing here blocks the runtime, not even name resolution: a slave must keep serving reads
//! while its master is down.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumlog_raft::env::Env;
use quorumlog_raft::{Group, NodeId};
use tokio::time::{sleep, timeout};

use super::error::StartError;
use crate::client::{ClientError, Connector, Request};
use crate::config::{BrokerRole, Config};
use crate::protocol::codes::request as code;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the start of a slave that has data is delayed by the search for its master.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The master's response to `EXCHANGE_BROKER_HA_INFO`.
struct Master {
    /// Name of the Raft group. It changes if the master starts again with an empty directory.
    group: String,
    node: NodeId,
    peer_address: String,
    /// Node id of the slave that sent the request.
    slave: NodeId,
}

/// Reason why one attempt to contact the master failed.
#[derive(Debug, PartialEq, thiserror::Error)]
enum DiscoveryError {
    #[error("no master with brokerName={0} is registered with the name servers")]
    NotRegistered(String),
    #[error("name server {0}: {1}")]
    NameServer(String, ClientError),
    #[error("master {0}: {1}")]
    Master(String, ClientError),
}

/// Waits until a master accepts this node as a new slave. Returns the group name and the node id
/// that the master assigned.
pub(super) async fn join(config: &Config, env: &Env) -> Result<(String, NodeId), StartError> {
    if config.name_servers.is_empty() {
        return Err(StartError::NoNameServer);
    }
    let master = Discovery::new(config, env).wait_for_master(None).await;
    Ok((master.group, master.slave))
}

/// Makes one short attempt to find the master of a slave, so that the slave can compare its log
/// with the master's log before it starts. Returns the master's node id and peer address.
pub(super) async fn probe(config: &Config, env: &Env) -> Option<(NodeId, String)> {
    let Some(BrokerRole::Slave { .. }) = config.role else {
        return None;
    };
    let discovery = Discovery::new(config, env);
    let attempt = discovery.contact_master(Some(config.group.node));
    let master = timeout(PROBE_TIMEOUT, attempt).await.ok()?.ok()?;
    Some((master.node, master.peer_address))
}

/// Looks up the master again whenever it is unreachable, and passes its peer address to Raft.
/// Runs until it is cancelled, unless no name server is configured.
pub(super) async fn follow(config: Config, group: Group) {
    if config.name_servers.is_empty() {
        return;
    }
    let discovery = Discovery::new(&config, group.env());
    loop {
        let master = discovery.wait_for_master(Some(config.group.node)).await;
        group.set_peer_address(master.node, &master.peer_address);
        sleep(RETRY_INTERVAL).await;
        while !group
            .unreachable_peers(RETRY_INTERVAL)
            .contains(&master.node)
        {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Fails if a reachable name server lists another broker with this `brokerName`. That broker has a
/// log, so a master without data must not create a second log.
pub(super) async fn check_no_other_brokers(config: &Config, env: &Env) -> Result<(), StartError> {
    let (discovery, own) = (Discovery::new(config, env), config.address());
    for server in &config.name_servers {
        let brokers = discovery.brokers_at(server).await.unwrap_or_default();
        let others = brokers.iter().filter(|(_, address)| **address != own);
        let others = others.map(|(id, address)| format!("{address} with brokerId {id}"));
        let others = others.collect::<Vec<_>>().join(", ");
        if !others.is_empty() {
            return Err(StartError::EmptyMaster {
                dir: config.dir.clone(),
                broker_name: config.broker_name.clone(),
                others,
            });
        }
    }
    Ok(())
}

struct Discovery<'a> {
    config: &'a Config,
    connector: Connector,
}

impl<'a> Discovery<'a> {
    fn new(config: &'a Config, env: &Env) -> Self {
        let connector = Connector::new(env.net.clone(), REQUEST_TIMEOUT);
        Discovery { config, connector }
    }

    /// Retries [`Discovery::contact_master`] until it succeeds. Logs an error only if it differs
    /// from the previous error.
    async fn wait_for_master(&self, own_id: Option<NodeId>) -> Master {
        let mut logged = None;
        loop {
            match self.contact_master(own_id).await {
                Ok(master) => return master,
                Err(error) if logged.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::warn!("this slave has no master yet: {error}");
                    logged = Some(error);
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Introduces this slave to the registered master. `own_id` is `None` for a new slave.
    async fn contact_master(&self, own_id: Option<NodeId>) -> Result<Master, DiscoveryError> {
        let Config { group, .. } = self.config;
        let mut request = Request::new(code::EXCHANGE_BROKER_HA_INFO)
            .with("brokerName", &self.config.broker_name)
            .with("slaveHaAddress", &group.peers[&group.node]);
        if let Some(list) = &self.config.controllers {
            request = request.with("controllerAddr", list);
        }
        if let Some(id) = own_id {
            request = request.with("group", &group.name).with("slaveNode", id);
        }
        let address = self.master_address().await?;
        let exchange = async {
            let connection = self.connector.connect(&address).await?;
            let response = connection.call(&request).await?;
            let text = |name| response.ext.text(name).unwrap_or_default().to_string();
            Ok(Master {
                group: text("group"),
                node: response.number("masterNode")? as NodeId,
                peer_address: text("masterHaAddress"),
                slave: response.number("slaveNode")? as NodeId,
            })
        };
        let result = exchange.await;
        result.map_err(|error| DiscoveryError::Master(address, error))
    }

    /// Returns the master's client address from the first name server that lists a master.
    async fn master_address(&self) -> Result<String, DiscoveryError> {
        let mut last = DiscoveryError::NotRegistered(self.config.broker_name.clone());
        for server in &self.config.name_servers {
            match self.brokers_at(server).await.map(|mut all| all.remove(&0)) {
                Ok(Some(master)) => return Ok(master),
                Ok(None) => {}
                Err(error) => last = DiscoveryError::NameServer(server.clone(), error),
            }
        }
        Err(last)
    }

    /// Returns the addresses, by `brokerId`, that a name server lists for this `brokerName`.
    async fn brokers_at(&self, server: &str) -> Result<BTreeMap<i64, String>, ClientError> {
        let mut cluster = self.connector.connect(server).await?.cluster_info().await?;
        let broker = cluster.broker_addr_table.remove(&self.config.broker_name);
        Ok(broker.map(|broker| broker.broker_addrs).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::io;
    use std::sync::Arc;

    use futures_util::future::BoxFuture;
    use quorumlog_raft::env::{Net, PeerListener, PeerStream};
    use tokio::time::Instant;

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
    async fn name_lookups_are_asynchronous_and_time_out_per_name_server() {
        let text = "brokerIP1=127.0.0.1\nbrokerRole=SLAVE\nbrokerId=1\n\
                    namesrvAddr=ns1.invalid:9876;ns2.invalid:9876";
        let config = Config::parse(text, "test").unwrap();
        let env = Env {
            net: Arc::new(HangingDns),
            ..Env::real()
        };
        let started = Instant::now();
        assert_eq!(probe(&config, &env).await, None);
        assert_eq!(started.elapsed(), PROBE_TIMEOUT);

        let error = Discovery::new(&config, &env).master_address().await;
        let error = error.unwrap_err().to_string();
        assert!(error.starts_with("name server ns2.invalid:9876"), "{error}");
        assert_eq!(started.elapsed(), PROBE_TIMEOUT + 2 * REQUEST_TIMEOUT);
    }
}
