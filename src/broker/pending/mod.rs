//! Pending messages, which consumers see only later: delayed, timer and transactional messages.

pub(super) mod cancellation;
pub(super) mod capacity;
pub(super) mod copy_forward;
pub(super) mod delay;
pub(super) mod delivery;
pub(super) mod timers;
pub(super) mod transaction_checks;
pub(super) mod transactions;
