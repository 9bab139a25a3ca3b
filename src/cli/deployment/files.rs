//! Renders the files of a deployment. Some examples in `conf` are the templates, so that a
//! deployment gets the settings that the tests of those files cover.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_json::json;

use super::backup::{self, Backup, RESTIC_ENVIRONMENT, RESTIC_PASSWORD, RESTIC_SSH};
use super::backup_script;
use super::folder::{Folder, HOSTS};
use super::nodes::{Group, Node, http_address};
use super::template::{Example, fill};
use crate::secure::{CA_CERTIFICATE, CLIENT, Content, Entries, NODE, tls_settings};

const KEEPALIVED: &str = include_str!("../../../conf/keepalived.conf");
const KEEPALIVED_RESTART: &str = include_str!("../../../conf/keepalived-restart.conf");
const ALERTS: &str = include_str!("../../../conf/alerts.yml");
const DASHBOARD: &str = include_str!("../../../conf/grafana.json");
const DEPLOY: &str = "#!/bin/sh\nexec quorumlog apply \"$(dirname \"$0\")\" \"$@\"\n";
const INSTALL: &str = include_str!("templates/install");
const DRILL_NODE: &str = include_str!("templates/drill-node.conf");
const PROMETHEUS: &str = include_str!("templates/prometheus.yml");
const PROMETHEUS_ADDRESS: &str = include_str!("templates/prometheus-address.yml");
const PROMETHEUS_LOGIN: &str = include_str!("templates/prometheus-login.yml");
const BACKUP_ALERT: &str = include_str!("templates/backup-alert.yml");
const BACKUP_SERVICE: &str = include_str!("templates/backup.service");
const BACKUP_SCHEDULE: &str = include_str!("templates/backup.timer");

pub(super) const BROKER_CONF: &str = "broker.conf";
pub(super) const KEEPALIVED_CONF: &str = "keepalived.conf";
pub(super) const BACKUP_TIMER: &str = "backup/quorumlog-backup.timer";
pub(super) const SSH_KEY: &str = "backup/ssh_key";
pub(super) const ADMIN_FILE: &str = "security/admin.json";
pub(super) const SERVER_CERTIFICATE: &str = "security/server.pem";
pub(super) const SERVER_KEY: &str = "security/server.key";

/// The texts of a host's files, by their names in its folder. The script `install` maps the names
/// to the paths on the machine.
pub(super) type HostFiles = BTreeMap<String, String>;

/// Returns all files of the folder that follow from its description.
pub(super) fn render(folder: &Folder, groups: &[Group]) -> Entries {
    let mut entries = Entries::new();
    let mut add = |name: &str, content: Content| {
        entries.insert(PathBuf::from(name), content);
    };
    let first = &groups[0];
    for (at, group) in groups.iter().enumerate() {
        for node in &group.nodes {
            let host = &node.host;
            for (name, text) in host_files(folder, group, node) {
                add(&format!("{HOSTS}/{host}/{name}"), Content::Private(text));
            }
            let script = install_script(host, group.description.needs_import);
            add(&format!("{HOSTS}/{host}/install"), Content::Script(script));
        }
        if group.elects() {
            let name = if at == 0 {
                "group"
            } else {
                &group.description.name
            };
            add(
                &format!("drill-{name}.conf"),
                Content::Public(drills(group, first)),
            );
        }
    }
    add("deploy", Content::Script(DEPLOY.into()));
    add(CLIENT, Content::Private(client(folder)));
    let secret = format!(
        "brokerIP1=127.0.0.1\nclusterSecretFile={}/{NODE}/cluster.secret\nnamesrvAddr={}\n",
        folder.dir,
        first.name_servers()
    );
    for (name, text) in [
        (
            ".gitignore",
            "*\n!.gitignore\n!cluster.yaml\n!fenced\n!fenced/*\n".into(),
        ),
        ("admin.env", admin_env(folder, first)),
        ("application.conf", application(folder, first)),
        (
            "groups.conf",
            format!("# For `quorumlog broker-group --config`.\n{secret}"),
        ),
        ("prometheus/prometheus.yml", prometheus(groups)),
        (
            "prometheus/alerts.yml",
            ALERTS.to_string() + &backup_alerts(groups),
        ),
        ("prometheus/grafana.json", DASHBOARD.into()),
    ] {
        add(name, Content::Public(text));
    }
    if first.first_data_node().is_secured {
        add(
            "prometheus/quorumlog-ca.pem",
            Content::Public(folder.text(CA_CERTIFICATE).into()),
        );
    }
    entries
}

pub(super) fn install_script(host: &str, needs_import: bool) -> String {
    let needs_import = needs_import.to_string();
    fill(INSTALL, &[("HOST", host), ("NEEDS_IMPORT", &needs_import)])
}

pub(super) fn host_files(folder: &Folder, group: &Group, node: &Node) -> HostFiles {
    let mut files = HostFiles::from([(BROKER_CONF.into(), node.text.clone())]);
    for (path, content) in &folder.sources {
        if let Ok(name) = path.strip_prefix(NODE) {
            files.insert(
                format!("security/{}", name.display()),
                content.text().into(),
            );
        }
    }
    let described = &group.description;
    if let Some(address) = described
        .floating_address()
        .filter(|_| !node.config.is_witness)
    {
        files.insert(KEEPALIVED_CONF.into(), keepalived(group, node, address));
        files.insert("keepalived-restart.conf".into(), KEEPALIVED_RESTART.into());
    }
    if let Some(backup) = described
        .backup
        .as_ref()
        .filter(|backup| backup.node == node.id)
    {
        files.extend(backup_files(backup, node));
        if backup.repository.is_some() {
            files.extend(restic_files(folder));
        }
        let [key, server] = RESTIC_SSH.map(|name| folder.text(name).to_string());
        if backup.uses_sftp() && !key.is_empty() {
            files.extend([(SSH_KEY.into(), key), ("backup/known_hosts".into(), server)]);
        }
    }
    files
}

/// Leaves `$INTERFACE` to the install script, because only the host knows the name.
fn keepalived(group: &Group, node: &Node, address: &str) -> String {
    let mut urls = Vec::new();
    let mut variables = Vec::new();
    let mut unicast = Vec::new();
    for (number, peer) in (1..).zip(group.nodes.iter().filter(|peer| peer.id != node.id)) {
        urls.push(format!("${{PEER_{number}}}:${{PEER_PATH}}"));
        variables.push(format!("$PEER_{number}={}", peer.host));
        unicast.push(format!("        $PEER_{number} min_ttl 255"));
    }
    // The last byte of the address distinguishes the groups of a subnet. VRRP reserves 0.
    let router = address.rsplit('.').next().filter(|byte| *byte != "0");

    let mut file = Example::new(KEEPALIVED);
    file.set("$GROUP_ADDRESS=", address);
    file.set("$OWN_ADDRESS=", &node.host);
    file.set("$OWN_ID=", &node.id);
    file.set("$HTTP_PORT=", &node.http_port.to_string());
    file.set("$PEER_URLS=", &urls.join(" "));
    file.set("    virtual_router_id ", router.unwrap_or("255"));
    file.remove("$PEER_2=");
    file.replace("$PEER_1=", variables);
    file.remove("        $PEER_2 ");
    file.replace("        $PEER_1 ", unicast);
    file.text()
}

fn restic_files(folder: &Folder) -> HostFiles {
    let settings = backup::settings(folder.text(RESTIC_ENVIRONMENT));
    let environment = settings.map(|(_, line)| format!("{line}\n")).collect();
    HostFiles::from([
        (
            "backup/password".into(),
            folder.text(RESTIC_PASSWORD).into(),
        ),
        ("backup/environment".into(), environment),
    ])
}

fn backup_files(backup: &Backup, node: &Node) -> HostFiles {
    let directory = backup.directory().unwrap_or_default();
    let script = backup_script::render(backup, node);
    let service = fill(BACKUP_SERVICE, &[("DIRECTORY", directory)]);
    let timer = fill(BACKUP_SCHEDULE, &[("SCHEDULE", &backup.schedule)]);
    HostFiles::from([
        (backup_script::FILE.into(), script),
        ("backup/quorumlog-backup.service".into(), service),
        (BACKUP_TIMER.into(), timer),
    ])
}

fn backup_alerts(groups: &[Group]) -> String {
    let alert = |group: &Group| {
        let backup = group.description.backup.as_ref()?;
        let node = group.nodes.iter().find(|node| node.id == backup.node)?;
        Some(fill(
            BACKUP_ALERT,
            &[
                ("NAME", &node.config.broker_name),
                ("HTTP", &http_address(node)),
                ("HOURS", &backup.alert_after_hours.to_string()),
            ],
        ))
    };
    groups.iter().filter_map(alert).collect()
}

/// Returns the admin's client file, with the present path of the folder. The operator may have
/// removed that setting.
pub(super) fn client(folder: &Folder) -> String {
    const KEY: &str = "tls.client.trustCertPath=";
    let updated = |line: &str| match line.starts_with(KEY) {
        true => format!("{KEY}{}/{CA_CERTIFICATE}\n", folder.dir),
        false => format!("{line}\n"),
    };
    folder.text(CLIENT).lines().map(updated).collect()
}

fn admin_env(folder: &Folder, first: &Group) -> String {
    let mut text = format!("export NAMESRV_ADDR={}\n", quoted(&first.name_servers()));
    if first.first_data_node().is_secured {
        let file = quoted(&format!("{}/{CLIENT}", folder.dir));
        text += &format!("export QUORUMLOG_CLIENT_CONFIG={file}\n");
        // These variables would override the user in the file.
        text += "unset QUORUMLOG_ACCESS_KEY QUORUMLOG_SECRET_KEY\n";
    }
    text
}

fn group_host(group: &Group) -> Option<&str> {
    let address = group.first_data_node().config.group_address.as_ref()?;
    address.rsplit_once(':').map(|(host, _)| host)
}

/// Prefers the group address, so that applications never wait for a silent name server.
fn application_name_servers(first: &Group) -> String {
    let config = &first.first_data_node().config;
    let own = format!("{}:{}", config.broker_host, config.namesrv_port);
    match group_host(first) {
        Some(host) if config.name_servers.is_empty() || config.name_servers.contains(&own) => {
            format!("{host}:{}", config.namesrv_port)
        }
        _ => first.name_servers(),
    }
}

fn application(folder: &Folder, first: &Group) -> String {
    let config = &first.first_data_node().config;
    let mut text = format!("namesrvAddr={}\n", application_name_servers(first));
    if config.grpc.port != 0 {
        let host = group_host(first).unwrap_or(&config.broker_host);
        text += &format!(
            "# gRPC clients use the endpoint {host}:{}\n",
            config.grpc.port
        );
    }
    if first.first_data_node().is_secured {
        text += &tls_settings(&folder.dir);
        text += "# Without these two system properties, Java accepts every certificate.\n\
                 tls.client.authServer=true\ntls.test.mode.enable=false\n";
    }
    text
}

/// Returns the file for `quorumlog drill --on`, with the commands for each data node.
fn drills(group: &Group, first: &Group) -> String {
    let mut text =
        "# Rendered from cluster.yaml, for `quorumlog drill KIND --on FILE`.\n".to_string();
    text += &format!("\nnamesrvAddr = {}\n", application_name_servers(first));
    let peers = group
        .nodes
        .iter()
        .flat_map(|node| node.config.group.peers.values());
    let ports: BTreeSet<_> = peers.filter_map(|peer| peer.rsplit(':').next()).collect();
    let ports = Vec::from_iter(ports).join(", ");
    for Node {
        id, host, config, ..
    } in group.data_nodes()
    {
        let name = config.node_name();
        text.push('\n');
        text += &drill_commands(name, &config.address(), host, &ports);
        // Of two lines with the same name, the drill takes the later.
        for (verb, command) in &group.description.drills {
            let command = command.trim().replace("{id}", id).replace("{host}", host);
            text += &format!("{name}.{verb} = {command}\n");
        }
    }
    text
}

fn drill_commands(name: &str, address: &str, host: &str, peer_ports: &str) -> String {
    fill(
        DRILL_NODE,
        &[
            ("NAME", name),
            ("ADDRESS", address),
            ("HOST", host),
            ("PEER_PORTS", peer_ports),
        ],
    )
}

fn prometheus(groups: &[Group]) -> String {
    let nodes = groups.iter().flat_map(|group| &group.nodes);
    // A witness has no users, so it would reject every login.
    let scraped =
        nodes.filter(|node| !(node.config.is_witness && node.config.security.auth.authenticates));
    let targets: Vec<_> = scraped.map(http_address).collect();
    let mut text = fill(PROMETHEUS, &[("TARGETS", &json!(targets).to_string())]);
    if groups[0].first_data_node().is_secured {
        text += PROMETHEUS_LOGIN;
    }
    let addresses: Vec<_> = groups
        .iter()
        .flat_map(|group| &group.first_data_node().config.group_address)
        .collect();
    if !addresses.is_empty() {
        let targets = json!(addresses).to_string();
        text += &fill(PROMETHEUS_ADDRESS, &[("TARGETS", &targets)]);
    }
    text
}

/// Returns `text` as one word of a shell command.
pub(super) fn quoted(text: &str) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter
        .quote(text)
        .expect("only NUL can be rejected")
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_for_drills_has_the_commands_of_a_deployment() {
        let example = include_str!("../../../conf/drill-group.conf");
        let commands = drill_commands("n0", "10.0.0.1:10911", "broker0", "40911");
        assert!(example.contains(&format!("\n\n{commands}\n")), "{commands}");
    }
}
