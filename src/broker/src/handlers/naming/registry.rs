//! The registry of remote brokers and their topics. Pure state, without I/O.
//!
//! It follows RocketMQ's `RouteInfoManager`, and also understands write fronts: while a group has a
//! live front, the fronts of all its voters stay in the routes. [`rule`] chooses the addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use quorumlog_protocol::body::{RegisteredTopic, RegisteredTopics, RouteBroker};
use quorumlog_protocol::names::FRONT;
use quorumlog_protocol::permission::PERM_WRITE;
use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::claims::Claims;
use super::rule::{self, Condition, Follower, Front, Leader, Queues, group_of};

/// Time without contact after which routes avoid a node. It is longer than a restart takes.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
/// Time without a registration or heartbeat after which a broker is removed, as in RocketMQ.
const EXPIRES_AFTER: Duration = Duration::from_secs(120);
/// Time without a heartbeat after which topic routes omit a broker that used to send heartbeats.
/// It is the default of RocketMQ's `brokerNotActiveTimeoutMillis`.
const SILENT_AFTER: Duration = Duration::from_secs(10);
const MASTER: u64 = 0;
/// Maximum number of topics over all brokers.
const TOPICS_MAX: usize = 500_000;
/// Maximum number of lost broker groups that are remembered.
const LOST_MAX: usize = 1_000;

/// The topic names that one part of a registration covers. The default covers all names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicRange {
    /// The first name in the range.
    pub from: Option<String>,
    /// The first name after the range.
    pub before: Option<String>,
}

/// The members of a group that elects its leader, according to that leader. A removed node may not
/// know of its removal, and a node that is down cannot register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Membership {
    /// The client addresses of the voters and the learners.
    pub addresses: BTreeSet<String>,
    /// The names of the voters' write fronts.
    pub fronts: BTreeSet<String>,
    pub leader_front: String,
}

impl Membership {
    fn is_spare(&self, name: &str) -> bool {
        self.fronts.first().is_some_and(|spare| spare == name)
    }

    /// See [`rule::home_of`].
    fn home_of<'a>(&'a self, name: &'a str) -> &'a str {
        match (self.fronts.first(), self.fronts.get(&self.leader_front)) {
            (Some(spare), Some(leaders)) => rule::home_of(name, spare, leaders),
            _ => name,
        }
    }
}

/// The identity that a broker sends with its registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Registrant {
    pub cluster: String,
    pub name: String,
    pub id: u64,
    pub address: String,
    pub ha_address: String,
    /// True if the registration lists every topic of the broker in `range`, so that unlisted topics
    /// are removed. RocketMQ's brokers may list only some of their topics.
    pub lists_all_topics: bool,
    pub range: TopicRange,
    /// True for a leader that has given up broker 0 for lack of a majority. Until there is a new
    /// leader, routes still send producers to it, so that they receive a definite refusal.
    ///
    /// For a write front, true if its node reaches no leader. Another node then serves the front.
    pub lost_majority: bool,
    /// The address that routes contain instead of the members' addresses (`brokerGroupAddress`).
    pub group_address: Option<String>,
    /// See [`Follower::is_listed`].
    pub is_listed: bool,
    pub membership: Option<Membership>,
}

/// The reason for the rejection of a registration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("the first registration of a broker must list all its topics")]
    Incremental,
    #[error("the name server's limit of {TOPICS_MAX} topics would be exceeded")]
    TooManyTopics,
    #[error("{holder} holds brokerId {id} of {name} in a later term ({term})")]
    Superseded {
        holder: String,
        id: u64,
        name: String,
        term: i64,
    },
}

/// One master or slave of a broker name.
struct Member {
    address: String,
    ha_address: String,
    /// If two addresses claim the same broker id, the address with the higher term keeps it.
    term: i64,
    connection: u64,
    last_seen: Instant,
    is_unreachable: bool,
    /// See [`Registrant::lost_majority`].
    lost_majority: bool,
    group_address: Option<String>,
    is_listed: bool,
    sends_heartbeats: bool,
    /// Whether the member's heartbeats stopped [`SILENT_AFTER`] ago, for example because its
    /// machine is off.
    is_silent: bool,
}

impl Member {
    fn condition(&self) -> Condition {
        match (self.is_unreachable, self.lost_majority) {
            (true, _) => Condition::Unreachable,
            (false, true) if !sabotage::on(Sabotage::RegisteredCutOff) => Condition::CutOff,
            (false, _) => Condition::Serving,
        }
    }
}

/// All members that share a broker name.
#[derive(Default)]
struct Broker {
    cluster: String,
    /// The members that registered under the broker name, keyed by `brokerId`.
    members: BTreeMap<u64, Member>,
    /// Whether routes omit the broker's write permission. Set by `mqadmin wipeWritePerm`.
    read_only: bool,
    /// The connection of the broker's first registration, until its last part has arrived.
    first_connection: Option<u64>,
    /// The membership in the latest registration of broker 0.
    membership: Option<Membership>,
}

impl Broker {
    /// Returns the addresses for a topic's route. Silent members are omitted unless all members are
    /// silent, because consumers turn to a slave only when the route has no master.
    fn routed_addresses(&self, is_ordered: bool) -> BTreeMap<u64, String> {
        let all_silent = self.members.values().all(|member| member.is_silent);
        let is_present = |member: &Member| all_silent || !member.is_silent;
        let master = self
            .members
            .get(&MASTER)
            .filter(|member| is_present(member));
        let former_leaders = self.members.values().filter(|member| member.lost_majority);
        let membership = self.membership.as_ref();
        // Producers omit a group without broker 0, which moves the keys of all groups. A follower
        // forwards after the election. Without a majority, a refusal still keeps the order.
        let stand_in = self.members.values().find(|member| {
            membership.is_some_and(|known| known.addresses.contains(&member.address))
                && is_present(member)
                && (member.is_listed || is_ordered)
        });
        let leader = master.or(former_leaders.max_by_key(|member| member.term));
        let leader = leader.map(|member| Leader {
            address: &member.address,
            is_serving: member.condition() == Condition::Serving,
        });
        let leader = leader.or(stand_in.map(|member| Leader {
            address: &member.address,
            is_serving: false,
        }));
        let followers = self
            .members
            .iter()
            .filter(|(id, member)| **id != MASTER && is_present(member))
            .map(|(id, member)| Follower {
                id: *id,
                address: &member.address,
                is_listed: member.is_listed
                    && membership.is_none_or(|known| known.addresses.contains(&member.address)),
            });
        let first = self.members.values().next();
        let group_address = first.and_then(|member| member.group_address.as_deref());
        rule::addresses(group_address, leader, followers)
    }
}

/// Topic settings, keyed by topic name and then by broker name.
type Topics = BTreeMap<String, BTreeMap<String, RegisteredTopic>>;

/// The brokers that have registered with this name server.
#[derive(Default)]
pub(crate) struct Registry {
    brokers: BTreeMap<String, Broker>,
    topics: Topics,
    /// The cluster of each broker group whose last member has vanished without unregistering.
    lost: BTreeMap<String, String>,
    /// The broker names that have had several concurrent members, at most [`LOST_MAX`].
    replicated: BTreeSet<String>,
    pub(super) claims: Claims,
}

impl Registry {
    /// Records a registration that arrived on `connection`. If a slave registers and its master is
    /// known, returns the master's client address and replication address.
    pub fn register(
        &mut self,
        registrant: Registrant,
        topics: RegisteredTopics,
        connection: u64,
        now: Instant,
    ) -> Result<Option<(String, String)>, Rejection> {
        self.check(&registrant, &topics)?;
        let is_known = self.brokers.contains_key(&registrant.name);
        let broker = self.brokers.entry(registrant.name.clone()).or_default();
        self.lost.remove(&registrant.name);
        broker.cluster = registrant.cluster;
        if registrant.id == MASTER {
            broker.membership = registrant.membership;
        }
        // Remove the address's old entry if a master became a slave, or a slave became the master.
        broker
            .members
            .retain(|id, member| *id == registrant.id || member.address != registrant.address);
        let member = Member {
            address: registrant.address,
            ha_address: registrant.ha_address,
            term: topics.term,
            connection,
            last_seen: now,
            is_unreachable: false,
            lost_majority: registrant.lost_majority,
            group_address: registrant.group_address,
            is_listed: registrant.is_listed,
            // A quorumlog node sends heartbeats from its first registration on.
            sends_heartbeats: registrant.lists_all_topics,
            is_silent: false,
        };
        broker.members.insert(registrant.id, member);
        if broker.members.len() > 1 && self.replicated.len() < LOST_MAX {
            self.replicated.insert(registrant.name.clone());
        }
        let first = broker.members.keys().next();
        if !is_known {
            broker.first_connection = Some(connection);
        }
        let is_first_list = broker.first_connection == Some(connection);
        if registrant.range.before.is_none() {
            broker.first_connection = None;
        }
        // A slave may not have applied a topic deletion yet.
        let may_be_behind =
            registrant.lists_all_topics && registrant.id != MASTER && !is_first_list;
        if first == Some(&registrant.id) && !may_be_behind {
            if registrant.lists_all_topics {
                remove_topics_of(&registrant.name, &registrant.range, &mut self.topics);
            }
            for topic in topics.topics {
                let brokers = self.topics.entry(topic.name.clone()).or_default();
                brokers.insert(registrant.name.clone(), topic);
            }
        }
        let master = broker
            .members
            .get(&MASTER)
            .filter(|_| registrant.id != MASTER);
        Ok(master.map(|master| (master.address.clone(), master.ha_address.clone())))
    }

    fn check(&self, registrant: &Registrant, topics: &RegisteredTopics) -> Result<(), Rejection> {
        let known = self.brokers.get(&registrant.name);
        // As in RocketMQ, a single topic means an incremental registration, which must not be
        // mistaken for the broker's full list.
        if known.is_none() && topics.topics.len() == 1 && !registrant.lists_all_topics {
            return Err(Rejection::Incremental);
        }
        let listed = topics.topics.iter();
        let new = listed.filter(|topic| !self.topics.contains_key(&topic.name));
        if self.topics.len() + new.count() > TOPICS_MAX {
            return Err(Rejection::TooManyTopics);
        }
        if let Some(other) = known.and_then(|broker| broker.members.get(&registrant.id))
            && other.address != registrant.address
            && other.term > topics.term
        {
            return Err(Rejection::Superseded {
                holder: other.address.clone(),
                id: registrant.id,
                name: registrant.name.clone(),
                term: other.term,
            });
        }
        Ok(())
    }

    /// Returns the term with which the broker at `address` last registered under `name`.
    pub fn term_of(&self, name: &str, address: &str) -> Option<i64> {
        let mut members = self.brokers.get(name)?.members.values();
        Some(members.find(|member| member.address == address)?.term)
    }

    /// Removes a broker that reports its shutdown, or the record of a lost broker group.
    pub fn unregister(&mut self, name: &str, address: &str) {
        self.retain(|broker, member| broker != name || member.address != address);
        self.lost.remove(name);
    }

    /// Returns whether a broker name has had a replica since this name server started.
    pub fn was_replicated(&self, name: &str) -> bool {
        self.replicated.contains(name)
    }

    /// Returns the lost broker groups, each as `cluster/brokerName`. Tools must not mistake the
    /// remaining groups for the whole cluster.
    pub fn lost(&self) -> Vec<String> {
        let lost = self.lost.iter();
        lost.map(|(name, cluster)| format!("{cluster}/{name}"))
            .collect()
    }

    /// Removes the brokers that registered on a connection that has closed.
    pub fn connection_closed(&mut self, connection: u64) {
        self.retain(|_, member| member.connection != connection);
        self.claims.connection_closed(connection);
    }

    /// Records a heartbeat for the brokers that registered on `connection`.
    pub fn heartbeat(&mut self, connection: u64, now: Instant) {
        for member in self
            .members()
            .filter(|member| member.connection == connection)
        {
            member.last_seen = now;
            member.sends_heartbeats = true;
        }
    }

    fn members(&mut self) -> impl Iterator<Item = &mut Member> {
        self.brokers
            .values_mut()
            .flat_map(|broker| broker.members.values_mut())
    }

    /// Marks members as unreachable after [`UNREACHABLE_AFTER`] and as silent after
    /// [`SILENT_AFTER`], and removes them after [`EXPIRES_AFTER`].
    pub fn expire(&mut self, now: Instant) {
        for member in self.members() {
            let silence = now.duration_since(member.last_seen);
            member.is_unreachable = silence >= UNREACHABLE_AFTER;
            member.is_silent = member.sends_heartbeats && silence >= SILENT_AFTER;
        }
        self.retain(|_, member| now.duration_since(member.last_seen) < EXPIRES_AFTER);
    }

    /// Removes the members that `stays` rejects, and then the broker names that no member serves.
    fn retain(&mut self, stays: impl Fn(&str, &Member) -> bool) {
        for (name, broker) in &mut self.brokers {
            broker.members.retain(|_, member| stays(name, member));
        }
        let gone = self
            .brokers
            .iter()
            .filter(|(name, broker)| broker.members.is_empty() && self.serving(name).is_none())
            .map(|(name, _)| name);
        for name in Vec::from_iter(gone.cloned()) {
            if let Some(broker) = self.brokers.remove(&name)
                && group_of(&name) == name
                && self.lost.len() < LOST_MAX
            {
                self.lost.insert(name.clone(), broker.cluster);
            }
            remove_topics_of(&name, &TopicRange::default(), &mut self.topics);
        }
    }

    /// Removes a topic from the brokers of one cluster, or from all brokers.
    pub fn delete_topic(&mut self, topic: &str, cluster: Option<&str>) {
        let Some(brokers) = self.topics.get_mut(topic) else {
            return;
        };
        brokers
            .retain(|name, _| cluster.is_some_and(|wanted| self.brokers[name].cluster != wanted));
        if brokers.is_empty() {
            self.topics.remove(topic);
        }
    }

    /// Removes or restores the write permission of a broker and its write fronts, and returns the
    /// number of the broker's topics. The setting lasts until the broker is removed.
    pub fn set_read_only(&mut self, name: &str, read_only: bool) -> usize {
        if let Some(broker) = self.brokers.get_mut(name) {
            broker.read_only = read_only;
        }
        self.topics
            .values()
            .filter(|brokers| brokers.contains_key(name))
            .count()
    }

    /// Returns the sorted names of the topics that have a route in one cluster, or in any.
    pub fn topics(&self, cluster: Option<&str>) -> Vec<String> {
        let served: BTreeSet<String> = self
            .brokers()
            .into_iter()
            .filter(|broker| cluster.is_none_or(|wanted| broker.cluster == wanted))
            .map(|broker| broker.name)
            .collect();
        let is_wanted = |name: &&String| served.contains(*name);
        let has_route = |topic: &&String| self.settings_by_broker(topic).keys().any(is_wanted);
        self.topics.keys().filter(has_route).cloned().collect()
    }

    /// Returns a topic's settings for each broker name in its route.
    ///
    /// The node behind a write front may lag or be down, but all names of a group must offer the
    /// same queues. So if one front of a group has registered the topic, all its fronts are
    /// included with the group's settings, provided that the topic is writable and not ordered.
    fn settings_by_broker(&self, topic: &str) -> BTreeMap<&String, &RegisteredTopic> {
        let mut settings_by_broker = BTreeMap::new();
        let Some(brokers) = self.topics.get(topic) else {
            return settings_by_broker;
        };
        let allows_fronts = |settings: &RegisteredTopic| {
            settings.perm & PERM_WRITE as i32 != 0
                && settings.write_queues > 0
                && !settings.is_ordered
        };
        for (name, settings) in brokers {
            let group = group_of(name);
            if name == group || name == topic || !self.brokers.contains_key(group) {
                settings_by_broker.insert(name, settings);
            } else if let Some(settings) = brokers.get(group).filter(|topic| allows_fronts(topic)) {
                settings_by_broker.extend(
                    self.fronts_of(group)
                        .into_iter()
                        .map(|front| (front, settings)),
                );
            }
        }
        settings_by_broker
    }

    fn membership(&self, group: &str) -> Option<&Membership> {
        self.brokers.get(group)?.membership.as_ref()
    }

    /// Returns the names of a group's write fronts. Until a leader has registered, they are the
    /// names that the nodes have registered.
    fn fronts_of(&self, group: &str) -> Vec<&String> {
        if let Some(membership) = self.membership(group)
            && !sabotage::on(Sabotage::RemovedFrontStays)
        {
            return membership.fronts.iter().collect();
        }
        let prefix = format!("{group}{FRONT}");
        let names = self.brokers.range(prefix.clone()..).map(|(name, _)| name);
        names.take_while(|name| name.starts_with(&prefix)).collect()
    }

    /// Returns the route of a topic, which is empty if no broker has the topic.
    pub fn route(&self, topic: &str) -> Vec<RouteBroker> {
        let named = self
            .settings_by_broker(topic)
            .into_iter()
            .filter_map(|(name, topic)| {
                let serving = self.serving(name)?;
                let mut broker = entry(name, serving, serving.routed_addresses(topic.is_ordered));
                let offered = self.queues(name, topic);
                broker.read_queue_nums = offered.read.cast_signed();
                broker.write_queue_nums = offered.write.cast_signed();
                let is_front = group_of(name) != name;
                broker.perm = if is_front {
                    topic.perm & PERM_WRITE as i32
                } else {
                    topic.perm
                };
                if [name, group_of(name)].iter().any(|name| {
                    self.brokers
                        .get(*name)
                        .is_some_and(|broker| broker.read_only)
                }) {
                    broker.perm &= !(PERM_WRITE as i32);
                }
                broker.topic_sys_flag = topic.sys_flag;
                Some(broker)
            });
        named.collect()
    }

    /// Returns the queues of a topic under the broker name `name`.
    fn queues(&self, name: &str, topic: &RegisteredTopic) -> Queues {
        let all = Queues {
            read: topic.read_queues.cast_unsigned(),
            write: topic.write_queues.cast_unsigned(),
        };
        let group = group_of(name);
        // `mqadmin updateTopicPerm` copies the queues of a route's first entry to the topic. That
        // entry is a front while the group's own name is not registered.
        if name == group || name == topic.name || self.serving(group).is_none() {
            return all;
        }
        let membership = self.membership(group);
        let is_spare = membership.is_some_and(|known| known.is_spare(name));
        rule::front_queues(&topic.name, topic.perm.cast_unsigned(), all, is_spare)
    }

    /// Returns the entries of the cluster table.
    pub fn brokers(&self) -> Vec<RouteBroker> {
        let fronts = self.brokers.keys().flat_map(|name| self.fronts_of(name));
        let names: BTreeSet<_> = self.brokers.keys().chain(fronts).collect();
        let entries = names.into_iter().filter_map(|name| {
            let broker = self.serving(name)?;
            let members = broker.members.iter();
            let addresses = members.map(|(id, member)| (*id, member.address.clone()));
            Some(entry(name, broker, addresses.collect()))
        });
        entries.collect()
    }

    /// Returns the broker that receives the requests for `name`, or `None` if routes omit the name.
    fn serving(&self, name: &str) -> Option<&Broker> {
        let group = group_of(name);
        if name == group {
            return self
                .brokers
                .get(name)
                .filter(|broker| !broker.members.is_empty());
        }
        let (names, membership) = (self.fronts_of(group), self.membership(group));
        if !names.iter().any(|front| *front == name) {
            return None;
        }
        let registered = names.into_iter().filter_map(|front| {
            let member = self.brokers.get(front)?.members.values().next()?;
            Some(Front {
                name: front.clone(),
                address: &member.address,
                condition: member.condition(),
                leads: membership.is_some_and(|known| known.leader_front == *front),
            })
        });
        let fronts: Vec<_> = registered.collect();
        let home = membership.map_or(name, |known| known.home_of(name));
        self.brokers.get(&rule::serving_front(home, &fronts)?.name)
    }
}

/// Returns an entry without queues.
fn entry(name: &str, broker: &Broker, addresses: BTreeMap<u64, String>) -> RouteBroker {
    RouteBroker {
        name: name.to_string(),
        cluster: broker.cluster.clone(),
        addresses,
        read_queue_nums: 0,
        write_queue_nums: 0,
        perm: 0,
        topic_sys_flag: 0,
    }
}

fn remove_topics_of(broker: &str, range: &TopicRange, topics: &mut Topics) {
    let from = range.from.clone().unwrap_or_default();
    let before = range.before.clone().map(|name| name.max(from.clone()));
    let range = (Included(from), before.map_or(Unbounded, Excluded));
    let emptied = topics.extract_if(range, |_, brokers| {
        brokers.remove(broker);
        brokers.is_empty()
    });
    emptied.for_each(drop);
}

#[cfg(test)]
mod tests;
