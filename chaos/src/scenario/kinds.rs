//! K1 to K7: each kind of message and consumer, with the leader killed at each of its steps.

pub mod consumers;
mod steps;
pub mod waiting;
