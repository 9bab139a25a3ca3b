//! Moves topics between running broker groups, of RocketMQ 4.9 and 5.x and of quorumlog.
//!
//! Every procedure derives its next step from the state of the servers, so it can be interrupted
//! and repeated. It uses only the remoting client and Tokio's clock, and thus runs on virtual time.
//!
//! ```text
//! migrate, groups    the procedures: from RocketMQ and back; add, drain and resume a group
//! spread             copies topics to a group, and opens them after the consumers have found them
//! keys               protects the order per key while the number of queues changes
//! ordered            hands an ordered topic over while its producers run
//! watch              waits until a group is safe to stop
//! census, survey     read the state of the consumers and of the servers
//! cutover, evidence, pending, handover, pin, differences    the decisions, without I/O
//! ```

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod accounts;
mod backlog;
mod broker;
mod census;
mod consumers;
mod context;
mod cutover;
pub mod differences;
mod error;
mod evidence;
mod groups;
mod handover;
mod hold;
mod keys;
mod migrate;
mod name_servers;
mod observe;
mod ordered;
mod pending;
mod pin;
mod plan;
mod spread;
mod survey;
mod timers;
mod watch;

pub use self::accounts::{AccountOptions, Accounts, AccountsSummary, UserSummary};
pub use self::backlog::{Backlog, Decisions};
pub use self::context::{Context, Event, SupportedTopics, Timing};
pub use self::error::MoveError;
pub use self::groups::{Addition, drain, resume};
pub use self::hold::{PLACEHOLDER_ID, hold};
pub use self::migrate::Migration;
pub use self::spread::Preview;
pub use self::watch::{DrainReport, observe_once, watch};
