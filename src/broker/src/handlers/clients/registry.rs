//! The registry of connected producers and consumers, with their groups and subscriptions.
//!
//! The registry is local to each node and is not replicated, because clients send heartbeats to
//! every node. A client is a member of a group while at least one of its connections is registered.
//! With a group address, `shared` also registers the consumers of the other nodes.
//! `bounds` limits the memory that clients can occupy.

mod bounds;
mod conflicts;
mod filter_changes;
mod group;
pub(crate) mod shared;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use quorumlog_api::{Caller, ClientChannel, Outcome, ServerCommand};
use quorumlog_limits::Quota;
use quorumlog_protocol::body::{ConsumeType, ConsumerData, Heartbeat, MessageModel, Subscription};
use quorumlog_protocol::names::retry_topic;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::bounds::{ClientsError, check_name};
use self::bounds::{GROUPS_PER_CLIENT_MAX, check_bounds};
use self::group::{Channel, Consumers, Hashed, Member, MemberConnection};
pub(crate) use self::group::{Connected, Filters, Location};
use self::state::{Kind, Registration, State, registrations_of};
use super::subscription::{Registered, SubscriptionData, is_by_tag, selects_all};

/// The time without a heartbeat after which a registration is removed (RocketMQ's
/// `CHANNEL_EXPIRED_TIMEOUT`).
pub(crate) const EXPIRE_AFTER: Duration = Duration::from_secs(120);

/// A client whose groups have more topics always sends its subscriptions. Its small heartbeat would
/// otherwise cause a long scan under the lock.
const SCANNED_TOPICS_MAX: usize = 4096;

fn connected(members: Option<&BTreeMap<String, Member>>) -> Vec<Connected> {
    let all = members.into_iter().flatten();
    all.filter_map(|(id, member)| member.newest(id)).collect()
}

/// The members of a clustering group, as their latest heartbeat describes them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clustering {
    /// Whether the members are push consumers, which commit their offsets automatically.
    pub is_push: bool,
    /// See [`ConsumerData::consume_from_where`].
    pub consume_from_where: i32,
}

/// The connected clients of this node.
pub(crate) struct Registry {
    state: RwLock<State>,
    quota: Arc<Quota>,
}

impl Registry {
    /// Creates an empty registry whose memory counts against `quota`.
    pub fn new(quota: Arc<Quota>) -> Self {
        let state = RwLock::default();
        Registry { state, quota }
    }

    /// Registers the groups and subscriptions of a heartbeat.
    ///
    /// Returns the sorted names of the consumer groups whose members or topics changed. A new
    /// subscription version or expression does not count as a change.
    pub(super) fn heartbeat(
        &self,
        channel: &Channel,
        caller: &Caller,
        heartbeat: &Heartbeat,
    ) -> Result<Vec<String>, ClientsError> {
        let location = Location::Local(channel.id());
        self.register(location, Some(channel), caller, heartbeat)
    }

    fn register(
        &self,
        location: Location,
        channel: Option<&Channel>,
        caller: &Caller,
        heartbeat: &Heartbeat,
    ) -> Result<Vec<String>, ClientsError> {
        check_bounds(heartbeat)?;
        let consumers = Vec::from_iter(heartbeat.consumers.iter().map(Hashed::new));
        let now = Instant::now();
        let client = &heartbeat.client_id;
        let mut state = self.state.write();
        // Subscriptions can outlive their connection, so each holds a permit of its own.
        drop(
            self.quota
                .acquire(caller.owner(), state.growth(client, &consumers))?,
        );
        state.register(location, registrations_of(heartbeat), |bytes| {
            self.quota.acquire(caller.owner(), bytes)
        })?;
        let connection = || {
            Box::new(MemberConnection {
                channel: channel.cloned(),
                caller: *caller,
                renewed: now,
                is_guessed: false,
            })
        };
        let charge = |bytes| self.quota.record(caller.owner(), bytes);
        for group in &heartbeat.producer_groups {
            let members = state.producers.entry(group.clone()).or_default();
            let member = members.entry(client.clone()).or_default();
            member.connections.insert(location, connection());
            let groups = state.producer_groups.entry(client.clone()).or_default();
            groups.insert(group.clone());
        }
        let mut changed = BTreeSet::new();
        for consumer in &consumers {
            if state.consume(consumer, heartbeat, location, connection(), charge) {
                changed.insert(consumer.data.group.clone());
            }
        }
        Ok(changed.into_iter().collect())
    }

    /// Returns whether the client's next heartbeat must include its subscriptions
    /// (`IS_SUB_CHANGE`). Must be called before `heartbeat` is registered.
    ///
    /// A client with an SQL92 subscription must always include them. After a reconnection, the
    /// client sends one heartbeat and then none for 30 s. Pulls by tag are served unfiltered during
    /// that time, but only the broker can evaluate an SQL92 filter.
    pub fn needs_subscriptions(&self, heartbeat: &Heartbeat) -> bool {
        let mut subscriptions = heartbeat
            .consumers
            .iter()
            .flat_map(|data| &data.subscriptions);
        if subscriptions.any(|data| !is_by_tag(&data.expression_type)) {
            return true;
        }
        let state = self.state.read();
        let mut scanned = 0;
        let mut is_outdated = |data: &ConsumerData| {
            let group = state.consumers.get(&data.group)?;
            let known = group.members.get(&heartbeat.client_id)?.fingerprint?;
            let mut topics = group.topics.values();
            scanned += topics.len();
            Some(
                known != heartbeat.fingerprint
                    || scanned > SCANNED_TOPICS_MAX
                    || topics.any(|topic| topic.newest.subscription.is_outdated()),
            )
        };
        let mut groups = heartbeat.consumers.iter().take(GROUPS_PER_CLIENT_MAX);
        heartbeat.fingerprint == 0
            || groups.any(|data| is_outdated(data).unwrap_or(heartbeat.without_subscriptions))
    }

    /// Schedules a rebalance notification for a group and returns its due time. Returns `None` if a
    /// notification is already scheduled or the group has no members.
    pub(super) fn plan_notification(&self, group: &str) -> Option<Instant> {
        self.state
            .write()
            .consumers
            .get_mut(group)?
            .plan_notification(Instant::now())
    }

    /// Removes a client's consumer or producer registration on one connection. Returns whether a
    /// consumer group lost a member.
    pub(super) fn unregister(
        &self,
        location: Location,
        client_id: &str,
        group: &str,
        consumer: bool,
    ) -> bool {
        let registration = Registration {
            kind: if consumer {
                Kind::Consumer
            } else {
                Kind::Producer
            },
            group: group.to_string(),
            client: client_id.to_string(),
        };
        self.state.write().leave(location, &registration)
    }

    /// Removes all registrations of a closed connection. Returns the sorted names of the consumer
    /// groups that lost a member.
    pub(super) fn closed(&self, location: Location) -> Vec<String> {
        let mut state = self.state.write();
        let registrations = state.registrations.get(&location).cloned();
        state.leave_all(
            location,
            registrations.into_iter().flatten().map(|(p, _)| p),
        )
    }

    /// Removes the registrations that no heartbeat has renewed for [`EXPIRE_AFTER`]. Returns the
    /// sorted names of the consumer groups that lost a member.
    pub(super) fn expire_clients(&self, now: Instant) -> Vec<String> {
        let mut state = self.state.write();
        let mut expired = Vec::new();
        for (&location, registrations) in &state.registrations {
            for registration in registrations.keys() {
                let connection = state
                    .member(registration)
                    .and_then(|m| m.connections.get(&location));
                if connection
                    .is_none_or(|connection| now.duration_since(connection.renewed) >= EXPIRE_AFTER)
                {
                    expired.push((location, registration.clone()));
                }
            }
        }
        let mut changed = BTreeSet::new();
        for (location, registration) in expired {
            changed.extend(state.leave_all(location, [registration]));
        }
        changed.into_iter().collect()
    }

    /// Returns whether a connection is registered in a consumer group, or else in a producer group.
    pub fn is_registered(&self, connection: u64, group: &str, consumer: bool) -> bool {
        let state = self.state.read();
        let own = state.registrations.get(&Location::Local(connection));
        let mut own = own.into_iter().flat_map(BTreeMap::keys);
        own.any(|entry| entry.group == group && (entry.kind == Kind::Consumer) == consumer)
    }

    /// Returns the group and the client id of each consumer that is registered on a connection.
    pub fn consumers_on(&self, connection: u64) -> Vec<(String, String)> {
        let state = self.state.read();
        let own = state.registrations.get(&Location::Local(connection));
        let own = own.into_iter().flat_map(BTreeMap::keys);
        own.filter(|entry| entry.kind == Kind::Consumer)
            .map(|entry| (entry.group.clone(), entry.client.clone()))
            .collect()
    }

    /// Returns the sorted client ids of a consumer group.
    pub fn members(&self, group: &str) -> Vec<String> {
        let state = self.state.read();
        let group = state.consumers.get(group);
        group.map_or_else(Vec::new, |group| group.members.keys().cloned().collect())
    }

    /// Like [`Self::members`], but without the members that this node knows only from a shared record.
    pub fn local_members(&self, group: &str) -> Vec<String> {
        let state = self.state.read();
        let group = state.consumers.get(group).into_iter();
        let is_local = |location: &Location| matches!(location, Location::Local(_));
        let members = group.flat_map(|group| &group.members);
        let local = members.filter(|(_, member)| member.connections.keys().any(is_local));
        local.map(|(id, _)| id.clone()).collect()
    }

    /// Returns this node's registration of a group's subscription to a topic.
    pub fn registered(&self, group: &str, topic: &str) -> Registered {
        let state = self.state.read();
        let Some(group) = state.consumers.get(group) else {
            return Registered::default();
        };
        let topic = group.topics.get(topic);
        Registered {
            group: true,
            broadcasting: group.message_model == MessageModel::Broadcasting,
            is_push: group.consume_type == ConsumeType::Passively,
            subscription: topic.map(|topic| topic.newest.subscription.clone()),
            has_conflict: topic.is_some_and(|topic| topic.filters.len() > 1),
        }
    }

    /// Returns a signal that is set when a member of a group announces a new filter for a topic.
    pub fn filter_change(&self, group: &str, topic: &str) -> Arc<SetOnce<()>> {
        self.state.read().filter_changes.watch(group, topic)
    }

    /// Returns a group's subscription to a topic, if no member may have another filter for it, and
    /// the time since which that holds.
    pub fn agreed_subscription(
        &self,
        group: &str,
        topic: &str,
    ) -> Option<(Arc<SubscriptionData>, Instant)> {
        let state = self.state.read();
        let group = state.consumers.get(group)?;
        let topic = group.topics.get(topic).filter(|topic| topic.is_agreed())?;
        // A lite pull consumer with assigned queues announces no subscription.
        let is_known = |member: &Member| !member.topics.is_empty();
        group
            .members
            .values()
            .all(is_known)
            .then(|| (topic.newest.subscription.clone(), topic.changed))
    }

    /// Returns each clustering group with each topic of which it does not want every message.
    pub fn selective_subscriptions(&self) -> Vec<(String, String)> {
        let state = self.state.read();
        let mut all = Vec::new();
        for (name, group) in &state.consumers {
            for (topic, known) in &group.topics {
                let wants_all = selects_all(&known.newest.subscription.data.expression);
                if !wants_all && group.message_model == MessageModel::Clustering {
                    all.push((name.clone(), topic.clone()));
                }
            }
        }
        all
    }

    /// Describes the members of a group, if they use the offsets at the broker.
    pub fn clustering_members(&self, name: &str) -> Option<Clustering> {
        let state = self.state.read();
        let group = state.consumers.get(name);
        let group = group.filter(|group| group.message_model == MessageModel::Clustering)?;
        let is_push = group.consume_type == ConsumeType::Passively;
        // Go before 2.1.1 announces every consumer as clustering. Only a push consumer that really
        // is one subscribes to its retries.
        (!is_push || group.topics.contains_key(&retry_topic(name))).then_some(Clustering {
            is_push,
            consume_from_where: group.consume_from_where,
        })
    }

    /// Returns whether the members of a group have different filters for a topic.
    pub fn is_disputed(&self, group: &str, topic: &str) -> bool {
        let state = self.state.read();
        let topic = state
            .consumers
            .get(group)
            .and_then(|group| group.topics.get(topic));
        topic.is_some_and(|topic| !topic.is_agreed())
    }

    /// Returns whether a group has members, and none of them uses the offsets at the broker.
    pub fn only_broadcasts(&self, group: &str) -> bool {
        let state = self.state.read();
        state
            .consumers
            .get(group)
            .is_some_and(Consumers::only_broadcasts)
    }

    /// Returns the client ids of a consumer group. Those with a registration from `ip` come first.
    pub fn members_near(&self, group: &str, ip: IpAddr) -> Vec<String> {
        let state = self.state.read();
        let members = state.consumers.get(group).into_iter();
        let (near, others): (Vec<_>, Vec<_>) =
            members
                .flat_map(|group| &group.members)
                .partition(|(_, member)| {
                    let mut connections = member.connections.values();
                    connections.any(|connection| connection.caller.address.ip() == ip)
                });
        let all = near.into_iter().chain(others);
        all.map(|(id, _)| id.clone()).collect()
    }

    /// Returns whether a member of the group has sent only heartbeats without subscriptions.
    pub fn awaits_subscriptions(&self, group: &str) -> bool {
        let state = self.state.read();
        let group = state.consumers.get(group);
        group.is_some_and(|group| {
            group
                .members
                .values()
                .any(|member| member.fingerprint.is_none())
        })
    }

    /// Returns the newest version of a group's subscription to a topic.
    pub fn subscription(&self, group: &str, topic: &str) -> Option<Subscription> {
        let known = self.registered(group, topic).subscription;
        known.map(|known| known.data.clone())
    }

    /// Returns the settings and subscriptions of a consumer group, or `None` if it has no members.
    pub fn consumer(&self, group: &str) -> Option<ConsumerData> {
        let state = self.state.read();
        let known = state.consumers.get(group)?;
        Some(ConsumerData {
            group: group.to_string(),
            consume_type: known.consume_type,
            message_model: known.message_model,
            consume_from_where: known.consume_from_where,
            subscriptions: known
                .topics
                .values()
                .map(|topic| topic.newest.subscription.data.clone())
                .collect(),
        })
    }

    /// Returns the most recently renewed open connection of each member of a consumer group.
    pub fn connected_consumers(&self, group: &str) -> Vec<Connected> {
        let state = self.state.read();
        connected(state.consumers.get(group).map(|group| &group.members))
    }

    pub fn connected_producers(&self, group: &str) -> Vec<Connected> {
        connected(self.state.read().producers.get(group))
    }

    /// Like [`Registry::connected_producers`], with one connection for each login of a member. A
    /// user thus cannot hide another user's producer by using its client id.
    pub fn producers_by_login(&self, group: &str) -> Vec<Connected> {
        let state = self.state.read();
        let mut all = Vec::new();
        for (id, member) in state.producers.get(group).into_iter().flatten() {
            let mut open: Vec<_> = member.open(id).collect();
            open.sort_by_key(|connection| (connection.caller.login.id(), connection.renewed));
            open.reverse();
            open.dedup_by_key(|connection| connection.caller.login.id());
            all.extend(open);
        }
        all
    }

    pub fn producer_groups(&self) -> Vec<String> {
        self.state.read().producers.keys().cloned().collect()
    }

    /// Returns the consumer groups that subscribe to a topic.
    pub fn subscribers(&self, topic: &str) -> Vec<String> {
        let state = self.state.read();
        let groups = state
            .consumers
            .iter()
            .filter(|(_, group)| group.topics.contains_key(topic));
        groups.map(|(name, _)| name.clone()).collect()
    }

    /// Returns an open connection of the producer with this client id, in any producer group.
    pub fn producer(
        &self,
        client_id: &str,
        is_allowed: impl Fn(&Caller) -> bool,
    ) -> Option<Channel> {
        let state = self.state.read();
        let groups = state.producer_groups.get(client_id)?.iter();
        let members = groups.filter_map(|group| state.producers.get(group)?.get(client_id));
        let connections = members.flat_map(|member| member.connections.values());
        let usable = connections.filter(|known| known.is_open() && is_allowed(&known.caller));
        usable.max_by_key(|open| open.renewed)?.channel.clone()
    }

    /// Returns the locations with a registration that `is_allowed` rejects. Its arguments are the
    /// caller and, for a consumer, the group and the subscribed topics.
    pub fn disallowed(
        &self,
        is_allowed: impl Fn(&Caller, Option<&str>, &Filters) -> bool,
    ) -> Vec<Location> {
        let state = self.state.read();
        let is_valid = |id: &Location, registration: &Registration| {
            let group = (registration.kind == Kind::Consumer).then_some(&*registration.group);
            state.member(registration).is_none_or(|member| {
                let connection = member.connections.get(id);
                connection.is_none_or(|known| is_allowed(&known.caller, group, &member.topics))
            })
        };
        let all = state.registrations.iter();
        let invalid = all.filter(|(id, own)| !own.keys().all(|entry| is_valid(id, entry)));
        invalid.map(|(id, _)| *id).collect()
    }

    /// Returns the newest open connection of one member of a consumer group.
    pub fn member(&self, group: &str, client_id: &str) -> Option<Connected> {
        let state = self.state.read();
        let member = state.consumers.get(group)?.members.get(client_id)?;
        member.newest(client_id)
    }
}

/// Sends a command to a client and returns the answer, or `None` if there is none by `deadline`.
/// A backlogged connection must drain first, so commands cannot grow its send buffer.
pub(crate) async fn call(
    client: &dyn ClientChannel,
    command: ServerCommand,
    deadline: Instant,
) -> Option<Outcome> {
    timeout_at(deadline, client.drained()).await.ok()?;
    timeout_at(deadline, client.call(command)).await.ok()?
}

#[cfg(test)]
mod tests;
