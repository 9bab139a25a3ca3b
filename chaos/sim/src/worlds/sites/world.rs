//! The nodes of two sites, the phases of a failover, and the step function.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_broker::node::recover::{self, RecoverError, Recovery};
use quorumlog_config::Config;
use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{Message, Topic};
use quorumlog_protocol::codes::response;
use quorumlog_raft::OldMember;
use quorumlog_raft::group::Fencing;
use quorumlog_raft::log::{AddressList, identity_in};
use quorumlog_raft::offline::{OfflineError, Purpose};
use tokio::time::sleep;

use super::plan::{NEW, OLD, OldSite, Plan, REHEARSAL_DIR, REMOTE, peer_address};
use crate::check::counts::Counters;
use crate::check::verdict::{Verdict, require, violated};
use crate::clients::{connect, send_request};
use crate::driver::{Driver, Outcome};
use crate::host::process::{DIR, Exit, env};
use crate::host::simulation::{Ending, Process};
use crate::host::tcp::{Interface, Machine, Network};
use crate::member::{Member, Voters, address};
use crate::plan::{between, pick};
use crate::trace::Trace;

const TOPIC: &str = "orders";
const MACHINES: usize = OLD.len() + NEW.len();
const STEP_MS: u64 = 20;
/// Time in milliseconds after the contact within which the old site must stop.
const FENCED_WITHIN_MS: u64 = 5000;
/// Time limit in milliseconds for anything that must happen without faults.
const PATIENCE_MS: u64 = 30_000;
const DISK_LATENCY_MAX_MS: u64 = 5;
const SERVES: &str = "I-20 the group serves requests without faults";
const ONE_WINNER: &str = "I-65 the old site stops after contact";
const REFUSED: &str = "I-65 a recovery is refused beside a reachable leader";
const REHEARSAL: &str = "I-66 a rehearsal stops no node";
const ONLY_OLD: &str = "I-67 fencing affects only the old members";

struct World {
    plan: Plan,
    rng: Rng,
    voters: Voters,
    /// The configuration for the next start of each machine.
    configs: Vec<Config>,
    has_failed_over: bool,
    /// The number of messages that each machine has acknowledged.
    acknowledged: [Rc<Cell<u64>>; MACHINES],
    counts: Counters,
}

/// Sends messages through one node. The clients reach both sites at all times.
async fn produce(interface: Interface, machine: Machine, acknowledged: Rc<Cell<u64>>) {
    for number in 0..u64::MAX {
        sleep(Duration::from_millis(200)).await;
        let Ok(connection) = connect(&interface, address(machine)).await else {
            continue;
        };
        let key = format!("{machine}-{number}");
        let send = send_request(&Message::new(TOPIC, 0, &key, key.repeat(10)));
        match connection.request(send).await.map(|response| response.code) {
            Ok(response::SUCCESS) => acknowledged.update(|count| count + 1),
            Ok(response::TOPIC_NOT_EXIST) => {
                drop(connection.call(Topic::new(TOPIC, 1).request()).await)
            }
            _ => {}
        }
    }
}

fn is_fenced(process: &Process) -> bool {
    match process.exit() {
        Some(Exit::Failed(why) | Exit::Refused(why)) => why.contains("the group was recovered"),
        _ => false,
    }
}

fn old_addresses() -> BTreeSet<String> {
    OLD.into_iter().map(peer_address).collect()
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let config = |machine| plan.config(machine, if machine <= REMOTE { &OLD } else { &NEW });
    let mut world = World {
        rng: Rng::new(!plan.seed),
        voters: Voters::new(plan.seed, MACHINES, 10, DISK_LATENCY_MAX_MS, trace),
        configs: (0..MACHINES).map(config).collect(),
        plan,
        has_failed_over: false,
        acknowledged: Default::default(),
        counts: Counters::default(),
    };
    for (machine, count) in world.acknowledged.iter().enumerate() {
        let producer = produce(world.voters.clients.clone(), machine, count.clone());
        world.voters.simulation.scheduler.spawn(producer);
    }
    let verdict = world.run();
    world.voters.finish(verdict, world.counts)
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.voters.now_ms
    }

    fn step(&mut self) -> Verdict {
        for node in &mut self.voters.nodes {
            let Some(process) = node.process.take_if(|process| is_fenced(process)) else {
                continue;
            };
            let evidence = format!("n{} ends: {:?}", node.machine, process.exit());
            self.voters.trace.note(&evidence);
            // A power loss also tests that the marker is durable.
            self.voters.simulation.destroy(process, true);
            node.start_ms = self.voters.now_ms + 1000;
            require(self.has_failed_over, REHEARSAL, &evidence)?;
            let is_old = OLD.contains(&node.machine) && self.plan.old_site != OldSite::Rival;
            require(is_old, ONLY_OLD, evidence)?;
        }
        self.voters
            .start_due(|node| self.configs[node.machine].clone())?;
        self.voters.advance(STEP_MS)
    }
}

impl World {
    /// Runs all phases.
    fn run(&mut self) -> Verdict {
        self.stop(&NEW[1..], Ending::Stop)?;
        self.require_writes(&OLD)?;
        self.run_until(SERVES, "the remote replica has no messages", |world| {
            let remote = world.voters.nodes[REMOTE].running();
            remote.is_some_and(|node| node.queue_bounds(TOPIC, 0).1 > 0)
        })?;
        // The replica needs this time to record its commit index.
        self.run_for(3000)?;
        self.recover_beside_leader(&[0])?;
        self.start(&[0]);
        self.require_writes(&[0])?;
        self.recover_beside_leader(&NEW)?;
        self.rehearse()?;
        self.run_with_faults(&OLD)?;
        self.fail_over()?;
        match self.plan.old_site {
            OldSite::Rival => self.meet_rival()?,
            _ => self.meet_old_site()?,
        }
        self.list(DIR, &BTreeSet::new());
        self.run_until(ONLY_OLD, "a dismissed member is called", |world| {
            world.fencing() == Some(Fencing::default())
        })?;
        self.require_writes(&NEW)
    }

    /// Attempts to recover the first of `voters` on an open network. Its file names only `voters`.
    fn recover_beside_leader(&mut self, voters: &[Machine]) -> Verdict {
        let machine = voters[0];
        self.stop(&[machine], Ending::Stop)?;
        let config = self.plan.config(machine, voters);
        let network = &self.voters.simulation.network;
        let interface = network.attach(machine, address(machine).ip(), false);
        let env = env(
            self.voters.nodes[machine].disk.clone(),
            interface,
            Arc::default(),
        );
        let command = async move { Recovery::plan(config, &env, None, &mut |_| {}).await.err() };
        match self.run_client(|world| &mut world.voters.simulation.scheduler, command)? {
            Some(RecoverError::Offline(OfflineError::PeerHasData { .. })) => Ok(()),
            other => violated(REFUSED, format!("the refusal is {other:?}")),
        }
    }

    /// Runs a rehearsal in the worst place: at the replica's address, and with a fence list.
    fn rehearse(&mut self) -> Verdict {
        self.stop(&[REMOTE], Ending::Stop)?;
        self.recover(&[REMOTE], Purpose::Rehearse)?;
        self.list(REHEARSAL_DIR, &old_addresses());
        self.start(&[REMOTE]);
        self.require_writes(&[REMOTE])?;
        self.run_for(2000)?;
        self.require_writes(&OLD)?;
        self.stop(&[REMOTE], Ending::Stop)?;
        self.configs[REMOTE] = self.plan.config(REMOTE, &OLD);
        self.start(&[REMOTE]);
        self.run_for(2000)
    }

    fn fail_over(&mut self) -> Verdict {
        self.change_links(Network::cut);
        if self.plan.old_site != OldSite::Running {
            self.stop(&OLD, Ending::PowerLoss(0))?;
        }
        self.stop(&[REMOTE], Ending::Stop)?;
        self.recover(&NEW, Purpose::Fence(BTreeSet::new()))?;
        self.has_failed_over = true;
        self.start(&NEW);
        self.require_writes(&NEW)?;
        self.run_with_faults(&NEW)?;
        self.require_writes(&[REMOTE])
    }

    fn meet_old_site(&mut self) -> Verdict {
        if self.plan.old_site == OldSite::PartlyEmpty {
            self.voters.nodes[0] = Member::new(self.voters.now_ms, 0, DISK_LATENCY_MAX_MS);
        }
        self.start(&OLD);
        self.change_links(Network::restore);
        self.run_for(FENCED_WITHIN_MS)?;
        let before = self.acknowledged_by(&OLD);
        self.run_for(2000)?;
        // The old nodes keep restarting, and now no call reaches them.
        self.change_links(Network::cut);
        self.run_for(5000)?;
        let late = self.acknowledged_by(&OLD) - before;
        require(late == 0, ONE_WINNER, format!("{late} late messages"))?;
        self.counts.mark("fenced_sites");
        let owner = identity_in(&self.voters.nodes[0].disk, Path::new(DIR));
        let is_unchanged = owner.is_none_or(|owner| owner.group == "sim");
        require(is_unchanged, ONLY_OLD, "n0 has joined the new group")
    }

    fn meet_rival(&mut self) -> Verdict {
        self.recover(&[0], Purpose::Replace)?;
        self.start(&[0]);
        self.require_writes(&[0])?;
        self.change_links(Network::restore);
        self.counts.mark("rivals");
        self.run_until(ONE_WINNER, "the rival is not reported", |world| {
            let found = world.fencing().unwrap_or_default().found;
            matches!(found.get(&peer_address(0)), Some(OldMember::Later(_)))
        })
    }

    /// Runs `quorumlog recover` on the first of `voters`, which is stopped.
    fn recover(&mut self, voters: &[Machine], purpose: Purpose) -> Verdict {
        let machine = voters[0];
        self.voters
            .trace
            .note(format_args!("n{machine} is recovered: {purpose:?}"));
        let mut config = self.plan.config(machine, voters);
        let backup = (purpose == Purpose::Rehearse).then_some(Path::new("/backup"));
        if backup.is_some() {
            config.dir = REHEARSAL_DIR.into();
        }
        self.configs[machine] = config.clone();
        // The command reaches no other node.
        let interface = Network::new(0, 1).attach(0, address(machine).ip(), false);
        let env = env(
            self.voters.nodes[machine].disk.clone(),
            interface,
            Arc::default(),
        );
        let command = async move {
            if let Some(backup) = backup {
                recover::backup(&env, Path::new(DIR), backup, &mut |_| {})?;
            }
            let mut recovery = Recovery::plan(config, &env, backup, &mut |_| {}).await?;
            recovery.set_purpose(purpose)?;
            recovery.execute("simulation", &mut |_| {}).await
        };
        match self.run_client(|world| &mut world.voters.simulation.scheduler, command)? {
            Ok(_) => Ok(()),
            Err(error) => violated(SERVES, format!("the recovery failed: {error}")),
        }
    }

    fn list(&self, dir: &str, addresses: &BTreeSet<String>) {
        let disk = &self.voters.nodes[REMOTE].disk;
        AddressList::Fence
            .write(disk, Path::new(dir), addresses)
            .expect("no disk fails");
    }

    fn fencing(&self) -> Option<Fencing> {
        Some(self.voters.nodes[REMOTE].running()?.group.fencing())
    }

    /// Applies `change` to every link between the sites.
    fn change_links(&self, change: fn(&Network, Machine, Machine)) {
        for old in OLD {
            for new in NEW {
                change(&self.voters.simulation.network, old, new);
            }
        }
    }

    fn start(&mut self, machines: &[Machine]) {
        for machine in machines {
            self.voters.nodes[*machine].start_ms = 0;
        }
    }

    fn stop(&mut self, machines: &[Machine], ending: Ending) -> Verdict {
        for machine in machines {
            self.voters.nodes[*machine].take_down(ending, u64::MAX);
        }
        self.run_until(SERVES, "a node does not stop", |world| {
            let nodes = &world.voters.nodes;
            machines.iter().all(|at| nodes[*at].process.is_none())
        })
    }

    fn acknowledged_by(&self, machines: &[Machine]) -> u64 {
        machines.iter().map(|at| self.acknowledged[*at].get()).sum()
    }

    fn require_writes(&mut self, machines: &[Machine]) -> Verdict {
        let before = self.acknowledged_by(machines);
        let evidence = format!("the machines {machines:?} acknowledge nothing");
        self.run_until(SERVES, &evidence, |world| {
            world.acknowledged_by(machines) > before + 3
        })
    }

    fn run_until(
        &mut self,
        invariant: &str,
        evidence: &str,
        is_done: impl Fn(&World) -> bool,
    ) -> Verdict {
        self.eventually(PATIENCE_MS, |world| {
            require(is_done(world), invariant, evidence)
        })
    }

    fn run_for(&mut self, ms: u64) -> Verdict {
        self.step_to(self.voters.now_ms + ms)
    }

    /// Runs one phase, and restarts a node of `site` about every two seconds.
    fn run_with_faults(&mut self, site: &[Machine]) -> Verdict {
        for _ in 0..self.plan.faults_ms / STEP_MS {
            if self.rng.percent(1) {
                let endings = [Ending::Crash, Ending::Stop, Ending::PowerLoss(0)];
                let ending = *pick(&endings, &mut self.rng);
                let start_ms = self.voters.now_ms + between(&mut self.rng, 0..2000);
                let machine = *pick(site, &mut self.rng);
                self.voters.nodes[machine].take_down(ending, start_ms);
            }
            self.step()?;
        }
        Ok(())
    }
}
