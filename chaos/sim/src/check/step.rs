//! Invariants that are checked after every simulation step.
//!
//! The checks compare what the nodes apply and report with the durable contents of their disks.
//! Status changes are also recorded in the history, which the history checker examines at the end
//! of the run.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use futures_util::FutureExt;
use quorumlog_chaos::offline::Vote;
use quorumlog_drills::history::{NODE, Recorder, WIPE};
use quorumlog_raft::{Role, Status};
use quorumlog_store::ClockState;

use super::disks::{durable_copies, durable_vote, holds_log_end};
use super::verdict::{Verdict, violated};
use crate::host::broker::NodeHandles;
use crate::host::simulation::Simulation;
use crate::host::voter::{AppliedEntry, Host, host_name};
use crate::plan::Node;

/// Runs every process for `step_ms`, and reports a panic as a violation.
pub(crate) fn step_processes(simulation: &mut Simulation, step_ms: u64) -> Verdict {
    catch_unwind(AssertUnwindSafe(|| simulation.step(step_ms))).or_else(|_| {
        let evidence = crate::host::panics::take().unwrap_or_default();
        violated("I-22 nothing panics", evidence)
    })
}

/// Checks that no node refuses another for its history.
pub(crate) fn check_one_history<'a>(mut nodes: impl Iterator<Item = &'a NodeHandles>) -> Verdict {
    match nodes.find_map(|node| node.group.forks().borrow().values().next().copied()) {
        Some(fork) => violated(
            "I-38 nodes with one history accept each other",
            format!("{fork:?}"),
        ),
        None => Ok(()),
    }
}

/// Checks that nodes which have applied the same entries have the same digest of their state.
pub(crate) fn check_digests<'a>(nodes: impl Iterator<Item = &'a NodeHandles>) -> Verdict {
    let mut digests = BTreeMap::new();
    for node in nodes {
        let (index, digest) = (node.store.applied_index(), node.store.digest());
        if *digests.entry(index).or_insert(digest) != digest {
            return violated(
                "I-36 replicas have the same state",
                format!("the digests differ at entry {index:?}"),
            );
        }
    }
    Ok(())
}

/// Latest observed state of one node.
#[derive(Default)]
struct LastObserved {
    status: Option<Status>,
    /// Index of the last entry that the current process applied.
    applied: Option<u64>,
    /// Last observed clocks of the node's state machine.
    clock: ClockState,
    /// Last index that the previous process reported as durable. It must survive the restart.
    durable_floor: Option<u64>,
}

/// Checks the per-step invariants against all earlier observations of the run.
pub(crate) struct StepChecker {
    recorder: Arc<Recorder>,
    /// Terms in which a leader was observed.
    led: BTreeSet<u64>,
    entries: BTreeMap<u64, AppliedEntry>,
    nodes: BTreeMap<Node, LastObserved>,
    /// Highest commit index that any node has reported.
    committed: Option<u64>,
    /// Commit index advances that are not verified yet, as `(leader, term, index)`.
    counted: Vec<(Node, u64, u64)>,
    /// Whether any node has stepped group wall time backward.
    pub has_stepped_back: bool,
}

impl StepChecker {
    /// Creates a checker that records the nodes' status changes with `recorder`.
    pub fn new(recorder: Arc<Recorder>) -> StepChecker {
        StepChecker {
            recorder,
            led: BTreeSet::new(),
            entries: BTreeMap::new(),
            nodes: BTreeMap::new(),
            committed: None,
            counted: Vec::new(),
            has_stepped_back: false,
        }
    }

    /// Returns the number of committed entries observed so far.
    pub fn entries(&self) -> usize {
        self.entries.len()
    }

    /// Records that a node's process has exited or is about to be killed.
    pub fn on_process_exit(&mut self, host: &Host) {
        let last = self.nodes.entry(host.node).or_default();
        last.applied = None;
        last.clock = ClockState::default();
        if let Some(status) = last.status.take() {
            last.durable_floor = status.durable;
        }
        if host.has_lost_files() {
            // The next process may lack entries or a vote that this process has reported.
            last.durable_floor = None;
            let recorder = &self.recorder;
            recorder.fault_start(WIPE, &[(NODE, &host_name(host.node))]);
            recorder.fault_end(WIPE);
        }
    }

    /// Checks the current state of all nodes.
    pub fn check(&mut self, hosts: &[Host]) -> Verdict {
        for host in hosts {
            for entry in host.applied.try_iter() {
                self.applied(host, entry, hosts)?;
            }
            if let Some(running) = host.running() {
                self.node(host, running, hosts)?;
            }
        }
        check_one_history(hosts.iter().filter_map(Host::running))?;
        self.check_commit_terms()
    }

    /// Checks that a leader advances the commit index only to entries of its own term (Raft paper,
    /// section 5.4.2). The term of an entry is known once some node has applied it.
    fn check_commit_terms(&mut self) -> Verdict {
        let entries = &self.entries;
        let mut found = None;
        self.counted
            .retain(|counted| match entries.get(&counted.2) {
                Some(entry) if entry.id.term < counted.1 => {
                    found.get_or_insert((*counted, entry.id));
                    false
                }
                Some(_) => false,
                None => true,
            });
        match found {
            None => Ok(()),
            Some(((node, term, index), id)) => violated(
                "I-16 a leader commits only through an entry of its own term",
                format!(
                    "n{node}, leader of term {term}, advanced the commit index to {index}, which \
                     is {id:?}"
                ),
            ),
        }
    }

    /// Checks a newly applied entry: it follows the previous entry, matches the other nodes' entry
    /// at that index, and is durable on a majority.
    fn applied(&mut self, host: &Host, entry: AppliedEntry, hosts: &[Host]) -> Verdict {
        let index = entry.id.index;
        let last = self.nodes.entry(host.node).or_default();
        if let Some(before) = last.applied.replace(index)
            && before + 1 != index
        {
            return violated(
                "I-14 applied in order",
                format!("n{}: {before}, then {index}", host.node),
            );
        }
        match self.entries.get(&index) {
            Some(known) if *known == entry => Ok(()),
            Some(known) => violated(
                "I-15 all nodes apply the same entries",
                format!("n{} applied {entry:?}, another node {known:?}", host.node),
            ),
            None => {
                let start = index
                    .checked_sub(1)
                    .and_then(|before| self.entries.get(&before));
                let start = start.map_or(entry.payload_position, |before| before.end);
                let durable = durable_copies(&entry, start, hosts);
                self.entries.insert(index, entry.clone());
                if durable <= hosts.len() / 2 {
                    return violated(
                        "I-17 committed is durable on a majority",
                        format!(
                            "n{} applied {entry:?}, which is durable on only {durable} of {} nodes",
                            host.node,
                            hosts.len()
                        ),
                    );
                }
                Ok(())
            }
        }
    }

    fn node(&mut self, host: &Host, running: &NodeHandles, hosts: &[Host]) -> Verdict {
        let Some(status) = running.group.status().now_or_never() else {
            return violated("harness", "Group::status did not complete immediately");
        };
        let last = self.nodes.entry(host.node).or_default();
        let clock = running.clock();
        if clock.log_time_ms < last.clock.log_time_ms {
            let evidence = format!("n{}: {:?}, then {clock:?}", host.node, last.clock);
            return violated("I-14 the state machine's clock is monotonic", evidence);
        }
        self.has_stepped_back |= clock.wall_offset_ms < last.clock.wall_offset_ms;
        last.clock = clock;
        let before = match last.status.take() {
            Some(before) => before,
            None => {
                check_restart(host.node, &running.boot, last)?;
                record(&self.recorder, host, &running.boot);
                running.boot.clone()
            }
        };
        check_linked(host, &before, &status)?;
        if status.role == Role::Stopped {
            last.status = Some(before);
            return Ok(());
        }
        if before.role != status.role || status_fields(&before) != status_fields(&status) {
            record(&self.recorder, host, &status);
        }
        let led = |status: &Status| status.role == Role::Leader;
        // Only advances within a term count: a new leader may still learn a commit index from a
        // late message of the previous leader.
        if led(&before) && led(&status) && status.term == before.term {
            let first = status
                .committed
                .filter(|_| status.committed > self.committed);
            self.counted
                .extend(first.map(|index| (host.node, status.term, index)));
        }
        self.committed = self.committed.max(status.committed);
        let newly = led(&status) && self.led.insert(status.term);
        let term = status.term;
        last.status = Some(status);
        if newly {
            check_election(host.node, term, hosts)?;
        }
        Ok(())
    }
}

/// Checks that a majority of the disks hold a vote for the new leader, or a vote of a later term.
fn check_election(node: Node, term: u64, hosts: &[Host]) -> Verdict {
    let votes: Vec<_> = hosts.iter().map(durable_vote).collect();
    let agree = |vote: &&Option<Vote>| {
        vote.is_some_and(|vote| vote.term > term || (vote.term == term && vote.voted_for == node))
    };
    if votes.iter().filter(agree).count() <= hosts.len() / 2 {
        return violated(
            "I-13 votes are durable",
            format!("n{node} leads in term {term}, but the durable votes are {votes:?}"),
        );
    }
    Ok(())
}

/// Checks that a node which has lost files reports new entries as durable only if a file on its
/// disk holds them.
fn check_linked(host: &Host, before: &Status, now: &Status) -> Verdict {
    let end = now.durable_position;
    if end > before.durable_position && host.has_lost_files() && !holds_log_end(&host.disk, end) {
        return violated(
            "I-19 nothing is acknowledged into a deleted file",
            format!("n{} reports {:?} as durable", host.node, now.durable),
        );
    }
    Ok(())
}

/// Checks that a restarted node still has every entry that it had reported as durable.
fn check_restart(node: Node, boot: &Status, last: &LastObserved) -> Verdict {
    if boot.appended < last.durable_floor {
        return violated(
            "I-19 durable entries survive a restart",
            format!(
                "n{node} had reported {:?} as durable, but its log ends at {:?} after the restart",
                last.durable_floor, boot.appended
            ),
        );
    }
    Ok(())
}

/// Returns the status fields that the history checker reads, under their runtime info names.
fn status_fields(status: &Status) -> [(&'static str, Option<u64>); 7] {
    [
        ("raftTerm", Some(status.term)),
        ("raftVotedFor", status.voted_for),
        ("raftLeader", status.leader),
        ("raftAppended", status.appended),
        ("raftDurable", status.durable),
        ("raftCommitted", status.committed),
        ("raftApplied", status.applied),
    ]
}

/// Records a node's status in the history.
fn record(recorder: &Recorder, host: &Host, status: &Status) {
    let known = status_fields(status).into_iter();
    let known = known.filter_map(|(name, value)| Some((name.to_owned(), value?.to_string())));
    let role = format!("{:?}", status.role).to_lowercase();
    let more = [("raftRole", role), ("raftNode", host.node.to_string())];
    let more = more.map(|(name, value)| (name.to_owned(), value));
    let table = known.chain(more).collect();
    recorder.observe(&host_name(host.node), table);
}
