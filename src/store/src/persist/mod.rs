//! Checkpoints, the route cache, and the state that readers share with the state machine.

pub(super) mod checkpoint;
pub(super) mod checkpointer;
pub(super) mod cold_reads;
pub(super) mod dedup_keys;
pub(super) mod files;
pub(super) mod log_bytes;
mod read_ahead;
pub(super) mod restore;
pub(super) mod route_cache;
pub(super) mod sections;
pub(super) mod shared;
pub(super) mod state_lock;
