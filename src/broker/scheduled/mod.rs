//! Background work on the leader: delayed, timer and transactional messages, POP retries and
//! retention.

pub(super) mod cancellation;
pub(super) mod capacity;
mod copy_forward;
pub(super) mod delay;
pub(super) mod delivery;
pub(super) mod recount;
pub(super) mod retention;
pub(super) mod retries;
pub(super) mod timers;
pub(super) mod transaction_checks;
pub(super) mod transactions;
