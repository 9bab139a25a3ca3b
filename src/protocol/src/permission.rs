//! Permission bits of a topic or a broker, as in RocketMQ's `PermName`.

/// Permission bit that allows consumers to read.
pub const PERM_READ: u32 = 4;
/// Permission bit that allows producers to write.
pub const PERM_WRITE: u32 = 2;
/// Permission bit that allows the topic to serve as the template of automatically created topics.
pub const PERM_INHERIT: u32 = 1;
/// The permission bits that allow both reading and writing.
pub const PERM_READ_WRITE: u32 = PERM_READ | PERM_WRITE;
