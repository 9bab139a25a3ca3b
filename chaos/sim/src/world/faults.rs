//! Starts and ends the faults of a plan.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Event, Process, RESTART_AFTER_MS, World, lost_files};
use crate::host::{RESERVE, host_name, leader};
use crate::plan::{CLIENTS, Fault, FaultKind, Node};

impl World<'_> {
    pub(super) fn begin(&mut self, number: usize) {
        let Fault { for_ms, kind, .. } = self.plan.faults[number].clone();
        self.trace
            .note(format_args!("begin {number} for {for_ms} ms: {kind:?}"));
        let end_ms = self.now_ms + for_ms;
        match kind {
            FaultKind::Crash(nodes) => {
                for node in self.running_among(nodes) {
                    self.counts.crashes += 1;
                    self.kill_process(&self.host(node));
                    self.at(end_ms, Event::Restart(node));
                }
            }
            FaultKind::PowerLoss { nodes, operations } => {
                for node in self.running_among(nodes) {
                    self.host(node).disk.cut_after(operations);
                    let latest_ms = end_ms;
                    self.processes
                        .insert(node, Process::LosingPower { latest_ms });
                    self.at(end_ms + RESTART_AFTER_MS, Event::Restart(node));
                }
            }
            FaultKind::Stop(node) => {
                if self.up(node) {
                    self.counts.stops += 1;
                    self.processes.insert(node, Process::Stopping);
                    self.host(node).stop.notify_one();
                    self.at(end_ms + 1000, Event::Restart(node));
                }
            }
            FaultKind::Cut(_) | FaultKind::Hold(..) => {
                match kind {
                    FaultKind::Cut(_) => self.counts.partitions += 1,
                    _ => self.counts.holds += 1,
                }
                self.network.insert(number);
                self.apply_network();
            }
            FaultKind::IsolateLeader => self.isolate_leader(number),
            FaultKind::Latency(ms) => self.sim.set_max_message_latency(Duration::from_millis(ms)),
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
                let host = self.host(node);
                lost_files::inject(&host, file);
                // A node that is down has already been recorded with its files intact.
                if host.process().running.is_none() {
                    self.checker.on_process_exit(&host);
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
        self.stranded.insert(number, node);
        self.apply_network();
        self.reset(&self.plan.links_of(node, 1));
    }

    /// Reverts a network or disk fault. Restarts of nodes are scheduled separately.
    pub(super) fn end(&mut self, number: usize) {
        match self.plan.faults[number].kind.clone() {
            FaultKind::Cut(_) | FaultKind::Hold(..) => {
                self.trace.note(format_args!("end {number}"));
                self.network.remove(&number);
                self.apply_network();
                if let FaultKind::Cut(pairs) = &self.plan.faults[number].kind {
                    self.reset(pairs);
                }
            }
            FaultKind::IsolateLeader => {
                self.trace.note(format_args!("end {number}"));
                if let Some(node) = self.stranded.remove(&number) {
                    self.apply_network();
                    self.reset(&self.plan.links_of(node, 1));
                }
            }
            FaultKind::Latency(_) => self.sim.set_max_message_latency(self.plan.latency.1),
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

    /// Sets the state of every link according to the active network faults.
    fn apply_network(&mut self) {
        let mut cuts = BTreeSet::new();
        let mut holds = BTreeSet::new();
        for number in &self.network {
            match &self.plan.faults[*number].kind {
                FaultKind::Cut(pairs) => cuts.extend(pairs.iter().copied()),
                FaultKind::Hold(a, b) => {
                    holds.insert((*a.min(b), *a.max(b)));
                }
                _ => {}
            }
        }
        for node in self.stranded.values() {
            cuts.extend(self.plan.links_of(*node, 1));
        }
        self.cuts = cuts;
        let nodes = CLIENTS..=self.plan.nodes;
        for a in nodes.clone() {
            for b in nodes.clone().filter(|b| *b > a) {
                let (left, right) = (host_name(a), host_name(b));
                if holds.contains(&(a, b)) {
                    if self.held.insert((a, b)) {
                        self.sim.hold(left, right);
                    }
                    continue;
                }
                if self.held.remove(&(a, b)) {
                    self.sim.release(left.as_str(), right.as_str());
                }
                for (from, to, cut) in [
                    (&left, &right, self.cuts.contains(&(a, b))),
                    (&right, &left, self.cuts.contains(&(b, a))),
                ] {
                    if cut {
                        self.sim.partition_oneway(from.as_str(), to.as_str());
                    } else {
                        self.sim.repair_oneway(from.as_str(), to.as_str());
                    }
                }
            }
        }
    }

    /// Resets the peer connections on links that may have dropped messages.
    fn reset(&self, pairs: &[(Node, Node)]) {
        for (a, b) in pairs.iter().filter(|(a, b)| *a != CLIENTS && *b != CLIENTS) {
            let ip = |node: Node| self.host(node).ip();
            self.hosts[0].connections.reset(ip(*a), ip(*b));
        }
    }

    /// Ends all faults and starts all nodes.
    pub(super) fn heal(&mut self) {
        self.trace.note("heal");
        for number in 0..self.plan.faults.len() {
            self.end(number);
        }
        for host in self.hosts.clone() {
            if let Process::LosingPower { .. } = self.processes[&host.node] {
                self.cut_power(&host);
            }
            host.disk.forget_failure();
        }
        self.due.clear();
        for node in 1..=self.plan.nodes {
            self.restart(node);
        }
    }
}
