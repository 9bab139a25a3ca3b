//! The machine of one voter in a group of three, for the worlds whose disks never fail.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use quorumlog::config::Config;
use quorumlog_raft::env::faulty::FaultyFiles;

use crate::check::step::{Verdict, violated};
use crate::host::broker::NodeHandles;
use crate::host::process::{BrokerProcess, CLIENT_PORT, Exit, SLOW_HEARTBEATS, broker_config};
use crate::host::simulation::{Ending, Process, Simulation};
use crate::host::tcp::Machine;
use crate::trace::Trace;

/// Number of voters. The machine after them belongs to the clients.
pub(crate) const NODES: usize = 3;

/// Returns the client address of a machine.
pub(crate) fn address(machine: Machine) -> SocketAddr {
    ([10, 0, 0, 1 + machine as u8], CLIENT_PORT).into()
}

/// Returns the configuration of a voter that has the further `keys`.
pub(crate) fn config(machine: Machine, segment_bytes: u64, keys: &str) -> Config {
    config_with_default_timers(machine, segment_bytes, &format!("{SLOW_HEARTBEATS}{keys}"))
}

/// Like [`config`], but Raft's timers keep their defaults unless `keys` sets them.
pub(crate) fn config_with_default_timers(
    machine: Machine,
    segment_bytes: u64,
    keys: &str,
) -> Config {
    let peers = (0..NODES).map(|peer| format!("n{peer}-{}:40911", address(peer).ip()));
    let keys = format!(
        "enableDLegerCommitLog=true\ndLegerGroup=sim\ndLegerPeers={}\ndLegerSelfId=n{machine}\n\
         writeFronts=false\nautoCreateTopicEnable=false\n{keys}",
        Vec::from_iter(peers).join(";"),
    );
    broker_config(address(machine).ip(), segment_bytes, &keys)
}

pub(crate) struct Member {
    machine: Machine,
    pub disk: FaultyFiles,
    /// The running process, if there is one.
    pub process: Option<Process>,
    /// The earliest start of the next process.
    pub start_ms: u64,
}

impl Member {
    /// Creates a machine with an empty disk and without a process.
    pub fn new(seed: u64, machine: Machine, disk_latency_max_ms: u64) -> Member {
        let disk = FaultyFiles::new(seed.wrapping_mul(31).wrapping_add(machine as u64));
        disk.set_pace(Duration::ZERO, Duration::from_millis(disk_latency_max_ms));
        Member {
            machine,
            disk,
            process: None,
            start_ms: 0,
        }
    }

    /// Returns the handles of the node, or `None` if the node is down or still starting.
    pub fn running(&self) -> Option<&NodeHandles> {
        self.process.as_ref()?.running()
    }

    /// Begins to end the process. The next process starts at `start_ms`.
    pub fn take_down(&mut self, ending: Ending, start_ms: u64) {
        self.start_ms = start_ms;
        if let Some(process) = &mut self.process {
            process.begin_ending(ending);
        }
    }

    /// Destroys the process if it has ended. An exit without a cause is a violation.
    pub fn reap_if_ended(&mut self, simulation: &mut Simulation, trace: &Trace) -> Verdict {
        let Some(process) = self.process.take_if(|process| process.has_ended()) else {
            return Ok(());
        };
        let (machine, exit, loses_power) = (self.machine, process.exit(), process.loses_power());
        if let Some(Exit::Failed(why) | Exit::Refused(why)) = exit.filter(|_| !loses_power) {
            let evidence = format!("n{machine}: {why}");
            return violated("I-22 a node exits only after a disk error", evidence);
        }
        trace.note(format_args!("n{machine} ends: {exit:?}"));
        simulation.destroy(process, loses_power);
        Ok(())
    }

    /// Returns whether the next process must start.
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.process.is_none() && self.start_ms <= now_ms
    }

    /// Starts a process with the next step. `clock_offset` is the error of its system clock in ms.
    pub fn start(
        &mut self,
        simulation: &mut Simulation,
        trace: &Trace,
        config: Config,
        clock_offset: Arc<AtomicI64>,
    ) {
        trace.note(format_args!("n{} starts", self.machine));
        let broker = BrokerProcess {
            config,
            alone: false,
            repairs: false,
            cache_bytes: None,
            disk: self.disk.clone(),
            clock_offset,
            on_apply: Box::new(|_| {}),
        };
        self.process = Some(simulation.start_broker(self.machine, broker));
    }
}
