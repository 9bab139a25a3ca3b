//! What a name server knows by registration: brokers, and the topics that their masters told. Decisions only.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::SILENT_AFTER;
use crate::protocol::body::{RegisteredTopic, RegisteredTopics, RouteBroker};
use crate::protocol::names::FRONT;
use crate::protocol::permission::PERM_WRITE;

/// As RocketMQ's: a broker that has not registered for so long is gone. One whose connection ends is gone at once.
const EXPIRES_AFTER: Duration = Duration::from_secs(120);
const MASTER: u64 = 0;
/// Of all brokers together.
const TOPICS_MAX: usize = 200_000;
/// The field by which a registration says [`Registrant::names_all_topics`].
pub const ALL_TOPICS: &str = "allTopics";

/// A broker as it registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registrant {
    pub cluster: String,
    pub name: String,
    pub id: u64,
    pub address: String,
    pub ha_address: String,
    /// It has no topics but those that it names. RocketMQ's brokers may name a part.
    pub names_all_topics: bool,
}

struct Member {
    address: String,
    ha_address: String,
    /// Of the two that claim one id, the one with the higher term keeps it.
    term: i64,
    connection: u64,
    seen: Instant,
    is_silent: bool,
}

#[derive(Default)]
struct Broker {
    cluster: String,
    /// By `brokerId`.
    members: BTreeMap<u64, Member>,
    /// By `wipeWritePerm`.
    read_only: bool,
}

/// Topic, then broker name.
type Topics = BTreeMap<String, BTreeMap<String, RegisteredTopic>>;

#[derive(Default)]
pub struct Registry {
    brokers: BTreeMap<String, Broker>,
    topics: Topics,
}

impl Registry {
    /// Takes a registration that came over a connection. The address and the replication address of the master, if it is
    /// another one; the error says why the registration does not count.
    pub fn register(
        &mut self,
        who: Registrant,
        topics: RegisteredTopics,
        connection: u64,
        now: Instant,
    ) -> Result<Option<(String, String)>, String> {
        let is_known = self.brokers.contains_key(&who.name);
        // As in RocketMQ: what a broker tells between two registrations would be taken for all that it has.
        if !is_known && topics.topics.len() == 1 {
            return Err("a broker's first registration names all its topics".to_string());
        }
        if self.topics.len() + topics.topics.len() > TOPICS_MAX {
            return Err(format!("more than {TOPICS_MAX} topics"));
        }
        let broker = self.brokers.entry(who.name.clone()).or_default();
        if let Some(other) = broker.members.get(&who.id)
            && other.address != who.address
            && other.term > topics.term
        {
            return Err(format!(
                "{} is {} of {} in a later term ({})",
                other.address, who.id, who.name, other.term
            ));
        }
        broker.cluster = who.cluster;
        // A master that became a slave, or the other way round.
        broker
            .members
            .retain(|id, member| *id == who.id || member.address != who.address);
        let member = Member {
            address: who.address,
            ha_address: who.ha_address,
            term: topics.term,
            connection,
            seen: now,
            is_silent: false,
        };
        broker.members.insert(who.id, member);
        let first = broker.members.keys().next();
        // A slave may not have heard of a deletion yet.
        let may_be_behind = who.names_all_topics && who.id != MASTER && is_known;
        if first == Some(&who.id) && !may_be_behind {
            if who.names_all_topics {
                forget_topics_of(&who.name, &mut self.topics);
            }
            for topic in topics.topics {
                let brokers = self.topics.entry(topic.name.clone()).or_default();
                brokers.insert(who.name.clone(), topic);
            }
        }
        let master = broker.members.get(&MASTER).filter(|_| who.id != MASTER);
        Ok(master.map(|master| (master.address.clone(), master.ha_address.clone())))
    }

    /// The broker says that it stops.
    pub fn unregister(&mut self, name: &str, address: &str) {
        self.retain(|broker, member| broker != name || member.address != address);
    }

    /// The connection that these brokers registered over has ended.
    pub fn closed(&mut self, connection: u64) {
        self.retain(|_, member| member.connection != connection);
    }

    /// A heartbeat has come over a connection.
    pub fn heard(&mut self, connection: u64, now: Instant) {
        for member in self
            .members()
            .filter(|member| member.connection == connection)
        {
            member.seen = now;
        }
    }

    fn members(&mut self) -> impl Iterator<Item = &mut Member> {
        self.brokers
            .values_mut()
            .flat_map(|broker| broker.members.values_mut())
    }

    /// Notices who is silent, and forgets who has been for too long.
    pub fn expire(&mut self, now: Instant) {
        for member in self.members() {
            member.is_silent = now.duration_since(member.seen) >= SILENT_AFTER;
        }
        self.retain(|_, member| now.duration_since(member.seen) < EXPIRES_AFTER);
    }

    fn retain(&mut self, stays: impl Fn(&str, &Member) -> bool) {
        for (name, broker) in &mut self.brokers {
            broker.members.retain(|_, member| stays(name, member));
        }
        let gone = self
            .brokers
            .keys()
            .filter(|name| self.serving(name).is_none());
        for name in Vec::from_iter(gone.cloned()) {
            self.brokers.remove(&name);
            forget_topics_of(&name, &mut self.topics);
        }
    }

    pub fn delete_topic(&mut self, name: &str) {
        self.topics.remove(name);
    }

    /// Holds for its write fronts, too, and until the broker is gone. How many topics it has.
    pub fn set_read_only(&mut self, name: &str, read_only: bool) -> usize {
        if let Some(broker) = self.brokers.get_mut(name) {
            broker.read_only = read_only;
        }
        self.topics
            .values()
            .filter(|brokers| brokers.contains_key(name))
            .count()
    }

    pub fn topics(&self) -> Vec<String> {
        let offered = |topic: &&String| !self.offers(topic).is_empty();
        self.topics.keys().filter(offered).cloned().collect()
    }

    /// By broker name. A write front's node may be behind or gone, and a queue selector needs the same queues at all times:
    /// so all fronts of a group offer what one does, as long as the group takes writes to it.
    fn offers(&self, topic: &str) -> BTreeMap<&String, &RegisteredTopic> {
        let mut offers = BTreeMap::new();
        let Some(brokers) = self.topics.get(topic) else {
            return offers;
        };
        let takes_writes =
            |told: &RegisteredTopic| told.perm & PERM_WRITE as i32 != 0 && told.write_queues > 0;
        for (name, told) in brokers {
            let group = group_of(name);
            if name == group || name == topic || !self.brokers.contains_key(group) {
                offers.insert(name, told);
            } else if brokers.get(group).is_some_and(takes_writes) {
                offers.extend(self.fronts_of(group).map(|(front, _)| (front, told)));
            }
        }
        offers
    }

    fn fronts_of(&self, group: &str) -> impl Iterator<Item = (&String, &Broker)> + use<'_> {
        let prefix = format!("{group}{FRONT}");
        let from_there = self.brokers.range(prefix.clone()..);
        from_there.take_while(move |(name, _)| name.starts_with(&prefix))
    }

    /// The brokers that have a topic; none where nobody does.
    pub fn route(&self, topic: &str) -> Vec<RouteBroker> {
        let named = self.offers(topic).into_iter().filter_map(|(name, topic)| {
            let mut broker = self.broker(name)?;
            broker.read_queue_nums = topic.read_queues;
            broker.write_queue_nums = topic.write_queues;
            broker.perm = topic.perm;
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

    pub fn brokers(&self) -> Vec<RouteBroker> {
        let names = self.brokers.keys();
        names.filter_map(|name| self.broker(name)).collect()
    }

    /// The broker of that name, or another write front that stands in for one whose node is gone or silent.
    fn serving(&self, name: &str) -> Option<&Broker> {
        let group = group_of(name);
        let fronts = self.fronts_of(group).filter(|_| name != group);
        let all = self
            .brokers
            .get(name)
            .into_iter()
            .chain(fronts.map(|(_, front)| front));
        all.filter(|broker| !broker.members.is_empty())
            .min_by_key(|broker| broker.members.values().all(|member| member.is_silent))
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

fn forget_topics_of(broker: &str, topics: &mut Topics) {
    topics.retain(|_, brokers| {
        brokers.remove(broker);
        !brokers.is_empty()
    });
}

/// The broker name that a write front stands for; any other name itself.
fn group_of(name: &str) -> &str {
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
            names_all_topics: false,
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

    /// `id=address ...` of the only broker.
    fn members(registry: &Registry) -> String {
        let brokers = registry.brokers();
        let members = brokers.iter().flat_map(|broker| &broker.addresses);
        let members: Vec<_> = members.map(|(id, at)| format!("{id}={at}")).collect();
        members.join(" ")
    }

    #[test]
    fn nobody_who_is_behind_brings_a_deleted_topic_back() {
        let mut registry = Registry::default();
        let front = format!("b{FRONT}n0");
        let (before, after) = (&["A", "B"][..], &["A"][..]);
        for (name, id, port, term, told, routed) in [
            ("b", 0, 1, 1, before, before),
            (&front, 0, 2, 1, before, before),
            ("b", 0, 11, 2, after, after),
            // The old leader wakes up.
            ("b", 0, 1, 1, before, after),
            (&front, 0, 2, 1, before, after),
            // Nobody leads.
            ("b", 2, 11, 3, after, after),
            ("b", 1, 1, 3, before, after),
            ("another", 0, 21, 1, before, before),
            ("b", 0, 11, 4, after, before),
        ] {
            let who = Registrant {
                name: name.into(),
                names_all_topics: true,
                ..broker(id, port)
            };
            let taken = registry.register(who, topics(term, told), port.into(), Instant::now());
            assert_eq!(
                registry.topics(),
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
    fn a_route_keeps_its_queues_when_a_node_is_gone() {
        let mut registry = Registry::default();
        let names = [
            "b".to_string(),
            format!("b{FRONT}n0"),
            format!("b{FRONT}n1"),
        ];
        let register = |registry: &mut Registry, at: usize, topics| {
            let who = Registrant {
                name: names[at].clone(),
                names_all_topics: true,
                ..broker(0, at as u16)
            };
            registry
                .register(who, topics, at as u64, Instant::now())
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
        registry.closed(2);
        let mut later = topics(1, &["A", "B", "new"]);
        later.topics[1].perm = 4;
        register(&mut registry, 0, later);
        register(&mut registry, 1, topics(1, &["A", "new"]));
        let routes = ["A", "B", "new"].map(|topic| addresses(&registry, topic));
        assert_eq!(routes, ["h:0 h:1 h:1", "h:0", "h:0 h:1 h:1"]);
        registry.closed(1);
        assert_eq!(addresses(&registry, "A"), "h:0");
        assert_eq!(registry.brokers.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn masters_and_slaves_come_change_places_and_go() {
        let mut registry = Registry::default();
        let now = Instant::now();
        let both = || topics(1, &["A", "B"]);
        let register = |registry: &mut Registry, who, topics| {
            let connection = match &who {
                Registrant { address, .. } if address == "h:1" => 1,
                _ => 2,
            };
            registry.register(who, topics, connection, now)
        };
        let partly = register(&mut registry, broker(0, 1), topics(1, &["A"]));
        assert!(partly.unwrap_err().contains("all its topics"));
        assert_eq!(register(&mut registry, broker(0, 1), both()), Ok(None));
        let master = Some(("h:1".to_string(), "h:2".to_string()));
        assert_eq!(
            register(&mut registry, broker(1, 11), topics(1, &["A", "C"])),
            Ok(master)
        );
        assert_eq!(members(&registry), "0=h:1 1=h:11");
        // The master's topics count, and one may come alone later.
        assert_eq!(registry.topics(), ["A", "B"]);
        register(&mut registry, broker(0, 1), topics(1, &["D"])).unwrap();
        assert_eq!(registry.topics(), ["A", "B", "D"]);
        let route = registry.route("D");
        assert_eq!((route.len(), route[0].write_queue_nums), (1, 2));
        assert_eq!(registry.route("C"), []);
        for (read_only, perm) in [(true, 4), (false, 6)] {
            assert_eq!(registry.set_read_only("b", read_only), 3);
            register(&mut registry, broker(0, 1), both()).unwrap();
            assert_eq!(registry.route("A")[0].perm, perm);
        }

        // The slave leads in a later term; what the old master says then comes too late.
        register(&mut registry, broker(0, 11), topics(2, &["A", "B"])).unwrap();
        assert_eq!(members(&registry), "0=h:11");
        let late = register(&mut registry, broker(0, 1), both());
        assert!(late.unwrap_err().contains("later term"));
        register(&mut registry, broker(7, 1), both()).unwrap();
        assert_eq!(members(&registry), "0=h:11 7=h:1");

        registry.unregister("b", "h:1");
        assert_eq!(members(&registry), "0=h:11");
        registry.delete_topic("A");
        assert_eq!(registry.topics(), ["B", "D"]);
        registry.expire(now + EXPIRES_AFTER / 2);
        assert_eq!(members(&registry), "0=h:11");
        registry.closed(2);
        assert_eq!(
            (members(&registry), registry.topics()),
            (String::new(), Vec::new())
        );
        register(&mut registry, broker(0, 1), both()).unwrap();
        registry.expire(now + EXPIRES_AFTER);
        assert_eq!(members(&registry), "");
    }
}
