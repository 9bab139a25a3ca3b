//! Tests of the log as a whole.

mod crash;
mod damage;
mod direct;
mod frozen;
mod lost_files;
mod open_files;
mod operations;
mod repair;
mod segments;
mod snapshot;
pub(crate) mod support;
mod thread;
mod truncate;
