//! The state's time between entries, as this node estimates it.
//!
//! Only entries move the state's clock; each bears the time that its leader had here. No wall clock is trusted while somebody
//! in the group knows better.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use quorumlog_raft::env;
use quorumlog_raft::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;

use crate::store::Store;

/// Estimates the state's time.
pub struct Clock {
    system: Arc<dyn env::Clock>,
    store: Store,
    /// What the state's time is ahead of the machine's `boot_ms`.
    ahead_ms: AtomicI64,
    known: SetOnce<()>,
}

/// What a node answers when another one asks for the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerTime {
    /// The state's time, where the node knows it.
    state_ms: Option<i64>,
    wall_ms: i64,
}

/// How a node that has started comes to the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beginning {
    /// Another node knows it.
    Told(i64),
    /// Nobody does, since a majority has restarted: their wall clocks must do.
    Anew(i64),
    AskAgain,
}

impl Clock {
    pub fn new(system: Arc<dyn env::Clock>, store: Store) -> Clock {
        Clock {
            system,
            store,
            ahead_ms: AtomicI64::new(i64::MIN / 2),
            known: SetOnce::new(),
        }
    }

    /// Milliseconds since the epoch: never before the last entry that was applied here.
    pub fn now_ms(&self) -> i64 {
        if sabotage::on(Sabotage::ClockFollows) {
            return self.system.wall_ms(); // I-14: another leader's may be anywhere.
        }
        let boot_ms = self.system.boot_ms();
        let told = self.store.now_ms() - boot_ms;
        boot_ms + self.ahead_ms.fetch_max(told, Ordering::Relaxed).max(told)
    }

    /// Whether entries may bear this node's estimate.
    pub fn is_known(&self) -> bool {
        self.known.initialized()
    }

    /// Waits until entries may bear this node's estimate.
    pub async fn becomes_known(&self) {
        self.known.wait().await;
    }

    pub fn peer_time(&self) -> PeerTime {
        PeerTime {
            state_ms: self.is_known().then(|| self.now_ms()),
            wall_ms: self.system.wall_ms(),
        }
    }

    pub(super) fn set(&self, now_ms: i64) {
        let ahead_ms = now_ms - self.system.boot_ms();
        self.ahead_ms.fetch_max(ahead_ms, Ordering::Relaxed);
    }

    /// Entries may bear this node's estimate from now on.
    pub(super) fn set_known(&self) {
        self.known.set(()).expect("a node learns the time once");
    }

    /// How to begin after these answers of other nodes.
    pub(super) fn begin(&self, leads: bool, voters: usize, others: &[PeerTime]) -> Beginning {
        begin(leads, voters, self.system.wall_ms(), others)
    }

    /// Brings the state's time 1 ms nearer to the wall clock; by how much it was behind.
    pub(super) fn adjust(&self) -> i64 {
        let wrong_ms = self.system.wall_ms() - self.now_ms();
        self.ahead_ms
            .fetch_add(wrong_ms.signum(), Ordering::Relaxed);
        wrong_ms
    }
}

/// `others`: the answers so far. `leads`: only a leader begins anew, so that there is one beginning.
fn begin(leads: bool, voters: usize, wall_ms: i64, others: &[PeerTime]) -> Beginning {
    if let Some(told) = others.iter().filter_map(|other| other.state_ms).max() {
        return Beginning::Told(told);
    }
    let mut walls: Vec<i64> = others.iter().map(|other| other.wall_ms).collect();
    walls.push(wall_ms);
    if !leads || walls.len() <= voters / 2 {
        return Beginning::AskAgain;
    }
    walls.sort_unstable();
    Beginning::Anew(walls[(walls.len() - 1) / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_begins_with_what_the_group_knows() {
        let told = |state_ms| PeerTime {
            state_ms: Some(state_ms),
            wall_ms: 9_000,
        };
        let restarted = |wall_ms| PeerTime {
            state_ms: None,
            wall_ms,
        };
        let table: [(_, _, &[PeerTime], _); 9] = [
            // leads, voters, answers; the node's own wall clock says 500
            (true, 1, &[], Beginning::Anew(500)),
            (true, 3, &[], Beginning::AskAgain),
            (true, 3, &[restarted(900)], Beginning::Anew(500)),
            (true, 3, &[restarted(100)], Beginning::Anew(100)),
            (
                true,
                3,
                &[restarted(900), restarted(700)],
                Beginning::Anew(700),
            ),
            (true, 3, &[told(50)], Beginning::Told(50)),
            (
                false,
                3,
                &[restarted(900), restarted(700)],
                Beginning::AskAgain,
            ),
            (false, 3, &[restarted(900), told(50)], Beginning::Told(50)),
            (false, 3, &[told(60), told(50)], Beginning::Told(60)),
        ];
        for (leads, voters, others, beginning) in table {
            assert_eq!(
                begin(leads, voters, 500, others),
                beginning,
                "{leads} {voters} {others:?}"
            );
        }
    }
}
