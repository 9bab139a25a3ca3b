//! Groups of real processes under load, faults and bad input, one binary so that there is one link. Each
//! test has its own group; at most two run at a time.

#[path = "../common/mod.rs"]
mod common;

mod acks;
mod admin;
mod bad_input;
mod config;
mod configurations;
mod delay;
mod drill;
mod emptied;
mod failover;
mod followers;
mod group_settings;
mod groups;
mod growing;
mod kill_all;
mod kinds;
mod limits;
mod lookups;
mod majority_loss;
mod messages;
mod one_left;
mod output;
mod pairs;
mod relay;
mod retention;
mod retry;
mod routes;
mod semantics;
mod smoke;
mod stopping;
mod switch;
mod truth_table;
