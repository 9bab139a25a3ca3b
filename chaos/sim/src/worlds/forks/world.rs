//! The nodes of a run with a fork, its phases, and the step function.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{Message, Pull, Topic};
use quorumlog_protocol::codes::response;
use quorumlog_runtime::env::faulty::FaultyFiles;
use tokio::time::sleep;

use super::backups::Storage;
use super::observer::{Observed, TOPIC, refused_by, replicates};
use super::plan::{Accident, Plan};
use crate::check::counts::Counters;
use crate::check::step::check_one_history;
use crate::check::verdict::{Verdict, Violation, require, violated};
use crate::clients::{connect, send_request};
use crate::driver::{Driver, Outcome};
use crate::host::process::DIR;
use crate::host::simulation::Ending;
use crate::host::tcp::{Interface, Machine};
use crate::member::{self, Member, NODES, Voters, address};
use crate::plan::{between, pick};
use crate::trace::Trace;

const STEP_MS: u64 = 20;
/// Time in milliseconds within which running nodes compare their logs.
const SETTLE_MS: u64 = 4000;
/// Time limit in milliseconds for anything that must happen without faults.
const PATIENCE_MS: u64 = 30_000;
const BACKUP_INTERVAL_MS: u64 = 1000;
const SEGMENT_BYTES: u64 = 16 << 10;
const DISK_LATENCY_MAX_MS: u64 = 5;
const CONTINUES: &str = "I-20 a majority with one history continues";
const CONTAINED: &str = "I-39 a fork is contained until the operator chooses";

struct World {
    plan: Plan,
    rng: Rng,
    voters: Voters,
    observed: [Observed; NODES],
    backups: Storage,
    /// Whether the mounted volumes can have different histories.
    may_be_forked: bool,
    acknowledged: Rc<Cell<u64>>,
    counts: Counters,
}

/// Sends messages of equal length through one node, so that both branches have equal positions.
async fn produce(interface: Interface, machine: Machine, acknowledged: Rc<Cell<u64>>) {
    for number in 0..u64::MAX {
        sleep(Duration::from_millis(100)).await;
        let Ok(connection) = connect(&interface, address(machine)).await else {
            continue;
        };
        let key = format!("{machine}-{number:08}");
        let send = send_request(&Message::new(TOPIC, 0, &key, key.repeat(100)));
        match connection.request(send).await.map(|response| response.code) {
            Ok(response::SUCCESS) => acknowledged.update(|count| count + 1),
            Ok(response::TOPIC_NOT_EXIST) => {
                drop(connection.call(Topic::new(TOPIC, 1).request()).await)
            }
            _ => {}
        }
    }
}

/// Returns whether the data directory of a node has the file `name`.
fn has_file(node: &Member, name: &str) -> bool {
    node.disk.bytes(&Path::new(DIR).join(name)).is_some()
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let mut world = World {
        rng: Rng::new(!plan.seed),
        voters: Voters::new(plan.seed, NODES, 10, DISK_LATENCY_MAX_MS, trace),
        plan,
        observed: Default::default(),
        backups: Storage::default(),
        may_be_forked: false,
        acknowledged: Rc::default(),
        counts: Counters::default(),
    };
    for machine in 0..NODES {
        let clients = world.voters.clients.clone();
        let producer = produce(clients, machine, world.acknowledged.clone());
        world.voters.simulation.scheduler.spawn(producer);
    }
    let verdict = world.run();
    world.counts.set("acknowledged", world.acknowledged.get());
    world.voters.finish(verdict, world.counts)
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.voters.now_ms
    }

    fn step(&mut self) -> Verdict {
        let is_async = self.plan.accident == Accident::LostTail;
        self.voters.start_due(|node| {
            let mut config = member::config(node.machine, SEGMENT_BYTES, "slaveReadEnable=true\n");
            config.sync_flush = !is_async;
            if self.plan.purges {
                config.retention.bytes = Some(2 * SEGMENT_BYTES);
                config.retention.interval /= 20;
            }
            if has_file(node, "truncate-after") {
                self.counts.add("cuts");
            }
            self.observed[node.machine].restart(is_async && self.may_be_forked);
            config
        })?;
        self.voters.advance(STEP_MS)?;
        let now_ms = self.voters.now_ms;
        if now_ms % BACKUP_INTERVAL_MS < STEP_MS {
            let node = &self.voters.nodes[(now_ms / BACKUP_INTERVAL_MS) as usize % NODES];
            self.backups.rotate(&node.disk, &mut self.counts)?;
        }
        self.check()
    }
}

impl World {
    fn note(&self, line: impl std::fmt::Display) {
        self.voters.trace.note(line);
    }

    /// Runs all phases.
    fn run(&mut self) -> Verdict {
        self.run_with_faults(self.plan.common_ms)?;
        let snapshots: Vec<FaultyFiles> = self
            .voters
            .nodes
            .iter()
            .map(|node| node.disk.fork())
            .collect();
        self.run_with_faults(self.plan.old_branch_ms)?;
        self.note(format_args!("{:?}", self.plan.accident));
        match self.plan.accident {
            Accident::Wiped => {
                self.replace_volumes((0..NODES).map(|machine| self.empty_disk(machine)).collect())?
            }
            Accident::RolledBack => self.replace_volumes(snapshots)?,
            Accident::LostTail => self.lose_tail()?,
        }
        self.voters
            .nodes
            .iter_mut()
            .for_each(|node| node.start_ms = 0);
        self.run_for(SETTLE_MS)?;
        if self.is_resync_blocked() {
            self.counts.mark("needs_recovery");
            return Ok(());
        }
        self.require_writes()?;
        self.run_until(CONTINUES, |world| {
            world.odd_node().is_some() || world.is_whole()
        })?;
        match self.odd_node() {
            Some(odd) => self.resolve(odd),
            None => Ok(()),
        }
    }

    /// Runs the group on `disks`, and then returns some of the replaced volumes.
    fn replace_volumes(&mut self, disks: Vec<FaultyFiles>) -> Verdict {
        self.stop(&[0, 1, 2])?;
        let disks = disks.into_iter().enumerate();
        let replaced: Vec<_> = disks
            .map(|(machine, disk)| self.mount(machine, (disk, Observed::default())))
            .collect();
        self.run_with_faults(self.plan.new_branch_ms)?;
        self.may_be_forked = true;
        let first = self.rng.below(NODES);
        for machine in (first..first + self.plan.returning).map(|machine| machine % NODES) {
            self.stop(&[machine])?;
            self.mount(machine, replaced[machine].clone());
            let pause_ms = between(&mut self.rng, 0..3000);
            self.run_with_faults(pause_ms)?;
        }
        Ok(())
    }

    fn lose_tail(&mut self) -> Verdict {
        self.may_be_forked = true;
        let spared = self.rng.below(NODES);
        for (machine, node) in self.voters.nodes.iter_mut().enumerate() {
            match machine == spared {
                true => node.take_down(Ending::Stop, u64::MAX),
                false => node.take_down(Ending::PowerLoss(0), 0),
            }
        }
        self.run_for(self.plan.new_branch_ms)
    }

    /// Checks the group while it refuses the node `odd`, and follows the runbook.
    fn resolve(&mut self, odd: Machine) -> Verdict {
        self.counts.mark(match self.plan.accident {
            Accident::Wiped => "forks_of_wiped",
            Accident::RolledBack => "forks_of_rolled_back",
            Accident::LostTail => "forks_of_lost_tail",
        });
        let other = (odd + 1) % NODES;
        self.run_until(CONTAINED, |world| {
            let node = world.voters.nodes[other].running();
            node.is_some_and(|node| node.queue_bounds(TOPIC, 0).1 >= 1 << 32)
        })?;
        if self.serves_a_pull(odd)? && self.odd_node() == Some(odd) {
            return violated(CONTAINED, format!("the refused node n{odd} serves"));
        }
        if self.plan.empties_wrong_node && self.plan.accident != Accident::LostTail {
            self.empty(other)?;
            self.run_for(SETTLE_MS)?;
            let evidence = format!("the empty node n{other} has chosen a history");
            return require(!self.is_ready(other), CONTAINED, evidence);
        }
        self.empty(odd)?;
        self.run_until(CONTINUES, World::is_whole)?;
        self.may_be_forked = false;
        if self.serves_a_pull(odd)? {
            self.counts.mark("resolved");
        }
        self.require_writes()
    }

    /// Returns the node that both other nodes refuse.
    fn odd_node(&self) -> Option<Machine> {
        let refusals = |odd| {
            self.voters
                .running()
                .filter(|node| refused_by(node) == [odd])
                .count()
        };
        (0..NODES).find(|odd| refusals(*odd) == NODES - 1)
    }

    /// Returns whether a consumer receives a message from the node.
    fn serves_a_pull(&mut self, machine: Machine) -> Result<bool, Violation> {
        let first = self.voters.nodes[machine]
            .running()
            .map_or(0, |node| node.queue_bounds(TOPIC, 0).0);
        let (clients, is_served) = (self.voters.clients.clone(), Rc::new(Cell::new(false)));
        let result = is_served.clone();
        self.voters.simulation.scheduler.spawn(async move {
            if let Ok(connection) = connect(&clients, address(machine)).await {
                let pull = Pull::new("TOOLS_CONSUMER", TOPIC, 0, first);
                result.set(connection.call(pull.request()).await.is_ok());
            }
        });
        self.run_for(1000)?;
        Ok(is_served.get())
    }

    fn is_ready(&self, machine: Machine) -> bool {
        self.voters.nodes[machine]
            .running()
            .is_some_and(|node| node.group.view().borrow().ready)
    }

    /// Returns whether all nodes serve, and none refuses another.
    fn is_whole(&self) -> bool {
        (0..NODES).all(|machine| self.is_ready(machine))
            && check_one_history(self.voters.running()).is_ok()
    }

    /// Returns whether the rules for empty directories leave the group without a majority.
    fn is_resync_blocked(&self) -> bool {
        let nodes = self.voters.nodes.iter();
        let empty = nodes.filter(|node| has_file(node, "unfilled")).count();
        let is_forked = check_one_history(self.voters.running()).is_err();
        empty + usize::from(is_forked) > 1
    }

    fn empty_disk(&self, machine: Machine) -> FaultyFiles {
        Member::new(self.voters.now_ms, machine, DISK_LATENCY_MAX_MS).disk
    }

    fn empty(&mut self, machine: Machine) -> Verdict {
        self.stop(&[machine])?;
        self.mount(machine, (self.empty_disk(machine), Observed::default()));
        Ok(())
    }

    /// Starts a stopped node with another volume, and returns its previous volume.
    fn mount(
        &mut self,
        machine: Machine,
        (disk, observed): (FaultyFiles, Observed),
    ) -> (FaultyFiles, Observed) {
        self.note(format_args!("n{machine} gets another volume"));
        self.voters.nodes[machine].start_ms = 0;
        (
            std::mem::replace(&mut self.voters.nodes[machine].disk, disk),
            std::mem::replace(&mut self.observed[machine], observed),
        )
    }

    fn stop(&mut self, machines: &[Machine]) -> Verdict {
        for machine in machines {
            let ending = self.some_ending();
            self.voters.nodes[*machine].take_down(ending, u64::MAX);
        }
        self.run_until(CONTINUES, |world| {
            machines
                .iter()
                .all(|machine| world.voters.nodes[*machine].process.is_none())
        })
    }

    /// Returns a way to end a process that loses no acknowledged entry.
    fn some_ending(&mut self) -> Ending {
        match *pick(
            &[Ending::Crash, Ending::Stop, Ending::PowerLoss(0)],
            &mut self.rng,
        ) {
            Ending::PowerLoss(_) if self.plan.accident == Accident::LostTail => Ending::Crash,
            ending => ending,
        }
    }

    fn require_writes(&mut self) -> Verdict {
        let before = self.acknowledged.get();
        self.run_until(CONTINUES, |world| world.acknowledged.get() > before + 5)
    }

    fn run_until(&mut self, invariant: &str, is_done: impl Fn(&World) -> bool) -> Verdict {
        self.eventually(PATIENCE_MS, |world| {
            let views = world.voters.running().map(|node| {
                let view = node.group.view();
                format!("{:?} refuses {:?}\n", *view.borrow(), refused_by(node))
            });
            require(is_done(world), invariant, views.collect::<String>())
        })
    }

    fn run_for(&mut self, ms: u64) -> Verdict {
        (0..ms / STEP_MS).try_for_each(|_| self.step())
    }

    /// Runs for `ms`, and restarts or isolates a node about every three seconds.
    fn run_with_faults(&mut self, ms: u64) -> Verdict {
        for _ in 0..ms / STEP_MS {
            let (machine, end_ms) = (
                self.rng.below(NODES),
                self.voters.now_ms + between(&mut self.rng, 0..3000),
            );
            match self.rng.below(300) {
                0 => {
                    let ending = self.some_ending();
                    self.voters.nodes[machine].take_down(ending, end_ms);
                }
                1 if !self.voters.awaits_repair() => {
                    self.note(format_args!("n{machine} is isolated until {end_ms} ms"));
                    self.voters.isolate(machine, end_ms);
                }
                _ => {}
            }
            self.step()?;
        }
        Ok(())
    }

    fn check(&mut self) -> Verdict {
        let running = || {
            (0..NODES).filter_map(|machine| Some((machine, self.voters.nodes[machine].running()?)))
        };
        for (machine, node) in running() {
            self.observed[machine].update(machine, node)?;
        }
        for (at, leader) in running().filter(|(_, node)| node.leader_term().is_some()) {
            for (machine, _) in running().filter(|(_, node)| replicates(leader, node)) {
                self.observed[at].check_same(&self.observed[machine], (at, machine))?;
            }
        }
        match self.may_be_forked {
            true => Ok(()),
            false => check_one_history(running().map(|(_, node)| node)),
        }
    }
}
