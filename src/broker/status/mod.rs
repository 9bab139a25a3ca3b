//! Health reports and runtime information.

pub(crate) mod divergence;
pub mod health;
pub mod remedy;
pub mod report;
pub(super) mod runtime_info;
pub(super) mod runtime_keys;
