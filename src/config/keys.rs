//! The names of all keys: those that are read, and RocketMQ's that have no effect here, with the reason.
//!
//! A key that is in neither table gets a hint at the nearest name that is.

/// Keys that [`super::Config`] is made from.
pub(super) const READ: &[&str] = &[
    "brokerClusterName",
    "brokerName",
    "brokerIP1",
    "brokerId",
    "bindAddress",
    "listenPort",
    "writeFrontPort",
    "vipChannelEnabled",
    "adminWhitelist",
    "peerWhitelist",
    "proxyProtocolFrom",
    "brokerPermission",
    "haListenPort",
    "namesrvListenPort",
    "namesrvAddr",
    "storePathRootDir",
    "enableDLegerCommitLog",
    "dLegerGroup",
    "dLegerPeers",
    "dLegerSelfId",
    "enableControllerMode",
    "controllerAddr",
    "flushDiskType",
    "flushIntervalCommitLog",
    "mappedFileSizeCommitLog",
    "raftHeartbeatInterval",
    "raftElectionTimeoutMin",
    "raftElectionTimeoutMax",
    "diskReserveBytes",
    "fileReservedTime",
    "fileReservedBytes",
    "deleteWhen",
    "diskMaxUsedSpaceRatio",
    "diskSpaceCleanForciblyRatio",
    "cleanFileForciblyEnable",
    "diskSpaceWarningLevelRatio",
    "cleanResourceInterval",
    "catchUpBytesPerSecond",
    "writeFronts",
    "writeHoldTimeout",
    "brokerDeduplication",
    "slaveReadEnable",
    "enablePropertyFilter",
    "useServerSideResetOffset",
    "traceTopicEnable",
    "msgTraceTopicName",
    "accessMessageInMemoryMaxRatio",
    "autoCreateTopicEnable",
    "autoCreateSubscriptionGroup",
    "metricsExporterType",
    "metricsPromExporterHost",
    "metricsPromExporterPort",
    "metricsLabel",
    "metricsTopicsMax",
    "webHostNames",
    "drillReportDir",
    "logFile",
    "logFileMaxBytes",
    "logFileCount",
    "logFormat",
    "rejectTransactionMessage",
    "transactionTimeOut",
    "transactionCheckInterval",
    "transactionCheckMax",
    "timerWheelEnable",
    "timerMaxDelaySec",
    "recallMessageEnable",
    "defaultMessageRequestMode",
    "defaultPopShareQueueNum",
    "defaultTopicQueueNums",
    "maxMessageSize",
    "messageDelayLevel",
];

/// Keys whose value decides what is guaranteed; `promises` weighs each of them by its value.
pub(super) const PROMISES: &[&str] = &[
    "brokerRole",
    "inSyncReplicas",
    "minInSyncReplicas",
    "totalReplicas",
    "allAckInSyncStateSet",
    "enableAutoInSyncReplicas",
    "enableSlaveActingMaster",
    "enableElectUncleanMaster",
    "duplicationEnable",
    "asyncLearner",
    "aclEnable",
    "authenticationEnabled",
    "authorizationEnabled",
    "enableStoreEncryption",
    "haMaxGapNotInSync",
    "haMaxTimeSlaveNotCatchup",
    "slaveTimeout",
];

const THREADS: &str =
    "there are no thread pools: requests run on one runtime with a thread for every two cores";
const QUEUE_INDEX: &str = "queue indexes are kept in memory and beside each sealed segment";
const RETENTION: &str = "old segments are removed in the background, and no reader holds them";
const NO_MMAP: &str =
    "the log is written and read with plain positioned I/O, not through mapped files";
const HA_PORT: &str =
    "replication runs between the addresses of dLegerPeers; listenPort + 1 is the write front";
const HA: &str = "replication is Raft's; there is no separate HA service";
const CONTROLLER: &str = "there is no controller: Raft elects the leader itself";
const ONE_DIR: &str = "everything lies below storePathRootDir";
const FAST_FAILURE: &str =
    "writes are refused before they are proposed when there is no lease; queues are bounded";
const NAMING: &str = "the node registers every 30 s, and at once when something changes";
const POP: &str = "what is popped is part of the replicated state: there are no revive queues";
const SCRAPED: &str = "metrics are not pushed: scrape /metrics";
const TIMER: &str = "there is no timer wheel: each timer message is delivered at its own time";

/// RocketMQ's keys that have no effect here, with the reason an operator gets to read.
pub(super) const NO_EFFECT: &[(&str, &str)] = &[
    ("registerNameServerPeriod", NAMING),
    ("registerBrokerTimeoutMills", NAMING),
    ("forceRegister", NAMING),
    ("fetchNamesrvAddrByAddressServer", NAMING),
    ("brokerIP2", HA_PORT),
    ("haMasterAddress", HA),
    ("haSendHeartbeatInterval", HA),
    ("haHousekeepingInterval", HA),
    ("haTransferBatchSize", HA),
    ("maxHaTransferByteInSecond", HA),
    ("syncFromLastFile", HA),
    (
        "preferredLeaderId",
        "not built yet: any voter with the whole log may lead",
    ),
    (
        "preferredLeaderIds",
        "not built yet: any voter with the whole log may lead",
    ),
    (
        "isEnableBatchPush",
        "entries are always sent to peers in batches",
    ),
    (
        "enableBatchPush",
        "entries are always sent to peers in batches",
    ),
    ("brokerElectionPriority", CONTROLLER),
    (
        "enableControllerInNamesrv",
        "each node answers for the controller and as a name server anyway",
    ),
    ("controllerType", CONTROLLER),
    ("fetchControllerAddrByDnsLookup", CONTROLLER),
    ("syncBrokerMetadataPeriod", CONTROLLER),
    ("checkSyncStateSetPeriod", CONTROLLER),
    ("syncControllerMetadataPeriod", CONTROLLER),
    ("controllerHeartBeatTimeoutMills", CONTROLLER),
    ("brokerHeartbeatInterval", CONTROLLER),
    ("brokerNotActiveTimeoutMillis", CONTROLLER),
    (
        "haSlaveFallbehindMax",
        "haMaxGapNotInSync has taken its place",
    ),
    ("controllerDLegerGroup", CONTROLLER),
    ("controllerDLegerPeers", CONTROLLER),
    ("controllerDLegerSelfId", CONTROLLER),
    ("controllerStorePath", CONTROLLER),
    ("sendMessageThreadPoolNums", THREADS),
    ("pullMessageThreadPoolNums", THREADS),
    ("queryMessageThreadPoolNums", THREADS),
    ("adminBrokerThreadPoolNums", THREADS),
    ("clientManageThreadPoolNums", THREADS),
    ("consumerManageThreadPoolNums", THREADS),
    ("heartbeatThreadPoolNums", THREADS),
    ("endTransactionThreadPoolNums", THREADS),
    ("processReplyMessageThreadPoolNums", THREADS),
    ("putMessageFutureThreadPoolNums", THREADS),
    ("ackMessageThreadPoolNums", THREADS),
    ("serverWorkerThreads", THREADS),
    ("serverCallbackExecutorThreads", THREADS),
    ("serverSelectorThreads", THREADS),
    ("sendThreadPoolQueueCapacity", THREADS),
    ("pullThreadPoolQueueCapacity", THREADS),
    (
        "useReentrantLockWhenPutMessage",
        "one task applies entries; there is no lock to choose",
    ),
    ("mapedFileSizeConsumeQueue", QUEUE_INDEX),
    ("mappedFileSizeConsumeQueue", QUEUE_INDEX),
    ("mappedFileSizeConsumeQueueExt", QUEUE_INDEX),
    ("enableConsumeQueueExt", QUEUE_INDEX),
    ("flushIntervalConsumeQueue", QUEUE_INDEX),
    ("flushConsumeQueueLeastPages", QUEUE_INDEX),
    ("flushConsumeQueueThoroughInterval", QUEUE_INDEX),
    ("storeType", QUEUE_INDEX),
    ("maxIndexNum", QUEUE_INDEX),
    ("maxHashSlotNum", QUEUE_INDEX),
    ("messageIndexEnable", QUEUE_INDEX),
    ("messageIndexSafe", QUEUE_INDEX),
    ("deleteCommitLogFilesInterval", RETENTION),
    ("deleteConsumeQueueFilesInterval", RETENTION),
    ("destroyMapedFileIntervalForcibly", RETENTION),
    ("redeleteHangedFileInterval", RETENTION),
    ("transientStorePoolEnable", NO_MMAP),
    ("transientStorePoolSize", NO_MMAP),
    ("fastFailIfNoBufferInStorePool", NO_MMAP),
    ("warmMapedFileEnable", NO_MMAP),
    ("flushLeastPagesWhenWarmMapedFile", NO_MMAP),
    ("osPageCacheBusyTimeOutMills", NO_MMAP),
    ("transferMsgByHeap", NO_MMAP),
    (
        "flushCommitLogLeastPages",
        "a sync always takes all that waits",
    ),
    (
        "flushCommitLogThoroughInterval",
        "a sync always takes all that waits",
    ),
    ("flushCommitLogTimed", "a sync always takes all that waits"),
    ("commitIntervalCommitLog", NO_MMAP),
    ("commitCommitLogLeastPages", NO_MMAP),
    (
        "syncFlushTimeout",
        "a write that is not durable in time is reported as unknown",
    ),
    ("putMessageTimeout", "every reply leaves within 2.6 s"),
    ("storePathCommitLog", ONE_DIR),
    ("storePathDLedgerCommitLog", ONE_DIR),
    ("storePathConsumeQueue", ONE_DIR),
    ("storePathIndex", ONE_DIR),
    ("storeCheckpoint", ONE_DIR),
    ("abortFile", ONE_DIR),
    ("storePathEpochFile", ONE_DIR),
    ("readOnlyCommitLogStorePaths", ONE_DIR),
    ("checkCRCOnRecover", "every checksum is always checked"),
    (
        "longPollingEnable",
        "long polling is always on, for as long as the client asks",
    ),
    (
        "shortPollingTimeMills",
        "long polling is always on, for as long as the client asks",
    ),
    (
        "notifyConsumerIdsChangedEnable",
        "members are always told of changes",
    ),
    (
        "offsetCheckInSlave",
        "consumer offsets are in the log, the same on every node",
    ),
    (
        "flushConsumerOffsetInterval",
        "consumer offsets are in the log",
    ),
    ("brokerFastFailureEnable", FAST_FAILURE),
    ("waitTimeMillsInSendQueue", FAST_FAILURE),
    ("waitTimeMillsInPullQueue", FAST_FAILURE),
    (
        "startAcceptSendRequestTimeStamp",
        "a node accepts sends as soon as the group has a leader",
    ),
    (
        "storeReplyMessageEnable",
        "a reply is passed to its requester and not stored",
    ),
    ("regionId", "messages carry the region DefaultRegion"),
    (
        "traceOn",
        "the trace property is always true, as RocketMQ's default",
    ),
    (
        "filterSupportRetry",
        "a message that was given back has passed its filter before",
    ),
    (
        "enableCalcFilterBitMap",
        "SQL92 filters are evaluated when messages are read",
    ),
    ("enablePopLog", POP),
    ("popReviveInterval", POP),
    ("reviveQueueNum", POP),
    ("popCkStayBufferTime", POP),
    ("enablePopBufferMerge", POP),
    ("timerPrecisionMs", TIMER),
    ("timerStopDequeue", TIMER),
    ("timerStopEnqueue", TIMER),
    (
        "slaveReadUnCommitted",
        "only committed messages are ever read",
    ),
    ("readUnCommitted", "only committed messages are ever read"),
    (
        "clusterTopicEnable",
        "only TBW102 and topics that were created exist",
    ),
    (
        "brokerTopicEnable",
        "only TBW102 and topics that were created exist",
    ),
    (
        "serverSocketSndBufSize",
        "the system's socket buffers are used",
    ),
    (
        "serverSocketRcvBufSize",
        "the system's socket buffers are used",
    ),
    (
        "serverChannelMaxIdleTimeSeconds",
        "connections are closed after 120 s without a byte",
    ),
    ("useEpollNativeSelector", "the runtime always uses epoll"),
    ("rocketmqHome", "nothing is read from a home directory"),
    ("disableConsumeIfConsumerReadSlowly", "not built yet"),
    (
        "maxTransferCountOnMessageInMemory",
        "a pull returns as many messages as the client asks for, at most 1,024",
    ),
    (
        "maxTransferBytesOnMessageInMemory",
        "pulls are bounded in bytes by the server",
    ),
    ("metricsGrpcExporterTarget", SCRAPED),
    ("metricsGrpcExporterHeader", SCRAPED),
    ("metricsInDelta", SCRAPED),
];

/// Why RocketMQ's key `key` has no effect here, if it is one of those.
pub(super) fn no_effect(key: &str) -> Option<&'static str> {
    NO_EFFECT
        .iter()
        .find(|(name, _)| *name == key)
        .map(|(_, reason)| *reason)
}

/// Whether this program reads the key. Logs and the bundle show the values of these only: none of them takes a secret.
pub(super) fn is_read(key: &str) -> bool {
    READ.contains(&key) || PROMISES.contains(&key)
}

/// The key that was probably meant by an unknown one: the nearest of all names, if it is near.
pub(super) fn nearest(key: &str) -> Option<&'static str> {
    let wanted = key.to_ascii_lowercase();
    READ.iter()
        .chain(PROMISES)
        .copied()
        .chain(NO_EFFECT.iter().map(|(name, _)| *name))
        .map(|name| {
            let distance = strsim::damerau_levenshtein(&wanted, &name.to_ascii_lowercase());
            (distance, name)
        })
        .filter(|(distance, name)| *distance <= 1 + name.len() / 6)
        .min()
        .map(|(_, name)| name)
}
