//! The machines of a master/slave run: their directories, configuration files and processes.
//!
//! This is the ground truth of the checks. It records what the simulation did, and reads the disks
//! with the independent parser of `quorumlog-chaos`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_broker::node::role::RoleFiles;
use quorumlog_chaos::offline::{self, Kind};
use quorumlog_raft::NodeId;
use quorumlog_raft::log::identity_in;
use quorumlog_runtime::env::faulty::FaultyFiles;
use quorumlog_runtime::env::{Env, Files};

use super::clients::{self, MessageId, Observations, messages_in};
use super::plan::{BROKERS, CLIENTS, Ending, Machine, Mode, NAME_SERVERS, Plan};
use super::processes::{self, CLOCK_OFFSET_MS, ConfiguredRole};
use crate::host::broker::NodeHandles;
use crate::host::name_server::{self, NAME_SERVER_PORT};
use crate::host::process::{BrokerProcess, DIR};
use crate::host::simulation::{self, Simulation};
use crate::trace::Trace;

/// Index of a data directory in [`Site::directories`].
pub(super) type DirectoryId = usize;

/// A data directory. Wiping or overwriting a broker's directory creates a new one.
pub(super) struct Directory {
    pub disk: FaultyFiles,
    /// The directory from which this one descends by copying, or its own id.
    pub original: DirectoryId,
}

/// The content of the log in a data directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    /// Identity of the log. Each first start of a master creates a new one.
    pub name: String,
    pub node: NodeId,
    /// The terms of all entries. Each term has one master, so they identify the log's history.
    pub terms: BTreeSet<u64>,
    pub messages: BTreeSet<MessageId>,
    /// The members in the last membership entry, with their addresses.
    pub members: BTreeMap<NodeId, String>,
}

impl Directory {
    /// Reads the log. Returns `None` if it has no entries.
    pub fn log(&self) -> Option<Log> {
        let identity = identity_in(&self.readable(), Path::new(DIR))?;
        let dir = Path::new(DIR).join("log");
        let names = self.readable().list(&dir).ok()?.into_iter();
        let segments = names.filter(|name| name.ends_with(".seg"));
        let segments = segments.filter_map(|name| self.disk.bytes(&dir.join(name)));
        let mut log = Log::default();
        for (entry, payload) in offline::entries(&identity.group, segments) {
            log.terms.insert(entry.term);
            log.messages.extend(messages_in(&payload));
            if entry.kind == Kind::Membership {
                log.members = offline::members(&payload).expect("a valid membership entry");
            }
        }
        (log.name, log.node) = (identity.group, identity.node);
        (!log.terms.is_empty()).then_some(log)
    }

    /// Prepares the next start as `quorumlog promote` does.
    pub fn request_promotion(&self, alone: bool) {
        let env = Env {
            files: Arc::new(self.disk.clone()),
            ..Env::real()
        };
        let requested = RoleFiles::new(&env, Path::new(DIR)).request_promotion(alone);
        requested.expect("no disk fails after healing");
    }

    /// Returns the disk, or a copy of it if a power loss has made it unreadable.
    fn readable(&self) -> FaultyFiles {
        if self.disk.is_off() {
            self.disk.fork()
        } else {
            self.disk.clone()
        }
    }
}

/// One machine, with the settings for its next process.
pub(super) struct Server {
    pub ip: IpAddr,
    /// The directory of a broker. `None` on a spare machine and on a name server.
    pub directory: Option<DirectoryId>,
    pub role: ConfiguredRole,
    /// Whether the next process starts with `--alone`.
    pub alone: bool,
    /// The earliest start of the next process, or `None` if the machine stays down.
    pub start_ms: Option<u64>,
    pub process: Option<Process>,
    /// The error with which the previous process refused to start.
    pub refusal: Option<String>,
}

/// A running process.
pub(super) struct Process {
    pub started_ms: u64,
    pub ip: IpAddr,
    pub role: ConfiguredRole,
    pub alone: bool,
    pub handle: simulation::Process,
}

/// All machines of a run, and the network between them.
pub(super) struct Site {
    pub plan: Plan,
    pub simulation: Simulation,
    /// The brokers and the name servers, indexed by [`Machine`].
    pub servers: Vec<Server>,
    /// All directories that have ever existed.
    pub directories: Vec<Directory>,
    pub observations: Observations,
    pub trace: Arc<Trace>,
    pub now_ms: u64,
    next_address: u8,
}

/// Returns the name of a machine in traces and evidence.
pub(super) fn name(machine: Machine) -> String {
    match machine.checked_sub(NAME_SERVERS.start) {
        Some(index) => format!("ns{index}"),
        None => format!("b{machine}"),
    }
}

impl Site {
    /// Creates the machines. Only the clients are running.
    pub fn new(plan: Plan, trace: Arc<Trace>) -> Site {
        let mut site = Site {
            simulation: Simulation::new(plan.seed, plan.latency_max_ms),
            plan,
            servers: Vec::new(),
            directories: Vec::new(),
            observations: Observations::default(),
            trace,
            now_ms: 0,
            next_address: 0,
        };
        for _ in BROKERS.chain(NAME_SERVERS) {
            site.add_machine();
        }
        for (machine, start_ms) in BROKERS.zip(site.plan.broker_starts_ms.clone()) {
            site.replace_directory(machine, None);
            site.servers[machine].start_ms = Some(start_ms);
        }
        site.servers[BROKERS.start].role = ConfiguredRole::Master;
        for (machine, start_ms) in NAME_SERVERS.zip(&site.plan.name_server_starts_ms) {
            site.servers[machine].start_ms = Some(*start_ms);
        }
        let ip = site.new_address();
        let interface = site.simulation.network.attach(CLIENTS, ip, false);
        let name_servers = site.name_server_addresses();
        let clients = clients::run(interface, name_servers, site.observations.clone());
        site.simulation.scheduler.spawn(clients);
        site
    }

    fn add_machine(&mut self) {
        let server = Server {
            ip: self.new_address(),
            directory: None,
            role: ConfiguredRole::Slave,
            alone: false,
            start_ms: None,
            process: None,
            refusal: None,
        };
        self.servers.push(server);
    }

    /// Returns an address that no machine has had.
    pub fn new_address(&mut self) -> IpAddr {
        self.next_address += 1;
        [10, 0, 0, self.next_address].into()
    }

    /// Returns the machines that have a broker's directory.
    pub fn brokers(&self) -> impl Iterator<Item = Machine> {
        BROKERS.filter(|machine| self.servers[*machine].directory.is_some())
    }

    pub fn name_servers(&self) -> impl Iterator<Item = Machine> + use<> {
        NAME_SERVERS.take(self.plan.name_server_starts_ms.len())
    }

    pub fn name_server_addresses(&self) -> Vec<SocketAddr> {
        let address = |machine: Machine| (self.servers[machine].ip, NAME_SERVER_PORT).into();
        self.name_servers().map(address).collect()
    }

    pub fn directory(&self, machine: Machine) -> Option<&Directory> {
        Some(&self.directories[self.servers[machine].directory?])
    }

    /// Gives a machine without a process an empty directory, or a snapshot of `source`.
    pub fn replace_directory(&mut self, machine: Machine, source: Option<DirectoryId>) {
        let id = self.directories.len();
        let source = source.map(|source| &self.directories[source]);
        let disk = source.map_or_else(FaultyFiles::default, |source| source.disk.fork());
        disk.reseed(self.plan.seed.wrapping_mul(31).wrapping_add(id as u64));
        let latency = Duration::from_millis(self.plan.disk_latency_max_ms);
        disk.set_pace(Duration::ZERO, latency);
        let original = source.map_or(id, |source| source.original);
        self.directories.push(Directory { disk, original });
        self.servers[machine].directory = Some(id);
    }

    /// Returns whether a master with `role` may return `SEND_OK` without a slave.
    pub fn acknowledges_alone(&self, role: ConfiguredRole) -> bool {
        role == ConfiguredRole::AsyncMaster
            || matches!(self.plan.mode, Mode::Adaptive | Mode::Async)
    }

    /// Returns the handles of the node that runs on `machine`, once it has started.
    pub fn running(&self, machine: Machine) -> Option<&NodeHandles> {
        self.servers[machine].process.as_ref()?.handle.running()
    }

    /// Returns the time since which the link between two machines has worked, or `None` if it is
    /// cut.
    pub fn link_since(&self, a: Machine, b: Machine) -> Option<u64> {
        self.simulation.network.link_since(a, b)
    }

    /// Returns the start time of a machine's process, unless the process is ending.
    pub fn up_since(&self, machine: Machine) -> Option<u64> {
        let process = self.servers[machine].process.as_ref()?;
        (!process.handle.is_ending()).then_some(process.started_ms)
    }

    /// Returns the time since which the process on `to` has been reachable from the machine `from`.
    pub fn reachable_since(&self, from: Machine, to: Machine) -> Option<u64> {
        Some(self.up_since(to)?.max(self.link_since(from, to)?))
    }

    /// Returns the time since which one name server has been reachable from both machines.
    pub fn share_name_server_since(&self, a: Machine, b: Machine) -> Option<u64> {
        let both = |server| {
            Some(
                self.reachable_since(a, server)?
                    .max(self.reachable_since(b, server)?),
            )
        };
        self.name_servers().filter_map(both).min()
    }

    /// Starts the next process of a machine if it is due. Returns whether a process started.
    pub fn start_if_due(&mut self, machine: Machine) -> bool {
        let server = &self.servers[machine];
        let (ip, role, alone) = (server.ip, server.role, server.alone);
        let mut processes = self.servers.iter().filter_map(|host| host.process.as_ref());
        if server.process.is_some()
            || server.start_ms.is_none_or(|at| at > self.now_ms)
            || processes.any(|process| process.ip == ip)
        {
            return false;
        }
        let handle = match self.directory(machine) {
            Some(directory) => {
                let name_servers = self.name_server_addresses();
                let broker = BrokerProcess {
                    config: processes::config(&self.plan, machine, ip, role, &name_servers),
                    alone,
                    repairs: false,
                    cache_bytes: None,
                    disk: directory.disk.clone(),
                    // No two machines have exactly the same time.
                    clock_offset: Arc::new((CLOCK_OFFSET_MS + machine as i64).into()),
                    on_apply: processes::observe_applied(machine, self.observations.clone()),
                };
                self.simulation.start_broker(machine, broker)
            }
            None => {
                let interface = self.simulation.network.attach(machine, ip, false);
                self.simulation.start(machine, name_server::run(interface))
            }
        };
        let server = &mut self.servers[machine];
        let details = server.directory.map(|directory| {
            let flag = if alone { " --alone" } else { "" };
            format!(" as {role:?}{flag} with directory {directory}")
        });
        let (name, details) = (name(machine), details.unwrap_or_default());
        self.trace
            .note(format_args!("{name} starts at {ip}{details}"));
        (server.start_ms, server.alone) = (None, false);
        server.process = Some(Process {
            started_ms: self.now_ms,
            ip,
            role,
            alone,
            handle,
        });
        true
    }

    /// Begins to end the process of a machine, if it has one.
    pub fn begin_ending(&mut self, machine: Machine, ending: Ending) {
        if let Some(process) = &mut self.servers[machine].process {
            process.handle.begin_ending(ending);
        }
    }

    /// Destroys the process of a machine, with or without a power loss.
    pub fn remove_process(&mut self, machine: Machine, loses_power: bool) {
        if let Some(process) = self.servers[machine].process.take() {
            self.simulation.destroy(process.handle, loses_power);
        }
    }
}
