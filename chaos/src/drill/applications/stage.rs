//! The temporary cluster of a drill with applications: a name server, broker groups of three nodes,
//! and optionally a load balancer as the group address. Faults hit the last group.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::sleep;

use crate::cluster::{Balancer, Broker, ClusterError, Deployment};
use crate::retry::retry;
use crate::wire::{Connection, Pull, Route, Topic, WireError};
use crate::workload::{Node, create_topic, key_of};

const NODES: usize = 3;
const QUEUES: i32 = 2;
/// Time allowed for each step without a fault. It is generous, because the machine may be slow.
const WITHIN: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for which a new route must stay the same, because each node registers separately.
const ROUTE_SETTLES: Duration = Duration::from_millis(500);

/// The running processes. Dropping the value stops them and deletes their files.
pub struct Stage {
    groups: Vec<Deployment>,
    balancer: Option<Balancer>,
    _dir: TempDir,
}

impl Stage {
    /// Starts `count` groups of the program `server`. Only a single group can be `balanced`.
    pub async fn start(server: &Path, count: u8, balanced: bool) -> Result<Stage, ClusterError> {
        let dir = TempDir::with_prefix("quorumlog-drill-")?;
        let mut groups = vec![Deployment::create(server, dir.path())?];
        for letter in (b'a'..).take(count.into()).skip(1) {
            groups.push(groups[0].beside(&format!("broker-{}", char::from(letter))));
        }
        let (mut balancer, mut keys) = (None, String::new());
        if balanced {
            let address = balancer.insert(Balancer::start().await?).address;
            keys = format!("brokerGroupAddress={address}");
        }
        for group in &mut groups {
            group.start_group(NODES, &keys)?;
        }
        Ok(Stage {
            groups,
            balancer,
            _dir: dir,
        })
    }

    pub fn name_server(&self) -> SocketAddr {
        self.groups[0].name_server
    }

    /// Returns the name of the group that faults hit.
    pub fn last_group(&self) -> String {
        self.groups[self.groups.len() - 1].broker_name.clone()
    }

    /// Returns the nodes of each group. With several groups, `n0` of `broker-b` is named `b-n0`.
    pub fn nodes(&self) -> Vec<Vec<Node>> {
        let nodes = |group: &Deployment| {
            let mut nodes = Vec::from_iter(group.iter().map(Broker::node));
            let letter = group.broker_name.trim_start_matches("broker-");
            for node in nodes.iter_mut().filter(|_| self.groups.len() > 1) {
                node.name = format!("{letter}-{}", node.name);
            }
            nodes
        };
        self.groups.iter().map(nodes).collect()
    }

    /// Returns the broker name and the id of each queue of a topic.
    pub fn queues(&self) -> Vec<(String, i32)> {
        let names = self.groups.iter().map(|group| &group.broker_name);
        Vec::from_iter(names.flat_map(|name| (0..QUEUES).map(move |id| (name.clone(), id))))
    }

    /// Creates `topic` on every group, and returns its complete route. The balancer then prefers
    /// the leader, which is the worst case for the clients.
    pub async fn prepare(&mut self, topic: &str) -> Result<Route, ClusterError> {
        for group in &mut self.groups {
            let leader = group.wait_in_sync(WITHIN).await?;
            let mut nodes = Vec::from_iter(group.iter().map(Broker::node));
            nodes.rotate_left(leader);
            if let Some(balancer) = &self.balancer {
                balancer.set_nodes(nodes.iter().map(|node| node.address).collect());
            }
            let created = create_topic(&nodes, &Topic::new(topic, QUEUES), WITHIN).await;
            created.map_err(failed("creating the topic"))?;
        }
        let settled = async || {
            let name_server = Connection::open(self.name_server(), REQUEST_TIMEOUT).await?;
            let route = name_server.route(topic).await?;
            sleep(ROUTE_SETTLES).await;
            let has_master = |group: &Deployment| {
                let broker = route.broker(&group.broker_name);
                broker.is_some_and(|it| it.broker_addrs.contains_key(&0))
            };
            if self.groups.iter().all(has_master) && name_server.route(topic).await? == route {
                return Ok(route);
            }
            Err(WireError::Malformed("the route is incomplete".to_owned()))
        };
        let route = retry(WITHIN, Duration::from_millis(50), settled).await;
        route.map_err(failed("waiting for the route"))
    }

    /// Returns the indexes of all nodes of the last group, or only that of its leader.
    pub async fn victims(&mut self, all: bool) -> Result<Vec<usize>, ClusterError> {
        match self.groups.last_mut() {
            Some(group) if !all => Ok(vec![group.wait_in_sync(WITHIN).await?]),
            _ => Ok(Vec::from_iter(0..NODES)),
        }
    }

    /// Kills nodes of the last group.
    pub fn kill(&mut self, victims: &[usize]) {
        if let Some(group) = self.groups.last_mut() {
            victims.iter().for_each(|at| group.kill(*at));
        }
    }

    /// Fails if a node has exited unexpectedly.
    pub fn check_alive(&mut self) -> Result<(), ClusterError> {
        self.groups.iter_mut().try_for_each(Deployment::check_alive)
    }

    /// Restarts the killed nodes, and waits until they are in sync.
    pub async fn repair(&mut self) -> Result<(), ClusterError> {
        for group in &mut self.groups {
            for at in 0..NODES {
                if !group[at].is_started() {
                    group.start(at)?;
                }
            }
            group.wait_in_sync(WITHIN).await?;
        }
        Ok(())
    }

    /// Returns the keys of all messages in `topic`, as the leaders store them.
    pub async fn read(&mut self, topic: &str) -> Result<BTreeSet<String>, ClusterError> {
        let mut keys = BTreeSet::new();
        for group in &mut self.groups {
            let leader = group.wait_in_sync(WITHIN).await?;
            let address = group[leader].address;
            let read = async || {
                let leader = Connection::open(address, REQUEST_TIMEOUT).await?;
                for queue in 0..QUEUES {
                    let end = leader.max_offset(topic, queue).await?;
                    let pull = Pull::new("drill", topic, queue, 0);
                    let records = leader.pull_up_to(pull, end).await?;
                    keys.extend(records.iter().flat_map(|record| key_of(&record.body)));
                }
                Ok(())
            };
            let outcome = retry(WITHIN, Duration::from_millis(50), read).await;
            outcome.map_err(failed("reading the messages back"))?;
        }
        Ok(keys)
    }

    /// Copies the nodes' logs to `out`, with `prefix` in their names.
    pub fn copy_logs(&self, out: &Path, prefix: &str) {
        let brokers = self.groups.iter().flat_map(|group| group.iter());
        for (broker, node) in brokers.zip(self.nodes().concat()) {
            let copy = out.join(format!("{prefix}-{}.log", node.name));
            // The report is complete without the logs.
            let _copied = fs_err::copy(&broker.log_file, copy);
        }
    }
}

fn failed(what: &str) -> impl FnOnce(WireError) -> ClusterError {
    let what = what.to_owned();
    move |source| ClusterError::Wire { what, source }
}
