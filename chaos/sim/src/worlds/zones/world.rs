//! The nodes of a run, and its steps.

mod slow;

use std::sync::Arc;
use std::time::Duration;

use super::clients::{Clients, TOPIC};
use super::plan::{Fault, Load, Plan, Slow};
use super::rules::{self, CALM, FAILOVER};
use crate::check::counts::Counters;
use crate::check::step::{check_digests, check_one_history};
use crate::check::verdict::{Verdict, Violation, require};
use crate::driver::{Driver, Outcome};
use crate::host::simulation::Ending;
use crate::host::tcp::{Buffers, Machine};
use crate::member::{Member, NODES, Voters, address, config_with_default_timers};
use crate::trace::Trace;

const STEP_MS: u64 = 1;
const DISK_MS: u64 = 2;
/// The time within which a node responds to a send.
const DEADLINE_MS: u64 = 2600;
/// The time from the start of the load to the fault.
const LOADED_MS: u64 = 2000;
/// The time within which an outage must end in a working leader or in refusals.
const SETTLED_MS: u64 = 6000;
/// The duration of an outage.
const OUTAGE_MS: u64 = SETTLED_MS + DEADLINE_MS;
/// The time after which a crashed leader starts again.
const RESTART_MS: u64 = 3000;
/// The time in which all nodes of a group without faults must catch up.
const HEAL_MS: u64 = 60_000;
/// A starved leader runs for the first of these times within each period of the second.
const STARVED_MS: (u64, u64) = (4, 300);
const STARVED_TIMERS: &str =
    "raftHeartbeatInterval=500\nraftElectionTimeoutMin=1500\nraftElectionTimeoutMax=3000\n";
/// The size of the largest packet that passes a black hole.
const PACKET_BYTES_MAX: usize = 1400;
const SERVES: &str = "I-20 the group serves requests without faults";

struct World {
    plan: Plan,
    voters: Voters,
    clients: Clients,
    counts: Counters,
    is_starving: bool,
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let voters = Voters::new(plan.seed, NODES, 1, DISK_MS, trace);
    let network = &voters.simulation.network;
    network.set_zones(Some(plan.zones));
    network.set_buffers(Buffers {
        bytes: 1 << 20,
        short_write_percent: 0,
    });
    let mut world = World {
        clients: Clients::new(voters.clients.clone()),
        plan,
        voters,
        counts: Counters::default(),
        is_starving: false,
    };
    let verdict = world.run();
    for sent in world.clients.sent.borrow().iter() {
        world.counts.add(sent.answer.counter());
    }
    world.voters.finish(verdict, world.counts)
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.voters.now_ms
    }

    fn step(&mut self) -> Verdict {
        let plan = &self.plan;
        let config = |node: &Member| {
            let timers = if plan.is_starved { STARVED_TIMERS } else { "" };
            let keys = format!("{timers}{}", plan.mode.keys());
            config_with_default_timers(node.machine, 8 << 20, &keys)
        };
        let voters = &mut self.voters;
        voters.start_due(config)?;
        voters.observe_leader(|| self.counts.add("leader_changes"));
        if let Some(process) = &voters.nodes[voters.leader].process {
            let is_paused = self.is_starving && voters.now_ms % STARVED_MS.1 >= STARVED_MS.0;
            let scheduler = &mut voters.simulation.scheduler;
            scheduler.set_paused(process.id, is_paused);
        }
        voters.advance(STEP_MS)
    }
}

impl World {
    fn run(&mut self) -> Verdict {
        self.catch_up()?;
        let leader = self.voters.leader;
        let is_created = self.ask(self.clients.clone().create_topic(leader))?;
        require(is_created, SERVES, "the topic was not created")?;
        if self.plan.fault == Some(Fault::Refill) {
            self.build_backlog()?;
        }
        self.wait(1000)?;
        self.start_clients();
        self.is_starving = self.plan.is_starved;
        if let Some(fault) = self.plan.fault {
            self.stay_calm(LOADED_MS)?;
            self.voters.trace.note(format_args!("{fault:?}"));
            self.play(fault)?;
            self.catch_up()?;
            self.wait(DEADLINE_MS)?;
        }
        match self.plan.fault {
            // These faults have lasted for the calm time.
            Some(Fault::Slow(Slow::AllLinks | Slow::AllDisks)) => self.stay_calm(LOADED_MS)?,
            _ => self.stay_calm(self.plan.calm_ms)?,
        }
        if self.plan.fault.is_none() && !self.plan.is_starved {
            self.check_no_downgrade(CALM)?;
        }
        self.is_starving = false;
        self.clients.stops.set(true);
        self.wait(DEADLINE_MS + 500)?;
        self.catch_up()?;
        let leader = self.voters.nodes[self.voters.leader].running();
        let (_, stored) = leader.expect("all nodes run").queue_bounds(TOPIC, 0);
        rules::check_ledger(&self.clients.sent.borrow(), stored as usize)?;
        check_one_history(self.voters.running())?;
        check_digests(self.voters.running())
    }

    /// Runs the nodes until a client's `requests` have ended.
    fn ask<T: 'static>(
        &mut self,
        requests: impl Future<Output = T> + 'static,
    ) -> Result<T, Violation> {
        self.run_client(|world| &mut world.voters.simulation.scheduler, requests)
    }

    fn followers(&self) -> [Machine; 2] {
        [1, 2].map(|distance| (self.voters.leader + distance) % NODES)
    }

    fn start_clients(&mut self) {
        let loaded = (self.voters.leader + self.plan.loaded) % NODES;
        let simulation = &mut self.voters.simulation;
        for node in 0..NODES {
            let bystander = self.clients.clone().run(node, None);
            simulation.scheduler.spawn(bystander);
        }
        // The connections of one address share its part of a node's writes in progress.
        let machine = NODES + 1;
        let interface = simulation
            .network
            .attach(machine, address(machine).ip(), false);
        let (clients, load) = (self.clients.at(interface), self.plan.load);
        let connections = match load {
            Load::Crowd { connections } => connections,
            _ => 1,
        };
        for place in 0..connections {
            let producer = clients.clone().run(loaded, Some(load));
            simulation.scheduler.spawn(async move {
                tokio::time::sleep(Duration::from_millis(4 * place as u64)).await;
                producer.await;
            });
        }
    }

    /// Starts all nodes, and waits until each has a leader and the entries applied so far.
    fn catch_up(&mut self) -> Verdict {
        self.voters.heal();
        let indexes = self.voters.running().map(|node| node.store.applied_index());
        let applied = indexes.max().unwrap_or(0);
        self.eventually(HEAL_MS, |world| {
            let current = world.voters.running().filter(|node| {
                node.group.view().borrow().ready && node.store.applied_index() >= applied
            });
            require(current.count() == NODES, SERVES, "a node stays behind")
        })
    }

    /// Returns the highest term of any node. A campaign raises it, even if the campaign fails.
    fn term(&self) -> u64 {
        let nodes = self.voters.running();
        let terms = nodes.map(|node| node.group.view().borrow().term);
        terms.max().unwrap_or(0)
    }

    /// Runs the group without a fault.
    fn stay_calm(&mut self, ms: u64) -> Verdict {
        let (from_ms, term) = (self.now_ms(), self.term());
        self.wait(ms)?;
        let elections = self.term() - term;
        let evidence = format!("{elections} elections have started since {from_ms} ms");
        require(elections == 0, CALM, evidence)?;
        let sent = self.clients.sent.borrow();
        rules::check_no_missing_replicas(&sent, from_ms)?;
        if !self.plan.is_starved {
            rules::check_bystanders_succeed(&sent, from_ms)?;
        }
        Ok(())
    }

    /// Stops the last follower, and writes more than it can copy during an outage.
    fn build_backlog(&mut self) -> Verdict {
        let [_, behind] = self.followers();
        self.voters.nodes[behind].take_down(Ending::Crash, u64::MAX);
        let network = self.voters.simulation.network.clone();
        network.set_zones(None);
        let bytes = self.plan.zones.bytes_per_ms * (OUTAGE_MS + DEADLINE_MS) as usize;
        self.ask(self.clients.clone().fill(self.voters.leader, bytes))?;
        network.set_zones(Some(self.plan.zones));
        Ok(())
    }

    fn play(&mut self, fault: Fault) -> Verdict {
        let (leader, followers) = (self.voters.leader, self.followers());
        let settled_ms = self.now_ms() + SETTLED_MS;
        match fault {
            Fault::LeaderCrash => self.crash_leader(),
            // A transfer to a follower that lags is refused.
            Fault::Transfer => self
                .ask(self.clients.clone().elect(leader, followers[0]))
                .map(drop),
            // Giving way also ends this fault, but each node does so only once.
            Fault::BlackHole { followers: 2 } if self.plan.load == Load::Steady => (0..NODES)
                .try_for_each(|_| {
                    self.drop_large_packets(2)?;
                    self.catch_up()?;
                    self.wait(DEADLINE_MS)
                }),
            Fault::BlackHole { followers: count } => self.drop_large_packets(count),
            Fault::Slow(fault) => self.slow_down(fault),
            Fault::StuckDisks => self.stall_disks(&followers),
            Fault::StuckLeaderDisk => {
                self.voters.nodes[followers[0]].take_down(Ending::Crash, u64::MAX);
                self.stall_disks(&[leader])
            }
            Fault::MajorityLoss { is_silent } => {
                let ending = match is_silent {
                    true => Ending::PowerLoss(0),
                    false => Ending::Crash,
                };
                for follower in followers {
                    self.voters.nodes[follower].take_down(ending, u64::MAX);
                }
                self.wait(OUTAGE_MS)?;
                rules::check_refusals(&self.clients.sent.borrow(), settled_ms)
            }
            Fault::Refill => {
                let [current, behind] = followers;
                self.voters.nodes[behind].start_ms = 0;
                self.wait(1500)?;
                self.voters.nodes[current].take_down(Ending::Crash, u64::MAX);
                // The leader knows the lag, so it needs no timeout.
                let refused_ms = self.now_ms() + 500;
                self.wait(SETTLED_MS)?;
                rules::check_refusals(&self.clients.sent.borrow(), refused_ms)
            }
        }
    }

    /// Puts a black hole on the links from the leader to `count` followers.
    fn drop_large_packets(&mut self, count: usize) -> Verdict {
        let (leader, followers) = (self.voters.leader, self.followers());
        let settled_ms = self.now_ms() + SETTLED_MS;
        let network = self.voters.simulation.network.clone();
        for follower in &followers[..count] {
            network.set_black_hole(leader, *follower, Some(PACKET_BYTES_MAX));
        }
        self.wait(OUTAGE_MS)?;
        for follower in followers {
            network.set_black_hole(leader, follower, None);
        }
        let sent = self.clients.sent.borrow();
        rules::check_leader_works(&sent, settled_ms, self.voters.leader)
    }

    fn stall_disks(&mut self, nodes: &[Machine]) -> Verdict {
        let settled_ms = self.now_ms() + SETTLED_MS;
        // The write that has begun keeps its time.
        for time in [Duration::from_millis(OUTAGE_MS), Duration::ZERO] {
            for node in nodes {
                self.voters.nodes[*node].disk.set_pace(time, time);
            }
            self.wait(OUTAGE_MS / 2)?;
        }
        rules::check_refusals(&self.clients.sent.borrow(), settled_ms)
    }

    fn crash_leader(&mut self) -> Verdict {
        let (leader, term) = (self.voters.leader, self.term());
        let restart_ms = self.now_ms() + RESTART_MS;
        self.voters.nodes[leader].take_down(Ending::Crash, restart_ms);
        self.step_to(restart_ms)?;
        let elections = self.term() - term;
        require(elections == 1, FAILOVER, format!("{elections} elections"))?;
        match self.plan.load {
            Load::Flood { .. } | Load::Large => Ok(()),
            _ => rules::check_failover(&self.clients.sent.borrow(), leader),
        }
    }
}
