//! The tail of a witness: the end of the log, which some data node may still lack.
//!
//! # Steps
//!
//! 1. The witness's state machine ignores payloads. It records the applied mark at the end of each
//!    segment, so every recorded mark is committed.
//! 2. The witness asks its peers for the last committed entry that they have fsynced.
//! 3. It saves the newest mark that [`released`] allows as an empty snapshot, and purges the log.
//!
//! # Safety
//!
//! A deleted entry is durable on at least two data nodes. It is also durable on every data member
//! that may need the tail, so the tail connects to that member's log. The group's retention has no
//! influence on the tail. A data node that loses its disk later refills from another data node.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::group::config::RaftConfig;
use crate::log::Log;
use crate::peer::Links;
use crate::storage::RaftNode;
use crate::types::{AppliedMark, Checkpoint, Committed, DATA_VOTERS_MIN, NodeId, StateMachine};

/// Interval between two rounds of status requests while a sealed segment awaits its deletion.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The same interval while a data node is down.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The marks at the ends of the committed segments that are not released yet, oldest first.
pub(crate) type Boundaries = watch::Sender<Vec<AppliedMark>>;

/// The state machine of a witness.
pub(crate) struct TailMachine {
    /// The last applied entry. It starts at the log's snapshot.
    pub last: Option<AppliedMark>,
    pub boundaries: Boundaries,
}

impl StateMachine for TailMachine {
    fn restored(&self) -> Option<AppliedMark> {
        self.last.clone()
    }

    fn apply(&mut self, entry: &Committed) -> Bytes {
        self.advance(entry);
        Bytes::new()
    }

    fn advance(&mut self, entry: &Committed) {
        let previous = self.last.replace(entry.mark.clone());
        if let Some(mark) = previous.filter(|mark| mark.end == entry.segment) {
            self.boundaries.send_modify(|marks| marks.push(mark));
        }
    }
}

/// A configured peer that is not a witness.
#[derive(Clone, Copy, Debug)]
struct DataNode {
    /// Whether the node is a voter on either side of a joint membership, or is joining.
    is_member: bool,
    /// Index of the node's last committed and fsynced entry. `None` if it has not responded.
    stored: Option<u64>,
}

/// Returns the index up to which a witness may delete its log.
///
/// `is_voter` is false while the witness replays the log from before it became a voting witness.
/// Those entries did not commit with its help, and their members may be gone for good. It then
/// waits only for two copies, because the whole log need not fit on its disk.
fn released(nodes: &[DataNode], is_voter: bool) -> Option<u64> {
    let mut stored: Vec<Option<u64>> = nodes.iter().map(|node| node.stored).collect();
    stored.sort_unstable();
    let on_two = stored[stored.len().checked_sub(DATA_VOTERS_MIN)?];
    let awaited = nodes.iter().filter(|node| node.is_member && is_voter);
    awaited.map(|node| node.stored).fold(on_two, Ord::min)
}

/// Polls the peers, and returns the index up to which this witness may delete its log.
async fn ask(config: &RaftConfig, raft: &RaftNode, links: &Links) -> Option<u64> {
    let configured = links.configured();
    let peers = configured.keys().filter_map(|node| links.get(*node));
    let asked =
        peers.map(|link| async move { (link.target, link.peer_status(RESPONSE_TIMEOUT).await) });
    let statuses = join_all(asked).await;
    let metrics = raft.server_metrics().borrow_watched().clone();
    let members = metrics.membership_config.membership();
    let is_witness = |node: NodeId| members.get_node(&node).is_some_and(|peer| peer.is_witness);
    let nodes: Vec<DataNode> = statuses
        .into_iter()
        .filter(|(node, status)| !status.map_or(is_witness(*node), |status| status.is_witness))
        .map(|(node, status)| DataNode {
            is_member: members.get_node(&node).is_some(),
            stored: status.and_then(|status| status.stored),
        })
        .collect();
    let is_voter = is_witness(config.node) && members.voter_ids().any(|node| node == config.node);
    // openraft may postpone a leader's purge, and does not resume it on a follower.
    released(&nodes, is_voter).filter(|_| !metrics.state.is_leader())
}

/// Deletes the segments of a witness as soon as the data nodes have them. Never returns.
pub(crate) async fn release(
    config: RaftConfig,
    raft: RaftNode,
    log: Log,
    links: Links,
    boundaries: Boundaries,
) {
    let mut pending = boundaries.subscribe();
    while pending.wait_for(|marks| !marks.is_empty()).await.is_ok() {
        let upto = match sabotage::on(Sabotage::WitnessDeletesEarly) {
            true => Some(u64::MAX),
            false => ask(&config, &raft, &links).await,
        };
        boundaries.send_modify(|marks| {
            let count = marks.partition_point(|mark| Some(mark.id.index) <= upto);
            if let Some(mark) = marks.drain(..count).next_back() {
                let bytes = Bytes::new();
                log.reader().purge_before(Checkpoint { mark, bytes });
            }
        });
        sleep(upto.map_or(RETRY_INTERVAL, |_| POLL_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_released_when_two_data_nodes_and_all_data_members_have_it() {
        // A digit is a stored index, `-` a node that is down, and `x` marks a non-member.
        for (text, is_voter, expected) in [
            ("7 5", true, Some(5)),
            ("7 -", true, None),
            ("7 5 2", true, Some(2)),
            ("7 5 -", true, None),
            ("7 5 -x", true, Some(5)),
            ("7 5x", true, Some(5)),
            ("7", true, None),
            ("7 5x -", false, Some(5)),
            ("7 -", false, None),
        ] {
            let node = |word: &str| DataNode {
                is_member: !word.ends_with('x'),
                stored: word[..1].parse().ok(),
            };
            let nodes: Vec<DataNode> = text.split(' ').map(node).collect();
            assert_eq!(released(&nodes, is_voter), expected, "{text} {is_voter}");
        }
    }
}
