//! Integration tests. They form one binary, so that the workspace links only once for them.
//!
//! Most tests start a group of broker processes of their own. At most two groups run at a time.
//!
//! `cargo test` runs the default tier. Tests marked `#[ignore]` are slow or need more than Rust;
//! `.ci/run --full` runs all of them. To run the slow tier by hand:
//!
//! ```text
//! cargo test --workspace --test integration -- --ignored --skip real_clients::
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
mod real_clients;
mod replication;
mod runbooks;
mod sabotage;
mod security;
mod storage;
