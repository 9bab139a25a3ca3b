//! Runs lookups by key, and builds the run files that make them cheap.

use std::time::Duration;

use quorumlog_api::Failure;
use quorumlog_store::{KeySearch, RunBuilder, Store, StoreError};
use tokio::time::sleep;

use super::{Context, Feature, Proposing};
use crate::routing::request::Request;

/// The delay between two steps of the builder, which limits its reads to about 10 MiB/s.
const STEP_PAUSE: Duration = Duration::from_millis(100);
const IDLE_PAUSE: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Runs `search` to its end, for a client's query or else for the node's own work. Each step is a
/// separate blocking call, so dropping the future cancels the search.
pub(crate) async fn complete(
    node: &Context,
    request: Option<&Request>,
    mut search: KeySearch,
) -> Result<Result<KeySearch, StoreError>, Failure> {
    while !search.is_done() {
        let step = move |store: &Store| search.step(store).map(|()| search);
        let stepped = match request {
            Some(request) => node.query(request, step).await?,
            None => node.background_query(step).await?,
        };
        search = match stepped {
            Ok(search) => search,
            Err(error) => return Ok(Err(error)),
        };
    }
    Ok(Ok(search))
}

/// Builds and deletes this node's run files until the task is stopped.
pub(crate) async fn build_runs(node: Proposing<impl Feature>) {
    // A derived file must not use the space whose lack makes the node refuse writes.
    let free_min = node.config.disk_reserve.saturating_mul(2);
    let mut builder = RunBuilder::default();
    loop {
        let mut moved = std::mem::take(&mut builder);
        let step = node.background_query(move |store| (moved.step(store, free_min), moved));
        let mut pause = RETRY_DELAY;
        if let Ok((stepped, returned)) = step.await {
            builder = returned;
            match stepped {
                Ok(true) => pause = STEP_PAUSE,
                Ok(false) => pause = IDLE_PAUSE,
                Err(error) => tracing::warn!(%error,
                    "cannot extend the key index, so queries by key may be slow: check the disk"),
            }
        }
        sleep(pause).await;
    }
}
