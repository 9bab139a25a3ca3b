//! Starts and ends the faults of a plan.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Event, RESTART_AFTER_MS, State, World, lost_files};
use crate::host::simulation::Ending;
use crate::host::tcp::Machine;
use crate::host::voter::{RESERVE, leader};
use crate::plan::{Fault, FaultKind, Node};

impl World {
    pub(super) fn begin(&mut self, number: usize) {
        let Fault { for_ms, kind, .. } = self.plan.faults[number].clone();
        self.trace
            .note(format_args!("begin {number} for {for_ms} ms: {kind:?}"));
        let end_ms = self.now_ms + for_ms;
        match kind {
            FaultKind::Crash(nodes) => {
                for node in self.running_among(nodes) {
                    self.counts.crashes += 1;
                    self.kill_process(node);
                    self.at(end_ms, Event::Restart(node));
                }
            }
            FaultKind::PowerLoss { nodes, operations } => {
                for node in self.running_among(nodes) {
                    self.host(node).disk.cut_after(operations);
                    let latest_ms = end_ms;
                    self.states.insert(node, State::LosingPower { latest_ms });
                    self.at(end_ms + RESTART_AFTER_MS, Event::Restart(node));
                }
            }
            FaultKind::Stop(node) => {
                if self.up(node)
                    && let Some(process) = &mut self.hosts[node as usize - 1].process
                {
                    process.begin_ending(Ending::Stop);
                    self.counts.stops += 1;
                    self.states.insert(node, State::Stopping);
                    self.at(end_ms + 1000, Event::Restart(node));
                }
            }
            FaultKind::Cut(links) => {
                self.counts.partitions += 1;
                self.cut(number, links);
            }
            FaultKind::Hold(a, b) => {
                self.counts.holds += 1;
                self.cut(number, vec![(a, b), (b, a)]);
            }
            FaultKind::IsolateLeader => self.isolate_leader(number),
            FaultKind::Latency(ms) => self.latency_max_ms = ms,
            FaultKind::ClockJump(node, ms) => {
                self.counts.clock_jumps += 1;
                self.host(node)
                    .clock_offset
                    .fetch_add(ms, Ordering::Relaxed);
            }
            FaultKind::NearlyFull(node) => {
                self.counts.disk_faults += 1;
                self.host(node).disk.set_free(Some(RESERVE / 2));
            }
            FaultKind::Full(node) => {
                self.counts.disk_faults += 1;
                self.host(node).disk.set_free(Some(0));
                self.host(node).disk.set_full(true);
            }
            FaultKind::NoRoom(node) => {
                self.counts.disk_faults += 1;
                self.host(node).disk.set_room(Some(0));
            }
            FaultKind::Lose(node, file) => {
                self.counts.disk_faults += 1;
                let host = &mut self.hosts[node as usize - 1];
                lost_files::inject(host, file);
                // A node that is down has already been recorded with its files intact.
                if host.running().is_none() {
                    self.checker.on_process_exit(host);
                }
            }
            FaultKind::Fail(node, op, skip) => {
                self.counts.disk_faults += 1;
                self.host(node).disk.fail_after(op, skip);
            }
            FaultKind::Slow(node, ms) => {
                self.counts.disk_faults += 1;
                let ms = Duration::from_millis(ms);
                self.host(node).disk.set_pace(ms, ms);
            }
        }
        self.at(end_ms, Event::End(number));
    }

    fn running_among(&self, nodes: Vec<Node>) -> Vec<Node> {
        let up = nodes.into_iter().filter(|node| self.up(*node));
        up.collect()
    }

    /// Isolates the current leader, if there is one, and gives it the slowest clock.
    fn isolate_leader(&mut self, number: usize) {
        let Some(node) = leader(&self.hosts) else {
            return;
        };
        self.counts.stranded += 1;
        self.clocks.slow_down(node);
        self.trace.note(format_args!(
            "leader n{node} is isolated, clock rates {:?}",
            self.clocks.rates()
        ));
        let links = self.plan.links_of(node, 1);
        self.reset(&links);
        self.cut(number, links);
    }

    /// Reverts a network or disk fault. Restarts of nodes are scheduled separately.
    pub(super) fn end(&mut self, number: usize) {
        match self.plan.faults[number].kind.clone() {
            FaultKind::Cut(_) | FaultKind::IsolateLeader => {
                let links = self.restore(number);
                self.reset(&links);
            }
            FaultKind::Hold(..) => drop(self.restore(number)),
            FaultKind::Latency(_) => self.latency_max_ms = self.plan.latency_max_ms,
            FaultKind::NearlyFull(node) | FaultKind::Full(node) => {
                self.host(node).disk.set_free(None);
                self.host(node).disk.set_full(false);
            }
            FaultKind::NoRoom(node) => self.host(node).disk.set_room(None),
            FaultKind::Slow(node, _) => {
                let (from, below) = self.plan.disk_latency;
                self.host(node).disk.set_pace(from, below);
            }
            _ => {}
        }
    }

    /// Blocks the `(from, to)` directions in `links` for the fault `number`.
    fn cut(&mut self, number: usize, links: Vec<(Node, Node)>) {
        for (from, to) in &links {
            self.simulation
                .network
                .cut_one_way(*from as Machine, *to as Machine);
        }
        self.cuts.insert(number, links);
        self.has_changed = true;
    }

    /// Restores and returns the directions that the fault `number` still blocks.
    fn restore(&mut self, number: usize) -> Vec<(Node, Node)> {
        let Some(links) = self.cuts.remove(&number) else {
            return Vec::new();
        };
        self.trace.note(format_args!("end {number}"));
        for (from, to) in &links {
            self.simulation
                .network
                .restore_one_way(*from as Machine, *to as Machine);
        }
        self.has_changed = true;
        links
    }

    /// Resets the connections on `links`, and discards their data in flight.
    fn reset(&self, links: &[(Node, Node)]) {
        for (a, b) in links {
            self.simulation.network.reset(*a as Machine, *b as Machine);
        }
    }

    /// Ends all faults and starts all nodes.
    pub(super) fn heal(&mut self) {
        self.trace.note("heal");
        for number in 0..self.plan.faults.len() {
            self.end(number);
        }
        for node in 1..=self.plan.nodes {
            if let State::LosingPower { .. } = self.states[&node] {
                self.cut_power(node);
            }
            self.host(node).disk.forget_failure();
        }
        self.due.clear();
        for node in 1..=self.plan.nodes {
            self.restart(node);
        }
    }
}
