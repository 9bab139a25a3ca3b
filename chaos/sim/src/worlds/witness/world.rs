//! The machines of a run, the step function, and the invariants that hold after every step.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorumlog_drills::rng::Rng;
use quorumlog_raft::group::{FlushMode, StartRole, Timers};
use quorumlog_raft::{
    Committed, Group, Level, NodeId, Position, REMOTE_IDS, RaftConfig, Role, Status,
};

use super::ledger::{ALL_READ, KEEPS_LEVEL, SharedLedger};
use super::node::{NodeProcess, Operator};
use super::plan::Plan;
use crate::check::counts::Counters;
use crate::check::disks::durable_log;
use crate::check::step::step_processes;
use crate::check::verdict::{Verdict, require, violated};
use crate::driver::Driver;
use crate::host::process::{Control, DIR, Exit, env};
use crate::host::simulation::Simulation;
use crate::host::tcp::Machine;
use crate::member::{Member, address};
use crate::trace::Trace;

pub(super) const SEGMENT_BYTES: u64 = 8 << 10;
pub(super) const DISK_RESERVE: u64 = 16 * SEGMENT_BYTES;
pub(super) const DISK_LATENCY_MAX_MS: u64 = 15;
const STEP_MS: u64 = 20;
const TIMERS: Timers = Timers {
    heartbeat: Duration::from_millis(100),
    election_min: Duration::from_millis(300),
    election_max: Duration::from_millis(600),
};
const ASYNC_FLUSH: FlushMode = FlushMode::Async {
    interval: Duration::from_millis(500),
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Data,
    Witness,
    Remote,
}

/// One machine, and the observations of its node.
pub(super) struct Node {
    pub id: NodeId,
    pub kind: Kind,
    /// The highest format level that the installed binary reads.
    pub level_max: Level,
    pub host: Member,
    pub group: Rc<OnceCell<Group>>,
    /// The status after the last step, if the node runs.
    pub status: Option<Status>,
    /// Whether the node was removed from the group and from all configurations.
    pub is_retired: bool,
    /// The voters in the node's file, if that file lacks a later change.
    pub earlier_peers: Option<BTreeMap<NodeId, String>>,
    /// Whether the node is being added or removed.
    pub is_in_transit: bool,
    /// Whether a damaged file entitles the node to one exit.
    pub may_exit: bool,
    /// For a data member, the position from which a witness must keep the log for this node. It is
    /// the highest position that the node has ever fsynced, because a witness cannot undo a
    /// deletion when the node loses its disk.
    pub needs_from: Option<Position>,
    /// The start of the log when the node last ran.
    pub first: Position,
    /// The end of the entries that were both committed and durable when the node last ran, or 0
    /// after a fault of its files.
    pub held: Position,
}

impl Node {
    pub fn address(&self) -> String {
        format!("{}:40911", address(self.host.machine).ip())
    }

    /// Returns whether the payload of `entry` is durable on this node, or was already purged.
    fn has_fsynced(&self, entry: &Committed) -> bool {
        let found = durable_log(&self.host.disk, entry.payload_position, entry.payload.len());
        found.as_deref() == Some(&entry.payload[..]) || self.first >= entry.mark.end
    }
}

pub(super) struct World {
    pub plan: Plan,
    pub rng: Rng,
    pub simulation: Simulation,
    /// The nodes by machine.
    pub nodes: Vec<Node>,
    pub ledger: SharedLedger,
    pub operator: Rc<RefCell<Operator>>,
    pub counts: Counters,
    pub trace: Arc<Trace>,
    /// The format level that the group may have, and must have at the end of an episode.
    pub level: Level,
    /// The leader of each term.
    leaders: BTreeMap<u64, Machine>,
    now_ms: u64,
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn step(&mut self) -> Verdict {
        for machine in 0..self.nodes.len() {
            self.reap_if_ended(machine)?;
            let host = &self.nodes[machine].host;
            if host.process.is_none() && host.start_ms <= self.now_ms {
                self.start(machine);
            }
        }
        self.now_ms += STEP_MS;
        let stepped = step_processes(&mut self.simulation, STEP_MS);
        self.ledger.lock().violation.take().map_or(stepped, Err)?;
        self.read_statuses();
        (0..self.nodes.len()).try_for_each(|machine| self.check_node(machine))?;
        self.check_durability()
    }
}

impl World {
    pub fn new(plan: Plan, trace: Arc<Trace>) -> World {
        World {
            rng: Rng::new(!plan.seed),
            simulation: Simulation::new(plan.seed, 10),
            plan,
            nodes: Vec::new(),
            ledger: SharedLedger::default(),
            operator: Rc::default(),
            counts: Counters::default(),
            trace,
            level: Level::FIRST,
            leaders: BTreeMap::new(),
            now_ms: 0,
        }
    }

    /// Adds a machine with an empty disk, whose node starts with the next step.
    pub fn add_node(&mut self, kind: Kind) -> Machine {
        let machine = self.nodes.len();
        self.trace.note(format_args!("n{machine} is {kind:?}"));
        self.nodes.push(Node {
            id: match kind {
                Kind::Remote => REMOTE_IDS.start,
                _ => machine as NodeId + 1,
            },
            kind,
            level_max: self.level,
            host: Member::new(self.plan.seed, machine, DISK_LATENCY_MAX_MS),
            group: Rc::default(),
            status: None,
            is_retired: false,
            earlier_peers: None,
            is_in_transit: false,
            may_exit: false,
            needs_from: None,
            first: 0,
            held: 0,
        });
        machine
    }

    /// Returns the nodes that are not retired.
    pub fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.is_retired)
    }

    /// Returns the data node that has led most recently.
    pub fn last_leader(&self) -> Machine {
        let mut leaders = self.leaders.values().copied();
        let leader = leaders.rfind(|machine| self.nodes[*machine].kind == Kind::Data);
        leader.expect("a write was acknowledged")
    }

    /// Returns the present list of voters.
    pub fn peers(&self) -> BTreeMap<NodeId, String> {
        let voters = self.members().filter(|node| node.kind != Kind::Remote);
        voters.map(|node| (node.id, node.address())).collect()
    }

    /// Calls `call` within the runtime of a node, if the node runs.
    pub fn on_node<T>(&self, machine: Machine, call: impl FnOnce(&Group) -> T) -> Option<T> {
        let node = &self.nodes[machine];
        let process = node.host.process.as_ref()?;
        let group = node.group.get()?;
        Some(
            self.simulation
                .scheduler
                .inspect(process.id, || call(group)),
        )
    }

    fn config(&self, node: &Node) -> RaftConfig {
        let peers = node.earlier_peers.clone().unwrap_or_else(|| self.peers());
        let mut config = RaftConfig::voter("sim", node.id, &peers, &node.address(), Path::new(DIR));
        config.is_witness = node.kind == Kind::Witness;
        config.level_max = node.level_max;
        config.segment_bytes = SEGMENT_BYTES;
        config.cache_bytes = SEGMENT_BYTES as usize;
        config.disk_reserve = DISK_RESERVE;
        config.timers = TIMERS;
        if self.plan.is_async {
            config.flush = ASYNC_FLUSH;
        }
        if node.kind == Kind::Remote {
            config.peers = BTreeMap::from([(node.id, node.address())]);
            config.role = StartRole::Learner { leaders: peers };
        }
        config
    }

    fn start(&mut self, machine: Machine) {
        self.trace.note(format_args!("n{machine} starts"));
        let (node, ip) = (&self.nodes[machine], address(machine).ip());
        let interface = self.simulation.network.attach(machine, ip, true);
        let (disk, control) = (node.host.disk.clone(), Arc::new(Control::default()));
        let process = NodeProcess {
            config: self.config(node),
            env: env(disk.clone(), interface, node.host.clock_offset.clone()),
            purges: self.plan.purges,
            ledger: self.ledger.clone(),
            operator: self.operator.clone(),
            group: node.group.clone(),
        };
        let main = process.run(control.clone());
        let process = self.simulation.start_on_disk(machine, disk, control, main);
        self.nodes[machine].host.process = Some(process);
    }

    fn reap_if_ended(&mut self, machine: Machine) -> Verdict {
        let node = &mut self.nodes[machine];
        let Some(process) = node.host.process.take_if(|process| process.has_ended()) else {
            return Ok(());
        };
        let (exit, loses_power) = (process.exit().cloned(), process.loses_power());
        let text = format!("n{machine} ends: {exit:?}");
        self.trace.note(&text);
        self.simulation.destroy(process, loses_power);
        (node.group, node.status) = (Rc::default(), None);
        match exit {
            Some(Exit::Failed(why) | Exit::Refused(why)) if why.contains("needs format level") => {
                require(node.level_max < self.level, ALL_READ, text)?;
                node.level_max = self.level;
                self.counts.add("old_binary_exits");
            }
            Some(Exit::Failed(_) | Exit::Refused(_)) if !loses_power => {
                let may_exit = std::mem::take(&mut node.may_exit);
                require(may_exit, "I-22 a node exits only after a disk error", text)?;
                self.counts.add("exits_after_damage");
            }
            Some(Exit::Restart(_)) => self.counts.add("snapshots"),
            _ => {}
        }
        Ok(())
    }

    fn read_statuses(&mut self) {
        for node in &mut self.nodes {
            if let (Some(process), Some(group)) = (&node.host.process, node.group.get()) {
                let read = || group.status().now_or_never().expect("does not wait");
                let status = self.simulation.scheduler.inspect(process.id, read);
                let durable = status.durable_position;
                node.needs_from = node.needs_from.map(|from| from.max(durable));
                node.status = Some(status);
            }
        }
    }

    fn check_node(&mut self, machine: Machine) -> Verdict {
        let node = &self.nodes[machine];
        let (Some(status), Some(group)) = (&node.status, node.group.get()) else {
            return Ok(());
        };
        for (limit, invariant) in [(self.level, ALL_READ), (node.level_max, KEEPS_LEVEL)] {
            if group.level() > limit {
                return violated(invariant, format!("n{machine} is above level {limit}"));
            }
        }
        let fork = group.forks().borrow().values().next().copied();
        if let Some(fork) = fork {
            let evidence = format!("n{machine}: {fork:?}");
            return violated("I-38 nodes with one history accept each other", evidence);
        }
        let (term, first) = (status.term, status.first_position);
        if status.role == Role::Leader {
            match self.leaders.insert(term, machine) {
                None => self.trace.note(format_args!("n{machine} leads in {term}")),
                Some(other) if other == machine => {}
                Some(other) => {
                    let evidence = format!("n{other} and n{machine} lead in term {term}");
                    return violated("I-12 a term has one leader", evidence);
                }
            }
        }
        if node.kind == Kind::Witness && first > node.first {
            self.counts.add("witness_deletions");
            self.check_deletion(node, first)?;
        }
        let held = status.applied_position.min(status.durable_position);
        let node = &mut self.nodes[machine];
        (node.first, node.held) = (first, held);
        Ok(())
    }

    /// Checks that `witness` may move the start of its log to `first`. Either every data member has
    /// fsynced the log up to there, or the witness skips to a snapshot whose last entry it lacks.
    /// Two data nodes suffice for a witness that may not be a voter.
    fn check_deletion(&self, witness: &Node, first: Position) -> Verdict {
        let skips = witness.held < first && first <= self.ledger.lock().expired;
        let mut fsynced: Vec<_> = self.members().filter_map(|node| node.needs_from).collect();
        fsynced.sort_unstable();
        let needed = match witness.is_in_transit {
            true => fsynced[fsynced.len() - 2],
            false => fsynced[0],
        };
        require(
            skips || first <= needed,
            "I-55 a witness keeps the entries that a data node lacks",
            format!("the tail starts at {first}, but a data node needs it from {needed}"),
        )
    }

    /// Checks that each newly applied write is on the disks of two nodes of the main site.
    fn check_durability(&self) -> Verdict {
        let entries = std::mem::take(&mut self.ledger.lock().unchecked);
        if self.plan.is_async {
            return Ok(());
        }
        entries.iter().try_for_each(|entry| {
            let voters = self.nodes.iter().filter(|node| node.kind != Kind::Remote);
            let copies = voters.filter(|node| node.has_fsynced(entry)).count();
            let evidence = format!("entry {} has {copies} durable copies", entry.id);
            require(copies >= 2, "I-17 a commit has two copies", evidence)
        })
    }
}
