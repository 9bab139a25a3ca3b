//! The nodes of a run of the write path, the injection of faults, and the step function.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use super::history::History;
use super::objects::TOPIC;
use super::plan::{Ending, Fault, FaultKind, Plan};
use super::{hostile, pops, transactions, workload};
use crate::check::step::check_digests;
use crate::check::verdict::Verdict;
use crate::driver::{Driver, Outcome, Phase};
use crate::host::broker::NodeHandles;
use crate::host::tcp::Direction;
use crate::member::{self, NODES, Voters};
use crate::trace::Trace;

const STEP_MS: u64 = 5;
/// Time limit of the phases before and after the faults, in milliseconds. A run must end before a
/// queue lock expires, because the model has no clock.
const PHASE_MAX_MS: u64 = 20_000;
const SEGMENT_BYTES: u64 = 128 << 10;
/// Deduplication by content would hide a send that is stored twice.
const KEYS: &str = "brokerDeduplication=false\nuseServerSideResetOffset=false\n";

struct World {
    plan: Plan,
    voters: Voters,
    history: Rc<RefCell<History>>,
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let history = Rc::new(RefCell::new(History::new(trace.clone())));
    let (network_ms, disk_ms) = (plan.latency_max_ms, plan.disk_latency_max_ms);
    let mut voters = Voters::new(plan.seed, NODES, network_ms, disk_ms, trace);
    let clients = workload::run(plan.clone(), voters.clients.clone(), history.clone());
    voters.simulation.scheduler.spawn(clients);
    let mut world = World {
        plan,
        voters,
        history,
    };
    let verdict = world.run();
    let mut counts = world.history.borrow().counts.clone();
    let network = &world.voters.simulation.network;
    counts.set("blocked_writes", network.blocked_writes());
    counts.set("short_writes", network.short_writes());
    world.voters.finish(verdict, counts)
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.voters.now_ms
    }

    fn step(&mut self) -> Verdict {
        self.voters.start_due(|node| {
            let keys = format!("{KEYS}slaveReadEnable={}\n", self.plan.follower_reads);
            member::config(node.machine, SEGMENT_BYTES, &keys)
        })?;
        self.history.borrow_mut().now_ms = self.voters.now_ms + STEP_MS;
        self.voters.advance(STEP_MS)?;
        if self.voters.now_ms % 500 < STEP_MS {
            check_digests(self.voters.running())?;
        }
        let history = &mut *self.history.borrow_mut();
        let scheduler = &self.voters.simulation.scheduler;
        for node in &self.voters.nodes {
            // A node measures its pauses only after it has started.
            let process = node.running().and(node.process.as_ref());
            let is_paused = process.is_some_and(|process| scheduler.is_paused(process.id));
            history.observe_pause(member::address(node.machine), is_paused);
        }
        if let Some(node) = self.most_advanced() {
            history.observe(&node.store);
        }
        self.voters
            .observe_leader(|| history.counts.add("leader_changes"));
        Ok(())
    }
}

impl World {
    /// Runs all phases, and checks the history.
    fn run(&mut self) -> Verdict {
        let phase = |world: &World| world.history.borrow().phase;
        self.reach(Phase::Faults, PHASE_MAX_MS, phase)?;
        self.voters
            .simulation
            .network
            .set_buffers(self.plan.buffers);
        let begun_ms = self.voters.now_ms;
        for fault in self.plan.faults.clone() {
            self.step_to(begun_ms + fault.at_ms)?;
            self.inject(fault);
        }
        self.step_to(begun_ms + self.plan.fault_phase_ms)?;
        self.voters.heal();
        self.history.borrow_mut().phase = Phase::Drain;
        self.reach(Phase::Done, PHASE_MAX_MS, phase)?;
        self.check()
    }

    fn check(&self) -> Verdict {
        let mut history = self.history.borrow_mut();
        let node = self.most_advanced().expect("a node has just responded");
        let records = |topic| node.read_all(topic, 0).expect("the disks do not fail");
        history.check(&records(TOPIC))?;
        pops::check(&history.pops, node)?;
        transactions::check(&history.transactions, &records(transactions::TOPIC))?;
        history.pull_order.clone()?;
        // The back pressure on hostile clients could delay the reading of other connections.
        if !self.plan.has_hostile_clients {
            history.check_pauses()?;
        }
        if self.plan.faults.is_empty() {
            hostile::check(&history.counts, node)?;
            history.isolation.clone()?;
        }
        Ok(())
    }

    fn most_advanced(&self) -> Option<&NodeHandles> {
        let running = self.voters.running();
        running.max_by_key(|node| node.store.applied_index())
    }

    fn inject(&mut self, fault: Fault) {
        let voters = &mut self.voters;
        let (leader, end_ms) = (voters.leader, voters.now_ms + fault.for_ms);
        let (node, network) = ((leader + fault.node) % NODES, &voters.simulation.network);
        voters
            .trace
            .note(format_args!("begin {fault:?} at n{node}"));
        let counter = match fault.kind {
            FaultKind::LoseResponses => {
                network.delay_calls(node, leader, Direction::Responses, u64::MAX);
                voters.repair_at(end_ms, move |sim| sim.network.reset_calls(node, leader));
                "lost_responses"
            }
            FaultKind::DelayRequests => {
                network.delay_calls(node, leader, Direction::Requests, end_ms);
                "delayed_packets"
            }
            FaultKind::Reset => {
                network.reset_calls(node, leader);
                "resets"
            }
            FaultKind::ThinLink(bytes_per_ms) => {
                network.set_bandwidth(node, leader, Some(bytes_per_ms));
                voters.repair_at(end_ms, move |sim| {
                    sim.network.set_bandwidth(node, leader, None)
                });
                "thin_links"
            }
            FaultKind::CutInbound => {
                for other in (0..NODES).filter(|other| *other != node) {
                    voters.simulation.network.cut_one_way(other, node);
                    voters.repair_at(end_ms, move |sim| sim.network.restore_one_way(other, node));
                }
                "inbound_cuts"
            }
            FaultKind::Isolate => {
                voters.isolate(node, end_ms);
                "partitions"
            }
            FaultKind::Pause => {
                if let Some(process) = &voters.nodes[node].process {
                    let id = process.id;
                    voters.simulation.scheduler.set_paused(id, true);
                    voters.repair_at(end_ms, move |sim| sim.scheduler.set_paused(id, false));
                }
                "pauses"
            }
            FaultKind::Down(ending) => {
                voters.nodes[node].take_down(ending, end_ms);
                ending.counter()
            }
            FaultKind::CrashAll => {
                for node in &mut voters.nodes {
                    node.take_down(Ending::Crash, end_ms);
                }
                "majority_restarts"
            }
        };
        self.history.borrow_mut().counts.add(counter);
    }
}
