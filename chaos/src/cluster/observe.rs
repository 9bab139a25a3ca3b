//! Asks every node for its own view of itself, again and again, and writes the answers into the history, together
//! with what its process uses: roles, terms, log positions and bounds over time are checked from these lines.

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

/// Between two looks at a node.
pub const OBSERVE_EVERY: Duration = Duration::from_millis(50);
/// A node that does not answer for this long is asked over a new connection.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// A node whose process runs on this machine.
#[derive(Clone, Debug)]
pub struct Observed {
    pub node: Node,
    /// 0 while it does not run.
    pub pid: Arc<AtomicU32>,
}

/// One that runs elsewhere.
impl From<Node> for Observed {
    fn from(node: Node) -> Observed {
        let pid = Arc::default();
        Observed { node, pid }
    }
}

/// Observes `nodes` until the tasks are dropped.
pub(crate) fn observe_all(nodes: Vec<Observed>, recorder: &Arc<Recorder>) -> JoinSet<()> {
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
            // One that has ended since uses nothing.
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

/// Whether who answers is in the group that answered there first. A scenario may put a node of another group in
/// a node's place: what that one says is nothing that the node said.
fn is_of(group: &mut Option<String>, table: &BTreeMap<String, String>) -> bool {
    match table.get("raftGroup") {
        Some(said) => group.get_or_insert_with(|| said.clone()) == said,
        None => true,
    }
}

/// One answer; without one the connection is given up.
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
    fn what_a_node_of_another_group_says_in_a_nodes_place_is_not_the_nodes() {
        let says = |group: &str| BTreeMap::from([("raftGroup".to_string(), group.to_string())]);
        let mut group = None;
        for (said, counts) in [("g", true), ("g", true), ("foreign", false), ("g", true)] {
            assert_eq!(is_of(&mut group, &says(said)), counts, "{said}");
        }
        assert!(is_of(&mut group, &BTreeMap::new()));
    }
}
