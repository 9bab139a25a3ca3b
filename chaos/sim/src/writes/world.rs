//! The nodes of a run of the write path, the injection of faults, and the step function.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use quorumlog_chaos::wire::{Record, decode_records};

use super::history::{History, Phase};
use super::objects::TOPIC;
use super::plan::{Ending, Fault, FaultKind, Plan};
use super::{hostile, pops, transactions, workload};
use crate::check::counts::Counters;
use crate::check::step::{Verdict, check_digests, step_processes, violated};
use crate::host::broker::NodeHandles;
use crate::host::scheduler::ProcessId;
use crate::host::simulation::Simulation;
use crate::host::tcp::{Direction, Machine};
use crate::member::{self, Member, NODES, address};
use crate::trace::Trace;

const STEP_MS: u64 = 5;
/// Time limit of the phases before and after the faults, in milliseconds. A run must end before a
/// queue lock expires, because the model has no clock.
const PHASE_MAX_MS: u64 = 20_000;
const SEGMENT_BYTES: u64 = 128 << 10;
/// Deduplication by content would hide a send that is stored twice.
const KEYS: &str = "brokerDeduplication=false\nuseServerSideResetOffset=false\n";

/// The end of a fault.
enum Repair {
    /// Resets the connection from the first machine to the second.
    Reset(Machine, Machine),
    Restore(Machine, Machine),
    RestoreOneWay(Machine, Machine),
    RestoreBandwidth(Machine, Machine),
    Resume(ProcessId),
}

pub(super) struct World {
    plan: Plan,
    simulation: Simulation,
    nodes: Vec<Member>,
    /// The ends of the active faults, each with its time.
    repairs: Vec<(u64, Repair)>,
    /// The highest term that has had a leader, and that leader.
    leader: (u64, Machine),
    history: Rc<RefCell<History>>,
    trace: Arc<Trace>,
    now_ms: u64,
}

impl World {
    pub fn new(plan: Plan, trace: Arc<Trace>) -> World {
        let mut simulation = Simulation::new(plan.seed, plan.latency_max_ms);
        let history = Rc::new(RefCell::new(History::new(trace.clone())));
        let interface = (simulation.network).attach(NODES, address(NODES).ip(), false);
        (simulation.scheduler).spawn(workload::run(plan.clone(), interface, history.clone()));
        let member = |machine| Member::new(plan.seed, machine, plan.disk_latency_max_ms);
        World {
            nodes: (0..NODES).map(member).collect(),
            plan,
            simulation,
            repairs: Vec::new(),
            leader: (0, 0),
            history,
            trace,
            now_ms: 0,
        }
    }

    /// Runs all phases, and checks the history.
    pub fn run(&mut self) -> Verdict {
        self.run_until(Phase::Faults)?;
        self.simulation.network.set_buffers(self.plan.buffers);
        let begun_ms = self.now_ms;
        for fault in self.plan.faults.clone() {
            self.step_to(begun_ms + fault.at_ms)?;
            self.inject(fault);
        }
        self.step_to(begun_ms + self.plan.fault_phase_ms)?;
        self.trace.note("heal");
        self.repairs.iter_mut().for_each(|(at_ms, _)| *at_ms = 0);
        self.nodes.iter_mut().for_each(|node| node.start_ms = 0);
        self.history.borrow_mut().phase = Phase::Drain;
        self.run_until(Phase::Done)?;
        self.check()
    }

    fn check(&self) -> Verdict {
        let history = self.history.borrow();
        let node = self.most_advanced().expect("a node has just responded");
        history.check(&records(node, TOPIC))?;
        pops::check(&history.pops, node)?;
        transactions::check(&history.transactions, &records(node, transactions::TOPIC))?;
        history.pull_order.clone()?;
        if self.plan.faults.is_empty() {
            hostile::check(&history.counts, node)?;
            history.isolation.clone()?;
        }
        Ok(())
    }

    pub fn into_counts(self) -> Counters {
        self.trace.note_traffic(&self.simulation.network);
        let mut counts = std::mem::take(&mut self.history.borrow_mut().counts);
        counts.set("blocked_writes", self.simulation.network.blocked_writes());
        counts.set("short_writes", self.simulation.network.short_writes());
        counts.set("simulated_ms", self.now_ms);
        counts
    }

    fn step_to(&mut self, until_ms: u64) -> Verdict {
        while self.now_ms < until_ms {
            self.step()?;
        }
        Ok(())
    }

    fn run_until(&mut self, phase: Phase) -> Verdict {
        let deadline_ms = self.now_ms + PHASE_MAX_MS;
        while self.history.borrow().phase < phase {
            if self.now_ms > deadline_ms {
                let evidence = format!("the clients have not reached the phase {phase:?}");
                return violated("I-20 the group serves requests without faults", evidence);
            }
            self.step()?;
        }
        Ok(())
    }

    /// Ends and starts what is due, runs every process for one step, and observes the outcome.
    fn step(&mut self) -> Verdict {
        let (now_ms, simulation) = (self.now_ms, &mut self.simulation);
        for (_, repair) in self.repairs.extract_if(.., |(at_ms, _)| *at_ms <= now_ms) {
            match repair {
                Repair::Reset(caller, callee) => simulation.network.reset_calls(caller, callee),
                Repair::Restore(a, b) => simulation.network.restore(a, b),
                Repair::RestoreOneWay(from, to) => simulation.network.restore_one_way(from, to),
                Repair::RestoreBandwidth(from, to) => {
                    simulation.network.set_bandwidth(from, to, None)
                }
                Repair::Resume(process) => simulation.scheduler.set_paused(process, false),
            }
        }
        for (machine, node) in self.nodes.iter_mut().enumerate() {
            node.reap_if_ended(simulation, &self.trace)?;
            if node.is_due(now_ms) {
                let keys = format!("{KEYS}slaveReadEnable={}\n", self.plan.follower_reads);
                let config = member::config(machine, SEGMENT_BYTES, &keys);
                node.start(simulation, &self.trace, config, Arc::default());
            }
        }
        self.now_ms += STEP_MS;
        self.history.borrow_mut().now_ms = self.now_ms;
        step_processes(simulation, STEP_MS)?;
        if self.now_ms % 500 < STEP_MS {
            check_digests(self.nodes.iter().filter_map(Member::running))?;
        }
        self.observe();
        Ok(())
    }

    fn most_advanced(&self) -> Option<&NodeHandles> {
        let running = self.nodes.iter().filter_map(Member::running);
        running.max_by_key(|node| node.store.applied_index())
    }

    fn observe(&mut self) {
        let history = &mut *self.history.borrow_mut();
        if let Some(node) = self.most_advanced() {
            history.observe(&node.store);
        }
        for (machine, node) in self.nodes.iter().enumerate() {
            let term = node.running().and_then(NodeHandles::leader_term);
            if let Some(term) = term.filter(|term| *term > self.leader.0) {
                (self.trace).note(format_args!("n{machine} leads in term {term}"));
                if self.leader.0 > 0 {
                    history.counts.add("leader_changes");
                }
                self.leader = (term, machine);
            }
        }
    }

    fn inject(&mut self, fault: Fault) {
        let (leader, end_ms) = (self.leader.1, self.now_ms + fault.for_ms);
        let (node, network) = ((leader + fault.node) % NODES, &self.simulation.network);
        (self.trace).note(format_args!("begin {fault:?} at n{node}"));
        let counter = match fault.kind {
            FaultKind::LoseResponses => {
                network.delay_calls(node, leader, Direction::Responses, u64::MAX);
                self.repairs.push((end_ms, Repair::Reset(node, leader)));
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
                self.repairs
                    .push((end_ms, Repair::RestoreBandwidth(node, leader)));
                "thin_links"
            }
            FaultKind::CutInbound => {
                for other in (0..NODES).filter(|other| *other != node) {
                    network.cut_one_way(other, node);
                    self.repairs
                        .push((end_ms, Repair::RestoreOneWay(other, node)));
                }
                "inbound_cuts"
            }
            FaultKind::Isolate => {
                for other in (0..NODES).filter(|other| *other != node) {
                    network.cut(node, other);
                    self.repairs.push((end_ms, Repair::Restore(node, other)));
                }
                "partitions"
            }
            FaultKind::Pause => {
                if let Some(process) = &self.nodes[node].process {
                    self.simulation.scheduler.set_paused(process.id, true);
                    self.repairs.push((end_ms, Repair::Resume(process.id)));
                }
                "pauses"
            }
            FaultKind::Down(ending) => {
                self.nodes[node].take_down(ending, end_ms);
                ending.counter()
            }
            FaultKind::CrashAll => {
                (self.nodes.iter_mut()).for_each(|node| node.take_down(Ending::Crash, end_ms));
                "majority_restarts"
            }
        };
        self.history.borrow_mut().counts.add(counter);
    }
}

/// Returns all messages of the first queue of a topic.
fn records(node: &NodeHandles, topic: &str) -> Vec<Record> {
    let ((mut from, end), mut records) = (node.queue_bounds(topic, 0), Vec::new());
    while from < end {
        let (bytes, next) = node.read(topic, 0, from).expect("the disks do not fail");
        records.extend(decode_records(bytes).expect("valid records"));
        from = next;
    }
    records
}
