//! Scenarios for timer messages (K3) and orderly POP (K6), with the leader killed at each protocol
//! step. They check the order of the deliveries, which the simulated world `delivery` does not.

pub mod consumers;
mod steps;
pub mod waiting;
