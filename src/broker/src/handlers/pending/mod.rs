//! Pending messages, which consumers see only later: delayed, timer and transactional messages.

pub(super) mod abandoned;
mod cancellation;
pub(super) mod capacity;
pub(super) mod copy_forward;
mod delay;
pub(super) mod delivery;
mod state;
mod timers;
pub(crate) mod transaction_checks;
pub(super) mod transactions;
mod unprocessed;

use quorumlog_runtime::tasks::Tasks;

pub(crate) use self::state::Pending;
use super::context::Proposing;
use crate::routing::endpoint::Endpoint;

pub(super) const ENDPOINTS: &[&[Endpoint<Pending>]] = &[timers::ENDPOINTS, transactions::ENDPOINTS];

pub(super) fn start_tasks(node: Proposing<Pending>, tasks: &Tasks) {
    abandoned::SCHEDULE.start(node.clone(), tasks);
    cancellation::SCHEDULE.start(node.clone(), tasks);
    delay::SCHEDULE.start(node.clone(), tasks);
    timers::SCHEDULE.start(node.clone(), tasks);
    transaction_checks::SCHEDULE.start(node, tasks);
}
