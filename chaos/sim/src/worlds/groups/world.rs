//! The processes of a run, and the steps of a round.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{FRONT, Frame};

use super::clients::{Action, Consumer, call, change_topic, remove_voter};
use super::plan::{Change, Fault, GROUPS, Group, Node, Plan, Round, STANDALONE, TOPICS};
use super::probe::{MEMBERS, Queues, ROUTES, check_members, check_routes};
use crate::check::counts::Counters;
use crate::check::verdict::{Verdict, Violation, require};
use crate::driver::{Driver, Outcome};
use crate::host::name_server;
use crate::host::simulation::{Ending, Process};
use crate::host::tcp::Machine;
use crate::member::{NODES, Voters, address};
use crate::trace::Trace;

const STEP_MS: u64 = 20;
/// Time in which an invariant must begin to hold, in milliseconds. It is below the interval of
/// 30 s at which nodes repeat their registrations, and clients their heartbeats.
const SETTLE_MS: u64 = 15_000;
const RETRY_MS: u64 = 700;
/// The end of a fault that lasts until [`Voters::heal`].
const UNTIL_HEALED: u64 = u64::MAX;
/// The sorted client ids of a round's consumers.
const CONSUMERS: &[&str] = &["leaves", "moves", "stays"];

/// The verdict of a client, which may try again. The error is a violation that ends the run.
type Attempt = Result<Verdict, Violation>;

struct World {
    plan: Plan,
    /// The nodes of both groups.
    voters: Voters,
    standalone: Option<Process>,
    removed: Option<Machine>,
    counts: Counters,
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let mut world = World {
        voters: Voters::new(plan.seed, plan.nodes, 2, 2, trace),
        plan,
        standalone: None,
        removed: None,
        counts: Counters::default(),
    };
    let verdict = world.run();
    world.voters.finish(verdict, world.counts)
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.voters.now_ms
    }

    fn step(&mut self) -> Verdict {
        self.voters
            .start_due(|node| self.plan.config(node.machine))?;
        self.voters.advance(STEP_MS)
    }
}

impl World {
    fn run(&mut self) -> Verdict {
        self.restart_standalone(false);
        for (topic, groups) in TOPICS {
            for &group in groups {
                let request = change_topic(Change {
                    group,
                    topic,
                    queues: 2,
                });
                self.settle(|world| world.administer(group, &request))?;
            }
        }
        self.settle(World::check_routes)?;
        for round in self.plan.rounds.clone() {
            let leaders = GROUPS.map(|group| self.leader(group));
            let context = format!("from the leaders {leaders:?}: {round:?}");
            self.voters.trace.note(&context);
            self.play(&round).map_err(|mut violation| {
                violation.evidence += &format!("; {context}");
                violation
            })?;
            if leaders != GROUPS.map(|group| self.leader(group)) {
                self.counts.add("leader_changes");
            }
        }
        // `settle` accepts routes that are correct only for a moment. These checks have no retry,
        // and span the interval at which all registrations are repeated.
        for _ in 0..2 {
            self.step_to(self.now_ms() + SETTLE_MS)?;
            self.check_routes()??;
        }
        Ok(())
    }

    fn play(&mut self, round: &Round) -> Verdict {
        let group = format!("readers-{}", round.seed);
        let actions = [(); 3].map(|()| Rc::new(Cell::new(Action::Heartbeat)));
        let consumers =
            [0, 1, 2].map(|at| self.start_consumer(at, &group, &actions[at], round.seed));
        self.eventually(SETTLE_MS, |_| {
            let have_joined = actions.iter().all(|next| next.get() == Action::Consume);
            require(have_joined, MEMBERS, "a heartbeat fails without faults")
        })?;
        round
            .faults
            .iter()
            .try_for_each(|fault| self.inject(*fault))?;
        let restarts = (0..NODES).filter(|node| self.is_down(*node)).count();
        self.step_to(self.now_ms() + round.wait_ms)?;
        actions[0].set(Action::Leave);
        actions[1].set(Action::Reconnect);
        if self
            .administer(round.change.group, &change_topic(round.change))?
            .is_ok()
        {
            self.counts.add("topic_changes");
        }
        self.step_to(self.now_ms() + round.wait_ms)?;
        if round.is_observable {
            self.settle(World::check_routes)?;
            self.counts.add("checks_during_faults");
        }
        self.voters.heal();
        if let Some(removed) = self.removed {
            self.take_down(removed, Ending::Stop);
        }
        self.step()?;
        self.settle(World::check_routes)?;

        // The members are kept in memory. They survive only if one node does, and a node that has
        // restarted can lose a departure.
        if restarts == NODES {
            actions[1..]
                .iter()
                .for_each(|next| next.set(Action::Heartbeat));
        }
        let mut allowed = vec![&CONSUMERS[1..]];
        allowed.extend((restarts > 0).then_some(CONSUMERS));
        let from = self.voters.clients.clone();
        self.settle(|world| {
            world.ask(check_members(from.clone(), group.clone(), allowed.clone()))
        })?;
        for consumer in consumers {
            self.voters.simulation.destroy(consumer, false);
        }
        Ok(())
    }

    fn inject(&mut self, fault: Fault) -> Verdict {
        let network = self.voters.simulation.network.clone();
        match fault {
            Fault::Down(node, ending) => self.take_down(self.machine(node), ending),
            Fault::GroupDown(group, ending) => {
                self.plan
                    .machines(group)
                    .for_each(|node| self.take_down(node, ending));
            }
            Fault::Pause(node) => {
                let process = self.voters.nodes[self.machine(node)].process.as_ref();
                if let Some(id) = process.map(|process| process.id) {
                    self.voters.simulation.scheduler.set_paused(id, true);
                    self.voters
                        .repair_at(UNTIL_HEALED, move |sim| sim.scheduler.set_paused(id, false));
                }
            }
            Fault::Isolate(node) => self.voters.isolate(self.machine(node), UNTIL_HEALED),
            Fault::Cut(a, b) => {
                let (a, b) = (self.machine(a), self.machine(b));
                network.cut(a, b);
                self.voters
                    .repair_at(UNTIL_HEALED, move |_| network.restore(a, b));
            }
            Fault::Mute(node) => {
                let node = self.machine(node);
                network.cut_one_way(node, STANDALONE);
                self.voters.repair_at(UNTIL_HEALED, move |_| {
                    network.restore_one_way(node, STANDALONE)
                });
            }
            Fault::RestartStandalone { loses_power } => self.restart_standalone(loses_power),
            Fault::Remove(node) => {
                let machine = self.machine(node);
                self.settle(|world| world.administer(node.0, &remove_voter(machine)))?;
                self.removed = Some(machine);
                self.counts.add("removed_voters");
            }
        }
        Ok(())
    }

    fn take_down(&mut self, node: Machine, ending: Ending) {
        self.voters.nodes[node].take_down(ending, UNTIL_HEALED);
    }

    fn is_down(&self, node: Machine) -> bool {
        self.voters.nodes[node].start_ms == UNTIL_HEALED
    }

    fn restart_standalone(&mut self, loses_power: bool) {
        let simulation = &mut self.voters.simulation;
        if let Some(process) = self.standalone.take() {
            simulation.destroy(process, loses_power);
        }
        let interface = simulation
            .network
            .attach(STANDALONE, address(STANDALONE).ip(), false);
        self.standalone = Some(simulation.start(STANDALONE, name_server::run(interface)));
    }

    fn start_consumer(
        &mut self,
        at: usize,
        group: &str,
        next: &Rc<Cell<Action>>,
        seed: u64,
    ) -> Process {
        let (simulation, machine) = (&mut self.voters.simulation, STANDALONE + 1 + at);
        let consumer = Consumer {
            id: CONSUMERS[at],
            group: group.to_string(),
            interface: simulation
                .network
                .attach(machine, address(machine).ip(), false),
            next: next.clone(),
        };
        simulation.start(machine, consumer.run(Rng::new(seed + at as u64)))
    }

    fn members(&self, group: Group) -> Vec<Machine> {
        self.plan
            .machines(group)
            .filter(|node| Some(*node) != self.removed)
            .collect()
    }

    /// Returns the leader with the highest term, or any member if no member leads.
    fn leader(&self, group: Group) -> Machine {
        let term = |node: &Machine| self.voters.nodes[*node].running()?.leader_term();
        self.members(group)
            .into_iter()
            .max_by_key(term)
            .expect("a group has members")
    }

    fn machine(&self, Node(group, at): Node) -> Machine {
        let (mut members, leader) = (self.members(group), self.leader(group));
        members.sort_by_key(|node| *node < leader);
        members[at]
    }

    /// Returns the queues that a topic's route must have, according to the leaders' state.
    fn expected_queues(&self, topic: &str) -> Queues {
        let of_group = |group: Group| {
            let stored = self.voters.nodes[self.leader(group)]
                .running()?
                .store
                .topic(topic)?;
            Some((group.name().to_string(), stored.write_queues as i32))
        };
        let mut queues: Queues = GROUPS.into_iter().filter_map(of_group).collect();
        let name = Group::Fronted.name();
        if let (1, Some(&count)) = (queues.len(), queues.get(name)) {
            let voters = self.members(Group::Fronted).into_iter();
            queues.extend(voters.map(|node| (format!("{name}{FRONT}n{node}"), count)));
            // The first front has no queues, whichever node leads.
            let (_, spare) = queues.iter_mut().nth(1).expect("a group has members");
            *spare = 0;
        }
        queues
    }

    fn check_routes(&mut self) -> Attempt {
        let members = GROUPS.into_iter().flat_map(|group| self.members(group));
        let nodes = members.filter(|node| !self.is_down(*node)).collect();
        let mut topics = TOPICS
            .map(|(topic, _)| (topic, self.expected_queues(topic)))
            .to_vec();
        // A node that is cut off from its leader cannot confirm that a topic does not exist.
        topics.retain(|(_, queues)| !queues.is_empty() || !self.voters.awaits_repair());
        self.ask(check_routes(self.voters.clients.clone(), nodes, topics))
    }

    /// Sends an operator's request to the leader of a group.
    fn administer(&mut self, group: Group, request: &Frame) -> Attempt {
        let response = call(
            self.voters.clients.clone(),
            self.leader(group),
            request.clone(),
        );
        self.ask(async move {
            let error = response.await.err();
            require(
                error.is_none(),
                ROUTES,
                format!("an operator's request fails: {error:?}"),
            )
        })
    }

    /// Runs the nodes until a client's `requests` have ended.
    fn ask(&mut self, requests: impl Future<Output = Verdict> + 'static) -> Attempt {
        let (process, result) = self.voters.simulation.scheduler.spawn_with_output(requests);
        loop {
            self.step()?;
            if let Some(verdict) = result.take() {
                self.voters.simulation.scheduler.kill(process);
                return Ok(verdict);
            }
        }
    }

    /// Repeats `attempt` until it passes, for at most [`SETTLE_MS`].
    fn settle(&mut self, attempt: impl Fn(&mut World) -> Attempt) -> Verdict {
        let deadline_ms = self.now_ms() + SETTLE_MS;
        loop {
            let verdict = attempt(self)?;
            if verdict.is_ok() || self.now_ms() > deadline_ms {
                return verdict;
            }
            self.step_to(self.now_ms() + RETRY_MS)?;
        }
    }
}
