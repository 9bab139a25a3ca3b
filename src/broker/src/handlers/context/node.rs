//! The context of all handlers: configuration, replicated state, cluster access and reads.

use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use parking_lot::{Mutex, RwLock};
use quorumlog_api::{Caller, Cause, Failure, REPLY_WITHIN};
use quorumlog_config::Config;
use quorumlog_config::live::Values;
use quorumlog_limits::{Charge, Resource, ResponseMemory};
use quorumlog_protocol::access::Actions;
use quorumlog_protocol::message::{Record, property};
use quorumlog_protocol::names;
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_raft::{NodeId, Role, WriteKind};
use quorumlog_store::space::BYTES_PER_MESSAGE;
use quorumlog_store::{
    Command, Store, SubscriptionGroupConfig, TopicConfig, abandoned_destination,
};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::disk_reads::{DiskReads, ReadClass};
use super::headroom::Headroom;
use super::long_poll::LongPolls;
use super::queue_limit;
use super::traffic::Traffic;
use crate::routing::Routing;
use crate::routing::request::Request;
use crate::routing::write::{Messages, Write};

/// The time after a start or a partition until every client has sent this node a heartbeat. Clients
/// refresh routes every 30 s and send heartbeats every 30 s.
const CLIENTS_KNOWN_AFTER: Duration = Duration::from_secs(65);
/// The maximum number of commands that one request proposes concurrently.
const CONCURRENT_COMMANDS_MAX: usize = 64;

/// The most threads that read the log for status reports.
const LAG_READS_MAX: usize = 4;

/// The state of one feature. It dereferences to the [`Context`], so a handler gets both as `node`.
pub(crate) trait Feature: std::ops::Deref<Target = Context> + Send + Sync + 'static {}

/// Implements [`Feature`] for a struct with the field `context`.
macro_rules! impl_feature {
    ($state:ty) => {
        impl $crate::handlers::context::Feature for $state {}

        impl std::ops::Deref for $state {
            type Target = Context;

            fn deref(&self) -> &Context {
                &self.context
            }
        }
    };
}
pub(crate) use impl_feature;

/// The part of a node that all features share.
pub struct Context {
    /// The configuration at the start. `Context::live` includes reloads and run-time changes.
    pub config: Config,
    /// The configuration after the last reload, without run-time changes.
    pub(crate) loaded: watch::Sender<Arc<Config>>,
    /// A cache of the run-time changes and the configuration that results from them.
    live: RwLock<(Values, Arc<Config>)>,
    /// Access to the Raft group and to the other nodes.
    pub routing: Routing,
    /// The replicated state.
    pub(crate) store: Store,
    pub(crate) long_polls: Arc<LongPolls>,
    pub(crate) disk_reads: DiskReads,
    pub(crate) traffic: Arc<Traffic>,
    /// The time at which disk usage last forced this node to delete messages.
    pub(crate) forced_deletion: RwLock<Option<Instant>>,
    headroom: Mutex<Headroom>,
    /// The turns for reading the timestamp that gives a replica's lag.
    pub(crate) lag_reads: Arc<Semaphore>,
    /// The start time of this node, in ms since the Unix epoch.
    pub(crate) boot_ms: i64,
    pub(crate) started: Instant,
}

impl Context {
    pub(crate) fn new(config: Config, routing: Routing, long_polls: Arc<LongPolls>) -> Context {
        let boot_ms = routing.group.env().clock.wall_ms();
        Context {
            live: RwLock::new((Values::new(), Arc::new(config.clone()))),
            loaded: watch::Sender::new(Arc::new(config.clone())),
            lag_reads: Arc::new(Semaphore::new(LAG_READS_MAX)),
            disk_reads: DiskReads::new(
                routing.group.env().writer,
                routing.limits.queued_reads.clone(),
            ),
            traffic: Arc::default(),
            forced_deletion: RwLock::default(),
            headroom: Mutex::default(),
            boot_ms,
            started: Instant::now(),
            store: routing.store.clone(),
            long_polls,
            config,
            routing,
        }
    }

    /// Returns the configuration including the changes made with `updateBrokerConfig`.
    pub(crate) fn live(&self) -> Arc<Config> {
        let known = self.live.read();
        let changed_values = self
            .store
            .settings(|now| (now.config != known.0).then(|| now.config.clone()));
        let Some(changes) = changed_values else {
            return known.1.clone();
        };
        drop(known);
        self.update_live(changes)
    }

    /// Takes the result of [`Config::reloaded`].
    pub(crate) fn reload(&self, config: Arc<Config>) {
        self.loaded.send_replace(config);
        self.update_live(self.store.settings(|now| now.config.clone()));
    }

    fn update_live(&self, changes: Values) -> Arc<Config> {
        // The lock comes first, or an earlier file could replace the result of a reload.
        let mut live = self.live.write();
        let loaded = self.loaded.borrow().clone();
        let config = Arc::new(loaded.changed(&changes).unwrap_or_else(|why| {
            tracing::error!(
                "ignoring an invalid setting from updateBrokerConfig. If it concerns retention, \
                 no messages are deleted until you change it: {why}"
            );
            loaded.changed_where_valid(&changes)
        }));
        *live = (changes, config.clone());
        config
    }

    /// Like [`Context::live`], together with the run-time changes that the result includes.
    pub(crate) fn live_with_overrides(&self) -> (Values, Arc<Config>) {
        self.live();
        self.live.read().clone()
    }

    /// Returns the advertised broker address, which is the store host in messages and message ids.
    pub(crate) fn address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.config.broker_ip, self.config.listen_port)
    }

    /// Returns this node's id in the Raft group.
    pub(crate) fn id(&self) -> NodeId {
        self.config.group.node
    }

    /// Returns log time in ms, for durations and deadlines. It is unrelated to the calendar, so it
    /// must not reach a client or be compared with a store time.
    pub(crate) fn log_time_ms(&self) -> i64 {
        self.routing.clock.log_time_ms()
    }

    /// Returns group wall time in ms since the Unix epoch, for timestamps that clients send or
    /// receive. It can step in either direction.
    pub(crate) fn wall_time_ms(&self) -> i64 {
        self.routing.clock.wall_time_ms()
    }

    /// Returns this machine's system time in ms since the Unix epoch, for display only.
    pub(crate) fn system_time_ms(&self) -> i64 {
        self.routing.group.env().clock.wall_ms()
    }

    /// Returns the system time in this machine's time zone.
    pub(crate) fn local_time(&self) -> DateTime {
        let now = Timestamp::from_millisecond(self.system_time_ms()).unwrap_or_default();
        TimeZone::system().to_datetime(now)
    }

    /// Runs `work` on a blocking thread. Returns [`Failure::Busy`] if the task panics or is
    /// cancelled. Timers use the same threads, so a search belongs in [`Context::query`].
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let store = self.store.clone();
        self.disk_reads
            .run_for_node(ReadClass::Background, move || work(&store))
            .await
    }

    /// Runs one step of a request's query on a thread that consumers, timers and send-backs do not
    /// use. Steps must be short, because other queries and a cancellation wait for their end.
    ///
    /// # Errors
    ///
    /// Fails as [`DiskReads::run`] does.
    pub(crate) async fn query<T: Send + 'static>(
        &self,
        request: &Request,
        step: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let store = self.store.clone();
        self.disk_reads.query(request, move || step(&store)).await
    }

    /// Like [`Context::query`], for the node's own work. It does not wait for clients' queries.
    pub(crate) async fn background_query<T: Send + 'static>(
        &self,
        step: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let store = self.store.clone();
        self.disk_reads
            .run_for_node(ReadClass::BackgroundQuery, move || step(&store))
            .await
    }

    /// Returns whether every client has had time to send this node a heartbeat. This is always true
    /// for a single broker and for a master, to which all clients connect.
    pub(crate) fn knows_all_clients(&self) -> bool {
        let group = &self.routing.group;
        let leads = group.view().borrow().role == Role::Leader;
        (leads && self.config.group.peers.len() == 1) || !group.changed_within(CLIENTS_KNOWN_AFTER)
    }

    /// Checks that the caller may perform one of `actions` on a stored message of `topic`.
    pub(crate) fn check_message(
        &self,
        caller: &Caller,
        topic: &str,
        actions: Actions,
    ) -> Result<(), Failure> {
        self.routing
            .authorizer
            .check(caller, |grant| grant.message(topic, actions))
    }

    /// Like [`Context::check_message`], for a request that reveals or copies a stored record.
    pub(crate) fn check_record(
        &self,
        caller: &Caller,
        record: &Record<'_>,
        actions: Actions,
    ) -> Result<(), Failure> {
        self.check_message(caller, record.real_topic(), actions)?;
        self.check_uncommitted(caller, record)
    }

    /// Checks that the caller has `Get` on the topic, if `record` is another user's transaction.
    /// `Sub` covers only committed messages.
    pub(crate) fn check_uncommitted(
        &self,
        caller: &Caller,
        record: &Record<'_>,
    ) -> Result<(), Failure> {
        let owner = record.properties().value(property::TRANSACTION_OWNER);
        let half = (record.topic() == names::TRANSACTION_HALF_TOPIC).then(|| record.real_topic());
        if owner.is_some()
            && let Some(topic) = half.or_else(|| abandoned_destination(record))
            && self.user_name(caller)?.as_deref() != owner
        {
            self.check_message(caller, topic, Actions::GET)?;
        }
        Ok(())
    }

    /// Returns the name of the caller's user, or `None` if the request needed no login. Fails if
    /// the login has ended.
    pub(crate) fn user_name(&self, caller: &Caller) -> Result<Option<Arc<str>>, Failure> {
        let authorizer = &self.routing.authorizer;
        let name = authorizer.user(caller.login, |user| user.name.as_str().into());
        if name.is_none() && caller.login.id().is_some() {
            let remark = "the user was changed or deleted during the request: log in again";
            return Err(Cause::Denied.refusal(remark));
        }
        Ok(name)
    }

    /// Returns the caller's address for an audit record, with its user if it has one. Fails if the
    /// login has ended.
    pub(crate) fn audited_name(&self, caller: &Caller) -> Result<String, Failure> {
        let ip = caller.address.ip().to_canonical();
        Ok(match self.user_name(caller)? {
            Some(name) => format!("User:{name} at {ip}"),
            None => ip.to_string(),
        })
    }

    /// Admits a write of `request` that grows the usage of `name` by `amount`. The write must hold
    /// the result until its outcome is known.
    pub(crate) fn charge(
        &self,
        resource: Resource,
        request: &Request,
        name: &str,
        amount: u64,
    ) -> Result<Option<Charge>, Failure> {
        let quota = self.routing.limits.stored(resource);
        let charge = (amount > 0).then(|| quota.charge(request.caller.owner(), name, amount));
        Ok(charge.transpose()?)
    }

    /// Returns the disk space class for the copy of a message that `group` has failed to consume.
    ///
    /// # Errors
    ///
    /// Fails if full disks refuse sends, and the copy does not fit into the headroom.
    pub(crate) fn claim_space(&self, group: &str, copy: &Messages) -> Result<WriteKind, Failure> {
        let full = match self.routing.check_space(WriteKind::Messages) {
            Ok(()) => return Ok(WriteKind::Messages),
            Err(Failure::WitnessFull) => return Err(Failure::WitnessFull),
            Err(full) => full,
        };
        self.routing.check_space(WriteKind::State)?;
        let lengths = copy.records().map(|record| record.encoded_len() as u64);
        let bytes = lengths.sum::<u64>() + BYTES_PER_MESSAGE;
        let reserve = self.config.disk_reserve;
        let mut free = self.routing.group.disk_free();
        if self.routing.may_hold_the_log(group) {
            free = free.saturating_add(reserve / 4);
        }
        let fits = self
            .headroom
            .lock()
            .admit(bytes, free, reserve, Instant::now());
        fits.then_some(WriteKind::State).ok_or(full)
    }

    /// Like [`Context::charge`], for a write that stores a group's offsets in `queues`.
    pub(crate) fn charge_offsets(
        &self,
        request: &Request,
        group: &str,
        topic: &str,
        queues: &[i32],
    ) -> Result<Vec<Charge>, Failure> {
        let mut charges = Vec::new();
        for (resource, amount) in self.store.offset_growth(group, topic, queues) {
            charges.extend(self.charge(resource, request, group, amount)?);
        }
        Ok(charges)
    }

    /// Waits until `memory` has `bytes`. A waiting read needs memory itself, so it counts against
    /// `maxQueuedReads`.
    pub(crate) async fn wait_for_memory(
        &self,
        request: &Request,
        memory: &mut ResponseMemory,
        bytes: usize,
    ) -> Result<(), Failure> {
        let queued_reads = &self.routing.limits.queued_reads;
        let _queued = queued_reads.acquire(request.caller.owner(), request.read_weight())?;
        request.wait_for(memory, bytes).await
    }

    /// Like [`Context::charge`], for the topics and groups that `commands` create. The retry and
    /// dead-letter topics of a group are free, because each group has few.
    pub(crate) fn charge_creations(
        &self,
        request: &Request,
        commands: &[Command],
    ) -> Result<Vec<Charge>, Failure> {
        let mut charges = Vec::new();
        let mut charge = |resource, name: &str, exists: bool| {
            charges.extend(self.charge(resource, request, name, (!exists).into())?);
            Ok::<_, Failure>(())
        };
        let is_known = |topic: &str| {
            let belongs = names::group_of(topic).is_some_and(|group| self.store.has_group(group));
            belongs || names::is_pending_topic(topic) || self.store.has_topic(topic)
        };
        let creates_group = commands
            .iter()
            .any(|command| matches!(command, Command::EnsureGroup(_)));
        for command in commands {
            match command {
                Command::EnsureTopic(TopicConfig { name, .. }) if !creates_group => {
                    charge(Resource::AutoCreatedTopics, name, is_known(name))?;
                }
                Command::PutTopic(TopicConfig { name, .. }) => {
                    charge(Resource::Topics, name, is_known(name))?;
                }
                #[cfg(feature = "testing")]
                Command::PutLabeledTopic(TopicConfig { name, .. }, _) => {
                    charge(Resource::Topics, name, is_known(name))?;
                }
                Command::PutTopics(topics) => {
                    for TopicConfig { name, .. } in topics {
                        charge(Resource::Topics, name, is_known(name))?;
                    }
                }
                Command::EnsureGroup(SubscriptionGroupConfig { name, .. }) => {
                    let is_free = names::is_system_group(name) || self.store.has_group(name);
                    charge(Resource::AutoCreatedGroups, name, is_free)?;
                }
                Command::PutGroup(SubscriptionGroupConfig { name, .. }) => {
                    charge(Resource::Groups, name, self.store.has_group(name))?;
                }
                _ => {}
            }
        }
        Ok(charges)
    }

    /// Returns the write of an admin request that may create topics, queues or groups.
    pub(crate) fn creation(&self, request: &Request, command: Command) -> Result<Write, Failure> {
        let commands = std::slice::from_ref(&command);
        let mut charges = self.charge_creations(request, commands)?;
        charges.extend(queue_limit::charge(
            &self.routing,
            request.caller.owner(),
            commands,
        )?);
        Ok(Write {
            guards: vec![Box::new(charges)],
            ..command.into()
        })
    }

    /// Returns a consumer group's settings, or the defaults if the group may be created
    /// automatically. Does not create the group.
    pub(crate) fn group_or_new(&self, name: &str) -> Result<SubscriptionGroupConfig, Failure> {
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

    pub(crate) fn may_create_group(&self, group: &str) -> bool {
        let allowed = self.live().auto_create_group || names::is_system_group(group);
        allowed && names::check_group(group).is_ok()
    }

    /// Returns whether a consumer group is missing because of a deletion within the last `period`.
    pub(crate) fn is_group_deleted_within(&self, group: &str, period: Duration) -> bool {
        let since_ms = self.log_time_ms() - period.as_millis() as i64;
        self.store.is_group_deleted_after(group, since_ms)
    }

    /// Creates a consumer group if it is missing and may be created automatically, unless the group
    /// was deleted after the client sent `request`.
    pub(crate) async fn ensure_group(&self, group: &str, request: &Request) -> Result<(), Failure> {
        if self.store.group(group).is_some() || !self.may_create_group(group) {
            return Ok(());
        }
        // Nodes repeat a long poll after a wakeup, a lost connection or a leader change. Each
        // repetition would otherwise undo the deletion.
        if self.is_group_deleted_within(group, request.age()) {
            return Ok(());
        }
        let created = self.create_groups(&[group.to_string()], request).await;
        created.map_err(|refusal| Failure::Busy(refusal.to_string()))
    }

    /// Creates the missing consumer groups and their missing retry topics. Fails immediately if no
    /// leader is expected, so that a heartbeat does not wait for its deadline.
    pub(crate) async fn create_groups(
        &self,
        groups: &[String],
        request: &Request,
    ) -> Result<(), Failure> {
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
        if !commands.is_empty() && self.routing.leadership().is_lost() {
            let why = "a consumer group cannot be created without a leader";
            return Err(Failure::NoQuorum(why.to_string()));
        }
        let _counted = self.charge_creations(request, &commands)?;
        let deadline = request.deadline.min(request.arrived + REPLY_WITHIN);
        for some in commands.chunks(CONCURRENT_COMMANDS_MAX) {
            let written = some.iter();
            try_join_all(written.map(|command| self.routing.write(command, deadline))).await?;
        }
        Ok(())
    }

    /// Returns the number of delay queues. This includes levels that were removed from the
    /// configuration, because they may still hold pending messages.
    pub(crate) fn delay_queues(&self) -> u32 {
        let topic = self.store.topic(names::SCHEDULE_TOPIC);
        topic.map_or(0, |topic| topic.write_queues)
    }
}
