//! The limits by which a node judges its peers and its own pauses.
//!
//! The lease and the rules of elections have their own times, because reads and votes depend on
//! them. `env::DEAD_AFTER` is the timeout of a connection, and also limits the silence of an in-sync
//! replica.

use std::time::Duration;

// Contact.

/// A connected peer counts until it has not responded for this time, or for a longer lease. On a
/// full link, a peer that stores every entry can miss a short lease.
pub(crate) const RESPONDS_WITHIN: Duration = Duration::from_secs(1);
/// A working connection receives something within this time, because it is pinged when idle.
pub(crate) const RECEIVES_WITHIN: Duration = Duration::from_millis(1200);
/// Time after which a link that is down or silent counts as missing. A reconnect takes less.
/// Requests stop waiting for a leader once a majority is missing.
pub const MISSING_AFTER: Duration = Duration::from_secs(1);
/// A peer that has been disconnected for this long is skipped when all nodes are queried.
pub const UNREACHABLE_AFTER: Duration = Duration::from_millis(300);
/// Maximum age at which a peer's status is still used.
pub(crate) const STATUS_AGE_MAX: Duration = Duration::from_millis(1200);
/// Time without a status after which a peer counts as cut off.
pub(crate) const SILENT_AFTER: Duration = Duration::from_secs(3);
/// Time for which a link counts as missing after it has stalled. A link that drops only large
/// packets works briefly after each reconnect.
pub(crate) const STALL_HOLD_DOWN: Duration = Duration::from_secs(3);

// Replication.

/// A peer that lacks committed entries counts if it can reach the end of the log in this time.
pub(crate) const REACHES_WITHIN: Duration = Duration::from_secs(1);
/// A peer that lags by at most this many bytes counts at any rate.
pub(crate) const NEAR_BYTES: u64 = 1 << 20;
/// The lag above which a node is behind. It exceeds the longest wait of a send, so every slave that
/// counts for an acknowledgement may take over. Without a sample for this long, the lag is unknown.
pub const LAG_MAX: Duration = Duration::from_secs(3);
/// The lag below which a node has caught up. The distance to [`LAG_MAX`] prevents flapping.
pub(crate) const CAUGHT_UP_LAG: Duration = Duration::from_secs(1);
/// The lag above which a remote replica degrades the group.
pub const REMOTE_LAG_MAX: Duration = Duration::from_secs(60);
/// The lag in bytes above which a remote replica is behind if its lag in time is unknown.
pub const REMOTE_LAG_BYTES_MAX: u64 = 1 << 20;

// Slowness.

/// The lowest rate of a supported link, in bytes per second (40 Mbit/s).
pub const SUPPORTED_RATE: u64 = 5_000_000;
/// The time beyond the round trip within which a replica is expected to store an entry.
pub const WAIT_MAX: Duration = Duration::from_millis(200);
/// The age from which a missing entry shows a backlog.
pub(crate) const BUSY_AFTER: Duration = Duration::from_millis(100);
/// The number of consecutive late seconds that make a replica slow. The first and the last one may
/// be late for only a moment, so with three of them a single stall of 1.3 s could suffice.
pub(crate) const LATE_SECONDS: usize = 4;
/// The time within those seconds for which entries must have waited. Two short pauses can touch
/// four seconds, and must not cost a copy or an election.
pub(crate) const BUSY_MIN: Duration = Duration::from_secs(2);
/// No write waits for an entry of this age. A smaller lag also shrinks by chance.
pub(crate) const CATCH_UP_WAIT_MIN: Duration = Duration::from_millis(2600);
/// The time beyond the round trip after which a status request shows a congested connection.
pub(crate) const CONGESTED_AFTER: Duration = Duration::from_millis(100);
/// The time for which a slow replica must keep up before it returns to the in-sync set.
pub const RETURNS_AFTER: Duration = Duration::from_secs(30);
/// A slow replica that has not responded for this long is taken for dead, and returns like any
/// other. A lossy link has shorter gaps.
pub const FORGOTTEN_AFTER: Duration = Duration::from_secs(5);

// Pauses of this process.

/// A sample that is this late shows that this process has not run. The replicas are not to blame.
pub(crate) const STARVED_AFTER: Duration = Duration::from_millis(150);
/// A gap of this length between two ticks is a pause of the process.
pub const PAUSED_AFTER: Duration = Duration::from_secs(1);
