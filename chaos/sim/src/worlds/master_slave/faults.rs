//! Injects the faults and performs the operator actions of a plan.

use super::plan::{BROKERS, CLIENTS, Ending, Fault, FaultKind, Machine, Partition, Target};
use super::processes::ConfiguredRole;
use super::world::{Cut, World};

/// Brokers that are taken down together start within this time of each other, in milliseconds.
const START_SPREAD_MS: usize = 2500;

impl World {
    pub(super) fn begin(&mut self, fault: &Fault) {
        let Fault { for_ms, kind, .. } = fault.clone();
        self.note(format_args!("begin for {for_ms} ms: {kind:?}"));
        match kind {
            FaultKind::Down(target, ending) => self.take_down(target, ending, for_ms),
            FaultKind::NameServerDown(index, ending) => {
                self.counts.add("name_server_restarts");
                self.restart(self.name_server(index), ending, for_ms);
            }
            FaultKind::Partition(partition) => self.partition(partition, for_ms),
            FaultKind::Promote {
                slave,
                alone,
                asynchronous,
                demotes,
            } => {
                for slave in self.select(Target::Slave(slave)) {
                    self.promote(slave, alone, asynchronous, demotes);
                }
            }
            FaultKind::SwapRoles(slave) => {
                for slave in self.select(Target::Slave(slave)) {
                    self.counts.add("swaps");
                    self.demote_all();
                    self.site.servers[slave].role = ConfiguredRole::Master;
                    self.take_down(Target::All, Ending::Stop, for_ms.min(1000));
                }
            }
            FaultKind::RestartAlone => {
                let master = self.master();
                self.site.servers[master].alone = true;
                self.restart(master, Ending::Stop, 0);
            }
            FaultKind::Add => self.add_slave(),
            FaultKind::Retire(target) => self.retire(target),
            FaultKind::Wipe { target, moves } => {
                for broker in self.select(target) {
                    self.wipe(broker, for_ms);
                    if moves {
                        self.site.servers[broker].ip = self.site.new_address();
                    }
                }
            }
            FaultKind::Copy { from, with_role } => {
                for from in self.select(from) {
                    self.copy(from, with_role, for_ms);
                }
            }
            FaultKind::Readdress(target, ending) => {
                for broker in self.select(target) {
                    self.counts.add("new_addresses");
                    self.site.servers[broker].ip = self.site.new_address();
                }
                self.take_down(target, ending, for_ms);
            }
            FaultKind::BackUp(target) => {
                for broker in self.select(target) {
                    self.back_up(broker);
                }
            }
            FaultKind::Recover(target) => {
                let log = |broker: &Machine| self.site.directory(*broker)?.log();
                let candidates = self.select(target).into_iter().chain(self.site.brokers());
                if let Some(broker) = candidates.min_by_key(|broker| log(broker).is_none()) {
                    self.recover_on(broker, for_ms);
                }
            }
            FaultKind::RotateAddresses(ending) => {
                self.counts.add("rotated_addresses");
                let (brokers, servers) = (self.select(Target::All), &mut self.site.servers);
                for pair in brokers.windows(2) {
                    let (a, b) = (pair[0], pair[1]);
                    (servers[a].ip, servers[b].ip) = (servers[b].ip, servers[a].ip);
                }
                self.take_down(Target::All, ending, for_ms);
            }
        }
    }

    /// Returns the broker that became master last, or the first broker if that one was retired.
    fn master(&self) -> Machine {
        let last = self.checker.takeovers.all.last();
        let last = last.map(|takeover| takeover.broker);
        let master = self.site.brokers().min_by_key(|id| Some(*id) != last);
        master.expect("the last broker is never retired")
    }

    fn select(&self, target: Target) -> Vec<Machine> {
        let (master, brokers) = (self.master(), self.site.brokers());
        match target {
            Target::Master => vec![master],
            Target::Slave(index) => {
                let slaves = Vec::from_iter(brokers.filter(|broker| *broker != master));
                Vec::from_iter(slaves.into_iter().cycle().nth(index))
            }
            Target::All => brokers.collect(),
        }
    }

    fn name_server(&self, index: usize) -> Machine {
        let servers = Vec::from_iter(self.site.name_servers());
        servers[index % servers.len()]
    }

    fn spare(&self) -> Option<Machine> {
        let mut machines = BROKERS;
        machines.find(|machine| self.site.servers[*machine].directory.is_none())
    }

    fn take_down(&mut self, target: Target, ending: Ending, for_ms: u64) {
        self.counts.add(ending.counter());
        for broker in self.select(target) {
            let spread_ms = match target {
                Target::All => self.rng.below(START_SPREAD_MS) as u64,
                Target::Master | Target::Slave(_) => 0,
            };
            self.restart(broker, ending, for_ms + spread_ms);
        }
    }

    /// Ends the process of a machine, if it has one, and starts the next one after `after_ms`.
    pub(super) fn restart(&mut self, machine: Machine, ending: Ending, after_ms: u64) {
        self.site.begin_ending(machine, ending);
        self.site.servers[machine].start_ms = Some(self.site.now_ms + after_ms);
    }

    pub(super) fn demote_all(&mut self) {
        for broker in BROKERS {
            self.site.servers[broker].role = ConfiguredRole::Slave;
        }
    }

    fn promote(&mut self, slave: Machine, alone: bool, asynchronous: bool, demotes: bool) {
        // A replaced master whose file was not changed must first run as a slave.
        let is_slave = self.site.servers[slave].role == ConfiguredRole::Slave;
        if is_slave && demotes {
            self.demote_all();
        }
        let server = &mut self.site.servers[slave];
        server.alone = is_slave && alone;
        server.role = match (is_slave, asynchronous) {
            (false, _) => ConfiguredRole::Slave,
            (true, false) => ConfiguredRole::Master,
            (true, true) => ConfiguredRole::AsyncMaster,
        };
        self.counts
            .add(if is_slave { "promotions" } else { "demotions" });
        self.restart(slave, Ending::Stop, 0);
    }

    /// Starts a slave with an empty directory, if there is a spare machine.
    pub(super) fn add_slave(&mut self) {
        if let Some(spare) = self.spare() {
            self.counts.add("added_slaves");
            self.site.replace_directory(spare, None);
            self.restart(spare, Ending::Stop, 0);
        }
    }

    fn retire(&mut self, target: Target) {
        for broker in self.select(target) {
            if self.site.brokers().count() > 1 {
                self.counts.add("retired_brokers");
                self.kill(broker, true);
                let ip = self.site.new_address();
                let server = &mut self.site.servers[broker];
                (server.ip, server.role, server.alone) = (ip, ConfiguredRole::Slave, false);
                (server.directory, server.start_ms) = (None, None);
            }
        }
    }

    /// Kills a broker, and starts it with an empty directory after `after_ms`.
    pub(super) fn wipe(&mut self, broker: Machine, after_ms: u64) {
        self.counts.add("wipes");
        let loses_power = self.rng.percent(30);
        self.kill(broker, loses_power);
        self.site.replace_directory(broker, None);
        self.restart(broker, Ending::Stop, after_ms);
    }

    fn copy(&mut self, from: Machine, with_role: bool, after_ms: u64) {
        let other = self.site.brokers().filter(|other| *other != from).last();
        let spare = self.spare().filter(|_| self.rng.percent(70));
        let (Some(to), Some(source)) = (spare.or(other), self.site.servers[from].directory) else {
            return;
        };
        self.counts.add("copies");
        self.kill(to, false);
        self.checker
            .takeovers
            .copied(source, self.site.directories.len());
        self.site.replace_directory(to, Some(source));
        self.site.servers[to].role = if with_role {
            self.site.servers[from].role
        } else {
            ConfiguredRole::Slave
        };
        self.restart(to, Ending::Stop, after_ms);
    }

    fn partition(&mut self, partition: Partition, for_ms: u64) {
        let name_servers = Vec::from_iter(self.site.name_servers());
        let servers = Vec::from_iter(BROKERS.chain(self.site.name_servers()));
        let (side, others) = match partition {
            Partition::FromBrokers(target) => (self.select(target), BROKERS.collect()),
            Partition::FromNameServers(target) => (self.select(target), name_servers),
            Partition::FromServers(target) => (self.select(target), servers),
            Partition::MasterFromSlave(index) => {
                (vec![self.master()], self.select(Target::Slave(index)))
            }
            Partition::Sites => (vec![self.master(), self.name_server(0)], servers),
            Partition::NameServer(index) => {
                self.counts.add("name_server_partitions");
                (vec![self.name_server(index)], (0..=CLIENTS).collect())
            }
        };
        self.counts.add("partitions");
        let mut links = Vec::new();
        for b in others.into_iter().filter(|b| !side.contains(b)) {
            for a in &side {
                self.site.simulation.network.cut(*a, b);
                links.push((*a, b));
            }
        }
        let until_ms = self.site.now_ms + for_ms;
        self.cuts.push(Cut { until_ms, links });
    }

    /// Ends all partitions, and starts every machine that is down.
    pub(super) fn heal(&mut self) {
        self.note("heal");
        for cut in &mut self.cuts {
            cut.until_ms = 0;
        }
        for server in &mut self.site.servers {
            server.start_ms = server.start_ms.map(|_| 0);
        }
    }
}
