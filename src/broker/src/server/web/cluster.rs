//! The other broker groups of the cluster, for the web page.
//!
//! The node reads the cluster table of every name server in `namesrvAddr`, and then requests the
//! status report of each group in its own cluster.
//!
//! The node sends these requests with the cluster secret, which bypasses the users of the other
//! group. A visitor has rights only in this node's group. The page therefore receives a
//! [`Summary`], and never the report or the text of a refusal. It links to the other group's page
//! for the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorumlog_api::{Reason, reasons};
use quorumlog_client::status::{self, GroupReport, Member, State};
use quorumlog_client::{ClientError, Connector};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::names::FRONT;
use quorumlog_runtime::tasks::detach;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep, timeout};

use crate::handlers::Node;

/// The time limit for one server, including the connect. A group report can take 500 ms.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The delay after which the next node of a group is asked too.
const NEXT_NODE_AFTER: Duration = Duration::from_millis(300);
/// Time for which a result is reused. This limits the load that visitors cause in other groups.
const MAX_AGE: Duration = Duration::from_secs(2);

/// The addresses of each group by its name, in the order in which they are asked.
type Addresses = BTreeMap<String, Vec<String>>;

/// A cache of the other groups. It is refreshed only while a page is open.
#[derive(Default)]
pub(super) struct OtherGroups(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    /// The groups in the last cluster table. They remain listed while no name server responds.
    addresses: Addresses,
    last: Option<(Instant, Listing)>,
}

/// The response of `/page/cluster`.
#[derive(Clone, Serialize)]
pub(super) struct Listing {
    /// The name servers that did not respond. The list of groups may then be incomplete.
    silent_name_servers: Vec<String>,
    name_server_count: usize,
    groups: Vec<Summary>,
}

/// The part of another group's status that any visitor of this node may see.
#[derive(Clone, Default, Serialize)]
struct Summary {
    group: String,
    /// The group's health, or `None` if it is unknown.
    state: Option<State>,
    /// The reason why the health is unknown.
    problem: Option<Reason>,
    mode: Option<Reason>,
    master_slave: bool,
    members: Vec<MemberSummary>,
}

#[derive(Clone, Serialize)]
struct MemberSummary {
    name: String,
    broker_id: Option<u64>,
    address: Option<String>,
    leads: bool,
    is_witness: bool,
    /// The Raft role, or `None` if the member did not respond.
    role: Option<quorumlog_raft::Role>,
    /// The address of the HTTP port.
    web: Option<String>,
}

impl OtherGroups {
    /// Returns a recent listing. A refresh runs to its end even if the visitor disconnects.
    #[expect(clippy::disallowed_methods, reason = "ends with one request")]
    pub async fn get(self: &Arc<Self>, node: Arc<Node>) -> Result<Listing, JoinError> {
        let asked = Instant::now();
        let cache = self.clone();
        let work = async move {
            let mut cache = cache.0.lock().await;
            match &cache.last {
                Some((at, listing)) if asked < *at + MAX_AGE => listing.clone(),
                _ => cache.refresh(&node).await,
            }
        };
        detach(work).await
    }
}

impl Cache {
    async fn refresh(&mut self, node: &Node) -> Listing {
        let connector = Connector::new(node.routing.group.env().net.clone(), ANSWER_WITHIN);
        let config = node.live();
        let servers = &config.name_servers;
        let cluster = &config.cluster;
        let tables = servers
            .iter()
            .map(|server| groups_at(&connector, server, cluster));
        let tables = join_all(tables).await;
        let silent = servers
            .iter()
            .zip(&tables)
            .filter(|asked| asked.1.is_none());
        let silent_name_servers = Vec::from_iter(silent.map(|(server, _)| server.clone()));
        if silent_name_servers.len() < servers.len() {
            self.addresses = merge(tables.into_iter().flatten());
            self.addresses.remove(&node.config.broker_name);
        }
        let groups = self.addresses.iter();
        let groups = groups.map(|(name, addresses)| summary(&connector, name, addresses));
        let listing = Listing {
            silent_name_servers,
            name_server_count: servers.len(),
            groups: join_all(groups).await,
        };
        self.last = Some((Instant::now(), listing.clone()));
        listing
    }
}

/// Returns the groups of `cluster` that a name server knows, without their write fronts. A lost
/// group has no addresses.
async fn groups_at(connector: &Connector, server: &str, cluster: &str) -> Option<Addresses> {
    let exchange = async { connector.connect(server).await?.cluster_info().await };
    let table = timeout(ANSWER_WITHIN, exchange).await.ok()?.ok()?;
    let lost = table
        .lost_brokers
        .into_iter()
        .filter(|lost| lost.0 == cluster);
    let mut groups = Addresses::from_iter(lost.map(|(_, name)| (name, Vec::new())));
    for (name, brokers) in table.broker_addr_table {
        if brokers.cluster == cluster && !name.contains(FRONT) {
            groups.insert(name, brokers.broker_addrs.into_values().collect());
        }
    }
    Some(groups)
}

/// Returns the union of several name servers' tables.
fn merge(tables: impl Iterator<Item = Addresses>) -> Addresses {
    let mut all = Addresses::new();
    for (name, addresses) in tables.flatten() {
        all.entry(name).or_default().extend(addresses);
    }
    for addresses in all.values_mut() {
        let mut seen = BTreeSet::new();
        addresses.retain(|address| seen.insert(address.clone()));
    }
    all
}

async fn report_at(connector: &Connector, address: &str) -> Result<GroupReport, ClientError> {
    let call = status::group_report();
    let response = timeout(ANSWER_WITHIN, connector.ask(address, &call)).await;
    response.unwrap_or(Err(ClientError::Timeout(ANSWER_WITHIN)))
}

/// Asks the nodes of a group, starting with the leader. A partitioned node reports `unavailable`
/// while the majority works, so such a report counts only if no node has a better report.
async fn summary(connector: &Connector, name: &str, addresses: &[String]) -> Summary {
    let mut reports = FuturesUnordered::new();
    for (turn, address) in (0..).zip(addresses) {
        reports.push(async move {
            sleep(NEXT_NODE_AFTER * turn).await;
            report_at(connector, address).await
        });
    }
    let mut problem = match addresses {
        [] => reasons::group_lost(),
        _ => reasons::group_silent(),
    };
    let mut found = None;
    while let Some(result) = reports.next().await {
        match result {
            // Another group may have taken over the address.
            Ok(report) if report.group != name => {}
            Ok(report) if report.health.state == State::Unavailable => found = Some(report),
            Ok(report) => return Summary::of(&report),
            Err(error) if error.code() == Some(response::NO_PERMISSION) => {
                problem = reasons::group_rejects();
            }
            Err(ClientError::Malformed(_)) => {
                problem = reasons::group_without_report();
            }
            Err(_) => {}
        }
    }
    let unknown = || Summary {
        group: name.to_string(),
        problem: Some(problem),
        ..Summary::default()
    };
    found.as_ref().map_or_else(unknown, Summary::of)
}

impl Summary {
    fn of(report: &GroupReport) -> Summary {
        let member = |member: &Member| MemberSummary {
            name: member.name.clone(),
            broker_id: member.broker_id,
            address: member.address.clone(),
            leads: report.leader.as_ref() == Some(&member.name),
            is_witness: member.is_witness,
            role: member.report.as_ref().map(|node| node.role),
            web: member
                .report
                .as_ref()
                .and_then(|node| node.program.web.clone()),
        };
        let informed = report.leader_report().or(report.own());
        Summary {
            group: report.group.clone(),
            state: Some(report.health.state),
            problem: None,
            mode: informed.map(|node| node.reason(&report.mode)),
            master_slave: report.reports().any(|node| node.master_slave),
            members: report.members.iter().map(member).collect(),
        }
    }
}
