//! Leader placement: preferred leaders, and the maintenance of a node.
//!
//! Elections ignore both, so that any voter can restore availability. Afterwards the leader
//! transfers the leadership if a better node is able to take it.
//!
//! A transfer pauses the writes, and openraft cannot cancel it. Three rules bound their number:
//!
//! - All leaders derive one order of preference from the replicated state. They use none if the
//!   voters' files disagree.
//! - A preferred successor must have been able to lead for ten seconds, in one process.
//! - The leader commits a record before each transfer, which starts an exponential back-off for
//!   that successor. Every later leader has the record, whether the transfer fails or the successor
//!   crashes afterwards. A successor that has led for a minute deletes the record.

mod maintenance;
mod state;
mod transfers;

use quorumlog_runtime::tasks::Tasks;

pub(crate) use self::state::Placing;
use super::context::Proposing;
use crate::routing::endpoint::Endpoint;

pub(super) const ENDPOINTS: &[&[Endpoint<Placing>]] = &[maintenance::ENDPOINTS];

pub(super) fn start_tasks(node: Proposing<Placing>, tasks: &Tasks) {
    transfers::SCHEDULE.start(node, tasks);
}
