//! Sending and consuming, as clients observe them.

mod bad_input;
mod client_calls;
mod delay;
mod filter_conflicts;
mod group_settings;
mod groups;
mod grpc;
mod limits;
mod lookups;
mod message_types;
mod messages;
mod pop;
mod priority;
mod protection;
mod queue_limit;
pub mod retention;
mod retry;
mod routes;
pub mod semantics;
mod subscriptions;
mod topic_retention;
pub mod unread;

use std::ops::RangeInclusive;

use tokio::time::Instant;

/// Asserts the virtual time that has passed since `begun`.
#[track_caller]
pub fn assert_elapsed(begun: Instant, expected_ms: RangeInclusive<u128>) {
    let ms = begun.elapsed().as_millis();
    assert!(expected_ms.contains(&ms), "{ms} ms, not {expected_ms:?}");
}
