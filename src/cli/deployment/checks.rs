//! The checks that span the files of several nodes.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use quorumlog_config::BrokerRole;

use super::backup::{RESTIC_ENVIRONMENT, RESTIC_PASSWORD, check_secrets};
use super::error::FolderError;
use super::folder::Folder;
use super::nodes::{self, Group, Node};

/// Renders and checks the nodes of all groups. Blocks on DNS.
pub(super) fn checked_groups(folder: &Folder) -> Result<Vec<Group>, FolderError> {
    folder.description.check()?;
    let groups = nodes::build(folder)?;
    for group in &groups {
        check(group)?;
        let backup = group.description.backup.as_ref();
        if backup.is_some_and(|backup| backup.repository.is_some()) {
            check_secrets(
                folder.text(RESTIC_PASSWORD),
                folder.text(RESTIC_ENVIRONMENT),
            )?;
        }
        let name = &group.nodes[0].config.group.name;
        if groups
            .iter()
            .filter(|other| other.nodes[0].config.group.name == *name)
            .count()
            > 1
        {
            return Err(FolderError::Field(
                name.clone(),
                "another dLegerGroup for each group",
            ));
        }
        // One client file and one Prometheus job serve all groups.
        if group.nodes[0].is_secured != groups[0].nodes[0].is_secured {
            return Err(FolderError::Mismatch("securityDir"));
        }
    }
    Ok(groups)
}

/// Checks that the nodes form one group, which can have the requested group address.
fn check(Group { description, nodes }: &Group) -> Result<(), FolderError> {
    check_same(nodes, "brokerClusterName", |node| &node.config.cluster)?;
    check_same(nodes, "securityDir", |node| &node.is_secured)?;
    check_same(nodes, "listenPort or brokerGroupAddress", |node| {
        &node.config.group_address
    })?;
    check_members(nodes)?;
    if nodes.iter().all(|node| node.config.name_servers.is_empty()) && description.address.is_some()
    {
        check_same(nodes, "namesrvListenPort", |node| &node.config.namesrv_port)?;
    }
    match description.floating_address() {
        Some(address) => check_keepalived(address, nodes),
        None => Ok(()),
    }
}

fn check_same<T: PartialEq>(
    nodes: &[Node],
    key: &'static str,
    value: impl Fn(&Node) -> &T,
) -> Result<(), FolderError> {
    if nodes.iter().any(|node| value(node) != value(&nodes[0])) {
        return Err(FolderError::Mismatch(key));
    }
    Ok(())
}

fn check_members(nodes: &[Node]) -> Result<(), FolderError> {
    let configs = || nodes.iter().map(|node| &node.config);
    let is_complete = if configs().all(|config| config.is_master_slave()) {
        let masters = configs().filter(|config| config.role == Some(BrokerRole::Master));
        masters.count() == 1
    } else {
        check_same(nodes, "their members", |node| &node.config.group.peers)?;
        check_same(nodes, "dLegerGroup", |node| &node.config.group.name)?;
        configs().all(|config| config.group.peers.len() == nodes.len())
    };
    let ids: BTreeSet<u64> = configs().map(|config| config.broker_id()).collect();
    let has_data_node = configs().any(|config| !config.is_witness);
    if is_complete && has_data_node && ids.len() == nodes.len() {
        Ok(())
    } else {
        Err(FolderError::Incomplete)
    }
}

/// Checks the assumptions of `conf/keepalived.conf`.
fn check_keepalived(address: &str, nodes: &[Node]) -> Result<(), FolderError> {
    if nodes.len() < 3 {
        return Err(FolderError::Keepalived("at least three nodes"));
    }
    for Node { host, config, .. } in nodes {
        if host.parse::<Ipv4Addr>().is_err() || address.parse::<Ipv4Addr>().is_err() {
            return Err(FolderError::Keepalived("IPv4 addresses"));
        }
        if !config.bind_address.is_unspecified() {
            return Err(FolderError::Keepalived("bindAddress=0.0.0.0"));
        }
        if config.web.as_ref().is_none_or(|web| web.host != "0.0.0.0") {
            return Err(FolderError::Keepalived("metricsPromExporterHost=0.0.0.0"));
        }
    }
    check_same(nodes, "metricsPromExporterPort", |node| &node.http_port)
}
