//! The scheduler and the network of one run, and the start and end of the processes on them.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_runtime::env::faulty::FaultyFiles;

use super::broker::NodeHandles;
use super::process::{BrokerProcess, Control, Exit};
use super::scheduler::{ProcessId, Scheduler, elapsed};
use super::tcp::{Machine, Network};

/// Longest time in milliseconds for which a scheduled power loss waits for disk operations.
const POWER_LOSS_WITHIN_MS: u64 = 500;

/// The way in which a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The process is killed. The page cache survives, and its sockets are closed.
    Crash,
    /// The power fails after the given number of disk operations. The peers are not notified.
    PowerLoss(u64),
    /// The process shuts down gracefully.
    Stop,
}

impl Ending {
    /// Returns the name of the coverage counter for this ending.
    pub(crate) fn counter(self) -> &'static str {
        match self {
            Ending::Crash => "crashes",
            Ending::PowerLoss(_) => "power_losses",
            Ending::Stop => "stops",
        }
    }
}

/// The processes of one run and the network between them.
pub struct Simulation {
    /// Runs the processes.
    pub scheduler: Scheduler,
    /// Connects the processes.
    pub network: Network,
}

impl Simulation {
    /// Starts a simulation without processes, in which a segment takes up to `latency_max_ms`.
    pub fn new(seed: u64, latency_max_ms: usize) -> Simulation {
        Simulation {
            scheduler: Scheduler::new(seed),
            network: Network::new(seed, latency_max_ms),
        }
    }

    /// Delivers the segments that arrive within `step_ms`, and runs each process for that time.
    ///
    /// # Panics
    ///
    /// Panics if a task of any process panics.
    pub fn step(&mut self, step_ms: u64) {
        self.network.advance(now_ms() + step_ms);
        self.scheduler.step(Duration::from_millis(step_ms));
    }

    /// Starts a broker with the next step. `machine` takes the address in its configuration.
    pub(crate) fn start_broker(&mut self, machine: Machine, broker: BrokerProcess) -> Process {
        let interface = self
            .network
            .attach(machine, broker.config.broker_ip.into(), true);
        let (disk, control) = (broker.disk.clone(), Arc::new(Control::default()));
        let main = broker.run(interface, control.clone());
        self.start_on_disk(machine, disk, control, main)
    }

    /// Starts a server that uses `disk` and obeys `control` with the next step.
    pub(crate) fn start_on_disk(
        &mut self,
        machine: Machine,
        disk: FaultyFiles,
        control: Arc<Control>,
        main: impl Future<Output = ()> + 'static,
    ) -> Process {
        let mut process = self.start(machine, main);
        (process.disk, process.control) = (Some(disk), control);
        process
    }

    /// Starts a server without a disk with the next step.
    pub(crate) fn start(
        &mut self,
        machine: Machine,
        main: impl Future<Output = ()> + 'static,
    ) -> Process {
        Process {
            id: self.scheduler.spawn(main),
            machine,
            disk: None,
            control: Arc::default(),
            ending: None,
        }
    }

    /// Destroys a process, with or without a power loss.
    pub(crate) fn destroy(&mut self, process: Process, loses_power: bool) {
        // Handles are invalidated first, so that destructors cannot change the disk or the network.
        if loses_power {
            process.disk.iter().for_each(FaultyFiles::power_cycle);
            self.network.power_off(process.machine);
        } else {
            process.disk.iter().for_each(FaultyFiles::crash);
            self.network.close_all(process.machine);
        }
        self.scheduler.kill(process.id);
    }
}

/// A server process. It exists until it is passed to [`Simulation::destroy`].
pub(crate) struct Process {
    pub id: ProcessId,
    machine: Machine,
    disk: Option<FaultyFiles>,
    pub control: Arc<Control>,
    /// Set once the process has begun to end: the way, and the latest time of its destruction in
    /// milliseconds.
    ending: Option<(Ending, u64)>,
}

impl Process {
    /// Returns the handles of the node, or `None` until the node has started.
    pub fn running(&self) -> Option<&NodeHandles> {
        self.control.running.get()
    }

    /// Returns the reason why the process has exited, with or without a request to stop.
    pub fn exit(&self) -> Option<&Exit> {
        self.control.exit.get()
    }

    /// Begins to end the process, unless it is already ending. [`Process::has_ended`] reports when
    /// the driver must destroy it.
    pub fn begin_ending(&mut self, ending: Ending) {
        if self.is_ending() {
            return;
        }
        let latest_ms = match (ending, &self.disk) {
            (Ending::Stop, Some(_)) => {
                self.control.stop.notify_one();
                u64::MAX
            }
            (Ending::PowerLoss(operations @ 1..), Some(disk)) => {
                disk.cut_after(operations);
                now_ms() + POWER_LOSS_WITHIN_MS
            }
            _ => now_ms(),
        };
        self.ending = Some((ending, latest_ms));
    }

    pub fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    /// Returns whether the process is ending by a power loss.
    pub fn loses_power(&self) -> bool {
        matches!(self.ending, Some((Ending::PowerLoss(_), _)))
    }

    /// Returns whether the process has exited, has lost power, or is due to be killed.
    pub fn has_ended(&self) -> bool {
        self.exit().is_some()
            || self
                .ending
                .is_some_and(|(_, latest_ms)| latest_ms <= now_ms())
            || self.disk.as_ref().is_some_and(FaultyFiles::is_off)
    }
}

fn now_ms() -> u64 {
    elapsed().as_millis() as u64
}
