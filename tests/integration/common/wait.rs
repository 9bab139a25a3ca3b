//! Waits for a condition. A test that needs another timeout or interval calls [`retry`] itself.

use std::fmt::Debug;
use std::time::Duration;

use quorumlog_drills::retry::retry;

/// Generous, because test machines are busy.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Repeats `attempt` until it succeeds. Panics with `what` and the last error after a timeout.
pub async fn until_ok<T, E: Debug>(what: &str, attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let outcome = retry(PATIENCE, POLL_INTERVAL, attempt).await;
    outcome.unwrap_or_else(|last| panic!("timed out waiting until {what}: {last:?}"))
}

/// Like [`until_ok`], for a condition without a value.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    until_ok(what, async || holds().await.ok_or(false)).await;
}
