//! The limited resources, their usage, and the error for a limit that is reached.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use quorumlog_api::{Failure, Owner};

use super::log_rate::LogRateLimit;

/// Defines [`Resource`] from a list of variants with their configuration keys and units.
macro_rules! resources {
    ($($variant:ident: $key:literal, $unit:literal;)*) => {
        /// A resource that clients can grow.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Resource {
            $(#[doc = concat!("The ", $unit, " (`", $key, "`).")] $variant,)*
        }

        impl Resource {
            /// All resources.
            pub const ALL: [Resource; [$($key),*].len()] = [$(Resource::$variant),*];

            /// Returns the configuration key of the limit.
            pub fn key(self) -> &'static str {
                match self { $(Resource::$variant => $key,)* }
            }

            fn unit(self) -> &'static str {
                match self { $(Resource::$variant => $unit,)* }
            }
        }
    };
}

resources! {
    Connections: "maxClientConnections", "client connections";
    Buffers: "maxClientBufferBytes", "bytes in connection buffers";
    WriteQueue: "maxWriteQueueBytes", "bytes of waiting writes";
    QueuedReads: "maxQueuedReads", "waiting reads";
    LongPolls: "maxLongPollBytes", "bytes of long polls";
    Registrations: "maxRegistrationBytes", "bytes of group memberships and subscriptions";
    SendRate: "maxSendBytesPerSecond", "message bytes per second";
    Topics: "maxTopics", "topics";
    Queues: "maxQueues", "queues";
    Groups: "maxGroups", "consumer groups";
    AutoCreatedTopics: "maxAutoCreateTopics", "topics for automatic creation";
    AutoCreatedGroups: "maxAutoCreateGroups", "consumer groups for automatic creation";
    ConsumerOffsets: "maxConsumerOffsets", "consumer offsets";
    ConsumedTopics: "maxConsumedTopics", "pairs of a consumer group and a topic";
    QueueLocks: "maxQueueLocks", "queue locks";
    OpenTransactions: "maxOpenTransactions", "open transactions";
    PopInFlight: "maxPopInFlight", "popped messages in flight";
    PendingBytes: "maxPendingBytes", "bytes of pending messages";
}

impl Resource {
    /// The resources that are part of the replicated state.
    pub const STORED: [Resource; 11] = [
        Resource::Topics,
        Resource::Queues,
        Resource::Groups,
        Resource::AutoCreatedTopics,
        Resource::AutoCreatedGroups,
        Resource::ConsumerOffsets,
        Resource::ConsumedTopics,
        Resource::QueueLocks,
        Resource::OpenTransactions,
        Resource::PopInFlight,
        Resource::PendingBytes,
    ];
}

/// A client has used up its share of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many {}: this client has {held} and all clients have {used}, with {}={limit}. Use fewer, \
     or raise the limit",
    resource.unit(),
    resource.key()
)]
pub struct Exceeded {
    /// The resource.
    pub resource: Resource,
    held: u64,
    used: u64,
    limit: u64,
}

impl From<Exceeded> for Failure {
    fn from(exceeded: Exceeded) -> Failure {
        Failure::Busy(exceeded.to_string())
    }
}

/// The limit and the usage of one resource.
pub struct Gauge {
    /// The resource.
    pub resource: Resource,
    /// The configured limit.
    pub limit: u64,
    pub(super) used: AtomicU64,
    rejections: AtomicU64,
    lines: LogRateLimit,
}

impl Gauge {
    pub(super) fn new(resource: Resource, limit: u64) -> Gauge {
        Gauge {
            resource,
            limit,
            used: AtomicU64::new(0),
            rejections: AtomicU64::new(0),
            lines: LogRateLimit::new(),
        }
    }

    /// Returns the amount that all clients use together.
    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Returns the number of requests and connections that the limit has rejected.
    pub fn rejections(&self) -> u64 {
        self.rejections.load(Relaxed)
    }

    /// Counts and logs the rejection of an owner that holds the amount `held`.
    pub(super) fn reject(&self, owner: Owner, held: u64) -> Exceeded {
        self.rejections.fetch_add(1, Relaxed);
        let exceeded = Exceeded {
            resource: self.resource,
            held,
            used: self.used().max(held),
            limit: self.limit,
        };
        if let Some(suppressed) = self.lines.allow() {
            tracing::warn!(client = %owner, suppressed, "rejected a client: {exceeded}");
        }
        exceeded
    }
}
