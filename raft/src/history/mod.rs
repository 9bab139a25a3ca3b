//! Detection of *forks*: nodes whose logs have different histories.
//!
//! Raft assumes that a term and an index identify an entry (Raft thesis section 3.5). That is false
//! after a majority has lost its data or was rolled back: the group then repeats terms, and
//! overwrites committed entries. openraft cannot notice this. At or below a follower's commit
//! index, it reports a match without comparing terms.
//!
//! # Steps
//!
//! 1. Each leader writes a random [`Stamp`](crate::Stamp) into the first entry of its term. The
//!    first committed stamp is the *log id*.
//! 2. Each node keeps the [`Terms`](crate::Terms) of its log, also for purged entries.
//! 3. The handshake exchanges a [`Summary`] of both logs. A node sends its summary again whenever
//!    its terms change, ahead of any request that depends on the change.
//! 4. A node compares the sender's summary with its own before it handles any request. At a proof
//!    of a fork, it closes both connections. The nodes then exchange no vote, entry, snapshot,
//!    repair or client request until a handshake finds no fork.
//!
//! # Safety
//!
//! One process writes all entries of a term, because a restarted leader needs a new election. A
//! stamp and an index therefore identify a prefix of a log, as a checksum chain would. Unlike a
//! chain value, the stamp is also known for a purged index, and costs nothing per entry.
//!
//! # Assumptions
//!
//! - No copy of a running leader's memory is resumed.
//! - A branch of which its node knows no entry to be committed looks like the tail of a deposed
//!   leader, and is truncated.

pub(crate) mod file;
mod summary;
mod tracker;

pub(crate) use self::summary::Summary;
pub use self::summary::{Branch, Fork};
pub(crate) use self::tracker::{Forked, History};
