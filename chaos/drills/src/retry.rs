//! Retries an operation until it succeeds or a deadline passes.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Calls `ask` until it succeeds, sleeping for `pause` after each error. A running call is not
/// interrupted.
///
/// # Errors
///
/// Returns the first error that occurs after `within` has elapsed.
pub async fn retry<T, E>(
    within: Duration,
    pause: Duration,
    mut ask: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        match ask().await {
            Err(_) if begun.elapsed() <= within => sleep(pause).await,
            answer => return answer,
        }
    }
}
