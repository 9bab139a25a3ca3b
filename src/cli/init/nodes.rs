//! Builds the configuration file of each node, and validates it with the parser of the nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use super::args::{self, InitArgs};
use super::error::InitError;
use crate::args::Setting;
use quorumlog::config::{
    AddressClaim, BrokerRole, Config, LocalMachine, Variables, raw_properties, security_dir,
    without_key,
};

const TEMPLATE: &str = include_str!("templates/broker.conf");
const SECURITY_DIR: &str = "/etc/quorumlog/security";
const DATA_DIR: &str = "/var/lib/quorumlog/store";
const PEER_PORT: u16 = 40911;

/// A node with a valid configuration.
pub(super) struct Node {
    /// The node's machine. An IPv6 address has no brackets.
    pub host: String,
    /// The text of `broker.conf`.
    pub text: String,
    pub config: Config,
    pub http_port: u16,
    /// Whether the node uses the generated certificate and admin.
    pub is_secured: bool,
    /// The `brokerName` in RocketMQ's file, if `--set` has changed it.
    pub former_name: Option<String>,
}

/// Returns the nodes in the order of the arguments. Blocks on file I/O and DNS.
pub(super) fn build(args: &InitArgs) -> Result<Vec<Node>, InitError> {
    let mut drafts = if args.from.is_empty() {
        new_drafts(args)?
    } else {
        old_drafts(args)?
    };
    for draft in &mut drafts {
        let reason = "The systemd unit can write only below /var/lib/quorumlog.";
        draft.set("storePathRootDir", DATA_DIR, reason);
        for setting in &args.set {
            draft.apply(setting)?;
        }
    }
    let hosts = drafts.iter().map(Draft::host);
    let hosts = hosts.collect::<Result<Vec<_>, _>>()?;
    for draft in &mut drafts {
        draft.add_addresses(args.group_address.as_deref());
        if args.floating_address().is_some() {
            let reason = "The nodes report a dead group address, and a stopped keepalived.";
            draft.set_default("brokerGroupAddressCheck", "keepalived", reason);
        }
        if draft.get("securityDir").is_none() {
            draft.add_peer_security(&hosts);
        }
    }
    drafts.into_iter().map(Draft::validate).collect()
}

fn new_drafts(args: &InitArgs) -> Result<Vec<Draft>, InitError> {
    if args.hosts.len() != 3 {
        return Err(InitError::HostCount(args.hosts.len()));
    }
    let name = args.broker_name().unwrap_or("broker-a");
    let mut peers = Vec::new();
    for (at, host) in args.hosts.iter().enumerate() {
        peers.push(format!("n{at}-{}:{PEER_PORT}", bracketed(host)));
    }
    let mut drafts = Vec::new();
    for (at, host) in args.hosts.iter().enumerate() {
        drafts.push(Draft {
            origin: format!("hosts/{host}/broker.conf"),
            text: TEMPLATE
                .replace("@HOST@", host)
                .replace("@PEERS@", &peers.join(";"))
                .replace("@ID@", &format!("n{at}"))
                .replace("@NAME@", name),
            former_name: None,
        });
    }
    if args.witness {
        let reason = "This node votes, keeps only the tail of the log, and serves no client.";
        drafts[2].set("witness", "true", reason);
    }
    Ok(drafts)
}

/// Reads RocketMQ's files, and adapts them to new machines and to a new name.
fn old_drafts(args: &InitArgs) -> Result<Vec<Draft>, InitError> {
    let drafts = args.from.iter().map(|path| Draft::read(path));
    let mut drafts = drafts.collect::<Result<Vec<_>, _>>()?;
    if !args.hosts.is_empty() && args.hosts.len() != drafts.len() {
        return Err(InitError::HostPerFile);
    }
    let mut hosts_by_id = BTreeMap::new();
    for (draft, host) in drafts.iter().zip(&args.hosts) {
        if let Some(id) = draft.get("dLegerSelfId") {
            hosts_by_id.insert(id, bracketed(host));
        }
    }
    for (draft, host) in drafts.iter_mut().zip(&args.hosts) {
        draft.relocate(host, &hosts_by_id)?;
    }
    // A name that an old file has, or may have by default, still needs the old data.
    let is_new = |name: &str| {
        let mut old_names = drafts.iter().map(|draft| draft.get("brokerName"));
        old_names.all(|old| old.is_some_and(|old| old != name))
    };
    let new_name = args.broker_name().filter(|name| is_new(name));
    if let Some(name) = new_name {
        for draft in &mut drafts {
            draft.former_name = draft.get("brokerName");
            if draft.get("dLegerGroup").is_some() {
                draft.set("dLegerGroup", name, "The group has a new brokerName.");
            }
        }
    }
    Ok(drafts)
}

/// Returns an entry of `dLegerPeers` with the member's new host and its old port.
fn relocated_peer(peer: &str, hosts_by_id: &BTreeMap<String, String>) -> Option<String> {
    let (id, address) = peer.split_once('-')?;
    let (_, port) = address.rsplit_once(':')?;
    Some(format!("{id}-{}:{port}", hosts_by_id.get(id)?))
}

/// Returns a host in the form that a port can follow.
fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_string()
    }
}

/// A configuration file in preparation. Its original lines keep their numbers, so that errors and
/// warnings point into the operator's file.
struct Draft {
    origin: String,
    text: String,
    former_name: Option<String>,
}

impl Draft {
    fn read(path: &Path) -> Result<Draft, InitError> {
        let origin = path.display().to_string();
        let bytes = std::fs::read(path).map_err(|error| InitError::Read(origin.clone(), error))?;
        // Comments may have another encoding. The parser rejects a value that is not UTF-8.
        let text = format!("{}\n", String::from_utf8_lossy(&bytes));
        let draft = Draft {
            origin,
            text,
            former_name: None,
        };
        if raw_properties(&draft.text).is_err() {
            // Without this error, a syntax error would appear as a missing key.
            draft.parse()?;
        }
        Ok(draft)
    }

    fn get(&self, key: &str) -> Option<String> {
        let mut values = raw_properties(&self.text).ok()?;
        values.remove(key).filter(|value| !value.is_empty())
    }

    fn set(&mut self, key: &str, value: &str, reason: &str) {
        if self.get(key).as_deref() != Some(value) {
            let others = without_key(&self.text, key);
            let value = value.replace('\\', "\\\\");
            self.text = format!("{others}\n# {reason}\n{key} = {value}\n");
        }
    }

    fn set_default(&mut self, key: &str, value: &str, reason: &str) {
        if self.get(key).is_none() {
            self.set(key, value, reason);
        }
    }

    fn apply(&mut self, Setting { key, value }: &Setting) -> Result<(), InitError> {
        self.set(key, value, "From `quorumlog init --set`.");
        if self.get(key).as_ref() != Some(value) {
            return Err(InitError::Setting(key.clone()));
        }
        Ok(())
    }

    fn host(&self) -> Result<String, InitError> {
        self.get("brokerIP1")
            .and_then(|value| args::host(&value).ok())
            .ok_or_else(|| InitError::NoHost(self.origin.clone()))
    }

    /// Replaces the addresses of the old machines. Fails if a member has no new machine.
    fn relocate(
        &mut self,
        host: &str,
        hosts_by_id: &BTreeMap<String, String>,
    ) -> Result<(), InitError> {
        let reason = "The group runs on new machines.";
        if let Some(old_host) = self.get("brokerIP1") {
            for key in ["bindAddress", "metricsPromExporterHost"] {
                if self.get(key).as_ref() == Some(&old_host) {
                    self.set(key, host, reason);
                }
            }
        }
        self.set("brokerIP1", host, reason);
        if let Some(old_peers) = self.get("dLegerPeers") {
            let peers: Option<Vec<String>> = old_peers
                .split(';')
                .map(str::trim)
                .filter(|peer| !peer.is_empty())
                .map(|peer| relocated_peer(peer, hosts_by_id))
                .collect();
            let peers = peers.ok_or(InitError::Incomplete)?;
            self.set("dLegerPeers", &peers.join(";"), reason);
        }
        Ok(())
    }

    /// Adds the HTTP port and the group address.
    fn add_addresses(&mut self, group_host: Option<&str>) {
        let host = self.get("brokerIP1").unwrap_or_default();
        let bound = self.get("bindAddress");
        let reason = "Prometheus and the probes of the group address connect from other machines.";
        self.set_default(
            "metricsPromExporterHost",
            bound.as_deref().unwrap_or("0.0.0.0"),
            reason,
        );
        let reason = "The port of the metrics, the probes and the web page.";
        self.set_default("metricsPromExporterPort", "5557", reason);
        if !is_ip_address(&host) {
            self.set_default("webHostNames", &host, "Browsers may use this name.");
        }
        if let Some(group_host) = group_host {
            let port = self.get("listenPort");
            let port = port.as_deref().unwrap_or("10911");
            let address = format!("{}:{port}", bracketed(group_host));
            let reason = "Routes name only this address, so a failover needs no route refresh.";
            self.set("brokerGroupAddress", &address, reason);
        }
    }

    /// Adds the security settings that producers and consumers do not notice.
    fn add_peer_security(&mut self, hosts: &[String]) {
        if self.get("clusterSecretFile").is_none() {
            let file = format!("{SECURITY_DIR}/{}", security_dir::SECRET);
            let reason = "The nodes authenticate each other. Clients are not affected.";
            self.set("clusterSecretFile", &file, reason);
            let reason = "Existing name servers do not know the new secret.";
            self.set_default("clusterSecretForNamesrv", "false", reason);
        }
        let mut addresses = hosts.to_vec();
        addresses.retain(|host| is_ip_address(host));
        if !addresses.is_empty() {
            let reason = "The machines that may change topics, groups and settings.";
            self.set_default("adminWhitelist", &addresses.join(";"), reason);
        }
    }

    fn parse(&self) -> Result<Config, InitError> {
        Config::read_all(
            &self.text,
            &Variables::default(),
            &self.origin,
            &OtherMachine,
        )
        .map_err(InitError::Config)
    }

    fn validate(self) -> Result<Node, InitError> {
        let config = self.parse()?;
        if config.role == Some(BrokerRole::Learner) {
            return Err(InitError::Learner(self.origin));
        }
        if config.dir != Path::new(DATA_DIR) {
            return Err(InitError::DataDir);
        }
        let http_port = config.web.as_ref().and_then(|web| web.port);
        Ok(Node {
            host: self.host()?,
            http_port: http_port.ok_or(InitError::NoHttpPort)?,
            is_secured: self.get("securityDir").as_deref() == Some(SECURITY_DIR),
            text: self.text,
            former_name: self.former_name,
            config,
        })
    }
}

fn is_ip_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// A node's future machine. The directories and ports of this machine say nothing about it.
struct OtherMachine;

impl LocalMachine for OtherMachine {
    fn owner_of(&self, _dir: &Path) -> Option<u64> {
        None
    }

    fn claim(&self, _address: &str) -> AddressClaim {
        AddressClaim::Elsewhere
    }
}
