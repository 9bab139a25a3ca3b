//! Tests of the whole store, on an in-memory log and file system.

mod apply;
mod entry;
mod epoch;
mod fake_log;
mod key;
mod read;
mod restart;
mod same_state;
mod tables;
mod thread;
mod trim;
mod waiting;
mod world;
