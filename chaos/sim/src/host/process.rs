//! Processes on the network of [`super::tcp`]: their start, their end, and `quorumlog serve`
//! without its command line and its production listener.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quorumlog::api::next_id;
use quorumlog::config::Config;
use quorumlog::node::{self, StartOptions};
use quorumlog_raft::Committed;
use quorumlog_raft::env::faulty::FaultyFiles;
use quorumlog_raft::env::{Env, PeerListener, PeerStream, WriterMode};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use turmoil::Sim;

use super::broker::Broker;
use super::tcp::{Interface, Machine, Network};
use super::{RecordingMachine, SimClock, channel, grpc};
use quorumlog::server::grpc::Service;

pub(crate) const CLIENT_PORT: u16 = 10911;
/// Raft timers for coarse steps. The default heartbeats would take most of a run's CPU time.
pub(crate) const SLOW_HEARTBEATS: &str =
    "raftHeartbeatInterval=300\nraftElectionTimeoutMin=600\nraftElectionTimeoutMax=900\n";
/// Longest time in milliseconds for which a scheduled power loss waits for disk operations.
const POWER_LOSS_WITHIN_MS: u64 = 500;

/// A function that is called for each entry that a broker applies.
pub(crate) type OnApply = Box<dyn Fn(&Committed) + Send + Sync>;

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

/// The reason why a broker's process exited.
#[derive(Clone, Debug)]
pub(crate) enum Exit {
    /// The operator stopped the process.
    Stopped,
    /// The node must restart, for the given reason.
    Restart(String),
    /// The node refused to start, with the given error.
    Refused(String),
    /// The node failed, with the given error.
    Failed(String),
}

/// The channel between the simulation driver and one process of a broker.
#[derive(Default)]
pub(crate) struct Control {
    /// Requests a graceful shutdown.
    pub stop: Notify,
    /// Tokio runtime of the process. Its paused clock is the node's monotonic clock.
    pub runtime: OnceLock<Handle>,
    /// Set when the node has started.
    pub router: OnceLock<Arc<Broker>>,
    /// Set when the process has exited.
    pub exit: OnceLock<Exit>,
}

impl Control {
    /// Begins to end the process. Returns the time in milliseconds at which the driver must destroy
    /// the process, unless the process has exited or its disk has lost power before.
    pub fn begin_ending(&self, ending: Ending, disk: Option<&FaultyFiles>, now_ms: u64) -> u64 {
        match (ending, disk) {
            (Ending::Stop, Some(_)) => {
                self.stop.notify_one();
                u64::MAX
            }
            (Ending::PowerLoss(operations @ 1..), Some(disk)) => {
                disk.cut_after(operations);
                now_ms + POWER_LOSS_WITHIN_MS
            }
            _ => now_ms,
        }
    }

    fn exit(&self, exit: Exit) {
        self.exit.get_or_init(|| exit);
    }
}

/// Creates a simulation without hosts that advances by `step_ms` per step.
pub(crate) fn new_sim(seed: u64, step_ms: u64) -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(Duration::from_millis(step_ms))
        .simulation_duration(Duration::from_secs(1 << 30))
        .build()
}

/// The turmoil host of one machine. The host runs one process at a time.
pub(crate) struct Launcher {
    machine: Machine,
    name: String,
    /// The main future of the next process, which turmoil takes when it starts the host.
    program: Rc<RefCell<Option<LocalBoxFuture<'static, ()>>>>,
}

impl Launcher {
    /// Adds a host without a process to the simulation.
    pub fn new(sim: &mut Sim<'static>, machine: Machine, name: String) -> Launcher {
        let launcher = Launcher {
            machine,
            name,
            program: Rc::default(),
        };
        let program = launcher.program.clone();
        sim.host(launcher.name.as_str(), move || {
            let program = program.take();
            async move {
                if let Some(program) = program {
                    program.await;
                }
                // turmoil cannot crash a host whose main future has returned.
                std::future::pending().await
            }
        });
        sim.crash(launcher.name.as_str());
        launcher
    }

    /// Starts a process with the next step.
    pub fn start(&self, sim: &mut Sim<'static>, program: LocalBoxFuture<'static, ()>) {
        self.program.replace(Some(program));
        sim.bounce(self.name.as_str());
    }

    /// Destroys the process, with or without a power loss.
    pub fn destroy(
        &self,
        sim: &mut Sim<'static>,
        network: &Network,
        disk: Option<&FaultyFiles>,
        loses_power: bool,
    ) {
        // Handles are invalidated first, so that destructors cannot change the disk or the network.
        if loses_power {
            disk.into_iter().for_each(FaultyFiles::power_cycle);
            network.power_off(self.machine);
        } else {
            disk.into_iter().for_each(FaultyFiles::crash);
            network.close_all(self.machine);
        }
        sim.crash(self.name.as_str());
    }
}

/// One run of `quorumlog serve`.
pub(crate) struct BrokerProcess {
    pub config: Config,
    /// The `--alone` flag.
    pub alone: bool,
    pub disk: FaultyFiles,
    pub interface: Interface,
    /// Offset of the system clock from simulated time, in milliseconds.
    pub clock_offset: Arc<AtomicI64>,
    pub control: Arc<Control>,
    pub on_apply: OnApply,
}

impl BrokerProcess {
    /// Runs the node until it exits, and then sets [`Control::exit`].
    pub async fn run(self) {
        let (control, failing, record) = (&self.control, self.control.clone(), self.on_apply);
        control.runtime.get_or_init(Handle::current);
        let env = Env {
            files: Arc::new(self.disk),
            net: Arc::new(self.interface.clone()),
            clock: Arc::new(SimClock(self.clock_offset)),
            writer: WriterMode::Task,
        };
        let options = StartOptions {
            alone: self.alone,
            open_ports: false,
            on_fatal: Box::new(move |why| failing.exit(Exit::Failed(why))),
            wrap_machine: Box::new(|machine| Box::new(RecordingMachine { machine, record })),
            // No fault corrupts data, so a damaged file is a bug that repair must not hide.
            adjust_raft: Box::new(|raft| raft.repairs = false),
            ..StartOptions::default()
        };
        let node = tokio::select! {
            biased;
            () = control.stop.notified() => return control.exit(Exit::Stopped),
            node = node::start(self.config, env, options) => node,
        };
        let node = match node {
            Ok(node) => node,
            Err(error) => return control.exit(Exit::Refused(error.to_string())),
        };
        let router = control.router.get_or_init(|| node.router().clone());
        let clients = serve(&self.interface, CLIENT_PORT, |id, client, stream| {
            channel::serve(router.clone(), id, client, stream)
        });
        let service = Service::new(router.clone());
        let grpc_clients = serve(&self.interface, grpc::GRPC_PORT, |_, client, stream| {
            grpc::serve(service.clone(), client, stream)
        });
        let exit = tokio::select! {
            biased;
            () = control.stop.notified() => Exit::Stopped,
            why = node.must_restart() => Exit::Restart(why.to_string()),
            error = clients => Exit::Failed(format!("the client port failed: {error}")),
            error = grpc_clients => Exit::Failed(format!("the gRPC port failed: {error}")),
        };
        node.shutdown().await;
        control.exit(exit);
    }
}

/// Accepts connections on `port` until the listener fails.
///
/// `connected` receives the id, the client address and the stream of a connection. It returns
/// the task that serves the connection.
pub(crate) async fn serve<F: Future<Output = ()> + Send + 'static>(
    interface: &Interface,
    port: u16,
    connected: impl Fn(u64, SocketAddr, Box<dyn PeerStream>) -> F,
) -> io::Error {
    let listener = match interface.bind(port) {
        Ok(listener) => listener,
        Err(error) => return error,
    };
    let mut client_port: u16 = 0;
    loop {
        let (stream, ip) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => return error,
        };
        client_port = client_port.wrapping_add(1);
        let client = SocketAddr::new(ip, client_port);
        tokio::spawn(connected(next_id(), client, stream));
    }
}
