//! Renders the files of a deployment. The examples in `conf` are the templates, so that a
//! deployment gets the settings that the tests of those files cover.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::nodes::Node;
use crate::secure::{CA_CERTIFICATE, CLIENT, Content, Entries, NODE, tls_settings};

const KEEPALIVED: &str = include_str!("../../../conf/keepalived.conf");
const KEEPALIVED_RESTART: &str = include_str!("../../../conf/keepalived-restart.conf");
const DRILLS: &str = include_str!("../../../conf/drill-group.conf");
const ALERTS: &str = include_str!("../../../conf/alerts.yml");
const DASHBOARD: &str = include_str!("../../../conf/grafana.json");
const DEPLOY: &str = include_str!("templates/deploy");
const INSTALL: &str = include_str!("templates/install");
const PROMETHEUS: &str = include_str!("templates/prometheus.yml");
const PROMETHEUS_ADDRESS: &str = include_str!("templates/prometheus-address.yml");
const PROMETHEUS_LOGIN: &str = include_str!("templates/prometheus-login.yml");

/// A group that has passed all checks.
pub(super) struct Deployment<'a> {
    /// The absolute path of the directory.
    pub dir: &'a str,
    pub nodes: &'a [Node],
    /// The group address, if keepalived moves it.
    pub floating_address: Option<&'a str>,
    /// Whether the group replaces a RocketMQ group, and must not start without its data.
    pub needs_import: bool,
}

impl Deployment<'_> {
    /// Adds all other files to the `entries` of `quorumlog secure init`.
    pub fn add_files(&self, entries: &mut Entries, prometheus_password: &str) {
        let ca = entries[Path::new(CA_CERTIFICATE)].clone();
        let mut add = |name: &str, content: Content| {
            entries.insert(PathBuf::from(name), content);
        };
        for node in self.nodes {
            for (name, content) in self.host_files(node) {
                add(&format!("hosts/{}/{name}", node.host), content);
            }
        }
        add("deploy", Content::Script(self.deploy()));
        add("admin.env", Content::Public(self.admin_env()));
        add("application.conf", Content::Public(self.application()));
        if self.supports_drill_file() {
            add("drill-group.conf", Content::Public(self.drills()));
        }
        add(
            "prometheus/prometheus.yml",
            Content::Public(self.prometheus()),
        );
        add("prometheus/alerts.yml", Content::Public(ALERTS.into()));
        add("prometheus/grafana.json", Content::Public(DASHBOARD.into()));
        if self.is_secured() {
            let password = Content::Private(format!("{prometheus_password}\n"));
            add("prometheus/quorumlog.password", password);
            add("prometheus/quorumlog-ca.pem", ca);
        }
    }

    /// Returns whether the group fails over automatically, as `drill --on` expects.
    pub fn supports_drill_file(&self) -> bool {
        self.first_data_node().config.group.peers.len() >= 3
    }

    pub fn first_data_node(&self) -> &Node {
        self.data_nodes()
            .next()
            .expect("a checked group has a data node")
    }

    fn data_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.config.is_witness)
    }

    fn is_secured(&self) -> bool {
        self.first_data_node().is_secured
    }

    fn host_files(&self, node: &Node) -> Vec<(&'static str, Content)> {
        let install = INSTALL
            .replace("@HOST@", &node.host)
            .replace("@NEEDS_IMPORT@", &self.needs_import.to_string());
        let mut files = vec![
            ("broker.conf", Content::Private(node.text.clone())),
            ("install", Content::Script(install)),
            // A copy would miss a renewed certificate or a rotated secret.
            ("security", Content::Link(Path::new("../..").join(NODE))),
        ];
        if let Some(address) = self.floating_address
            && !node.config.is_witness
        {
            files.push((
                "keepalived.conf",
                Content::Public(self.keepalived(node, address)),
            ));
            files.push((
                "keepalived-restart.conf",
                Content::Public(KEEPALIVED_RESTART.into()),
            ));
        }
        files
    }

    /// Leaves `$INTERFACE` to the install script, because only the host knows the name.
    fn keepalived(&self, node: &Node, address: &str) -> String {
        let mut text = with_value(KEEPALIVED, "$GROUP_ADDRESS=", address);
        text = with_value(&text, "$OWN_ADDRESS=", &node.host);
        text = with_value(&text, "$HTTP_PORT=", &node.http_port.to_string());
        let peers = self.nodes.iter().filter(|peer| peer.host != node.host);
        for (at, peer) in peers.enumerate() {
            text = with_value(&text, &format!("$PEER_{}=", at + 1), &peer.host);
        }
        // The last byte of the address distinguishes the groups of a subnet. VRRP reserves 0.
        let router = address.rsplit('.').next().filter(|byte| *byte != "0");
        with_value(&text, "    virtual_router_id ", router.unwrap_or("255"))
    }

    fn deploy(&self) -> String {
        let config = &self.first_data_node().config;
        let first = config.address();
        let for_clients = config.group_address.as_ref().unwrap_or(&first);
        DEPLOY
            .replace("@NEEDS_IMPORT@", &self.needs_import.to_string())
            .replace("@FIRST_NODE@", &quoted(&first))
            .replace("@CLIENT_ADDRESS@", &quoted(for_clients))
    }

    fn name_servers(&self) -> String {
        let mut addresses = self.first_data_node().config.name_servers.clone();
        if addresses.is_empty() {
            for Node { config, .. } in self.data_nodes() {
                addresses.push(format!("{}:{}", config.broker_host, config.namesrv_port));
            }
        }
        addresses.join(";")
    }

    fn admin_env(&self) -> String {
        let mut text = format!("export NAMESRV_ADDR={}\n", quoted(&self.name_servers()));
        if self.is_secured() {
            let file = quoted(&format!("{}/{CLIENT}", self.dir));
            text += &format!("export QUORUMLOG_CLIENT_CONFIG={file}\n");
            // These variables would override the user in the file.
            text += "unset QUORUMLOG_ACCESS_KEY QUORUMLOG_SECRET_KEY\n";
        }
        text
    }

    fn group_host(&self) -> Option<&str> {
        let address = self.first_data_node().config.group_address.as_ref()?;
        address.rsplit_once(':').map(|(host, _)| host)
    }

    /// Prefers the group address, so that applications never wait for a silent name server.
    fn application_name_servers(&self) -> String {
        let config = &self.first_data_node().config;
        match self.group_host() {
            Some(host) if config.name_servers.is_empty() => {
                format!("{host}:{}", config.namesrv_port)
            }
            _ => self.name_servers(),
        }
    }

    fn application(&self) -> String {
        let config = &self.first_data_node().config;
        let mut text = format!("namesrvAddr={}\n", self.application_name_servers());
        if config.grpc.port != 0 {
            let host = self.group_host().unwrap_or(&config.broker_host);
            text += &format!(
                "# gRPC clients use the endpoint {host}:{}\n",
                config.grpc.port
            );
        }
        if self.is_secured() {
            text += &tls_settings(self.dir);
            text += "# Without these two system properties, Java accepts every certificate.\n\
                     tls.client.authServer=true\ntls.test.mode.enable=false\n";
        }
        text
    }

    /// Repeats the commands of the example's first node for each data node.
    fn drills(&self) -> String {
        let mut text =
            "# For `quorumlog drill KIND --on FILE`. See docs/guides/drills.md.\n".to_string();
        text += &format!("\nnamesrvAddr = {}\n", self.application_name_servers());
        let example = DRILLS.lines().filter_map(|line| line.strip_prefix("n0."));
        let commands: Vec<_> = example
            .filter(|line| !line.starts_with("address"))
            .collect();
        for Node { host, config, .. } in self.data_nodes() {
            let name = config.node_name();
            text += &format!("\n{name}.address = {}\n", config.address());
            for command in &commands {
                let command = command.replace("broker0", &format!("root@{host}"));
                text += &format!("{name}.{command}\n");
            }
        }
        text
    }

    fn prometheus(&self) -> String {
        let mut targets = Vec::new();
        for node in self.nodes {
            // A witness has no users, so it would reject every login.
            if !(node.config.is_witness && node.config.security.auth.authenticates) {
                targets.push(format!("{}:{}", node.config.broker_host, node.http_port));
            }
        }
        let mut text = PROMETHEUS.replace("@TARGETS@", &json!(targets).to_string());
        if self.is_secured() {
            text += PROMETHEUS_LOGIN;
        }
        if let Some(address) = &self.first_data_node().config.group_address {
            text += &PROMETHEUS_ADDRESS.replace("@TARGETS@", &json!([address]).to_string());
        }
        text
    }
}

/// Replaces the rest of each line that starts with `prefix`.
fn with_value(template: &str, prefix: &str, value: &str) -> String {
    let replacement = format!("{prefix}{value}");
    let mut text = String::new();
    for line in template.lines() {
        text += if line.starts_with(prefix) {
            replacement.as_str()
        } else {
            line
        };
        text.push('\n');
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
