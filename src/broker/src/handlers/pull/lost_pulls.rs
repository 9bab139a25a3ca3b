//! Wakes the push consumers that have lost their pulls with their previous connection.
//!
//! Go clients, and often Java clients, wait 33 s for such a pull. Only a rebalance that takes the
//! queue away makes them pull again earlier.
//!
//! # Steps
//!
//! 1. A connection pulls or commits for a group, but has queried no offset of it. Its consumer has
//!    thus taken its queues over an earlier connection.
//! 2. The node asks the client for its settings and its queues (`GET_CONSUMER_RUNNING_INFO`). It
//!    stops if all queues are pulled again, or if a rebalance is not known to be safe. It waits
//!    while a rebalance could repeat many messages.
//! 3. The node hides the group's members from that connection, and asks the client to rebalance.
//!    The client commits its offsets and drops its queues.
//! 4. The node shows the members again, and asks for another rebalance. The client takes its
//!    queues, queries their offsets, and pulls.
//!
//! # Safety
//!
//! No other member sees the false list, so no queue changes its owner. A rebalance can repeat
//! everything after the stored offsets, hence the wait in step 2.
//!
//! A client that does not learn an offset in step 4 starts at its `consumeFromWhere`, and can skip
//! messages. `rules` excludes the clients that do so after a timeout, and requires a stored offset
//! in each queue. `offsets` never responds with an error that the other clients would take for a
//! missing offset. If the topic or the group is deleted after step 2, the client gets the offset
//! that it had before.

mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumlog_api::{
    Caller, ClientChannel, ClientRequest, Language, Listener, QueryOffsetRequest, REPLY_WITHIN,
    ServerCommand,
};
use quorumlog_limits::LogRateLimit;
use quorumlog_protocol::access::Grant;
use quorumlog_protocol::body::MessageQueue;
use quorumlog_protocol::names;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::rules::{Obstacle, RunningInfo, Topic};
use super::reconnections::{Watch, key_of};
use super::{Pulls, offsets};
use crate::handlers::clients::registry;
use crate::handlers::naming::has_other_groups;
use crate::routing::endpoint::needs;
use crate::routing::request::Request;

/// The pause before each attempt. A client that has noticed its loss repeats all pulls within it.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);
/// The time after which the attempts end. The lost pulls then time out soon anyway.
const ATTEMPTS_TIME: Duration = Duration::from_secs(20);
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The longest time for which the members are hidden, and the interval of the checks meanwhile.
const HIDDEN_TIME_MAX: Duration = Duration::from_secs(3);
const HIDDEN_INTERVAL: Duration = Duration::from_millis(200);
/// The pauses before a client that lacks its queues is notified again. It would otherwise repeat a
/// failed rebalance only after 20 s.
const REMINDERS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(2)];
/// The most client ids that are tried for one connection of the Go client.
const CLIENT_IDS_MAX: usize = 64;
/// The most queues whose pulls are recorded for one consumer.
const PULLED_MAX: usize = 1024;
/// The approximate memory of a [`Watch`] in bytes, without its group's name.
const WATCH_BYTES: u64 = 256;

static FORCED_LINES: LogRateLimit = LogRateLimit::new();

/// Takes step 1 for the request of a local client, and starts a task for the other steps.
pub(crate) fn observe(node: &Arc<Pulls>, request: &Request) {
    let (Some(_), Some(channel)) = (&node.config.group_address, &request.channel) else {
        return;
    };
    let caller = request.caller;
    let is_known_client = matches!(caller.sdk.language, Language::JAVA | Language::GO);
    if !is_known_client || caller.listener == Listener::Grpc {
        return;
    }
    let (group, topic, queue) = match &request.body {
        ClientRequest::Pull(pull) => (&pull.group, &pull.topic, pull.queue),
        ClientRequest::CommitOffset(commit) => (&commit.group, &commit.topic, commit.queue),
        ClientRequest::QueryOffset(query) => (&query.group, &query.topic, query.queue),
        _ => return,
    };
    let pulled = matches!(request.body, ClientRequest::Pull(_)).then(|| key_of(topic, queue));
    let record = |watch: &mut Watch| {
        if let Some(queues) = watch.pulled.as_mut().filter(|all| all.len() < PULLED_MAX) {
            queues.extend(pulled);
        }
    };
    if node
        .reconnections
        .with_watch(channel.id(), group, record)
        .is_some()
    {
        return;
    }
    let is_candidate = node.live().forces_rebalance && !names::is_system_group(group) && {
        let registered = node.clients.registry().registered(group, topic);
        registered.is_push && !registered.broadcasting
    };
    let registrations = &node.routing.limits.registrations;
    let charge = || registrations.acquire(caller.owner(), WATCH_BYTES + group.len() as u64);
    let Some(Ok(_permit)) = is_candidate.then(charge) else {
        return;
    };
    let has_reconnected = !matches!(request.body, ClientRequest::QueryOffset(_));
    let pulled = has_reconnected.then(|| pulled.into_iter().collect());
    node.reconnections.add(
        channel.id(),
        group,
        Watch {
            pulled,
            offsets: BTreeMap::new(),
            _permit,
        },
    );
    if has_reconnected {
        let consumer = Consumer {
            node: node.clone(),
            channel: channel.clone(),
            caller,
            group: group.clone(),
            first_queue: key_of(topic, queue),
        };
        node.routing
            .tasks
            .spawn_finite("wakeup of a consumer", consumer.run());
    }
}

/// Removes the state of a connection that has closed.
pub(crate) fn connection_closed(node: &Pulls, connection: u64) {
    node.reconnections.remove(connection);
}

/// A member of a consumer group that has reconnected.
struct Consumer {
    node: Arc<Pulls>,
    channel: Arc<dyn ClientChannel>,
    caller: Caller,
    group: String,
    /// The queue of the first request. It distinguishes the members within one Go process.
    first_queue: u64,
}

impl Consumer {
    async fn run(self) {
        let result = tokio::select! {
            biased;
            () = self.channel.closed() => return,
            result = self.wake() => result,
        };
        self.with_watch(|watch| (watch.pulled, watch.offsets) = (None, BTreeMap::new()));
        let (group, client) = (&self.group, self.caller.address);
        match result {
            Err(obstacle) => tracing::debug!(group, %client, ?obstacle, "no rebalance is forced"),
            Ok(()) => {
                if let Some(suppressed) = FORCED_LINES.allow() {
                    tracing::info!(group, %client, suppressed,
                        "forced a reconnected consumer to rebalance, so that it pulls again");
                }
            }
        }
    }

    fn with_watch<T>(&self, look: impl FnOnce(&mut Watch) -> T) -> Option<T> {
        self.node
            .reconnections
            .with_watch(self.channel.id(), &self.group, look)
    }

    async fn wake(&self) -> Result<(), Obstacle> {
        let give_up = Instant::now() + ATTEMPTS_TIME;
        let (client_id, held) = loop {
            sleep(ATTEMPT_INTERVAL).await;
            match self.take_queues_away(give_up).await {
                Err(obstacle) if obstacle.is_temporary() && Instant::now() < give_up => {}
                result => break result?,
            }
        };
        self.notify();
        for pause in REMINDERS {
            sleep(pause).await;
            let info = self.running_info(&client_id).await;
            if info.is_some_and(|info| info.queues.len() >= held) {
                break;
            }
            self.notify();
        }
        Ok(())
    }

    /// Takes steps 2 and 3. Returns the client's id and the number of queues that it had.
    async fn take_queues_away(&self, give_up: Instant) -> Result<(String, usize), Obstacle> {
        let (client_id, info) = self.identify().await.ok_or(Obstacle::NoReport)?;
        rules::check_client(
            self.caller.sdk.language,
            &info,
            &self.node.config.broker_name,
        )?;
        self.check_pulls(&info)?;
        let turn = self.node.reconnections.turns.acquire();
        let turn = timeout_at(give_up, turn).await;
        let _turn = turn.or(Err(Obstacle::NotServing))?;
        self.check_group(&info).await?;
        // The client may have pulled during these waits.
        let info = self.running_info(&client_id).await;
        let info = info.ok_or(Obstacle::NoReport)?;
        self.check_pulls(&info)?;
        self.keep_offsets(&info);
        let forced = &self.node.reconnections.forced;
        forced.fetch_add(1, Ordering::Relaxed);

        let _hidden = self
            .node
            .clients
            .hide_members(self.channel.id(), &self.group);
        self.notify();
        let has_dropped = async {
            let holds_queues = |info: RunningInfo| !info.queues.is_empty();
            sleep(HIDDEN_INTERVAL).await;
            while self.running_info(&client_id).await.is_none_or(holds_queues) {
                sleep(HIDDEN_INTERVAL).await;
            }
        };
        // A client with a fixed allocation keeps its queues.
        let _ = timeout(HIDDEN_TIME_MAX, has_dropped).await;
        Ok((client_id, info.queues.len()))
    }

    fn notify(&self) {
        let group = self.group.clone();
        self.channel.push(ServerCommand::ConsumersChanged { group });
    }

    /// Returns the id and the report of the consumer. Java ignores the id in the request, but Go
    /// reports on any consumer of its process that has the id.
    async fn identify(&self) -> Option<(String, RunningInfo)> {
        let registry = self.node.clients.registry();
        let matched = registry.consumers_on(self.channel.id()).into_iter();
        let matched = matched.filter(|(group, _)| *group == self.group);
        let mut ids: Vec<_> = matched.map(|(_, id)| id).collect();
        // A connection is matched to only some of the members at its address.
        let mut others = registry.members_near(&self.group, self.caller.address.ip());
        others.retain(|id| !ids.contains(id));
        ids.extend(others);
        ids.truncate(match self.caller.sdk.language {
            Language::GO => CLIENT_IDS_MAX,
            _ => 1,
        });
        for id in ids {
            if let Some(info) = self.running_info(&id).await
                && keys_of(&info).any(|key| key == self.first_queue)
            {
                return Some((id, info));
            }
        }
        None
    }

    async fn running_info(&self, client_id: &str) -> Option<RunningInfo> {
        let command = ServerCommand::RunningInfo {
            group: self.group.clone(),
            client_id: client_id.to_string(),
        };
        let answer = registry::call(&*self.channel, command, Instant::now() + ANSWER_WITHIN);
        let reply = answer.await?.ok()?.into_reply()?;
        let parse = async { RunningInfo::parse(&reply.body) };
        self.node.routing.limits.pacer.paced(parse).await
    }

    /// Checks that some queue of the consumer has had no pull on this connection, and that a
    /// rebalance would repeat little.
    fn check_pulls(&self, info: &RunningInfo) -> Result<(), Obstacle> {
        let lacks_pull = self.with_watch(|watch| {
            let pulled = watch.pulled.as_ref();
            pulled.is_some_and(|pulled| keys_of(info).any(|key| !pulled.contains(&key)))
        });
        rules::check_pulls(lacks_pull == Some(true), info, |queue| {
            let bounds = self.node.store.queue_bounds(&queue.topic, queue.queue_id);
            self.stored(queue)..bounds.map_or(0, |(_, end)| end)
        })
    }

    fn stored(&self, queue: &MessageQueue) -> i64 {
        let store = &self.node.store;
        store
            .consumer_offset(&self.group, &queue.topic, queue.queue_id)
            .unwrap_or(0)
    }

    /// Checks that the consumer will get the offset of each queue that it can take.
    async fn check_group(&self, info: &RunningInfo) -> Result<(), Obstacle> {
        let (node, group) = (&self.node, &self.group);
        let registered = node.clients.registry().consumer(group);
        let subscriptions = registered.ok_or(Obstacle::NoReport)?.subscriptions;
        let mut names: BTreeSet<_> = subscriptions.into_iter().map(|data| data.topic).collect();
        names.extend(info.queues.iter().map(|queue| queue.topic.clone()));
        let mut is_shared = Vec::new();
        for name in &names {
            let others = has_other_groups(&node.naming, name).await;
            is_shared.push(others.ok_or(Obstacle::NotServing)?);
        }
        // A commit shows that a leader answers queries, and that the state below is current.
        let barrier = node.routing.read_barrier(Instant::now() + REPLY_WITHIN);
        if barrier.await.is_err() || node.routing.is_stopping() {
            return Err(Obstacle::NotServing);
        }
        let topics = names.iter().zip(is_shared);
        rules::check_group(
            node.store.holds_locks(group, node.log_time_ms()),
            topics.map(|(name, is_shared)| self.topic(name, is_shared)),
        )
    }

    fn topic(&self, name: &str, is_shared: bool) -> Topic {
        let (node, group) = (&self.node, &self.group);
        let query = |queue| QueryOffsetRequest {
            group: group.clone(),
            topic: name.to_string(),
            queue,
            may_start_at_first: names::is_retry_topic(name),
        };
        let request = Request::new(
            ClientRequest::QueryOffset(query(0)),
            self.caller,
            Instant::now(),
        );
        let rule = |grant: &Grant<'_>| needs::client(&request, grant);
        let queues = 0..node
            .store
            .topic(name)
            .map_or(0, |topic| topic.read_queues as i32);
        let is_reset = |queue| node.store.pending_reset(group, name, queue).is_some();
        Topic {
            is_shared,
            may_query: node.routing.authorizer.check(&self.caller, rule).is_ok(),
            has_offsets: queues
                .clone()
                .all(|queue| offsets::is_known(node, &query(queue))),
            has_reset: queues.into_iter().any(is_reset),
        }
    }

    /// Records the offsets of the consumer's queues. A deletion can remove them before step 4.
    fn keep_offsets(&self, info: &RunningInfo) {
        let row = |queue: &MessageQueue| (key_of(&queue.topic, queue.queue_id), self.stored(queue));
        let offsets = info.queues.iter().map(row).collect();
        self.with_watch(|watch| watch.offsets = offsets);
    }
}

fn keys_of(info: &RunningInfo) -> impl Iterator<Item = u64> {
    let queues = info.queues.iter();
    queues.map(|queue| key_of(&queue.topic, queue.queue_id))
}
