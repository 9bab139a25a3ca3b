//! The processes of the master/slave simulation: `quorumlog serve` and `quorumlog namesrv`, each
//! without its command line and its production listener.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use quorumlog::config::{Access, Config};
use quorumlog::node::{self, StartOptions};
use quorumlog::protocol::frame::{Frame, Reply};
use quorumlog::server::name_server::Service;
use quorumlog_raft::Committed;
use quorumlog_raft::env::faulty::FaultyFiles;
use quorumlog_raft::env::{Env, PeerListener, WriterMode};
use tokio::io::split;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

use super::clients::{Observation, Observations, messages_in};
use super::network::Interface;
use super::plan::{Machine, Mode, Plan};
use crate::host::broker::{Broker, handle, serve_connection};
use crate::host::{DIR, RecordingMachine, SimClock};

pub(super) const BROKER_NAME: &str = "sim";
pub(super) const NAME_SERVER_PORT: u16 = 9876;
const CLIENT_PORT: u16 = 10911;
pub(super) const HA_PORT: u16 = 10912;
/// Offset of the wall clocks in milliseconds. It moves them past 2026, where offset epochs begin.
pub(super) const CLOCK_OFFSET_MS: i64 = 100_000_000_000;

/// Value of `brokerRole` in a broker's configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConfiguredRole {
    /// The master role of the group's [`Mode`].
    Master,
    /// `ASYNC_MASTER`, with the other keys of the group's [`Mode`] left in the file.
    AsyncMaster,
    Slave,
}

/// The reason why a broker's process exited.
#[derive(Clone, Debug)]
pub(super) enum Exit {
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
pub(super) struct Control {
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
    fn exit(&self, exit: Exit) {
        self.exit.get_or_init(|| exit);
    }
}

/// Returns the configuration of the broker on `machine`.
pub(super) fn config(
    plan: &Plan,
    machine: Machine,
    ip: IpAddr,
    role: ConfiguredRole,
    name_servers: &[SocketAddr],
) -> Config {
    let (role, id) = match (role, plan.mode) {
        (ConfiguredRole::Slave, _) => ("SLAVE", machine + 1),
        (ConfiguredRole::AsyncMaster, _) | (_, Mode::Async) => ("ASYNC_MASTER", 0),
        (ConfiguredRole::Master, _) => ("SYNC_MASTER", 0),
    };
    let counts = |total| format!("totalReplicas={total}\ninSyncReplicas=2\n");
    let policy = match plan.mode {
        Mode::Sync | Mode::Async => String::new(),
        Mode::Quorum(total) => counts(total),
        Mode::Adaptive => counts(3) + "enableAutoInSyncReplicas=true\nminInSyncReplicas=1\n",
    };
    let name_servers = Vec::from_iter(name_servers.iter().map(SocketAddr::to_string));
    // Heartbeats are slow, because they would otherwise take most of a run's CPU time.
    let text = format!(
        "brokerName={BROKER_NAME}\nbrokerRole={role}\nbrokerId={id}\n{policy}brokerIP1={ip}\n\
         listenPort={CLIENT_PORT}\nhaListenPort={HA_PORT}\nnamesrvListenPort=0\nnamesrvAddr={}\n\
         storePathRootDir={DIR}\nflushDiskType=SYNC_FLUSH\nslaveReadEnable={}\n\
         adminWhitelist=10.0.0.0/8\nraftHeartbeatInterval=300\nraftElectionTimeoutMin=600\n\
         raftElectionTimeoutMax=900\n",
        name_servers.join(";"),
        plan.slave_reads,
    );
    let mut config = Config::parse(&text, "sim").expect("the generated configuration is valid");
    // This value is below the minimum that the parser accepts.
    config.segment_bytes = plan.segment_bytes;
    // `deleteWhen` uses the time zone of the real machine, which would break determinism.
    config.retention.delete_hours.clear();
    config
}

/// One run of `quorumlog serve`.
pub(super) struct BrokerProcess {
    pub machine: Machine,
    pub config: Config,
    /// The `--alone` flag.
    pub alone: bool,
    pub disk: FaultyFiles,
    pub interface: Interface,
    pub control: Arc<Control>,
    pub observations: Observations,
}

impl BrokerProcess {
    /// Runs the node until it exits, and then sets [`Control::exit`].
    pub async fn run(self) {
        let control = &self.control;
        control.runtime.get_or_init(Handle::current);
        let node = tokio::select! {
            biased;
            () = control.stop.notified() => return control.exit(Exit::Stopped),
            node = node::start(self.config.clone(), self.env(), self.options()) => node,
        };
        let node = match node {
            Ok(node) => node,
            Err(error) => return control.exit(Exit::Refused(error.to_string())),
        };
        let router = control.router.get_or_init(|| node.router().clone());
        let clients = serve(&self.interface, CLIENT_PORT, |_, client| {
            let router = router.clone();
            (move |frame| handle(&router, client, frame), || {})
        });
        let exit = tokio::select! {
            biased;
            () = control.stop.notified() => Exit::Stopped,
            why = node.must_restart() => Exit::Restart(why.to_string()),
            error = clients => Exit::Failed(format!("the client port failed: {error}")),
        };
        node.shutdown().await;
        control.exit(exit);
    }

    fn env(&self) -> Env {
        // No two machines have exactly the same time.
        let clock_offset = CLOCK_OFFSET_MS + self.machine as i64;
        Env {
            files: Arc::new(self.disk.clone()),
            net: Arc::new(self.interface.clone()),
            clock: Arc::new(SimClock(Arc::new(clock_offset.into()))),
            writer: WriterMode::Task,
        }
    }

    fn options(&self) -> StartOptions {
        let (broker, observations) = (self.machine, self.observations.clone());
        let record = move |entry: &Committed| {
            for message in messages_in(&entry.payload) {
                let term = entry.id.term;
                observations.push(Observation::Applied {
                    broker,
                    term,
                    message,
                });
            }
        };
        let control = self.control.clone();
        StartOptions {
            alone: self.alone,
            open_ports: false,
            on_fatal: Box::new(move |why| control.exit(Exit::Failed(why))),
            wrap_machine: Box::new(|machine| Box::new(RecordingMachine { machine, record })),
            // No fault corrupts data, so a damaged file is a bug that repair must not hide.
            adjust_raft: Box::new(|raft| raft.repairs = false),
            ..StartOptions::default()
        }
    }
}

/// Runs a name server until its process is killed.
pub(super) async fn name_server(interface: Interface) {
    let service = Arc::new(Service::new(NAME_SERVER_PORT, Access::default()));
    let clients = serve(&interface, NAME_SERVER_PORT, |connection, client| {
        let (answering, closing) = (service.clone(), service.clone());
        let answer = move |frame: Frame| {
            let (reply, replied) = oneshot::channel();
            let is_oneway = frame.header.is_oneway();
            let answer = answering.answer_on(connection, client, frame);
            if !is_oneway {
                drop(reply.send(answer));
            }
            replied
        };
        (answer, move || closing.connection_closed(connection))
    });
    tokio::select! {
        biased;
        error = clients => panic!("the name server's port failed: {error}"),
        never = service.expire_brokers() => match never {},
    }
}

/// Accepts remoting connections on `port` until the listener fails.
///
/// `connected` receives the number and the client address of a connection. It returns the handler
/// of the connection's requests, and a function that is called when the connection has closed.
async fn serve<H, C>(
    interface: &Interface,
    port: u16,
    connected: impl Fn(u64, SocketAddr) -> (H, C),
) -> io::Error
where
    H: Fn(Frame) -> oneshot::Receiver<Reply> + Send + 'static,
    C: FnOnce() + Send + 'static,
{
    let listener = match interface.bind(port) {
        Ok(listener) => listener,
        Err(error) => return error,
    };
    let mut connection = 0;
    loop {
        let (stream, ip) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => return error,
        };
        connection += 1;
        let (handler, closed) = connected(connection, SocketAddr::new(ip, connection as u16));
        let (read, write) = split(stream);
        let served = serve_connection(read, write, handler);
        tokio::spawn(async move {
            served.await;
            closed();
        });
    }
}
