//! The remoting request and response codes that the broker uses, with RocketMQ's names.

/// Request codes.
pub mod request {
    /// Defines the constants, and a table of their names.
    macro_rules! codes {
        ($($(#[$doc:meta])* $name:ident = $code:literal,)*) => {
            $(
                #[doc = concat!("Request code ", stringify!($code), ".")]
                $(#[$doc])*
                pub const $name: i32 = $code;
            )*

            /// All known request codes, with their names.
            pub const ALL: &[(i32, &str)] = &[$(($code, stringify!($name))),*];
        };
    }

    codes! {
        SEND_MESSAGE = 10,
        PULL_MESSAGE = 11,
        /// The pull of the Java client's `DefaultLitePullConsumer` since 5.0.
        LITE_PULL_MESSAGE = 361,
        QUERY_MESSAGE = 12,
        QUERY_CONSUMER_OFFSET = 14,
        UPDATE_CONSUMER_OFFSET = 15,
        UPDATE_AND_CREATE_TOPIC = 17,
        UPDATE_AND_CREATE_TOPIC_LIST = 18,
        GET_ALL_TOPIC_CONFIG = 21,
        GET_TOPIC_CONFIG = 351,
        UPDATE_BROKER_CONFIG = 25,
        GET_BROKER_CONFIG = 26,
        GET_BROKER_RUNTIME_INFO = 28,
        SEARCH_OFFSET_BY_TIMESTAMP = 29,
        GET_MAX_OFFSET = 30,
        GET_MIN_OFFSET = 31,
        GET_EARLIEST_MSG_STORETIME = 32,
        VIEW_MESSAGE_BY_ID = 33,
        HEART_BEAT = 34,
        UNREGISTER_CLIENT = 35,
        CONSUMER_SEND_MSG_BACK = 36,
        END_TRANSACTION = 37,
        GET_CONSUMER_LIST_BY_GROUP = 38,
        CHECK_TRANSACTION_STATE = 39,
        NOTIFY_CONSUMER_IDS_CHANGED = 40,
        LOCK_BATCH_MQ = 41,
        UNLOCK_BATCH_MQ = 42,
        CHECK_CLIENT_CONFIG = 46,
        PUT_KV_CONFIG = 100,
        GET_KV_CONFIG = 101,
        DELETE_KV_CONFIG = 102,
        REGISTER_BROKER = 103,
        UNREGISTER_BROKER = 104,
        GET_ROUTEINFO_BY_TOPIC = 105,
        GET_BROKER_CLUSTER_INFO = 106,
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP = 200,
        GET_ALL_SUBSCRIPTIONGROUP_CONFIG = 201,
        GET_TOPIC_STATS_INFO = 202,
        GET_CONSUMER_CONNECTION_LIST = 203,
        GET_PRODUCER_CONNECTION_LIST = 204,
        WIPE_WRITE_PERM_OF_BROKER = 205,
        GET_ALL_TOPIC_LIST_FROM_NAMESERVER = 206,
        DELETE_SUBSCRIPTIONGROUP = 207,
        GET_CONSUME_STATS = 208,
        DELETE_TOPIC_IN_BROKER = 215,
        DELETE_TOPIC_IN_NAMESRV = 216,
        GET_KVLIST_BY_NAMESPACE = 219,
        RESET_CONSUMER_CLIENT_OFFSET = 220,
        GET_CONSUMER_STATUS_FROM_CLIENT = 221,
        INVOKE_BROKER_TO_RESET_OFFSET = 222,
        INVOKE_BROKER_TO_GET_CONSUMER_STATUS = 223,
        GET_TOPICS_BY_CLUSTER = 224,
        QUERY_TOPIC_CONSUME_BY_WHO = 300,
        QUERY_CONSUME_TIME_SPAN = 303,
        GET_SYSTEM_TOPIC_LIST_FROM_NS = 304,
        GET_SYSTEM_TOPIC_LIST_FROM_BROKER = 305,
        CLEAN_EXPIRED_CONSUMEQUEUE = 306,
        GET_CONSUMER_RUNNING_INFO = 307,
        CONSUME_MESSAGE_DIRECTLY = 309,
        SEND_MESSAGE_V2 = 310,
        VIEW_BROKER_STATS_DATA = 315,
        CLEAN_UNUSED_TOPIC = 316,
        GET_BROKER_CONSUME_STATS = 317,
        GET_NAMESRV_CONFIG = 319,
        SEND_BATCH_MESSAGE = 320,
        QUERY_CONSUME_QUEUE = 321,
        QUERY_DATA_VERSION = 322,
        RESUME_CHECK_HALF_MESSAGE = 323,
        SEND_REPLY_MESSAGE = 324,
        SEND_REPLY_MESSAGE_V2 = 325,
        PUSH_REPLY_MESSAGE_TO_CLIENT = 326,
        ADD_WRITE_PERM_OF_BROKER = 327,
        GET_ALL_PRODUCER_INFO = 328,
        GET_SUBSCRIPTIONGROUP_CONFIG = 352,
        DELETE_EXPIRED_COMMITLOG = 329,
        QUERY_TOPICS_BY_CONSUMER = 343,
        RECALL_MESSAGE = 370,
        QUERY_ASSIGNMENT = 400,
        SET_MESSAGE_REQUEST_MODE = 401,
        GET_ALL_MESSAGE_REQUEST_MODE = 402,
        BROKER_HEARTBEAT = 904,
        EXCHANGE_BROKER_HA_INFO = 906,
        GET_BROKER_HA_STATUS = 907,
        CONTROLLER_ELECT_MASTER = 1002,
        CONTROLLER_GET_METADATA_INFO = 1005,
        CONTROLLER_GET_SYNC_STATE_DATA = 1006,
        CONTROLLER_GET_BROKER_EPOCH_CACHE = 1007,
        CONTROLLER_CLEAN_BROKER_DATA = 1011,
        POP_MESSAGE = 200050,
        ACK_MESSAGE = 200051,
        PEEK_MESSAGE = 200052,
        CHANGE_MESSAGE_INVISIBLETIME = 200053,
        NOTIFICATION = 200054,
        BATCH_ACK_MESSAGE = 200151,
        AUTH_CREATE_USER = 3001,
        AUTH_UPDATE_USER = 3002,
        AUTH_DELETE_USER = 3003,
        AUTH_GET_USER = 3004,
        AUTH_LIST_USER = 3005,
        AUTH_CREATE_ACL = 3006,
        AUTH_UPDATE_ACL = 3007,
        AUTH_DELETE_ACL = 3008,
        AUTH_GET_ACL = 3009,
        AUTH_LIST_ACL = 3010,
        DELETE_TOPIC_IN_BROKER_LIST = 5002,
        DELETE_SUBSCRIPTION_GROUP_LIST = 5003,
        /// A quorumlog extension that makes a node a voter or a learner.
        SET_VOTER = 30001,
        LIST_TRANSACTIONS = 30002,
        RESOLVE_TRANSACTIONS = 30003,
        LIST_DEAD_LETTERS = 30010,
        RESEND_DEAD_LETTERS = 30011,
        PURGE_DEAD_LETTERS = 30012,
        SET_MAINTENANCE = 30020,
        FINALIZE_UPGRADE = 30030,
        PURGE_TOPIC = 30040,
        DELETE_OFFSETS = 30041,
    }
}

/// Response codes.
pub mod response {
    /// The outcome of a write is unknown. RocketMQ uses this code only inside its clients.
    pub const RPC_TIME_OUT: i32 = -1006;
    /// The request succeeded.
    pub const SUCCESS: i32 = 0;
    /// A general failure. Producers retry at another broker.
    pub const SYSTEM_ERROR: i32 = 1;
    /// The broker is overloaded.
    pub const SYSTEM_BUSY: i32 = 2;
    /// The broker does not implement the request code.
    pub const REQUEST_CODE_NOT_SUPPORTED: i32 = 3;
    /// The message is stored, but too few replicas are in sync to confirm it.
    pub const SLAVE_NOT_AVAILABLE: i32 = 11;
    /// The message is stored, but the required replicas did not confirm it in time.
    pub const FLUSH_SLAVE_TIMEOUT: i32 = 12;
    /// The body or the properties of the message are invalid.
    pub const MESSAGE_ILLEGAL: i32 = 13;
    /// The broker cannot store messages, for example because its disk is full.
    pub const SERVICE_NOT_AVAILABLE: i32 = 14;
    /// The caller, the topic or the group lacks a permission.
    pub const NO_PERMISSION: i32 = 16;
    /// The topic does not exist.
    pub const TOPIC_NOT_EXIST: i32 = 17;
    /// The pull found no new message.
    pub const PULL_NOT_FOUND: i32 = 19;
    /// The pull found no matching message, and the client should pull again immediately.
    pub const PULL_RETRY_IMMEDIATELY: i32 = 20;
    /// The pull's offset is outside the queue, or was reset.
    pub const PULL_OFFSET_MOVED: i32 = 21;
    /// The requested offset, message or key does not exist.
    pub const QUERY_NOT_FOUND: i32 = 22;
    /// The filter expression cannot be parsed.
    pub const SUBSCRIPTION_PARSE_FAILED: i32 = 23;
    /// No heartbeat has registered the subscription.
    pub const SUBSCRIPTION_NOT_EXIST: i32 = 24;
    /// The registered subscription is older than the pull's version.
    pub const SUBSCRIPTION_NOT_LATEST: i32 = 25;
    /// The consumer group does not exist.
    pub const SUBSCRIPTION_GROUP_NOT_EXIST: i32 = 26;
    /// A field of the request has an invalid value.
    pub const INVALID_PARAMETER: i32 = 29;
    /// The consumer is not connected.
    pub const CONSUMER_NOT_ONLINE: i32 = 206;
    /// The message or the receipt does not exist.
    pub const NO_MESSAGE: i32 = 208;
    /// The limit on long polls is reached.
    pub const POLLING_FULL: i32 = 209;
    /// The pop found no message before its long poll ended.
    pub const POLLING_TIMEOUT: i32 = 210;
    /// The operation is not possible in the current state of the transaction or timer message.
    pub const ILLEGAL_OPERATION: i32 = 604;
    /// The consumer did not respond to a request from the broker in time.
    pub const CONSUME_MSG_TIMEOUT: i32 = 207;
    /// The request to remove a broker's metadata is invalid.
    pub const CONTROLLER_INVALID_CLEAN_BROKER_METADATA: i32 = 2009;
    /// The requested master could not be elected.
    pub const CONTROLLER_ELECT_MASTER_FAILED: i32 = 2012;

    /// Returns RocketMQ's name of a response code that producers and consumers can receive.
    pub fn name(code: i32) -> Option<&'static str> {
        macro_rules! among {
            ($($name:ident)*) => { match code { $($name => Some(stringify!($name)),)* _ => None } };
        }
        among! {
            RPC_TIME_OUT SUCCESS SYSTEM_ERROR SYSTEM_BUSY SLAVE_NOT_AVAILABLE FLUSH_SLAVE_TIMEOUT
            MESSAGE_ILLEGAL SERVICE_NOT_AVAILABLE NO_PERMISSION TOPIC_NOT_EXIST PULL_NOT_FOUND
            PULL_RETRY_IMMEDIATELY PULL_OFFSET_MOVED QUERY_NOT_FOUND SUBSCRIPTION_PARSE_FAILED
            SUBSCRIPTION_NOT_EXIST SUBSCRIPTION_NOT_LATEST SUBSCRIPTION_GROUP_NOT_EXIST
            INVALID_PARAMETER NO_MESSAGE POLLING_FULL POLLING_TIMEOUT ILLEGAL_OPERATION
        }
    }
}
