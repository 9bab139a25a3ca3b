//! The target of a drill: a temporary group or an external cluster. This module applies a [`Verb`]
//! to nodes. The drill scripts decide which verb to apply and when.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::error::DrillError;
use super::external_cluster::ExternalCluster;
use super::kind::{Kind, Verb};
use crate::cluster::disk::{Disk, Disks, Frozen, Kind as FileSystem};
use crate::cluster::switch::{End, both, isolated};
use crate::cluster::{
    Balancer, Cluster, ClusterError, Ended, Network, Placement, Setup, Site, View, Views,
    agreed_leader, views, wait_leader,
};
use crate::retry::retry;
use crate::workload::Node;

/// Number of bytes left free on a filled disk. The number is less than the broker's disk reserve.
const LEFT_BYTES: u64 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A replica group into which a drill can inject faults.
pub struct Group {
    nodes: Vec<Node>,
    how: How,
}

enum How {
    Own(Box<Temporary>),
    ExternalCluster(ExternalCluster),
}

/// The optional parts of a temporary group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Equipment {
    /// A disk for each node, if the machine supports loop devices.
    pub disks: bool,
    /// A load balancer as the group address. It handles only nodes whose process has ended.
    pub address: bool,
}

/// A temporary group. The fields are dropped in order, and no drop may block on a later field.
struct Temporary {
    /// The frozen file system, if any. It is dropped first, because a node cannot exit while its
    /// file system is frozen.
    frozen: Option<Frozen>,
    cluster: Cluster,
    /// One disk per node, or no disks at all.
    disks: Disks,
    /// The reason why the nodes have no disks of their own.
    no_disks: String,
    /// The group address, if the group has one.
    balancer: Option<Balancer>,
}

impl Group {
    /// Starts a temporary group in `dir`.
    ///
    /// # Errors
    ///
    /// Fails if the nodes cannot be started or do not begin to serve.
    pub async fn throw_away(
        site: &Arc<Site>,
        server: &Path,
        dir: &Path,
        equipment: Equipment,
    ) -> Result<Group, DrillError> {
        let none = Disks::default;
        let made = equipment
            .disks
            .then(|| Disks::create(site.nodes(), FileSystem::Xfs, Disk::create));
        let (disks, no_disks) = match made {
            None => (none(), "needs root and loop devices".to_owned()),
            Some(Ok(disks)) => (disks, String::new()),
            Some(Err(error)) => (
                none(),
                format!("cannot create a disk for each node: {error}"),
            ),
        };
        let mut setup = Setup::new(server, dir);
        if !disks.is_empty() {
            setup = setup
                .with("mappedFileSizeCommitLog", "8388608")
                .with("diskReserveBytes", "33554432");
            setup.stores = disks.iter().map(|disk| disk.path().to_owned()).collect();
        }
        let mut balancer = None;
        if equipment.address {
            let ip = site
                .network()
                .map_or(Ipv4Addr::LOCALHOST, |_| Network::CLIENTS);
            let started = Balancer::start(ip).await.map_err(ClusterError::from)?;
            let address = |at| SocketAddr::new(site.address(at), site.first_port(at));
            started.set_nodes((0..site.nodes()).map(address).collect());
            setup = setup.with("brokerGroupAddress", &started.address.to_string());
            balancer = Some(started);
        }
        let cluster = Cluster::start(site, &setup).await?;
        Ok(Group {
            nodes: cluster.nodes(),
            how: How::Own(Box::new(Temporary {
                frozen: None,
                cluster,
                disks,
                no_disks,
                balancer,
            })),
        })
    }

    /// Wraps an external cluster, whose faults are injected by the operator's commands.
    pub fn external(external: ExternalCluster) -> Group {
        Group {
            nodes: external.nodes.clone(),
            how: How::ExternalCluster(external),
        }
    }

    /// Returns whether shell commands inject the faults. The exact time of such a fault is unknown:
    /// it lies between the start and the end of the command.
    pub(crate) fn by_commands(&self) -> bool {
        matches!(self.how, How::ExternalCluster(_))
    }

    /// Returns the description of the group, unless the group is temporary.
    pub(crate) fn as_external(&self) -> Option<&ExternalCluster> {
        match &self.how {
            How::ExternalCluster(external) => Some(external),
            How::Own(_) => None,
        }
    }

    /// Returns the nodes of the group.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the reason why the drill cannot run on this group, or `None` if it can.
    pub fn lacks(&self, kind: Kind) -> Option<String> {
        match &self.how {
            How::ExternalCluster(external) => external.lacks(kind),
            How::Own(own) => match kind.damage() {
                Verb::Isolate | Verb::Silence
                    if own.cluster.site().placement() == Placement::Loopback =>
                {
                    Some("needs root and network namespaces".to_owned())
                }
                Verb::CutPower | Verb::FillDisk | Verb::StallDisk if own.disks.is_empty() => {
                    Some(own.no_disks.clone())
                }
                _ => None,
            },
        }
    }

    /// Applies `verb` to all of `nodes`, concurrently where possible.
    ///
    /// # Errors
    ///
    /// Fails if the action or its command fails on any node.
    pub async fn act(&mut self, verb: Verb, nodes: &[usize]) -> Result<(), DrillError> {
        match &mut self.how {
            How::Own(own) => Ok(own.act(verb, nodes).await?),
            How::ExternalCluster(external) => {
                let all = nodes.iter().map(|at| external.run(*at, verb));
                for done in futures_util::future::join_all(all).await {
                    done?;
                }
                Ok(())
            }
        }
    }

    /// Waits for a leader and returns its index.
    ///
    /// # Errors
    ///
    /// Fails if no leader appears in time.
    pub async fn leader(&self) -> Result<usize, DrillError> {
        Ok(wait_leader(async || self.views().await).await?)
    }

    /// Makes a temporary group address lead to the leader, which is the worst case for its clients.
    pub(crate) async fn prefer_leader(&self) -> Result<(), DrillError> {
        if let How::Own(own) = &self.how
            && let Some(balancer) = &own.balancer
        {
            let mut addresses: Vec<_> = self.nodes.iter().map(|node| node.address).collect();
            addresses.rotate_left(self.leader().await?);
            balancer.set_nodes(addresses);
        }
        Ok(())
    }

    /// Waits until all nodes respond, agree on a leader and lag by at most [`LAG_MAX`] entries.
    pub(crate) async fn wait_healthy(&self, within: Duration) -> Result<(), DrillError> {
        let healthy = async || match self.why_unhealthy().await {
            None => Ok(()),
            Some(why) => Err(DrillError::NotHealthy { within, why }),
        };
        retry(within, POLL_INTERVAL, healthy).await
    }

    /// Returns the reason why the group is not healthy now, or `None` if it is.
    pub(crate) async fn why_unhealthy(&self) -> Option<String> {
        why_unhealthy(&self.views().await)
    }

    async fn views(&self) -> Views {
        let addresses = self.nodes.iter().map(|node| node.address);
        views(addresses.enumerate()).await
    }

    /// Describes the node processes that exited unexpectedly. The text is empty if none did.
    pub(crate) fn unexpected_ends(&mut self) -> String {
        let How::Own(own) = &mut self.how else {
            return String::new();
        };
        let words = |end: &Ended| format!("{} exited unexpectedly with {}; ", end.node, end.status);
        match own.cluster.unexpected_ends() {
            Ok(ends) => ends.iter().map(words).collect(),
            Err(error) => error.to_string(),
        }
    }
}

/// Number of log entries by which a healthy node may lag under load.
const LAG_MAX: u64 = 300;

/// Returns the reason why the group is not healthy, or `None` if it is.
fn why_unhealthy(views: &Views) -> Option<String> {
    if let Some((at, _)) = views.iter().find(|(_, view)| view.is_none()) {
        return Some(format!("node {at} does not respond"));
    }
    if agreed_leader(views).is_none() {
        return Some("the nodes do not agree on a leader".to_owned());
    }
    let applied = |view: &Option<View>| view.as_ref().and_then(|view| view.applied).unwrap_or(0);
    let furthest = views
        .iter()
        .map(|(_, view)| applied(view))
        .max()
        .unwrap_or(0);
    let behind = views
        .iter()
        .find(|(_, view)| applied(view) + LAG_MAX < furthest);
    behind.map(|(at, view)| {
        let lag = furthest - applied(view);
        format!("node {at} is {lag} entries behind")
    })
}

impl Temporary {
    async fn act(&mut self, verb: Verb, nodes: &[usize]) -> Result<(), ClusterError> {
        match verb {
            Verb::Kill => return self.cluster.kill(nodes),
            Verb::CutPower => return self.disks.cut_power(&mut self.cluster, nodes),
            _ => {}
        }
        let site = Arc::clone(self.cluster.site());
        let network = || {
            let on_loopback =
                || ClusterError::wrong("cannot partition the network", "the nodes run on loopback");
            site.network().ok_or_else(on_loopback)
        };
        for at in nodes.iter().copied() {
            match verb {
                // Power is restored immediately after the cut, so `PowerOn` has nothing to do.
                Verb::Kill | Verb::CutPower | Verb::PowerOn => {}
                Verb::Start => self.cluster.spawn(at)?,
                Verb::Stop => drop(self.cluster.terminate(at).await?),
                Verb::Pause => self.cluster.pause(at)?,
                Verb::Resume => self.cluster.resume(at)?,
                Verb::Isolate => network()?.cut(&isolated(at, self.cluster.len()))?,
                Verb::Silence => {
                    let mut cuts = isolated(at, self.cluster.len());
                    cuts.extend(both(End::Node(at), End::Clients));
                    network()?.cut(&cuts)?;
                }
                Verb::Heal | Verb::Unsilence => network()?.remove_cuts()?,
                Verb::FillDisk => self.disks[at].fill(LEFT_BYTES)?,
                Verb::FreeDisk => self.disks[at].empty()?,
                Verb::StallDisk => self.frozen = Some(self.disks[at].freeze()?),
                Verb::ReleaseDisk => self.frozen.take().map_or(Ok(()), Frozen::thaw)?,
            }
        }
        Ok(())
    }
}
