//! The node as handlers get it: its configuration and state, its part in the group, its clients.

use std::net::SocketAddrV4;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::RwLock;
use quorumlog_raft::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::clients::Clients;
use super::disk_reads::DiskReads;
use super::errors::unreadable;
use super::long_poll::LongPolls;
use super::offset_commits::OffsetCommits;
use super::pop_claims::PopClaims;
use super::traffic::Traffic;
use crate::api::{Cause, Refusal};
use crate::cluster::Cluster;
use crate::cluster::request::{REPLY_WITHIN, Request};
use crate::config::Config;
use crate::config::live::Values;
use crate::protocol::names;
use crate::protocol::permission::PERM_READ_WRITE;
use crate::store::{
    Command, ReadOutcome, Store, StoreError, SubscriptionGroupConfig, TopicConfig, Wait,
};

/// By then each client has sent its heartbeat to a node that has just started, or was cut off: they do so every 30 s, to
/// the addresses of a route that they ask for every 30 s. Before, the node knows a part of the members only.
const CLIENTS_KNOWN_AFTER: Duration = Duration::from_secs(65);
/// By then each client has asked for routes again: they do so every 30 s.
const ROUTES_KNOWN_AFTER: Duration = Duration::from_secs(35);
/// Commands of one request that are written at a time.
const COMMANDS_AT_ONCE: usize = 64;

pub struct Node {
    /// As its file says; see [`Node::live`].
    pub config: Config,
    /// The changes that were last seen, and the configuration with them.
    live: RwLock<(Values, Arc<Config>)>,
    pub cluster: Cluster,
    pub store: Store,
    pub clients: Arc<Clients>,
    pub long_polls: Arc<LongPolls>,
    pub pop_claims: PopClaims,
    pub disk_reads: DiskReads,
    pub offset_commits: Arc<OffsetCommits>,
    pub traffic: Arc<Traffic>,
    /// Held while runtime info reads messages: a disk that hangs takes one thread.
    pub reading_ages: Arc<tokio::sync::Mutex<()>>,
    /// Retention must delete, and cannot: most of the log is messages that wait.
    pub too_much_waits: AtomicBool,
    /// When this node started, ms since the epoch.
    pub boot_ms: i64,
    /// True once it lets its clients go.
    stops: watch::Sender<bool>,
    /// Counts the sends that leave the choice of the queue to the broker.
    turns: AtomicU32,
}

impl Node {
    pub fn new(config: Config, cluster: Cluster, long_polls: Arc<LongPolls>) -> Node {
        let boot_ms = cluster.group.env().clock.wall_ms();
        Node {
            live: RwLock::new((Values::new(), Arc::new(config.clone()))),
            clients: Arc::default(),
            disk_reads: DiskReads::new(cluster.group.env().writer),
            offset_commits: OffsetCommits::new(cluster.clone()),
            pop_claims: PopClaims::default(),
            traffic: Arc::default(),
            reading_ages: Arc::default(),
            too_much_waits: AtomicBool::new(false),
            boot_ms,
            stops: watch::Sender::new(false),
            turns: AtomicU32::new(0),
            store: cluster.store.clone(),
            long_polls,
            config,
            cluster,
        }
    }

    /// The configuration with what requests have changed.
    pub fn live(&self) -> Arc<Config> {
        let known = self.live.read();
        let news = self
            .store
            .settings(|now| (now.config != known.0).then(|| now.config.clone()));
        let Some(changes) = news else {
            return known.1.clone();
        };
        drop(known);
        let config = Arc::new(self.config.changed(&changes).unwrap_or_else(|why| {
            tracing::error!("what updateBrokerConfig has set does not count on this node: {why}");
            self.config.clone()
        }));
        *self.live.write() = (changes, config.clone());
        config
    }

    /// Has held pulls answered and connections closed, and takes no new ones.
    pub fn stop_serving(&self) {
        self.stops.send_replace(true);
    }

    /// Resolves when this node lets its clients go.
    pub async fn stopping(&self) {
        // The sender is this node's own.
        let _ = self.stops.subscribe().wait_for(|stops| *stops).await;
    }

    /// The broker id that a consumer's next pull is to go to: the leader's. While clients may have routes from before the
    /// leader changed, they find this node by its own id only, and when it stops the leader by its own.
    pub fn suggested_broker(&self) -> u64 {
        let view = self.cluster.group.view();
        let view = view.borrow();
        if !self.config.slave_read
            || !view.leader_changed
            || view.led_since.elapsed() > ROUTES_KNOWN_AFTER
        {
            return 0;
        }
        if *self.stops.borrow() {
            view.leader.unwrap_or_default()
        } else {
            self.config.broker_id()
        }
    }

    /// The address that clients reach this node at; it stands in messages and their ids.
    pub fn address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.config.broker_ip, self.config.listen_port)
    }

    pub fn id(&self) -> NodeId {
        self.config.group.node
    }

    /// Milliseconds since the epoch by the state's clock: messages bear it, and what is due is due by it.
    pub fn now_ms(&self) -> i64 {
        self.cluster.clock.now_ms()
    }

    /// Milliseconds since the epoch by this machine's clock: only to be shown.
    pub fn wall_ms(&self) -> i64 {
        self.cluster.group.env().clock.wall_ms()
    }

    /// The next of `queues` queues, in turn.
    pub fn next_queue(&self, queues: u32) -> i32 {
        let turn = self.turns.fetch_add(1, Ordering::Relaxed);
        (turn % queues.max(1)) as i32
    }

    /// Runs what may wait for the disk on a thread that may block.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let store = self.store.clone();
        let mode = self.cluster.group.env().writer;
        let done = mode.spawn_blocking(move || work(&store)).await;
        done.map_err(|error| Refusal::Busy(error.to_string()))
    }

    /// Has every client had the time to tell this node of itself? A single broker knows what there is to know.
    pub fn knows_all_clients(&self) -> bool {
        let group = &self.cluster.group;
        self.config.group.peers.len() == 1 || !group.changed_within(CLIENTS_KNOWN_AFTER)
    }

    /// A consumer group's settings; the defaults for a new one, where groups may be made.
    pub fn group_or_new(&self, name: &str) -> Result<SubscriptionGroupConfig, Refusal> {
        if let Some(group) = self.store.group(name) {
            return Ok(group);
        }
        if let Err(problem) = names::check_group(name) {
            return Err(Cause::InvalidParameter.refusal(problem.to_string()));
        }
        if !self.may_create_group(name) {
            let remark = format!("subscription group not exist, {name}");
            return Err(Cause::GroupNotFound.refusal(remark));
        }
        Ok(SubscriptionGroupConfig::new(name))
    }

    pub fn may_create_group(&self, group: &str) -> bool {
        let allowed = self.live().auto_create_group || names::is_system_group(group);
        allowed && names::check_group(group).is_ok()
    }

    /// Makes the group that a consumer names, if it is new and may be made.
    pub async fn ensure_group(&self, group: &str, request: &Request) -> Result<(), Refusal> {
        if self.store.group(group).is_some() || !self.may_create_group(group) {
            return Ok(());
        }
        let created = self
            .create_groups(&[group.to_string()], request.arrived + REPLY_WITHIN)
            .await;
        created.map_err(|refusal| Refusal::Busy(refusal.to_string()))
    }

    /// Makes groups and their retry topics, where they are missing.
    pub async fn create_groups(&self, groups: &[String], deadline: Instant) -> Result<(), Refusal> {
        let mut commands = Vec::new();
        for group in groups {
            let config = self.store.group(group).unwrap_or_else(|| {
                let config = SubscriptionGroupConfig::new(group);
                commands.push(Command::EnsureGroup(config.clone()));
                config
            });
            let retry = names::retry_topic(group);
            if self.store.topic(&retry).is_none() {
                let topic = TopicConfig::plain(&retry, config.retry_queues, PERM_READ_WRITE);
                commands.push(Command::EnsureTopic(topic));
            }
        }
        for some in commands.chunks(COMMANDS_AT_ONCE) {
            let written = some.iter();
            try_join_all(written.map(|command| self.cluster.write(command, deadline))).await?;
        }
        Ok(())
    }

    /// How many delay levels there are. Those that the configuration no longer has count as well: messages may
    /// wait there.
    pub fn delay_queues(&self) -> u32 {
        let topic = self.store.topic(names::SCHEDULE_TOPIC);
        topic.map_or(0, |topic| topic.write_queues)
    }
}

/// Reads what is in memory on this task, and what is not on a thread that may wait for the disk.
pub async fn read_queue(
    node: &Node,
    request: &Request,
    read: impl Fn(Wait) -> Result<ReadOutcome, StoreError> + Send + 'static,
) -> Result<ReadOutcome, Refusal> {
    let outcome = match read(Wait::No) {
        Ok(ReadOutcome::WouldBlock) => {
            let read = move || read(Wait::Yes);
            let begun = Instant::now();
            let outcome = node.disk_reads.run(request, read).await?;
            node.traffic.read_took(begun.elapsed());
            outcome
        }
        outcome => outcome,
    };
    outcome.map_err(unreadable)
}
