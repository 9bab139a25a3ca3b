//! Brokers started from RocketMQ's configuration files, with a standalone name server.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use quorumlog_chaos::cluster::ServerProcess;

use quorumlog_chaos::wire::{Connection, Message, SendOptions, SendOutcome, Topic};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::free_port;

/// `brokerName` in the files.
pub const BROKER: &str = "broker-a";
const PATIENCE: Duration = Duration::from_secs(60);
const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// One broker: its configuration file, and its process while it runs.
struct Broker {
    file: PathBuf,
    port: u16,
    process: Option<ServerProcess>,
}

/// A name server and its brokers. In master/slave mode, broker 0 is the initial master.
pub struct Pair {
    pub name_server: SocketAddr,
    /// Additional environment variables of the processes that are started from now on.
    pub environment: Vec<(String, String)>,
    brokers: Vec<Broker>,
    dir: TempDir,
    naming: Option<ServerProcess>,
}

/// Reads a file of `tests/conf`.
pub fn conf(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/conf")
        .join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns RocketMQ's example file for controller mode, with free ports and with placeholders.
pub fn controller_file() -> String {
    let file = conf("07-controller.conf").replace("9878", &free_port().to_string());
    format!("{file}brokerName={BROKER}\nlistenPort=LISTEN\nstorePathRootDir=STORE\n")
}

/// Returns RocketMQ's example file of a master (`broker_id` 0) or a slave, with placeholders.
pub fn example_file(broker_id: usize) -> String {
    let own = match broker_id {
        0 => conf("11-master.conf"),
        _ => conf("12-slave.conf").replace("brokerId = 1", &format!("brokerId = {broker_id}")),
    };
    let own = own.replace("10911", "LISTEN").replace("10921", "LISTEN");
    let own = own.replace("10912", "HA").replace("10922", "HA");
    own.replace("store/master", "STORE")
        .replace("store/slave", "STORE")
}

impl Pair {
    /// Starts a master and `slaves` slaves from RocketMQ's example files, with `lines` appended to
    /// each file.
    pub async fn start(slaves: usize, lines: &str) -> Pair {
        let file = |at| format!("{}{lines}\n", example_file(at));
        Pair::of_files((0..=slaves).map(file).collect()).await
    }

    /// Starts one broker per configuration text. LISTEN and HA are placeholders for ports, and
    /// STORE for the data directory.
    pub async fn of_files(files: Vec<String>) -> Pair {
        let dir = tempfile::Builder::new().prefix("quorumlog-test-").tempdir();
        let dir = dir.expect("a temporary directory");
        let port = free_port();
        let naming = dir.path().join("namesrv.conf");
        std::fs::write(&naming, format!("listenPort={port}\n")).expect("a file");

        let mut pair = Pair {
            name_server: SocketAddr::from(([127, 0, 0, 1], port)),
            environment: Vec::new(),
            brokers: Vec::new(),
            naming: None,
            dir,
        };
        pair.start_name_server();
        for text in files {
            pair.add(&text).await;
        }
        pair
    }

    pub fn start_name_server(&mut self) {
        let file = self.dir.path().join("namesrv.conf");
        let args = ["namesrv", "-c", &file.to_string_lossy()];
        self.naming = Some(self.run("namesrv.log", &args));
    }

    /// Restarts the name server with `lines` appended to its file.
    pub fn restart_name_server_with(&mut self, lines: &str) {
        self.stop_name_server();
        let text = format!("listenPort={}\n{lines}", self.name_server.port());
        std::fs::write(self.dir.path().join("namesrv.conf"), text).expect("a file");
        self.start_name_server();
    }

    fn run(&self, log: &str, args: &[&str]) -> ServerProcess {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorumlog"));
        command.args(args).envs(self.environment.iter().cloned());
        ServerProcess::spawn(&mut command, &self.dir.path().join(log)).expect("the program starts")
    }

    pub fn stop_name_server(&mut self) {
        self.naming = None;
    }

    pub async fn add_master(&mut self) {
        self.add(&example_file(0)).await;
    }

    pub async fn add_slave(&mut self, broker_id: usize) {
        self.add(&example_file(broker_id)).await;
    }

    /// Restarts a broker with other ports, and waits until it accepts connections.
    pub async fn move_to_new_ports(&mut self, at: usize) {
        let port = free_port();
        self.brokers[at].port = port;
        self.restart_with(at, &format!("listenPort={port}\nhaListenPort={}", port + 1));
        self.connect(at).await;
    }

    /// Starts one more broker.
    pub async fn add(&mut self, text: &str) {
        let (at, port) = (self.brokers.len(), free_port());
        // Disable the disk usage limits, because other programs may fill this machine's disk.
        let text =
            format!("{text}\ncleanFileForciblyEnable=false\ndiskSpaceWarningLevelRatio=100\n")
                .replace("LISTEN", &port.to_string())
                .replace("HA", &(port + 1).to_string())
                .replace("STORE", &self.store(at).to_string_lossy());
        let file = self.dir.path().join(format!("broker{at}.conf"));
        std::fs::write(&file, text).expect("a file");
        self.brokers.push(Broker {
            file,
            port,
            process: None,
        });
        self.spawn(at);
        // Wait until the broker has bound its ports, so that `free_port` does not return them
        // again.
        self.connect(at).await;
    }

    pub fn store(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("store{at}"))
    }

    /// Returns the path of a broker's configuration file.
    pub fn file(&self, at: usize) -> &Path {
        &self.brokers[at].file
    }

    pub fn file_text(&self, at: usize) -> String {
        std::fs::read_to_string(&self.brokers[at].file).expect("a file")
    }

    /// Kills a broker, and restarts it with `lines` appended to its configuration.
    pub fn restart_with(&mut self, at: usize, lines: &str) {
        self.kill(at);
        let text = format!("{}\n{lines}\n", self.file_text(at));
        std::fs::write(&self.brokers[at].file, text).expect("a file");
        self.spawn(at);
    }

    /// Waits until a broker is ready and has completed its resync.
    pub async fn until_filled(&self, at: usize) {
        until("the broker has resynced", async || {
            // Reconnect each time, because installing a snapshot closes the broker's connections.
            let broker = self.connect(at).await;
            let table = broker.runtime_info().await.unwrap_or_default();
            table.get("raftReady").is_some_and(|ready| ready == "true")
                && !self.store(at).join("unfilled").exists()
        })
        .await;
    }

    /// Kills the master, and waits until `slave` has recorded the loss.
    pub async fn lose_master(&mut self, master: usize, slave: usize) {
        self.kill(master);
        until_master_is_lost(&self.store(slave)).await;
    }

    pub async fn until_said(&self, at: usize, text: &str) {
        until(text, async || self.log(at).contains(text)).await;
    }

    /// Returns the port of each `brokerId` that the name server lists.
    pub async fn ids(&self) -> BTreeMap<u64, u16> {
        // A name server that has just started closes the connection.
        let server = self.name_server;
        let ask = async move || {
            Connection::open(server, ANSWER_WITHIN)
                .await?
                .cluster()
                .await
        };
        let (begun, mut cluster) = (Instant::now(), ask().await);
        while cluster.is_err() && begun.elapsed() < PATIENCE {
            sleep(Duration::from_millis(50)).await;
            cluster = ask().await;
        }
        let cluster = cluster.expect("its brokers");
        let brokers = cluster.broker_addr_table.get(BROKER).into_iter();
        let brokers = brokers.flat_map(|broker| &broker.broker_addrs);
        let port = |address: &str| address.rsplit(':').next()?.parse().ok();
        brokers
            .map(|(id, address)| (*id as u64, port(address).expect("a port")))
            .collect()
    }

    /// Waits until the name server lists `brokers` brokers including a master, and returns the
    /// master's index.
    pub async fn master_of(&self, brokers: usize) -> usize {
        let begun = Instant::now();
        loop {
            let ids = self.ids().await;
            let master = ids.get(&0).copied();
            let at = self
                .brokers
                .iter()
                .position(|known| Some(known.port) == master);
            if let Some(at) = at
                && ids.len() == brokers
            {
                return at;
            }
            assert!(begun.elapsed() < PATIENCE, "{ids:?}");
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until the master has `brokers` replicas in sync, and returns the master's index.
    pub async fn master_with_in_sync(&self, brokers: usize) -> usize {
        let begun = Instant::now();
        loop {
            let at = self.master_of(brokers).await;
            let master = self.connect(at).await;
            let table = master.runtime_info().await.unwrap_or_default();
            if table.get("inSyncReplicas") == Some(&brokers.to_string()) {
                return at;
            }
            assert!(begun.elapsed() < PATIENCE, "{table:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until broker `at` serves as the master with `count` replicas in sync, including
    /// itself.
    pub async fn until_in_sync(&self, at: usize, count: usize) {
        until("the replicas are in sync", async || {
            let table = self.connect(at).await.runtime_info().await;
            let table = table.unwrap_or_default();
            table.get("inSyncReplicas") == Some(&count.to_string())
                && table.get("raftReady").is_some_and(|ready| ready == "true")
        })
        .await;
    }

    /// Edits a broker's configuration file to make it a master or a slave.
    pub fn set_master(&self, at: usize, is_master: bool) {
        let file = &self.brokers[at].file;
        let text = std::fs::read_to_string(file).expect("a file");
        let id = format!("brokerId = {}", if is_master { 0 } else { at + 1 });
        let role = if is_master {
            "brokerRole = SYNC_MASTER"
        } else {
            "brokerRole = SLAVE"
        };
        let lines = text
            .lines()
            .map(|line| match line.split([' ', '=']).next() {
                Some("brokerId") => &id,
                Some("brokerRole") => role,
                _ => line,
            });
        std::fs::write(file, lines.collect::<Vec<_>>().join("\n")).expect("a file");
    }

    /// Promotes a slave as RocketMQ's documentation describes: edits its file and restarts it.
    /// Returns the time until the broker accepts connections.
    pub async fn promote(&mut self, slave: usize) -> Duration {
        let begun = Instant::now();
        self.set_master(slave, true);
        self.kill(slave);
        self.spawn(slave);
        self.connect(slave).await;
        begun.elapsed()
    }

    /// Promotes a running slave with `quorumlog promote`, and returns the time that this took.
    pub async fn promote_by_command(&self, slave: usize) -> Duration {
        let begun = Instant::now();
        let output = self.run_promote(slave, &[]).await;
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{said}\n{}", self.log(slave));
        begun.elapsed()
    }

    pub async fn run_promote(&self, slave: usize, options: &[&str]) -> Output {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_quorumlog"));
        command
            .arg("promote")
            .arg(&self.brokers[slave].file)
            .args(options);
        command.output().await.expect("the program starts")
    }

    /// Resumes a paused master, and waits until it follows the new master.
    pub async fn resume_as_slave(&self, at: usize) {
        let before = self.log(at).len();
        self.resume(at);
        let begun = Instant::now();
        while !self.log(at)[before..].contains("role=slave") {
            assert!(begun.elapsed() < PATIENCE, "{}", self.log(at));
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the directories that hold the entries truncated from a broker's log.
    pub fn cut(&self, at: usize) -> Vec<PathBuf> {
        let cut = self.dir.path().join(format!("store{at}/cut"));
        let copies = std::fs::read_dir(cut).into_iter().flatten().flatten();
        copies.map(|copy| copy.path()).collect()
    }

    pub fn spawn(&mut self, at: usize) {
        let server = self.name_server.to_string();
        let file = self.brokers[at].file.to_string_lossy().into_owned();
        let log = format!("broker{at}.log");
        let args = ["serve", "-n", &server, "-c", &file];
        self.brokers[at].process = Some(self.run(&log, &args));
    }

    /// Kills a broker and deletes its data directory.
    pub fn empty(&mut self, at: usize) {
        self.kill(at);
        std::fs::remove_dir_all(self.store(at)).expect("its directory");
    }

    pub fn kill(&mut self, at: usize) {
        self.brokers[at].process = None;
    }

    fn process(&self, at: usize) -> &ServerProcess {
        self.brokers[at]
            .process
            .as_ref()
            .expect("the broker is running")
    }

    pub fn pause(&self, at: usize) {
        self.process(at).pause().expect("the broker pauses");
    }

    pub fn resume(&self, at: usize) {
        self.process(at)
            .signal(Signal::CONT)
            .expect("the broker resumes");
    }

    pub fn address(&self, at: usize) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.brokers[at].port))
    }

    /// Returns a broker's log output.
    pub fn log(&self, at: usize) -> String {
        let log = self.dir.path().join(format!("broker{at}.log"));
        std::fs::read_to_string(log).unwrap_or_default()
    }

    /// Connects to a broker, and retries until it accepts connections.
    pub async fn connect(&self, at: usize) -> Connection {
        let begun = Instant::now();
        loop {
            match Connection::open(self.address(at), ANSWER_WITHIN).await {
                Ok(connection) => return connection,
                Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}\n{}", self.log(at)),
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        for at in (0..self.brokers.len()).filter(|_| std::thread::panicking()) {
            let log = self.log(at);
            let lines: Vec<_> = log.lines().collect();
            eprintln!(
                "--- broker {at} ---\n{}",
                lines[lines.len().saturating_sub(30)..].join("\n")
            );
        }
    }
}

/// Creates a topic with one queue. Retries, because a new master opens its port before it leads.
pub async fn create_topic(master: &Connection, name: &str) {
    let (topic, begun) = (Topic::new(name, 1), Instant::now());
    while let Err(error) = master.create_topic(&topic).await {
        assert!(begun.elapsed() < PATIENCE, "{name}: {error}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Sends a message. Returns the response code if it was stored, or `None` if it was rejected for
/// lack of replicas.
pub async fn send(to: &Connection, topic: &str, key: &str) -> Option<i32> {
    send_with(to, topic, key, true).await
}

/// Like [`send`], with `waits` as the WAIT property: whether to wait for more replicas than the
/// Raft majority.
pub async fn send_with(to: &Connection, topic: &str, key: &str, waits: bool) -> Option<i32> {
    let message =
        Message::new(topic, 0, key, key.to_owned()).with_property("WAIT", &waits.to_string());
    let begun = Instant::now();
    let outcome = to.send(&message, &SendOptions::default()).await;
    assert!(
        begun.elapsed() < Duration::from_secs(3),
        "{key}: {outcome:?}"
    );
    match outcome {
        SendOutcome::Ok(stored) => Some(stored.code),
        SendOutcome::Fail { code: 1, remark } => {
            let expected = "[REFUSED] in-sync replicas not enough";
            assert!(remark.starts_with(expected), "{remark}");
            None
        }
        other => panic!("{key}: {other:?}"),
    }
}

/// Repeats a send until enough replicas are in sync for `SEND_OK`.
pub async fn until_stored(to: &Connection, topic: &str) {
    let is_stored = async || send(to, topic, "again").await == Some(0);
    until("a send returns SEND_OK", is_stored).await;
}

/// Waits until the slave with the data directory `store` has recorded the loss of its master. A
/// slave that stops before then cannot tell what it lacks, and waits for the old master.
pub async fn until_master_is_lost(store: &Path) {
    let is_recorded = async || store.join("lost-master").exists();
    until("the slave has recorded the loss of its master", is_recorded).await;
}

/// Polls until `holds` returns true. Panics with `what` after a timeout.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < PATIENCE, "timed out waiting until {what}");
        sleep(Duration::from_millis(50)).await;
    }
}
