//! Simulation driver. It steps the hosts, injects the planned faults, and checks the safety
//! invariants after every step. It then heals all faults and checks that the group recovers.

mod clocks;
mod delayed;
mod faults;
mod lost_files;
mod majority;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use quorumlog_drills::history::QUORUM_LOSS;
use quorumlog_drills::rng::Rng;

use self::clocks::Clocks;
use self::majority::Connectivity;
use crate::check::counts::Counts;
use crate::check::disks::{self, CONVERGES};
use crate::check::end_of_run;
use crate::check::step::{StepChecker, step_processes};
use crate::check::verdict::{Verdict, require, violated};
use crate::clients::{self, Signals};
use crate::driver::{Driver, Outcome};
use crate::host::process::Exit;
use crate::host::simulation::Simulation;
use crate::host::tcp::Machine;
use crate::host::voter::{Host, clients_interface, host_name};
use crate::plan::{Node, Plan};
use crate::trace::Trace;

/// Simulated milliseconds per step.
const STEP_MS: u64 = 1;
/// Delay in milliseconds before a node that exited without being killed is restarted.
const RESTART_AFTER_MS: u64 = 300;
/// A healed group must acknowledge this many sends within `SERVES_WITHIN_MS` milliseconds.
const ACKS_AFTER_HEALING: u64 = 20;
const SERVES_WITHIN_MS: u64 = 6000;
/// Time limit in milliseconds for the clients' last requests to complete.
const CLIENTS_STOP_WITHIN_MS: u64 = 6000;
/// Time limit in milliseconds for all nodes to apply the whole log after the clients have stopped.
const CONVERGES_WITHIN_MS: u64 = 5000;

/// A scheduled event. Faults are identified by their index in the plan.
#[derive(Clone, Debug)]
enum Event {
    Begin(usize),
    End(usize),
    Restart(Node),
}

/// State of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Up,
    /// The power fails when the disk has completed its remaining operations, or at `latest_ms`.
    LosingPower {
        latest_ms: u64,
    },
    Stopping,
    Down,
}

struct World {
    plan: Arc<Plan>,
    /// Dropped before `hosts`, which must outlive their processes.
    simulation: Simulation,
    hosts: Vec<Host>,
    trace: Arc<Trace>,
    signals: Arc<Signals>,
    checker: StepChecker,
    states: BTreeMap<Node, State>,
    due: BTreeMap<(u64, u64), Event>,
    due_number: u64,
    /// The blocked `(from, to)` directions of each active network fault, by its index in the plan.
    cuts: BTreeMap<usize, Vec<(Node, Node)>>,
    connectivity: Connectivity,
    /// Whether a link or a process has changed since `connectivity` was computed.
    has_changed: bool,
    /// Current maximum latency of a network message, in milliseconds.
    latency_max_ms: usize,
    latency_rng: Rng,
    clocks: Clocks,
    counts: Counts,
    now_ms: u64,
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome<Counts> {
    let mut world = World::new(plan, trace);
    let (violation, network) = (world.run_phases().err(), &world.simulation.network);
    world.trace.note_end(violation.as_ref(), network);
    world.counts.simulated_ms = world.now_ms;
    world.counts.entries = world.checker.entries() as u64;
    world.counts.pulled = world.signals.pulled.load(Ordering::Relaxed);
    Outcome {
        violation,
        counts: world.counts,
    }
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn step(&mut self) -> Verdict {
        self.now_ms += STEP_MS;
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
        if std::mem::take(&mut self.has_changed) {
            self.record_quorum_loss();
        }
        for host in &self.hosts {
            if let Some(process) = &host.process {
                let drift = self.clocks.drift(host.node);
                self.simulation.scheduler.advance_clock(process.id, drift);
            }
        }
        // A random limit for each step makes most messages fast and a few of them slow.
        let limit_ms = 1 + self.latency_rng.below(self.latency_max_ms);
        self.simulation.network.set_latency(limit_ms);
        step_processes(&mut self.simulation, STEP_MS)?;
        self.checker.check(&self.hosts)?;
        self.reap_processes()
    }
}

impl World {
    fn new(plan: Plan, trace: Arc<Trace>) -> Self {
        let mut simulation = Simulation::new(plan.seed, plan.latency_max_ms);
        let plan = Arc::new(plan);
        let hosts: Vec<Host> = (1..=plan.nodes)
            .map(|node| Host::new(&plan, node))
            .collect();
        let signals = Arc::new(Signals::default());
        let nodes: Vec<_> = hosts.iter().map(Host::address).collect();
        let interface = clients_interface(&simulation);
        let delayed = delayed::send(interface.clone(), nodes.clone(), signals.clone());
        let load = clients::run(
            interface,
            plan.clone(),
            nodes,
            trace.clone(),
            signals.clone(),
        );
        simulation.scheduler.spawn(async {
            tokio::task::spawn_local(delayed);
            load.await;
        });
        let mut world = World {
            simulation,
            hosts,
            checker: StepChecker::new(trace.recorder.clone()),
            trace,
            signals,
            states: (1..=plan.nodes).map(|node| (node, State::Down)).collect(),
            due: BTreeMap::new(),
            due_number: 0,
            cuts: BTreeMap::new(),
            connectivity: majority::fully_connected(plan.nodes),
            has_changed: false,
            latency_max_ms: plan.latency_max_ms,
            latency_rng: Rng::new(!plan.seed),
            clocks: Clocks::new(&plan.clock_rates),
            counts: Counts::default(),
            now_ms: 0,
            plan: plan.clone(),
        };
        (1..=plan.nodes).for_each(|node| world.restart(node));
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
        self.step_to(self.plan.fault_phase_ms)?;
        self.heal();
        let goal = self.signals.acknowledged.load(Ordering::Relaxed) + ACKS_AFTER_HEALING;
        self.await_progress(SERVES_WITHIN_MS, |world| {
            let missing = goal.saturating_sub(world.signals.acknowledged.load(Ordering::Relaxed));
            let evidence = format!("{missing} of {ACKS_AFTER_HEALING} acknowledgements missing");
            require(missing == 0, "I-20 a healed group accepts writes", evidence)
        })?;
        self.step_to(self.plan.fault_phase_ms + crate::plan::HEALED_MS)?;
        self.signals.stop.store(true, Ordering::Relaxed);
        self.eventually(CLIENTS_STOP_WITHIN_MS, |world| {
            let have_stopped = world.signals.stopped.load(Ordering::Relaxed);
            let evidence = "clients are still waiting";
            require(have_stopped, "I-11 every request completes", evidence)
        })?;
        self.await_progress(CONVERGES_WITHIN_MS, World::converged)?;
        if let Some(running) = self.hosts[0].running() {
            delayed::check(running, &self.signals, self.checker.has_stepped_back)?;
        }
        end_of_run::check(&self.plan, &self.hosts, &self.trace, &mut self.counts)
    }

    /// Like [`Driver::eventually`], but adds the state of each node to the evidence of a timeout.
    fn await_progress(&mut self, within_ms: u64, check: impl Fn(&World) -> Verdict) -> Verdict {
        let deadline_ms = self.now_ms + within_ms;
        self.eventually(within_ms, check).map_err(|mut violation| {
            if self.now_ms > deadline_ms {
                let states: Vec<String> = self.hosts.iter().map(state_of).collect();
                violation.evidence += &format!("; {states:?}");
            }
            violation
        })
    }

    /// Checks that all nodes are up and have applied the same complete log.
    fn converged(&self) -> Verdict {
        let mut states = Vec::new();
        for host in &self.hosts {
            let running = host.running();
            let status = running.and_then(|running| running.group.status().now_or_never());
            let Some(status) = status else {
                return violated(CONVERGES, format!("n{} is not up", host.node));
            };
            if !running.is_some_and(delayed::is_done) {
                return violated(
                    CONVERGES,
                    format!("n{} has undelivered delayed messages", host.node),
                );
            }
            disks::has_all_segments(host)?;
            states.push((status.appended, status.committed, status.applied));
        }
        let first = states[0];
        let same = states.iter().all(|state| *state == first);
        let is_complete = first.0 == first.1 && first.1 == first.2;
        let evidence = format!("(appended, committed, applied): {states:?}");
        require(same && is_complete, CONVERGES, evidence)
    }

    /// Records the start and end of quorum loss in the history. Must be called after the step's
    /// faults are applied and before any host runs.
    fn record_quorum_loss(&mut self) {
        let runs = |node: &Node| self.states[node] != State::Down;
        let up: Vec<Node> = (1..=self.plan.nodes).filter(runs).collect();
        let link = |a, b| {
            self.simulation
                .network
                .link_since(a as Machine, b as Machine)
        };
        let now = majority::connectivity(&up, |a, b| link(a, b).is_some());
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
        for node in 1..=self.plan.nodes {
            let Some(process) = &self.host(node).process else {
                continue;
            };
            if let State::LosingPower { latest_ms } = self.states[&node] {
                if process.has_ended() || self.now_ms >= latest_ms {
                    self.cut_power(node);
                }
            } else if let Some(exit) = process.exit().cloned() {
                self.reap(node, exit)?;
            }
        }
        Ok(())
    }

    /// Removes a process that has exited, and schedules a restart if no fault has stopped it.
    fn reap(&mut self, node: Node, exit: Exit) -> Verdict {
        self.trace.note(format_args!("n{node} exits: {exit:?}"));
        match &exit {
            Exit::Stopped | Exit::Restart(_) => {
                if self.up(node) {
                    self.counts.snapshots += 1;
                    self.at(self.now_ms + RESTART_AFTER_MS, Event::Restart(node));
                }
                self.kill_process(node);
            }
            Exit::Refused(why) | Exit::Failed(why) => {
                if !self.host(node).disk_explains(why) {
                    let evidence = format!("n{node}: {exit:?}");
                    return violated("I-22 a node exits only after a disk error", evidence);
                }
                self.counts.ended_by_disk += 1;
                self.cut_power(node);
                self.at(self.now_ms + RESTART_AFTER_MS, Event::Restart(node));
            }
        }
        Ok(())
    }

    fn cut_power(&mut self, node: Node) {
        self.counts.power_losses += 1;
        self.trace.note(format_args!("n{node} loses power"));
        self.destroy(node, true);
    }

    fn kill_process(&mut self, node: Node) {
        self.trace.note(format_args!("n{node} is killed"));
        self.destroy(node, false);
    }

    fn destroy(&mut self, node: Node, loses_power: bool) {
        let host = &mut self.hosts[node as usize - 1];
        self.checker.on_process_exit(host);
        let process = host.process.take().expect("the node is not down");
        self.simulation.destroy(process, loses_power);
        self.states.insert(node, State::Down);
        self.has_changed = true;
    }

    fn restart(&mut self, node: Node) {
        match self.states[&node] {
            State::Down => {
                self.trace.recorder.boot(&host_name(node));
                self.hosts[node as usize - 1].start(&mut self.simulation, &self.plan);
                self.states.insert(node, State::Up);
                self.has_changed = true;
            }
            State::Up => {}
            // The previous process has not exited yet.
            State::Stopping | State::LosingPower { .. } => {
                self.at(self.now_ms + RESTART_AFTER_MS, Event::Restart(node));
            }
        }
    }

    fn host(&self, node: Node) -> &Host {
        &self.hosts[node as usize - 1]
    }

    fn up(&self, node: Node) -> bool {
        self.states[&node] == State::Up
    }
}

fn state_of(host: &Host) -> String {
    match host
        .running()
        .and_then(|running| running.group.status().now_or_never())
    {
        Some(status) => format!("{status:?}"),
        None => format!("n{} is not up", host.node),
    }
}
