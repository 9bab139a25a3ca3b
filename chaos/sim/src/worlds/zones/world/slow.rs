//! The faults with which every node still responds, and the share of the sends that must pass.

use std::ops::Range;
use std::time::Duration;

use quorumlog_client::status::{GroupReport, State};

use super::super::clients::{Answer, Sent};
use super::super::plan::{Load, Slow};
use super::super::rules::{EQUALLY_SLOW, SHEDDING, SLOW_NODE, check_share, is_acknowledged};
use super::{DEADLINE_MS, DISK_MS, SERVES, World};
use crate::check::verdict::{Verdict, Violation, require};
use crate::driver::Driver;
use crate::host::simulation::Ending;
use crate::host::tcp::{Machine, Zones};
use crate::member::NODES;

/// The time after a fault from which the sends count, and the shortest time for which they count.
const SETTLED_MS: u64 = 10_000;
const COUNTED_MS: u64 = 6000;
/// The time without a leader after a resignation.
const ELECTION_MS: u64 = 1000;
/// A lossy link stalls for the first of these times in each period of the second. Only the small
/// packets of other connections pass meanwhile.
const STALLED_MS: (u64, u64) = (200, 700);
const STALLED_BYTES_PER_MS: usize = 8;
const SLOW_DISK: Duration = Duration::from_millis(400);

/// One direction of a link.
type Path = (Machine, Machine);

impl World {
    /// Plays a fault, checks the sends, and repairs the fault.
    pub(super) fn slow_down(&mut self, fault: Slow) -> Verdict {
        let (leader, [first, second]) = (self.voters.leader, self.followers());
        match fault {
            Slow::LeaderLinks { is_transferred } => {
                let paths = [(leader, first), (leader, second)];
                if is_transferred {
                    self.transfer_through(&paths)?;
                }
                let counted = self.hold(&paths, COUNTED_MS)?;
                self.check_others_pass(leader, counted)?;
                // The sends of the old leader's bystander may pass.
                let status = self.status(first)?;
                require(
                    !blames(&status, first) && !blames(&status, second),
                    SLOW_NODE,
                    status.health.summary,
                )?;
            }
            Slow::FollowerLink | Slow::FollowerDisk => {
                let has_slow_disk = fault == Slow::FollowerDisk;
                if has_slow_disk {
                    self.voters.nodes[second]
                        .disk
                        .set_pace(SLOW_DISK, SLOW_DISK);
                }
                let paths = [(leader, second)];
                let counted = self.hold(&paths[usize::from(has_slow_disk)..], COUNTED_MS)?;
                self.check_others_pass(second, counted)?;
                let status = self.status(leader)?;
                let is_named = blames(&status, second) && !blames(&status, first);
                require(
                    is_named && !blames(&status, leader),
                    SLOW_NODE,
                    status.health.summary,
                )?;
            }
            Slow::LastLink => {
                self.voters.nodes[second].take_down(Ending::Crash, u64::MAX);
                // The link needs this time for the entries that were appended before the first expiry.
                self.impair(&[(leader, first)], SETTLED_MS)?;
                let counted = self.hold(&[(leader, first)], 2 * COUNTED_MS)?;
                self.check_capacity_passes(counted, 0, 30)?;
                let status = self.status(leader)?;
                require(
                    status.health.state != State::Healthy,
                    SLOW_NODE,
                    status.health.summary,
                )?;
            }
            Slow::AllLinks | Slow::AllDisks => self.slow_all_down(fault == Slow::AllDisks)?,
            Slow::Distance => self.move_apart()?,
        }
        self.repair();
        // The replicas and the write streams work off their backlogs.
        self.wait(5000)
    }

    /// Returns the rate of a bad link, which carries less than half of the load.
    fn narrow_bytes_per_ms(&self) -> usize {
        match self.plan.load {
            Load::Light => 150,
            _ => 900,
        }
    }

    /// Runs the group for `ms` while the `paths` are bad.
    fn impair(&mut self, paths: &[Path], ms: u64) -> Verdict {
        let network = self.voters.simulation.network.clone();
        let end_ms = self.now_ms() + ms;
        while self.now_ms() < end_ms {
            let stalls = self.plan.is_lossy && self.now_ms() % STALLED_MS.1 < STALLED_MS.0;
            for &(from, to) in paths {
                let rate = if stalls {
                    STALLED_BYTES_PER_MS
                } else {
                    self.narrow_bytes_per_ms()
                };
                network.set_bandwidth(from, to, Some(rate));
            }
            self.wait(10)?;
        }
        // The caller may run the group further, which must not prolong a stall.
        for &(from, to) in paths {
            network.set_bandwidth(from, to, Some(self.narrow_bytes_per_ms()));
        }
        Ok(())
    }

    /// Keeps a fault until the sends of `counted_ms` have ended, and returns that period.
    fn hold(&mut self, paths: &[Path], counted_ms: u64) -> Result<Range<u64>, Violation> {
        let from_ms = self.now_ms() + SETTLED_MS;
        self.impair(paths, SETTLED_MS + counted_ms + DEADLINE_MS)?;
        Ok(from_ms..from_ms + counted_ms)
    }

    fn repair(&mut self) {
        let network = &self.voters.simulation.network;
        all_paths().for_each(|(from, to)| network.set_bandwidth(from, to, None));
        for node in &self.voters.nodes {
            node.disk
                .set_pace(Duration::ZERO, Duration::from_millis(DISK_MS));
        }
        self.voters.heal();
    }

    /// Asks for a transfer before the leader gives way by itself.
    fn transfer_through(&mut self, paths: &[Path]) -> Verdict {
        let (leader, [successor, _]) = (self.voters.leader, self.followers());
        self.impair(paths, 1500)?;
        let is_elected = self.ask(self.clients.clone().elect(leader, successor))?;
        require(
            is_elected && self.voters.leader != leader,
            SLOW_NODE,
            "the transfer has failed",
        )
    }

    fn slow_all_down(&mut self, has_slow_disks: bool) -> Verdict {
        let counted_ms = self.plan.calm_ms.max(3 * COUNTED_MS);
        let (leader, term) = (self.voters.leader, self.term());
        if has_slow_disks {
            for node in &self.voters.nodes {
                node.disk.set_pace(SLOW_DISK / 2, SLOW_DISK);
            }
            let counted = self.hold(&[], counted_ms)?;
            self.check_others_pass(NODES, counted)?;
            self.check_no_downgrade(EQUALLY_SLOW)?;
            return require(
                self.term() == term,
                EQUALLY_SLOW,
                "the leader has given way",
            );
        }
        // A preferred leader must not take the leadership back after it has given way.
        let is_set = self.ask(self.clients.clone().prefer(leader))?;
        require(is_set, SERVES, "the preferred leader was not set")?;
        let before = self.counts.get("leader_changes");
        let paths: Vec<_> = all_paths().collect();
        self.impair(&paths, SETTLED_MS)?;
        let (from_ms, settled) = (self.now_ms(), self.counts.get("leader_changes"));
        self.impair(&paths, counted_ms + DEADLINE_MS)?;
        let changes = self.counts.get("leader_changes") - before;
        // A stall can outlast the election timeout. That leader has not given way, so it may return.
        require(
            changes < NODES as u64 + u64::from(self.plan.is_lossy),
            EQUALLY_SLOW,
            format!("{changes} elections"),
        )?;
        let late_changes = self.counts.get("leader_changes") - settled;
        let percent = if self.plan.is_lossy { 50 } else { 60 };
        self.check_capacity_passes(from_ms..from_ms + counted_ms, late_changes, percent)
    }

    fn move_apart(&mut self) -> Verdict {
        let delay_ms = 10 * self.plan.zones.delay_ms;
        let zones = Zones {
            delay_ms,
            ..self.plan.zones
        };
        self.voters.simulation.network.set_zones(Some(zones));
        self.stay_calm(SETTLED_MS)?;
        let leader = self.voters.nodes[self.voters.leader].running();
        let measured = leader
            .expect("all nodes run")
            .group
            .connectivity()
            .majority_round_trip();
        let has_risen = measured >= Duration::from_millis(2 * delay_ms);
        require(
            has_risen,
            SLOW_NODE,
            format!("the round trip is {measured:?}"),
        )
    }

    fn status(&mut self, node: Machine) -> Result<GroupReport, Violation> {
        let status = self.ask(self.clients.clone().status(node))?;
        require(status.is_some(), SERVES, format!("n{node} has no status"))?;
        Ok(status.expect("checked above"))
    }

    pub(super) fn check_no_downgrade(&mut self, invariant: &str) -> Verdict {
        let status = self.status(self.voters.leader)?;
        let mut changes = status.reports().flat_map(|report| &report.in_sync_changes);
        let downgrade = changes.find(|change| change.contains("(slow)"));
        require(downgrade.is_none(), invariant, format!("{downgrade:?}"))
    }

    fn check_others_pass(&self, faulty: Machine, counted: Range<u64>) -> Verdict {
        let sent = self.clients.sent.borrow();
        let counts = |sent: &&Sent| sent.node != faulty && counted.contains(&sent.begun_ms);
        check_share(SLOW_NODE, sent.iter().filter(counts), 95, is_acknowledged)
    }

    /// Checks that `percent` of a bad link's rate passes, and half of that in every six seconds.
    /// No send can pass during the `elections`, so their time does not count for the whole period.
    fn check_capacity_passes(
        &self,
        counted: Range<u64>,
        elections: u64,
        percent: usize,
    ) -> Verdict {
        let sent = self.clients.sent.borrow();
        let (stalled_ms, period_ms) = STALLED_MS;
        let open_ms = period_ms - if self.plan.is_lossy { stalled_ms } else { 0 };
        let capacity = self.narrow_bytes_per_ms() * open_ms as usize / period_ms as usize;
        let check = |period: Range<u64>, idle_ms: u64, percent: usize| {
            let passed = sent
                .iter()
                .filter(|sent| is_acknowledged(sent) && period.contains(&sent.begun_ms));
            let bytes: usize = passed.map(|sent| sent.bytes).sum();
            let rate = bytes / (period.end - period.start - idle_ms) as usize;
            let evidence = format!("{rate} of {capacity} kB/s have passed in {period:?} ms");
            require(100 * rate >= percent * capacity, SHEDDING, evidence)
        };
        check(counted.clone(), elections * ELECTION_MS, percent)?;
        for from_ms in (counted.start..=counted.end - COUNTED_MS).step_by(1000) {
            check(from_ms..from_ms + COUNTED_MS, 0, percent / 2)?;
        }
        let sends = sent.iter().filter(|sent| counted.contains(&sent.begun_ms));
        check_share(SHEDDING, sends, 90, |sent| {
            !matches!(sent.answer, Answer::Unknown)
        })
    }
}

fn all_paths() -> impl Iterator<Item = Path> {
    let pairs = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}

/// Returns whether a finding of `status` names `node`. The first clause only names the leader.
fn blames(status: &GroupReport, node: Machine) -> bool {
    let mut findings = status.health.reasons.iter().skip(1);
    findings.any(|finding| finding.text.contains(&format!("n{node}")))
}
