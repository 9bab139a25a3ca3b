//! The old members that a restored group fences. All functions are pure.
//!
//! Each data node calls the peer addresses in its file `fence-list`. A run gives every data node the
//! addresses that any of them has, so the list outlasts the replacement of machines. The admin's
//! folder keeps a copy for a restore, after which no node has the list. Other runs never install that
//! copy, because the folder of a second admin would undo a dismissal.

use std::collections::BTreeSet;

use quorumlog_config::check_address;

use super::survey::Survey;
use crate::deployment::description::host_of;

/// The file in the data directory with one address in each line.
pub(super) const FENCE_LIST: &str = "fence-list";

pub(super) type Addresses = BTreeSet<String>;

/// Returns the peer addresses of all described members.
pub(super) fn described(survey: &Survey) -> Addresses {
    let configs = survey.wanted.group.nodes.iter().map(|node| &node.config);
    let peers = configs.flat_map(|config| config.group.peers.values());
    // A single broker has only a placeholder.
    let valid = peers.filter(|address| check_address(address).is_ok());
    valid.cloned().collect()
}

/// Returns the addresses in the lists of the hosts.
pub(super) fn on_hosts(survey: &Survey) -> Addresses {
    let hosts = survey.observed.hosts.values();
    let lists = hosts.filter_map(|host| host.store_files.get(FENCE_LIST));
    let addresses = lists.flat_map(|list| list.split_whitespace());
    addresses.map(String::from).collect()
}

/// Returns whether `address` is on one of the `hosts`.
pub(super) fn is_on(address: &str, hosts: &[String]) -> bool {
    host_of(address).is_some_and(|host| hosts.contains(&host))
}

/// Returns the `addresses` that have left the description, and are not `dismissed`.
/// An old node at a described address needs no call, because it meets the new group as a peer.
pub(super) fn remaining(
    mut addresses: Addresses,
    survey: &Survey,
    dismissed: &[String],
) -> Addresses {
    let described = described(survey);
    let skipped = survey.wanted.skipped.iter().map(|node| node.host.clone());
    let skipped: Vec<_> = skipped.collect();
    addresses.retain(|address| {
        check_address(address).is_ok()
            && !described.contains(address)
            && !is_on(address, &skipped)
            && !dismissed.contains(address)
    });
    addresses
}
