//! Test fixtures: a cluster of broker processes on loopback, built on `quorumlog_drills::cluster`.
//!
//! The processes are simulated in a test that is marked [`simulated`], and real in any other test.
//! The methods panic on errors. The files of a failed test are kept for inspection.

pub mod cli;
pub mod clocks;
pub mod demo_group;
pub mod drills;
pub mod grpc;
pub mod pair;
pub mod prelude;
pub mod requests;
pub mod small_disk;
pub mod wait;

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_drills::checker::{self, Options, Report};
use quorumlog_drills::cluster::{self, Broker, ClusterError, Placement, Site, newest_leader};
use quorumlog_drills::history::Recorder;
use quorumlog_drills::retry::retry;
use quorumlog_drills::wire::{Connection, Pull, Record, Route};
use quorumlog_drills::workload::{Drainer, Producers, Readers};
use tempfile::TempDir;
use tokio::time::Instant;

/// Makes an `async fn` a test on virtual time: `#[apply(simulated)]`. See
/// [`quorumlog_sim::scripted`].
macro_rules! simulated {
    ($(#[$attribute:meta])* async fn $name:ident() $body:block) => {
        $(#[$attribute])*
        #[test]
        fn $name() {
            let path = concat!(module_path!(), "::", stringify!($name));
            let (_, name) = path.split_once("::").expect("the crate's name");
            quorumlog_sim::scripted::test(name, || Box::pin(async $body));
        }
    };
}
pub(crate) use {macro_rules_attribute::apply, simulated};

/// The broker name of every cluster.
pub const BROKER: &str = cluster::BROKER;

/// Timeout for a topic's route to appear. It is generous, because test machines are busy.
const ROUTED_WITHIN: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// Timers with which a busy machine causes neither an election nor a lapse of the lease.
pub const SLOW_ELECTIONS: [(&str, &str); 3] = [
    ("raftHeartbeatInterval", "300"),
    ("raftElectionTimeoutMin", "900"),
    ("raftElectionTimeoutMax", "1800"),
];

/// Parameters of a cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    pub nodes: usize,
    /// Configuration keys that are added to the default ones, or replace them.
    pub overrides: Vec<(String, String)>,
}

impl Default for Setup {
    fn default() -> Self {
        Setup::of(3)
    }
}

impl Setup {
    /// Returns the default settings for a group of `nodes` nodes.
    pub fn of(nodes: usize) -> Setup {
        let overrides = Vec::new();
        Setup { nodes, overrides }.with("autoCreateTopicEnable", "true")
    }

    pub fn single() -> Setup {
        Setup::of(1)
    }

    /// Starts a cluster, and creates one topic.
    pub async fn start(self, topic: &str, queues: i32) -> Cluster {
        let started = Cluster::start_with(self).await;
        started.create_topic(topic, queues).await;
        started
    }

    pub fn with_all(self, keys: &[(&str, &str)]) -> Setup {
        let with = |setup: Setup, &(key, value): &(&str, &str)| setup.with(key, value);
        keys.iter().fold(self, with)
    }

    /// Applies [`SLOW_ELECTIONS`], for tests that need one leader throughout.
    pub fn with_slow_elections(self) -> Setup {
        self.with_all(&SLOW_ELECTIONS)
    }

    /// Gives the nodes the default limits of a machine with this much memory.
    pub fn with_memory_gib(self, gib: u64) -> Setup {
        self.with("machineMemoryBytes", &(gib << 30).to_string())
    }

    /// Replaces the DLedger keys of a group of three by those of controller mode. The nodes get the
    /// same `controllerAddr`, and each node claims one of its addresses.
    pub fn in_controller_mode(self, port: u16) -> Setup {
        let addresses = format!("127.0.0.1:{port};127.0.0.2:{port};127.0.0.3:{port}");
        self.with("enableControllerMode", "true")
            .with("controllerAddr", &addresses)
            .with("enableDLegerCommitLog", "")
            .with("dLegerGroup", "")
            .with("dLegerPeers", "")
            .with("dLegerSelfId", "")
    }

    pub fn with(mut self, key: &str, value: &str) -> Setup {
        self.overrides.push((key.to_owned(), value.to_owned()));
        self
    }
}

/// A running cluster. Dropping it kills the processes.
pub struct Cluster {
    processes: cluster::Cluster,
    dir: TempDir,
}

/// Exposes the read-only methods of the harness's cluster.
impl Deref for Cluster {
    type Target = cluster::Cluster;

    fn deref(&self) -> &cluster::Cluster {
        &self.processes
    }
}

#[track_caller]
pub fn done<T>(result: Result<T, ClusterError>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}

/// Creates the directory for the files of a test's brokers.
pub fn test_dir() -> TempDir {
    let created = match quorumlog_sim::scripted::unique_name() {
        Some(name) => tempfile::Builder::new()
            .prefix(&format!("quorumlog-test-{name}"))
            .rand_bytes(0)
            .tempdir(),
        None => TempDir::with_prefix("quorumlog-test-"),
    };
    created.expect("a temporary directory")
}

/// Keeps `dir` and prints the end of each broker's log if the test is failing.
pub fn keep_if_failing(dir: &mut TempDir, brokers: &[Broker]) {
    dir.disable_cleanup(std::thread::panicking());
    if std::thread::panicking() {
        eprintln!("the files are kept in {}", dir.path().display());
        for broker in brokers {
            eprintln!("--- {} ---\n{}", broker.name, broker.log_tail(40));
        }
    }
}

/// Returns the first of eight consecutive free ports.
pub fn free_port() -> u16 {
    done(Site::create(Placement::Loopback, 1)).first_port(0)
}

impl Cluster {
    /// Starts three nodes with the default configuration, and waits until they serve.
    pub async fn start() -> Cluster {
        Cluster::start_with(Setup::default()).await
    }

    pub async fn start_with(setup: Setup) -> Cluster {
        let mut cluster = Cluster::prepare(setup).await;
        cluster.restart_dead().await;
        cluster
    }

    /// Writes the configuration files, but starts no node.
    pub async fn prepare(setup: Setup) -> Cluster {
        let dir = test_dir();
        let site = Arc::new(done(Site::create(Placement::Loopback, setup.nodes)));
        let server = cli::server_program();
        let setup = cluster::Setup {
            overrides: setup.overrides,
            ..cluster::Setup::new(&server, dir.path())
        };
        Cluster {
            processes: done(cluster::Cluster::prepare(&site, &setup)),
            dir,
        }
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the address of a node's broker port.
    pub fn address(&self, at: usize) -> SocketAddr {
        self[at].address
    }

    pub fn name_server(&self, at: usize) -> SocketAddr {
        self[at].name_server
    }

    /// A connection to a node.
    pub async fn connect(&self, at: usize) -> Connection {
        done(self.processes.connect(at).await)
    }

    pub async fn connect_name_server(&self, at: usize) -> Connection {
        done(self.processes.connect_name_server(at).await)
    }

    pub async fn connect_leader(&self) -> Connection {
        self.connect(self.leader().await).await
    }

    pub async fn connect_follower(&self) -> Connection {
        self.connect(self.followers().await[0]).await
    }

    /// Returns the addresses of all name servers, as a client's configuration lists them.
    pub fn name_servers(&self) -> String {
        Vec::from_iter(self.iter().map(|node| node.name_server.to_string())).join(";")
    }

    /// Returns the `KEY=VALUE` line of a node's configuration file.
    pub fn setting(&self, at: usize, key: &str) -> Option<String> {
        let text = std::fs::read_to_string(&self[at].file).expect("a file");
        let has_key = |line: &&str| line.split('=').next() == Some(key);
        text.lines().find(has_key).map(str::to_owned)
    }

    /// Kills all nodes, starts them again, and waits until the cluster serves.
    pub async fn restart_all(&mut self) {
        self.kill(&Vec::from_iter(0..self.len()));
        self.restart_dead().await;
    }

    /// Starts a node that is not running. Does not wait for it.
    pub fn spawn(&mut self, at: usize) {
        done(self.processes.spawn(at));
    }

    /// Starts every node that is not running and waits until the cluster serves.
    pub async fn restart_dead(&mut self) {
        done(self.processes.restart_dead().await);
        // A name server that expects registrations closes connections for a while after its start.
        for at in (0..self.len()).filter(|at| self.setting(*at, "namesrvAddr").is_some()) {
            while let Ok(naming) = Connection::open(self[at].name_server, ROUTED_WITHIN).await
                && naming.cluster().await.is_err()
                && naming.closed().is_some()
            {
                tokio::time::sleep(POLL).await;
            }
        }
    }

    /// Kills a node and starts it again with one more line in its configuration.
    pub async fn restart_with(&mut self, at: usize, line: &str) {
        self.kill(&[at]);
        self.configure(at, line);
        self.restart_dead().await;
    }

    /// Sets `KEY=VALUE` lines in a node's configuration file. An empty value removes the key.
    pub fn configure(&mut self, at: usize, lines: &str) {
        done(self[at].configure(lines));
    }

    pub fn configure_all(&mut self, lines: &str) {
        (0..self.len()).for_each(|at| self.configure(at, lines));
    }

    /// Sends SIGKILL to all `nodes`, then waits for them to exit.
    pub fn kill(&mut self, nodes: &[usize]) {
        done(self.processes.kill(nodes));
    }

    /// Pauses a node with SIGSTOP. Its connections stay open.
    pub fn pause(&mut self, at: usize) {
        done(self.processes.pause(at));
    }

    /// Resumes a paused node with SIGCONT.
    pub fn resume(&mut self, at: usize) {
        done(self.processes.resume(at));
    }

    /// Sends SIGTERM to a node, and returns its exit status.
    pub async fn terminate(&mut self, at: usize) -> ExitStatus {
        done(self.processes.terminate(at).await)
    }

    /// Waits until a node exits by itself, and returns its exit status.
    pub async fn wait_end(&mut self, at: usize) -> ExitStatus {
        done(self.processes.wait_end(at, Duration::from_secs(30)).await)
    }

    /// Process id of a running node.
    pub fn pid(&self, at: usize) -> u32 {
        done(self.processes[at].pid())
    }

    /// Returns the data directory of a node.
    pub fn store(&self, at: usize) -> PathBuf {
        self.processes[at].store.clone()
    }

    /// Resident memory of a node, bytes.
    pub fn resident(&self, at: usize) -> u64 {
        done(self.processes[at].usage()).resident
    }

    /// Returns the peak resident memory of a node in bytes.
    pub fn peak_resident(&self, at: usize) -> u64 {
        done(self.processes[at].usage()).peak
    }

    /// Waits until a running node is the leader and all running nodes agree.
    pub async fn wait_serving(&mut self) {
        done(self.processes.wait_serving().await);
    }

    /// Waits for a leader, and returns its index.
    pub async fn leader(&self) -> usize {
        done(self.processes.leader().await)
    }

    /// Returns whether any running node currently reports that it is the leader.
    pub async fn anyone_leads(&self) -> bool {
        newest_leader(&self.views().await).is_some()
    }

    /// Running nodes that do not lead.
    pub async fn followers(&self) -> Vec<usize> {
        done(self.processes.followers().await)
    }

    /// Creates a topic at the leader and waits until every running node routes it.
    pub async fn create_topic(&self, name: &str, queues: i32) {
        done(self.processes.create_topic(name, queues).await);
    }

    /// Waits until a node's name server has a route for the topic, and returns the route.
    pub async fn wait_route(&self, at: usize, topic: &str) -> Route {
        self.wait_route_where(at, topic, |_| true).await
    }

    /// Waits until the topic's route satisfies `ready`. A node learns its peers' addresses
    /// gradually.
    pub async fn wait_route_where(
        &self,
        at: usize,
        topic: &str,
        ready: impl Fn(&Route) -> bool,
    ) -> Route {
        let name_server = self.connect_name_server(at).await;
        let attempt = async || match name_server.route(topic).await {
            Ok(route) if ready(&route) => Ok(route),
            answer => Err(answer),
        };
        let route = retry(ROUTED_WITHIN, POLL, attempt).await;
        route.unwrap_or_else(|last| panic!("node {at} does not route {topic}: {last:?}"))
    }

    /// Creates a history recorder in the cluster's directory.
    pub fn recorder(&self) -> Arc<Recorder> {
        let path = self.dir().join("history.jsonl");
        Arc::new(Recorder::create(&path).expect("a history file"))
    }

    pub fn producers(&self, topic: &str, queues: i32) -> Producers {
        Producers::new(self.nodes(), topic, queues)
    }

    /// Readers that follow the topic on every node.
    pub fn readers(&self, topic: &str, queues: i32) -> Readers {
        Readers {
            nodes: self.nodes(),
            topic: topic.to_owned(),
            queues,
            timeout: Duration::from_secs(1),
        }
    }

    /// Drains the topic from every node, and asserts that the history violates no invariant.
    pub async fn drain_and_check(
        &self,
        recorder: &Arc<Recorder>,
        topic: &str,
        queues: i32,
    ) -> Report {
        Drainer::new(self.nodes(), topic, queues)
            .drain_all(recorder)
            .await
            .unwrap_or_else(|error| panic!("drain: {error}"));
        let events = recorder.events().expect("the history");
        let report = checker::check(&events, &Options::default());
        assert!(report.is_green(), "{report}");
        println!("{topic}: {report}");
        report
    }
}

/// Pulls from the offset in `pull` until it has at least `count` records. Panics after `within`.
pub async fn read_at_least(
    connection: &Connection,
    mut pull: Pull,
    count: usize,
    within: Duration,
) -> Vec<Record> {
    let begun = Instant::now();
    let mut records = Vec::new();
    while records.len() < count {
        assert!(
            begun.elapsed() < within,
            "{} of {count} records in {} {} after {within:?}",
            records.len(),
            pull.topic,
            pull.queue
        );
        match connection.pull(&pull).await {
            Ok(pulled) if !pulled.records.is_empty() => {
                pull.offset = pulled.next;
                records.extend(pulled.records);
            }
            Ok(_) | Err(_) => tokio::time::sleep(POLL).await,
        }
    }
    records
}

impl Drop for Cluster {
    fn drop(&mut self) {
        keep_if_failing(&mut self.dir, &self.processes);
    }
}
