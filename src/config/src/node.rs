//! The validated configuration of a node, and the values that follow from it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use quorumlog_api::{Reason, reasons};
use quorumlog_protocol::pop::RequestMode;

use super::acks::{AckPolicy, Copies};
use super::group::{MainSite, MembershipConfig};
use super::kinds::{TimerConfig, TransactionConfig};
use super::limits::LimitsConfig;
use super::network::grpc::GrpcConfig;
use super::network::reach::{Reach, is_loopback};
use super::network::security::SecurityConfig;
use super::network::{Access, AddressCheck};
use super::operations::{LoggingConfig, WebConfig};
use super::pair::{self, BrokerRole};
use super::retention::RetentionConfig;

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
    /// The operator's decision about other machines. Only a start needs one.
    pub reach: Reach,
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

impl Config {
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
    pub fn coded_mode(&self, leads: bool) -> Reason {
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
        let peer = self.peer_listen();
        self.security.exposures(
            self.access.is_open(),
            !self.bind_address.is_loopback(),
            !is_loopback(&peer) && !peer.ends_with(":0"),
            self.web.as_ref().is_some_and(|web| !is_loopback(&web.host)),
        )
    }

    /// Returns this node's name in the group, such as `n0`.
    pub fn node_name(&self) -> &str {
        &self.group.names[&self.group.node]
    }
}
