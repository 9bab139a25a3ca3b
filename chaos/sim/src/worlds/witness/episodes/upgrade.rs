//! The episodes of a rolling upgrade. The old binary reads level 1, and the new binary a later level.

use quorumlog_raft::Level;

use super::super::ledger::KEEPS_LEVEL;
use super::super::node::{CHANGE_TIMEOUT, Change};
use super::super::plan::{Victim, Volume};
use super::super::world::{DISK_LATENCY_MAX_MS, Node, World};
use crate::check::verdict::Verdict;
use crate::driver::Driver;
use crate::host::simulation::Ending;
use crate::host::tcp::Machine;
use crate::member::Member;
use crate::plan::pick;

impl World {
    /// Lets the operator attempt to raise the level while one member has the old binary.
    pub(super) fn mix_versions(&mut self) -> Verdict {
        let old = *pick(&self.machines(), &mut self.rng);
        self.install(old, Level::FIRST)?;
        for machine in self.machines().into_iter().filter(|other| *other != old) {
            self.install(machine, Level::TEST)?;
        }
        self.request(Change::Raise(Level::TEST));
        self.pause(600)?;
        match self.rng.below(3) {
            0 => self.continue_without(old)?,
            1 => self.mute(old)?,
            _ => self.overlap_faults(3)?,
        }
        self.operator.borrow_mut().change = None;
        // The operator changes no binary while an attempt is running.
        self.step_to(self.now_ms() + CHANGE_TIMEOUT.as_millis() as u64)
    }

    /// Raises the level under a fault. `victim` then returns with the old binary and with `volume`.
    pub(super) fn finalize(&mut self, victim: Victim, volume: Volume) -> Verdict {
        for machine in self.machines() {
            self.install(machine, Level::TEST)?;
        }
        let machine = self.find(victim);
        let earlier = self.nodes[machine].host.disk.fork();
        self.level = Level::TEST;
        self.request(Change::Raise(Level::TEST));
        self.pause(250)?;
        self.interrupt_raise()?;
        self.heal()?;
        self.await_level()?;

        self.continue_without(machine)?;
        match volume {
            Volume::Current => self.nodes[machine].host.start_ms = 0,
            Volume::Earlier => self.mount(machine, earlier),
            Volume::Empty => {
                let empty = Member::new(self.now_ms(), machine, DISK_LATENCY_MAX_MS);
                self.mount(machine, empty.disk);
            }
        }
        // The node gets the new binary again when it has exited because of the level.
        self.nodes[machine].level_max = Level::FIRST;
        self.run_until(KEEPS_LEVEL, |world| {
            world.nodes[machine].level_max == Level::TEST
        })
    }

    /// Waits until all members have applied the group's level.
    pub(super) fn await_level(&mut self) -> Verdict {
        let level = Some(self.level);
        let has_level = |node: &Node| node.group.get().map(|group| group.level()) == level;
        self.run_until(KEEPS_LEVEL, |world| world.members().all(has_level))
    }

    fn interrupt_raise(&mut self) -> Verdict {
        if self.operator.borrow().change.is_some() {
            self.counts.add("interrupted_raises");
        }
        match self.rng.below(4) {
            0 => self.stop_by(self.last_leader(), Ending::Crash),
            1 => self.mute(self.last_leader()),
            2 => self.mute(self.find(Victim::Follower)),
            _ => self.overlap_faults(3),
        }
    }

    /// Restarts a node with the binary that reads up to `level_max`, unless it has that binary.
    fn install(&mut self, machine: Machine, level_max: Level) -> Verdict {
        if self.nodes[machine].level_max == level_max {
            return Ok(());
        }
        self.stop(machine)?;
        self.trace
            .note(format_args!("n{machine} reads level {level_max}"));
        self.nodes[machine].level_max = level_max;
        if level_max == Level::FIRST {
            self.counts.add("downgrades");
        }
        self.heal()
    }

    /// Drops the packets that `machine` sends, for a while. The node still receives packets.
    fn mute(&mut self, machine: Machine) -> Verdict {
        self.trace.note(format_args!("n{machine} is mute"));
        let mut others = self.machines();
        others.retain(|other| *other != machine);
        for other in &others {
            self.simulation.network.cut_one_way(machine, *other);
        }
        self.pause(3000)?;
        for other in others {
            self.simulation.network.restore_one_way(machine, other);
        }
        Ok(())
    }
}
