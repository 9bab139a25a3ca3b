//! Plan of a master/slave run: the mode, the sizes, and the schedule of faults and operator
//! actions. The plan is a pure function of the seed.
//!
//! Rare kinds of runs are selected by the remainder of the seed instead of by chance, so every
//! range of consecutive seeds has its share of them.

use std::ops::Range;

use quorumlog_drills::rng::Rng;

pub use crate::host::simulation::Ending;
pub use crate::host::tcp::Machine;
use crate::plan::pick;

/// The machines that can run a broker. Those that the group does not start with are spares.
pub(super) const BROKERS: Range<Machine> = 0..4;
/// The machines that can run a name server.
pub(super) const NAME_SERVERS: Range<Machine> = 4..6;
pub(super) const CLIENTS: Machine = 6;

/// Parameters of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Seed of all randomness in the run.
    pub seed: u64,
    /// Whether the run must lose no acknowledged message and reuse no offset. Every even seed is
    /// strict: replication is synchronous, the members are fixed, and the operator neither destroys
    /// or copies a directory nor accepts a loss.
    pub is_strict: bool,
    /// Acknowledgement policy in the configuration files of all brokers.
    pub mode: Mode,
    /// Start time in milliseconds of each broker that the group starts with. The first is the
    /// master.
    pub broker_starts_ms: Vec<u64>,
    /// Start time of each name server, in milliseconds.
    pub name_server_starts_ms: Vec<u64>,
    /// Simulated milliseconds per step. A network message takes at least one step.
    pub step_ms: u64,
    /// Maximum latency of a network message, in milliseconds.
    pub latency_max_ms: usize,
    /// Maximum latency of one batch of log writes, in milliseconds.
    pub disk_latency_max_ms: u64,
    /// Size of a log segment in bytes.
    pub segment_bytes: u64,
    /// Whether slaves serve pulls while they have a master (`slaveReadEnable`).
    pub slave_reads: bool,
    /// End of the fault phase in simulated milliseconds. All faults end at this time.
    pub fault_phase_ms: u64,
    /// Faults and operator actions, sorted by start time.
    pub faults: Vec<Fault>,
}

/// Acknowledgement policy of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// `SYNC_MASTER` without replica counts.
    Sync,
    /// Quorum write with `inSyncReplicas=2` and the given `totalReplicas`.
    Quorum(usize),
    /// Quorum write with `enableAutoInSyncReplicas=true` and `minInSyncReplicas=1`.
    Adaptive,
    /// `ASYNC_MASTER`.
    Async,
}

/// One scheduled fault or operator action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Start time, in simulated milliseconds.
    pub at_ms: u64,
    /// Duration of a partition, or the time until a process that was taken down starts again.
    pub for_ms: u64,
    /// Type and targets of the fault.
    pub kind: FaultKind,
}

/// Selects brokers by their role at the start of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The broker that became master last.
    Master,
    /// One of the other brokers, by its index modulo their number.
    Slave(usize),
    /// All brokers.
    All,
}

/// The links that a partition cuts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partition {
    /// Separates a broker from the other brokers.
    FromBrokers(Target),
    /// Separates a broker from the name servers.
    FromNameServers(Target),
    /// Separates a broker from the other brokers and the name servers. Clients still reach it.
    FromServers(Target),
    /// Cuts the link between the master and one slave.
    MasterFromSlave(usize),
    /// Separates the master and the first name server from all other servers.
    Sites,
    /// Separates a name server from all other machines.
    NameServer(usize),
}

/// Type and targets of a fault or an operator action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Takes brokers down.
    Down(Target, Ending),
    /// Takes a name server down, by its index modulo their number.
    NameServerDown(usize, Ending),
    /// Cuts network links.
    Partition(Partition),
    /// Changes the configured role of a slave to master, and restarts or starts it.
    Promote {
        /// Index of the slave, as in [`Target::Slave`].
        slave: usize,
        /// Whether the slave starts with `--alone`.
        alone: bool,
        /// Whether the new role is `ASYNC_MASTER`, whatever the mode of the group.
        asynchronous: bool,
        /// Whether the operator also sets `brokerRole=SLAVE` in the other brokers' files.
        demotes: bool,
    },
    /// Stops all brokers, swaps the configured roles of the master and a slave, and starts all
    /// brokers in a random order.
    SwapRoles(usize),
    /// Restarts the master with `--alone`.
    RestartAlone,
    /// Starts a slave with an empty directory on a spare machine.
    Add,
    /// Removes a machine and its directory for good.
    Retire(Target),
    /// Empties the directories of brokers.
    Wipe {
        /// The brokers that lose their directory.
        target: Target,
        /// Whether the brokers return under new addresses.
        moves: bool,
    },
    /// Copies a broker's directory to a spare machine, or over the directory of another broker.
    Copy {
        /// The broker whose directory is copied.
        from: Target,
        /// Whether the configured role is copied too. Otherwise the copy starts as a slave.
        with_role: bool,
    },
    /// Restarts brokers under new addresses.
    Readdress(Target, Ending),
    /// Restarts all brokers, each under the address of another.
    RotateAddresses(Ending),
    /// Takes a backup of one broker.
    BackUp(Target),
    /// Recovers the group on one broker, from the latest backup if there is one. The other brokers
    /// are wiped. A broker with a log is preferred to a target without one.
    Recover(Target),
}

/// Number of cases in [`Schedule::add`].
const KINDS: usize = 14;
/// The cases of [`Schedule::add`] that a strict run may use. They exclude a new slave, because a
/// promotion cannot know a slave that joined the lost master (`docs/reference/modes.md`).
const STRICT_KINDS: [usize; 9] = [0, 1, 2, 3, 4, 5, 6, 11, 12];

impl Plan {
    /// Derives the plan of `seed`, with a fault phase of `seconds` simulated seconds.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x6d61_7374);
        let rng = &mut rng;
        let is_strict = seed.is_multiple_of(2);
        let mode = if is_strict || rng.percent(40) {
            *pick(&[Mode::Sync, Mode::Quorum(2), Mode::Quorum(3)], rng)
        } else {
            *pick(&[Mode::Adaptive, Mode::Async], rng)
        };
        let brokers = match mode {
            Mode::Quorum(total) => total,
            _ => *pick(&[2, 2, 3], rng),
        };
        let name_servers = *pick(&[1, 2], rng);
        let mut starts = |count| Vec::from_iter((0..count).map(|_| rng.below(1500) as u64));
        let (broker_starts_ms, name_server_starts_ms) = (starts(brokers), starts(name_servers));
        // One run in eleven is long enough for a master to stop waiting for its slaves.
        let is_long = seed.is_multiple_of(11);
        let fault_phase_ms = seconds * 1000 + if is_long { LONG_MS } else { 0 };
        Plan {
            seed,
            is_strict,
            mode,
            broker_starts_ms,
            name_server_starts_ms,
            step_ms: *pick(&[10, 20, 20, 25], rng),
            latency_max_ms: *pick(&[1, 1, 40], rng),
            disk_latency_max_ms: *pick(&[0, 5, 50], rng),
            segment_bytes: *pick(&[16 << 10, 64 << 10], rng),
            slave_reads: rng.percent(50),
            fault_phase_ms,
            faults: Schedule::new(rng, is_strict).generate(seed, fault_phase_ms, is_long),
        }
    }
}

/// Time in milliseconds by which all slaves have joined a group without faults.
const FORMED_MS: usize = 8000;
/// Duration of a fault that outlasts the longest timeout of the protocol, in milliseconds.
const LONG_MS: u64 = 35_000;

/// Generates bursts of overlapping faults, with pauses in which the group can recover.
struct Schedule<'a> {
    rng: &'a mut Rng,
    is_strict: bool,
    now_ms: u64,
    faults: Vec<Fault>,
}

impl<'a> Schedule<'a> {
    fn new(rng: &'a mut Rng, is_strict: bool) -> Schedule<'a> {
        Schedule {
            rng,
            is_strict,
            now_ms: 0,
            faults: Vec::new(),
        }
    }

    fn generate(mut self, seed: u64, end_ms: u64, is_long: bool) -> Vec<Fault> {
        // Each seed enables a random subset of the kinds, so that rare combinations occur.
        let mut kinds = Vec::from_iter((0..KINDS).filter(|_| self.rng.percent(50)));
        kinds.extend([0, 1]);
        kinds.retain(|kind| !self.is_strict || STRICT_KINDS.contains(kind));
        // These seeds are odd, so none of them is strict.
        let (has_recovery, has_backup) = (seed % 8 == 1, seed % 16 == 1);
        // A strict run needs all of its members, and a recovery needs a log.
        let is_formed = self.is_strict || has_recovery;
        self.wait(if is_formed {
            FORMED_MS..10_000
        } else {
            4000..9000
        });
        if seed.is_multiple_of(7) {
            self.replace_a_running_master();
        }
        if is_long {
            self.restart_without_a_slave();
        }
        while self.now_ms < end_ms {
            for _ in 0..=self.rng.below(4) {
                let kind = *pick(&kinds, self.rng);
                self.add(kind);
                self.wait(0..2500);
            }
            self.wait(2000..8000);
        }
        if has_recovery {
            self.recoveries(end_ms as usize, has_backup);
        }
        self.faults.retain(|fault| fault.at_ms < end_ms);
        self.faults.sort_by_key(|fault| fault.at_ms);
        self.faults
    }

    fn add(&mut self, kind: usize) {
        let (target, ending, index) = (self.target(), self.ending(), self.rng.below(6));
        let one = if target == Target::All {
            Target::Master
        } else {
            target
        };
        let kind = match kind {
            0 => self.promotion(),
            1 => return self.failover(),
            2 => FaultKind::Down(target, ending),
            3 => FaultKind::Down(Target::Slave(index), ending),
            4 => FaultKind::NameServerDown(index, ending),
            5 => {
                let partitions = [
                    Partition::FromBrokers(one),
                    Partition::FromNameServers(one),
                    Partition::FromServers(one),
                    Partition::MasterFromSlave(index),
                    Partition::Sites,
                    Partition::NameServer(index),
                ];
                FaultKind::Partition(*pick(&partitions, self.rng))
            }
            6 => FaultKind::SwapRoles(index),
            7 => FaultKind::RestartAlone,
            8 => FaultKind::Add,
            9 => FaultKind::Wipe {
                target: if self.rng.percent(85) { one } else { target },
                moves: self.rng.percent(40),
            },
            10 => FaultKind::Copy {
                from: one,
                with_role: self.rng.percent(30),
            },
            11 => FaultKind::Readdress(target, ending),
            12 if self.rng.percent(50) => FaultKind::RotateAddresses(ending),
            12 => FaultKind::Readdress(Target::All, ending),
            _ => FaultKind::Retire(one),
        };
        let for_ms = match kind {
            FaultKind::Promote { .. } | FaultKind::RestartAlone | FaultKind::Add => 0,
            _ if self.rng.percent(50) => self.between(100..3000),
            _ => self.between(3000..14_000),
        };
        self.push(for_ms, kind);
    }

    /// Loses the master, and promotes a slave soon afterwards.
    fn failover(&mut self) {
        let kind = match self.rng.below(8) {
            0 | 1 => FaultKind::Partition(Partition::FromBrokers(Target::Master)),
            2 => FaultKind::Partition(Partition::FromServers(Target::Master)),
            3 => FaultKind::Partition(Partition::Sites),
            4 if !self.is_strict => FaultKind::Retire(Target::Master),
            _ => FaultKind::Down(Target::Master, self.ending()),
        };
        let for_ms = self.between(4000..20_000);
        self.push(for_ms, kind);
        self.wait(100..3500);
        let promotion = self.promotion();
        self.push(0, promotion);
        if self.rng.percent(50) {
            // Leave time for the promotion, and for the old master to exceed its bound.
            self.wait(8000..11_000);
        }
    }

    /// Promotes a slave while only the name servers can inform the master of its successor.
    fn replace_a_running_master(&mut self) {
        let partition = Partition::FromBrokers(Target::Master);
        self.push(16_000, FaultKind::Partition(partition));
        self.wait(1000..3000);
        let promotion = self.promotion();
        self.push(0, promotion);
        self.wait(11_000..13_000);
    }

    /// Restarts the master while a slave is unavailable for longer than the master waits for it.
    fn restart_without_a_slave(&mut self) {
        let (slave, ending) = (Target::Slave(self.rng.below(6)), self.ending());
        let kind = if self.rng.percent(50) {
            FaultKind::Down(slave, ending)
        } else {
            FaultKind::Partition(Partition::FromServers(Target::Master))
        };
        self.push(LONG_MS + 2000, kind);
        self.wait(0..1000);
        self.push(500, FaultKind::Down(Target::Master, ending));
        if self.rng.percent(50) {
            let promotion = self.promotion();
            self.push(0, promotion);
        }
        self.now_ms += LONG_MS;
    }

    /// Adds one or two recoveries before `end_ms`, from a backup or from a broker's directory.
    fn recoveries(&mut self, end_ms: usize, has_backup: bool) {
        let one = |rng: &mut Rng| *pick(&[Target::Master, Target::Slave(0)], rng);
        self.now_ms = FORMED_MS as u64 - 1;
        if has_backup {
            // This backup precedes all faults. It is used if the later backup finds no log.
            self.push(0, FaultKind::BackUp(Target::Master));
        }
        self.wait(0..end_ms / 3);
        if has_backup {
            let target = one(self.rng);
            self.push(0, FaultKind::BackUp(target));
        }
        for _ in 0..=self.rng.below(2) {
            self.wait(500..end_ms / 3);
            let (for_ms, target) = (self.between(0..3000), one(self.rng));
            self.push(for_ms, FaultKind::Recover(target));
        }
    }

    fn promotion(&mut self) -> FaultKind {
        FaultKind::Promote {
            slave: self.rng.below(6),
            alone: !self.is_strict && self.rng.percent(20),
            asynchronous: !self.is_strict && self.rng.percent(25),
            demotes: self.rng.percent(60),
        }
    }

    fn target(&mut self) -> Target {
        let slave = Target::Slave(self.rng.below(6));
        let targets = [Target::Master, Target::Master, slave, slave, Target::All];
        *pick(&targets, self.rng)
    }

    fn ending(&mut self) -> Ending {
        let power_loss = Ending::PowerLoss(self.rng.below(6) as u64);
        *pick(&[Ending::Crash, power_loss, Ending::Stop], self.rng)
    }

    fn between(&mut self, range: Range<usize>) -> u64 {
        (range.start + self.rng.below(range.len())) as u64
    }

    fn wait(&mut self, range: Range<usize>) {
        self.now_ms += self.between(range);
    }

    fn push(&mut self, for_ms: u64, kind: FaultKind) {
        let at_ms = self.now_ms;
        self.faults.push(Fault {
            at_ms,
            for_ms,
            kind,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::mem::discriminant;

    use super::*;

    #[test]
    fn plans_depend_only_on_the_seed_and_use_every_kind_of_fault() {
        let mut kinds = HashSet::new();
        for seed in 0..100 {
            let plan = Plan::new(seed, 40);
            assert_eq!(plan, Plan::new(seed, 40));
            assert!(plan.faults.is_sorted_by_key(|fault| fault.at_ms));
            kinds.extend(plan.faults.iter().map(|fault| discriminant(&fault.kind)));
        }
        assert_eq!(kinds.len(), 14);
    }

    #[test]
    fn strict_plans_are_synchronous_and_use_every_harmless_fault_and_no_other() {
        let plans = (0..400).map(|seed| Plan::new(seed, 40));
        let strict: Vec<Plan> = plans.filter(|plan| plan.is_strict).collect();
        assert_eq!(strict.len(), 200);
        let mut kinds = HashSet::new();
        for plan in &strict {
            assert!(matches!(plan.mode, Mode::Sync | Mode::Quorum(_)));
            for Fault { kind, .. } in &plan.faults {
                let is_harmless = match kind {
                    FaultKind::Promote {
                        alone,
                        asynchronous,
                        ..
                    } => !alone && !asynchronous,
                    FaultKind::Down(..)
                    | FaultKind::NameServerDown(..)
                    | FaultKind::Partition(_)
                    | FaultKind::SwapRoles(_)
                    | FaultKind::Readdress(..)
                    | FaultKind::RotateAddresses(_) => true,
                    _ => false,
                };
                assert!(is_harmless, "seed {}: {kind:?}", plan.seed);
                kinds.insert(discriminant(kind));
            }
        }
        assert_eq!(kinds.len(), 7);
    }
}
