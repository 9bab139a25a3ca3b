//! The broker groups in the cluster tables of name servers.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use quorumlog_protocol::names::FRONT;

use super::route::ClusterInfo;

/// A broker group as the name servers list it, or as `--broker` names it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerGroup {
    /// The `brokerName`. It is empty with `--broker`.
    pub name: String,
    /// The `brokerClusterName`. It is empty with `--broker`.
    pub cluster: String,
    /// The client addresses in the order of `brokerId`. A lost group has no address.
    pub addresses: Vec<String>,
    /// Whether a name server lists a leader or master.
    pub has_leader: bool,
    /// The further addresses that other name servers list under this name.
    pub listed_elsewhere: BTreeSet<String>,
}

/// The broker group with this name has no address.
#[derive(Debug, thiserror::Error)]
#[error(
    "the name servers have lost all nodes of this broker group. Start the nodes, or run \
     `quorumlog broker-group forget {0}` if the group was removed"
)]
pub struct LostGroup(String);

impl BrokerGroup {
    /// Returns the addresses.
    ///
    /// # Errors
    ///
    /// Fails for a lost group.
    pub fn reachable_at(&self) -> Result<&[String], LostGroup> {
        if self.addresses.is_empty() {
            return Err(LostGroup(self.name.clone()));
        }
        Ok(&self.addresses)
    }

    /// Prefixes `text` with the group's name, if the name is known.
    pub fn label(&self, text: impl std::fmt::Display) -> String {
        match self.name.as_str() {
            "" => text.to_string(),
            name => format!("{name}: {text}"),
        }
    }
}

/// Returns the registered and the lost groups of one name server. Write fronts are skipped.
pub fn groups_of(info: ClusterInfo) -> Vec<BrokerGroup> {
    let registered = info
        .broker_addr_table
        .into_values()
        .map(|data| BrokerGroup {
            name: data.broker_name,
            cluster: data.cluster,
            has_leader: data.broker_addrs.contains_key(&0),
            addresses: data.broker_addrs.into_values().collect(),
            listed_elsewhere: BTreeSet::new(),
        });
    let lost = info.lost_brokers.into_iter();
    let lost = lost.map(|(cluster, name)| BrokerGroup {
        name,
        cluster,
        ..BrokerGroup::default()
    });
    let all = registered.chain(lost);
    all.filter(|group| !group.name.contains(FRONT)).collect()
}

/// Keeps one entry per name: the first with a leader, or else the first with an address.
pub fn merge_groups(listed: impl Iterator<Item = BrokerGroup>) -> Vec<BrokerGroup> {
    let rank = |group: &BrokerGroup| (group.has_leader, !group.addresses.is_empty());
    let mut groups = BTreeMap::<String, BrokerGroup>::new();
    let mut addresses = BTreeMap::<String, BTreeSet<String>>::new();
    for group in listed {
        let known = addresses.entry(group.name.clone()).or_default();
        known.extend(group.addresses.iter().cloned());
        match groups.entry(group.name.clone()) {
            Entry::Vacant(entry) => drop(entry.insert(group)),
            Entry::Occupied(mut entry) if rank(&group) > rank(entry.get()) => {
                entry.insert(group);
            }
            Entry::Occupied(_) => {}
        }
    }
    for group in groups.values_mut() {
        let mut further = addresses.remove(&group.name).unwrap_or_default();
        further.retain(|address| !group.addresses.contains(address));
        group.listed_elsewhere = further;
    }
    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::split_addresses;

    #[test]
    fn a_group_is_lost_only_if_no_name_server_has_its_address() {
        let group = |name: &str, address: &str, has_leader| BrokerGroup {
            name: name.into(),
            addresses: split_addresses(address).map(String::from).collect(),
            has_leader,
            ..BrokerGroup::default()
        };
        let listed = [
            group("c", "", false),
            group("b", "", false),
            group("a", "h:1", false),
            group("a", "h:2", true),
            group("b", "h:3", false),
            group("a", "h:4", true),
        ];
        let mut expected = [3, 4, 0].map(|at| listed[at].clone());
        expected[0].listed_elsewhere = BTreeSet::from(["h:1", "h:4"].map(String::from));
        assert_eq!(merge_groups(listed.into_iter()), expected);
    }
}
