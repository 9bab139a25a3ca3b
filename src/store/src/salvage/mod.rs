//! Salvage of a log with holes: its intact messages and its state become the operations of a new
//! log.
//!
//! # Steps
//!
//! 1. `replay` applies the old log to find its final state. The state is *exact* up to a hole, and
//!    again from the next intact checkpoint. In between, the offsets of messages are unknown.
//! 2. `rewrite` creates the topics, groups, users and settings of that state.
//! 3. `rewrite` replays the log again, and copies the live messages. They keep their offsets up to
//!    the first message whose offset is unknown or does not continue its queue. A new offset epoch
//!    begins there, or else after the last message.
//! 4. Each consumer group continues at the first message that it is not proven to have consumed.
//! 5. The pending messages whose end is not in an intact entry are stored again.
//!
//! # Safety
//!
//! Every offset in the new log was assigned to the same message by an exact state, or is in the new
//! epoch. While the state is inexact, no operation discards a message or advances a consumer.

mod replay;
mod report;
mod rewrite;

pub use self::report::{Hole, Report, SalvageError};
pub use self::rewrite::{Plan, RewriteStep};
