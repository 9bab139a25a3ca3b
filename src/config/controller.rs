//! Membership in controller mode.
//!
//! There is no controller process. The addresses in `controllerAddr` are the voters of the group,
//! and node ids follow from their sorted order. The list therefore must not change after the first
//! start.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::Path;

use parking_lot::Mutex;

use super::group::{self, MembershipConfig};
use super::read::{ConfigError, Source};

const FORM: &str = "Set controllerAddr=host:port;host:port;host:port to the addresses of the brokers, with the same value on every broker";

/// The name of the file in the data directory that stores the sorted `controllerAddr` list.
pub const CONTROLLERS_FILE: &str = "controllerAddr";

/// A function that returns the node id stored in a data directory, or `None` for a new directory.
pub type OwnerOf<'a> = &'a dyn Fn(&Path) -> Option<u64>;

/// Assigns node ids, starting at 1, to the addresses of a sorted `controllerAddr` list.
pub fn voters(list: &str) -> BTreeMap<u64, String> {
    (1..).zip(list.split(';').map(str::to_string)).collect()
}

/// Returns the membership, or `None` if this broker is a learner, and the sorted address list.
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
    if source.flag("enableDLegerCommitLog")? {
        return Err(source.error(
            "enableControllerMode",
            "enableControllerMode=true and enableDLegerCommitLog=true are mutually exclusive",
            "Remove one of them. Both modes provide automatic leader election",
        ));
    }
    let fail = |problem: &str| source.error("controllerAddr", problem, FORM);
    let Some(list) = source.value("controllerAddr") else {
        return Err(fail(
            "enableControllerMode=true needs controllerAddr, which is missing",
        ));
    };
    let addresses = list.split(';').map(str::trim).filter(|one| !one.is_empty());
    // Sort the addresses, so that node ids do not depend on their order in the file.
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
        1 => {
            return Err(fail(
                "controllerAddr names one node: messages would not be replicated",
            ));
        }
        count if count == 0 || count > limit => {
            let problem = format!("controllerAddr names {count} nodes, but must name 2 to {limit}");
            return Err(fail(&problem));
        }
        _ => {}
    }
    let list = addresses.join(";");
    let peers = voters(&list);
    let dir = source.data_dir();
    // A changed list would assign the node ids to different nodes.
    if let Ok(before) = std::fs::read_to_string(dir.join(CONTROLLERS_FILE))
        && before.trim() != list
    {
        return Err(source.error(
            "controllerAddr",
            &format!(
                "controllerAddr was {} when this group was created",
                before.trim()
            ),
            "Restore that value, because voters cannot be added, removed or moved in controller mode. A broker that is not in the list joins as a learner",
        ));
    }
    let node = owner_of(&dir).or_else(|| find_own_id(source.value("brokerIP1"), &peers));
    let Some(node) = node.filter(|node| peers.contains_key(node)) else {
        let text = "does not list this broker, or its address is in use: the broker joins as a learner, which replicates the log but does not vote";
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

/// The result of trying to reserve a peer address on this machine.
#[derive(PartialEq, Eq)]
enum Claim {
    Taken,
    /// The address is not local. It belongs to another machine, or to this machine behind NAT.
    Elsewhere,
    Ours,
}

/// Returns the id of this node among the voters.
///
/// If exactly one voter has the host `ip` and no other local process uses its address, that voter
/// is this node. Otherwise this node is the first voter whose address it can reserve.
fn find_own_id(ip: Option<&str>, peers: &BTreeMap<u64, String>) -> Option<u64> {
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

/// Reserves a local address until the process exits, so that brokers that start concurrently on one
/// machine choose different addresses.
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
