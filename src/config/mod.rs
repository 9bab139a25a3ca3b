//! RocketMQ's configuration keys, read once at the edge and turned into checked values.
//!
//! The rest of the program sees [`Config`] only. Every key of a file is either used, or named in a warning
//! at start with the reason; a wrong value is an error that names key, file, line and the fix.

mod acks;
mod controller;
mod durability_settings;
mod group;
mod keys;
mod kinds;
pub mod live;
mod network;
mod operations;
mod pair;
mod properties;
mod read;
mod retention;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use self::retention::RetentionConfig;
pub use acks::{AckPolicy, Copies, ReplicaConfig};
pub use controller::{KEPT as CONTROLLERS_FILE, OwnerOf, voters as controller_voters};
use durability_settings::Shape;
pub use group::{check_address, node_id};
pub use kinds::{TimerConfig, TransactionConfig};
pub use network::Access;
pub use operations::{LoggingConfig, WebConfig, without_secrets};
pub use pair::BrokerRole;
use read::Source;

use crate::protocol::pop::RequestMode;

/// One node's configuration, checked.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// `brokerClusterName`, default `DefaultCluster`.
    pub cluster: String,
    /// `brokerName`; in a group all nodes carry the same. Default: `dLegerGroup`, else `broker-a`.
    pub broker_name: String,
    /// `brokerIP1`: the address or name that clients reach this node at. Default: the host's first address.
    pub broker_host: String,
    /// The same as messages and their ids hold it.
    pub broker_ip: Ipv4Addr,
    /// `bindAddress`: the address that the client, name server and peer ports listen on. The
    /// default, 0.0.0.0, means all IPv4 and IPv6 addresses.
    pub bind_address: IpAddr,
    /// `listenPort`, default 10911.
    pub listen_port: u16,
    /// `writeFrontPort`, default `listenPort + 1` (the port that RocketMQ's `haListenPort` takes).
    pub front_port: u16,
    /// `vipChannelEnabled`, default true: clients are also served two below each of these two ports.
    pub vip_channel: bool,
    pub access: Access,
    /// `brokerPermission`, default 6: without the bit 2 no route offers a queue to write to.
    pub permission: u32,
    /// `namesrvListenPort`, default 9876, or 0 with `namesrvAddr`; 0 turns the built-in name server off.
    pub namesrv_port: u16,
    /// `namesrvAddr`: name servers of RocketMQ's that this node registers with, `host:port`.
    pub name_servers: Vec<String>,
    /// `storePathRootDir`.
    pub dir: PathBuf,
    /// `enableDLegerCommitLog`, `dLegerGroup`, `dLegerPeers`, `dLegerSelfId`; a single-voter group when off.
    pub group: MembershipConfig,
    /// `brokerRole`, `brokerId`; `None` for one of several voters, and for a broker that nobody follows.
    pub role: Option<BrokerRole>,
    /// `controllerAddr`, sorted. A directory keeps it, since the nodes' ids follow from it.
    pub controllers: Option<String>,
    /// `inSyncReplicas` and the keys beside it.
    pub acks: AckPolicy,
    /// `flushDiskType`: SYNC_FLUSH (default) or ASYNC_FLUSH.
    pub sync_flush: bool,
    /// `flushIntervalCommitLog`: how often ASYNC_FLUSH syncs.
    pub flush_interval: Duration,
    /// `mappedFileSizeCommitLog`: bytes of a log segment; default 64 MiB.
    pub segment_bytes: u64,
    /// `raftHeartbeatInterval`, `raftElectionTimeoutMin`, `raftElectionTimeoutMax` (ms): 50, 150, 300.
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
    /// `diskReserveBytes`: free bytes below which writes are refused with code 14. Default 512 MiB.
    pub disk_reserve: u64,
    /// `writeFronts`, default true.
    pub write_fronts: bool,
    /// `writeHoldTimeout` (ms), default 1000: how long a node without a leader holds a write.
    pub write_hold: Duration,
    /// `brokerDeduplication`, default false.
    pub deduplicate: bool,
    /// `slaveReadEnable`, default false.
    pub slave_read: bool,
    /// `enablePropertyFilter`, default false: consumers may subscribe with SQL92.
    pub property_filter: bool,
    /// `useServerSideResetOffset`, default true.
    pub reset_by_pull: bool,
    /// `msgTraceTopicName`, with `traceTopicEnable`.
    pub trace_topic: Option<String>,
    /// `accessMessageInMemoryMaxRatio`, default 40: a consumer that is more of the machine's memory behind reads from a follower
    /// that serves reads.
    pub in_memory_percent: u64,
    /// `autoCreateTopicEnable`, default true.
    pub auto_create_topic: bool,
    /// `autoCreateSubscriptionGroup`, default true.
    pub auto_create_group: bool,
    /// `defaultTopicQueueNums`, default 8: queues of TBW102.
    pub default_topic_queues: u32,
    /// `maxMessageSize`, default 4 MiB.
    pub message_bytes_max: usize,
    /// `messageDelayLevel`, default RocketMQ's 18 levels.
    pub delay_levels: Vec<Duration>,
    /// `None` with `metricsExporterType=DISABLE`.
    pub web: Option<WebConfig>,
    pub log: LoggingConfig,
    pub transactions: TransactionConfig,
    pub timers: TimerConfig,
    pub retention: RetentionConfig,
    /// `defaultMessageRequestMode`, `defaultPopShareQueueNum`.
    pub request_mode: RequestMode,
    /// Keys that decide what may be lost, with their values: `-` where the file does not say.
    pub durability_settings: Vec<(String, String)>,
    /// Lines for the operator about keys that were not understood or have no effect.
    pub warnings: Vec<String>,
}

/// The group this node belongs to.
#[derive(Clone, Debug, PartialEq)]
pub struct MembershipConfig {
    pub name: String,
    /// This node's id: the number in `dLegerSelfId` plus one (`n0` is 1), as RocketMQ gives broker ids.
    pub node: u64,
    /// `n0`, `n1`, ... as written, by node id.
    pub names: BTreeMap<u64, String>,
    /// Peer addresses `host:port` by node id. One entry for a single broker (`127.0.0.1:0`: nobody dials it).
    pub peers: BTreeMap<u64, String>,
}

/// What is wrong with a configuration: names key, file, line, and the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}{}: {problem}. {fix}", line.map(|l| format!(":{l}")).unwrap_or_default())]
pub struct ConfigError {
    pub file: String,
    pub line: Option<usize>,
    pub problem: String,
    pub fix: String,
}

/// All that is wrong with a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.iter().map(ConfigError::to_string).collect::<Vec<_>>().join("\n"))]
pub struct ConfigErrors(pub Vec<ConfigError>);

/// Bytes of a body that RocketMQ's clients and this server bound a message by.
const MESSAGE_BYTES_MAX: u64 = crate::protocol::message::BODY_BYTES_MAX as u64;
/// Longest delay of a level: 1,000 days.
const DELAY_SECONDS_MAX: u64 = 1_000 * 86_400;
/// RocketMQ's `messageDelayLevel`.
const DELAY_LEVELS: &str = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";
const MIB: u64 = 1024 * 1024;
const LISTEN_PORT: u16 = 10911;

impl MembershipConfig {
    /// A group of one, `n0` being node 1.
    pub fn alone(name: &str, node: u64, address: String) -> MembershipConfig {
        MembershipConfig {
            name: name.to_string(),
            node,
            names: BTreeMap::from([(node, format!("n{}", node - 1))]),
            peers: BTreeMap::from([(node, address)]),
        }
    }
}

impl Config {
    /// Reads a properties file (`key=value`, `#` comments, Java's escapes as RocketMQ reads them). Where the file does not say
    /// which node this is, its directory may.
    /// `more`: lines that count as if they were at its end.
    pub fn load(path: &Path, more: &str, owner_of: OwnerOf<'_>) -> Result<Config, ConfigErrors> {
        let file = path.display().to_string();
        let text = read_file(path).map_err(|error| ConfigErrors(vec![error]))?;
        let text = format!("{text}\n{more}");
        Config::read(&text, &file, owner_of)
            .map_err(|first| ConfigErrors(all_faults(first, &text, &file, owner_of)))
    }

    /// As [`Config::load`] from a text; `file` is what errors call it.
    pub fn parse(text: &str, file: &str) -> Result<Config, ConfigError> {
        Config::read(text, file, &|_| None)
    }

    fn read(text: &str, file: &str, owner_of: OwnerOf<'_>) -> Result<Config, ConfigError> {
        let mut warnings = Vec::new();
        let source = Source::parse(text, file, &mut warnings)?;
        let broker_name = source.broker_name()?;
        let bind_address = network::bind_address(&source)?;
        let (broker_host, broker_ip) = network::broker_host(&source, bind_address, &mut warnings)?;
        let is_controlled = source.flag("enableControllerMode", false)?;
        let is_voted = is_controlled || source.flag("enableDLegerCommitLog", false)?;
        let (group, controllers) = if is_controlled {
            let read = controller::read(&source, &broker_name, owner_of, &mut warnings);
            let (group, controllers) = read?;
            (group, Some(controllers))
        } else {
            (
                Some(group::read(&source, &broker_name, &mut warnings)?),
                None,
            )
        };
        let role = if is_voted {
            group.is_none().then_some(BrokerRole::Learner)
        } else {
            pair::read(&source, &mut warnings)?
        };
        let group = match group.filter(|_| role.is_none()) {
            Some(group) => group,
            None => pair::group(&source, &broker_name, &broker_host)?,
        };
        let voters = controllers.as_deref().map(controller::voters);
        let voters = voters.as_ref().unwrap_or(&group.peers).len();
        if is_controlled {
            group::warn_of_even(&source, "controllerAddr", voters, &mut warnings);
        }
        let shape = match (is_voted, role) {
            (true, None) => Shape::Group,
            (true, Some(_)) => Shape::Learner,
            (false, Some(_)) => Shape::Pair,
            (false, None) => Shape::Single,
        };
        durability_settings::check(&source, shape, &mut warnings)?;
        let mut acks = match shape {
            Shape::Group | Shape::Learner => acks::read(&source, voters, &mut warnings)?,
            Shape::Pair => acks::of_pair(&source, &mut warnings)?,
            Shape::Single => AckPolicy::default(),
        };
        let message_bytes_max = message_bytes_max(&source, &mut warnings)?;
        // One message on its way puts no replica out of sync.
        acks.behind_max = acks.behind_max.max(2 * message_bytes_max);
        name_the_rest(&source, &mut warnings);
        let name_servers = name_servers(&source)?;
        let config = Config {
            cluster: source
                .name("brokerClusterName")?
                .unwrap_or_else(|| "DefaultCluster".to_string()),
            broker_name,
            broker_host,
            broker_ip,
            bind_address,
            listen_port: source.port("listenPort", 1)?.unwrap_or(LISTEN_PORT),
            front_port: 0,
            vip_channel: source.flag("vipChannelEnabled", true)?,
            access: network::access(&source)?,
            permission: source.number("brokerPermission", 4, 7)?.unwrap_or(6) as u32,
            namesrv_port: source
                .port("namesrvListenPort", 0)?
                .unwrap_or(if name_servers.is_empty() { 9876 } else { 0 }),
            name_servers,
            dir: dir(&source),
            group,
            role,
            controllers,
            acks,
            sync_flush: sync_flush(&source, &mut warnings)?,
            flush_interval: source.millis("flushIntervalCommitLog", 1, 60_000, 500)?,
            segment_bytes: source
                .number("mappedFileSizeCommitLog", MIB, 4096 * MIB)?
                .unwrap_or(64 * MIB),
            heartbeat: source.millis("raftHeartbeatInterval", 5, 10_000, 50)?,
            election_min: source.millis("raftElectionTimeoutMin", 10, 60_000, 150)?,
            election_max: source.millis("raftElectionTimeoutMax", 20, 120_000, 300)?,
            disk_reserve: source
                .number("diskReserveBytes", 0, u64::MAX / 2)?
                .unwrap_or(512 * MIB),
            // With one voter there is nobody to pass a write on to, and the port is that of the slaves.
            write_fronts: source.flag("writeFronts", true)? && role.is_none(),
            write_hold: source.millis("writeHoldTimeout", 0, 2000, 1000)?,
            deduplicate: source.flag("brokerDeduplication", false)?,
            slave_read: source.flag("slaveReadEnable", false)?,
            property_filter: source.flag("enablePropertyFilter", false)?,
            trace_topic: trace_topic(&source)?,
            reset_by_pull: source.flag("useServerSideResetOffset", true)?,
            in_memory_percent: source
                .number("accessMessageInMemoryMaxRatio", 0, 100)?
                .unwrap_or(40),
            auto_create_topic: source.flag("autoCreateTopicEnable", true)?,
            auto_create_group: source.flag("autoCreateSubscriptionGroup", true)?,
            default_topic_queues: source
                .number("defaultTopicQueueNums", 1, 1024)?
                .unwrap_or(8) as u32,
            message_bytes_max: message_bytes_max as usize,
            delay_levels: delay_levels(&source)?,
            web: operations::web(&source, &mut warnings)?,
            log: operations::log(&source)?,
            transactions: kinds::transactions(&source)?,
            timers: kinds::timers(&source)?,
            retention: retention::read(&source)?,
            request_mode: kinds::request_mode(&source)?,
            durability_settings: durability_settings::values(&source),
            warnings,
        };
        check_timers(&source, &config)?;
        with_front_port(&source, config)
    }

    /// Returns the listen address of the peer port. The port is that of this node's own peer
    /// address. The host is the peer address if that is on loopback, and otherwise `bindAddress`,
    /// because the peer address may be a translated one.
    pub fn peer_listen(&self) -> String {
        let own = &self.group.peers[&self.group.node];
        let port = own.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        match (own.parse::<SocketAddr>(), port) {
            (Ok(address), _) if address.ip().is_loopback() => own.clone(),
            (Ok(SocketAddr::V6(_)), Some(port)) if self.bind_address.is_unspecified() => {
                format!("[::]:{port}")
            }
            (_, Some(port)) => SocketAddr::new(self.bind_address, port).to_string(),
            (_, None) => own.clone(),
        }
    }

    /// `host:port` for clients.
    pub fn address(&self) -> String {
        format!("{}:{}", self.broker_host, self.listen_port)
    }

    /// What clients know this node by while it does not lead.
    pub fn broker_id(&self) -> u64 {
        match self.role {
            Some(BrokerRole::Slave { broker_id }) => broker_id,
            Some(BrokerRole::Master | BrokerRole::Learner) | None => self.group.node,
        }
    }

    /// This node's name in the group (`n0`).
    pub fn node_name(&self) -> &str {
        &self.group.names[&self.group.node]
    }
}

fn trace_topic(source: &Source<'_>) -> Result<Option<String>, ConfigError> {
    let name = source.name("msgTraceTopicName")?;
    let name = name.unwrap_or_else(|| crate::protocol::names::TRACE_TOPIC.to_string());
    Ok(source.flag("traceTopicEnable", false)?.then_some(name))
}

fn message_bytes_max(source: &Source<'_>, warnings: &mut Vec<String>) -> Result<u64, ConfigError> {
    let asked = source.number("maxMessageSize", 1, i32::MAX as u64)?;
    if asked > Some(MESSAGE_BYTES_MAX) {
        let text = format!("counts as {MESSAGE_BYTES_MAX}: a frame has 16 MiB at most");
        warnings.push(source.warn("maxMessageSize", &text));
    }
    Ok(asked.unwrap_or(4 * MIB).min(MESSAGE_BYTES_MAX))
}

/// Reads the file again without each line that was wrong, and adds what is wrong then.
fn all_faults(
    first: ConfigError,
    text: &str,
    file: &str,
    owner_of: OwnerOf<'_>,
) -> Vec<ConfigError> {
    let mut lines: Vec<&str> = text.lines().collect();
    let mut removed: Vec<&str> = Vec::new();
    let mut wrong = first.line;
    let mut faults = vec![first];
    while let Some(line) = wrong.and_then(|line| lines.get_mut(line - 1))
        && !line.is_empty()
    {
        removed.extend(line.split(['=', ':']).next().map(str::trim));
        *line = "";
        let Err(next) = Config::read(&lines.join("\n"), file, owner_of) else {
            break;
        };
        wrong = next.line;
        // It may be there only because a line is missing now.
        if wrong.is_some() && !removed.iter().any(|key| next.to_string().contains(key)) {
            faults.push(next);
        }
    }
    faults
}

/// Reads the listen address and the access lists from RocketMQ's namesrv.conf.
pub fn name_server(
    path: Option<&Path>,
    warnings: &mut Vec<String>,
) -> Result<(SocketAddr, Access), ConfigError> {
    const DEFAULT: u16 = 9876;
    const READ: &[&str] = &[
        "listenPort",
        "bindAddress",
        "adminWhitelist",
        "proxyProtocolFrom",
    ];
    let Some(path) = path else {
        return Ok(((Ipv4Addr::UNSPECIFIED, DEFAULT).into(), Access::default()));
    };
    let file = path.display().to_string();
    let text = read_file(path)?;
    let source = Source::parse(&text, &file, warnings)?;
    for property in source.properties() {
        if !READ.contains(&property.key.as_str()) {
            warnings.push(source.warn(&property.key, "has no effect on a name server here"));
        }
    }
    let port = source.port("listenPort", 1)?.unwrap_or(DEFAULT);
    let address = SocketAddr::new(network::bind_address(&source)?, port);
    Ok((address, network::access(&source)?))
}

fn read_file(path: &Path) -> Result<String, ConfigError> {
    // Comments may be in any encoding.
    let text = std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    text.map_err(|error| ConfigError {
        file: path.display().to_string(),
        line: None,
        problem: format!("the configuration cannot be read: {error}"),
        fix: "Check the path".to_string(),
    })
}

/// Names every key that is not read: without effect and why, or unknown and what was probably meant.
fn name_the_rest(source: &Source<'_>, warnings: &mut Vec<String>) {
    for property in source.properties() {
        let key = property.key.as_str();
        if keys::is_read(key) {
            continue;
        }
        let text = match (keys::no_effect(key), keys::nearest(key)) {
            (Some(reason), _) => format!("has no effect: {reason}"),
            (None, Some(near)) => format!("is unknown and has no effect; did you mean {near}?"),
            (None, None) => "is unknown and has no effect".to_string(),
        };
        warnings.push(source.warn(key, &text));
    }
}

fn name_servers(source: &Source<'_>) -> Result<Vec<String>, ConfigError> {
    let list = source.value("namesrvAddr").unwrap_or_default().split(';');
    let list = list.map(str::trim).filter(|address| !address.is_empty());
    let checked = list.map(|address| match group::check_address(address) {
        Ok(()) => Ok(address.to_string()),
        Err(why) => Err(source.error(
            "namesrvAddr",
            &format!("namesrvAddr: {address}: {why}"),
            "Write namesrvAddr=host:port;host:port",
        )),
    });
    checked.collect()
}

/// `storePathRootDir`; RocketMQ's default is `~/store`.
fn dir(source: &Source<'_>) -> PathBuf {
    if let Some(dir) = source.value("storePathRootDir") {
        return PathBuf::from(dir);
    }
    match std::env::var_os("HOME") {
        Some(home) if !home.is_empty() => Path::new(&home).join("store"),
        _ => PathBuf::from("store"),
    }
}

fn sync_flush(source: &Source<'_>, warnings: &mut Vec<String>) -> Result<bool, ConfigError> {
    match source.value("flushDiskType") {
        None | Some("SYNC_FLUSH") => Ok(true),
        Some("ASYNC_FLUSH") => {
            warnings.push(source.warn(
                "flushDiskType",
                "acknowledges before the disk has a message: a power cut of several nodes can lose it",
            ));
            Ok(false)
        }
        Some(other) => Err(source.error(
            "flushDiskType",
            &format!("flushDiskType={other} is no flush type"),
            "Write SYNC_FLUSH (the default) or ASYNC_FLUSH",
        )),
    }
}

fn delay_levels(source: &Source<'_>) -> Result<Vec<Duration>, ConfigError> {
    let text = source.value("messageDelayLevel").unwrap_or(DELAY_LEVELS);
    let levels: Option<Vec<Duration>> = text.split_whitespace().map(delay_level).collect();
    match levels {
        Some(levels) if (1..=64).contains(&levels.len()) => Ok(levels),
        _ => Err(source.error(
            "messageDelayLevel",
            &format!("messageDelayLevel={text} is not 1 to 64 delays"),
            "Write numbers with s, m, h or d between blanks, for example 1s 5s 1m 2h",
        )),
    }
}

fn delay_level(text: &str) -> Option<Duration> {
    let unit = match text.chars().last()? {
        's' => 1,
        'm' => 60,
        'h' => 3600,
        'd' => 86_400,
        _ => return None,
    };
    let number: u64 = text[..text.len() - 1].parse().ok()?;
    let seconds = number.checked_mul(unit)?;
    (seconds <= DELAY_SECONDS_MAX).then(|| Duration::from_secs(seconds))
}

fn check_timers(source: &Source<'_>, config: &Config) -> Result<(), ConfigError> {
    let ms = |d: Duration| d.as_millis();
    if config.election_min >= config.election_max {
        return Err(source.error(
            "raftElectionTimeoutMax",
            &format!(
                "raftElectionTimeoutMin ({} ms) is not below raftElectionTimeoutMax ({} ms)",
                ms(config.election_min),
                ms(config.election_max)
            ),
            "Make the maximum about twice the minimum, so that two nodes rarely stand at once",
        ));
    }
    if config.heartbeat * 2 > config.election_min {
        return Err(source.error(
            "raftHeartbeatInterval",
            &format!(
                "raftHeartbeatInterval ({} ms) is more than half of raftElectionTimeoutMin ({} ms)",
                ms(config.heartbeat),
                ms(config.election_min)
            ),
            "Make the heartbeat a third of the election timeout, so that one lost heartbeat costs no election",
        ));
    }
    Ok(())
}

/// Sets the write front's port, and makes sure that the node's four ports differ.
fn with_front_port(source: &Source<'_>, mut config: Config) -> Result<Config, ConfigError> {
    config.front_port = match (source.port("writeFrontPort", 1)?, config.listen_port) {
        (Some(port), _) => port,
        (None, u16::MAX) => {
            return Err(source.error(
                "listenPort",
                "listenPort=65535 leaves no port above it for the write front",
                "Use a smaller listenPort, or set writeFrontPort",
            ));
        }
        (None, listen) => listen + 1,
    };
    let peer = config.group.peers[&config.group.node]
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok())
        .unwrap_or(0);
    let peers_key = match (&config.controllers, config.role) {
        (Some(_), None) => "controllerAddr",
        (_, Some(_)) => "haListenPort",
        (None, None) => "dLegerPeers",
    };
    let mut ports = vec![
        ("listenPort", config.listen_port),
        ("namesrvListenPort", config.namesrv_port),
        (peers_key, peer),
    ];
    if config.write_fronts {
        ports.insert(1, ("writeFrontPort", config.front_port));
    }
    for (at, (key, port)) in ports.iter().enumerate() {
        let clash = ports[..at]
            .iter()
            .find(|(_, other)| *port != 0 && other == port);
        if let Some((other, _)) = clash {
            return Err(source.error(
                key,
                &format!("{key} and {other} both use port {port}"),
                &format!(
                    "Give each its own port (writeFrontPort is listenPort + 1 unless set); change {key} or {other}"
                ),
            ));
        }
    }
    Ok(config)
}
