//! The table of configuration keys.
//!
//! The parser takes defaults and ranges from [`SECTIONS`], and a test generates
//! `docs/reference/configuration.md` from the same table, so the two cannot differ. Every key that
//! a file can contain is either in that table, in [`IGNORED`], or unknown. Logs and support bundles
//! show only the values of supported keys that are not secrets.

use Agreement::{Candidates, DataNodes, DataVoters, Handshake, Local, Members, Site, Voters};
use DefaultValue::{Derived, Fixed, Unset};
use Kind::{Flag, Secret, Text};

/// A supported configuration key.
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "`meaning` is for the reference page")
)]
pub(super) struct Key {
    pub name: &'static str,
    pub agreement: Agreement,
    pub kind: Kind,
    pub default: DefaultValue,
    /// Whether `updateBrokerConfig` can change the key in a running group.
    pub is_live: bool,
    /// The key's description on the reference page, in Markdown.
    pub meaning: &'static str,
}

/// The members that must have the same effective value of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Agreement {
    /// None: the key describes one machine, holds a secret, or only supplies other keys.
    Local,
    /// All members. The peer handshake fails on a difference, so no report needs the value.
    Handshake,
    /// All members, including witnesses and remote replicas.
    Members,
    /// The voters of DLedger or controller mode, including witnesses.
    Voters,
    /// Those voters without witnesses.
    DataVoters,
    /// The data voters, or a master and its slaves. A promoted slave uses its own file.
    Candidates,
    /// All members except witnesses. Each serves clients, and can lead after a failover.
    DataNodes,
    /// The data nodes without remote replicas, which are in another network.
    Site,
}

/// The type of a key's value.
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "the texts are for the reference page")
)]
pub(super) enum Kind {
    /// A boolean value: `true` or `false`, in any case.
    Flag,
    /// An integer from `min` to `max`, inclusive.
    Number {
        unit: &'static str,
        min: u64,
        max: u64,
    },
    /// A secret with its own parser. The text describes the format.
    Secret(&'static str),
    /// A value with its own parser. The text describes the format.
    Text(&'static str),
}

/// The value of a key that the file does not set.
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "`Derived` is for the reference page")
)]
pub(super) enum DefaultValue {
    /// A fixed default value. The parser reads the given text as if it were in the configuration
    /// file.
    Fixed(&'static str),
    /// The parser computes the value from other keys or from the machine, as this text describes.
    Derived(&'static str),
    /// The key has no value.
    Unset,
}

const fn key(
    name: &'static str,
    agreement: Agreement,
    kind: Kind,
    default: DefaultValue,
    meaning: &'static str,
) -> Key {
    Key {
        name,
        agreement,
        kind,
        default,
        is_live: false,
        meaning,
    }
}

/// Defines a key that can be changed at run time.
const fn live(
    name: &'static str,
    agreement: Agreement,
    kind: Kind,
    default: DefaultValue,
    meaning: &'static str,
) -> Key {
    Key {
        is_live: true,
        ..key(name, agreement, kind, default, meaning)
    }
}

const fn number(unit: &'static str, min: u64, max: u64) -> Kind {
    Kind::Number { unit, min, max }
}

const MIB: u64 = 1 << 20;
const DAY_MS: u64 = 86_400_000;
/// The largest value of Java's `int`.
const INT: u64 = i32::MAX as u64;
/// The largest value of Java's `long`.
const LONG: u64 = i64::MAX as u64;
const PORT: Kind = number("port", 1, 65_535);
const PERCENT: Kind = number("percent", 10, 100);
const REPLICAS: Kind = number("replicas", 1, 255);
const NAME: Kind = Text("name");
const PATH: Kind = Text("path");
const ADDRESSES: Kind = Text("`host:port;...`");
const CODES: Kind = Text("request codes, separated by `,`");
const NETWORKS: Kind = Text("addresses or networks, separated by `;`");

/// All supported keys, by the section of the reference page.
#[rustfmt::skip]
pub(super) const SECTIONS: &[(&str, &[Key])] = &[
    ("Identity", &[
        key("brokerClusterName", Members, NAME, Fixed("DefaultCluster"),
            "The cluster that this broker group belongs to."),
        key("brokerName", Members, NAME, Derived("`dLegerGroup`, else `broker-a`"),
            "The name of the broker group, the same on all nodes. It must not contain `-front-`."),
        key("brokerIP1", Local, Text("IP address or host name"),
            Derived("a specific address at which the node listens, else the machine's first address"),
            "The address of this node that clients receive in routes."),
    ]),
    ("Network", &[
        key("bindAddress", Local, Text("IP address"),
            Derived("loopback if no key [concerns another \
                     machine](../guides/deployment.md#access-control), else `0.0.0.0`"),
            "The local address of the client, name server and peer ports. `0.0.0.0` means all IPv4 \
             and IPv6 addresses."),
        key("listenPort", Local, PORT, Fixed("10911"), "The client port."),
        key("brokerGroupAddress", Site, Text("`host:port`"), Unset,
            "The address of keepalived or of a TCP load balancer. Routes then contain only \
             this [group address](clients.md#group-address). Not supported in master/slave mode."),
        key("brokerGroupAddressCheck", DataVoters, Text("`off`, `connect` or `keepalived`"),
            Fixed("off"),
            "Whether this node [checks the group address](../guides/monitoring.md#group-address). \
             Keep `off` if the load balancer refuses its own back ends."),
        key("writeFronts", DataVoters, Flag, Fixed("true"),
            "Adds [write fronts](clients.md#write-fronts) to routes. No effect in master/slave \
             mode or with a group address. RocketMQ's name server gets them only if the key is \
             set."),
        key("writeFrontPort", Local, PORT, Derived("`listenPort` + 1"),
            "The port of the write front."),
        key("vipChannelEnabled", Site, Flag, Fixed("true"),
            "Also serves clients at the [VIP ports](../guides/deployment.md#ports)."),
        key("grpcServerPort", Local, number("port", 0, 65_535), Fixed("8081"),
            "The port for [gRPC clients](grpc.md). 0 disables it. A configured port must be free. \
             Without the key, a node runs without gRPC if the port is taken."),
        key("grpcRouteToAccessPoint", Site, Flag, Fixed("false"),
            "gRPC [routes](grpc.md#routes) contain the address that the client has used, instead \
             of the nodes' addresses. Set it behind NAT."),
        key("grpcSharedNamespaces", DataNodes, Text("names, separated by `,`"), Unset,
            "The [namespaces](grpc.md#namespaces) that gRPC clients may use. They all share this \
             cluster's topics and groups."),
        key("enableTopicMessageTypeCheck", DataNodes, Flag, Fixed("true"),
            "Rejects a gRPC message whose type differs from the topic's `message.type`."),
        key("maxDelayTimeMills", DataNodes, number("ms", 1, 31_536_000_000), Fixed("86400000"),
            "The longest delay of a gRPC message. `timerMaxDelaySec` also applies."),
        key("namesrvAddr", Site, ADDRESSES, Unset,
            "The [name servers](../guides/deployment.md#name-servers) to register with."),
        key("namesrvListenPort", Local, number("port", 0, 65_535), Fixed("9876"),
            "The port of the built-in name server. 0 disables it. With `namesrvAddr`, it is \
             disabled unless this key or `asyncLearner` is set."),
        key("clientWhitelist", Site, NETWORKS, Unset,
            "Other machines that [are served](../guides/deployment.md#access-control). A node \
             without logins needs the key to listen beyond loopback. `0.0.0.0/0;::/0` means all."),
        key("localAdminEnabled", Local, Flag, Fixed("true"),
            "Gives admin rights to connections from the node's own machine. Set it to `false` \
             [beside a proxy](../guides/containers.md#admin-rights)."),
        key("adminWhitelist", Site, NETWORKS, Unset,
            "Other machines that may send [restricted \
             requests](../guides/deployment.md#access-control) and connect to the peer port."),
        key("peerWhitelist", Voters, NETWORKS, Unset,
            "Further addresses of brokers. Without a cluster secret, they may connect to the peer \
             port, join as slaves, and register with `quorumlog namesrv`."),
        key("proxyProtocolFrom", Site, NETWORKS, Unset,
            "[Load balancers](../guides/deployment.md#load-balancers) whose PROXY protocol header \
             is trusted."),
    ]),
    ("DLedger and controller mode", &[
        key("enableDLegerCommitLog", Voters, Flag, Fixed("false"),
            "Selects [DLedger mode](../guides/deployment.md#deploy-three-nodes), which requires \
             the next three keys."),
        key("dLegerGroup", Handshake, NAME, Unset,
            "The name of the Raft group. It cannot change after the first start."),
        key("dLegerPeers", Voters, Text("`n0-host:port;...`"), Unset,
            "The ids and peer addresses of 1 to 9 nodes, the same on all nodes. An id is a letter \
             and a number."),
        key("dLegerSelfId", Local, Text("id"), Unset, "The id of this node in `dLegerPeers`."),
        live("preferredLeaderId", DataVoters, Text("ids, separated by `;`"), Unset,
            "The [preferred leaders](../guides/leadership.md#prefer-a-leader), best first."),
        key("preferredLeaderIds", Local, Text("ids, separated by `;`"), Unset,
            "DLedger's other name for `preferredLeaderId`."),
        key("enableControllerMode", Voters, Flag, Fixed("false"),
            "Selects [controller mode](../guides/deployment.md#deploy-controller-mode), which \
             requires `controllerAddr`."),
        key("controllerAddr", Voters, ADDRESSES, Unset,
            "The peer addresses of the 2 to 9 voting brokers, the same on all nodes."),
        key("witness", Local, Flag, Fixed("false"),
            "Makes this voter a [witness](../guides/witness.md), which keeps only the tail of the \
             log. Set it only on that node, before its first start."),
        key("asyncLearner", Local, Flag, Fixed("false"),
            "Makes this node a [remote replica](../guides/runbooks.md#add-a-remote-replica) of the \
             group."),
        key("raftHeartbeatInterval", Voters, number("ms", 5, 10_000), Fixed("50"),
            "The interval of the leader's heartbeats. At most half of `raftElectionTimeoutMin`. \
             See [high-latency networks](../guides/deployment.md#high-latency-networks)."),
        key("raftElectionTimeoutMin", Voters, number("ms", 10, 60_000), Fixed("150"),
            "The lower bound of the random election timeout."),
        key("raftElectionTimeoutMax", Voters, number("ms", 20, 120_000), Fixed("300"),
            "The upper bound of the election timeout, and the duration of the leader lease."),
    ]),
    ("Master and slave mode", &[
        key("brokerRole", Local, Text("`SYNC_MASTER`, `ASYNC_MASTER` or `SLAVE`"), Unset,
            "The [role](modes.md#master-and-slaves) of this broker. Without it, a broker is a \
             master if `haListenPort` or a replica count is set, and otherwise a single broker."),
        key("brokerId", Local, number("id", 0, u32::MAX as u64), Fixed("0"),
            "0 for the master. Each slave needs its own id of 1 or more."),
        key("haListenPort", Local, PORT, Derived("`listenPort` + 1"),
            "The peer port of a master, a slave, a learner or a remote replica."),
    ]),
    ("Acknowledgement", &[
        key("flushDiskType", Voters, Text("`SYNC_FLUSH` or `ASYNC_FLUSH`"), Fixed("SYNC_FLUSH"),
            "Whether a replica calls fsync before it confirms a message."),
        key("flushDurableMark", Voters, Flag, Fixed("false"),
            "Whether `SYNC_FLUSH` also fsyncs the [durable mark](durability.md#torn-writes) before \
             it confirms a message. Set it on all nodes."),
        key("flushIntervalCommitLog", Voters, number("ms", 1, 60_000), Fixed("500"),
            "The interval between fsyncs with `ASYNC_FLUSH`."),
        key("totalReplicas", Candidates, REPLICAS, Unset,
            "The number of replicas, as an upper bound for `inSyncReplicas` and \
             `minInSyncReplicas`. With 1, `SYNC_MASTER` waits for no slave."),
        key("inSyncReplicas", Candidates, REPLICAS, Fixed("1"),
            "The replicas, including the leader, that must store a message. A majority of the \
             voters is always required. `SYNC_MASTER` waits for one slave if this key is not set, \
             unless `totalReplicas` is 1. `ASYNC_MASTER` ignores this key and the next three. See \
             [modes](modes.md)."),
        key("enableAutoInSyncReplicas", Candidates, Flag, Fixed("false"),
            "Lowers `inSyncReplicas` to the number of in-sync replicas. No effect in controller \
             mode."),
        key("allAckInSyncStateSet", Candidates, Flag, Fixed("false"),
            "Requires all in-sync replicas to store a message. `inSyncReplicas` is then ignored. \
             A `SYNC_MASTER` still needs one slave, unless you write `minInSyncReplicas=1`."),
        key("minInSyncReplicas", Candidates, REPLICAS, Fixed("1"),
            "Writes are refused if fewer replicas are in sync. Applies in controller mode, and \
             with either of the previous two keys."),
        key("haMaxGapNotInSync", DataVoters, number("bytes", 1, LONG), Fixed("268435456"),
            "The lag at which a replica is no longer [in sync](modes.md#in-sync-replicas). It is \
             raised to at least 8 MiB and twice `maxMessageSize`."),
        key("haMaxTimeSlaveNotCatchup", DataVoters, number("ms", 100, 600_000), Fixed("15000"),
            "The time without a response after which a replica is no longer in sync. Only values \
             below 2500 have an effect."),
        key("slaveTimeout", DataVoters, number("ms", 1, 600_000), Fixed("3000"),
            "The wait for additional replicas before `FLUSH_SLAVE_TIMEOUT`. The \
             [response deadline](durability.md#send-results) also limits the wait."),
        key("writeHoldTimeout", DataNodes, number("ms", 0, 2000), Fixed("1000"),
            "The time that a write waits for a leader before it is refused."),
        key("brokerDeduplication", DataNodes, Flag, Fixed("false"),
            "Drops [retries of recent sends](durability.md#duplicates). Set it on all nodes."),
    ]),
    ("Storage", &[
        key("storePathRootDir", Local, PATH, Derived("`$HOME/store`"), "The data directory."),
        key("mappedFileSizeCommitLog", Local, number("bytes", MIB, 4096 * MIB), Fixed("67108864"),
            "The size of a log segment."),
        key("commitLogDirectIo", Local, Flag, Fixed("false"),
            "Whether `SYNC_FLUSH` writes the log with [direct I/O](durability.md#direct-io)."),
        key("commitLogCacheBytes", Local, number("bytes", MIB, 1 << 40), Fixed("8388608"),
            "The memory for the newest log entries, which consumers and replicas read without \
             the disk. A witness uses at most 2 MiB."),
        key("diskReserveBytes", Local, number("bytes", 0, LONG), Fixed("536870912"),
            "The [free space](durability.md#disk-reserve) below which sends are refused."),
        key("catchUpBytesPerSecond", Local, number("bytes/s", MIB, 1 << 40), Fixed("1073741824"),
            "The maximum rate at which a lagging replica gains on the leader while writes \
             continue."),
    ]),
    ("Retention", &[
        live("fileReservedTime", DataNodes, number("hours", 0, INT), Fixed("72"),
            "The age at which a segment [expires](retention.md)."),
        live("deleteWhen", DataNodes, Text("hours from 00 to 23, separated by `;`"), Fixed("04"),
            "The hours of the local day in which expired segments are deleted."),
        live("diskMaxUsedSpaceRatio", DataNodes, PERCENT, Fixed("75"),
            "The disk usage above which expired segments are deleted at any hour."),
        key("diskSpaceCleanForciblyRatio", DataNodes, PERCENT, Fixed("85"),
            "The disk usage above which unexpired segments are also deleted."),
        live("cleanFileForciblyEnable", DataNodes, Flag, Fixed("false"),
            "Enables the deletion at `diskSpaceCleanForciblyRatio`, also of unread messages."),
        key("diskSpaceWarningLevelRatio", Local, PERCENT, Fixed("90"),
            "The disk usage above which sends are refused."),
        key("fileReservedBytes", DataNodes, number("bytes", MIB, LONG), Unset,
            "The maximum size of the log. It also deletes unread messages."),
        live("disposableGroups", DataNodes, Text("names with an optional `*`, separated by `;`"),
            Unset, "The consumer groups whose [unread messages](retention.md#release-a-group) \
            expire. With `*`, all do, as in RocketMQ."),
        key("deadLetterReservedCount", DataNodes, number("messages", 0, 10_000_000), Unset,
            "The most dead letters of each consumer group that outlive their segments."),
        key("filterAgreementTime", DataNodes, number("ms", 1000, 86_400_000), Fixed("300000"),
            "The time for which the members of a group must have had one [filter](retention.md#filters), \
             before the expired messages that it excludes count as read."),
        key("cleanResourceInterval", Local, number("ms", 10, 300_000), Fixed("1000"),
            "The interval between retention rounds."),
    ]),
    ("Topics and messages", &[
        live("brokerPermission", DataNodes, number("permission bits", 4, 7), Fixed("6"),
            "6 allows reads and writes. With 4, routes contain no writable queues."),
        live("autoCreateTopicEnable", DataNodes, Flag, Fixed("true"),
            "Creates a topic at its first send."),
        key("defaultTopicQueueNums", DataNodes, number("queues", 1, 1024), Fixed("8"),
            "The queues of `TBW102`, the template for automatically created topics."),
        key("maxMessageSize", DataNodes, number("bytes", 1, INT), Fixed("4194304"),
            "The maximum size of a message body or a batch. It is lowered to at most 15.75 MiB."),
        key("messageDelayLevel", DataNodes, Text("1 to 64 durations in `s`, `m`, `h` or `d`"),
            Fixed("1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h"),
            "The delay of each delay level."),
        key("timerWheelEnable", DataNodes, Flag, Fixed("true"), "Accepts timer messages."),
        key("timerMaxDelaySec", DataNodes, number("seconds", 1, INT), Fixed("259200"),
            "The maximum delay of a timer message."),
        live("recallMessageEnable", DataNodes, Flag, Fixed("false"),
            "Allows the recall of timer messages."),
        key("rejectTransactionMessage", DataNodes, Flag, Fixed("false"),
            "Rejects transactional messages."),
        live("transactionTimeOut", DataNodes, number("ms", 0, DAY_MS), Fixed("6000"),
            "The time until the first check of an open [transaction](protocol.md#transactions)."),
        live("transactionCheckInterval", DataNodes, number("ms", 1, DAY_MS), Fixed("30000"),
            "The interval between further checks."),
        live("transactionCheckMax", DataNodes, number("checks", 0, INT), Unset,
            "The number of checks after which a transaction is abandoned. Without it, the \
             [intervals grow](protocol.md#transactions), and the checks go on for 72 hours."),
        key("traceTopicEnable", DataNodes, Flag, Fixed("false"),
            "Creates the message trace topic at startup."),
        key("msgTraceTopicName", DataNodes, NAME, Fixed(quorumlog_protocol::names::TRACE_TOPIC),
            "The name of the message trace topic."),
    ]),
    ("Consumers", &[
        live("autoCreateSubscriptionGroup", DataNodes, Flag, Fixed("true"),
            "Creates a consumer group at its first use."),
        key("slaveReadEnable", DataVoters, Flag, Fixed("false"),
            "Lets [followers and slaves serve pulls](modes.md#reads-from-followers-and-slaves). A \
             slave without a master serves them in any case."),
        key("accessMessageInMemoryMaxRatio", DataNodes, number("percent", 0, 100), Fixed("40"),
            "The backlog, relative to the machine's memory, above which a consumer is redirected \
             to a follower."),
        live("maxTransferCountOnMessageInMemory", DataNodes, number("messages", 1, INT),
            Fixed("1024"),
            "The maximum number of messages in a pull response, wherever they are read from. A \
             pull never gets more than it asks for. Values above 1,024 mean 1,024."),
        live("forceRebalanceOnReconnect", DataNodes, Flag, Fixed("true"),
            "Behind a group address, [wakes the push consumers](../guides/failover.md#lost-pulls) \
             that have lost their pulls with a connection."),
        live("enablePropertyFilter", DataNodes, Flag, Fixed("false"),
            "Allows [SQL92 filters](protocol.md#sql92)."),
        live("useServerSideResetOffset", DataNodes, Flag, Fixed("true"),
            "Delivers [offset resets](protocol.md#offset-resets) in pull responses."),
        live("defaultMessageRequestMode", DataNodes, Text("`PULL` or `POP`"), Fixed("PULL"),
            "The request mode of consumers that use server-side rebalancing."),
        live("defaultPopShareQueueNum", DataNodes, number("consumers", 0, INT), Fixed("0"),
            "In POP mode, the number of other consumers whose queues a consumer also pops. 0 and \
             -1 mean all queues."),
    ]),
    ("Monitoring", &[
        key("metricsExporterType", Local, Text("`PROM` or `DISABLE`"), Fixed("PROM"),
            "`DISABLE` closes the whole [HTTP port](../guides/monitoring.md#http-endpoints). \
             `OTLP_GRPC` and `LOG` are treated as `PROM`."),
        key("metricsPromExporterHost", Local, Text("IP address or host name"), Fixed("127.0.0.1"),
            "The local address of the HTTP port. With `0.0.0.0`, every machine can read the probes \
             and `/metrics`, unless they need a login. The web page follows `clientWhitelist`."),
        key("metricsPromExporterPort", Local, number("port", 0, 65_535),
            Derived("the first free port from 5557 to 5576"),
            "The HTTP port. A configured port must be free. Without the key, a node runs without \
             HTTP if it finds no free port."),
        key("metricsLabel", Local, Text("`name:value,...`"), Unset,
            "Additional labels for every series."),
        key("metricsTopicsMax", Local, number("series", 0, 100_000), Fixed("200"),
            "The [maximum number of series](../guides/monitoring.md#cardinality) of one metric by \
             topic or group."),
        key("webHostNames", Local, Text("host names, separated by `,`"), Unset,
            "The DNS names under which browsers may open the web page."),
        key("webShowMessages", DataNodes, Flag, Fixed("false"),
            "Without authentication, lets every visitor of the web page [see the content of \
             messages](../guides/monitoring.md#browse-messages)."),
        key("drillReportDir", Local, PATH, Fixed("drill-report"),
            "The directory of the drill report that the web page shows, if it is at most 8 MiB."),
    ]),
    ("Security", &[
        key("securityDir", Local, PATH, Unset,
            "The directory `node` of [`quorumlog secure \
             init`](../guides/security.md#deploy-securely). It enables the cluster secret, \
             enforced TLS, authentication and authorization."),
        key("clusterSecretFile", Local, PATH, Unset,
            "The file with the [cluster secret](../guides/security.md#the-cluster-secret), which \
             protects all links between nodes and name servers."),
        key("clusterSecretMode", Members, Text("`enforcing` or `permissive`"), Fixed("enforcing"),
            "`permissive` also accepts and opens plain links, while the secret is introduced."),
        key("clusterSecretForNamesrv", Site, Flag, Fixed("true"),
            "Whether the links to `namesrvAddr` use the secret. RocketMQ's name server needs \
             `false`."),
        key("authenticationEnabled", Members, Flag, Fixed("false"),
            "Requires every request to be signed by a \
             [user](../guides/security.md#users-and-policies)."),
        key("authorizationEnabled", DataNodes, Flag, Fixed("false"),
            "Restricts each user to what its policies allow. Needs `authenticationEnabled`."),
        key("initAuthenticationUser", Local,
            Secret("`{\"username\":\"..\",\"password\":\"..\"}`"), Unset,
            "A Super user that is created once for each name. It is never updated or restored."),
        key("innerClientAuthenticationCredentials", Local,
            Secret("`{\"accessKey\":\"..\",\"secretKey\":\"..\"}`"), Unset,
            "A second such user. Nodes identify themselves with the cluster secret instead."),
        key("authenticationWhitelist", DataNodes, CODES, Unset,
            "Requests that need neither a signature nor a policy."),
        key("authorizationWhitelist", DataNodes, CODES, Unset, "Requests that need no policy."),
    ]),
    ("TLS", &[
        key("tls.config.file", Local, PATH, Unset,
            "A file with the other keys of this section, such as RocketMQ's `tls.properties`."),
        key("tls.server.mode", Members, Text("`disabled`, `permissive` or `enforcing`"),
            Fixed("permissive"),
            "Whether clients must not, may or must use \
             [TLS](../guides/security.md#tls-for-clients)."),
        key("tls.test.mode.enable", DataNodes, Flag,
            Derived("`true` without `tls.server.certPath`"),
            "Uses a self-signed certificate that is generated at startup."),
        key("tls.server.certPath", Local, PATH, Unset,
            "The PEM certificate chain. A changed file takes effect within a second."),
        key("tls.server.keyPath", Local, PATH, Unset, "The PEM private key."),
        key("tls.server.keyPassword", Local, Secret("text"), Unset,
            "The password of a key that is encrypted with PKCS#8 and AES."),
        key("tls.server.need.client.auth", DataNodes, Text("`none`, `optional` or `require`"),
            Fixed("none"),
            "Whether clients present certificates."),
        key("tls.server.trustCertPath", Local, PATH, Unset,
            "The PEM certificates that sign the certificates of clients."),
        key("tls.server.authClient", Local, Flag, Unset,
            "Has no effect: the certificate of a client is always verified."),
        key("tls.protocols", DataNodes, Text("`TLSv1.2`, `TLSv1.3`, or both with `,`"), Unset,
            "The protocol versions that clients may use."),
        key("tls.ciphers", DataNodes, Text("standard names, separated by `,`"), Unset,
            "The cipher suites that clients may use."),
        key("tls.enable", Site, Flag, Fixed("false"),
            "Uses TLS for the links to `namesrvAddr` that do not use the cluster secret."),
        key("tls.client.trustCertPath", Local, PATH, Unset,
            "The PEM certificates that sign the certificate of the server."),
        key("tls.client.authServer", Site, Flag, Fixed("true"),
            "Whether the server's certificate and host name are verified."),
        key("tls.client.certPath", Local, PATH, Unset,
            "The PEM certificate chain to present to the server."),
        key("tls.client.keyPath", Local, PATH, Unset, "Its PEM private key."),
        key("tls.client.keyPassword", Local, Secret("text"), Unset, "The password of that key."),
    ]),
    ("Limits", &[
        key("machineMemoryBytes", Local, number("bytes", 64 * MIB, LONG),
            Derived("the machine's memory, or a lower cgroup limit"),
            "The memory that the following defaults are derived from. At most 32 GiB count."),
        key("maxClientConnections", Local, number("connections", 10, INT),
            Derived("memory / 384 KiB, at least 2500"),
            "The client connections of a node, with or without TLS. \
             [Limits](limits.md) explains each key of this section."),
        key("maxClientBufferBytes", Local, number("bytes", 32 * MIB, LONG),
            Derived("memory / 16, at least 96 MiB"),
            "Incomplete frames, requests in progress and unwritten responses."),
        key("maxWriteQueueBytes", Local, number("bytes", 24 * MIB, 64 * MIB), Fixed("50331648"),
            "Writes that wait for a leader or for replication."),
        key("maxQueuedReads", Local, number("requests", 10, INT),
            Derived("memory / 256 KiB, at least 10000"),
            "Reads that wait for the disk or for another node."),
        key("maxLongPollBytes", Local, number("bytes", MIB, LONG),
            Derived("memory / 32, at least 128 MiB"),
            "Pulls and pops that wait for a message. Each counts about 3 to 6 KiB."),
        key("maxRegistrationBytes", Local, number("bytes", MIB, LONG),
            Derived("memory / 12, at least 64 MiB"),
            "Group memberships and subscriptions. Each membership counts at least 1.5 KiB."),
        key("maxSendBytesPerSecond", DataNodes, number("bytes", 1024, LONG), Unset,
            "The rate at which one client may store messages."),
        key("maxTopics", DataNodes, number("topics", 10, INT), Fixed("200000"),
            "The number of topics up to which admin requests create topics."),
        key("maxQueues", DataNodes, number("queues", 2000, INT), Fixed("800000"),
            "The [queues of all topics](limits.md#queues). A higher value can stop retention."),
        key("maxGroups", DataNodes, number("groups", 10, INT), Fixed("50000"),
            "The number of consumer groups up to which admin requests create groups."),
        key("maxAutoCreateTopics", DataNodes, number("topics", 10, INT), Fixed("20000"),
            "The number of topics up to which sends create topics."),
        key("maxAutoCreateGroups", DataNodes, number("groups", 10, INT), Fixed("20000"),
            "The number of consumer groups up to which consumers create groups."),
        key("maxConsumerOffsets", DataNodes, number("offsets", 100, INT), Fixed("1000000"),
            "Stored consumer offsets: one for each queue that a group consumes."),
        key("maxConsumedTopics", DataNodes, number("pairs", 10, INT), Fixed("100000"),
            "Pairs of a consumer group and a topic in which the group has offsets."),
        key("maxQueueLocks", DataNodes, number("locks", 10, INT), Fixed("100000"),
            "Queue locks of orderly consumers."),
        key("maxOpenTransactions", DataNodes, number("transactions", 10, 275_000), Fixed("275000"),
            "Transactions that are neither committed nor rolled back."),
        key("maxPopInFlight", DataNodes, number("messages", 100, 180_000), Fixed("180000"),
            "Popped messages that are not acknowledged."),
        key("maxPendingBytes", DataNodes, number("bytes", MIB, LONG), Unset,
            "Delayed, timer and half messages. The space of the log limits them too."),
    ]),
    ("Audit", &[
        key("changedBy", Local, Text("text"), Unset,
            "The author of the latest change to this file, for the \
             [audit records](../guides/monitoring.md#audit-records)."),
        key("changeReason", Local, Text("text"), Unset,
            "The reason for the latest change to this file, for the audit records."),
    ]),
    ("Logging", &[
        key("logFile", Local, PATH, Unset,
            "The log file, instead of standard error. Rotated files end in `.1`, `.2` and so on."),
        key("auditLogFile", Local, PATH, Unset,
            "A file that also receives the [audit lines](../guides/security.md#the-audit-log), and \
             no others."),
        key("logFileMaxBytes", Local, number("bytes", 1024, 1 << 40), Fixed("67108864"),
            "The size at which the log file is rotated."),
        key("logFileCount", Local, number("files", 2, 100), Fixed("5"),
            "The number of log files to keep, including the current one."),
        key("logFormat", Local, Text("`TEXT` or `JSON`"), Fixed("TEXT"),
            "`JSON` writes one object per line."),
    ]),
];

/// RocketMQ flags that are rejected if they are `true`: the keys, the reason and the remedy.
#[rustfmt::skip]
pub(super) const UNSUPPORTED: &[(&[&str], &str, &str)] = &[
    (&["enableElectUncleanMaster"],
        "a replica without all acknowledged messages can never become the leader",
        "Remove the key. If the disks of a majority are permanently lost, run \
         `quorumlog recover` on the surviving node"),
    (&["duplicationEnable"], "external duplication of a broker is not supported", "Remove the key"),
    (&["aclEnable", "migrateAuthFromV1Enabled"], "`plain_acl.yml` is not read at startup",
        "Replace the key with authenticationEnabled and authorizationEnabled, and convert the file \
         with `quorumlog acl import` (docs/guides/security.md)"),
    (&["enableStoreEncryption"], "encryption at rest is not implemented",
        "Remove the key, and put storePathRootDir on an encrypted file system"),
];

/// The keys that name the Java classes of RocketMQ's access control.
pub(super) const ACCESS_CLASSES: &[&str] = &[
    "authenticationProvider",
    "authenticationMetadataProvider",
    "authenticationStrategy",
    "authorizationProvider",
    "authorizationMetadataProvider",
    "authorizationStrategy",
];

/// RocketMQ keys that have no effect, grouped by the reason that the startup warning gives.
#[rustfmt::skip]
pub(super) const IGNORED: &[(&str, &[&str])] = &[
    ("a node registers with namesrvAddr every 30 s, and immediately after a change",
        &["registerNameServerPeriod", "registerBrokerTimeoutMills", "forceRegister",
          "fetchNamesrvAddrByAddressServer"]),
    ("replication uses the address in dLegerPeers, controllerAddr or brokerIP1", &["brokerIP2"]),
    ("Raft replicates the log, and there is no separate HA service",
        &["haMasterAddress", "haSendHeartbeatInterval", "haHousekeepingInterval",
          "haTransferBatchSize", "maxHaTransferByteInSecond", "syncFromLastFile"]),
    ("users and policies are stored in the log, and checked for each request", ACCESS_CLASSES),
    ("decisions about access are not cached",
        &["userCacheMaxNum", "userCacheExpiredSecond", "userCacheRefreshSecond", "aclCacheMaxNum",
          "aclCacheExpiredSecond", "aclCacheRefreshSecond", "statefulAuthenticationCacheMaxNum",
          "statefulAuthenticationCacheExpiredSecond", "statefulAuthorizationCacheMaxNum",
          "statefulAuthorizationCacheExpiredSecond"]),
    ("entries are always replicated in batches", &["isEnableBatchPush", "enableBatchPush"]),
    ("there is no controller, because the brokers elect their leader with Raft",
        &["brokerElectionPriority", "controllerType", "fetchControllerAddrByDnsLookup",
          "syncBrokerMetadataPeriod", "checkSyncStateSetPeriod", "syncControllerMetadataPeriod",
          "controllerHeartBeatTimeoutMills", "brokerHeartbeatInterval",
          "brokerNotActiveTimeoutMillis", "controllerDLegerGroup", "controllerDLegerPeers",
          "controllerDLegerSelfId", "controllerStorePath"]),
    ("every node already responds to controller requests", &["enableControllerInNamesrv"]),
    ("a slave never acts as the master, and neither reads without a master nor adaptive quorum \
      write need this key",
        &["enableSlaveActingMaster"]),
    ("use haMaxGapNotInSync instead", &["haSlaveFallbehindMax"]),
    ("there are no thread pools, because all requests share one asynchronous runtime",
        &["sendMessageThreadPoolNums", "pullMessageThreadPoolNums", "queryMessageThreadPoolNums",
          "adminBrokerThreadPoolNums", "clientManageThreadPoolNums", "consumerManageThreadPoolNums",
          "heartbeatThreadPoolNums", "endTransactionThreadPoolNums",
          "processReplyMessageThreadPoolNums", "putMessageFutureThreadPoolNums",
          "ackMessageThreadPoolNums", "serverWorkerThreads", "serverCallbackExecutorThreads",
          "serverSelectorThreads", "sendThreadPoolQueueCapacity", "pullThreadPoolQueueCapacity"]),
    ("one task applies all entries, so there is no lock to choose",
        &["useReentrantLockWhenPutMessage"]),
    ("queue and key indexes are built automatically for each log segment",
        &["mapedFileSizeConsumeQueue", "mappedFileSizeConsumeQueue",
          "mappedFileSizeConsumeQueueExt", "enableConsumeQueueExt", "flushIntervalConsumeQueue",
          "flushConsumeQueueLeastPages", "flushConsumeQueueThoroughInterval", "storeType",
          "maxIndexNum", "maxHashSlotNum", "messageIndexEnable", "messageIndexSafe"]),
    ("segments are deleted in the background, in small steps",
        &["deleteCommitLogFilesInterval", "deleteConsumeQueueFilesInterval",
          "destroyMapedFileIntervalForcibly", "redeleteHangedFileInterval"]),
    ("the log does not use memory-mapped files",
        &["transientStorePoolEnable", "transientStorePoolSize", "fastFailIfNoBufferInStorePool",
          "warmMapedFileEnable", "flushLeastPagesWhenWarmMapedFile", "osPageCacheBusyTimeOutMills",
          "transferMsgByHeap", "commitIntervalCommitLog", "commitCommitLogLeastPages"]),
    ("each fsync covers all pending writes",
        &["flushCommitLogLeastPages", "flushCommitLogThoroughInterval", "flushCommitLogTimed"]),
    ("a write that is not durable by the response deadline is reported as unknown",
        &["syncFlushTimeout"]),
    ("every write receives a response within 2.6 s", &["putMessageTimeout"]),
    ("all files are stored under storePathRootDir",
        &["storePathCommitLog", "storePathDLedgerCommitLog", "storePathConsumeQueue",
          "storePathIndex", "storeCheckpoint", "abortFile", "storePathEpochFile",
          "readOnlyCommitLogStorePaths"]),
    ("checksums are always verified", &["checkCRCOnRecover"]),
    ("long polling is always enabled", &["longPollingEnable", "shortPollingTimeMills"]),
    ("consumers are always notified of membership changes", &["notifyConsumerIdsChangedEnable"]),
    ("consumer offsets are replicated in the log",
        &["offsetCheckInSlave", "flushConsumerOffsetInterval"]),
    ("a node that has no lease or is overloaded always refuses writes early",
        &["brokerFastFailureEnable", "waitTimeMillsInSendQueue", "waitTimeMillsInPullQueue"]),
    ("a node accepts sends as soon as the group has a leader",
        &["startAcceptSendRequestTimeStamp"]),
    ("a reply message is forwarded to the requester and not stored", &["storeReplyMessageEnable"]),
    ("the region is always DefaultRegion", &["regionId"]),
    ("the trace property is always true", &["traceOn"]),
    ("retried messages are not filtered again", &["filterSupportRetry"]),
    ("SQL92 filters are evaluated when messages are read", &["enableCalcFilterBitMap"]),
    ("POP state is replicated in the log, and there are no revive queues",
        &["enablePopLog", "popReviveInterval", "reviveQueueNum", "popCkStayBufferTime",
          "enablePopBufferMerge"]),
    ("a higher priority is always more urgent, and retries have a fixed share of the pops",
        &["priorityOrderAsc", "popFromRetryProbability", "popFromRetryProbabilityForPriority",
          "useSeparateRetryQueue"]),
    ("there is no timer wheel, and each timer message is delivered at its due time",
        &["timerPrecisionMs", "timerStopDequeue", "timerStopEnqueue"]),
    ("only committed messages are readable", &["slaveReadUnCommitted", "readUnCommitted"]),
    ("no topics are created for the cluster name or the broker name",
        &["clusterTopicEnable", "brokerTopicEnable"]),
    ("the operating system's socket buffer sizes are used",
        &["serverSocketSndBufSize", "serverSocketRcvBufSize"]),
    ("idle connections are always closed after 120 s", &["serverChannelMaxIdleTimeSeconds"]),
    ("the runtime always uses epoll", &["useEpollNativeSelector"]),
    ("quorumlog has no home directory", &["rocketmqHome"]),
    ("this feature is not implemented", &["disableConsumeIfConsumerReadSlowly"]),
    ("maxTransferCountOnMessageInMemory limits every pull",
        &["maxTransferCountOnMessageInDisk"]),
    ("the client's maxMsgBytes limits a pull response, up to 4 MiB",
        &["maxTransferBytesOnMessageInMemory", "maxTransferBytesOnMessageInDisk"]),
    ("metrics are not pushed, so scrape /metrics instead",
        &["metricsGrpcExporterTarget", "metricsGrpcExporterHeader", "metricsInDelta"]),
];

/// Returns all supported keys, in the order of the reference page.
pub(super) fn all() -> impl Iterator<Item = &'static Key> {
    SECTIONS.iter().flat_map(|(_, keys)| *keys)
}

pub(super) fn find(name: &str) -> Option<&'static Key> {
    all().find(|key| key.name == name)
}

/// Returns the names of all supported, unsupported and ignored configuration keys.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let unsupported = UNSUPPORTED.iter().flat_map(|(names, ..)| *names);
    let ignored = IGNORED.iter().flat_map(|(_, names)| *names);
    all()
        .map(|key| key.name)
        .chain(unsupported.chain(ignored).copied())
}

/// Returns the reason why a RocketMQ key is ignored, if it is in [`IGNORED`].
pub(super) fn no_effect(name: &str) -> Option<&'static str> {
    let group = IGNORED.iter().find(|(_, names)| names.contains(&name));
    group.map(|(reason, _)| *reason)
}

/// Returns whether the value of a key may be logged: the parser reads it, and it is not a secret.
pub(super) fn is_public(name: &str) -> bool {
    is_read(name) && !is_secret(name)
}

/// Returns whether the value of the key contains a password.
pub(super) fn is_secret(name: &str) -> bool {
    find(name).is_some_and(|key| matches!(key.kind, Secret(_)))
}

/// The reason why a key does not belong in a file that is shared.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The value of this key is a secret.
    #[error("{0} holds a secret")]
    Secret(String),
    /// Neither quorumlog nor RocketMQ has this key. The second value is a similar key.
    #[error(
        "the key {} is unknown. See {} in docs/reference/configuration.md",
        .0,
        .1.unwrap_or("the list")
    )]
    Unknown(String, Option<&'static str>),
}

/// Checks the name of a key.
///
/// # Errors
///
/// Fails if the key is unknown, or holds a secret.
pub fn check_public_key(name: &str) -> Result<(), KeyError> {
    if is_secret(name) {
        Err(KeyError::Secret(name.to_string()))
    } else if is_read(name) || no_effect(name).is_some() {
        Ok(())
    } else {
        Err(KeyError::Unknown(name.to_string(), nearest(name)))
    }
}

/// Returns whether the parser reads the key.
pub(super) fn is_read(name: &str) -> bool {
    find(name).is_some() || UNSUPPORTED.iter().any(|(names, ..)| names.contains(&name))
}

/// Returns the known key with the most similar name, if one is similar enough to be a typo.
pub(super) fn nearest(key: &str) -> Option<&'static str> {
    let wanted = key.to_ascii_lowercase();
    let tolerance = |name: &str| 1 + name.len() / 6;
    let length = wanted.chars().count();
    names()
        // The distance costs the product of the two lengths.
        .filter(|name| name.len().abs_diff(length) <= tolerance(name))
        .map(|name| {
            let distance = strsim::damerau_levenshtein(&wanted, &name.to_ascii_lowercase());
            (distance, name)
        })
        .filter(|(distance, name)| *distance <= tolerance(name))
        .min()
        .map(|(_, name)| name)
}
