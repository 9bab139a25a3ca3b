//! The task that starts the campaigns of a voter, and switches openraft's election timer.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::observer::Observer;
use super::rules::Campaign;
use crate::storage::RaftNode;
use crate::types::Role;

/// Interval at which an objection is checked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// Follows the result of `Facts::next_campaign`. Never returns.
pub(crate) async fn run(raft: RaftNode, observer: Arc<Observer>) {
    let mut has_timer = false;
    loop {
        let facts = observer.facts();
        debug_assert!(
            facts.resync.is_none() || facts.view.role != Role::Leader,
            "a node that needs a resync has won an election"
        );
        let next = facts.next_campaign();
        let wants_timer = next.is_ok() && !facts.is_witness;
        if wants_timer != has_timer {
            raft.runtime_config().elect(wants_timer);
            has_timer = wants_timer;
        }
        let pause = match next {
            Ok(Campaign::After(Duration::ZERO)) => {
                observer.record_campaign();
                // A leader ignores the call. The watchdog handles a core that has stopped.
                let _ = raft.trigger().elect(true).await;
                RETRY_INTERVAL
            }
            Ok(Campaign::After(delay)) => delay,
            Ok(Campaign::OnTimeout) => facts.lease,
            Err(_) => RETRY_INTERVAL,
        };
        let _ = timeout(pause, observer.disconnects.notified()).await;
    }
}
