//! The driver of the background tasks that process due messages in batches.

use std::time::Duration;

use futures_util::future::BoxFuture;
use quorumlog_api::Failure;
use quorumlog_raft::WriteKind;
use quorumlog_runtime::tasks::Tasks;
use tokio::time::sleep;

use super::{Feature, Proposing};
use crate::routing::wait_for_change;

/// The delay after a step that has failed or could not run.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Processes one batch, and returns `true` if more may be due.
type StepFn<F, C> = for<'a> fn(&'a Proposing<F>, &'a mut C) -> BoxFuture<'a, Result<bool, Failure>>;

/// A repeated step of the feature `F`. `C` is a cache that successive steps share.
pub(crate) struct Schedule<F, C = ()> {
    /// The name of the task. It follows "cannot" in the log.
    pub work: &'static str,
    /// The writes that this node must accept. Otherwise no step runs, and the cache is cleared.
    pub needs: Option<WriteKind>,
    /// The delay after a step that has left nothing due.
    pub interval: Duration,
    pub step: StepFn<F, C>,
}

impl<F: Feature, C: Default + Send + 'static> Schedule<F, C> {
    /// Repeats the step until `tasks` stops.
    pub fn start(self, node: Proposing<F>, tasks: &Tasks) {
        tasks.spawn(self.work, async move {
            let (mut view, mut cache) = (node.routing.group.view(), C::default());
            loop {
                if self.needs.is_some_and(|kind| !node.routing.accepts(kind)) {
                    cache = C::default();
                    wait_for_change(&mut view, RETRY_DELAY).await;
                    continue;
                }
                match (self.step)(&node, &mut cache).await {
                    Ok(true) => tokio::task::yield_now().await,
                    Ok(false) => sleep(self.interval).await,
                    Err(why) => {
                        tracing::warn!(%why, "cannot {}, retrying", self.work);
                        sleep(RETRY_DELAY).await;
                    }
                }
            }
        });
    }
}
