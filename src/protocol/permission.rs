//! Permission bits of a topic or a broker, as in RocketMQ's `PermName`.

/// Consumers may read.
pub const PERM_READ: u32 = 4;
/// Producers may write.
pub const PERM_WRITE: u32 = 2;
/// The topic may serve as the template of automatically created topics.
pub const PERM_INHERIT: u32 = 1;
/// Both [`PERM_READ`] and [`PERM_WRITE`].
pub const PERM_READ_WRITE: u32 = PERM_READ | PERM_WRITE;
