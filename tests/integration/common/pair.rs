//! Brokers started from RocketMQ's configuration files, with a standalone name server.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumlog_drills::cluster::{Broker, Deployment};
use quorumlog_drills::retry::retry;

use quorumlog_drills::wire::{Connection, Message, SendOptions, SendOutcome, Topic};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::time::Instant;

use super::cli::{Finish, Finished, PROGRAM, cli};
use super::wait::{PATIENCE, until, until_ok};
use super::{BROKER, POLL, done, free_port, keep_if_failing, test_dir};

const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// A name server and its brokers. In master/slave mode, broker 0 is the initial master.
pub struct Pair {
    /// Additional environment variables of the processes that are started from now on.
    pub environment: Vec<(String, String)>,
    brokers: Deployment,
    dir: TempDir,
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
        let dir = test_dir();
        let mut pair = Pair {
            environment: Vec::new(),
            brokers: done(Deployment::create(Path::new(PROGRAM), dir.path())),
            dir,
        };
        for text in files {
            pair.add(&text).await;
        }
        pair
    }

    /// Restarts a broker with other ports, and waits until it accepts connections.
    pub async fn move_to_new_ports(&mut self, at: usize) {
        let port = free_port();
        self.brokers[at].set_address(([127, 0, 0, 1], port).into());
        self.restart_with(at, &format!("listenPort={port}\nhaListenPort={}", port + 1));
        self.connect(at).await;
    }

    /// Starts one more broker, and waits until it has bound its ports. `free_port` would otherwise
    /// return them again.
    pub async fn add(&mut self, text: &str) {
        self.launch(text);
        self.connect(self.brokers.len() - 1).await;
    }

    /// Starts one more broker, which may fail.
    pub fn launch(&mut self, text: &str) {
        let (at, port) = (self.brokers.len(), free_port());
        // Disable the disk usage limits, because other programs may fill this machine's disk.
        let text =
            format!("{text}\ncleanFileForciblyEnable=false\ndiskSpaceWarningLevelRatio=100\n")
                .replace("LISTEN", &port.to_string())
                .replace("HA", &(port + 1).to_string())
                .replace("STORE", &self.store(at).to_string_lossy());
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let broker = Broker::new(self.dir.path(), &format!("broker{at}"), address);
        std::fs::write(&broker.file, text).expect("a file");
        self.brokers.push(broker);
        self.spawn(at);
    }

    /// Returns the data directory of a broker, which need not have been added yet.
    pub fn store(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("broker{at}"))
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
        let ask = async || {
            let naming = Connection::open(self.name_server, ANSWER_WITHIN).await?;
            naming.cluster().await
        };
        let cluster = until_ok("the name server responds", ask).await;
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
        let attempt = async || {
            let ids = self.ids().await;
            let is_master = |broker: &Broker| ids.get(&0) == Some(&broker.address.port());
            let master = self.iter().position(is_master);
            master.filter(|_| ids.len() == brokers).ok_or(ids)
        };
        until_ok("the brokers are listed", attempt).await
    }

    /// Waits until the master has `brokers` replicas in sync, and returns the master's index.
    pub async fn master_with_in_sync(&self, brokers: usize) -> usize {
        let attempt = async || {
            let at = self.master_of(brokers).await;
            let master = self.connect(at).await;
            let table = master.runtime_info().await.unwrap_or_default();
            let is_in_sync = table.get("inSyncReplicas") == Some(&brokers.to_string());
            is_in_sync.then_some(at).ok_or(table)
        };
        retry(PATIENCE, POLL, attempt).await.expect("all in sync")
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

    /// Promotes a running slave with `quorumlog promote`.
    pub fn run_promote(&self, slave: usize, options: &[&str]) -> Finished {
        cli("promote").arg(self.file(slave)).args(options).finish()
    }

    /// Returns the directories that hold the entries truncated from a broker's log.
    pub fn cut(&self, at: usize) -> Vec<PathBuf> {
        let cut = self.store(at).join("cut");
        let copies = std::fs::read_dir(cut).into_iter().flatten().flatten();
        copies.map(|copy| copy.path()).collect()
    }

    pub fn spawn(&mut self, at: usize) {
        let server = self.name_server.to_string();
        let file = self.brokers[at].file.to_string_lossy().into_owned();
        self.kill(at);
        self.brokers[at].launch.environment = self.environment.clone();
        let args = ["serve", "-n", &server, "-c", &file];
        done(self.brokers.start_with(at, &args));
    }

    /// Kills a broker and deletes its data directory.
    pub fn empty(&mut self, at: usize) {
        self.kill(at);
        std::fs::remove_dir_all(self.store(at)).expect("its directory");
    }

    pub fn pause(&self, at: usize) {
        done(self[at].pause());
    }

    pub fn resume(&self, at: usize) {
        assert!(self[at].is_started(), "broker {at} is not running");
        done(self[at].signal(Signal::CONT));
    }

    pub fn address(&self, at: usize) -> SocketAddr {
        self[at].address
    }

    /// Returns the output of all processes of a broker.
    pub fn log(&self, at: usize) -> String {
        std::fs::read_to_string(&self[at].log_file).unwrap_or_default()
    }

    /// Connects to a broker, and retries until it accepts connections.
    pub async fn connect(&self, at: usize) -> Connection {
        let open = async || Connection::open(self.address(at), ANSWER_WITHIN).await;
        retry(PATIENCE, POLL, open).await.expect("a connection")
    }
}

impl Deref for Pair {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        &self.brokers
    }
}

impl DerefMut for Pair {
    fn deref_mut(&mut self) -> &mut Deployment {
        &mut self.brokers
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        keep_if_failing(&mut self.dir, &self.brokers);
    }
}

/// Creates a topic with one queue. Retries, because a new master opens its port before it leads.
pub async fn create_topic(master: &Connection, name: &str) {
    let create = async || master.create_topic(&Topic::new(name, 1)).await;
    until_ok("the topic is created", create).await;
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
