//! `quorumlog doctor`: checks a node's configuration and machine, and prints one line per check.
//!
//! The node may be running or stopped.

mod production;

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant, SystemTime};

use procfs::process::{LimitValue, Process};
use quorumlog_raft::env::{Env, HANDSHAKE_FAILED};
use quorumlog_raft::log::identity_of;
use quorumlog_raft::offline::is_unrecovered;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::routes::RouteCost;
use crate::args::Format;
use crate::bench;
use crate::client::{Identity, group_report, probe};
use crate::{runtime, serve};
use quorumlog::api::reasons;
use quorumlog::broker::status::health::{GroupReport, State};
use quorumlog::broker::status::settings::Comparison;
use quorumlog::client::Connector;
use quorumlog::config::{
    AddressCheck, BrokerRole, Config, Inspection, TlsMode, node_id, password_files,
};
use quorumlog::limits::machine_memory_bytes;
use quorumlog::node::data_dir::holds_rocketmq;
use quorumlog::node::listeners::client_ports;
use quorumlog::server::listener::descriptors_needed;
use quorumlog::tls::{Acceptor, SecureNet, certificate_covers, certificate_expiry};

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

const TIMEOUT: Duration = Duration::from_secs(2);
const SYNC_FOR: Duration = Duration::from_secs(1);
const RENEW_WITHIN_DAYS: u64 = 14;
/// The clock skew between nodes, in milliseconds, that triggers a warning. It exceeds the time
/// needed to collect the node reports.
const CLOCKS_APART_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    Warn,
    Fail,
}

#[derive(serde::Serialize)]
pub(crate) struct Finding {
    level: Level,
    check: &'static str,
    text: String,
}

impl Level {
    fn when(self, condition: bool) -> Level {
        if condition { self } else { Level::Ok }
    }

    /// Creates a finding with this level. `advice` is omitted if the level is `Ok`.
    fn finding(self, check: &'static str, fact: impl fmt::Display, advice: &str) -> Finding {
        let text = if self == Level::Ok || advice.is_empty() {
            fact.to_string()
        } else {
            format!("{fact}. {advice}")
        };
        Finding {
            level: self,
            check,
            text,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = ["ok", "WARN", "FAIL"][self.level as usize];
        write!(f, "{level:<5} {:<14} {}", self.check, self.text)
    }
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
        serve::print_line(io::stdout(), &serde_json::json!(findings).to_string());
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
    let group =
        net.and_then(|net| group_report(&Connector::new(net, TIMEOUT), &own.to_string()).ok());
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
    findings.extend(security(&config));
    findings.extend(public_secrets(&config, file));
    findings.extend(uncertified_addresses(&config));
    findings.extend(mismatched_secrets(&config, own));
    findings.extend(disk(&config));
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

/// Probes the group address from this machine, if the node runs.
fn group_address(config: &Config, live: Option<&GroupReport>) -> Option<Finding> {
    const CHECK: &str = "group address";
    let address = config
        .group_address
        .as_ref()
        .filter(|_| !config.is_remote())?;
    let (group, net) = live.zip(Identity::get().net_beside(config).ok())?;
    let probe = probe(&Connector::new(net, TIMEOUT), address, group);
    let (level, advice) = if config.address_check == AddressCheck::Off || config.is_witness {
        (
            Level::Warn,
            "Some load balancers refuse their own back ends, so run `quorumlog status` on the \
             machine of an application"
                .to_string(),
        )
    } else {
        (Level::Fail, reasons::restore_address().text)
    };
    let fact = format!("{address} from this machine: {probe}");
    Some(level.when(!probe.responds()).finding(CHECK, fact, &advice))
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

/// Checks the exposed ports, the files of the cluster secret and of TLS, and the certificates.
fn security(config: &Config) -> Vec<Finding> {
    let (keys, exposures) = (&config.security, config.exposures());
    let mut findings = Vec::from_iter(
        exposures
            .iter()
            .map(|exposure| Level::Warn.finding("security", exposure, "")),
    );
    let unusable = Acceptor::new(keys)
        .err()
        .or(Identity::get().net_beside(config).err());
    findings.extend(unusable.map(|error| Level::Fail.finding("security", error, "")));
    let identity = keys.server_tls.identity.as_ref();
    let certificates = [
        identity.map(|identity| &identity.certificate),
        keys.server_tls.client_authorities.as_ref(),
    ];
    for file in certificates.into_iter().flatten() {
        let left = certificate_expiry(file).map(|at| at.duration_since(SystemTime::now()).ok());
        findings.extend(left.ok().map(|left| validity(file, left)));
    }
    findings
}

/// Returns a finding for each file with a key or a password that all users can access. `file` is
/// the source of `config`.
fn public_secrets(config: &Config, file: &Path) -> Vec<Finding> {
    let keys = &config.security;
    let of_client = keys.client_tls.iter().flat_map(|tls| &tls.identity);
    let identities = keys.server_tls.identity.iter().chain(of_client);
    let mut files: BTreeSet<_> = identities.map(|identity| identity.key.clone()).collect();
    files.extend(keys.secret.iter().map(|secret| secret.file.clone()));
    files.extend(password_files(file));
    files.extend(
        Identity::get()
            .file
            .iter()
            .flat_map(|file| password_files(file)),
    );
    files.retain(|file| file.metadata().is_ok_and(|meta| meta.mode() & 0o007 != 0));
    let finding = |file: PathBuf| {
        let fact = format!("every user of this machine can access {}", file.display());
        Level::Warn.finding("security", fact, "Set its mode to 600")
    };
    files.into_iter().map(finding).collect()
}

/// Returns a finding for each advertised address that the node's certificate does not name.
fn uncertified_addresses(config: &Config) -> Vec<Finding> {
    const ADVICE: &str = "Clients that verify the host name cannot connect. Add the host to the \
                          certificate, for example with `quorumlog secure renew DIR HOST`";
    let tls = &config.security.server_tls;
    let Some(identity) = tls
        .identity
        .as_ref()
        .filter(|_| tls.mode != TlsMode::Disabled)
    else {
        return Vec::new();
    };
    let file = &identity.certificate;
    let addresses = [Some(config.address()), config.group_address.clone()];
    addresses
        .into_iter()
        .flatten()
        .filter(|address| matches!(certificate_covers(file, address), Ok(false)))
        .map(|address| format!("{} is not valid for {address}", file.display()))
        .map(|fact| Level::Warn.finding("certificate", fact, ADVICE))
        .collect()
}

/// Returns a finding for each running node or name server that rejects the cluster secret.
fn mismatched_secrets(config: &Config, own: SocketAddr) -> Vec<Finding> {
    let mut keys = config.security.clone();
    let Some(secret) = &mut keys.secret else {
        return Vec::new();
    };
    let level = if secret.is_enforced {
        Level::Fail
    } else {
        Level::Warn
    };
    secret.is_enforced = true;
    let servers = config
        .name_servers
        .iter()
        .filter(|_| secret.covers_name_servers);
    let peers = config
        .group
        .peers
        .iter()
        .filter(|(node, _)| **node != config.group.node);
    let mut addresses = Vec::from_iter(servers.chain(peers.map(|(_, address)| address)).cloned());
    addresses.push(own.to_string());
    let (Ok(net), Ok(runtime)) = (
        SecureNet::of_node(Env::real().net, &keys, &[]),
        runtime(&mut Builder::new_current_thread()),
    ) else {
        return Vec::new();
    };
    let rejection = |address: &String| {
        let error = runtime
            .block_on(async { timeout(TIMEOUT, net.connect(address)).await })
            .ok()?
            .err()?;
        (error.kind() == HANDSHAKE_FAILED)
            .then(|| level.finding("security", format!("{address}: {error}"), ""))
    };
    addresses.iter().filter_map(rejection).collect()
}

/// Rates the time for which a certificate remains valid. `None` means that it has expired.
fn validity(file: &Path, left: Option<Duration>) -> Finding {
    let (level, fact) = match left.map(|left| left.as_secs() / 86_400) {
        Some(days) => (
            Level::Warn.when(days < RENEW_WITHIN_DAYS),
            format!("expires in {days} days"),
        ),
        None => (Level::Fail, "has expired".to_string()),
    };
    let fact = format!("{} {fact}", file.display());
    level.finding("certificate", fact, "Replace the file; the node reloads it")
}

fn disk(config: &Config) -> Vec<Finding> {
    const TMPFS: u32 = 0x0102_1994;
    const ELSEWHERE: &str = "Set storePathRootDir to another directory";
    // The data directory does not exist before the first start. Test its nearest existing parent.
    let log = config.dir.join("log");
    let there = log
        .ancestors()
        .find(|dir| dir.exists())
        .unwrap_or(Path::new("."));
    let dir = config.dir.display();
    let looked =
        tempfile::tempfile_in(there).and_then(|file| Ok((rustix::fs::fstatfs(&file)?, file)));
    let (system, file) = match looked {
        Ok(looked) => looked,
        Err(error) => {
            let fact = format!("cannot write to {dir}: {error}");
            return vec![Level::Fail.finding(
                "directory",
                fact,
                "Free disk space and grant this user write access, or change storePathRootDir",
            )];
        }
    };
    let (level, fact) = match () {
        () if holds_rocketmq(&*Env::real().files, &config.dir) => {
            (Level::Fail, "contains a RocketMQ store")
        }
        () if system.f_type as u32 == TMPFS => (
            Level::Warn,
            "is in memory (tmpfs): a reboot or power failure loses all data",
        ),
        () if config.dir.starts_with("/tmp") => (
            Level::Warn,
            "is under /tmp, which many systems clear at boot",
        ),
        () => (Level::Ok, "is writable"),
    };
    let syncs = match bench::sync_p99(&file, SYNC_FOR) {
        Ok(p99) => syncs(p99, config),
        Err(error) => Level::Fail.finding(
            "fsync",
            error,
            "Free disk space, or check the kernel log for disk errors",
        ),
    };
    let free = system.f_bavail * system.f_frsize as u64;
    let used = system.f_blocks.saturating_sub(system.f_bfree) * system.f_frsize as u64;
    vec![
        level.finding("directory", format!("{dir} {fact}"), ELSEWHERE),
        space(used, free, config),
        syncs,
    ]
}

/// Returns a finding if the node would refuse to start with the data directory `dir`.
fn unfinished_recovery(dir: &Path) -> Option<Finding> {
    const ADVICE: &str = "Repeat `quorumlog recover` or `quorumlog import`. If another node has \
                          the data, replace the directory with an empty one";
    let name = dir.display();
    let fact = format!("{name} holds a backup, or an unfinished recovery or import");
    is_unrecovered(&*Env::real().files, dir).then(|| Level::Fail.finding("directory", fact, ADVICE))
}

fn space(used: u64, free: u64, config: &Config) -> Finding {
    let (needed, keys) = (
        config.disk_reserve + config.segment_bytes,
        &config.retention,
    );
    let percent = (used * 100).div_ceil((used + free).max(1)) as u8;
    let level = Level::Fail
        .when(free < needed || percent > keys.refused_percent)
        .max(Level::Warn.when(free / 2 < needed || percent > keys.expired_percent));
    let fact = format!(
        "{percent} % used, {} MiB free; sends are rejected above {} % or below {} MiB",
        free >> 20,
        keys.refused_percent,
        needed >> 20
    );
    level.finding(
        "disk space",
        fact,
        "Free disk space, or lower fileReservedTime",
    )
}

/// Rates the fsync latency. An election needs two consecutive fsyncs (the candidate's vote and a
/// voter's), and both must complete within the minimum election timeout.
fn syncs(p99: Duration, config: &Config) -> Finding {
    let needed = config.election_min / 2;
    let fails = p99 >= needed && config.group.peers.len() > 1;
    let level = Level::Fail
        .when(fails)
        .max(Level::Warn.when(p99 >= needed / 3));
    let fact = format!("p99 {:.2} ms", p99.as_secs_f64() * 1000.0);
    if config.is_master_slave() {
        return level.finding("fsync", fact, "Use a faster, dedicated disk");
    }
    let fact = format!("{fact}; elections need less than {} ms", needed.as_millis());
    level.finding(
        "fsync",
        fact,
        "Use a faster, dedicated disk, or raise raftElectionTimeoutMin and raftElectionTimeoutMax",
    )
}

fn clock(group: Option<&GroupReport>) -> Finding {
    let times: Vec<i64> = group
        .iter()
        .flat_map(|group| group.reports())
        .map(|report| report.now_ms)
        .collect();
    let asked = Command::new("timedatectl")
        .args(["show", "--property=NTPSynchronized", "--value"])
        .output();
    let answer = asked.ok().filter(|output| output.status.success());
    clocks(
        &times,
        answer.map(|output| output.stdout.starts_with(b"yes")),
    )
}

/// Rates clock skew and NTP status. `times` has the wall clock of each reachable node, in ms.
fn clocks(times: &[i64], is_synchronised: Option<bool>) -> Finding {
    let apart = times
        .iter()
        .max()
        .zip(times.iter().min())
        .filter(|_| times.len() > 1);
    let (is_ok, fact) = match (
        apart.map(|(last, first)| last.abs_diff(*first)),
        is_synchronised,
    ) {
        (Some(ms @ CLOCKS_APART_MS..), _) => {
            (false, format!("the nodes' clocks are {ms} ms apart"))
        }
        (_, Some(false)) => (false, "this machine's clock is not synchronised".into()),
        (Some(_), _) => (
            true,
            "the nodes' clocks are less than a second apart".into(),
        ),
        (None, Some(true)) => (true, "this machine's clock is synchronised".into()),
        (None, None) => (
            false,
            "timedatectl does not report whether the clock is synchronised".into(),
        ),
    };
    Level::Warn.when(!is_ok).finding(
        "clock",
        fact,
        "Run NTP on all nodes. Store times, timers and POP receipts follow the median of their \
         clocks",
    )
}

/// Rates the hard limit of open files. A node raises its soft limit to the hard limit at startup.
fn open_files(config: &Config, group: Option<&GroupReport>) -> Finding {
    let of_node = || {
        let process = Process::new(group?.own()?.process.cast_signed()).ok()?;
        match process.limits().ok()?.max_open_files.hard_limit {
            LimitValue::Value(limit) => Some(limit),
            LimitValue::Unlimited => Some(u64::MAX),
        }
    };
    let own = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    rate_open_files(config, of_node().or(own).unwrap_or(u64::MAX))
}

fn rate_open_files(config: &Config, limit: u64) -> Finding {
    let mut limits = config.limits.clone();
    limits.fit_to_machine(machine_memory_bytes(), u64::MAX);
    let needed = descriptors_needed(&limits);
    let level = Level::Fail
        .when(limit < 256)
        .max(Level::Warn.when(limit < needed));
    let advice = format!(
        "Each connection uses one file descriptor. Raise the limit to {needed} (ulimit -Hn, or \
         LimitNOFILE in the systemd unit), or lower maxClientConnections"
    );
    level.finding("limits", format!("{limit} open files"), &advice)
}

fn ports(config: &Config, group: Option<&GroupReport>) -> Finding {
    if let Some(own) = group.and_then(GroupReport::own) {
        let web = own.web.as_ref().map_or("no web page".into(), |address| {
            format!("web page on {address}")
        });
        let level = Level::Warn.when(own.web.is_none() && config.web.is_some());
        return level.finding(
            "ports",
            format!("client port {}, {web}", config.listen_port),
            "Set metricsPromExporterPort to a free port",
        );
    }
    let mut bound: Vec<_> = client_ports(config)
        .into_iter()
        .map(|(key, port, _)| {
            (
                format!("{port} ({key})"),
                TcpListener::bind((config.bind_address, port)),
            )
        })
        .collect();
    let peers = config.peer_listen();
    if !peers.ends_with(":0") {
        bound.push((format!("{peers} (peer port)"), TcpListener::bind(&peers)));
    }
    if let Some(web) = &config.web
        && let Some(port) = web.port
    {
        bound.push((
            format!("{port} (metricsPromExporterPort)"),
            TcpListener::bind((web.host.as_str(), port)),
        ));
    }
    let taken: Vec<_> = bound
        .iter()
        .filter_map(|(port, bound)| Some(format!("{port}: {}", bound.as_ref().err()?)))
        .collect();
    if taken.is_empty() {
        Level::Ok.finding("ports", format!("all {} are free", bound.len()), "")
    } else {
        Level::Fail.finding(
            "ports",
            taken.join("; "),
            "Find the process that uses the port with `ss -ltnp`, or configure another port",
        )
    }
}

fn peers(config: &Config, live: Option<&GroupReport>) -> Vec<Finding> {
    let is_silent = |name: &str| {
        let mut members = live.into_iter().flat_map(|group| &group.members);
        members.any(|member| node_id(&member.name) == node_id(name) && member.report.is_none())
    };
    let group = &config.group;
    let nodes = group.peers.iter().filter(|(node, _)| **node != group.node);
    // The read lease must cover a heartbeat interval and two round trips.
    let within = (config.election_max / 2).saturating_sub(config.heartbeat);
    let nodes = nodes.map(|(node, address)| (group.names[node].as_str(), address, within));
    let servers = config
        .name_servers
        .iter()
        .map(|address| ("name server", address, TIMEOUT));
    let look = |(name, address, within): (&str, &String, Duration)| match round_trip(address) {
        Ok(_) if is_silent(name) => Level::Warn.finding(
            "peer",
            format!("{name} at {address}: the port is open, but the node does not respond"),
            "Check that the node is not paused, and that no other process has its port",
        ),
        Ok(took) => {
            let fact = format!(
                "{name} at {address}: round trip {:.1} ms",
                took.as_secs_f64() * 1000.0
            );
            let advice = "Set raftHeartbeatInterval to twice the round-trip time, and the \
                          election timeouts to three and six times the interval";
            Level::Warn
                .when(took * 2 > within)
                .finding("peer", fact, advice)
        }
        Err(error) => Level::Warn.finding(
            "peer",
            format!("{name} at {address}: {error}"),
            "Start that server, or check the address and the firewall",
        ),
    };
    nodes.chain(servers).map(look).collect()
}

fn round_trip(address: &str) -> io::Result<Duration> {
    let mut outcome = Err(io::ErrorKind::NotFound.into());
    for address in address.to_socket_addrs()? {
        let started = Instant::now();
        outcome = outcome
            .or_else(|_| TcpStream::connect_timeout(&address, TIMEOUT).map(|_| started.elapsed()));
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_are_rated_against_the_limit_on_connections() {
        let text = include_str!("../../../conf/broker-n0.conf");
        for (line, limit, expected) in [
            ("maxClientConnections=1000", 1_256, Level::Ok),
            ("maxClientConnections=1000", 1_255, Level::Warn),
            ("maxClientConnections=10", 255, Level::Fail),
            ("machineMemoryBytes=17179869184", 20_000, Level::Warn),
        ] {
            let config = Config::parse(&format!("{text}{line}"), "f").unwrap();
            let finding = rate_open_files(&config, limit);
            assert!(finding.level == expected, "{line}: {finding}");
        }
    }

    #[test]
    fn measurements_are_rated_against_the_configuration() {
        let text = include_str!("../../../conf/broker-n0.conf");
        let group = Config::parse(text, "f").unwrap();
        let slow = Config::parse(
            &format!("{text}raftElectionTimeoutMin=900\nraftElectionTimeoutMax=1800"),
            "f",
        )
        .unwrap();
        let ms = Duration::from_millis;
        for (finding, level) in [
            (syncs(ms(24), &group), Level::Ok),
            (syncs(ms(25), &group), Level::Warn),
            (syncs(ms(75), &group), Level::Fail),
            (syncs(ms(75), &slow), Level::Ok),
            (space(0, 2 << 30, &group), Level::Ok),
            (space(0, 1 << 30, &group), Level::Warn),
            (space(0, 1 << 29, &group), Level::Fail),
            (space(80 << 30, 20 << 30, &group), Level::Warn),
            (space(91 << 30, 9 << 30, &group), Level::Fail),
            (
                validity(Path::new("c"), Some(ms(14 * 86_400_000))),
                Level::Ok,
            ),
            (
                validity(Path::new("c"), Some(ms(13 * 86_400_000))),
                Level::Warn,
            ),
            (validity(Path::new("c"), None), Level::Fail),
            (clocks(&[5, 900], None), Level::Ok),
            (clocks(&[5, 900, -900], Some(true)), Level::Warn),
            (clocks(&[5, 6], Some(false)), Level::Warn),
            (clocks(&[5], None), Level::Warn),
            (clocks(&[], Some(true)), Level::Ok),
        ] {
            assert_eq!(finding.level, level, "{finding}");
        }
    }
}
