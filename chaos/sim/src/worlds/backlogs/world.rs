//! The nodes of a run, its episodes and its checks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_config::Config;
use quorumlog_drills::wire::{Frame, Topic};
use quorumlog_protocol::codes::request;
use quorumlog_store::Store;
use tokio::time::{Instant, timeout};

use super::clients::{BULK_TOPIC, Group, Sends, produce};
use super::plan::{Backlog, Cause, Consumer, Episode, Limit, MESSAGES, Plan};
use crate::check::counts::Counters;
use crate::check::step::{check_digests, check_one_history};
use crate::check::verdict::{Verdict, Violation, require};
use crate::driver::{Driver, Outcome};
use crate::host::simulation::Ending;
use crate::host::tcp::Machine;
use crate::member::{NODES, Voters, config_with_default_timers};
use crate::trace::Trace;

const STEP_MS: u64 = 5;
const SEGMENT_BYTES: u64 = 128 << 10;
const DISK_BYTES: u64 = 5 << 20;
/// The group whose dead letters wait throughout a run.
const FAILING_GROUP: &str = "failing";
/// The group that a size limit of [`TOPIC_BYTES`] passes.
const LIMITED_GROUP: &str = "limited";
const TOPIC_BYTES: u64 = 1 << 20;
/// The time in which a group without faults must serve a client, or fill its disks.
const PATIENCE_MS: u64 = 20_000;
/// The time in which sends must resume after the cause of a full disk has ended.
const RESUME_MS: u64 = 10_000;
/// The segments that may be deleted under a snapshot: one in flight, and one that frees nothing.
const FUTILE_SEGMENTS_MAX: u64 = 3;
/// The time from the first refusal to the removal of the snapshots. Until sends have stopped, they
/// hide the returning space, and deletion would resume only after its pause of minutes.
const REACTION_MS: u64 = 1_000;

const SERVES: &str = "I-20 the group serves requests without faults";
const PROCEEDS: &str = "I-70 retention proceeds";
const KEEPS_UNREAD: &str = "I-78 a stopped group loses nothing";
const KEEPS_LETTERS: &str = "I-79 dead letters outlive the log";
const STOPS: &str = "I-80 futile deletion stops";
const HOLDS_MATCHES: &str = "I-86 a filtered group holds only its matches";
const COUNTS_LOSSES: &str = "I-88 a limit counts what it deletes";

struct World {
    voters: Voters,
    counts: Counters,
    limit: Limit,
    sends: Rc<RefCell<Sends>>,
    /// The highest position up to which any node has deleted the log.
    trimmed: u64,
    /// The number of nodes with a snapshot. They are the first nodes.
    snapshots: usize,
    /// The bytes that were deleted while a majority of the nodes ran with a snapshot. With fewer
    /// nodes, a deletion frees space that the remaining majority needs.
    futile_bytes: u64,
}

fn config(node: Machine, limit: Limit) -> Config {
    let keys = "cleanResourceInterval=50\nfilterAgreementTime=1500\n";
    let mut config = config_with_default_timers(node, SEGMENT_BYTES, keys);
    config.disk_reserve = 8 * SEGMENT_BYTES;
    config.retention.forced_percent = 50;
    config.retention.force_enabled = limit != Limit::Age;
    match limit {
        Limit::Age => {
            config.retention.delete_hours = (0..24).collect();
            config.retention.hours = 0;
        }
        Limit::Size => config.retention.bytes = Some(4 * SEGMENT_BYTES),
        Limit::DiskUsage => {}
    }
    config
}

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let mut world = World {
        voters: Voters::new(plan.seed, NODES, 2, 2, trace),
        counts: Counters::default(),
        limit: plan.limit,
        sends: Rc::default(),
        trimmed: 0,
        snapshots: 0,
        futile_bytes: 0,
    };
    for node in &world.voters.nodes {
        node.disk.set_size(DISK_BYTES);
    }
    let verdict = world.run(&plan);
    world.voters.finish(verdict, world.counts)
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.voters.now_ms
    }

    fn step(&mut self) -> Verdict {
        let voters = &mut self.voters;
        voters.start_due(|node| config(node.machine, self.limit))?;
        voters.observe_leader(|| self.counts.add("leader_changes"));
        voters.advance(STEP_MS)?;
        let trimmed = voters.running().map(|node| node.store.trimmed());
        let trimmed = trimmed.fold(self.trimmed, u64::max);
        let pinned = voters.nodes[..self.snapshots].iter();
        if pinned.filter_map(|node| node.running()).count() > NODES / 2 {
            self.futile_bytes += trimmed - self.trimmed;
        }
        self.trimmed = trimmed;
        Ok(())
    }
}

impl World {
    fn run(&mut self, plan: &Plan) -> Verdict {
        let failing = self.group(FAILING_GROUP.into(), Consumer::Pull, true);
        self.serve(async move {
            failing.call(Topic::new(BULK_TOPIC, 1).request()).await;
            failing.protect(FAILING_GROUP).await;
            failing.send(MESSAGES).await;
            failing.send_back(MESSAGES, -1).await;
        })?;
        let producer = produce(self.voters.clients.clone(), self.sends.clone());
        self.voters.simulation.scheduler.spawn(producer);
        self.check_turnover()?;
        if plan.finalizes {
            let operator = self.group(LIMITED_GROUP.into(), Consumer::Pull, true);
            let finalize = Frame::request(request::FINALIZE_UPGRADE).with("level", 2);
            self.serve(async move { operator.call(finalize).await })?;
        }
        for (number, episode) in plan.episodes.iter().enumerate() {
            self.voters.trace.note(format_args!("{episode:?}"));
            match episode.cause {
                Cause::Backlog(backlog) => self.play_backlog(number, backlog, episode)?,
                Cause::RareTag => self.play_rare_tag(number, episode)?,
                Cause::Snapshots(nodes) => self.play_snapshots(nodes, episode.crashes)?,
            }
            self.check_turnover()?;
        }
        if plan.finalizes {
            self.play_topic_limit()?;
        }
        check_one_history(self.voters.running())?;
        check_digests(self.voters.running())
    }

    fn group(&mut self, name: String, consumer: Consumer, is_protected: bool) -> Group {
        if !is_protected {
            self.counts.add("default_groups");
        }
        Group {
            clients: self.voters.clients.clone(),
            name,
            consumer,
            is_protected,
        }
    }

    fn serve<T: 'static>(
        &mut self,
        requests: impl Future<Output = T> + 'static,
    ) -> Result<T, Violation> {
        let limit = Duration::from_millis(2 * PATIENCE_MS);
        let bounded = async move { timeout(limit, requests).await.ok() };
        let result = self.run_client(|world| &mut world.voters.simulation.scheduler, bounded)?;
        require(result.is_some(), SERVES, "a request keeps failing")?;
        Ok(result.expect("checked above"))
    }

    /// Returns the state of the node that has applied the most.
    fn latest(&self) -> &Store {
        let stores = self.voters.running().map(|node| &node.store);
        let latest = stores.max_by_key(|store| store.applied_index());
        latest.expect("only one node is down at a time")
    }

    fn play_backlog(&mut self, number: usize, backlog: Backlog, episode: &Episode) -> Verdict {
        let group = self.group(format!("g{number}"), backlog.consumer, episode.is_protected);
        let client = group.clone();
        self.serve(async move {
            client.send(MESSAGES).await;
            if backlog.overshoots && client.is_protected {
                client.start_at(&client.name, 1_000).await;
            }
        })?;
        self.wait(backlog.protected_after_ms)?;
        let client = group.clone();
        self.serve(async move { client.protect(&client.name).await })?;
        let (first, end) = self.latest().queue_bounds(&group.name, 0).unwrap_or((0, 0));
        let is_whole = first == 0 || group.is_protected;
        require(is_whole, KEEPS_UNREAD, "an unread message is deleted")?;
        if first < end {
            let client = group.clone();
            self.serve(async move { client.fail(backlog.failures).await })?;
            self.fill_disks(episode.crashes, &group.name)?;
            let keys = (first..end).map(|offset| offset.to_string());
            self.end_backlog(group.clone(), backlog, keys.collect())?;
            self.check_resumes()?;
        }
        self.serve(async move { group.delete().await })
    }

    fn play_rare_tag(&mut self, number: usize, episode: &Episode) -> Verdict {
        self.counts.add("rare_tags");
        let group = self.group(format!("g{number}"), Consumer::Pull, episode.is_protected);
        let client = group.clone();
        self.serve(async move { client.protect(BULK_TOPIC).await })?;
        let committed = Rc::new(Cell::new(0));
        let member = group.clone().stay_connected(committed.clone());
        self.voters.simulation.scheduler.spawn(member);
        self.check_passes_the_group()?;

        let client = group.clone();
        let rare = self.serve(async move { client.send_rare(&client.name).await })?;
        let holds = |world: &World| {
            let (first, _) = world.latest().queue_bounds(BULK_TOPIC, 0).unwrap_or((0, 0));
            require(first <= rare, KEEPS_UNREAD, "a matching message is deleted")
        };
        let filled = self.fill_disks(episode.crashes, &group.name);
        holds(self).and(filled)?;
        committed.set(rare + 1);
        self.check_resumes()?;
        self.check_passes_the_group()?;
        let losses = self.latest().deleted_unread(Some(&group.name), 0);
        let is_lost = losses.iter().any(|loss| loss.messages > 0);
        require(!is_lost, HOLDS_MATCHES, format!("{losses:?}"))?;
        drop(committed);
        self.wait(500)?;
        self.serve(async move { group.delete().await })
    }

    /// A group stops reading the producer's topic, and the leader crashes twice.
    fn play_topic_limit(&mut self) -> Verdict {
        self.counts.add("topic_limits");
        let group = self.group(LIMITED_GROUP.into(), Consumer::Pull, true);
        let (_, start) = self.latest().queue_bounds(BULK_TOPIC, 0).unwrap_or((0, 0));
        self.serve(async move {
            let limit = format!("+reserve.bytes={TOPIC_BYTES}");
            let update = Topic::new(BULK_TOPIC, 1).request();
            group.call(update.with("attributes", limit)).await;
            group.start_at(BULK_TOPIC, start).await;
        })?;
        // The leader raises a commit below the minimum, which is no loss.
        self.wait(200)?;
        let unread = |store: &Store| {
            let offset = store.consumer_offset(LIMITED_GROUP, BULK_TOPIC, 0);
            let losses = store.deleted_unread(Some(LIMITED_GROUP), 0);
            offset.unwrap_or(0) - losses.iter().map(|loss| loss.messages).sum::<i64>()
        };
        let start = unread(self.latest());
        for _ in 0..2 {
            self.check_passes_the_group()?;
            let start_ms = self.now_ms() + 1_000;
            self.voters.nodes[self.voters.leader].take_down(Ending::Crash, start_ms);
            self.wait(2_000)?;
        }
        self.check_passes_the_group()?;
        for store in self.voters.running().map(|node| &node.store) {
            let (min, _) = store.queue_bounds(BULK_TOPIC, 0).unwrap_or((0, 0));
            let offset = store.consumer_offset(LIMITED_GROUP, BULK_TOPIC, 0);
            let bytes = store.topic_bytes(BULK_TOPIC);
            require(
                offset == Some(min) && unread(store) == start && bytes < 2 * TOPIC_BYTES,
                COUNTS_LOSSES,
                format!("from {start} to {offset:?} of {min}, with {bytes} bytes"),
            )?;
        }
        Ok(())
    }

    fn check_passes_the_group(&mut self) -> Verdict {
        let end = self.latest().segment_ends().1;
        self.eventually(PATIENCE_MS, |world| {
            require(
                world.trimmed >= end,
                HOLDS_MATCHES,
                "the group holds the log",
            )
        })
    }

    /// Waits until a refusal contains `remark`. The leader crashes before and after that.
    fn fill_disks(&mut self, crashes: usize, remark: &str) -> Verdict {
        for round in 0..crashes.max(1) {
            if crashes > 0 {
                self.wait(300 + 200 * round as u64)?;
                let start_ms = self.now_ms() + 1_000;
                self.voters.nodes[self.voters.leader].take_down(Ending::Crash, start_ms);
                self.wait(2_000)?;
            }
            self.eventually(PATIENCE_MS, |world| {
                let refusal = &world.sends.borrow().refusal;
                let is_refused = refusal.as_ref().is_some_and(|text| text.contains(remark));
                let invariant = if remark.is_empty() {
                    STOPS
                } else {
                    KEEPS_UNREAD
                };
                require(
                    is_refused,
                    invariant,
                    format!("no refusal with {remark:?}: {refusal:?}"),
                )
            })?;
        }
        Ok(())
    }

    fn end_backlog(&mut self, group: Group, backlog: Backlog, keys: BTreeSet<String>) -> Verdict {
        if backlog.is_released {
            self.counts.add("backlogs_released");
            return self.serve(async move { group.release().await });
        }
        self.counts.add("backlogs_read");
        if backlog.failures == MESSAGES {
            self.counts.add("backlogs_of_retries");
        }
        let missing = self.serve(async move {
            let (mut missing, begun) = (keys, Instant::now());
            while !missing.is_empty() && begun.elapsed().as_millis() < PATIENCE_MS.into() {
                missing = &missing - &group.consume().await;
            }
            missing
        })?;
        require(
            missing.is_empty(),
            KEEPS_UNREAD,
            format!("{missing:?} never arrived"),
        )
    }

    fn play_snapshots(&mut self, nodes: usize, crashes: usize) -> Verdict {
        self.counts.add("snapshots");
        (self.snapshots, self.futile_bytes) = (nodes, 0);
        for node in &self.voters.nodes[..nodes] {
            node.disk.set_snapshot(true);
        }
        self.fill_disks(crashes, "")?;
        self.wait(REACTION_MS)?;
        let deleted = self.futile_bytes;
        let evidence = format!("{deleted} bytes were deleted under a snapshot");
        require(
            deleted <= FUTILE_SEGMENTS_MAX * SEGMENT_BYTES,
            STOPS,
            evidence,
        )?;
        for node in &self.voters.nodes {
            node.disk.set_snapshot(false);
        }
        self.check_resumes()
    }

    fn check_resumes(&mut self) -> Verdict {
        let before = self.sends.borrow().acknowledged;
        self.eventually(RESUME_MS, |world| {
            let sends = world.sends.borrow();
            let evidence = format!("sends are still refused: {:?}", sends.refusal);
            require(sends.acknowledged > before, PROCEEDS, evidence)
        })
    }

    /// Waits until the whole present log is deleted, and checks the dead letters.
    fn check_turnover(&mut self) -> Verdict {
        let end = self.latest().segment_ends().1;
        self.eventually(PATIENCE_MS, |world| {
            let evidence = format!("{} of {end} bytes are deleted", world.trimmed);
            require(world.trimmed >= end, PROCEEDS, evidence)
        })?;
        let waiting = self.latest().dead_letter_count(FAILING_GROUP);
        let evidence = format!("{waiting} of {MESSAGES} dead letters wait");
        require(waiting == MESSAGES as u64, KEEPS_LETTERS, evidence)
    }
}
