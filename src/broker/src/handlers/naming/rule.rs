//! The rule that chooses the addresses and queues of a route. Pure functions, without I/O.
//!
//! A name server describes its local group from Raft's state (`route`), and other groups from their
//! registrations (`registry`). Both descriptions go through this rule, so name servers that know
//! the same facts return the same route.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_protocol::body::{RouteBroker, TopicRoute};
use quorumlog_protocol::names::{AUTO_CREATE_TOPIC, FRONT};
use quorumlog_protocol::permission::PERM_INHERIT;
use quorumlog_runtime::sabotage::{self, Sabotage};

/// The broker id that producers send to and consumers pull from.
pub(super) const LEADER_ID: u64 = 0;

/// The state of a node according to a name server, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    Serving,
    /// The node does not respond, but the name server itself may be partitioned.
    Unknown,
    /// The node runs, but is not ready for writes, or is in maintenance.
    CutOff,
    Unreachable,
}

/// The node to list as broker 0.
pub(super) struct Leader<'a> {
    pub address: &'a str,
    /// Whether consumers can rely on this node. Otherwise they are offered every follower.
    pub is_serving: bool,
}

/// A reachable node that can be listed under its own broker id.
pub(super) struct Follower<'a> {
    pub id: u64,
    pub address: &'a str,
    /// Whether routes list this node beside a serving leader.
    pub is_listed: bool,
}

/// The write front of one voter.
pub(super) struct Front<'a> {
    pub name: String,
    pub address: &'a str,
    pub condition: Condition,
    pub leads: bool,
}

/// The numbers of queues that one broker name offers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Queues {
    pub read: u32,
    pub write: u32,
}

/// Returns the queues that a write front offers for a topic with the permissions `perm`.
///
/// A front offers all write queues or none, so `hash % routeSize` always selects the same queue id.
/// The *spare* front, which has the group's lowest front name, offers none. See [`home_of`].
///
/// A front offers no read queues, because RocketMQ Connect reads them whatever the permission is.
/// Only a template has them: clients derive the write queues of a new topic from that number.
pub(super) fn front_queues(topic: &str, perm: u32, all: Queues, is_spare: bool) -> Queues {
    let is_template = topic == AUTO_CREATE_TOPIC || perm & PERM_INHERIT != 0;
    if is_spare && !sabotage::on(Sabotage::LeaderFrontUsed) {
        Queues::default()
    } else if is_template || sabotage::on(Sabotage::FrontReadable) {
        all
    } else {
        Queues { read: 0, ..all }
    }
}

/// Returns the front whose address the front `name` has while all nodes serve.
///
/// The leader's front and the `spare` front exchange their addresses. Each node then receives sends
/// under one name, so a retry at another name avoids a failed node. And the names with queues stay
/// the same after an election, so a selector that hashes those names moves no key.
pub(super) fn home_of<'a>(name: &'a str, spare: &'a str, leaders: &'a str) -> &'a str {
    if name == spare {
        leaders
    } else if name == leaders {
        spare
    } else {
        name
    }
}

/// Returns the addresses of a group's own broker name, by broker id.
pub(super) fn addresses<'a>(
    group_address: Option<&str>,
    leader: Option<Leader<'a>>,
    followers: impl Iterator<Item = Follower<'a>>,
) -> BTreeMap<u64, String> {
    if let Some(address) = group_address {
        return BTreeMap::from([(LEADER_ID, address.to_string())]);
    }
    let is_served = leader.as_ref().is_some_and(|leader| leader.is_serving);
    followers
        .filter(|follower| follower.is_listed || !is_served)
        .map(|follower| (follower.id, follower.address.to_string()))
        .chain(leader.map(|leader| (LEADER_ID, leader.address.to_string())))
        .collect()
}

/// Returns the front that receives the sends for the front `name`, or `None` without `fronts`.
///
/// The front of a failed node keeps its name but gets another node's address. Otherwise each send
/// to a powered-off machine would use up its whole timeout. The substitute is the next follower by
/// name: a client tries three broker names, and the leader's failure must not affect all three.
pub(super) fn serving_front<'f, 'a>(name: &str, fronts: &'f [Front<'a>]) -> Option<&'f Front<'a>> {
    fronts.iter().min_by_key(|&front| {
        let other = front.name.as_str();
        let condition = match front.condition {
            Condition::Unknown if other == name => Condition::Serving,
            condition => condition,
        };
        (condition, other != name, front.leads, other < name, other)
    })
}

/// Combines the entries of all groups into a route, sorted by name. Returns `None` without entries.
pub(super) fn merge(mut brokers: Vec<RouteBroker>) -> Option<TopicRoute> {
    let groups: BTreeSet<_> = brokers
        .iter()
        .map(|broker| group_of(&broker.name))
        .collect();
    // A producer retries under another broker name, which must then belong to another group.
    if groups.len() > 1 {
        brokers.retain(|broker| group_of(&broker.name) == broker.name);
    }
    brokers.sort_by(|a, b| a.name.cmp(&b.name));
    (!brokers.is_empty()).then_some(TopicRoute { brokers })
}

/// Returns the group's broker name for the name of a write front, and any other name unchanged.
pub(super) fn group_of(name: &str) -> &str {
    name.rsplit_once(FRONT).map_or(name, |(group, _)| group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_front_moves_to_the_next_follower_in_the_best_condition() {
        // One letter for each node: leader, follower, unknown, cut off, or `-` for unreachable.
        for (nodes, expected) in [
            ("Lff", "012"),
            ("Lcf", "022"),
            ("Lf-", "011"),
            ("-Lf", "212"),
            ("L-f-f", "02244"),
            ("L-u", "002"),
            ("cc-", "010"),
            ("---", "012"),
        ] {
            let front = |(at, letter): (usize, char)| Front {
                name: at.to_string(),
                address: "",
                condition: match letter {
                    'u' => Condition::Unknown,
                    'c' => Condition::CutOff,
                    '-' => Condition::Unreachable,
                    _ => Condition::Serving,
                },
                leads: letter == 'L',
            };
            let fronts: Vec<_> = nodes.char_indices().map(front).collect();
            let serving = fronts
                .iter()
                .filter_map(|own| serving_front(&own.name, &fronts));
            let names: String = serving.map(|front| front.name.as_str()).collect();
            assert_eq!(names, expected, "{nodes}");
        }
    }

    #[test]
    fn a_front_offers_all_write_queues_or_none_and_read_queues_only_of_a_template() {
        for (topic, perm, is_spare, read, write) in [
            ("t", 6, false, 0, 2),
            ("t", 6, true, 0, 0),
            ("t", 7, false, 4, 2),
            (AUTO_CREATE_TOPIC, 2, false, 4, 2),
            (AUTO_CREATE_TOPIC, 7, true, 0, 0),
        ] {
            let offered = front_queues(topic, perm, Queues { read: 4, write: 2 }, is_spare);
            assert_eq!(offered, Queues { read, write }, "{topic} {perm} {is_spare}");
        }
    }

    #[test]
    fn an_unlisted_follower_is_routed_only_without_a_serving_leader() {
        for (group_address, is_serving, expected) in [
            (None, Some(true), &[0, 1][..]),
            (None, Some(false), &[0, 1, 2]),
            (None, None, &[1, 2]),
            (Some("balancer"), None, &[0]),
        ] {
            let address = "node";
            let leader = is_serving.map(|is_serving| Leader {
                address,
                is_serving,
            });
            let followers = (1..=2).map(|id| Follower {
                id,
                address,
                is_listed: id == 1,
            });
            let ids: Vec<_> = addresses(group_address, leader, followers)
                .into_keys()
                .collect();
            assert_eq!(ids, expected);
        }
    }
}
