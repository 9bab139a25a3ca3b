//! The configuration of a node or a standalone name server, and the checks that span several keys.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::acks::{self, AckPolicy, Copies};
use super::controller::{self, LocalMachine};
use super::durability_settings::{self, Shape};
use super::group::{self, MainSite, MembershipConfig};
use super::keys;
use super::kinds::{self, TimerConfig, TransactionConfig};
use super::limits::LimitsConfig;
use super::network::grpc::{self, GrpcConfig};
use super::network::security::{self, SecurityConfig};
use super::network::{self, Access, AddressCheck, security_dir, tls::TlsMode};
use super::operations::{self, LoggingConfig, WebConfig};
use super::pair::{self, BrokerRole};
use super::properties::{self, variables::Variables};
use super::read::{ConfigError, ConfigErrors, Source, read_file};
use super::retention::{self, RetentionConfig};
use crate::api::{Reason, reasons};
use crate::protocol::pop::RequestMode;

/// The validated configuration of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Absolute path of the configuration file. `None` if the text was parsed from a string.
    pub file: Option<PathBuf>,
    /// The name of the cluster (`brokerClusterName`).
    pub cluster: String,
    /// The name of the broker group (`brokerName`). It is the same on all nodes of the group.
    pub broker_name: String,
    /// The IP address or host name that clients connect to (`brokerIP1`). An IPv6 address is in
    /// brackets.
    pub broker_host: String,
    /// The IPv4 address that is written into stored messages and message ids.
    pub broker_ip: Ipv4Addr,
    /// The local address of the client, name server and peer ports (`bindAddress`). The unspecified
    /// address means all IPv4 and IPv6 addresses.
    pub bind_address: IpAddr,
    /// The client port (`listenPort`).
    pub listen_port: u16,
    /// The port of this node's write front (`writeFrontPort`).
    pub front_port: u16,
    /// Whether the node also listens on RocketMQ's VIP ports, which are the client port and the
    /// write front port minus 2 (`vipChannelEnabled`).
    pub vip_channel: bool,
    /// The settings of the gRPC port.
    pub grpc: GrpcConfig,
    /// The source addresses that have admin, peer or proxy rights.
    pub access: Access,
    /// The broker's permission bits (`brokerPermission`). Without the write bit, routes contain no
    /// writable queues.
    pub permission: u32,
    /// The port of the built-in name server (`namesrvListenPort`), or 0 if that server is disabled.
    pub namesrv_port: u16,
    /// The name servers that this node registers with, as `host:port` (`namesrvAddr`).
    pub name_servers: Vec<String>,
    /// The data directory (`storePathRootDir`).
    pub dir: PathBuf,
    /// The configured Raft membership. It contains only this node for a single broker, a master, a
    /// slave or a learner.
    pub group: MembershipConfig,
    /// The role in master/slave mode, or of a controller-mode learner. `None` for a single broker
    /// and for a voter in DLedger or controller mode.
    pub role: Option<BrokerRole>,
    /// In controller mode, the addresses of `controllerAddr`, sorted and joined with `;`.
    pub controllers: Option<String>,
    /// On a remote replica, the group that it follows. The role is then that of a learner.
    pub main_site: Option<MainSite>,
    /// Whether this voter keeps only the tail of the log, and serves no client (`witness`).
    pub is_witness: bool,
    /// The preferred leaders in the form `n1;n0`, or an empty string (`preferredLeaderId`).
    pub preferred_leaders: String,
    /// The replicas that must store a message before it is acknowledged.
    pub acks: AckPolicy,
    /// Whether entries are fsynced before they count as durable (`flushDiskType=SYNC_FLUSH`).
    pub sync_flush: bool,
    /// Whether the durable mark is fsynced too (`flushDurableMark`). Requires `sync_flush`.
    pub flush_mark: bool,
    /// The interval between fsyncs with `ASYNC_FLUSH` (`flushIntervalCommitLog`).
    pub flush_interval: Duration,
    /// The size of a log segment in bytes (`mappedFileSizeCommitLog`).
    pub segment_bytes: u64,
    /// Whether `SYNC_FLUSH` uses direct I/O (`commitLogDirectIo`).
    pub direct_io: bool,
    /// The memory for the newest log entries, in bytes (`commitLogCacheBytes`).
    pub cache_bytes: usize,
    /// The interval of Raft heartbeats (`raftHeartbeatInterval`). At most half of `election_min`.
    pub heartbeat: Duration,
    /// The lower bound of the election timeout (`raftElectionTimeoutMin`).
    pub election_min: Duration,
    /// The upper bound of the election timeout, and the leader lease (`raftElectionTimeoutMax`).
    pub election_max: Duration,
    /// The free disk space in bytes below which sends are refused (`diskReserveBytes`).
    pub disk_reserve: u64,
    /// Whether routes contain write fronts (`writeFronts`). Always false if `role` is set.
    pub write_fronts: bool,
    /// Whether the file itself sets `writeFronts=true`.
    pub requests_write_fronts: bool,
    /// The `host:port` of the load balancer that routes contain instead of the nodes' addresses
    /// (`brokerGroupAddress`).
    pub group_address: Option<String>,
    /// The way in which this node checks the group address (`brokerGroupAddressCheck`).
    pub address_check: AddressCheck,
    /// The time that a write waits for a leader before it is refused (`writeHoldTimeout`).
    pub write_hold: Duration,
    /// Whether a repeated send with the same unique key and body is dropped
    /// (`brokerDeduplication`).
    pub deduplicate: bool,
    /// Whether followers and slaves serve pulls from their own log (`slaveReadEnable`).
    pub slave_read: bool,
    /// Whether consumers that have lost their pulls are woken (`forceRebalanceOnReconnect`).
    pub forces_rebalance: bool,
    /// Whether consumers may use SQL92 filters (`enablePropertyFilter`).
    pub property_filter: bool,
    /// Whether an offset reset reaches consumers in a pull response instead of a request from the
    /// broker (`useServerSideResetOffset`).
    pub reset_by_pull: bool,
    /// The message trace topic to create (`msgTraceTopicName`), if `traceTopicEnable` is set.
    pub trace_topic: Option<String>,
    /// The consumer backlog, as a percentage of the machine's memory, above which the consumer is
    /// redirected to a follower (`accessMessageInMemoryMaxRatio`).
    pub in_memory_percent: u64,
    /// The maximum number of messages in a pull response (`maxTransferCountOnMessageInMemory`).
    pub pull_messages_max: u32,
    /// Whether a send creates a missing topic (`autoCreateTopicEnable`).
    pub auto_create_topic: bool,
    /// Whether a consumer group is created at its first use (`autoCreateSubscriptionGroup`).
    pub auto_create_group: bool,
    /// The number of queues of the template topic `TBW102` (`defaultTopicQueueNums`).
    pub default_topic_queues: u32,
    /// The maximum size of a message body or a batch, in bytes (`maxMessageSize`).
    pub message_bytes_max: usize,
    /// The delay of each delay level, starting with level 1 (`messageDelayLevel`). Never empty.
    pub delay_levels: Vec<Duration>,
    /// The settings of the HTTP port, or `None` if `metricsExporterType=DISABLE`.
    pub web: Option<WebConfig>,
    /// The destination and format of the node's log output.
    pub log: LoggingConfig,
    /// The settings for transactional messages.
    pub transactions: TransactionConfig,
    /// The settings for timer messages.
    pub timers: TimerConfig,
    /// The settings that decide when old messages are deleted.
    pub retention: RetentionConfig,
    /// The default pull or POP mode of consumers (`defaultMessageRequestMode`,
    /// `defaultPopShareQueueNum`).
    pub request_mode: RequestMode,
    /// The cluster secret, TLS and access control.
    pub security: SecurityConfig,
    /// The limits on the resources that clients can grow.
    pub limits: LimitsConfig,
    /// The audited keys that affect durability, with their values in the file, or `-` if not set.
    pub durability_settings: Vec<(String, String)>,
    /// The path and the owner of the configuration file, for audit records.
    pub file_and_owner: String,
    /// The author and the reason of the latest change to the file (`changedBy`, `changeReason`),
    /// for audit records. Empty if the file states neither.
    pub change_note: String,
    /// Startup warnings for the operator, such as unknown and ignored keys.
    pub warnings: Vec<String>,
}

/// The upper bound of `maxMessageSize` in bytes: the largest body that fits into a frame.
const MESSAGE_BYTES_MAX: u64 = crate::protocol::message::BODY_BYTES_MAX as u64;
/// The longest allowed delay of a delay level, in seconds.
const DELAY_SECONDS_MAX: u64 = 1_000 * 86_400;

impl Config {
    /// Reads and validates a properties file.
    ///
    /// The [`Variables`] of this process override the file, and the lines in `more` override both.
    /// In controller mode, `machine` identifies this node by its directory or address. This
    /// function blocks on file I/O and DNS.
    ///
    /// # Errors
    ///
    /// Returns all errors that were found, or one error if the file cannot be read.
    pub fn load(
        path: &Path,
        more: &str,
        machine: &dyn LocalMachine,
    ) -> Result<Config, ConfigErrors> {
        let file = path.display().to_string();
        let text = read_file(path).map_err(|error| ConfigErrors(vec![error]))?;
        let text = format!("{text}\n{more}");
        let mut variables = Variables::of_process();
        for line in properties::parse(more).unwrap_or_default() {
            variables.0.retain(|variable| variable.key != line.key);
        }
        let mut config = Config::read_all(&text, &variables, &file, machine)?;
        config.file = std::path::absolute(path).ok();
        config.file_and_owner =
            durability_settings::file_and_owner(config.file.as_deref().unwrap_or(path));
        if variables.names().is_some() {
            config.file_and_owner.push_str(" or the environment");
        }
        Ok(config)
    }

    /// Validates a configuration text with the `variables` that override it.
    ///
    /// # Errors
    ///
    /// Returns all errors that were found.
    pub fn read_all(
        text: &str,
        variables: &Variables,
        file: &str,
        machine: &dyn LocalMachine,
    ) -> Result<Config, ConfigErrors> {
        Config::read(text, variables, file, machine)
            .map_err(|first| ConfigErrors(all_errors(first, text, variables, file, machine)))
    }

    /// Validates a configuration text. `file` is the name that errors and warnings use.
    ///
    /// # Errors
    ///
    /// Returns the first error in the text.
    pub fn parse(text: &str, file: &str) -> Result<Config, ConfigError> {
        Config::read(text, &Variables::default(), file, &|_: &Path| None)
    }

    pub(super) fn read(
        text: &str,
        variables: &Variables,
        file: &str,
        machine: &dyn LocalMachine,
    ) -> Result<Config, ConfigError> {
        let mut warnings = Vec::new();
        let source = Source::parse(text, file, &mut warnings)?;
        let mut source = source.with_variables(variables, &mut warnings)?;
        security_dir::imply_encryption(&mut source);
        security_dir::imply_users(&mut source)?;
        let broker_name = source.broker_name()?;
        let bind_address = network::bind_address(&source)?;
        let (broker_host, broker_ip) = network::broker_host(&source, bind_address, &mut warnings)?;
        let replication =
            Replication::read(&source, &broker_name, &broker_host, machine, &mut warnings)?;
        let (role, shape, mut acks) = (replication.role, replication.shape, replication.acks);
        let message_bytes_max = message_bytes_max(&source, &mut warnings)?;
        // A single large message in flight must not put a replica out of sync.
        acks.behind_max = acks.behind_max.max(2 * message_bytes_max);
        warn_of_unused_keys(&source, &mut warnings);
        let name_servers = name_servers(&source)?;
        let is_remote = replication.main_site.is_some();
        let config = Config {
            file: None,
            cluster: source.name("brokerClusterName")?.unwrap_or_default(),
            broker_name,
            broker_host,
            broker_ip,
            bind_address,
            listen_port: source.number("listenPort")?,
            front_port: 0,
            vip_channel: source.flag("vipChannelEnabled")?,
            grpc: grpc::read(&source)?,
            access: network::access(&source)?,
            permission: source.number("brokerPermission")?,
            namesrv_port: if name_servers.is_empty()
                || is_remote
                || source.value("namesrvListenPort").is_some()
            {
                source.number("namesrvListenPort")?
            } else {
                0
            },
            name_servers,
            dir: source.data_dir(),
            preferred_leaders: replication.preferred_leaders,
            group: replication.group,
            role,
            controllers: replication.controllers,
            main_site: replication.main_site,
            is_witness: source.flag("witness")?,
            acks,
            sync_flush: sync_flush(&source, &mut warnings)?,
            flush_mark: source.flag("flushDurableMark")?,
            flush_interval: source.millis("flushIntervalCommitLog")?,
            segment_bytes: source.number("mappedFileSizeCommitLog")?,
            direct_io: source.flag("commitLogDirectIo")?,
            cache_bytes: source.number("commitLogCacheBytes")?,
            heartbeat: source.millis("raftHeartbeatInterval")?,
            election_min: source.millis("raftElectionTimeoutMin")?,
            election_max: source.millis("raftElectionTimeoutMax")?,
            disk_reserve: source.number("diskReserveBytes")?,
            // Master/slave mode has no failover for a write front to hide, and uses the same
            // default port for replication.
            write_fronts: source.flag("writeFronts")? && role.is_none(),
            requests_write_fronts: source.boolean("writeFronts")? == Some(true),
            group_address: network::group_address(&source, shape, &mut warnings)?,
            address_check: network::address_check(&source, &mut warnings)?,
            write_hold: source.millis("writeHoldTimeout")?,
            deduplicate: source.flag("brokerDeduplication")?,
            slave_read: source.flag("slaveReadEnable")? || is_remote,
            forces_rebalance: source.flag("forceRebalanceOnReconnect")?,
            property_filter: source.flag("enablePropertyFilter")?,
            trace_topic: trace_topic(&source)?,
            reset_by_pull: source.flag("useServerSideResetOffset")?,
            in_memory_percent: source.number("accessMessageInMemoryMaxRatio")?,
            pull_messages_max: source.number("maxTransferCountOnMessageInMemory")?,
            auto_create_topic: source.flag("autoCreateTopicEnable")?,
            auto_create_group: source.flag("autoCreateSubscriptionGroup")?,
            default_topic_queues: source.number("defaultTopicQueueNums")?,
            message_bytes_max: message_bytes_max as usize,
            delay_levels: delay_levels(&source)?,
            web: operations::web(&source, &mut warnings)?,
            log: operations::log(&source)?,
            transactions: kinds::transactions(&source)?,
            timers: kinds::timers(&source)?,
            retention: retention::read(&source)?,
            request_mode: kinds::request_mode(&source)?,
            security: security::read(&source, &mut warnings)?,
            limits: LimitsConfig::read(&source)?,
            durability_settings: durability_settings::values(&source),
            file_and_owner: "the configuration".to_string(),
            change_note: durability_settings::change_note(&source),
            warnings,
        };
        check_raft_timeouts(&source, &config)?;
        check_witness(&source, &config)?;
        check_probes(&source, &config)?;
        if matches!(
            config.role,
            Some(BrokerRole::Slave { .. } | BrokerRole::Learner)
        ) {
            config.security.check_joining(&source)?;
        }
        with_front_port(&source, config)
    }

    /// Returns the listen address of the peer port. The port is that of this node's own peer
    /// address. The host is `bindAddress`, because the peer address may be a translated one. The
    /// peer address is used instead if it is on loopback, or if it is another local address that a
    /// network-facing `bindAddress` would exclude.
    pub fn peer_listen(&self) -> String {
        self.peer_listen_given(|ip| UdpSocket::bind((ip, 0)).is_ok())
    }

    pub(super) fn peer_listen_given(&self, is_local: impl Fn(IpAddr) -> bool) -> String {
        let own = &self.group.peers[&self.group.node];
        let port = own.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let excludes_others =
            !self.bind_address.is_unspecified() && !self.bind_address.is_loopback();
        match (own.parse::<SocketAddr>(), port) {
            (Ok(address), _) if address.ip().is_loopback() => own.clone(),
            (Ok(address), _) if excludes_others && is_local(address.ip()) => own.clone(),
            (Ok(SocketAddr::V6(_)), Some(port)) if self.bind_address.is_unspecified() => {
                format!("[::]:{port}")
            }
            (_, Some(port)) => SocketAddr::new(self.bind_address, port).to_string(),
            (_, None) => own.clone(),
        }
    }

    /// Returns the `host:port` that clients connect to.
    pub fn address(&self) -> String {
        format!("{}:{}", self.broker_host, self.listen_port)
    }

    /// Returns the broker id under which routes list this node while it is not the leader.
    pub fn broker_id(&self) -> u64 {
        match self.role {
            Some(BrokerRole::Slave { broker_id }) => broker_id,
            Some(BrokerRole::Master) => pair::standby_broker_id(&self.address()),
            Some(BrokerRole::Learner) | None => self.group.node,
        }
    }

    /// Returns whether the node is a remote replica (`asyncLearner`).
    pub fn is_remote(&self) -> bool {
        self.main_site.is_some()
    }

    /// Returns whether the node is configured as a master or a slave, without automatic failover.
    pub fn is_master_slave(&self) -> bool {
        self.role.is_some_and(|role| role != BrokerRole::Learner)
    }

    /// Returns the name of the replication mode for operators. A slave's file does not determine
    /// when the master acknowledges a message, so only a node that `leads` includes that policy.
    pub fn mode(&self, leads: bool) -> String {
        self.coded_mode(leads).text
    }

    /// Like [`Config::mode`], with the code that the web page translates.
    pub(crate) fn coded_mode(&self, leads: bool) -> Reason {
        match (self.role, self.acks.copies) {
            _ if self.controllers.is_some() => reasons::mode_controller(),
            _ if self.is_remote() => reasons::mode_dledger(),
            (None, _) if self.group.peers.len() > 1 => reasons::mode_dledger(),
            (None, _) => reasons::mode_single(),
            _ if !leads => reasons::mode_master_slave(),
            _ if !self.acks.is_enabled => reasons::mode_asynchronous(),
            (_, Copies::Exactly(copies)) => reasons::mode_synchronous(copies),
            (_, Copies::AtMost(copies)) => reasons::mode_adaptive(copies),
            (_, Copies::AllInSync) => reasons::mode_all_in_sync(),
        }
    }

    /// Returns a warning for each port that other machines can use without authentication.
    pub fn exposures(&self) -> Vec<String> {
        let is_exposed = |address: &str| {
            let host = address.trim_matches(['[', ']']);
            host != "localhost" && !host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        let peer = self.peer_listen();
        let peer_host = peer.rsplit_once(':').map_or("", |(host, _)| host);
        self.security.exposures(
            !self.bind_address.is_loopback(),
            is_exposed(peer_host) && !peer.ends_with(":0"),
            self.web.as_ref().is_some_and(|web| is_exposed(&web.host)),
        )
    }

    /// Returns this node's name in the group, such as `n0`.
    pub fn node_name(&self) -> &str {
        &self.group.names[&self.group.node]
    }
}

/// The part of a [`Config`] that depends on the replication mode.
struct Replication {
    shape: Shape,
    group: MembershipConfig,
    role: Option<BrokerRole>,
    controllers: Option<String>,
    main_site: Option<MainSite>,
    preferred_leaders: String,
    acks: AckPolicy,
}

impl Replication {
    fn read(
        source: &Source<'_>,
        broker_name: &str,
        broker_host: &str,
        machine: &dyn LocalMachine,
        warnings: &mut Vec<String>,
    ) -> Result<Replication, ConfigError> {
        let is_controller_mode = source.flag("enableControllerMode")?;
        let elects_leader = is_controller_mode || source.flag("enableDLegerCommitLog")?;
        let is_remote = source.flag("asyncLearner")?;
        let (group, controllers) = if is_controller_mode {
            let (group, controllers) = controller::read(source, broker_name, machine, warnings)?;
            (group, Some(controllers))
        } else if is_remote {
            (None, None)
        } else {
            (Some(group::read(source, broker_name, warnings)?), None)
        };
        let role = if elects_leader {
            group.is_none().then_some(BrokerRole::Learner)
        } else {
            pair::read(source, warnings)?
        };
        let group = match group.filter(|_| role.is_none()) {
            Some(group) => group,
            None => pair::group(source, broker_name, broker_host)?,
        };
        let voters = controllers.as_deref().map(controller::voters);
        let main_site = is_remote
            .then(|| group::main_site(source, broker_name, voters.clone(), warnings))
            .transpose()?;
        let voters = main_site.clone().map(|site| site.voters).or(voters);
        let voters = voters.as_ref().unwrap_or(&group.peers).len();
        if is_controller_mode {
            group::warn_of_even_voter_count(source, "controllerAddr", voters, warnings);
        }
        let shape = match (elects_leader, role) {
            (true, None) => Shape::Group,
            (true, Some(_)) => Shape::Learner,
            (false, Some(_)) => Shape::Pair,
            (false, None) => Shape::Single,
        };
        durability_settings::check(source, shape, warnings)?;
        let acks = match shape {
            Shape::Group | Shape::Learner => acks::read(source, voters, warnings)?,
            Shape::Pair => acks::read_master_slave(source, warnings)?,
            Shape::Single => AckPolicy::default(),
        };
        Ok(Replication {
            preferred_leaders: group::preferred_leaders(source, &group.peers, warnings)?,
            shape,
            group,
            role,
            controllers,
            main_site,
            acks,
        })
    }
}

/// Rejects a check of the group address that would fail although the address works.
fn check_probes(source: &Source<'_>, config: &Config) -> Result<(), ConfigError> {
    let security = &config.security;
    let (problem, fix) = match config.address_check {
        AddressCheck::Off => return Ok(()),
        _ if security.server_tls.mode == TlsMode::Enforcing && security.secret.is_none() => (
            "needs the cluster secret, because tls.server.mode is enforcing",
            "Set clusterSecretFile, or remove the key",
        ),
        AddressCheck::Keepalived if config.web.is_none() && !config.is_witness => (
            "needs the HTTP port, which keepalived probes",
            "Set metricsExporterType=PROM, or use connect",
        ),
        _ => return Ok(()),
    };
    Err(source.invalid("brokerGroupAddressCheck", problem, fix))
}

fn trace_topic(source: &Source<'_>) -> Result<Option<String>, ConfigError> {
    let name = source.name("msgTraceTopicName")?;
    let is_enabled = source.flag("traceTopicEnable")?;
    Ok(name.filter(|_| is_enabled))
}

fn message_bytes_max(source: &Source<'_>, warnings: &mut Vec<String>) -> Result<u64, ConfigError> {
    let configured: u64 = source.number("maxMessageSize")?;
    if configured > MESSAGE_BYTES_MAX {
        let text =
            format!("is lowered to {MESSAGE_BYTES_MAX}, because a frame is limited to 16 MiB");
        warnings.push(source.warn("maxMessageSize", &text));
    }
    Ok(configured.min(MESSAGE_BYTES_MAX))
}

/// Collects further errors after the first, by removing each invalid line or variable and parsing
/// again.
fn all_errors(
    first: ConfigError,
    text: &str,
    variables: &Variables,
    file: &str,
    machine: &dyn LocalMachine,
) -> Vec<ConfigError> {
    let (mut lines, mut variables) = (Vec::from_iter(text.lines()), variables.clone());
    let mut removed: Vec<String> = Vec::new();
    let mut wrong = first.clone();
    let mut errors = vec![first];
    loop {
        let variable = variables
            .0
            .iter()
            .position(|set| set.origin(file).0 == wrong.file);
        let line = wrong.line.and_then(|line| lines.get_mut(line - 1));
        match (variable, line) {
            (Some(at), _) => removed.push(variables.0.remove(at).key),
            (None, Some(line)) if !line.is_empty() => {
                let key = std::mem::take(line).split(['=', ':']).next();
                removed.extend(key.map(|key| key.trim().to_string()));
            }
            _ => return errors,
        }
        let Err(next) = Config::read(&lines.join("\n"), &variables, file, machine) else {
            return errors;
        };
        // Skip errors that the removal of an earlier key may have caused.
        let has_origin = next.line.is_some() || next.file != file;
        if has_origin && !removed.iter().any(|key| next.to_string().contains(key)) {
            errors.push(next.clone());
        }
        wrong = next;
    }
}

/// The configuration of a standalone name server.
#[derive(Clone, Debug, PartialEq)]
pub struct NameServerConfig {
    /// The listen address (`bindAddress`, `listenPort`).
    pub address: SocketAddr,
    /// The source addresses that have admin, peer or proxy rights.
    pub access: Access,
    /// The cluster secret and TLS. A standalone name server has no users.
    pub security: SecurityConfig,
    /// The limits on connections and their buffers.
    pub limits: LimitsConfig,
    /// Startup warnings for the operator.
    pub warnings: Vec<String>,
}

impl NameServerConfig {
    /// The keys that a name server reads, apart from those of TLS.
    pub(super) const KEYS: &'static [&'static str] = &[
        "listenPort",
        "bindAddress",
        "adminWhitelist",
        "peerWhitelist",
        "proxyProtocolFrom",
        "securityDir",
        "clusterSecretFile",
        "clusterSecretMode",
        "machineMemoryBytes",
        "maxClientConnections",
        "maxClientBufferBytes",
    ];

    /// Reads RocketMQ's `namesrv.conf`. Returns the defaults if there is no file. The [`Variables`]
    /// of this process override both.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or contains an invalid value.
    pub fn load(path: Option<&Path>) -> Result<NameServerConfig, ConfigError> {
        let variables = Variables::of_process();
        match path {
            Some(path) => Self::read(&read_file(path)?, &variables, &path.display().to_string()),
            None => Self::read("", &variables, "the configuration"),
        }
    }

    /// Validates a configuration text. `file` is the name that errors and warnings use.
    ///
    /// # Errors
    ///
    /// Returns the first error in the text.
    pub fn parse(text: &str, file: &str) -> Result<NameServerConfig, ConfigError> {
        Self::read(text, &Variables::default(), file)
    }

    fn read(text: &str, variables: &Variables, file: &str) -> Result<Self, ConfigError> {
        const DEFAULT_PORT: u16 = 9876;
        let mut warnings = Vec::new();
        let source = Source::parse(text, file, &mut warnings)?;
        let mut source = source.with_variables(variables, &mut warnings)?;
        security_dir::imply_encryption(&mut source);
        for key in source.properties().map(|property| property.key.as_str()) {
            if !Self::KEYS.contains(&key) && !key.starts_with("tls.") {
                warnings.push(source.warn(key, "has no effect on a standalone name server"));
            }
        }
        if source.flag("authenticationEnabled")? {
            return Err(source.error(
                "authenticationEnabled",
                "a standalone name server has no users, so it would serve routes to every client",
                "Remove the key. Require client certificates, or use the brokers' built-in name \
                 servers",
            ));
        }
        let port = match source.value("listenPort") {
            Some(_) => source.number("listenPort")?,
            None => DEFAULT_PORT,
        };
        let address = SocketAddr::new(network::bind_address(&source)?, port);
        let security = security::read(&source, &mut warnings)?;
        if !address.ip().is_loopback() && !security.requires_client_certificates() {
            let text = "every machine that reaches this name server can list topics and brokers. \
                        Require client certificates, or restrict bindAddress \
                        (docs/guides/security.md)";
            warnings.push(text.to_string());
        }
        Ok(NameServerConfig {
            address,
            access: network::access(&source)?,
            security,
            limits: LimitsConfig::read(&source)?,
            warnings,
        })
    }
}

/// Adds a warning for each ignored or unknown key, with the reason or a spelling suggestion.
fn warn_of_unused_keys(source: &Source<'_>, warnings: &mut Vec<String>) {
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
    let list = source.text("namesrvAddr").split(';');
    let list = list.map(str::trim).filter(|address| !address.is_empty());
    let checked = list.map(|address| match group::check_address(address) {
        Ok(()) => Ok(address.to_string()),
        Err(why) => Err(source.error(
            "namesrvAddr",
            &format!("namesrvAddr: {address}: {why}"),
            "Use the form namesrvAddr=host:port;host:port",
        )),
    });
    checked.collect()
}

fn sync_flush(source: &Source<'_>, warnings: &mut Vec<String>) -> Result<bool, ConfigError> {
    match source.text("flushDiskType") {
        "SYNC_FLUSH" => Ok(true),
        "ASYNC_FLUSH" if source.flag("flushDurableMark")? => Err(source.error(
            "flushDurableMark",
            "flushDurableMark=true needs flushDiskType=SYNC_FLUSH",
            "Remove one of the two keys",
        )),
        "ASYNC_FLUSH" => {
            warnings.push(source.warn(
                "flushDiskType",
                "acknowledges messages before fsync: a power failure can lose acknowledged \
                 messages",
            ));
            Ok(false)
        }
        other => Err(source.error(
            "flushDiskType",
            &format!("flushDiskType={other} is not a valid flush type"),
            "Use SYNC_FLUSH (the default) or ASYNC_FLUSH",
        )),
    }
}

fn delay_levels(source: &Source<'_>) -> Result<Vec<Duration>, ConfigError> {
    let text = source.text("messageDelayLevel");
    let levels: Option<Vec<Duration>> = text.split_whitespace().map(delay_level).collect();
    match levels {
        Some(levels) if (1..=64).contains(&levels.len()) => Ok(levels),
        _ => Err(source.error(
            "messageDelayLevel",
            &format!("messageDelayLevel={text} is not a list of 1 to 64 delays"),
            "Use numbers with the unit s, m, h or d, separated by spaces, for example 1s 5s 1m 2h",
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

fn check_witness(source: &Source<'_>, config: &Config) -> Result<(), ConfigError> {
    if config.is_witness && (config.role.is_some() || config.group.peers.len() < 3) {
        return Err(source.error(
            "witness",
            "witness=true needs a group of at least three voters that includes this node",
            "List two data nodes and a free address of this machine in dLegerPeers or \
             controllerAddr (docs/guides/witness.md)",
        ));
    }
    Ok(())
}

fn check_raft_timeouts(source: &Source<'_>, config: &Config) -> Result<(), ConfigError> {
    let ms = |d: Duration| d.as_millis();
    if config.election_min >= config.election_max {
        return Err(source.error(
            "raftElectionTimeoutMax",
            &format!(
                "raftElectionTimeoutMin ({} ms) is not below raftElectionTimeoutMax ({} ms)",
                ms(config.election_min),
                ms(config.election_max)
            ),
            "Make the maximum about twice the minimum, so that two nodes rarely start an election \
             at the same time",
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
            "Set the interval to a third of the election timeout, so that one lost heartbeat does \
             not cause an election",
        ));
    }
    Ok(())
}

/// Sets the write front port, and verifies that the node's ports are all different.
fn with_front_port(source: &Source<'_>, mut config: Config) -> Result<Config, ConfigError> {
    config.front_port = match (
        source.optional_number("writeFrontPort")?,
        config.listen_port,
    ) {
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
    if config.grpc.is_required {
        ports.push(("grpcServerPort", config.grpc.port));
    } else if ports.iter().any(|(_, port)| *port == config.grpc.port) {
        config.grpc.port = 0;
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
                    "Give each its own port (writeFrontPort is listenPort + 1 unless set); change \
                     {key} or {other}"
                ),
            ));
        }
    }
    Ok(config)
}
