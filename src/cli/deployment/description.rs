//! The file `cluster.yaml`. It holds no secret, and no absolute path of the admin's machine.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;
use std::path::PathBuf;

use quorumlog_client::tls::issuer::parse_host;
use quorumlog_config::live::Values;
use quorumlog_config::{KeyError, check_public_key, node_id};
use serde::{Deserialize, Serialize};

use super::backup::Backup;
use super::error::{FolderError, require};
use super::revision::Revision;

pub(super) const FILE: &str = "cluster.yaml";
const HEADER: &str = "\
# The description of this cluster. Edit it, and run the script `deploy` beside it.
# docs/guides/changes.md describes the fields. The file holds no secret, so you can keep it in Git.
";
const PEER_PORT: u16 = 40911;
/// The keys that follow from the fields of the description.
pub(super) const DERIVED_KEYS: [&str; 5] = [
    "brokerName",
    "brokerIP1",
    "dLegerPeers",
    "dLegerSelfId",
    "witness",
];

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Description {
    /// The last revision that this file has seen. `apply` writes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// The Debian package of all machines, relative to the folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub package: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Values::is_empty")]
    pub keys: Values,
    /// The data nodes of the first group are the name servers, unless a key names others.
    pub groups: Vec<GroupDescription>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GroupDescription {
    /// The `brokerName`.
    pub name: String,
    /// The host of the group address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub external_balancer: bool,
    /// Whether the group replaces a RocketMQ group, and must not start without its data.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub needs_import: bool,
    #[serde(default, skip_serializing_if = "Values::is_empty")]
    pub keys: Values,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// More commands for the drills, by their names. `{id}` and `{host}` stand for the node.
    #[serde(default, skip_serializing_if = "Values::is_empty")]
    pub drills: Values,
    /// The nodes by `dLegerSelfId`. In the other modes, the id is only a label.
    pub nodes: BTreeMap<String, NodeDescription>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeDescription {
    /// The node's machine. An IPv6 address has no brackets.
    pub host: String,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub witness: bool,
    /// The `host:port` in `dLegerPeers`, unless it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// A `broker.conf` that replaces the template, relative to the folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Values::is_empty")]
    pub keys: Values,
}

impl Description {
    pub fn parse(text: &str) -> Result<Description, FolderError> {
        // Only this type rejects a repeated name. A map would drop the first of two nodes.
        serde_norway::from_str::<serde_norway::Value>(text)?;
        Ok(serde_norway::from_str(text)?)
    }

    pub fn text(&self) -> String {
        HEADER.to_string() + &serde_norway::to_string(self).expect("the paths are UTF-8")
    }

    /// Returns the machines and the group addresses, which the certificate must name.
    pub fn hosts(&self) -> Vec<String> {
        let mut hosts = Vec::new();
        for group in &self.groups {
            hosts.extend(group.nodes.values().map(|node| node.host.clone()));
            hosts.extend(group.address.clone());
        }
        hosts
    }

    /// Checks everything that needs no rendered file. Hosts, ids and the fields of a backup are
    /// then safe in file names, shell commands and units.
    pub fn check(&self) -> Result<(), FolderError> {
        require(!self.groups.is_empty(), "groups", "at least one group")?;
        let mut seen = BTreeSet::new();
        for name in self.hosts() {
            let is_plain = host(&name).is_ok_and(|parsed| parsed == name);
            require(
                is_plain,
                &name,
                "an IP address or a lowercase DNS name, without a port",
            )?;
            if !seen.insert(name.clone()) {
                return Err(FolderError::SharedHost(name));
            }
        }
        seen.clear();
        for group in &self.groups {
            require(
                seen.insert(group.name.clone()),
                &group.name,
                "another name for each group",
            )?;
            group.check()?;
        }
        check_keys(&self.keys)
    }
}

impl GroupDescription {
    /// Returns the group address if keepalived moves it between the hosts.
    pub fn floating_address(&self) -> Option<&str> {
        self.address.as_deref().filter(|_| !self.external_balancer)
    }

    /// Returns the value of `dLegerPeers`.
    pub fn peers(&self) -> String {
        let entries = self
            .nodes
            .iter()
            .map(|(id, node)| format!("{id}-{}", node.peer_address()));
        entries.collect::<Vec<_>>().join(";")
    }

    /// Takes the nodes' peer addresses from a value of `dLegerPeers`.
    pub fn set_peers(&mut self, list: &str) -> Result<(), FolderError> {
        for (id, address) in peer_entries(list) {
            let node = self.nodes.get_mut(id).ok_or(FolderError::Incomplete)?;
            if node.peer_address() != address {
                node.peer = Some(address.to_string());
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), FolderError> {
        require(!self.nodes.is_empty(), &self.name, "at least one node")?;
        for (id, node) in &self.nodes {
            require(node_id(id).is_some(), id, "an id such as n3")?;
            check_keys(&node.keys)?;
        }
        for (name, command) in &self.drills {
            require(
                !command.trim().contains('\n'),
                name,
                "a command of one line",
            )?;
        }
        if let Some(backup) = &self.backup {
            let has_data = self
                .nodes
                .get(&backup.node)
                .is_some_and(|node| !node.witness);
            require(
                has_data,
                "backup.node",
                "the id of a data node of the group",
            )?;
            backup.check()?;
        }
        check_keys(&self.keys)
    }
}

impl NodeDescription {
    fn peer_address(&self) -> String {
        let default = || format!("{}:{PEER_PORT}", bracketed(&self.host));
        self.peer.clone().unwrap_or_else(default)
    }
}

/// A node only warns of an unknown key, so a typo would roll through the cluster without effect.
fn check_keys(keys: &Values) -> Result<(), FolderError> {
    for key in keys.keys() {
        require(
            !DERIVED_KEYS.contains(&key.as_str()),
            key,
            "the fields of the group and its nodes",
        )?;
        check_public_key(key).map_err(|error| match error {
            KeyError::Secret(key) => FolderError::Secret(key),
            error => FolderError::Key(error),
        })?;
    }
    Ok(())
}

/// Splits a value of `dLegerPeers` into ids and addresses.
pub(super) fn peer_entries(list: &str) -> impl Iterator<Item = (&str, &str)> {
    list.split(';')
        .filter_map(|entry| entry.trim().split_once('-'))
}

/// Returns the host of `host:port`, without brackets.
pub(super) fn host_of(address: &str) -> Option<String> {
    host(address.rsplit_once(':')?.0).ok()
}

/// Returns a host in the form that a port can follow.
pub(super) fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_string()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("use one IP address or DNS name, without a port")]
pub(super) struct InvalidHost;

/// Parses a host. The result is safe as a file name, and as a word in a shell command.
pub(super) fn host(text: &str) -> Result<String, InvalidHost> {
    parse_host(text)
        .filter(|host| !host.starts_with('*'))
        .ok_or(InvalidHost)
}
