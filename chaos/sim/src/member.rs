//! A group of voters and its faults, for the worlds whose disks never fail.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use quorumlog_config::Config;
use quorumlog_runtime::env::faulty::FaultyFiles;

use crate::check::counts::Counters;
use crate::check::step::step_processes;
use crate::check::verdict::{Verdict, violated};
use crate::driver::Outcome;
use crate::host::broker::NodeHandles;
use crate::host::process::{BrokerProcess, CLIENT_PORT, Exit, SLOW_HEARTBEATS, broker_config};
use crate::host::simulation::{Ending, Process, Simulation};
use crate::host::tcp::{Interface, Machine};
use crate::trace::Trace;

/// Number of voters. The machine after them belongs to the clients.
pub(crate) const NODES: usize = 3;

/// Returns the client address of a machine.
pub(crate) fn address(machine: Machine) -> SocketAddr {
    ([10, 0, 0, 1 + machine as u8], CLIENT_PORT).into()
}

/// Returns the configuration of a voter that has the further `keys`.
pub(crate) fn config(machine: Machine, segment_bytes: u64, keys: &str) -> Config {
    config_with_default_timers(machine, segment_bytes, &format!("{SLOW_HEARTBEATS}{keys}"))
}

/// Like [`config`], but Raft's timers keep their defaults unless `keys` sets them.
pub(crate) fn config_with_default_timers(
    machine: Machine,
    segment_bytes: u64,
    keys: &str,
) -> Config {
    let peers = (0..NODES).map(|peer| format!("n{peer}-{}:40911", address(peer).ip()));
    let keys = format!(
        "enableDLegerCommitLog=true\ndLegerGroup=sim\ndLegerPeers={}\ndLegerSelfId=n{machine}\n\
         writeFronts=false\nautoCreateTopicEnable=false\n{keys}",
        Vec::from_iter(peers).join(";"),
    );
    broker_config(address(machine).ip(), segment_bytes, &keys)
}

pub(crate) struct Member {
    pub machine: Machine,
    pub disk: FaultyFiles,
    /// The error of the system clock in milliseconds.
    pub clock_offset: Arc<AtomicI64>,
    /// The running process, if there is one.
    pub process: Option<Process>,
    /// The earliest start of the next process.
    pub start_ms: u64,
}

impl Member {
    /// Creates a machine with an empty disk and without a process.
    pub fn new(seed: u64, machine: Machine, disk_latency_max_ms: u64) -> Member {
        let disk = FaultyFiles::new(seed.wrapping_mul(31).wrapping_add(machine as u64));
        disk.set_pace(Duration::ZERO, Duration::from_millis(disk_latency_max_ms));
        Member {
            machine,
            disk,
            clock_offset: Arc::default(),
            process: None,
            start_ms: 0,
        }
    }

    /// Returns the handles of the node, or `None` if the node is down or still starting.
    pub fn running(&self) -> Option<&NodeHandles> {
        self.process.as_ref()?.running()
    }

    /// Begins to end the process. The next process starts at `start_ms`.
    pub fn take_down(&mut self, ending: Ending, start_ms: u64) {
        self.start_ms = start_ms;
        if let Some(process) = &mut self.process {
            process.begin_ending(ending);
        }
    }

    /// Destroys the process if it has ended. An exit without a cause is a violation.
    fn reap_if_ended(&mut self, simulation: &mut Simulation, trace: &Trace) -> Verdict {
        let Some(process) = self.process.take_if(|process| process.has_ended()) else {
            return Ok(());
        };
        let (machine, exit, loses_power) = (self.machine, process.exit(), process.loses_power());
        if let Some(Exit::Failed(why) | Exit::Refused(why)) = exit.filter(|_| !loses_power) {
            let evidence = format!("n{machine}: {why}");
            return violated("I-22 a node exits only after a disk error", evidence);
        }
        trace.note(format_args!("n{machine} ends: {exit:?}"));
        simulation.destroy(process, loses_power);
        Ok(())
    }
}

/// The action that ends a fault.
type Repair = Box<dyn FnOnce(&mut Simulation)>;

/// The voters of a run, with their network and the ends of their active faults.
pub(crate) struct Voters {
    pub simulation: Simulation,
    pub nodes: Vec<Member>,
    /// The network interface of the clients.
    pub clients: Interface,
    /// The highest term in which a leader has been observed.
    pub term: u64,
    /// The leader of `term`.
    pub leader: Machine,
    pub trace: Arc<Trace>,
    pub now_ms: u64,
    repairs: Vec<(u64, Repair)>,
}

impl Voters {
    /// Creates `count` machines with empty disks. A network message takes up to `network_ms`, and a
    /// batch of log writes up to `disk_ms`.
    pub fn new(
        seed: u64,
        count: usize,
        network_ms: usize,
        disk_ms: u64,
        trace: Arc<Trace>,
    ) -> Self {
        let simulation = Simulation::new(seed, network_ms);
        let member = |machine| Member::new(seed, machine, disk_ms);
        Voters {
            clients: simulation.network.attach(count, address(count).ip(), false),
            simulation,
            nodes: (0..count).map(member).collect(),
            term: 0,
            leader: 0,
            trace,
            now_ms: 0,
            repairs: Vec::new(),
        }
    }

    /// Returns the handles of the nodes that have started.
    pub fn running(&self) -> impl Iterator<Item = &NodeHandles> {
        self.nodes.iter().filter_map(Member::running)
    }

    /// Schedules the end of a fault.
    pub fn repair_at(&mut self, at_ms: u64, repair: impl FnOnce(&mut Simulation) + 'static) {
        self.repairs.push((at_ms, Box::new(repair)));
    }

    /// Returns whether the end of any fault is still scheduled.
    pub fn awaits_repair(&self) -> bool {
        !self.repairs.is_empty()
    }

    /// Cuts the links between `node` and the other voters until `end_ms`.
    pub fn isolate(&mut self, node: Machine, end_ms: u64) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.simulation.network.cut(node, other);
            self.repair_at(end_ms, move |sim| sim.network.restore(node, other));
        }
    }

    /// Ends all faults and starts all nodes with the next step.
    pub fn heal(&mut self) {
        self.trace.note("heal");
        self.repairs.iter_mut().for_each(|(at_ms, _)| *at_ms = 0);
        self.nodes.iter_mut().for_each(|node| node.start_ms = 0);
    }

    /// Ends the faults and the processes that are due, and starts the nodes that are due.
    pub fn start_due(&mut self, mut config: impl FnMut(&Member) -> Config) -> Verdict {
        let now_ms = self.now_ms;
        for (_, repair) in self.repairs.extract_if(.., |(at_ms, _)| *at_ms <= now_ms) {
            repair(&mut self.simulation);
        }
        for node in &mut self.nodes {
            node.reap_if_ended(&mut self.simulation, &self.trace)?;
            if node.process.is_none() && node.start_ms <= now_ms {
                self.trace.note(format_args!("n{} starts", node.machine));
                let broker = BrokerProcess {
                    config: config(node),
                    alone: false,
                    repairs: false,
                    cache_bytes: None,
                    disk: node.disk.clone(),
                    clock_offset: node.clock_offset.clone(),
                    on_apply: Box::new(|_| {}),
                };
                node.process = Some(self.simulation.start_broker(node.machine, broker));
            }
        }
        Ok(())
    }

    /// Runs every process for `step_ms`.
    pub fn advance(&mut self, step_ms: u64) -> Verdict {
        self.now_ms += step_ms;
        step_processes(&mut self.simulation, step_ms)
    }

    /// Updates `term` and `leader`. Calls `on_change` for each election after the first.
    pub fn observe_leader(&mut self, mut on_change: impl FnMut()) {
        for (machine, node) in self.nodes.iter().enumerate() {
            let term = node.running().and_then(NodeHandles::leader_term);
            if let Some(term) = term.filter(|term| *term > self.term) {
                self.trace
                    .note(format_args!("n{machine} leads in term {term}"));
                if self.term > 0 {
                    on_change();
                }
                (self.term, self.leader) = (term, machine);
            }
        }
    }

    /// Completes the trace and the counters of a run.
    pub fn finish(self, verdict: Verdict, mut counts: Counters) -> Outcome {
        let (violation, network) = (verdict.err(), &self.simulation.network);
        self.trace.note_end(violation.as_ref(), network);
        counts.set("simulated_ms", self.now_ms);
        Outcome { violation, counts }
    }
}
