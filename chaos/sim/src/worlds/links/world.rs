//! The nodes of a run, and the steps of a round.

mod placement;

use std::sync::Arc;

use quorumlog_client::status::State;
use quorumlog_config::Config;

use super::plan::{Event, Plan, Round, links};
use super::probe::Client;
use super::rules::{Faults, LIVENESS, STATUS};
use crate::check::counts::Counters;
use crate::check::step::{check_digests, check_one_history};
use crate::check::verdict::{Verdict, Violation, require};
use crate::driver::{Driver, Outcome};
use crate::host::process::broker_config;
use crate::host::tcp::{Dns, Firewall, Machine, Network, Rules};
use crate::host::voter::RESERVE;
use crate::member::{Voters, address};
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

struct World {
    plan: Plan,
    voters: Voters,
    client: Client,
    counts: Counters,
    /// Whether a starting node's file prefers the next node as the leader.
    prefers_next: bool,
}

fn config(plan: &Plan, node: Machine, prefers_next: bool) -> Config {
    let peers: Vec<_> = (0..plan.voters)
        .map(|peer| format!("n{peer}-{}.test:40911", address(peer).ip()))
        .collect();
    let mut keys = format!(
        "enableDLegerCommitLog=true\ndLegerGroup=sim\ndLegerPeers={}\ndLegerSelfId=n{node}\n\
         slaveReadEnable={}\nbrokerDeduplication=false\ndiskReserveBytes={RESERVE}\n",
        peers.join(";"),
        plan.slave_read,
    );
    if prefers_next {
        keys += &format!("preferredLeaderId=n{}\n", (node + 1) % plan.voters);
    }
    broker_config(address(node).ip(), 64 << 10, &keys)
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let voters = Voters::new(plan.seed, plan.voters, 2, 2, trace);
    let mut world = World {
        client: Client(voters.clients.clone()),
        plan,
        voters,
        counts: Counters::default(),
        prefers_next: false,
    };
    let verdict = world.run();
    world.voters.finish(verdict, world.counts)
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.voters.now_ms
    }

    fn step(&mut self) -> Verdict {
        let voters = &mut self.voters;
        voters.start_due(|node| config(&self.plan, node.machine, self.prefers_next))?;
        voters.observe_leader(|| {});
        voters.advance(STEP_MS)
    }
}

impl World {
    fn network(&self) -> &Network {
        &self.voters.simulation.network
    }

    fn run(&mut self) -> Verdict {
        self.heal()?;
        let prepared = self.ask(self.client.clone().prepare(self.voters.leader))?;
        require(prepared.is_some(), LIVENESS, "the topic was not created")?;
        self.wait(1000)?;
        for round in self.plan.rounds.clone() {
            let context = format!("from the leader n{}: {round:?}", self.voters.leader);
            self.voters.trace.note(&context);
            self.play(&round)
                .and_then(|()| self.heal())
                .map_err(|mut violation| {
                    violation.evidence += &format!("; {context}");
                    violation
                })?;
        }
        self.plan
            .handicap
            .map_or(Ok(()), |handicap| self.place(handicap))
    }

    fn wait(&mut self, ms: u64) -> Verdict {
        (0..ms / STEP_MS).try_for_each(|_| self.step())
    }

    /// Runs the nodes until a client's `requests` have ended.
    fn ask<T: 'static>(
        &mut self,
        requests: impl Future<Output = T> + 'static,
    ) -> Result<T, Violation> {
        self.run_client(|world| &mut world.voters.simulation.scheduler, requests)
    }

    /// Ends all faults, and waits until the group is healthy.
    fn heal(&mut self) -> Verdict {
        self.network().set_firewall(Rules::new());
        self.network().set_dns(Dns::default());
        self.voters
            .nodes
            .iter()
            .for_each(|node| node.disk.set_free(None));
        let deadline_ms = self.voters.now_ms + HEAL_MS;
        loop {
            let health = self
                .ask(self.client.clone().report(self.voters.leader))?
                .map(|report| report.health);
            self.wait(500)?;
            if health
                .as_ref()
                .is_some_and(|health| health.state == State::Healthy)
            {
                check_one_history(self.voters.running())?;
                return check_digests(self.voters.running());
            }
            let evidence = format!("without faults: {health:?}");
            require(self.voters.now_ms < deadline_ms, STATUS, evidence)?;
        }
    }

    fn play(&mut self, round: &Round) -> Verdict {
        let (first, first_term, voters) = (self.voters.leader, self.voters.term, self.plan.voters);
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
        self.network().set_firewall(faults.rules.clone());
        self.network().set_dns(round.dns);
        if round.dns.delay_ms > 0 {
            self.counts.add("rounds_with_slow_lookups");
        }
        let mut must_serve = faults.dials_majority(first);
        self.wait(round.event.map_or(0, |_| round.event_after_ms))?;
        let begun_ms = self.voters.now_ms;
        match round.event {
            None if must_serve => self.check_early_probes(&faults)?,
            None => {}
            Some(Event::Transfer(to)) => self.transfer(machine(to), must_serve)?,
            Some(Event::Restart(node, ending)) => {
                faults.restarted = Some(machine(node));
                self.voters.nodes[machine(node)].take_down(ending, self.voters.now_ms + 1000);
                self.wait(2000 + round.dns.delay_ms)?;
            }
            Some(Event::FullDisk) => {
                self.voters.nodes[first]
                    .disk
                    .set_free(Some(RESERVE / 8 * 7));
                must_serve &= faults.has_successor(first) && round.event_after_ms > 0;
            }
            Some(Event::Outage) => {
                self.network()
                    .set_firewall(links(voters).map(|link| (link, Firewall::Drops)).collect());
                self.wait(6000)?;
                self.network().set_firewall(faults.rules.clone());
            }
        }
        self.wait(match round.event {
            Some(_) => SETTLE_MS,
            None => SETTLE_MS.saturating_sub(self.voters.now_ms - begun_ms),
        })?;
        let stable_term = if must_serve && round.event.is_none() {
            first_term
        } else {
            self.voters.term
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
                is_ready
                    == (faults.dials(node, self.voters.leader)
                        && faults.dials(self.voters.leader, node)),
                LIVENESS,
                format!("n{node} is ready: {is_ready}"),
            )?;
        }
        Ok(())
    }

    /// Requests a transfer, and checks its response and the pause of the writes.
    fn transfer(&mut self, to: Machine, must_serve: bool) -> Verdict {
        let (deadline_ms, term) = (self.voters.now_ms + TRANSFER_MS, self.voters.term);
        let response = self.ask(self.client.clone().elect(self.voters.leader, to))?;
        let has_succeeded = response.as_ref().is_some_and(|response| response.code == 0);
        require(
            !has_succeeded || self.voters.leader == to,
            LIVENESS,
            "a failed transfer returns OK",
        )?;
        while must_serve && !self.leader_has_lease() {
            let evidence = format!("no leader after the transfer: {response:?}");
            require(self.voters.now_ms < deadline_ms, LIVENESS, evidence)?;
            self.step()?;
        }
        self.counts
            .add(match (has_succeeded, self.voters.term > term) {
                (true, _) => "transfers",
                (false, true) => "failed_transfers",
                (false, false) => "refused_transfers",
            });
        Ok(())
    }

    fn leader_has_lease(&self) -> bool {
        let leader = &self.voters.nodes[self.voters.leader];
        let (Some(process), Some(node)) = (&leader.process, leader.running()) else {
            return false;
        };
        let scheduler = &self.voters.simulation.scheduler;
        scheduler.inspect(process.id, || node.group.lease_read().is_ok())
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
        let evidence = "a node returns no report or no route";
        require(!seen.is_empty(), LIVENESS, evidence)?;
        let leader = &seen[self.voters.leader];
        let evidence = format!("an election in term {}", self.voters.term);
        require(self.voters.term == stable_term, LIVENESS, evidence)?;
        let evidence = leader.report.health.to_string();
        require(leader.accepts_sends || !must_serve, LIVENESS, evidence)?;
        seen.iter()
            .filter(|node| !node.accepts_sends)
            .for_each(|_| self.counts.add("unready_nodes"));
        if self.voters.leader != first {
            self.counts.add("leader_changes");
        }
        faults.check(&seen, self.voters.leader, first)
    }
}
