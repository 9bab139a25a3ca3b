//! The nodes of a run, and the steps of a round.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use quorumlog::broker::status::health::State;
use quorumlog::config::Config;

use super::plan::{Event, Plan, Round, links};
use super::probe::Client;
use super::rules::{Faults, LIVENESS, STATUS, require};
use crate::check::counts::Counters;
use crate::check::step::{Verdict, Violation, check_digests, check_one_history, step_processes};
use crate::host::broker::NodeHandles;
use crate::host::process::broker_config;
use crate::host::simulation::Simulation;
use crate::host::tcp::{Dns, Firewall, Machine, Rules};
use crate::host::voter::RESERVE;
use crate::member::{Member, address};
use crate::trace::Trace;

const STEP_MS: u64 = 5;
/// Time in which a probe must follow a fault that leaves the leader in place, in milliseconds.
const PROBE_MS: u64 = 2000;
/// Time in which elections end and the routes follow a fault, in milliseconds.
const SETTLE_MS: u64 = 6500;
/// Time from the request of a transfer until a node accepts sends again, in milliseconds.
const TRANSFER_MS: u64 = 1500;
/// Time in which a group without faults must become healthy, in milliseconds.
const HEAL_MS: u64 = 15_000;

pub(super) struct World {
    plan: Plan,
    simulation: Simulation,
    nodes: Vec<Member>,
    client: Client,
    /// The highest term that has had a leader, and that leader.
    term: u64,
    leader: Machine,
    counts: Counters,
    trace: Arc<Trace>,
    now_ms: u64,
}

fn config(plan: &Plan, node: Machine) -> Config {
    let peers: Vec<_> = (0..plan.voters)
        .map(|peer| format!("n{peer}-{}.test:40911", address(peer).ip()))
        .collect();
    let keys = format!(
        "enableDLegerCommitLog=true\ndLegerGroup=sim\ndLegerPeers={}\ndLegerSelfId=n{node}\n\
         slaveReadEnable={}\nbrokerDeduplication=false\ndiskReserveBytes={RESERVE}\n",
        peers.join(";"),
        plan.slave_read,
    );
    broker_config(address(node).ip(), 64 << 10, &keys)
}

impl World {
    pub fn new(plan: Plan, trace: Arc<Trace>) -> World {
        let simulation = Simulation::new(plan.seed, 2);
        World {
            client: Client(simulation.network.attach(
                plan.voters,
                address(plan.voters).ip(),
                false,
            )),
            nodes: (0..plan.voters)
                .map(|node| Member::new(plan.seed, node, 2))
                .collect(),
            plan,
            simulation,
            term: 0,
            leader: 0,
            counts: Counters::default(),
            trace,
            now_ms: 0,
        }
    }

    pub fn run(&mut self) -> Verdict {
        self.heal()?;
        let prepared = self.ask(self.client.clone().prepare(self.leader))?;
        require(prepared.is_some(), LIVENESS, "the topic was not created")?;
        self.wait(1000)?;
        for round in self.plan.rounds.clone() {
            let context = format!("from the leader n{}: {round:?}", self.leader);
            self.trace.note(&context);
            self.play(&round)
                .and_then(|()| self.heal())
                .map_err(|mut violation| {
                    violation.evidence += &format!("; {context}");
                    violation
                })?;
        }
        Ok(())
    }

    pub fn into_counts(mut self) -> Counters {
        self.trace.note_traffic(&self.simulation.network);
        self.counts.set("simulated_ms", self.now_ms);
        self.counts
    }

    fn step(&mut self) -> Verdict {
        for (machine, node) in self.nodes.iter_mut().enumerate() {
            node.reap_if_ended(&mut self.simulation, &self.trace)?;
            if node.is_due(self.now_ms) {
                node.start(
                    &mut self.simulation,
                    &self.trace,
                    config(&self.plan, machine),
                    Arc::default(),
                );
            }
            let term = node.running().and_then(NodeHandles::leader_term);
            if let Some(term) = term.filter(|term| *term > self.term) {
                self.trace
                    .note(format_args!("n{machine} leads in term {term}"));
                (self.term, self.leader) = (term, machine);
            }
        }
        self.now_ms += STEP_MS;
        step_processes(&mut self.simulation, STEP_MS)
    }

    fn wait(&mut self, ms: u64) -> Verdict {
        (0..ms / STEP_MS).try_for_each(|_| self.step())
    }

    /// Runs the nodes until a client's `requests` have ended.
    fn ask<T: 'static>(
        &mut self,
        requests: impl Future<Output = T> + 'static,
    ) -> Result<T, Violation> {
        let result = Rc::new(Cell::new(None));
        let sender = result.clone();
        let process = self
            .simulation
            .scheduler
            .spawn(async move { sender.set(Some(requests.await)) });
        loop {
            self.step()?;
            if let Some(result) = result.take() {
                self.simulation.scheduler.kill(process);
                return Ok(result);
            }
        }
    }

    /// Ends all faults, and waits until the group is healthy.
    fn heal(&mut self) -> Verdict {
        self.simulation.network.set_firewall(Rules::new());
        self.simulation.network.set_dns(Dns::default());
        self.nodes.iter().for_each(|node| node.disk.set_free(None));
        let deadline_ms = self.now_ms + HEAL_MS;
        loop {
            let health = self
                .ask(self.client.clone().report(self.leader))?
                .map(|report| report.health);
            self.wait(500)?;
            if health
                .as_ref()
                .is_some_and(|health| health.state == State::Healthy)
            {
                check_one_history(self.nodes.iter().filter_map(Member::running))?;
                return check_digests(self.nodes.iter().filter_map(Member::running));
            }
            require(
                self.now_ms < deadline_ms,
                STATUS,
                format!("without faults: {health:?}"),
            )?;
        }
    }

    fn play(&mut self, round: &Round) -> Verdict {
        let (first, first_term, voters) = (self.leader, self.term, self.plan.voters);
        let machine = |node: Machine| (first + node) % voters;
        let rules = round
            .rules
            .iter()
            .map(|((from, to), rule)| ((machine(*from), machine(*to)), *rule));
        let mut faults = Faults {
            voters,
            rules: rules.collect(),
            restarted: None,
        };
        self.simulation.network.set_firewall(faults.rules.clone());
        self.simulation.network.set_dns(round.dns);
        if round.dns.delay_ms > 0 {
            self.counts.add("rounds_with_slow_lookups");
        }
        let mut must_serve = faults.dials_majority(first);
        self.wait(round.event.map_or(0, |_| round.event_after_ms))?;
        let begun_ms = self.now_ms;
        match round.event {
            None if must_serve => self.check_early_probes(&faults)?,
            None => {}
            Some(Event::Transfer(to)) => self.transfer(machine(to), must_serve)?,
            Some(Event::Restart(node, ending)) => {
                faults.restarted = Some(machine(node));
                self.nodes[machine(node)].take_down(ending, self.now_ms + 1000);
                self.wait(2000 + round.dns.delay_ms)?;
            }
            Some(Event::FullDisk) => {
                self.nodes[first].disk.set_free(Some(RESERVE / 8 * 7));
                // The leader must dial a successor, and a majority with space that the successor
                // dials.
                let helpers = |from| {
                    (0..voters)
                        .filter(|to| {
                            *to != first && faults.dials(first, *to) && faults.dials(from, *to)
                        })
                        .count()
                };
                must_serve &= (1..voters)
                    .map(machine)
                    .any(|to| faults.dials(first, to) && helpers(to) > voters / 2);
                must_serve &= round.event_after_ms > 0;
            }
            Some(Event::Outage) => {
                self.simulation
                    .network
                    .set_firewall(links(voters).map(|link| (link, Firewall::Drops)).collect());
                self.wait(6000)?;
                self.simulation.network.set_firewall(faults.rules.clone());
            }
        }
        self.wait(
            round
                .event
                .map_or(SETTLE_MS.saturating_sub(self.now_ms - begun_ms), |_| {
                    SETTLE_MS
                }),
        )?;
        let stable_term = if must_serve && round.event.is_none() {
            first_term
        } else {
            self.term
        };
        self.check_settled(&faults, first, must_serve, stable_term)
    }

    /// Checks that the nodes which cannot dial the leader soon fail their probe.
    fn check_early_probes(&mut self, faults: &Faults) -> Verdict {
        self.wait(PROBE_MS)?;
        for node in 0..faults.voters {
            let report = self.ask(self.client.clone().report(node))?;
            let is_ready = report.is_some_and(|report| report.is_ready_for_writes());
            require(
                is_ready == (faults.dials(node, self.leader) && faults.dials(self.leader, node)),
                LIVENESS,
                format!("n{node} is ready: {is_ready}"),
            )?;
        }
        Ok(())
    }

    /// Requests a transfer, and checks its response and the pause of the writes.
    fn transfer(&mut self, to: Machine, must_serve: bool) -> Verdict {
        let (deadline_ms, term) = (self.now_ms + TRANSFER_MS, self.term);
        let response = self.ask(self.client.clone().elect(self.leader, to))?;
        let has_succeeded = response.as_ref().is_some_and(|response| response.code == 0);
        require(
            !has_succeeded || self.leader == to,
            LIVENESS,
            "a failed transfer returns OK",
        )?;
        while must_serve
            && self.nodes[self.leader]
                .running()
                .is_none_or(|node| node.group.lease_read().is_err())
        {
            require(
                self.now_ms < deadline_ms,
                LIVENESS,
                format!("no leader after the transfer: {response:?}"),
            )?;
            self.step()?;
        }
        self.counts.add(match (has_succeeded, self.term > term) {
            (true, _) => "transfers",
            (false, true) => "failed_transfers",
            (false, false) => "refused_transfers",
        });
        Ok(())
    }

    /// Checks all nodes. No leader may be elected after `stable_term`.
    fn check_settled(
        &mut self,
        faults: &Faults,
        first: Machine,
        must_serve: bool,
        stable_term: u64,
    ) -> Verdict {
        let (client, voters) = (self.client.clone(), faults.voters);
        let seen = self
            .ask(async move { client.observe(voters).await })?
            .unwrap_or_default();
        require(
            !seen.is_empty(),
            LIVENESS,
            "a node returns no report or no route",
        )?;
        let leader = &seen[self.leader];
        require(
            self.term == stable_term,
            LIVENESS,
            format!("an election in term {}", self.term),
        )?;
        require(
            leader.accepts_sends || !must_serve,
            LIVENESS,
            leader.report.health.to_string(),
        )?;
        seen.iter()
            .filter(|node| !node.accepts_sends)
            .for_each(|_| self.counts.add("unready_nodes"));
        if self.leader != first {
            self.counts.add("leader_changes");
        }
        faults.check(&seen, self.leader, first)
    }
}
