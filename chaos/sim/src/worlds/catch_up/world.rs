//! The nodes of a run, and its steps.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::join_all;
use quorumlog_client::status::{GroupReport, State};
use quorumlog_config::Config;
use quorumlog_protocol::access::{Credentials, Secret};

use super::client::{ANONYMOUS_CODES, Client, INITIAL, Observation, PASSWORD, TOPIC, user};
use super::plan::{Event, Fault, Plan};
use super::rules::{AGREEMENT, DUE_AFTER_MS, UNROUTED_AFTER_MS, check_last_node, version_of};
use crate::check::counts::Counters;
use crate::check::step::{check_digests, check_one_history};
use crate::check::verdict::{Verdict, Violation, require};
use crate::driver::{Driver, Outcome};
use crate::host::simulation::Ending;
use crate::host::tcp::Machine;
use crate::member::{Member, NODES, Voters, config_with_default_timers};
use crate::trace::Trace;

const STEP_MS: u64 = 5;
const DISK_MS: u64 = 2;
/// The pause between two rounds of changes and checks, in milliseconds.
const PAUSE_MS: u64 = 300;
/// Time in which a group without faults must become healthy, in milliseconds.
const HEAL_MS: u64 = 15_000;
/// Time in which a node must notice that it is alone, in milliseconds.
const ALONE_MS: u64 = 2000;
/// The size of the largest packet that passes a black hole.
const PACKET_BYTES_MAX: usize = 1400;
const SERVES: &str = "I-20 the group serves requests without faults";

struct World {
    plan: Plan,
    voters: Voters,
    client: Client,
    counts: Counters,
    /// The node that falls behind.
    follower: Machine,
    /// The time at which each version was acknowledged, if it was. The index is the version.
    versions: Vec<Option<u64>>,
    /// The last time at which the follower was not known to fail its probe.
    ready_ms: u64,
    /// Whether the follower has passed a probe since the last step.
    was_ready: Rc<Cell<bool>>,
    /// The highest version in the routes that the follower has returned.
    routed: Option<i32>,
}

fn config(plan: &Plan, node: Machine) -> Config {
    let mut keys = format!("slaveReadEnable={}\n", plan.slave_read);
    if plan.has_group_address {
        keys += "brokerGroupAddress=10.0.0.100:10911\n";
    }
    let mut config = config_with_default_timers(node, 1 << 20, &keys);
    config.write_fronts = !plan.has_group_address;
    config.front_port = config.listen_port + 1;
    // The parser would require a cluster secret, whose TLS is not deterministic.
    let auth = &mut config.security.auth;
    auth.authenticates = plan.has_users;
    auth.anonymous_codes = ANONYMOUS_CODES.into();
    auth.initial_users = vec![Credentials {
        username: user(INITIAL),
        password: Secret::new(PASSWORD),
    }];
    config
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let voters = Voters::new(plan.seed, NODES, 2, DISK_MS, trace);
    let mut world = World {
        client: Client(voters.clients.clone()),
        plan,
        voters,
        counts: Counters::default(),
        follower: 0,
        versions: vec![None],
        ready_ms: 0,
        was_ready: Rc::default(),
        routed: None,
    };
    let verdict = world.run();
    world.voters.finish(verdict, world.counts)
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.voters.now_ms
    }

    fn step(&mut self) -> Verdict {
        if self.was_ready.take() {
            self.ready_ms = self.now_ms();
        }
        let voters = &mut self.voters;
        voters.start_due(|node| config(&self.plan, node.machine))?;
        voters.observe_leader(|| self.counts.add("leader_changes"));
        voters.advance(STEP_MS)
    }
}

impl World {
    fn run(&mut self) -> Verdict {
        self.heal()?;
        self.follower = (self.voters.leader + 1) % NODES;
        require(self.change()?, SERVES, "the topic was not created")?;
        self.wait(DUE_AFTER_MS)?;
        self.fall_behind()?;
        let probe = self
            .client
            .clone()
            .probe(self.follower, self.was_ready.clone());
        self.voters.simulation.scheduler.spawn(probe);
        self.ready_ms = self.now_ms();
        self.check_for(self.plan.duration_ms / 2)?;
        if let Some(event) = self.plan.event {
            self.play(event)?;
        }
        self.check_for(self.plan.duration_ms / 2)?;
        self.heal()?;
        self.ready_ms = self.now_ms();
        self.check_for(DUE_AFTER_MS)?;
        check_one_history(self.voters.running())?;
        check_digests(self.voters.running())
    }

    /// Runs the nodes until the client's `requests` have ended.
    fn ask<T: 'static>(
        &mut self,
        requests: impl AsyncFnOnce(Client) -> T + 'static,
    ) -> Result<T, Violation> {
        let client = self.client.clone();
        self.run_client(|world| &mut world.voters.simulation.scheduler, async move {
            requests(client).await
        })
    }

    fn others(&self) -> [Machine; 2] {
        [1, 2].map(|distance| (self.follower + distance) % NODES)
    }

    /// Ends all faults, and waits until the group is healthy and every node is ready.
    fn heal(&mut self) -> Verdict {
        self.voters.heal();
        let network = &self.voters.simulation.network;
        for from in self.others() {
            network.set_bandwidth(from, self.follower, None);
            network.set_black_hole(from, self.follower, None);
        }
        let deadline_ms = self.now_ms() + HEAL_MS;
        for node in 0..NODES {
            loop {
                self.wait(PAUSE_MS)?;
                let report = self.ask(async move |client| client.report(node).await)?;
                let seen = report.map(|report| (report.is_ready_for_writes(), report.health));
                if matches!(&seen, Some((true, health)) if health.state == State::Healthy) {
                    break;
                }
                let evidence = format!("without faults, n{node} reports {seen:?}");
                require(self.now_ms() < deadline_ms, AGREEMENT, evidence)?;
            }
        }
        Ok(())
    }

    /// Writes the next version, and returns whether it was acknowledged.
    fn change(&mut self) -> Result<bool, Violation> {
        let leader = self.voters.leader;
        let version = self.versions.len() as i32;
        let changed = self.ask(async move |client| client.change(leader, version).await)?;
        self.versions.push(changed.map(|()| self.voters.now_ms));
        Ok(changed.is_some())
    }

    /// Applies the fault, and returns when the follower can begin to catch up.
    fn fall_behind(&mut self) -> Verdict {
        let follower = self.follower;
        let leader = self.voters.leader;
        let network = self.voters.simulation.network.clone();
        match self.plan.fault {
            Fault::BlackHole => {
                network.set_black_hole(leader, follower, Some(PACKET_BYTES_MAX));
                // No node can notice the fault before a large packet is lost.
                self.change()?;
                return self.wait(DUE_AFTER_MS);
            }
            Fault::Partition => self.voters.isolate(follower, u64::MAX),
            Fault::Crash | Fault::Wipe => self.crash(follower, u64::MAX),
        }
        let bytes = self.plan.bytes_per_ms * self.plan.duration_ms as usize;
        let filled = self.ask(async move |client| client.fill(leader, bytes).await)?;
        require(filled.is_some() && self.change()?, SERVES, "a write failed")?;
        if self.plan.fault == Fault::Wipe {
            self.voters.nodes[follower] = Member::new(self.plan.seed, follower, DISK_MS);
        }
        for from in self.others() {
            network.set_bandwidth(from, follower, Some(self.plan.bytes_per_ms));
        }
        self.voters.heal();
        Ok(())
    }

    fn crash(&mut self, node: Machine, start_ms: u64) {
        self.voters.nodes[node].take_down(Ending::Crash, start_ms);
    }

    fn play(&mut self, event: Event) -> Verdict {
        self.voters.trace.note(format_args!("{event:?}"));
        let leader = self.voters.leader;
        match event {
            Event::Transfer => {
                let [one, other] = self.others();
                let successor = if leader == one { other } else { one };
                self.ask(async move |client| client.elect(leader, successor).await)?;
            }
            Event::LeaderCrash => {
                self.crash(leader, self.now_ms() + 2000);
                // The restarted name server must learn the verdict again.
                self.ready_ms = self.now_ms();
            }
            Event::MajorityLoss { restarts } => self.lose_majority(restarts)?,
        }
        Ok(())
    }

    fn lose_majority(&mut self, restarts: bool) -> Verdict {
        let follower = self.follower;
        for node in self.others() {
            self.crash(node, u64::MAX);
            // A dead leader appears to work until its data in flight has arrived, which can take
            // any time on a thin link.
            let network = &self.voters.simulation.network;
            network.set_bandwidth(node, follower, None);
        }
        self.wait(DUE_AFTER_MS)?;
        if restarts {
            // Only the log survives a restart.
            self.routed = self.applied_version();
            self.crash(follower, 0);
            self.wait(ALONE_MS)?;
        }
        let route = self.ask(async move |client| client.route(follower).await)?;
        let sent = self.ask(async move |client| client.send(follower, INITIAL).await)?;
        self.counts.add("last_nodes");
        self.voters.heal();
        self.ready_ms = self.now_ms();
        check_last_node(&route, &sent, self.routed)
    }

    /// Returns the version of the follower's own state.
    fn applied_version(&self) -> Option<i32> {
        let store = &self.voters.nodes[self.follower].running()?.store;
        store.topic(TOPIC).map(|topic| topic.write_queues as i32)
    }

    /// Changes the state and checks all nodes, in rounds.
    fn check_for(&mut self, ms: u64) -> Verdict {
        let end_ms = self.now_ms() + ms;
        while self.now_ms() < end_ms {
            if self.change()? {
                self.check()?;
            } else {
                // No node is ready while the group accepts no writes.
                self.wait(PAUSE_MS)?;
                self.ready_ms = self.now_ms();
            }
        }
        Ok(())
    }

    fn check(&mut self) -> Verdict {
        let begun_ms = self.now_ms();
        let is_due = |at_ms: &Option<u64>| at_ms.is_some_and(|ms| ms + DUE_AFTER_MS <= begun_ms);
        let due = self.versions.iter().rposition(is_due);
        let due = due.expect("the first version is due") as i32;
        let seen = self.ask(async move |client| {
            join_all((0..NODES).map(|node| client.observe(node, due))).await
        })?;
        self.record(seen[self.follower].as_ref());
        let is_outdated = self.applied_version() < Some(due);
        // A route can show that the follower has become ready before its next probe does.
        self.wait(PAUSE_MS)?;
        let is_unready = self.ready_ms + UNROUTED_AFTER_MS <= begun_ms;
        for (node, own) in seen.iter().enumerate() {
            let Some(own) = own else { continue };
            own.check_service(node)?;
            let has_broken_link = node == self.follower && self.plan.fault == Fault::BlackHole;
            own.check_route(node, due, has_broken_link)?;
            if is_outdated {
                self.counts.add("checks_of_outdated_nodes");
                own.check_not_healthy(self.follower)?;
            }
            if is_unready {
                self.counts.add("checks_of_unready_nodes");
                own.check_not_offered(node, self.follower)?;
            }
        }
        Ok(())
    }

    /// Records the probe and the route of the follower.
    fn record(&mut self, seen: Option<&Observation>) {
        if seen.is_none_or(|seen| seen.reports.iter().any(GroupReport::is_ready_for_writes)) {
            self.ready_ms = self.now_ms();
        }
        self.routed = self
            .routed
            .max(seen.and_then(|seen| version_of(&seen.route)));
    }
}
