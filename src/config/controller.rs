//! `enableControllerMode`: the group is its own controller, and the addresses in `controllerAddr` are its voters.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;

use parking_lot::Mutex;

use super::read::Source;
use super::{ConfigError, MembershipConfig, group};

const FORM: &str = "Write controllerAddr=host:port;host:port;host:port, the same on every broker, with the brokers' own addresses";

/// The file in a node's directory that keeps the sorted list.
pub const KEPT: &str = "controllerAddr";

/// Tells the node that a directory belongs to, if it has been used.
pub type OwnerOf<'a> = &'a dyn Fn(&Path) -> Option<u64>;

/// The voters by their ids, from the sorted list of their addresses.
pub fn voters(list: &str) -> BTreeMap<u64, String> {
    (1..).zip(list.split(';').map(str::to_string)).collect()
}

/// The group if this broker is one of its voters, and the sorted list of their addresses.
pub(super) fn read(
    source: &Source<'_>,
    broker_name: &str,
    owner_of: OwnerOf<'_>,
    warnings: &mut Vec<String>,
) -> Result<(Option<MembershipConfig>, String), ConfigError> {
    for key in ["dLegerGroup", "dLegerPeers", "dLegerSelfId"] {
        if source.value(key).is_some() {
            warnings.push(source.warn(key, "has no effect in controller mode: see controllerAddr"));
        }
    }
    if source.flag("enableDLegerCommitLog", false)? {
        return Err(source.error(
            "enableControllerMode",
            "enableControllerMode=true and enableDLegerCommitLog=true exclude each other",
            "Remove one: both make a group that elects its leader itself",
        ));
    }
    let fail = |problem: &str| source.error("controllerAddr", problem, FORM);
    let Some(list) = source.value("controllerAddr") else {
        return Err(fail(
            "enableControllerMode=true needs controllerAddr, which is missing",
        ));
    };
    let addresses = list.split(';').map(str::trim).filter(|one| !one.is_empty());
    // Sorted: in which order a file lists them has no meaning.
    let mut addresses: Vec<&str> = addresses.collect();
    addresses.sort_unstable();
    for (at, address) in addresses.iter().enumerate() {
        group::check_address(address)
            .map_err(|why| fail(&format!("controllerAddr: {address}: {why}")))?;
        if addresses[..at].contains(address) {
            return Err(fail(&format!("controllerAddr: {address} is there twice")));
        }
    }
    let limit = group::MEMBERS_MAX;
    match addresses.len() {
        1 => {
            return Err(fail(
                "controllerAddr names one node: messages would have one copy",
            ));
        }
        count if count == 0 || count > limit => {
            let problem = format!("controllerAddr names {count} nodes; allowed are 2 to {limit}");
            return Err(fail(&problem));
        }
        _ => {}
    }
    let list = addresses.join(";");
    let peers = voters(&list);
    let dir = super::dir(source);
    // The nodes' ids follow from their places in the list: with another list a node would be taken for another one.
    if let Ok(before) = std::fs::read_to_string(dir.join(KEPT))
        && before.trim() != list
    {
        return Err(source.error(
            "controllerAddr",
            &format!(
                "controllerAddr was {} when this group was founded",
                before.trim()
            ),
            "Write that again: voters cannot be added, removed or moved in controller mode; a broker that is not in the list joins without a vote",
        ));
    }
    let node = owner_of(&dir).or_else(|| find_itself(source.value("brokerIP1"), &peers));
    let Some(node) = node.filter(|node| peers.contains_key(node)) else {
        let text = "does not name this broker, or its address is taken: it is a learner, which has every message and no vote";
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

/// What this machine says of an address.
#[derive(PartialEq, Eq)]
enum Claim {
    Taken,
    /// It is another machine's, or this one's behind a translation.
    Elsewhere,
    Ours,
}

/// The only node with the broker's address, unless another process here is that node; then the first whose address is free.
fn find_itself(ip: Option<&str>, peers: &BTreeMap<u64, String>) -> Option<u64> {
    let is_named = |address: &str| address.rsplit_once(':').map(|(host, _)| host) == ip;
    let named: Vec<u64> = peers
        .iter()
        .filter(|(_, address)| is_named(address))
        .map(|(id, _)| *id)
        .collect();
    match named[..] {
        [only] if claim(&peers[&only]) != Claim::Taken => Some(only),
        _ => {
            let mut ours = peers
                .iter()
                .filter(|(_, address)| claim(address) == Claim::Ours);
            ours.next().map(|(id, _)| *id)
        }
    }
}

/// Takes an address that this process can listen on, until it ends: brokers that start together on one machine each find
/// another one.
fn claim(address: &str) -> Claim {
    static CLAIMED: Mutex<Option<UnixListener>> = Mutex::new(None);
    let name = SocketAddr::from_abstract_name(format!("quorumlog {address}"));
    let Ok(claimed) = name.and_then(|name| UnixListener::bind_addr(&name)) else {
        return Claim::Taken;
    };
    match TcpListener::bind(address) {
        Ok(_) => {
            *CLAIMED.lock() = Some(claimed);
            Claim::Ours
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse => Claim::Taken,
        Err(_) => Claim::Elsewhere,
    }
}
