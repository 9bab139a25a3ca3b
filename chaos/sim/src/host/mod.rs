//! The simulated machines that all worlds share: scheduler, network and broker process.

pub(crate) mod broker;
pub mod limits;
pub(crate) mod name_server;
pub mod panics;
pub(crate) mod process;
pub mod scheduler;
pub mod simulation;
pub mod tcp;
pub mod voter;
