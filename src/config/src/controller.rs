//! Membership in controller mode.
//!
//! There is no controller process. The addresses in `controllerAddr` are the voters of the group.
//! A voter's id is in its data directory, so the addresses may change, but their number may not.
//! This module finds the broker's own address and guesses the ids at the other addresses.
//! `node::controller_voters` corrects the guess.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;

use parking_lot::Mutex;

use super::group::{self, MembershipConfig};
use super::read::{ConfigError, Source};

const FORM: &str = "Set controllerAddr=host:port;host:port;host:port to the addresses of the \
                    brokers, with the same value on every broker";

/// The name of the file in the data directory that stores the last known address of each voter,
/// in the order of their ids.
pub const CONTROLLERS_FILE: &str = "controllerAddr";

/// The machine on which a broker looks for its own id and address. A closure implements
/// [`LocalMachine::owner_of`] for the real machine.
pub trait LocalMachine {
    /// Returns the node id stored in a data directory, or `None` for a new directory.
    fn owner_of(&self, dir: &Path) -> Option<u64>;

    /// Reserves a local address until the process exits, so that brokers that start concurrently
    /// on one machine choose different addresses.
    fn claim(&self, address: &str) -> AddressClaim {
        claim(address)
    }

    /// Returns whether a voter keeps the address at which it last ran.
    fn keeps(&self, address: &str) -> bool {
        self.claim(address) == AddressClaim::Ours
    }
}

/// The real machine, for a command that inspects a node and does not start it. The node may be
/// running, so it keeps an address that is in use.
pub struct Inspection<F>(pub F);

impl<F: Fn(&Path) -> Option<u64>> LocalMachine for Inspection<F> {
    fn owner_of(&self, dir: &Path) -> Option<u64> {
        self.0(dir)
    }

    fn keeps(&self, address: &str) -> bool {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        TcpListener::bind(format!("{host}:0")).is_ok()
    }
}

impl<F: Fn(&Path) -> Option<u64>> LocalMachine for F {
    fn owner_of(&self, dir: &Path) -> Option<u64> {
        self(dir)
    }
}

/// Assigns node ids, starting at 1, to the addresses of a list in their order.
pub fn voters(list: &str) -> BTreeMap<u64, String> {
    (1..).zip(list.split(';').map(str::to_string)).collect()
}

/// Assigns one address of `list` to each node id from 1 to the length of the list.
///
/// The pairs in `known` apply in their order, unless the id or the address is foreign or already
/// assigned. The remaining ids get the remaining addresses in order.
pub fn assign_voters<'a>(
    list: &str,
    known: impl IntoIterator<Item = (u64, &'a str)>,
) -> BTreeMap<u64, String> {
    let mut addresses: Vec<&str> = list.split(';').collect();
    let mut ids = BTreeSet::from_iter(1..=addresses.len() as u64);
    let mut voters = BTreeMap::new();
    for (id, address) in known {
        if let Some(at) = addresses.iter().position(|free| *free == address)
            && ids.remove(&id)
        {
            voters.insert(id, addresses.remove(at).to_string());
        }
    }
    voters.extend(ids.into_iter().zip(addresses.into_iter().map(String::from)));
    voters
}

/// Returns the membership, or `None` if this broker is a learner, and the sorted address list.
pub(super) fn read(
    source: &Source<'_>,
    broker_name: &str,
    machine: &dyn LocalMachine,
    warnings: &mut Vec<String>,
) -> Result<(Option<MembershipConfig>, String), ConfigError> {
    for key in ["dLegerGroup", "dLegerPeers", "dLegerSelfId"] {
        if source.value(key).is_some() {
            warnings.push(source.warn(key, "has no effect in controller mode: see controllerAddr"));
        }
    }
    if source.flag("enableDLegerCommitLog")? {
        return Err(source.error(
            "enableControllerMode",
            "enableControllerMode=true and enableDLegerCommitLog=true are mutually exclusive",
            "Remove one of them. Both modes provide automatic leader election",
        ));
    }
    let list = sorted_addresses(source)?.join(";");
    if source.flag("asyncLearner")? {
        return Ok((None, list));
    }
    let Some((node, peers)) = place(source, &list, machine)? else {
        let text = "does not list this broker, or its address is in use: the broker joins as a \
                    learner, which replicates the log but does not vote";
        warnings.push(source.warn("controllerAddr", text));
        return Ok((None, list));
    };
    let group = MembershipConfig {
        name: broker_name.to_string(),
        node,
        names: peers
            .keys()
            .map(|id| (*id, format!("n{}", id - 1)))
            .collect(),
        peers,
    };
    Ok((Some(group), list))
}

/// Reads and validates `controllerAddr`.
fn sorted_addresses<'s>(source: &'s Source<'_>) -> Result<Vec<&'s str>, ConfigError> {
    let fail = |problem: &str| source.error("controllerAddr", problem, FORM);
    let Some(list) = source.value("controllerAddr") else {
        return Err(fail(
            "enableControllerMode=true needs controllerAddr, which is missing",
        ));
    };
    let addresses = list.split(';').map(str::trim).filter(|one| !one.is_empty());
    // Sort the addresses, so that nothing depends on their order in the file.
    let mut addresses: Vec<&str> = addresses.collect();
    addresses.sort_unstable();
    for (at, address) in addresses.iter().enumerate() {
        group::check_address(address)
            .map_err(|why| fail(&format!("controllerAddr: {address}: {why}")))?;
        if addresses[..at].contains(address) {
            return Err(fail(&format!("controllerAddr: {address} is listed twice")));
        }
    }
    let limit = group::MEMBERS_MAX;
    match addresses.len() {
        1 => Err(fail(
            "controllerAddr names one node: messages would not be replicated",
        )),
        count if count == 0 || count > limit => {
            let problem = format!("controllerAddr names {count} nodes, but must name 2 to {limit}");
            Err(fail(&problem))
        }
        _ => Ok(addresses),
    }
}

/// A voter's own id, and the address of each voter.
type Place = (u64, BTreeMap<u64, String>);

/// Finds this broker in the sorted `list`. Returns `None` if the broker is a learner.
fn place(
    source: &Source<'_>,
    list: &str,
    machine: &dyn LocalMachine,
) -> Result<Option<Place>, ConfigError> {
    let (listed, dir, ip) = (voters(list), source.data_dir(), source.value("brokerIP1"));
    let Some(node) = machine.owner_of(&dir) else {
        return Ok(find_own_id(machine, ip, &listed).map(|node| (node, listed)));
    };
    let recorded = std::fs::read_to_string(dir.join(CONTROLLERS_FILE));
    let recorded = recorded.map_or_else(|_| listed.clone(), |text| voters(text.trim()));
    if recorded.len() != listed.len() {
        return Err(source.error(
            "controllerAddr",
            &format!(
                "controllerAddr names {} nodes, but this group has {} voters",
                listed.len(),
                recorded.len()
            ),
            "List one address for each voter, because voters cannot be added or removed in \
             controller mode. A broker that is not in the list joins as a learner",
        ));
    }
    let Some(last) = recorded.get(&node) else {
        return Ok(None);
    };
    // Brokers that share a machine keep their addresses, in whatever order they start.
    let last_listed = listed.values().find(|address| *address == last);
    let own = last_listed.filter(|last| machine.keeps(last));
    let own = own.or_else(|| find_own_id(machine, ip, &listed).map(|at| &listed[&at]));
    let Some(own) = own.or(last_listed) else {
        return Err(source.error(
            "controllerAddr",
            &format!(
                "{} belongs to a voter that last ran at {last}, but controllerAddr lists no free \
                 address of this machine",
                dir.display()
            ),
            "Put this broker's new address into controllerAddr on every broker, and set brokerIP1 \
             to its host",
        ));
    };
    let known = recorded.iter().map(|(id, address)| (*id, address.as_str()));
    let known = std::iter::once((node, own.as_str())).chain(known);
    Ok(Some((node, assign_voters(list, known))))
}

/// The result of trying to reserve a peer address on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressClaim {
    /// Another process of this machine uses the address.
    Taken,
    /// The address is not local. It belongs to another machine, or to this machine behind NAT.
    Elsewhere,
    /// The address is reserved for this process.
    Ours,
}

/// Returns the key of this node's address in `peers`.
///
/// If exactly one voter has the host `ip` and no other local process uses its address, that voter
/// is this node. Otherwise this node is the first voter whose address it can reserve.
fn find_own_id(
    machine: &dyn LocalMachine,
    ip: Option<&str>,
    peers: &BTreeMap<u64, String>,
) -> Option<u64> {
    let is_named = |address: &str| address.rsplit_once(':').map(|(host, _)| host) == ip;
    let named: Vec<u64> = peers
        .iter()
        .filter(|(_, address)| is_named(address))
        .map(|(id, _)| *id)
        .collect();
    match named[..] {
        [only] if machine.claim(&peers[&only]) != AddressClaim::Taken => Some(only),
        _ => {
            let mut ours = peers
                .iter()
                .filter(|(_, address)| machine.claim(address) == AddressClaim::Ours);
            ours.next().map(|(id, _)| *id)
        }
    }
}

/// Implements [`LocalMachine::claim`] with an abstract Unix socket.
fn claim(address: &str) -> AddressClaim {
    static CLAIMED: Mutex<Option<UnixListener>> = Mutex::new(None);
    let name = SocketAddr::from_abstract_name(format!("quorumlog {address}"));
    let Ok(claimed) = name.and_then(|name| UnixListener::bind_addr(&name)) else {
        return AddressClaim::Taken;
    };
    match TcpListener::bind(address) {
        Ok(_) => {
            *CLAIMED.lock() = Some(claimed);
            AddressClaim::Ours
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse => AddressClaim::Taken,
        Err(_) => AddressClaim::Elsewhere,
    }
}
