//! Polls each node's runtime info and records it in the history, together with the resource usage
//! of its process. The checker verifies roles, terms, log positions and resource bounds from these
//! observations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::host::usage::Usage;
use crate::history::Recorder;
use crate::wire::Connection;
use crate::workload::Node;

/// Interval at which the observer polls each node's status.
pub const OBSERVE_EVERY: Duration = Duration::from_millis(50);
/// Timeout of the observer's status request. After a timeout, the observer reconnects.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// A node to observe.
#[derive(Clone, Debug)]
pub struct Observed {
    /// The node's name and address.
    pub node: Node,
    /// The id of the node's local process, or 0 if the node is remote or not running.
    pub pid: Arc<AtomicU32>,
}

/// Observes a remote node, without process statistics.
impl From<Node> for Observed {
    fn from(node: Node) -> Observed {
        let pid = Arc::default();
        Observed { node, pid }
    }
}

/// Observes `nodes` until the returned tasks are dropped.
pub fn observe_all(nodes: Vec<Observed>, recorder: &Arc<Recorder>) -> JoinSet<()> {
    let observe = |node| observe(node, Arc::clone(recorder));
    nodes.into_iter().map(observe).collect()
}

async fn observe(observed: Observed, recorder: Arc<Recorder>) {
    let node = &observed.node;
    let mut connection = None;
    let mut group = None;
    let mut looks = interval(OBSERVE_EVERY);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        looks.tick().await;
        let asked = ask(node, &mut connection).await;
        if let Some(mut table) = asked.filter(|table| is_of(&mut group, table)) {
            // The process may have exited since it responded.
            if let Ok(usage) = Usage::of(observed.pid.load(Ordering::Relaxed)) {
                let mut put =
                    |name: &str, value: u64| table.insert(name.to_owned(), value.to_string());
                put("procRssBytes", usage.resident);
                put("procThreads", usage.threads);
                put("procFds", usage.fds);
            }
            recorder.observe(&node.name, table);
        }
    }
}

/// Returns whether the response comes from the same group as the first response. A scenario may run
/// a node of another group at this address, whose state must not be attributed to this node.
fn is_of(group: &mut Option<String>, table: &BTreeMap<String, String>) -> bool {
    match table.get("raftGroup") {
        Some(reported) => group.get_or_insert_with(|| reported.clone()) == reported,
        None => true,
    }
}

/// Requests the runtime info once, and discards the connection on failure.
async fn ask(node: &Node, connection: &mut Option<Connection>) -> Option<BTreeMap<String, String>> {
    let open = match connection.take() {
        Some(open) => open,
        None => Connection::open(node.address, ANSWER_WITHIN).await.ok()?,
    };
    let table = open.runtime_info().await.ok()?;
    *connection = Some(open);
    Some(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_from_a_node_of_another_group_are_ignored() {
        let report = |group: &str| BTreeMap::from([("raftGroup".to_string(), group.to_string())]);
        let mut group = None;
        for (reported, counts) in [("g", true), ("g", true), ("foreign", false), ("g", true)] {
            assert_eq!(is_of(&mut group, &report(reported)), counts, "{reported}");
        }
        assert!(is_of(&mut group, &BTreeMap::new()));
    }
}
