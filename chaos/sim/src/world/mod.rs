//! Simulation driver. It steps the hosts, injects the planned faults, and checks the safety
//! invariants after every step. It then heals all faults and checks that the group recovers.

mod faults;
mod lost_files;
mod majority;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumlog_chaos::history::QUORUM_LOSS;
use turmoil::Sim;

use self::majority::Connectivity;
use crate::check::step::{StepChecker, Verdict, Violation, violated};
use crate::check::{disks, end_of_run};
use crate::clients::{self, Signals};
use crate::counts::Counts;
use crate::delayed;
use crate::host::clocks::Clocks;
use crate::host::{self, Host, host_name};
use crate::plan::{CLIENTS, Node, Plan};
use crate::trace::Trace;

/// Simulated time per step.
pub(crate) const TICK: Duration = Duration::from_millis(1);
/// Delay in milliseconds before a node that exited without being killed is restarted.
const RESTART_AFTER_MS: u64 = 300;
/// A healed group must acknowledge this many sends within `SERVES_WITHIN_MS` milliseconds.
const ACKS_AFTER_HEALING: u64 = 20;
const SERVES_WITHIN_MS: u64 = 6000;
/// Time limit in milliseconds for the clients' last requests to complete.
const CLIENTS_STOP_WITHIN_MS: u64 = 6000;
/// Time limit in milliseconds for all nodes to apply the whole log after the clients have stopped.
const CONVERGES_WITHIN_MS: u64 = 5000;

/// Result of a run.
#[derive(Clone, Debug)]
pub struct Outcome<C = Counts> {
    /// The first violated invariant, or `None` if the run passed.
    pub violation: Option<Violation>,
    /// Coverage counters of the run.
    pub counts: C,
}

/// A scheduled event. Faults are identified by their index in the plan.
#[derive(Clone, Debug)]
enum Event {
    Begin(usize),
    End(usize),
    Restart(Node),
}

/// State of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Process {
    Up,
    /// The power fails when the disk has completed its remaining operations, or at `latest_ms`.
    LosingPower {
        latest_ms: u64,
    },
    Stopping,
    Down,
}

struct World<'a> {
    plan: Arc<Plan>,
    sim: Sim<'a>,
    hosts: Vec<Arc<Host>>,
    trace: Arc<Trace>,
    signals: Arc<Signals>,
    checker: StepChecker,
    processes: BTreeMap<Node, Process>,
    due: BTreeMap<(u64, u64), Event>,
    due_number: u64,
    /// Active network faults, by index in the plan.
    network: BTreeSet<usize>,
    held: BTreeSet<(Node, Node)>,
    /// `(from, to)` directions in which messages are dropped.
    cuts: BTreeSet<(Node, Node)>,
    connectivity: Connectivity,
    clocks: Clocks,
    /// Isolated leaders, by index of the fault in the plan.
    stranded: BTreeMap<usize, Node>,
    counts: Counts,
    now_ms: u64,
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let mut world = World::new(plan, trace);
    let verdict = world.run_phases();
    if let Err(violation) = &verdict {
        world.trace.note(format_args!("violation: {violation:?}"));
    }
    world.counts.simulated_ms = world.now_ms;
    world.counts.entries = world.checker.entries() as u64;
    world.counts.pulled = world.signals.pulled.load(Ordering::Relaxed);
    Outcome {
        violation: verdict.err(),
        counts: world.counts,
    }
}

impl World<'_> {
    fn new(plan: Plan, trace: Arc<Trace>) -> Self {
        quorumlog_raft::env::random::seed_this_thread(plan.seed ^ 0x0072_6166_7400);
        let mut sim = turmoil::Builder::new()
            .rng_seed(plan.seed)
            .tick_duration(TICK)
            .simulation_duration(Duration::from_secs(1 << 30))
            .min_message_latency(plan.latency.0)
            .max_message_latency(plan.latency.1)
            .tcp_capacity(1024)
            .build();
        let plan = Arc::new(plan);
        let hosts = host::add_nodes(&mut sim, &plan, &trace);
        let signals = Arc::new(Signals::default());
        let nodes: Vec<_> = hosts.iter().map(|host| host.address()).collect();
        sim.client("later", delayed::send(nodes.clone(), signals.clone()));
        let load = clients::run(plan.clone(), nodes, trace.clone(), signals.clone());
        sim.client(host_name(CLIENTS), load);
        let mut world = World {
            sim,
            hosts,
            trace,
            signals,
            checker: StepChecker::default(),
            processes: (1..=plan.nodes).map(|node| (node, Process::Up)).collect(),
            due: BTreeMap::new(),
            due_number: 0,
            network: BTreeSet::new(),
            held: BTreeSet::new(),
            cuts: BTreeSet::new(),
            connectivity: majority::fully_connected(plan.nodes),
            clocks: Clocks::new(&plan.clock_rates),
            stranded: BTreeMap::new(),
            counts: Counts::default(),
            now_ms: 0,
            plan: plan.clone(),
        };
        for (number, fault) in plan.faults.iter().enumerate() {
            world.at(fault.at_ms, Event::Begin(number));
        }
        world
    }

    fn at(&mut self, ms: u64, due: Event) {
        self.due_number += 1;
        self.due.insert((ms, self.due_number), due);
    }

    /// Runs the fault phase, heals all faults, and runs the liveness and end-of-run checks.
    fn run_phases(&mut self) -> Verdict {
        while self.now_ms < self.plan.fault_phase_ms {
            self.step()?;
        }
        self.heal();
        self.await_acks(
            "I-20 a healed group accepts writes",
            SERVES_WITHIN_MS,
            ACKS_AFTER_HEALING,
        )?;
        let least = self.plan.fault_phase_ms + crate::plan::HEALED_MS;
        while self.now_ms < least {
            self.step()?;
        }
        self.signals.stop.store(true, Ordering::Relaxed);
        let late = self.now_ms + CLIENTS_STOP_WITHIN_MS;
        while !self.signals.stopped.load(Ordering::Relaxed) {
            if self.now_ms > late {
                return violated("I-11 every request completes", "clients are still waiting");
            }
            self.step()?;
        }
        let late = self.now_ms + CONVERGES_WITHIN_MS;
        while let Err(why) = self.converged() {
            if self.now_ms > late {
                let states: Vec<String> = self.hosts.iter().map(|host| state_of(host)).collect();
                let evidence = format!("{why}; {states:?}");
                return violated("I-20 all nodes converge without new writes", evidence);
            }
            self.step()?;
        }
        if let Some(running) = &self.hosts[0].process().running {
            delayed::check(running, &self.signals, self.checker.has_stepped_back)?;
        }
        end_of_run::check(&self.plan, &self.hosts, &self.trace, &mut self.counts)
    }

    /// Steps until `fresh` more messages are acknowledged.
    fn await_acks(&mut self, what: &str, within_ms: u64, fresh: u64) -> Verdict {
        let acknowledged = |world: &Self| world.signals.acknowledged.load(Ordering::Relaxed);
        let (goal, late) = (acknowledged(self) + fresh, self.now_ms + within_ms);
        while acknowledged(self) < goal {
            if self.now_ms > late {
                let states: Vec<String> = self.hosts.iter().map(|host| state_of(host)).collect();
                let missing = goal - acknowledged(self);
                let evidence = format!("{missing} of {fresh} acknowledgements missing: {states:?}");
                return violated(what, evidence);
            }
            self.step()?;
        }
        Ok(())
    }

    /// Succeeds if all nodes are up and have applied the same complete log. The error describes the
    /// difference.
    fn converged(&self) -> Result<(), String> {
        use futures_util::FutureExt;
        let mut states = Vec::new();
        for host in &self.hosts {
            let running = host.process().running.clone();
            let status = running.and_then(|running| running.group.status().now_or_never());
            let Some(status) = status else {
                return Err(format!("n{} is not up", host.node));
            };
            if !host
                .process()
                .running
                .as_ref()
                .is_some_and(delayed::is_done)
            {
                return Err(format!("n{} has undelivered delayed messages", host.node));
            }
            disks::has_all_segments(host)?;
            states.push((status.appended, status.committed, status.applied));
        }
        let first = states[0];
        let same = states.iter().all(|state| *state == first);
        if same && first.0 == first.1 && first.1 == first.2 {
            return Ok(());
        }
        Err(format!("(appended, committed, applied): {states:?}"))
    }

    fn step(&mut self) -> Verdict {
        self.now_ms += TICK.as_millis() as u64;
        while let Some(entry) = self.due.first_entry() {
            if entry.key().0 > self.now_ms {
                break;
            }
            match entry.remove() {
                Event::Begin(number) => self.begin(number),
                Event::End(number) => self.end(number),
                Event::Restart(node) => self.restart(node),
            }
        }
        self.record_quorum_loss();
        self.clocks.step(&self.hosts);
        step_hosts(&mut self.sim, &self.trace)?;
        self.checker.check(&self.hosts)?;
        self.reap_processes()
    }

    /// Records the start and end of quorum loss in the history. Must be called after the step's
    /// faults are applied and before any host runs.
    fn record_quorum_loss(&mut self) {
        let runs = |node: &Node| self.processes[node] != Process::Down;
        let up: Vec<Node> = (1..=self.plan.nodes).filter(runs).collect();
        let now = majority::connectivity(&up, &self.cuts, &self.held);
        if now == self.connectivity {
            return;
        }
        let (before, after) = (
            majority::has_majority(&self.connectivity, self.plan.nodes),
            majority::has_majority(&now, self.plan.nodes),
        );
        self.connectivity = now;
        if !before {
            self.trace.recorder.fault_end(QUORUM_LOSS);
        }
        if !after {
            self.counts.majority_losses += u64::from(before);
            self.trace.recorder.fault_start(QUORUM_LOSS, &[]);
        }
    }

    /// Takes down the hosts whose power has failed or whose process has exited.
    fn reap_processes(&mut self) -> Verdict {
        for host in self.hosts.clone() {
            let node = host.node;
            let ended = host.process().ended.clone();
            match self.processes[&node] {
                Process::Down => {}
                Process::LosingPower { latest_ms } => {
                    if host.disk.is_off() || self.now_ms >= latest_ms || ended.is_some() {
                        self.cut_power(&host);
                    }
                }
                Process::Up | Process::Stopping => match ended {
                    None => {}
                    Some((_, true)) => {
                        if self.up(node) {
                            self.counts.snapshots += 1;
                            self.at(self.now_ms + RESTART_AFTER_MS, Event::Restart(node));
                        }
                        self.kill_process(&host);
                    }
                    Some((why, false)) if host.disk_explains(&why) => {
                        self.counts.ended_by_disk += 1;
                        self.trace
                            .note(format_args!("n{node} exited after a disk error: {why}"));
                        self.cut_power(&host);
                        self.at(self.now_ms + RESTART_AFTER_MS, Event::Restart(node));
                    }
                    Some((why, false)) => {
                        return violated(
                            "I-22 a node exits only after a disk error",
                            format!("n{node}: {why}"),
                        );
                    }
                },
            }
        }
        Ok(())
    }

    fn cut_power(&mut self, host: &Arc<Host>) {
        self.counts.power_losses += 1;
        self.trace.note(format_args!("n{} loses power", host.node));
        self.checker.on_process_exit(host);
        host.disk.power_cycle();
        self.remove(host);
    }

    fn kill_process(&mut self, host: &Arc<Host>) {
        self.trace.note(format_args!("n{} is killed", host.node));
        self.checker.on_process_exit(host);
        host.disk.crash();
        self.remove(host);
    }

    /// Destroys the host's tasks. The caller has already invalidated the process's file handles, so
    /// destructors cannot change the disk.
    fn remove(&mut self, host: &Arc<Host>) {
        self.sim.crash(host_name(host.node));
        let mut seen = host.process();
        let running = seen.running.take();
        seen.runtime = None;
        seen.applied.clear();
        seen.ended = None;
        drop(seen);
        drop(running);
        self.processes.insert(host.node, Process::Down);
    }

    fn restart(&mut self, node: Node) {
        match self.processes[&node] {
            Process::Down => {
                self.processes.insert(node, Process::Up);
                self.sim.bounce(host_name(node));
            }
            Process::Up => {}
            // The previous process has not exited yet.
            Process::Stopping | Process::LosingPower { .. } => {
                self.at(self.now_ms + RESTART_AFTER_MS, Event::Restart(node));
            }
        }
    }

    fn host(&self, node: Node) -> Arc<Host> {
        self.hosts[node as usize - 1].clone()
    }

    fn up(&self, node: Node) -> bool {
        self.processes[&node] == Process::Up
    }
}

/// Runs every host for one step, and reports a panic or a failed host as a violation.
pub(crate) fn step_hosts(sim: &mut Sim<'_>, trace: &Trace) -> Verdict {
    let stepped = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| sim.step()));
    trace.tick(sim.elapsed());
    match stepped {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => violated("I-22 no host fails", error.to_string()),
        Err(_) => violated(
            "I-22 nothing panics",
            crate::panics::take().unwrap_or_default(),
        ),
    }
}

fn state_of(host: &Host) -> String {
    use futures_util::FutureExt;
    let running = host.process().running.clone();
    match running.and_then(|running| running.group.status().now_or_never()) {
        Some(status) => format!("{status:?}"),
        None => format!("n{} is not up", host.node),
    }
}
