//! Replacements in which the running nodes take the new list of peers.

use std::collections::BTreeMap;

use quorumlog_raft::NodeId;

use super::{CONTINUES, RECOVERS};
use crate::check::verdict::{Verdict, require};
use crate::driver::Driver;
use crate::host::simulation::Ending;
use crate::host::tcp::Machine;
use crate::plan::pick;
use crate::worlds::witness::node::Change;
use crate::worlds::witness::world::{Kind, World};

const STAYS_OUT: &str = "I-71 an unlisted machine has no contact with the voters";
/// The time in which the closed connections have delivered their last bytes.
const DRAIN_MS: u64 = 500;
/// The time after which a node has noticed that the other end of a connection is gone.
const HALF_OPEN_MS: u64 = 5500;

/// The steps of a replacement. The old machine returns before any one of them.
#[derive(Clone, Copy)]
enum Step {
    Reload(Machine),
    Start,
    Add,
    Remove,
    Complete,
    Serve,
}

impl World {
    /// Replaces a random voter, which has died, by a machine with another id and address.
    pub(super) fn replace_dead(&mut self) -> Verdict {
        let old = *pick(&self.voters(), &mut self.rng);
        self.continue_without(old)?;
        self.freeze_files();
        self.nodes[old].is_retired = true;
        let mut steps: Vec<_> = self.voters().into_iter().map(Step::Reload).collect();
        let new = self.add_node(self.nodes[old].kind);
        self.nodes[new].host.start_ms = u64::MAX;
        // The witness cannot know how far an unlisted or a joining node is.
        self.nodes[new].needs_from = self.nodes[old].needs_from.map(|_| u64::MAX);
        self.nodes[new].is_in_transit = true;
        steps.extend([
            Step::Start,
            Step::Add,
            Step::Complete,
            Step::Remove,
            Step::Complete,
            Step::Serve,
        ]);
        let returns = self.rng.below(steps.len());
        for (number, step) in steps.into_iter().enumerate() {
            if number == returns {
                self.nodes[old].host.start_ms = 0;
                self.counts.add(match step {
                    Step::Reload(_) => "returns_while_listed",
                    Step::Serve => "returns_after_removal",
                    _ => "returns_as_member",
                });
                self.pause(2500)?;
            }
            self.take(step, old, new)?;
        }
        self.nodes[new].is_in_transit = false;
        let node = &mut self.nodes[new];
        node.needs_from = node.needs_from.map(|_| node.held);
        self.stop_by(old, Ending::Crash)
    }

    fn take(&mut self, step: Step, old: Machine, new: Machine) -> Verdict {
        match step {
            Step::Reload(machine) => {
                self.reload(machine)?;
                return self.pause(800);
            }
            Step::Start => {
                self.nodes[new].host.start_ms = 0;
                self.step_to(self.now_ms() + DRAIN_MS)?;
                self.require_writes(CONTINUES, 5)?;
            }
            Step::Add => self.request(Change::AddVoter(self.nodes[new].id)),
            Step::Remove => self.request(Change::RemoveVoter(self.nodes[old].id)),
            Step::Complete => {
                self.pause(400)?;
                let count = self.rng.below(3);
                self.overlap_faults(count)?;
                self.end_faults()?;
            }
            Step::Serve => {
                self.restart_remote();
                self.heal()?;
            }
        }
        self.require_no_contact(old)
    }

    /// Adds two data nodes, and then removes two random data nodes, which keep running.
    pub(super) fn grow_and_shrink(&mut self) -> Verdict {
        for _ in 0..2 {
            self.freeze_files();
            let new = self.add_node(Kind::Data);
            self.reload_all()?;
            self.request(Change::AddVoter(self.nodes[new].id));
            self.overlap_faults(1)?;
            self.heal()?;
            self.nodes[new].needs_from = Some(self.nodes[new].held);
        }
        for _ in 0..2 {
            let mut data = self.voters();
            data.retain(|machine| self.nodes[*machine].kind == Kind::Data);
            let old = *pick(&data, &mut self.rng);
            self.nodes[old].needs_from = None;
            self.request(Change::RemoveVoter(self.nodes[old].id));
            self.overlap_faults(1)?;
            self.end_faults()?;
            self.freeze_files();
            self.nodes[old].is_retired = true;
            self.reload_all()?;
            self.step_to(self.now_ms() + DRAIN_MS)?;
            self.heal()?;
            self.require_no_contact(old)?;
            self.stop_by(old, Ending::Crash)?;
        }
        self.counts.add("groups_of_five");
        Ok(())
    }

    /// Offers each voter a list in which all other voters are mistyped.
    pub(super) fn mistype_peers(&mut self) -> Verdict {
        for machine in self.voters() {
            let node = &self.nodes[machine];
            let strangers = [98, 99].map(|id| (id, format!("10.9.9.{id}:1")));
            let peers = strangers
                .into_iter()
                .chain([(node.id, node.address())])
                .collect();
            self.offer(machine, &peers);
        }
        self.require_writes(CONTINUES, 20)
    }

    fn voters(&self) -> Vec<Machine> {
        let mut voters = self.machines();
        voters.retain(|machine| self.nodes[*machine].kind != Kind::Remote);
        voters
    }

    /// Keeps the present list in the file of each voter, until [`World::reload`].
    fn freeze_files(&mut self) {
        for machine in self.voters() {
            self.nodes[machine].earlier_peers = Some(self.peers());
        }
    }

    fn reload_all(&mut self) -> Verdict {
        self.restart_remote();
        self.voters()
            .into_iter()
            .try_for_each(|machine| self.reload(machine))
    }

    fn restart_remote(&mut self) {
        for node in self
            .nodes
            .iter_mut()
            .filter(|node| node.kind == Kind::Remote)
        {
            node.host.take_down(Ending::Crash, 0);
        }
    }

    fn reload(&mut self, machine: Machine) -> Verdict {
        self.trace.note(format_args!("n{machine} reloads"));
        self.nodes[machine].earlier_peers = None;
        self.run_until(RECOVERS, |world| world.offer(machine, &world.peers()))
    }

    /// Returns whether the node runs, and has taken `peers`.
    fn offer(&self, machine: Machine, peers: &BTreeMap<NodeId, String>) -> bool {
        self.on_node(machine, |group| group.set_peers(peers).is_ok()) == Some(true)
    }

    fn require_no_contact(&mut self, old: Machine) -> Verdict {
        for voter in self.voters() {
            require(
                !self.is_connected(voter, old),
                STAYS_OUT,
                format!("n{voter} reaches n{old}"),
            )?;
            // A voter that has lost its power has closed no connection.
            if self.is_connected(old, voter) {
                self.step_to(self.now_ms() + HALF_OPEN_MS)?;
            }
            require(
                !self.is_connected(old, voter),
                STAYS_OUT,
                format!("n{old} reaches n{voter}"),
            )?;
        }
        Ok(())
    }

    /// Returns whether `machine` sees a connection from or to `other`.
    fn is_connected(&self, machine: Machine, other: Machine) -> bool {
        let contacts = self.on_node(machine, |group| {
            let connectivity = group.connectivity();
            &connectivity.reached_peers() | &connectivity.callers()
        });
        contacts.is_some_and(|ids| ids.contains(&self.nodes[other].id))
    }
}
