//! Connects a slave to its master through the name servers. A learner in controller mode and a
//! remote replica find their leader in the same way.
//!
//! The slave looks up the broker with its own `brokerName` and `brokerId` 0, and sends it an
//! `EXCHANGE_BROKER_HA_INFO` request. The master adds the slave as a Raft learner and returns its
//! group name, its peer address and both node ids. Replication then uses the peer connection.
//!
//! The same lookup supplies the master/slave protocol with its list of replicas, and shows a master
//! that it has been replaced.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_client::{ClientError, Connector, RawRequest};
use quorumlog_config::Config;
use quorumlog_protocol::codes::request as code;
use quorumlog_raft::group::{Process, Roster};
use quorumlog_raft::{Group, NodeId, Role};
use quorumlog_runtime::env::Env;
use tokio::time::{Instant, sleep, sleep_until};

use super::error::StartError;
use super::lookup::Lookup;
use crate::handlers::{Node, exchange};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between the lookups of a running node.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between the lookups of a node that is starting or taking over.
const FAST_LOOKUP_INTERVAL: Duration = Duration::from_millis(250);

/// The master's response to `EXCHANGE_BROKER_HA_INFO`.
struct Master {
    /// Name of the Raft group. It changes if the master starts again with an empty directory.
    group: String,
    node: NodeId,
    peer_address: String,
    /// Node id of the slave that sent the request.
    slave: NodeId,
}

/// Waits until a master accepts this node as a new slave. Returns the group name and the node id
/// that the master assigned.
pub(super) async fn join(config: &Config, env: &Env) -> Result<(String, NodeId), StartError> {
    if config.name_servers.is_empty() {
        return Err(StartError::NoNameServer);
    }
    let mut discovery = Discovery::new(config, env);
    loop {
        let roster = discovery.lookup.roster(|_, _| false).await;
        if let Some(master) = discovery.introduce(&roster, None).await {
            return Ok((master.group, master.slave));
        }
        sleep(FAST_LOOKUP_INTERVAL).await;
    }
}

/// Waits until the name servers have confirmed that no other broker has this `brokerName`.
///
/// Only brokers with data register. If one is running, a master without data must not create a
/// second log, and this function fails. It also fails if a name server remembers a stopped replica,
/// unless the operator has passed `alone`.
pub(super) async fn confirm_first_start(
    config: &Config,
    env: &Env,
    alone: bool,
) -> Result<(), StartError> {
    let mut discovery = Discovery::new(config, env);
    loop {
        let roster = discovery.lookup.roster(|_, _| false).await;
        let (running, silent): (Vec<_>, Vec<_>) = roster
            .brokers
            .iter()
            .partition(|broker| broker.process.is_some());
        if !running.is_empty() {
            let others = Vec::from_iter(running.iter().map(|broker| broker.address.as_str()));
            return Err(StartError::EmptyMaster {
                dir: config.dir.clone(),
                broker_name: config.broker_name.clone(),
                others: others.join(", "),
            });
        }
        if let Some(broker) = silent.first() {
            discovery.warn_once(format!(
                "this master has no data, and waits for the broker at {}, which has data and does \
                 not respond. A name server drops a dead broker after two minutes",
                broker.address
            ));
            sleep(LOOKUP_INTERVAL).await;
        } else if roster.is_complete
            && let Some(was_replicated) = discovery.lookup.was_replicated().await
        {
            if was_replicated && !alone {
                return Err(StartError::StoppedReplicas(config.dir.clone()));
            }
            return Ok(());
        }
        if let Some(failure) = discovery.lookup.failure.clone() {
            discovery.warn_once(format!(
                "this master has no data, and waits for a name server to confirm that no slave has \
                 any: {failure}"
            ));
        }
        sleep(FAST_LOOKUP_INTERVAL).await;
    }
}

/// Passes a lookup to Raft every second. Introduces this node to each new master, and again while
/// the master does not reach it. Runs until it is cancelled.
pub(super) async fn run(node: Arc<Node>) {
    let (config, group) = (&node.config, &node.routing.group);
    let mut discovery = Discovery::new(config, group.env());
    let mut introduced_in = None;
    loop {
        let began = Instant::now();
        let view = group.view().borrow().clone();
        let leads = view.role == Role::Leader;
        let is_candidate = group
            .standing()
            .is_some_and(|now| now.borrow().is_candidate);
        let is_connected = leads || (introduced_in == Some(view.term) && has_master(group));
        let known = (is_connected && !is_candidate).then(|| connected_members(&node));
        let known = known.unwrap_or_default();
        let is_known =
            |address: &str, is_master: bool| known.contains(address) && !(is_master && leads);
        let mut roster = discovery.lookup.roster(is_known).await;
        // The registration of an earlier address can still lead to this process.
        let is_other = |process: &Process| process.incarnation != group.incarnation();
        roster
            .brokers
            .retain(|broker| broker.process.as_ref().is_none_or(is_other));
        group.set_roster(roster.clone());
        // A node that is becoming the master must not report the lack of one.
        let is_bootstrapping = view.term == 0 && !group.is_learner();
        let wants_master = !(is_candidate || is_bootstrapping) || masters(&roster).next().is_some();
        if !is_connected
            && wants_master
            && !config.name_servers.is_empty()
            && let Some(master) = discovery.introduce(&roster, Some(group.node())).await
        {
            group.set_peer_address(master.node, &master.peer_address);
            introduced_in = Some(view.term);
        }
        let interval = if is_candidate && began < discovery.fast_until {
            FAST_LOOKUP_INTERVAL
        } else {
            LOOKUP_INTERVAL
        };
        sleep_until(began + interval).await;
    }
}

/// Returns whether this node is being served by a master or leader.
fn has_master(group: &Group) -> bool {
    let leader = group.view().borrow().leader;
    let unreachable = group.unreachable_peers(LOOKUP_INTERVAL);
    leader.is_some_and(|leader| !unreachable.contains(&leader))
        && group.standing().is_none_or(|now| now.borrow().has_master)
}

/// Returns the client addresses of the members that this node is connected to.
fn connected_members(node: &Node) -> BTreeSet<String> {
    let group = &node.routing.group;
    let unreachable = group.disconnected_peers();
    let members = group.view().borrow().members.clone();
    let mut nodes = node.store.nodes();
    nodes.retain(|info| {
        info.node != group.node()
            && members.contains(&info.node)
            && !unreachable.contains(&info.node)
    });
    nodes.into_iter().map(|info| info.address).collect()
}

/// Returns the addresses of the listed masters that respond, latest term first.
fn masters(roster: &Roster) -> impl Iterator<Item = &str> {
    let mut masters = Vec::from_iter(&roster.brokers);
    masters.retain(|broker| broker.master_term.is_some() && broker.process.is_some());
    masters.sort_by_key(|broker| Reverse(broker.master_term));
    masters.into_iter().map(|broker| broker.address.as_str())
}

struct Discovery<'a> {
    config: &'a Config,
    lookup: Lookup<'a>,
    connector: Connector,
    /// The time after which a blocked takeover no longer needs frequent lookups.
    fast_until: Instant,
    /// The last warning, so that a lasting condition is logged once.
    warning: String,
}

impl<'a> Discovery<'a> {
    fn new(config: &'a Config, env: &Env) -> Self {
        Discovery {
            config,
            lookup: Lookup::new(config, env),
            connector: Connector::new(env.net.clone(), REQUEST_TIMEOUT),
            fast_until: Instant::now() + 5 * LOOKUP_INTERVAL,
            warning: String::new(),
        }
    }

    /// Introduces this slave to the latest listed master that accepts it, and logs the reason if
    /// there is none. `own_id` is `None` for a new slave.
    async fn introduce(&mut self, roster: &Roster, own_id: Option<NodeId>) -> Option<Master> {
        let mut failure = self.lookup.failure.clone();
        for address in masters(roster) {
            match self.exchange(address, own_id).await {
                Ok(master) => {
                    self.warning.clear();
                    return Some(master);
                }
                Err(error) => failure = failure.or(Some(format!("master {address}: {error}"))),
            }
        }
        let name = &self.config.broker_name;
        let failure = failure.unwrap_or_else(|| {
            format!("no running master with brokerName={name} is registered with the name servers")
        });
        self.warn_once(format!("this slave has no master yet: {failure}"));
        None
    }

    async fn exchange(&self, address: &str, own_id: Option<NodeId>) -> Result<Master, ClientError> {
        let Config { group, .. } = self.config;
        let mut request = RawRequest::new(code::EXCHANGE_BROKER_HA_INFO)
            .with("brokerName", &self.config.broker_name)
            .with("slaveHaAddress", &group.peers[&group.node]);
        request = match &self.config.controllers {
            Some(list) => request.with("controllerAddr", list),
            None => request.with("brokerId", self.config.broker_id()),
        };
        if let Some(site) = &self.config.main_site {
            request = request.with(exchange::ASYNC_LEARNER_OF, &site.group);
        }
        if let Some(id) = own_id {
            request = request
                .with("group", &group.name)
                .with(exchange::SLAVE_NODE, id);
        }
        let response = self.connector.call(address, &request).await?;
        let text = |name| response.ext.text(name).unwrap_or_default().to_string();
        Ok(Master {
            group: text("group"),
            node: response.number(exchange::MASTER_NODE)? as NodeId,
            peer_address: text(exchange::MASTER_HA_ADDRESS),
            slave: response.number(exchange::SLAVE_NODE)? as NodeId,
        })
    }

    fn warn_once(&mut self, warning: String) {
        if warning != self.warning {
            tracing::warn!("{warning}");
            self.warning = warning;
        }
    }
}
