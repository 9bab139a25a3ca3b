//! Renders the configuration file of each node, and validates it with the parser of the nodes.

use std::net::IpAddr;
use std::path::Path;

use quorumlog_config::{BrokerRole, Config, ConfigErrors, security_dir};

use super::description::{FILE, GroupDescription, bracketed};
use super::draft::{Draft, SECURITY_DIR, properties};
use super::error::FolderError;
use super::folder::{Folder, SECRET_KEYS};
use super::template::fill;

pub(super) const TEMPLATE: &str = include_str!("templates/broker.conf");
pub(super) const DATA_DIR: &str = "/var/lib/quorumlog/store";
const DESCRIBED: &str = "From cluster.yaml.";

/// A node with a valid configuration.
pub(super) struct Node {
    /// The node's id in the description.
    pub id: String,
    /// The node's machine. An IPv6 address has no brackets.
    pub host: String,
    /// The text of `broker.conf`.
    pub text: String,
    pub config: Config,
    pub http_port: u16,
    /// Whether the node uses the generated certificate and admin.
    pub is_secured: bool,
}

/// The nodes of one group, in the order of their ids.
pub(super) struct Group {
    pub description: GroupDescription,
    pub nodes: Vec<Node>,
}

impl Group {
    pub fn data_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.config.is_witness)
    }

    pub fn first_data_node(&self) -> &Node {
        self.data_nodes()
            .next()
            .expect("a checked group has a data node")
    }

    /// Returns whether the group fails over automatically.
    pub fn elects(&self) -> bool {
        self.first_data_node().config.group.peers.len() >= 3
    }

    /// Returns the name servers of the group, such as `a:9876;b:9876`.
    pub fn name_servers(&self) -> String {
        let mut addresses = self.nodes[0].config.name_servers.clone();
        if addresses.is_empty() {
            for Node { config, .. } in self.data_nodes() {
                addresses.push(format!("{}:{}", config.broker_host, config.namesrv_port));
            }
        }
        addresses.join(";")
    }
}

/// Renders the nodes of all groups. Blocks on DNS.
pub(super) fn build(folder: &Folder) -> Result<Vec<Group>, FolderError> {
    let described = &folder.description.groups;
    let first = build_group(folder, &described[0], None)?;
    if described.len() == 1 {
        return Ok(vec![first]);
    }
    described
        .iter()
        .map(|group| build_group(folder, group, Some(&first)))
        .collect()
}

/// Renders one group. In a cluster, `first` is the first group as it would be without the others.
fn build_group(
    folder: &Folder,
    group: &GroupDescription,
    first: Option<&Group>,
) -> Result<Group, FolderError> {
    let mut nodes = Vec::new();
    for (id, node) in &group.nodes {
        let mut draft = draft(folder, group, id)?;
        if let Some(first) = first.filter(|_| !node.witness && draft.get("namesrvAddr").is_none()) {
            let reason = "All groups register with the name servers of the first group.";
            draft.set("namesrvAddr", &first.name_servers(), reason);
            if first.description.name == group.name {
                draft.set_default("namesrvListenPort", "9876", reason);
            }
        }
        let base = node.base.as_ref().map_or("", |path| folder.text(path));
        let checked = validate(draft, id, &node.host);
        nodes.push(checked.map_err(|error| at_source(error, base, id))?);
    }
    Ok(Group {
        description: group.clone(),
        nodes,
    })
}

fn draft(folder: &Folder, group: &GroupDescription, id: &str) -> Result<Draft, FolderError> {
    let node = &group.nodes[id];
    let mut draft = match &node.base {
        Some(path) => Draft::new(path, folder.text(path))?,
        None => Draft {
            origin: format!("hosts/{}/broker.conf", node.host),
            text: fill(
                TEMPLATE,
                &[
                    ("HOST", &node.host),
                    ("PEERS", &group.peers()),
                    ("ID", id),
                    ("NAME", &group.name),
                ],
            ),
        },
    };
    let mut derived = vec![
        ("brokerName", group.name.clone()),
        ("brokerIP1", node.host.clone()),
    ];
    if draft.get("dLegerPeers").is_some() {
        derived.extend([
            ("dLegerPeers", group.peers()),
            ("dLegerSelfId", id.to_string()),
        ]);
    }
    if node.witness || draft.get("witness").is_some() {
        derived.push(("witness", node.witness.to_string()));
    }
    let derived = derived
        .into_iter()
        .map(|(key, value)| (key.to_string(), value));
    draft.apply(&derived.collect(), DESCRIBED)?;
    let reason = "The systemd unit can write only below /var/lib/quorumlog.";
    draft.set("storePathRootDir", DATA_DIR, reason);
    for keys in [&folder.description.keys, &group.keys, &node.keys] {
        draft.apply(keys, DESCRIBED)?;
    }
    draft.apply(&properties(folder.text(SECRET_KEYS)), "From secrets.conf.")?;
    add_addresses(&mut draft, group.address.as_deref());
    if group.floating_address().is_some() {
        let reason = "The nodes report a dead group address, and a stopped keepalived.";
        draft.set_default("brokerGroupAddressCheck", "keepalived", reason);
    }
    if draft.get("securityDir").is_none() {
        let hosts: Vec<_> = group.nodes.values().map(|node| node.host.clone()).collect();
        add_peer_security(&mut draft, &hosts);
    }
    Ok(draft)
}

/// Adds the HTTP port and the group address.
fn add_addresses(draft: &mut Draft, group_host: Option<&str>) {
    let host = draft.get("brokerIP1").unwrap_or_default();
    let bound = draft.get("bindAddress");
    let reason = "Prometheus and the probes of the group address connect from other machines.";
    draft.set_default(
        "metricsPromExporterHost",
        bound.as_deref().unwrap_or("0.0.0.0"),
        reason,
    );
    let reason = "The port of the metrics, the probes and the web page.";
    draft.set_default("metricsPromExporterPort", "5557", reason);
    if !is_ip_address(&host) {
        draft.set_default("webHostNames", &host, "Browsers may use this name.");
    }
    if let Some(group_host) = group_host {
        let port = draft.get("listenPort");
        let port = port.as_deref().unwrap_or("10911");
        let address = format!("{}:{port}", bracketed(group_host));
        let reason = "Routes name only this address, so a failover needs no route refresh.";
        draft.set("brokerGroupAddress", &address, reason);
    }
}

/// Adds the security settings that producers and consumers do not notice.
fn add_peer_security(draft: &mut Draft, hosts: &[String]) {
    if draft.get("clusterSecretFile").is_none() {
        let file = format!("{SECURITY_DIR}/{}", security_dir::SECRET);
        let reason = "The nodes authenticate each other. Clients are not affected.";
        draft.set("clusterSecretFile", &file, reason);
        let reason = "Existing name servers do not know the new secret.";
        draft.set_default("clusterSecretForNamesrv", "false", reason);
    }
    let mut addresses = hosts.to_vec();
    addresses.retain(|host| is_ip_address(host));
    if !addresses.is_empty() {
        let reason = "The machines that may change topics, groups and settings.";
        draft.set_default("adminWhitelist", &addresses.join(";"), reason);
    }
}

fn validate(draft: Draft, id: &str, host: &str) -> Result<Node, FolderError> {
    let config = draft.parse()?;
    if config.role == Some(BrokerRole::Learner) {
        return Err(FolderError::Learner(draft.origin));
    }
    config.reach.check().map_err(|_| FolderError::NoClients)?;
    if config.dir != Path::new(DATA_DIR) {
        return Err(FolderError::DataDir);
    }
    let http_port = config.web.as_ref().and_then(|web| web.port);
    Ok(Node {
        id: id.to_string(),
        host: host.to_string(),
        http_port: http_port.ok_or(FolderError::NoHttpPort)?,
        is_secured: draft.get("securityDir").as_deref() == Some(SECURITY_DIR),
        text: draft.text,
        config,
    })
}

/// Makes the errors in a rendered file name the file that the operator has edited. The lines of
/// the node's `base` file come first, and keep their numbers.
fn at_source(mut error: FolderError, base: &str, id: &str) -> FolderError {
    let base_lines = base.lines().count();
    if let FolderError::Config(ConfigErrors(errors)) = &mut error {
        for error in errors {
            if base.is_empty() || error.line > Some(base_lines) {
                error.file = format!("{FILE}, node {id}");
                error.line = None;
            }
        }
    }
    error
}

fn is_ip_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

pub(super) fn http_address(node: &Node) -> String {
    format!("{}:{}", node.config.broker_host, node.http_port)
}
