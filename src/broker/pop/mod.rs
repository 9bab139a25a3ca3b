//! POP consumption: receiving, acknowledgements, renewal and retries.

pub(super) mod acks;
pub(super) mod claims;
pub(super) mod receive;
pub(super) mod renewal;
pub(super) mod retries;
pub(super) mod rules;
