//! Replication, failover and membership changes, in Raft groups and in master/slave mode.

mod acks;
mod configurations;
mod empty_directory;
mod failover;
mod followers;
mod growing;
mod kill_all;
mod last_node;
mod majority_loss;
mod pairs;
mod processes;
mod promotion;
mod shutdown;
mod takeover;
mod truth_table;
