//! Integration tests. They form one binary, so that the workspace links only once for them.
//!
//! Most tests start a group of brokers of their own. Tests marked `#[apply(simulated)]` run the
//! brokers on virtual time, and the others start real processes.
//!
//! Tests marked `#[ignore]` are slow, need more than Rust, or check translations. `.ci/suites.tsv`
//! states when CI runs them. To run some by hand:
//!
//! ```text
//! cargo test --test integration runbooks:: -- --ignored
//! ```

mod architecture;
mod clocks;
mod common;
mod docs;
mod golden;
mod messaging;
mod offline;
mod operations;
mod pending;
mod replication;
mod runbooks;
mod security;
mod storage;
mod suites;
