//! The nodes of a delivery run, the injection of faults, and the step function.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use quorumlog::config::Config;
use quorumlog::store::Store;
use quorumlog_raft::env::Files;

use super::clients;
use super::ledger::{Ledger, Phase, UNBOUNDED};
use super::observer::Observer;
use super::plan::{Ending, Fault, LEVELS_MS, Plan, Retention, Target};
use crate::check::counts::Counters;
use crate::check::step::{Verdict, check_digests, step_processes, violated};
use crate::host::broker::NodeHandles;
use crate::host::process::DIR;
use crate::host::simulation::Simulation;
use crate::host::tcp::Machine;
use crate::member::{self, Member, NODES, address};
use crate::trace::Trace;

/// Time limit of the phases before and after the faults, in milliseconds. It exceeds the sum of the
/// operator's own limits.
const PHASE_MAX_MS: u64 = 180_000;
/// Time in milliseconds after the final checks within which no message may remain pending.
const LEFTOVERS_MAX_MS: u64 = 20_000;
/// Maximum size in bytes of a checkpoint when all messages are consumed. The topics, groups and
/// offsets of a run take about two thirds of it.
const IDLE_CHECKPOINT_BYTES_MAX: usize = 3072;
/// Size in bytes of each delivery in the bounded list of requeued deliveries.
const REQUEUE_BYTES: usize = 14;

/// Returns the store of a running node, unless a power loss has made it unreadable.
fn store(node: &Member) -> Option<&Store> {
    let running = node.running()?;
    (!node.disk.is_off()).then_some(&running.store)
}

/// Returns the size in bytes of a node's newest checkpoint, or 0 if there is none.
fn checkpoint_bytes(node: &Member) -> usize {
    let dir = Path::new(DIR).join("checkpoint");
    let names = node.disk.list(&dir).unwrap_or_default().into_iter();
    let newest = names.filter(|name| name.ends_with(".ckpt")).max();
    (newest.and_then(|name| node.disk.bytes(&dir.join(name)))).map_or(0, |bytes| bytes.len())
}

pub(super) struct World {
    plan: Plan,
    simulation: Simulation,
    nodes: Vec<Member>,
    /// The cut links, each with the time at which it is restored.
    cuts: Vec<(u64, Machine, Machine)>,
    /// The highest term that has had a leader, and that leader.
    leader: (u64, Machine),
    observer: Observer,
    ledger: Rc<RefCell<Ledger>>,
    trace: Arc<Trace>,
    now_ms: u64,
}

fn config(plan: &Plan, node: Machine) -> Config {
    let levels = LEVELS_MS.map(|delay_ms| format!("{}s", delay_ms / 1000));
    // No transaction uses up its checks, because the producer answers them in the end.
    let keys = format!(
        "messageDelayLevel={}\nrecallMessageEnable=true\ntransactionTimeOut=2000\n\
         transactionCheckInterval=3000\ntransactionCheckMax=1000\n",
        levels.join(" "),
    );
    let mut config = member::config(node, plan.segment_bytes, &keys);
    // These sizes are below the minimums that the parser accepts.
    match plan.retention {
        Retention::Unlimited => {}
        Retention::Bytes(bytes) => config.retention.bytes = Some(bytes),
        Retention::Expired => config.retention.hours = 0,
    }
    // `deleteWhen` names every hour, so that the time zone of the real machine has no effect.
    config.retention.delete_hours = (0..24).collect();
    config
}

impl World {
    pub fn new(plan: Plan, trace: Arc<Trace>) -> World {
        let mut simulation = Simulation::new(plan.seed, plan.latency_max_ms);
        let member = |machine| Member::new(plan.seed, machine, plan.disk_latency_max_ms);
        let nodes = (0..NODES).map(member).collect();
        let ledger = Rc::new(RefCell::new(Ledger::new(plan.retention, trace.clone())));
        let interface = (simulation.network).attach(NODES, address(NODES).ip(), false);
        let brokers = std::array::from_fn(address);
        let clients = clients::run(plan.clone(), interface, brokers, ledger.clone());
        simulation.scheduler.spawn(clients);
        World {
            plan,
            simulation,
            nodes,
            cuts: Vec::new(),
            leader: (0, 0),
            observer: Observer::default(),
            ledger,
            trace,
            now_ms: 0,
        }
    }

    /// Runs all phases, or stops at the first violation.
    pub fn run(&mut self) -> Verdict {
        self.run_until(Phase::Faults)?;
        let begun_ms = self.now_ms;
        for (at_ms, fault) in self.plan.faults.clone() {
            self.step_to(begun_ms + at_ms)?;
            self.inject(fault);
        }
        self.step_to(begun_ms + self.plan.fault_phase_ms)?;
        self.heal();
        self.run_until(Phase::Done)?;
        self.check_idle_state()
    }

    pub fn into_counts(self) -> Counters {
        self.trace.note_traffic(&self.simulation.network);
        let mut counts = std::mem::take(&mut self.ledger.borrow_mut().counts);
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
        while self.ledger.borrow().phase < phase {
            if self.now_ms > deadline_ms {
                let evidence = format!("the operator has not reached the phase {phase:?}");
                return violated("I-20 the group serves requests without faults", evidence);
            }
            self.step()?;
        }
        Ok(())
    }

    /// Ends and starts what is due, runs every process for one step, and observes the outcome.
    fn step(&mut self) -> Verdict {
        let now_ms = self.now_ms;
        for (_, a, b) in self.cuts.extract_if(.., |cut| cut.0 <= now_ms) {
            self.simulation.network.restore(a, b);
        }
        for (machine, node) in self.nodes.iter_mut().enumerate() {
            node.reap_if_ended(&mut self.simulation, &self.trace)?;
            if node.is_due(now_ms) {
                let clock_offset = self.ledger.borrow().clocks.offsets[machine].clone();
                let config = config(&self.plan, machine);
                node.start(&mut self.simulation, &self.trace, config, clock_offset);
            }
        }
        self.now_ms += self.plan.step_ms;
        self.ledger.borrow_mut().now_ms = self.now_ms;
        step_processes(&mut self.simulation, self.plan.step_ms)?;
        if self.now_ms % 500 < self.plan.step_ms {
            check_digests(self.nodes.iter().filter_map(Member::running))?;
        }
        self.observe()
    }

    fn observe(&mut self) -> Verdict {
        let ledger = &mut *self.ledger.borrow_mut();
        let stores = self.nodes.iter().filter_map(store);
        if let Some(store) = stores.max_by_key(|store| store.applied_index()) {
            self.observer.observe(store, ledger);
        }
        for (machine, node) in self.nodes.iter().enumerate() {
            let term = node.running().and_then(NodeHandles::leader_term);
            if let Some(term) = term.filter(|term| *term > self.leader.0) {
                ledger.note(format_args!("n{machine} leads in term {term}"));
                if self.leader.0 > 0 {
                    ledger.counts.add("leader_changes");
                }
                self.leader = (term, machine);
                // A new leader observes the clocks for the full time before it steps.
                ledger.clocks.during_fault(self.now_ms);
            }
        }
        if !self.cuts.is_empty() || self.nodes.iter().any(|node| store(node).is_none()) {
            ledger.clocks.during_fault(self.now_ms);
        }
        ledger.violation.take().map_or(Ok(()), Err)
    }

    fn select(&self, target: Target) -> Vec<Machine> {
        let distances = match target {
            Target::Leader => 0..1,
            Target::Follower => 1..2,
            Target::LeaderAndFollower => 0..2,
            Target::Followers => 1..NODES,
            Target::All => 0..NODES,
        };
        Vec::from_iter(distances.map(|distance| (self.leader.1 + distance) % NODES))
    }

    fn inject(&mut self, fault: Fault) {
        self.trace.note(format_args!("begin {fault:?}"));
        match fault {
            Fault::Down(target, ending, for_ms) => self.take_down(target, ending, for_ms),
            Fault::Isolate(target, for_ms) => {
                self.count("partitions");
                for a in self.select(target) {
                    for b in (0..NODES).filter(|b| *b != a) {
                        self.simulation.network.cut(a, b);
                        self.cuts.push((self.now_ms + for_ms, a, b));
                    }
                }
            }
            Fault::SetClocks(target, offset_ms) => {
                let nodes = self.select(target);
                let change_ms =
                    (self.ledger.borrow_mut().clocks).set(&nodes, offset_ms, self.now_ms);
                self.count(match change_ms {
                    ..0 => "clock_steps_back",
                    0 => "clock_steps_of_a_minority",
                    1.. => "clock_steps_forward",
                });
            }
        }
    }

    fn take_down(&mut self, target: Target, ending: Ending, for_ms: u64) {
        let machines = self.select(target);
        self.count(ending.counter());
        if machines.len() > NODES / 2 {
            self.count("majority_restarts");
        }
        for machine in machines {
            self.nodes[machine].take_down(ending, self.now_ms + for_ms);
        }
    }

    /// Ends all faults, and sets the clocks so that the timers of the run become due.
    fn heal(&mut self) {
        self.trace.note("heal");
        self.cuts.iter_mut().for_each(|cut| cut.0 = 0);
        self.nodes.iter_mut().for_each(|node| node.start_ms = 0);
        let (ledger, all) = (&mut *self.ledger.borrow_mut(), self.select(Target::All));
        if ledger.clocks.has_stepped {
            (ledger.clocks).set(&all, ledger.clocks.highest_ms, self.now_ms);
        }
        ledger.phase = Phase::Drain;
    }

    /// Checks that consumed messages leave nothing behind in the leader's state. A message whose
    /// send had an unknown outcome may stay pending for a little longer.
    fn check_idle_state(&mut self) -> Verdict {
        let deadline_ms = self.now_ms + LEFTOVERS_MAX_MS;
        loop {
            let leader = &self.nodes[self.leader.1];
            let (pending, checkpoint) = (
                store(leader).map(Store::pending_bytes),
                checkpoint_bytes(leader),
            );
            (self.ledger.borrow_mut().counts).set("checkpoint_bytes", checkpoint as u64);

            let requeues = store(leader).map_or(0, Store::remembered_requeues);
            let bytes_max = IDLE_CHECKPOINT_BYTES_MAX
                + requeues * REQUEUE_BYTES
                + self.ledger.borrow().grpc.state_bytes();
            if pending == Some(0) && (1..=bytes_max).contains(&checkpoint) {
                return Ok(());
            }
            if self.now_ms > deadline_ms {
                let evidence = format!("{pending:?} bytes pending, {checkpoint} in the checkpoint");
                return violated(UNBOUNDED, evidence);
            }
            self.step()?;
        }
    }

    fn count(&self, name: &str) {
        self.ledger.borrow_mut().counts.add(name);
    }
}
