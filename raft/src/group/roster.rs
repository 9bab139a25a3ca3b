//! The brokers that the name servers list under this node's broker name.

use crate::log::base_name;
use crate::types::NodeId;

/// The result of one lookup at all name servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Whether the list is complete: at least one name server responds, and each responding name
    /// server has been up long enough for every running broker to have registered.
    pub is_complete: bool,
    /// The listed brokers, except this process.
    pub brokers: Vec<Registered>,
}

/// A broker that a name server lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registered {
    /// The broker's client address (`host:port`).
    pub address: String,
    /// If the broker is listed as the master, the term with which it registered.
    pub master_term: Option<u64>,
    /// The broker's own description, or `None` if it did not respond.
    pub process: Option<Process>,
}

/// The identity of a running broker.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Process {
    /// The name of the broker's log, which differs between logs that were created separately.
    pub group: String,
    /// The node id in the broker's data directory.
    pub node: NodeId,
    /// A random id of the process.
    pub incarnation: u64,
    /// The address of the broker's peer listener.
    pub peer_address: String,
    /// The term of the broker's last vote.
    pub term: u64,
    /// Whether the broker is the master.
    pub leads: bool,
}

impl Roster {
    /// Returns the responding brokers whose log is `group`, each with its client address.
    pub(crate) fn of_group<'a>(
        &'a self,
        group: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Process)> + Clone {
        let brokers = self.brokers.iter();
        let running = brokers.filter_map(|b| Some((b.address.as_str(), b.process.as_ref()?)));
        running.filter(move |(_, process)| process.group == group)
    }

    /// Returns the address of a running master whose log is no generation of `group`.
    pub(super) fn foreign_master(&self, group: &str) -> Option<&str> {
        let is_foreign =
            |process: &Process| process.leads && base_name(&process.group) != base_name(group);
        let mut brokers = self.brokers.iter();
        let found = brokers.find(|broker| broker.process.as_ref().is_some_and(is_foreign));
        found.map(|broker| broker.address.as_str())
    }

    /// Returns the highest term of any listed master, and of any listed broker of `group`.
    ///
    /// The master of another log counts, because clients cannot distinguish the two logs.
    pub(super) fn highest_term(&self, group: &str) -> u64 {
        let masters = self.brokers.iter().filter_map(|broker| broker.master_term);
        let replicas = self.of_group(group).map(|(_, process)| process.term);
        masters.chain(replicas).max().unwrap_or_default()
    }
}
