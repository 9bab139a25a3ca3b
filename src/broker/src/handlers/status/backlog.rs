//! Compares the log that a witness lacks with the space on its disk.
//!
//! After the failure of a data node, the witness must store its whole backlog before a write can
//! commit. The backlog grows while the witness is down and cannot report its space. Every data node
//! therefore keeps the last report of each witness in memory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::{Reason, reasons};
use quorumlog_client::status::{Backlog, NodeReport, Replica};
use quorumlog_raft::NodeId;
use tokio::time::sleep;

use crate::routing::{PEER_QUERY_TIMEOUT, Routing};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const MIB: u64 = 1 << 20;

/// The end of a witness's log, and the bytes by which that log could still grow.
#[derive(Clone, Copy, Debug)]
pub(super) struct WitnessSpace {
    end_position: u64,
    available_bytes: u64,
}

/// The last known space of each witness.
pub(super) type WitnessSpaces = Arc<Mutex<BTreeMap<NodeId, WitnessSpace>>>;

/// Keeps `spaces` up to date until the Raft group stops.
pub(super) async fn poll(routing: Routing, spaces: WitnessSpaces) {
    let mut view = routing.group.view();
    while view
        .wait_for(|view| !view.witnesses.is_empty())
        .await
        .is_ok()
    {
        let witnesses = view.borrow().witnesses.clone();
        spaces.lock().retain(|node, _| witnesses.contains(node));
        for witness in witnesses {
            if let Some(space) = ask(&routing, witness).await {
                spaces.lock().insert(witness, space);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn ask(routing: &Routing, witness: NodeId) -> Option<WitnessSpace> {
    let report: NodeReport = routing.report_of(witness, PEER_QUERY_TIMEOUT).await?;
    Some(WitnessSpace {
        end_position: report.log.end_position,
        available_bytes: report.witness?.available_bytes,
    })
}

/// Returns the backlog of a witness. `log` holds the positions that the leader retains, and
/// `lag_bytes` is known if the witness has responded to this leader.
pub(super) fn of(log: Range<u64>, lag_bytes: Option<u64>, space: Option<WitnessSpace>) -> Backlog {
    let known_end = space.map_or(0, |space| space.end_position);
    let lag_bytes = lag_bytes.unwrap_or(log.end.saturating_sub(known_end));
    Backlog {
        // A witness skips the entries that retention has deleted.
        bytes: lag_bytes.min(log.end.saturating_sub(log.start)),
        available_bytes: space.map(|space| space.available_bytes),
    }
}

/// Returns a warning if `replica` is a witness whose backlog is not known to fit on its disk.
pub(super) fn warning(replica: &Replica) -> Option<Reason> {
    let backlog = replica
        .backlog
        .filter(|_| replica.shortfall_bytes() > Some(0))?;
    let room = match backlog.available_bytes {
        Some(bytes) => reasons::witness_room(bytes / MIB),
        None => reasons::witness_room_unknown(),
    };
    let mib = backlog.bytes.div_ceil(MIB);
    Some(reasons::witness_backlog(&replica.label, mib, room))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_reported_unless_it_is_known_to_fit() {
        // The leader retains the positions from 100 to 1000. The witness had room for 200 bytes.
        for (lag_bytes, known_end, in_sync, shortfall) in [
            (Some(200), Some(0), false, 0),
            (Some(201), Some(900), true, 1),
            (None, Some(700), false, 100),
            (None, Some(0), false, 700),
            (None, Some(1100), false, 0),
            (None, None, false, 900),
            (Some(5), None, true, 0),
        ] {
            let space = known_end.map(|end_position| WitnessSpace {
                end_position,
                available_bytes: 200,
            });
            let replica = Replica {
                in_sync,
                backlog: Some(of(100..1000, lag_bytes, space)),
                ..Replica::default()
            };
            assert_eq!(replica.shortfall_bytes(), Some(shortfall), "{replica:?}");
            assert_eq!(warning(&replica).is_some(), shortfall > 0, "{replica:?}");
        }
    }
}
