//! Replicas that differ: their description in the health verdict, and the offset epoch after a
//! fork.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use quorumlog_raft::{Branch, Fork, NodeName, Role};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::{sleep, timeout};

use super::Reporting;
use crate::handlers::context::Context;

/// Longest time for which one attempt to begin an epoch delays the writes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Describes both histories for each member that this node refuses, by that member's name.
pub(super) fn forks(node: &Context) -> BTreeMap<String, String> {
    let names = &node.routing.names;
    let forks = node.routing.group.forks().borrow().clone();
    let entry = |fork: &Fork| {
        let text = format!(
            "The logs differ from entry {} on: {} has {}, and {} has {}.",
            fork.index,
            names.of(fork.node),
            describe(&fork.theirs),
            names.of(node.id()),
            describe(&fork.ours)
        );
        (NodeName(fork.node).to_string(), text)
    };
    forks.values().map(entry).collect()
}

fn describe(branch: &Branch) -> String {
    let size = match branch.entries {
        Some(entries) => format!("{entries} entries, {} bytes", branch.bytes),
        None => "size unknown".to_owned(),
    };
    let Some(log) = branch.log else {
        return format!("a log without an id ({size})");
    };
    let created = Timestamp::from_millisecond(log.wall_ms).unwrap_or_default();
    format!(
        "the log {:016x} (created {}, {size})",
        log.id,
        created.strftime("%F %TZ")
    )
}

/// Returns the audit text of a fork's epoch. It is the same on every node of this history.
fn audit_text(fork: &Fork) -> String {
    format!(
        "new offset epoch: the history {:016x}/{:016x} differs from entry {} on, and may have \
         used the same queue offsets",
        fork.theirs.log.map_or(0, |log| log.id),
        fork.theirs.writer,
        fork.index
    )
}

/// Begins one offset epoch for each other history that this node meets, unless another leader has
/// done so. Consumers may remember offsets of that history, and would skip new messages.
pub(crate) async fn run(node: Arc<Reporting>) {
    let group = &node.routing.group;
    let mut forks = group.forks();
    let (mut met, mut due) = (BTreeSet::new(), Vec::new());
    while !sabotage::on(Sabotage::ForkWithoutEpoch) {
        let texts: Vec<String> = forks.borrow_and_update().values().map(audit_text).collect();
        due.extend(texts.into_iter().filter(|text| met.insert(text.clone())));
        // A ready leader has applied the epochs of its predecessors, so read the view first.
        let view = group.view().borrow().clone();
        let audited = node.store.setting_changes();
        due.retain(|text| !audited.iter().any(|line| line.ends_with(text)));
        let Some(text) = due.first() else {
            match forks.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        };
        if view.role == Role::Leader && view.ready {
            // Apply can reject a committed entry, so only the audit record ends the attempts.
            let result = timeout(ATTEMPT_TIMEOUT, group.begin_epoch(text)).await;
            tracing::debug!(?result, "{text}");
        }
        sleep(RETRY_DELAY).await;
    }
}
