//! Tests of the whole store, on an in-memory log and file system.

mod ages;
mod apply;
mod cold;
mod entry;
mod epoch;
mod expiry;
mod fake_log;
mod key;
mod key_runs;
mod pending;
mod pop;
mod read;
mod restart;
mod route_cache;
mod same_state;
mod thread;
mod trim;
mod validate;
mod world;
