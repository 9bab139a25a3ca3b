//! The faults of each episode, and the progress that the group must make during and after them.

mod members;
mod upgrade;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorumlog_chaos::offline::SEGMENT_HEADER_BYTES;
use quorumlog_raft::Position;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::ledger::REMOTE;
use super::node::Change;
use super::plan::{Damage, Episode, Plan, Victim};
use super::world::{DISK_LATENCY_MAX_MS, DISK_RESERVE, Kind, Node, SEGMENT_BYTES, World};
use crate::check::verdict::{Verdict, require, violated};
use crate::driver::{Driver, Outcome};
use crate::host::process::DIR;
use crate::host::simulation::Ending;
use crate::host::tcp::Machine;
use crate::member::Member;
use crate::plan::{between, pick};
use crate::trace::Trace;

/// Time limit in milliseconds for anything that must happen.
const PATIENCE_MS: u64 = 30_000;
/// Number of writes after which retention has deleted all earlier segments.
const BEYOND_RETENTION: u64 = 35;
const RECOVERS: &str = "I-20 all nodes catch up after the faults";
const SHORT_TAIL: &str = "I-55 a witness deletes the entries that all data nodes have";
const CONTINUES: &str = "I-57 writes continue with two of the three voters";
const REFUSES: &str = "I-57 a full witness causes a definite refusal";
const READABLE: &str = "I-57 a new leader serves reads beside a full witness";

/// Runs a plan to its end or to the first violation.
pub fn run(plan: Plan, trace: Arc<Trace>) -> Outcome {
    let mut world = World::new(plan, trace);
    let violation = world.run().err();
    let network = &world.simulation.network;
    world.trace.note_end(violation.as_ref(), network);
    let mut counts = world.counts.clone();
    counts.set("acknowledged", world.ledger.lock().acknowledged);
    counts.set("simulated_ms", world.now_ms());
    Outcome { violation, counts }
}

fn segment_path(first: Position) -> PathBuf {
    Path::new(DIR).join(format!("log/{first:020}.seg"))
}

/// Returns whether `node` is intact, and has fsynced and applied the log up to `end`.
fn has_caught_up(node: &Node, end: Position) -> bool {
    let (Some(process), Some(group)) = (&node.host.process, node.group.get()) else {
        return false;
    };
    !(process.is_ending() || process.has_ended() || group.needs_resync())
        && group.reader().damaged_segments() == 0
        && node.held >= end
}

impl World {
    fn run(&mut self) -> Verdict {
        let mut kinds = [Kind::Data; 3];
        if self.plan.has_witness {
            kinds[self.rng.below(3)] = Kind::Witness;
        }
        for kind in kinds {
            let machine = self.add_node(kind);
            self.nodes[machine].needs_from = (kind == Kind::Data).then_some(0);
        }
        if self.plan.has_remote {
            let machine = self.add_node(Kind::Remote);
            let remote = &self.nodes[machine];
            self.request(Change::AddRemote(remote.id, remote.address()));
        }
        self.require_writes(RECOVERS, 15)?;
        self.heal()?;
        for episode in self.plan.episodes.clone() {
            self.trace.note(format_args!("{episode:?}"));
            self.play(episode)?;
            self.heal()?;
            self.await_level()?;
        }
        if self.plan.has_witness && self.rng.percent(25) {
            self.elect_beside_full_witness()?;
            self.heal()?;
        }
        Ok(())
    }

    fn play(&mut self, episode: Episode) -> Verdict {
        match episode {
            Episode::Overlapping => self.overlap_faults(8),
            Episode::LongestLog => self.fail_in_sequence(),
            Episode::Wipe(victim) => self.wipe(self.find(victim)),
            Episode::Rollback(victim) => self.roll_back(self.find(victim)),
            Episode::Damage(victim, damage) => self.damage(self.find(victim), damage),
            Episode::FullWitness => self.fill_witness(),
            Episode::Replace(victim) => {
                let old = self.find(victim);
                self.replace(old, self.nodes[old].kind)
            }
            Episode::ReplaceAndBack => {
                self.replace(self.find(Victim::Witness), Kind::Data)?;
                self.heal()?;
                let victim = *pick(&[Victim::Leader, Victim::Follower], &mut self.rng);
                self.replace(self.find(victim), Kind::Witness)
            }
            Episode::ReplaceDead => self.replace_dead(),
            Episode::GrowAndShrink => self.grow_and_shrink(),
            Episode::MistypedPeers => self.mistype_peers(),
            Episode::RemoteOutage => self.lose_remote(),
            Episode::MixedVersions => self.mix_versions(),
            Episode::Finalize(victim, volume) => self.finalize(victim, volume),
        }
    }

    /// Injects `count` faults of any nodes in quick succession.
    fn overlap_faults(&mut self, count: usize) -> Verdict {
        let (machines, mut cuts) = (self.machines(), Vec::new());
        for _ in 0..count {
            let [machine, other] = [(); 2].map(|()| *pick(&machines, &mut self.rng));
            match self.rng.below(6) {
                0 | 1 if machine != other => {
                    self.trace.note(format_args!("n{machine} loses n{other}"));
                    self.simulation.network.cut(machine, other);
                    cuts.push((machine, other));
                }
                2 => self.fill_disk(machine),
                _ => {
                    // Under `ASYNC_FLUSH`, overlapping power losses may lose acknowledged entries.
                    let ending = match self.some_ending() {
                        Ending::PowerLoss(_) if self.plan.is_async => Ending::Crash,
                        ending => ending,
                    };
                    let start_ms = self.now_ms() + between(&mut self.rng, 0..2000);
                    self.nodes[machine].host.take_down(ending, start_ms);
                }
            }
            self.pause(1200)?;
        }
        for (machine, other) in cuts {
            self.simulation.network.restore(machine, other);
        }
        Ok(())
    }

    /// Lets the data nodes take turns, so that each must get its missing entries from the witness.
    fn fail_in_sequence(&mut self) -> Verdict {
        let (mut up, mut down) = (self.find(Victim::Leader), self.find(Victim::Follower));
        self.continue_without(down)?;
        for _ in 0..between(&mut self.rng, 1..3) {
            self.stop(up)?;
            if self.rng.percent(30) {
                let witness = self.find(Victim::Witness);
                self.nodes[witness].host.take_down(Ending::Crash, 0);
            }
            self.nodes[down].host.start_ms = 0;
            self.require_writes(CONTINUES, 10)?;
            self.counts.add("longest_logs");
            (up, down) = (down, up);
        }
        Ok(())
    }

    fn wipe(&mut self, machine: Machine) -> Verdict {
        self.continue_without(machine)?;
        let empty = Member::new(self.now_ms(), machine, DISK_LATENCY_MAX_MS);
        self.mount(machine, empty.disk);
        self.counts.add("wipes");
        self.pause(500)?;
        let count = self.rng.below(3);
        self.overlap_faults(count)
    }

    /// Returns a voter to an earlier state. A data node is then behind the witness's first entry,
    /// so the group must wait for the other data node.
    ///
    /// Both other voters have every acknowledged entry by then. Otherwise the rollback could fork
    /// the log, which is the subject of another world.
    fn roll_back(&mut self, machine: Machine) -> Verdict {
        let earlier = self.nodes[machine].host.disk.fork();
        self.require_writes(RECOVERS, 25)?;
        self.continue_without(machine)?;
        let leader = self.last_leader();
        self.stop_by(leader, Ending::Crash)?;
        self.mount(machine, earlier);
        self.counts.add("rollbacks");
        self.pause(8000)
    }

    fn damage(&mut self, machine: Machine, damage: Damage) -> Verdict {
        let group = self.nodes[machine].group.get();
        let reader = group.expect("all nodes run").reader();
        // A graceful stop moves the durable mark to the end, so the damage is no torn tail.
        self.stop_by(machine, Ending::Stop)?;
        self.require_writes(CONTINUES, BEYOND_RETENTION)?;
        let node = &mut self.nodes[machine];
        let (mut segments, held) = (reader.segments(), std::mem::take(&mut node.held));
        segments.retain(|(first, end)| *first < held.min(*end));
        let chosen = match damage {
            Damage::OldestFlipped => segments.first(),
            Damage::NewestFlipped => segments.last(),
            Damage::Deleted => segments.get(self.rng.below(segments.len().max(1))),
        };
        let Some((first, end)) = chosen.copied() else {
            return Ok(());
        };
        let (disk, path) = (&node.host.disk, segment_path(first));
        if damage == Damage::Deleted {
            disk.unlink(&path);
        } else {
            let mut bytes = disk.bytes(&path).expect("the segment exists");
            let offset = between(&mut self.rng, 0..end.min(held) - first);
            bytes[SEGMENT_HEADER_BYTES + offset as usize] ^= 1;
            disk.put(&path, bytes);
            node.may_exit = true;
        }
        self.counts.add("damaged_files");
        Ok(())
    }

    fn fill_witness(&mut self) -> Verdict {
        let follower = self.find(Victim::Follower);
        self.stop(follower)?;
        self.require_writes(CONTINUES, BEYOND_RETENTION)?;
        let before = self.ledger.lock().refused_for_witness;
        self.fill_disk(self.find(Victim::Witness));
        // The refusals last long enough for the leader to offer its snapshot to the witness.
        self.run_until(REFUSES, |world| {
            world.ledger.lock().refused_for_witness > before + 25
        })?;
        self.counts.add("full_witnesses");
        self.nodes[follower].host.start_ms = 0;
        self.require_writes(CONTINUES, 10)
    }

    /// Restarts the only running data node while the witness has no space for its backlog.
    fn elect_beside_full_witness(&mut self) -> Verdict {
        self.fill_disk(self.find(Victim::Witness));
        self.require_writes(CONTINUES, 15)?;
        let leader = self.find(Victim::Leader);
        self.stop_by(self.find(Victim::Follower), Ending::Crash)?;
        self.stop_by(leader, Ending::Crash)?;
        let before = self.ledger.lock().readable;
        self.nodes[leader].host.start_ms = 0;
        self.run_until(READABLE, |world| world.ledger.lock().readable > before + 5)
    }

    /// Adds a voter of `kind`, and removes the voter `old`. Faults interrupt both changes.
    fn replace(&mut self, old: Machine, kind: Kind) -> Verdict {
        let new = self.add_node(kind);
        let id = self.nodes[new].id;
        self.nodes[new].is_in_transit = true;
        self.reconfigure();
        self.request(Change::AddVoter(id));
        self.run_until(RECOVERS, |world| {
            let voters = world.members().filter(|node| node.kind != Kind::Remote);
            let mut groups = voters
                .filter(|node| node.id != id)
                .map(|node| node.group.get());
            groups.all(|group| group.is_some_and(|up| up.view().borrow().members.contains(&id)))
        })?;
        if kind == Kind::Data {
            // A witness may have released any entry that was committed before this node joined.
            let end = self.ledger.lock().end;
            self.nodes[new].needs_from = Some(end);
        }
        if self.rng.percent(50) {
            self.stop_by(new, Ending::Crash)?;
            self.require_writes(CONTINUES, 20)?;
        }
        self.overlap_faults(1)?;
        self.heal()?;
        self.nodes[new].is_in_transit = false;
        self.nodes[old].is_in_transit = true;
        self.nodes[old].needs_from = None;
        self.request(Change::RemoveVoter(self.nodes[old].id));
        self.pause(400)?;
        self.overlap_faults(1)?;
        self.end_faults()?;
        self.nodes[old].is_retired = true;
        self.stop_by(old, Ending::Crash)?;
        self.heal()?;
        self.reconfigure();
        self.counts.add("replacements");
        Ok(())
    }

    fn lose_remote(&mut self) -> Verdict {
        let remote = self.nodes.iter().position(|node| node.kind == Kind::Remote);
        let remote = remote.expect("the plan has a remote replica");
        let mut voters = self.machines();
        voters.retain(|machine| *machine != remote);
        for voter in &voters {
            self.simulation.network.cut(remote, *voter);
        }
        self.require_writes(REMOTE, BEYOND_RETENTION)?;
        self.run_until(REMOTE, World::has_short_tail)?;
        let expired = self.ledger.lock().expired;
        self.run_until(REMOTE, |world| {
            world.nodes[world.last_leader()].first >= expired
        })?;
        for voter in &voters {
            self.simulation.network.restore(remote, *voter);
        }
        self.heal()?;
        for machine in [Victim::Follower, Victim::Witness].map(|victim| self.find(victim)) {
            self.stop_by(machine, Ending::Crash)?;
        }
        // Responses that are already on the network can still complete writes.
        self.step_to(self.now_ms() + 200)?;
        let before = self.ledger.lock().acknowledged;
        self.step_to(self.now_ms() + 1000)?;
        self.counts.add("remote_outages");
        let after = self.ledger.lock().acknowledged;
        require(after == before, REMOTE, "one voter acknowledges writes")
    }

    /// Starts all nodes, frees their disks, and waits for the operator's change.
    fn end_faults(&mut self) -> Verdict {
        self.trace.note("heal");
        for node in self.nodes.iter_mut().filter(|node| !node.is_retired) {
            node.host.start_ms = 0;
            node.host.disk.set_free(None);
        }
        self.run_until(RECOVERS, |world| world.operator.borrow().change.is_none())
    }

    /// Ends all faults, and waits until all nodes are in sync and the witness's tail is short.
    fn heal(&mut self) -> Verdict {
        self.end_faults()?;
        self.require_writes(RECOVERS, 3)?;
        self.await_all_nodes()?;
        self.run_until(SHORT_TAIL, World::has_short_tail)?;
        // The log has grown while the slowest node caught up.
        self.require_writes(RECOVERS, 1)?;
        self.await_all_nodes()?;
        self.nodes.iter_mut().for_each(|node| node.may_exit = false);
        Ok(())
    }

    fn await_all_nodes(&mut self) -> Verdict {
        let end = self.ledger.lock().end;
        self.run_until(RECOVERS, |world| {
            world.members().all(|node| has_caught_up(node, end))
        })
    }

    fn has_short_tail(&self) -> bool {
        let end = self.ledger.lock().end;
        let mut witnesses = self.members().filter(|node| node.kind == Kind::Witness);
        witnesses.all(|node| end <= node.first + 3 * SEGMENT_BYTES)
    }

    fn machines(&self) -> Vec<Machine> {
        self.members().map(|node| node.host.machine).collect()
    }

    fn find(&self, victim: Victim) -> Machine {
        let leader = self.last_leader();
        let found = self.members().find(|node| match victim {
            Victim::Leader => node.host.machine == leader,
            Victim::Follower => node.kind == Kind::Data && node.host.machine != leader,
            Victim::Witness => node.kind == Kind::Witness,
        });
        found.expect("the group has each role").host.machine
    }

    fn request(&self, change: Change) {
        self.trace.note(format_args!("{change:?}"));
        self.operator.borrow_mut().change = Some(change);
    }

    /// Restarts all nodes with the current list of voters.
    fn reconfigure(&mut self) {
        for machine in self.machines() {
            self.nodes[machine].host.take_down(Ending::Crash, 0);
        }
    }

    /// Makes a node reject all entries. A simulated log preallocates no segment, so without any
    /// free space, the next roll would be a disk error.
    fn fill_disk(&self, machine: Machine) {
        self.trace.note(format_args!("n{machine} has a full disk"));
        self.nodes[machine]
            .host
            .disk
            .set_free(Some(DISK_RESERVE / 4));
    }

    /// Starts a stopped node with another disk.
    fn mount(&mut self, machine: Machine, disk: FaultyFiles) {
        self.trace.note(format_args!("n{machine} has another disk"));
        let node = &mut self.nodes[machine];
        (node.host.disk, node.host.start_ms) = (disk, 0);
        (node.first, node.held) = (0, 0);
    }

    fn some_ending(&mut self) -> Ending {
        let power_loss = Ending::PowerLoss(between(&mut self.rng, 0..20));
        *pick(&[Ending::Crash, Ending::Stop, power_loss], &mut self.rng)
    }

    fn stop(&mut self, machine: Machine) -> Verdict {
        let ending = self.some_ending();
        self.stop_by(machine, ending)
    }

    fn stop_by(&mut self, machine: Machine, ending: Ending) -> Verdict {
        self.counts.add(ending.counter());
        self.nodes[machine].host.take_down(ending, u64::MAX);
        self.run_until("I-22 a node stops on request", |world| {
            world.nodes[machine].host.process.is_none()
        })
    }

    /// Stops a voter, and waits until the other two have committed writes without it.
    fn continue_without(&mut self, machine: Machine) -> Verdict {
        self.stop(machine)?;
        let count = between(&mut self.rng, 8..BEYOND_RETENTION + 15);
        self.require_writes(CONTINUES, count)
    }

    /// Runs for a random time below `max_ms`.
    fn pause(&mut self, max_ms: u64) -> Verdict {
        let until_ms = self.now_ms() + between(&mut self.rng, 0..max_ms);
        self.step_to(until_ms)
    }

    fn require_writes(&mut self, invariant: &str, count: u64) -> Verdict {
        let goal = self.ledger.lock().acknowledged + count;
        self.run_until(invariant, |world| world.ledger.lock().acknowledged >= goal)
    }

    fn run_until(&mut self, invariant: &str, is_done: impl Fn(&World) -> bool) -> Verdict {
        let deadline_ms = self.now_ms() + PATIENCE_MS;
        while !is_done(self) {
            if self.now_ms() > deadline_ms {
                let state = |node: &Node| format!("{:?}: {:?}\n", node.kind, node.status);
                let states: String = self.members().map(state).collect();
                return violated(invariant, format!("{states}{:?}", self.operator.borrow()));
            }
            self.step()?;
        }
        Ok(())
    }
}
