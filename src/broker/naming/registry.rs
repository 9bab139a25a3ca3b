//! The registry of remote brokers and their topics. Pure state, without I/O.
//!
//! It follows RocketMQ's `RouteInfoManager`, and also understands write fronts: while a group has a
//! live front, all of its fronts stay in the routes, so that queue selectors keep their mapping.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::body::{RegisteredTopic, RegisteredTopics, RouteBroker};
use crate::protocol::names::FRONT;
use crate::protocol::permission::PERM_WRITE;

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
    sends_heartbeats: bool,
    /// Whether the member's heartbeats stopped [`SILENT_AFTER`] ago, for example because its
    /// machine is off.
    is_silent: bool,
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
            .keys()
            .filter(|name| self.serving(name).is_none());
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
        let is_wanted =
            |name: &&String| cluster.is_none_or(|wanted| self.brokers[*name].cluster == wanted);
        let has_route = |topic: &&String| self.settings_by_broker(topic).keys().any(is_wanted);
        self.topics.keys().filter(has_route).cloned().collect()
    }

    /// Returns a topic's settings for each broker name in its route.
    ///
    /// The node behind a write front may lag or be down, but all names of a group must offer the
    /// same queues. So if one front of a group has registered the topic, all its fronts are
    /// included with the group's settings, provided that the group accepts writes to the topic.
    fn settings_by_broker(&self, topic: &str) -> BTreeMap<&String, &RegisteredTopic> {
        let mut settings_by_broker = BTreeMap::new();
        let Some(brokers) = self.topics.get(topic) else {
            return settings_by_broker;
        };
        let accepts_writes = |settings: &RegisteredTopic| {
            settings.perm & PERM_WRITE as i32 != 0 && settings.write_queues > 0
        };
        for (name, settings) in brokers {
            let group = group_of(name);
            if name == group || name == topic || !self.brokers.contains_key(group) {
                settings_by_broker.insert(name, settings);
            } else if let Some(settings) = brokers.get(group).filter(|topic| accepts_writes(topic))
            {
                settings_by_broker
                    .extend(self.fronts_of(group).map(|(front, _)| (front, settings)));
            }
        }
        settings_by_broker
    }

    fn fronts_of(&self, group: &str) -> impl Iterator<Item = (&String, &Broker)> + use<'_> {
        let prefix = format!("{group}{FRONT}");
        let from_there = self.brokers.range(prefix.clone()..);
        from_there.take_while(move |(name, _)| name.starts_with(&prefix))
    }

    /// Returns the route of a topic, which is empty if no broker has the topic.
    pub fn route(&self, topic: &str) -> Vec<RouteBroker> {
        let named = self
            .settings_by_broker(topic)
            .into_iter()
            .filter_map(|(name, topic)| {
                let mut broker = self.broker(name)?;
                self.omit_silent(&mut broker);
                let members = self.serving(name)?.members.values();
                let former_leaders = members.filter(|member| member.lost_majority);
                if let Some(latest) = former_leaders.max_by_key(|member| member.term) {
                    let master = broker.addresses.entry(MASTER);
                    master.or_insert_with(|| latest.address.clone());
                }
                let mut members = self.serving(name)?.members.values();
                if let Some(address) = members
                    .next()
                    .and_then(|member| member.group_address.clone())
                {
                    broker.addresses = BTreeMap::from([(MASTER, address)]);
                }
                broker.read_queue_nums = topic.read_queues;
                broker.write_queue_nums = topic.write_queues;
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

    /// Removes the silent members from a route, unless all members are silent. Consumers turn to a
    /// slave only when the route has no master.
    fn omit_silent(&self, broker: &mut RouteBroker) {
        let members = self.serving(&broker.name).map(|broker| &broker.members);
        if let Some(members) = members.filter(|all| all.values().any(|one| !one.is_silent)) {
            broker.addresses.retain(|id, _| !members[id].is_silent);
        }
    }

    /// Returns the entries of the cluster table.
    pub fn brokers(&self) -> Vec<RouteBroker> {
        let names = self.brokers.keys();
        names.filter_map(|name| self.broker(name)).collect()
    }

    /// Returns the broker with this name. For a write front whose node is removed, unreachable or
    /// cut off from the leader, returns another front of the same group.
    fn serving(&self, name: &str) -> Option<&Broker> {
        let group = group_of(name);
        let fronts = self.fronts_of(group).filter(|_| name != group);
        let all = self
            .brokers
            .get(name)
            .into_iter()
            .chain(fronts.map(|(_, front)| front));
        all.filter(|broker| !broker.members.is_empty())
            .min_by_key(|broker| {
                let members = broker.members.values();
                members
                    .map(|member| (member.is_unreachable, member.lost_majority))
                    .min()
            })
    }

    fn broker(&self, name: &str) -> Option<RouteBroker> {
        let broker = self.serving(name)?;
        let members = broker.members.iter();
        Some(RouteBroker {
            name: name.to_string(),
            cluster: broker.cluster.clone(),
            addresses: members
                .map(|(id, member)| (*id, member.address.clone()))
                .collect(),
            read_queue_nums: 0,
            write_queue_nums: 0,
            perm: 0,
            topic_sys_flag: 0,
        })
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

/// Returns the group's broker name for the name of a write front, and any other name unchanged.
pub(crate) fn group_of(name: &str) -> &str {
    name.rsplit_once(FRONT).map_or(name, |(group, _)| group)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broker(id: u64, port: u16) -> Registrant {
        Registrant {
            cluster: "c".into(),
            name: "b".into(),
            id,
            address: format!("h:{port}"),
            ha_address: format!("h:{}", port + 1),
            lists_all_topics: false,
            range: TopicRange::default(),
            lost_majority: false,
            group_address: None,
        }
    }

    fn topics(term: i64, names: &[&str]) -> RegisteredTopics {
        let topic = |name: &&str| RegisteredTopic {
            name: name.to_string(),
            read_queues: 4,
            write_queues: 2,
            perm: 6,
            sys_flag: 0,
        };
        RegisteredTopics {
            term,
            topics: names.iter().map(topic).collect(),
        }
    }

    /// Formats the members of the only broker as `id=address ...`.
    fn members(registry: &Registry) -> String {
        let brokers = registry.brokers();
        let members = brokers.iter().flat_map(|broker| &broker.addresses);
        let members: Vec<_> = members.map(|(id, at)| format!("{id}={at}")).collect();
        members.join(" ")
    }

    #[test]
    fn a_lagging_broker_does_not_restore_a_deleted_topic() {
        let mut registry = Registry::default();
        let front = format!("b{FRONT}n0");
        let (before, after) = (&["A", "B"][..], &["A"][..]);
        for (name, id, port, term, settings, routed) in [
            ("b", 0, 1, 1, before, before),
            (&front, 0, 2, 1, before, before),
            ("b", 0, 11, 2, after, after),
            // The old leader resumes.
            ("b", 0, 1, 1, before, after),
            (&front, 0, 2, 1, before, after),
            // There is no leader.
            ("b", 2, 11, 3, after, after),
            ("b", 1, 1, 3, before, after),
            ("another", 0, 21, 1, before, before),
            ("b", 0, 11, 4, after, before),
        ] {
            let registrant = Registrant {
                name: name.into(),
                lists_all_topics: true,
                ..broker(id, port)
            };
            let taken = registry.register(
                registrant,
                topics(term, settings),
                port.into(),
                Instant::now(),
            );
            assert_eq!(
                registry.topics(None),
                routed,
                "{name} {id} in term {term}: {taken:?}"
            );
        }
        assert_eq!(
            (registry.route("A").len(), registry.route("B").len()),
            (3, 1)
        );
    }

    #[test]
    fn a_leader_without_a_majority_is_broker_0_only_in_routes() {
        let mut registry = Registry::default();
        for (id, port, lost_majority, listed, routed) in [
            (0, 1, false, "0=h:1", "h:1"),
            (1, 1, true, "1=h:1", "h:1"),
            (0, 2, false, "0=h:2 1=h:1", "h:2"),
        ] {
            let registrant = Registrant {
                lost_majority,
                ..broker(id, port)
            };
            let topics = topics(port.into(), &["A", "B"]);
            let registered = registry.register(registrant, topics, port.into(), Instant::now());
            registered.unwrap();
            assert_eq!(members(&registry), listed);
            assert_eq!(registry.route("A")[0].addresses[&MASTER], routed);
        }
    }

    /// Registers broker 0 of `name` in `cluster`, on the connection with the number `port`.
    fn add(registry: &mut Registry, cluster: &str, name: &str, port: u16, lost_majority: bool) {
        let registrant = Registrant {
            cluster: cluster.into(),
            name: name.into(),
            lost_majority,
            ..broker(0, port)
        };
        registry
            .register(
                registrant,
                topics(1, &["A", "B"]),
                port.into(),
                Instant::now(),
            )
            .unwrap();
    }

    #[test]
    fn a_front_that_is_cut_off_from_the_leader_is_served_by_another_node() {
        let mut registry = Registry::default();
        add(&mut registry, "c", "b", 9, false);
        for (cut_off, wanted) in [
            ([false, false], "h:0 h:1"),
            ([true, false], "h:1 h:1"),
            ([true, true], "h:0 h:1"),
        ] {
            for (at, is_cut_off) in cut_off.into_iter().enumerate() {
                add(
                    &mut registry,
                    "c",
                    &format!("b{FRONT}n{at}"),
                    at as u16,
                    is_cut_off,
                );
            }
            let route = registry.route("A");
            let fronts =
                Vec::from_iter(route[1..].iter().map(|broker| &*broker.addresses[&MASTER]));
            assert_eq!(fronts.join(" "), wanted);
        }
    }

    #[test]
    fn a_group_is_lost_until_it_returns_or_is_unregistered() {
        let mut registry = Registry::default();
        for (at, name) in ["a", "b", "c", "c-front-n0"].into_iter().enumerate() {
            add(&mut registry, "x", name, at as u16, false);
        }
        registry.unregister("a", "h:0");
        (0..4).for_each(|connection| registry.connection_closed(connection));
        assert_eq!(registry.lost(), ["x/b", "x/c"]);
        add(&mut registry, "x", "b", 1, false);
        registry.unregister("c", "");
        assert_eq!(registry.lost(), [""; 0]);
    }

    #[test]
    fn a_route_keeps_its_queues_when_a_node_disconnects() {
        let mut registry = Registry::default();
        let names = [
            "b".to_string(),
            format!("b{FRONT}n0"),
            format!("b{FRONT}n1"),
        ];
        let register = |registry: &mut Registry, at: usize, topics| {
            let registrant = Registrant {
                name: names[at].clone(),
                lists_all_topics: true,
                ..broker(0, at as u16)
            };
            registry
                .register(registrant, topics, at as u64, Instant::now())
                .unwrap();
        };
        let addresses = |registry: &Registry, topic| {
            let all = registry
                .route(topic)
                .into_iter()
                .flat_map(|broker| broker.addresses);
            Vec::from_iter(all.map(|(_, address)| address)).join(" ")
        };
        (0..3).for_each(|at| register(&mut registry, at, topics(1, &["A", "B"])));
        assert_eq!(addresses(&registry, "A"), "h:0 h:1 h:2");
        registry.connection_closed(2);
        let mut later = topics(1, &["A", "B", "new"]);
        later.topics[1].perm = 4;
        register(&mut registry, 0, later);
        register(&mut registry, 1, topics(1, &["A", "new"]));
        let routes = ["A", "B", "new"].map(|topic| addresses(&registry, topic));
        assert_eq!(routes, ["h:0 h:1 h:1", "h:0", "h:0 h:1 h:1"]);
        registry.connection_closed(1);
        assert_eq!(addresses(&registry, "A"), "h:0");
        assert_eq!(registry.brokers.len(), 1);
    }

    #[test]
    fn a_route_omits_a_silent_broker_while_another_one_responds() {
        let (mut registry, start) = (Registry::default(), Instant::now());
        for id in 0..3 {
            let all = topics(1, &["A", "B"]);
            let registered = registry.register(broker(id, id as u16), all, id, start);
            registered.unwrap();
        }
        // Broker 2 never sends heartbeats, like a RocketMQ broker with default settings.
        for (seconds, heartbeats, unregistered, routed) in [
            (0, &[0, 1][..], None, &[0, 1, 2][..]),
            (9, &[1], None, &[0, 1, 2]),
            (10, &[1], None, &[1, 2]),
            (11, &[1], Some("h:2"), &[1]),
            (30, &[], None, &[0, 1]),
            (31, &[0], None, &[0]),
        ] {
            let now = start + Duration::from_secs(seconds);
            heartbeats
                .iter()
                .for_each(|id| registry.heartbeat(*id, now));
            registry.unregister("b", unregistered.unwrap_or_default());
            registry.expire(now);
            let ids = Vec::from_iter(registry.route("A")[0].addresses.keys().copied());
            assert_eq!(ids, routed, "after {seconds} s");
            assert!(members(&registry).starts_with("0=h:0 1=h:1"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn masters_and_slaves_register_swap_roles_and_expire() {
        let mut registry = Registry::default();
        let now = Instant::now();
        let both = || topics(1, &["A", "B"]);
        let register = |registry: &mut Registry, registrant, topics| {
            let connection = match &registrant {
                Registrant { address, .. } if address == "h:1" => 1,
                _ => 2,
            };
            registry.register(registrant, topics, connection, now)
        };
        let partly = register(&mut registry, broker(0, 1), topics(1, &["A"]));
        assert_eq!(partly, Err(Rejection::Incremental));
        assert_eq!(register(&mut registry, broker(0, 1), both()), Ok(None));
        let master = Some(("h:1".to_string(), "h:2".to_string()));
        assert_eq!(
            register(&mut registry, broker(1, 11), topics(1, &["A", "C"])),
            Ok(master)
        );
        assert_eq!(members(&registry), "0=h:1 1=h:11");
        // Only the master's topics are used, and it may later register a single topic.
        assert_eq!(registry.topics(None), ["A", "B"]);
        register(&mut registry, broker(0, 1), topics(1, &["D"])).unwrap();
        assert_eq!(registry.topics(None), ["A", "B", "D"]);
        let route = registry.route("D");
        assert_eq!((route.len(), route[0].write_queue_nums), (1, 2));
        assert_eq!(registry.route("C"), []);
        for (read_only, perm) in [(true, 4), (false, 6)] {
            assert_eq!(registry.set_read_only("b", read_only), 3);
            register(&mut registry, broker(0, 1), both()).unwrap();
            assert_eq!(registry.route("A")[0].perm, perm);
        }

        // The slave becomes the master in a later term, so the old master's claim is rejected.
        register(&mut registry, broker(0, 11), topics(2, &["A", "B"])).unwrap();
        assert_eq!(members(&registry), "0=h:11");
        let late = register(&mut registry, broker(0, 1), both());
        assert!(late.unwrap_err().to_string().contains("later term"));
        register(&mut registry, broker(7, 1), both()).unwrap();
        assert_eq!(members(&registry), "0=h:11 7=h:1");

        registry.unregister("b", "h:1");
        assert_eq!(members(&registry), "0=h:11");
        registry.delete_topic("A", None);
        assert_eq!(registry.topics(None), ["B", "D"]);
        registry.expire(now + EXPIRES_AFTER / 2);
        assert_eq!(members(&registry), "0=h:11");
        registry.connection_closed(2);
        assert_eq!(
            (members(&registry), registry.topics(None)),
            (String::new(), Vec::new())
        );
        register(&mut registry, broker(0, 1), both()).unwrap();
        registry.expire(now + EXPIRES_AFTER);
        assert_eq!(members(&registry), "");
    }
}
