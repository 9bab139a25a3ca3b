//! `quorumlog doctor`: checks a node's configuration and machine, and prints one line per check.
//!
//! The node may be running or stopped.

mod disk;
mod finding;
mod machine;
mod network;
mod production;
mod security;
mod upgrade;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorumlog_api::reasons;
use quorumlog_client::Connector;
use quorumlog_client::status::settings::Comparison;
use quorumlog_client::status::{GroupReport, State};
use quorumlog_config::{BrokerRole, Config, Inspection};
use quorumlog_raft::log::identity_of;

use self::disk::unfinished_recovery;
use self::finding::{Finding, Level};
use self::machine::{clock, open_files};
use self::network::{TIMEOUT, group_address, peers, ports};
use self::security::{mismatched_secrets, public_secrets, uncertified_addresses};
use super::routes::RouteCost;
use crate::args::Format;
use crate::client::{Identity, group_report};
use crate::{serve, table};

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Run this command on the node's machine, as the user that runs the node. Exit \
                  status: 0 if no check failed, 1 otherwise."
)]
pub(crate) struct DoctorArgs {
    /// The node's configuration file
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    config: PathBuf,
    /// Treat warnings as failures
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    format: Format,
}

/// The results of all checks. `config` is present if the configuration is valid, and `group` is
/// present if the node is running.
pub(crate) struct Examined {
    pub findings: Vec<Finding>,
    pub config: Option<Config>,
    pub group: Option<GroupReport>,
}

pub(crate) fn run(args: &DoctorArgs) -> ExitCode {
    let findings = examine(&args.config).findings;
    if args.format.json {
        serve::print_line(
            io::stdout(),
            &table::printable_json(&serde_json::json!(findings)),
        );
    } else {
        for finding in &findings {
            serve::print_line(io::stdout(), &finding.to_string());
        }
    }
    let fails = if args.strict {
        Level::Warn
    } else {
        Level::Fail
    };
    ExitCode::from(u8::from(
        findings.iter().any(|finding| finding.level >= fails),
    ))
}

pub(crate) fn examine(file: &Path) -> Examined {
    let owner_of = |dir: &Path| identity_of(dir).map(|identity| identity.node);
    let config = match Config::load(file, "", &Inspection(owner_of)) {
        Ok(config) => config,
        Err(errors) => {
            let findings = errors
                .0
                .iter()
                .map(|error| Level::Fail.finding("configuration", error, ""));
            return Examined {
                findings: findings.collect(),
                config: None,
                group: None,
            };
        }
    };
    // The process on the configured port may be a different node, so compare the names.
    let name = owner_of(&config.dir).map(|node| quorumlog_raft::NodeName(node).to_string());
    let ip = Some(config.bind_address).filter(|ip| !ip.is_unspecified());
    let own = SocketAddr::new(ip.unwrap_or([127, 0, 0, 1].into()), config.listen_port);
    let net = Identity::get().net_beside(&config).ok();
    let connector = net.map(|net| Connector::new(net, TIMEOUT));
    let report = |connector| group_report(connector, &own.to_string()).ok();
    let group = connector.as_ref().and_then(report);
    let group = group.filter(|group| {
        group.group == config.broker_name && Some(&group.seen_from) == name.as_ref()
    });
    let live = group.as_ref();
    let runs = if live.is_some() {
        "running"
    } else {
        "not running"
    };
    let who = match (live.and_then(GroupReport::own), config.role) {
        (Some(own), _) => own.label.clone(),
        (None, Some(BrokerRole::Master)) => "the master".to_string(),
        (None, Some(BrokerRole::Slave { broker_id })) => format!("slave {broker_id}"),
        (None, _) => name.unwrap_or_else(|| config.node_name().to_string()),
    };
    let mode = live.map_or_else(
        || config.mode(config.role == Some(BrokerRole::Master)),
        |group| group.mode.clone(),
    );
    let node = format!("{who} of {}, mode {mode}; {runs}", config.broker_name);
    let mut findings = vec![Level::Ok.finding("configuration", node, "")];
    findings.extend(
        config
            .warnings
            .iter()
            .map(|warning| Level::Warn.finding("configuration", warning, "")),
    );
    findings.extend(security::reach(&config, live.and_then(GroupReport::own)));
    findings.extend(security::findings(&config));
    findings.extend(public_secrets(&config, file));
    findings.extend(uncertified_addresses(&config));
    findings.extend(mismatched_secrets(&config, own));
    findings.extend(disk::findings(&config));
    findings.extend(unfinished_recovery(&config.dir));
    findings.extend([clock(live), open_files(&config, live), ports(&config, live)]);
    findings.extend(peers(&config, live));
    let cost = RouteCost::of(&config);
    findings.extend(cost.map(|cost| Level::Ok.finding("routes", cost.summary(), "")));
    findings.extend(group_address(&config, live));
    findings.extend(live.filter(|group| group.members.len() > 1).map(settings));
    findings.extend(live.map(|GroupReport { health, .. }| match health.state {
        State::Healthy => Level::Ok.finding("group", health, ""),
        State::Degraded => Level::Warn.finding("group", health, ""),
        State::Unavailable => Level::Fail.finding("group", health, ""),
    }));
    if let Some((group, connector)) = live.zip(connector.as_ref()) {
        findings.extend(upgrade::findings(&config, group, connector, own));
    }
    findings.extend(production_gaps(&config));
    Examined {
        findings,
        config: Some(config),
        group,
    }
}

/// Compares the settings of the running members. The finding for the group has the values.
fn settings(group: &GroupReport) -> Finding {
    let comparison = Comparison::of(&group.members);
    let (level, advice) = if comparison.differences.is_empty() {
        let level = Level::Warn.when(!comparison.unknown.0.is_empty());
        (level, "Start or upgrade those nodes".to_string())
    } else {
        (Level::Fail, reasons::align_settings().text)
    };
    level.finding("settings", comparison.summary(), &advice)
}

/// Lists what the configuration lacks for production.
fn production_gaps(config: &Config) -> Vec<Finding> {
    let gaps = production::gaps(config);
    if gaps.is_empty() {
        let fact = "the configuration is complete; backups, alerts and drills are not checked";
        return vec![Level::Ok.finding("production", fact, "")];
    }
    let finding = |gap: &str| Level::Warn.finding("production", gap, "");
    gaps.into_iter().map(finding).collect()
}
