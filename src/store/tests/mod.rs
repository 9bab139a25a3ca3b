//! Tests of the store as a whole, over a log and files in memory.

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
