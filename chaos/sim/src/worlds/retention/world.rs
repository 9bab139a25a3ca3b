//! The nodes of a run, its episodes and its checks.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_config::Config;
use quorumlog_drills::wire::{Frame, Message, Topic};
use quorumlog_protocol::codes::request;
use tokio::time::sleep;

use super::plan::{Action, Episode, Limits, Plan};
use crate::check::counts::Counters;
use crate::check::step::{check_digests, check_one_history};
use crate::check::verdict::{Verdict, require};
use crate::clients::{connect, send_request};
use crate::driver::{Driver, Outcome};
use crate::host::simulation::Ending;
use crate::host::tcp::{Interface, Machine};
use crate::member::{NODES, Voters, address, config_with_default_timers};
use crate::trace::Trace;

const STEP_MS: u64 = 5;
const SEGMENT_BYTES: u64 = 128 << 10;
const TOPIC: &str = "t";
const SEND_INTERVAL: Duration = Duration::from_millis(100);
/// The time in which a group without faults must recover, or delete what is due.
const PATIENCE_MS: u64 = 20_000;
/// The time in which the nodes connect to each other, and complete an earlier deletion.
const SETTLE_MS: u64 = 1_500;
/// The time after which no started node waits for an absent voter any more.
const ABSENCE_MS: u64 = 11_000;

const SERVES: &str = "I-20 the group serves requests without faults";
const KEEPS: &str = "I-69 retention keeps what any voter keeps";
const PROCEEDS: &str = "I-70 retention proceeds";

struct World {
    voters: Voters,
    counts: Counters,
    files: [Limits; NODES],
    /// A node whose new file the others cannot know yet, with its previous file.
    previous: Option<(Machine, Limits)>,
    /// Whether `fileReservedTime=0` may be in effect for the whole group.
    is_overridden: bool,
    /// The highest position up to which any node has deleted the log.
    trimmed: u64,
    /// The highest position up to which any node has applied the log.
    end: u64,
}

fn config(node: Machine, limits: Limits) -> Config {
    let mut config = config_with_default_timers(node, SEGMENT_BYTES, "cleanResourceInterval=50\n");
    config.retention.delete_hours = (0..24).collect();
    config.retention.hours = limits.hours;
    config.retention.bytes = limits.bytes;
    config
}

async fn call(clients: &Interface, node: Machine, frame: Frame) -> Option<Frame> {
    let connection = connect(clients, address(node)).await.ok()?;
    connection.call(frame).await.ok()
}

async fn produce(clients: Interface) {
    for node in (0..NODES).cycle() {
        let message = Message::new(TOPIC, 0, "k", "x".repeat(32 << 10));
        call(&clients, node, send_request(&message)).await;
        sleep(SEND_INTERVAL).await;
    }
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let mut world = World {
        voters: Voters::new(plan.seed, NODES, 2, 2, trace),
        counts: Counters::default(),
        files: plan.files,
        previous: None,
        is_overridden: false,
        trimmed: 0,
        end: 0,
    };
    let verdict = world.run(&plan.episodes);
    world.voters.finish(verdict, world.counts)
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.voters.now_ms
    }

    fn step(&mut self) -> Verdict {
        let voters = &mut self.voters;
        voters.start_due(|node| config(node.machine, self.files[node.machine]))?;
        voters.observe_leader(|| self.counts.add("leader_changes"));
        voters.advance(STEP_MS)?;
        self.check_deletion()
    }
}

impl World {
    fn run(&mut self, episodes: &[Episode]) -> Verdict {
        self.settle()?;
        self.administer(&Topic::new(TOPIC, 1).request())?;
        let producer = produce(self.voters.clients.clone());
        self.voters.simulation.scheduler.spawn(producer);
        for episode in episodes {
            self.voters.trace.note(format_args!("{episode:?}"));
            self.play(*episode)?;
            self.step_to(self.now_ms() + episode.fault_ms)?;
            self.settle()?;
            self.check_progress()?;
        }
        check_one_history(self.voters.running())?;
        check_digests(self.voters.running())
    }

    fn play(&mut self, Episode { action, node, .. }: Episode) -> Verdict {
        match action {
            Action::Reconfigure(limits) => {
                self.previous = Some((node, self.files[node]));
                self.files[node] = limits;
                self.crash(node);
            }
            Action::Transfer if node == self.voters.leader => {}
            Action::Transfer => {
                let elect = Frame::request(request::CONTROLLER_ELECT_MASTER);
                self.administer(&elect.with("brokerId", node + 1))?;
            }
            Action::LeaderCrash => self.crash(self.voters.leader),
            Action::Isolate => self.voters.isolate(node, u64::MAX),
            Action::RestartAll => self.restart_without(node),
            Action::Absence => {
                self.restart_without(node);
                self.step_to(self.now_ms() + ABSENCE_MS)?;
                self.check_progress()?;
            }
            Action::Override => {
                let change = |line| Frame::request(request::UPDATE_BROKER_CONFIG).with_body(line);
                self.is_overridden = true;
                self.administer(&change("fileReservedTime=0"))?;
                self.check_progress()?;
                self.administer(&change("fileReservedTime="))?;
            }
        }
        Ok(())
    }

    fn crash(&mut self, node: Machine) {
        self.voters.nodes[node].take_down(Ending::Crash, u64::MAX);
    }

    fn restart_without(&mut self, late: Machine) {
        for node in &mut self.voters.nodes {
            let start_ms = if node.machine == late { u64::MAX } else { 0 };
            node.take_down(Ending::Crash, start_ms);
        }
    }

    fn administer(&mut self, frame: &Frame) -> Verdict {
        let clients = self.voters.clients.clone();
        let leader = self.voters.leader;
        let sent = frame.clone();
        let request = async move { call(&clients, leader, sent).await };
        let response = self.run_client(|world| &mut world.voters.simulation.scheduler, request)?;
        require(
            response.is_some(),
            SERVES,
            format!("request {} has failed", frame.code),
        )
    }

    /// Ends the faults and their exemptions.
    fn settle(&mut self) -> Verdict {
        self.voters.heal();
        self.step()?;
        let end = self.end;
        self.eventually(PATIENCE_MS, |world| {
            let ready = world.voters.running().filter(|node| {
                node.group.view().borrow().ready && node.store.segment_ends().1 >= end
            });
            require(ready.count() == NODES, SERVES, "a node has not caught up")
        })?;
        self.step_to(self.now_ms() + SETTLE_MS)?;
        self.previous = None;
        self.is_overridden = false;
        Ok(())
    }

    /// Returns the position up to which `limits` let the log be deleted.
    fn deletable(&self, limits: Limits) -> u64 {
        if limits.hours == 0 || self.is_overridden {
            return self.end;
        }
        limits.bytes.map_or(0, |kept| self.end.saturating_sub(kept))
    }

    fn check_deletion(&mut self) -> Verdict {
        let before = self.trimmed;
        for node in self.voters.running() {
            self.trimmed = self.trimmed.max(node.store.trimmed());
            self.end = self.end.max(node.store.segment_ends().1);
        }
        if self.trimmed == before {
            return Ok(());
        }
        self.counts.add("deletions");
        for node in 0..NODES {
            let file = self.files[node];
            let previous = self.previous.filter(|(changed, _)| *changed == node);
            let earlier = previous.map_or(0, |(_, limits)| self.deletable(limits));
            let evidence = format!(
                "{} of {} bytes are deleted, but n{node} has {file:?}",
                self.trimmed, self.end
            );
            require(
                self.trimmed <= self.deletable(file).max(earlier),
                KEEPS,
                evidence,
            )?;
        }
        Ok(())
    }

    /// Waits for the deletion of all that is due by the age or the size limit of every voter.
    fn check_progress(&mut self) -> Verdict {
        let files = || self.files.iter();
        let due = self.deletable(Limits {
            hours: files().map(|file| file.hours).max().unwrap_or(0),
            bytes: files().map(|file| file.bytes.unwrap_or(u64::MAX)).max(),
        });
        if self.deletable(self.files[self.voters.leader]) > due {
            self.counts.add("restrained_leaders");
        }
        self.eventually(PATIENCE_MS, |world| {
            let evidence = format!("{} of {due} due bytes are deleted", world.trimmed);
            require(world.trimmed >= due, PROCEEDS, evidence)
        })
    }
}
