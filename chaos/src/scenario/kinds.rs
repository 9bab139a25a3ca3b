//! Scenarios for each message type and consumer type (K1 to K7), with the leader killed at each
//! protocol step.

pub mod consumers;
mod steps;
pub mod waiting;
