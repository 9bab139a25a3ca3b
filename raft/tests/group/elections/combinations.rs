//! Enumerates the faults of three voters, and compares each outcome with the conditions in
//! docs/guides/failover.md#conditions-for-a-leader.
//!
//! The voters have *places*. The voter 0 is the old leader, the voter 1 has acknowledged its last
//! entry, and the voter 2 lacks that entry.

use std::fs;
use std::time::Duration;

use quorumlog_raft::{NodeId, RaftConfig, WriteKind};
use quorumlog_runtime::env::seeded_tokio;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use super::WITNESS;
use crate::support::{Cluster, eventually};

/// The time within which a group accepts writes if it meets the conditions.
const ELECTED_WITHIN: Duration = Duration::from_secs(6);
const LAST_ENTRY: [u8; 64] = [1; 64];
const PLACES: [usize; 3] = [0, 1, 2];
/// The links, from the dialing voter to the dialed voter.
const LINKS: [(usize, usize); 6] = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Running,
    Restarted,
    /// The voter restarts, and truncates the last entry as a torn write.
    LostTail,
    LostData,
    Down,
}

use Fate::*;

#[derive(Clone, Debug)]
struct Case {
    fates: [Fate; 3],
    witness: Option<usize>,
    missing: Vec<(usize, usize)>,
}

/// Returns all cases. The links of a voter that is down are not varied.
fn cases() -> Vec<Case> {
    let fate = |digit: usize| [Running, Restarted, LostTail, LostData, Down][digit % 5];
    let fates = (0..125).map(|number| [number, number / 5, number / 25].map(fate));
    let mut cases = Vec::new();
    // Three empty nodes are a new group.
    for fates in fates.filter(|fates| fates[2] != LostTail && *fates != [LostData; 3]) {
        for bits in 0..1 << LINKS.len() {
            let chosen = (0..LINKS.len()).filter(|link| bits >> link & 1 == 1);
            let missing: Vec<_> = chosen.map(|link| LINKS[link]).collect();
            if missing
                .iter()
                .all(|(from, to)| fates[*from] != Down && fates[*to] != Down)
            {
                cases.extend([None, Some(1), Some(2)].map(|witness| Case {
                    fates,
                    witness,
                    missing: missing.clone(),
                }));
            }
        }
    }
    cases
}

impl Case {
    fn dials(&self, from: usize, to: usize) -> bool {
        let are_up = self.fates[from] != Down && self.fates[to] != Down;
        from != to && are_up && !self.missing.contains(&(from, to))
    }

    /// Returns the number of entries of each voter. A voter with none has lost its data.
    fn logs(&self) -> [u8; 3] {
        PLACES.map(|place| match self.fates[place] {
            LostData => 0,
            LostTail => 1,
            _ if place == 2 => 1,
            _ => 2,
        })
    }

    /// Returns whether `voter` would vote for `candidate`, and would store its entries.
    fn supports(&self, voter: usize, candidate: usize, logs: [u8; 3]) -> bool {
        if !self.dials(candidate, voter) {
            return false;
        }
        let is_covered = |place: usize| (1..=logs[candidate]).contains(&logs[place]);
        let third = 3 - voter - candidate;
        match logs[voter] {
            0 => self.dials(voter, third) && is_covered(third),
            _ => is_covered(voter),
        }
    }

    fn data_node_can_win(&self, logs: [u8; 3]) -> bool {
        let mut data_nodes = PLACES
            .into_iter()
            .filter(|place| Some(*place) != self.witness);
        data_nodes.any(|node| PLACES.iter().any(|voter| self.supports(*voter, node, logs)))
    }

    /// Returns the logs after the witness has led, if it has a reason to and can win.
    fn logs_after_witness(&self) -> Option<[u8; 3]> {
        let witness = self.witness?;
        let logs = self.logs();
        // The tail does not reach back to an empty log.
        let follows = |place: usize| logs[place] > 0 && self.supports(place, witness, logs);
        let is_needed = PLACES
            .into_iter()
            .any(|place| follows(place) && logs[place] < logs[witness]);
        let has_new_term = |place| place == witness || follows(place);
        is_needed.then(|| PLACES.map(|place| if has_new_term(place) { 3 } else { logs[place] }))
    }

    fn must_elect(&self) -> bool {
        self.data_node_can_win(self.logs_after_witness().unwrap_or(self.logs()))
    }

    /// Returns whether a data node can win, at least if it campaigns before the witness.
    fn may_elect(&self) -> bool {
        self.must_elect() || self.data_node_can_win(self.logs())
    }

    async fn start_node(&self, cluster: &mut Cluster, node: NodeId) {
        let config = RaftConfig {
            is_witness: self.witness.is_some() && node == WITNESS,
            segment_bytes: 16 << 10,
            ..cluster.config(node)
        };
        cluster.start_node_with(node, config).await;
    }

    /// Returns a partitioned group that has just acknowledged its last entry, and the voters' ids.
    async fn prepare(&self) -> (Cluster, [NodeId; 3]) {
        let mut cluster = Cluster::new(3);
        for node in 1..=3 {
            self.start_node(&mut cluster, node).await;
        }
        let leader = cluster.leader().await;
        let view = cluster.group(leader).view();
        eventually("the roles", || {
            view.borrow().witnesses.is_empty() == self.witness.is_none()
        })
        .await;
        cluster.acknowledge(&[0]).await;
        sleep(Duration::from_millis(100)).await;
        let mut nodes = [leader, leader % 3 + 1, (leader + 1) % 3 + 1];
        if self.witness.is_some_and(|place| nodes[place] != WITNESS) {
            nodes.swap(1, 2);
        }
        cluster.cuts.isolate(nodes[2]);
        cluster.write(leader, &LAST_ENTRY).await.unwrap();
        cluster.cuts.isolate(leader);
        (cluster, nodes)
    }

    /// Applies the faults, and returns the time until a node accepts writes.
    async fn run(&self) -> Option<Duration> {
        let (mut cluster, nodes) = self.prepare().await;
        // Unlike a graceful stop, a crash does not advance the durable mark.
        let segments = nodes.map(|node| cluster.active_segment(node));
        let crashed = segments.each_ref().map(|path| fs::read(path).unwrap());
        for (place, mut bytes) in crashed.into_iter().enumerate() {
            if self.fates[place] != Running {
                cluster.stop_node(nodes[place]).await;
            }
            if self.fates[place] == LostTail {
                let at = bytes
                    .windows(LAST_ENTRY.len())
                    .position(|window| window == LAST_ENTRY);
                bytes[at.unwrap() + LAST_ENTRY.len() / 2] ^= 1;
                fs::write(&segments[place], bytes).unwrap();
            } else if self.fates[place] == LostData {
                fs::remove_dir_all(cluster.config(nodes[place]).dir).unwrap();
            }
        }
        sleep(cluster.timers.election_max).await;
        cluster.cuts.heal();
        for (from, to) in &self.missing {
            cluster.cuts.block_dialing(nodes[*from], nodes[*to]);
        }
        for (node, fate) in nodes.into_iter().zip(self.fates) {
            if fate != Running && fate != Down {
                self.start_node(&mut cluster, node).await;
            }
        }
        let begun = Instant::now();
        while begun.elapsed() < ELECTED_WITHIN {
            let mut running = cluster.nodes.values();
            if running.any(|node| node.group.gate(WriteKind::Messages).is_ok()) {
                return Some(begun.elapsed());
            }
            sleep(Duration::from_millis(50)).await;
        }
        None
    }
}

/// Runs each case on a runtime of its own, which ends all of its tasks.
fn check<'a>(cases: impl Iterator<Item = &'a Case>) {
    let mut failures = Vec::new();
    for case in cases {
        let mut builder = seeded_tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().start_paused(true).build().unwrap();
        let elected = runtime.block_on(case.run());
        println!("{elected:?} {case:?}");
        if ![case.must_elect(), case.may_elect()].contains(&elected.is_some()) {
            failures.push(format!("{case:?}: elected after {elected:?}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[ignore = "starts 100 groups"]
fn a_sample_of_combinations_elects_a_leader_or_is_a_documented_refusal() {
    let seed = std::env::var("TEST_SEED").map_or(1, |text| text.parse().unwrap());
    check(cases().sample(&mut StdRng::seed_from_u64(seed), 100));
}

#[test]
#[ignore = "takes minutes"]
fn every_combination_elects_a_leader_or_is_a_documented_refusal() {
    check(cases().iter());
}
