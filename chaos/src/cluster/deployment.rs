//! Brokers that run from configuration files with a standalone name server, as an operator deploys
//! them. Unlike a [`Cluster`](super::Cluster), a deployment can have any replication mode, and its
//! roles, members and addresses can change.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use super::ClusterError;
use super::host::process::{ServerProcess, without_inherited_keys};
use super::network::site::{Placement, Site};
use super::setup::BROKER;
use super::view::{agreed_leader, views};
use crate::retry::retry;
use crate::wire::Connection;
use crate::workload::Node;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for a broker to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// One broker of a deployment, which may or may not be running.
pub struct Broker {
    /// Name of the broker: `n0`, `n1` and so on.
    pub name: String,
    /// Client address. Each broker has its own loopback address, like a separate machine.
    pub address: SocketAddr,
    /// Address to use for the broker in `dLegerPeers` or `controllerAddr`.
    pub peer: SocketAddr,
    /// Configuration file.
    pub file: PathBuf,
    /// Data directory.
    pub store: PathBuf,
    /// File that collects the output of all the broker's processes.
    pub log_file: PathBuf,
    /// Length in bytes of the log file when the latest process started.
    log_start: usize,
    process: Option<ServerProcess>,
}

impl Broker {
    /// Returns the broker's name and address for a workload.
    pub fn node(&self) -> Node {
        Node {
            name: self.name.clone(),
            address: self.address,
        }
    }

    /// Returns the output of the broker's latest process.
    pub fn log(&self) -> String {
        let bytes = fs_err::read(&self.log_file).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(self.log_start..).unwrap_or_default()).into_owned()
    }

    /// Sets the `key = value` lines of `keys` in the configuration file. An empty value removes
    /// the key.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or written.
    pub fn configure(&self, keys: &str) -> Result<(), ClusterError> {
        let text = fs_err::read_to_string(&self.file)?;
        Ok(fs_err::write(&self.file, with_keys(&text, keys))?)
    }

    /// Sends a signal, unless the broker is down.
    ///
    /// # Errors
    ///
    /// Returns the error of `kill(2)`.
    pub fn signal(&self, signal: Signal) -> Result<(), ClusterError> {
        let process = self.process.as_ref();
        Ok(process.map_or(Ok(()), |process| process.signal(signal))?)
    }

    /// Returns whether the broker was started and has not been stopped or killed.
    pub fn is_started(&self) -> bool {
        self.process.is_some()
    }
}

/// A name server and its brokers. Dropping it kills the processes and keeps their files.
pub struct Deployment {
    server: PathBuf,
    dir: PathBuf,
    /// Address of the name server.
    pub name_server: SocketAddr,
    /// The `brokerName` of the brokers.
    pub broker_name: String,
    brokers: Vec<Broker>,
    /// Number of loopback addresses that were assigned.
    machines: u8,
    /// The name server, unless another deployment owns it.
    _name_server_process: Option<ServerProcess>,
}

impl Deployment {
    /// Starts a name server from the program `server`. All files are created in `dir`.
    ///
    /// # Errors
    ///
    /// Fails if no port is free or the name server cannot be started.
    pub fn create(server: &Path, dir: &Path) -> Result<Deployment, ClusterError> {
        let port = free_ports()?;
        let file = dir.join("namesrv.conf");
        fs_err::write(&file, format!("bindAddress=127.0.0.1\nlistenPort={port}\n"))?;
        let mut command = Command::new(server);
        command.args(["namesrv", "-c"]).arg(file);
        let process = ServerProcess::spawn(&mut command, &dir.join("namesrv.log"))?;
        Ok(Deployment {
            server: server.to_owned(),
            dir: dir.to_owned(),
            name_server: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            broker_name: BROKER.to_owned(),
            brokers: Vec::new(),
            machines: 0,
            _name_server_process: Some(process),
        })
    }

    /// Returns an empty deployment for another broker group under the same name server.
    pub fn beside(&self, broker_name: &str) -> Deployment {
        Deployment {
            server: self.server.clone(),
            dir: self.dir.join(broker_name),
            name_server: self.name_server,
            broker_name: broker_name.to_owned(),
            brokers: Vec::new(),
            machines: 0,
            _name_server_process: None,
        }
    }

    /// Writes the file of one more broker with the additional `keys`, and returns the broker's
    /// index. The broker is not started.
    ///
    /// # Errors
    ///
    /// Fails if no ports are free or the files cannot be created.
    pub fn add(&mut self, keys: &str) -> Result<usize, ClusterError> {
        let at = self.brokers.len();
        let name = format!("n{at}");
        let unassigned = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let broker = Broker {
            address: unassigned,
            peer: unassigned,
            file: self.dir.join(format!("{name}.conf")),
            store: self.dir.join(&name),
            log_file: self.dir.join(format!("{name}.log")),
            log_start: 0,
            process: None,
            name,
        };
        // The disk limits are disabled, because other programs may fill this machine's disk.
        let common = format!(
            "brokerName={}\nnamesrvAddr={}\nstorePathRootDir={}\n\
             cleanFileForciblyEnable=false\ndiskSpaceWarningLevelRatio=100\n",
            self.broker_name,
            self.name_server,
            broker.store.display()
        );
        fs_err::create_dir_all(&broker.store)?;
        fs_err::write(&broker.file, with_keys(&common, keys))?;
        self.brokers.push(broker);
        self.relocate(at)?;
        Ok(at)
    }

    /// Gives a stopped broker a new IP address and new ports, and updates its own file. The member
    /// lists in the files are not updated.
    ///
    /// # Errors
    ///
    /// Fails if no ports are free or the file cannot be written.
    pub fn relocate(&mut self, at: usize) -> Result<(), ClusterError> {
        self.machines += 1;
        let (ip, port) = (Ipv4Addr::new(127, 0, 0, self.machines), free_ports()?);
        let broker = &mut self.brokers[at];
        broker.address = SocketAddr::from((ip, port));
        broker.peer = SocketAddr::from((ip, port + 4));
        broker.configure(&format!(
            "brokerIP1={ip}\nbindAddress={ip}\nlistenPort={port}"
        ))
    }

    /// Returns the value of `dLegerPeers` for the brokers `members`.
    pub fn peers(&self, members: impl IntoIterator<Item = usize>) -> String {
        let entry = |at: usize| format!("{}-{}", self[at].name, self[at].peer);
        Vec::from_iter(members.into_iter().map(entry)).join(";")
    }

    /// Adds and starts a DLedger group of `count` brokers with the additional `keys`. The
    /// deployment must have no other brokers.
    ///
    /// # Errors
    ///
    /// Fails if a broker cannot be added or started.
    pub fn start_group(&mut self, count: usize, keys: &str) -> Result<(), ClusterError> {
        for _ in 0..count {
            self.add(keys)?;
        }
        let (peers, group) = (self.peers(0..count), self.broker_name.clone());
        for at in 0..count {
            self[at].configure(&format!(
                "enableDLegerCommitLog=true\ndLegerGroup={group}\ndLegerPeers={peers}\n\
                 dLegerSelfId=n{at}"
            ))?;
            self.start(at)?;
        }
        Ok(())
    }

    /// Adds and starts a master and `count - 1` slaves with the additional `keys`, and waits until
    /// they are in sync. Each broker's `brokerId` is its index. The deployment must have no other
    /// brokers.
    ///
    /// # Errors
    ///
    /// Fails if a broker cannot be started, or is not in sync after `within`.
    pub async fn start_master_and_slaves(
        &mut self,
        count: usize,
        keys: &str,
        within: Duration,
    ) -> Result<(), ClusterError> {
        for at in 0..count {
            let role = if at == 0 { "" } else { "brokerRole=SLAVE" };
            self.add(&format!("{keys}\nbrokerId={at}\n{role}"))?;
            self.start(at)?;
            // A slave gets its node name from the master in the order of joining.
            self.wait_in_sync(within).await?;
        }
        Ok(())
    }

    /// Starts a broker without waiting for it.
    ///
    /// # Errors
    ///
    /// Fails if the broker is already running or its process cannot be started.
    pub fn start(&mut self, at: usize) -> Result<(), ClusterError> {
        let file = self[at].file.display().to_string();
        self.start_with(at, &["serve", "-c", &file])
    }

    /// Like [`Deployment::start`], with the `arguments` of a `serve` command.
    ///
    /// # Errors
    ///
    /// Fails if the broker is already running or its process cannot be started.
    pub fn start_with(&mut self, at: usize, arguments: &[&str]) -> Result<(), ClusterError> {
        let broker = &mut self.brokers[at];
        if broker.is_started() {
            let node = broker.name.clone();
            return Err(ClusterError::Running { node });
        }
        let mut command = Command::new(&self.server);
        command.args(arguments).arg("--with-parent");
        broker.log_start = fs_err::metadata(&broker.log_file).map_or(0, |log| log.len() as usize);
        broker.process = Some(ServerProcess::spawn(&mut command, &broker.log_file)?);
        Ok(())
    }

    /// Kills a broker with SIGKILL, unless it is down.
    pub fn kill(&mut self, at: usize) {
        self.brokers[at].process = None;
    }

    /// Stops a broker with SIGTERM and waits for its exit, unless it is down.
    ///
    /// # Errors
    ///
    /// Fails if the broker does not exit within a minute. It is then killed.
    pub async fn stop(&mut self, at: usize) -> Result<(), ClusterError> {
        self[at].signal(Signal::TERM)?;
        let Some(mut process) = self.brokers[at].process.take() else {
            return Ok(());
        };
        let exited = async || match process.try_wait()? {
            Some(_) => Ok(()),
            None => Err(ClusterError::StillRunning {
                node: self[at].name.clone(),
                within: STOP_TIMEOUT,
            }),
        };
        retry(STOP_TIMEOUT, Duration::from_millis(5), exited).await
    }

    /// Kills a broker and empties its data directory.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be removed or created.
    pub fn destroy(&mut self, at: usize) -> Result<(), ClusterError> {
        self.kill(at);
        fs_err::remove_dir_all(&self[at].store)?;
        Ok(fs_err::create_dir(&self[at].store)?)
    }

    /// Runs the server program with `arguments`, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Fails if the program cannot be started or exits with an error.
    pub async fn run(&self, arguments: &[&str]) -> Result<String, ClusterError> {
        let mut command = Command::new(&self.server);
        without_inherited_keys(&mut command);
        let output = tokio::process::Command::from(command)
            .args(arguments)
            .env("NAMESRV_ADDR", self.name_server.to_string())
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await?;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            return Ok(stdout);
        }
        Err(ClusterError::wrong(
            format!("`quorumlog {}` failed", arguments.join(" ")),
            stdout + &String::from_utf8_lossy(&output.stderr),
        ))
    }

    /// Waits until all started brokers follow one leader and are in sync, and the name server lists
    /// that leader. Returns the leader's index.
    ///
    /// # Errors
    ///
    /// Fails if a broker has exited, or the brokers are not in sync after `within`.
    pub async fn wait_in_sync(&mut self, within: Duration) -> Result<usize, ClusterError> {
        let attempt = async || match self.check_alive() {
            Ok(()) => self.leader_if_in_sync().await.map(Ok),
            Err(exited) => Ok(Err(exited)),
        };
        let outcome = retry(within, POLL_INTERVAL, attempt).await;
        outcome.map_err(|views| ClusterError::NotServing { within, views })?
    }

    /// Checks that no started broker has exited.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Ended`] for the first broker that has exited.
    pub fn check_alive(&mut self) -> Result<(), ClusterError> {
        for broker in &mut self.brokers {
            let exit = broker.process.as_mut().map(ServerProcess::try_wait);
            if let Some(status) = exit.transpose()?.flatten() {
                broker.process = None;
                let log = broker.log();
                let lines = Vec::from_iter(log.lines());
                return Err(ClusterError::Ended {
                    node: broker.name.clone(),
                    status,
                    log: lines[lines.len().saturating_sub(10)..].join("\n"),
                });
            }
        }
        Ok(())
    }

    /// Returns the leader's index, or a description of the state if the brokers are not in sync.
    async fn leader_if_in_sync(&self) -> Result<usize, String> {
        let started = self.iter().enumerate().filter(|(_, one)| one.is_started());
        let views = views(started.map(|(at, broker)| (at, broker.address))).await;
        let ready = views
            .iter()
            .flat_map(|(_, view)| view)
            .all(|view| view.ready);
        let leader = agreed_leader(&views).filter(|_| ready);
        let leader = leader.ok_or_else(|| format!("{views:?}"))?;
        let address = self[leader].address;
        let ask = async {
            let info = Connection::open(address, REQUEST_TIMEOUT).await?;
            let name_server = Connection::open(self.name_server, REQUEST_TIMEOUT).await?;
            tokio::try_join!(info.runtime_info(), name_server.cluster())
        };
        let (info, cluster) = ask.await.map_err(|error| error.to_string())?;
        let in_sync = info
            .get("inSyncReplicas")
            .and_then(|count| count.parse().ok());
        if in_sync < Some(views.len()) {
            return Err(format!("{in_sync:?} of {} are in sync", views.len()));
        }
        let registered = cluster.broker_addr_table.get(&self.broker_name);
        match registered.and_then(|broker| broker.broker_addrs.get(&0)) {
            Some(master) if *master == address.to_string() => Ok(leader),
            other => Err(format!("the name server lists {other:?}, not {address}")),
        }
    }
}

/// Gives access to all brokers, whether or not they are running.
impl Deref for Deployment {
    type Target = [Broker];

    fn deref(&self) -> &[Broker] {
        &self.brokers
    }
}

/// Returns the first of eight free ports.
fn free_ports() -> Result<u16, ClusterError> {
    Ok(Site::create(Placement::Loopback, 1)?.first_port(0))
}

/// Returns the properties `text` with the lines of `keys` set. A later line replaces an earlier
/// line with the same key, and an empty value removes the key.
fn with_keys(text: &str, keys: &str) -> String {
    let lines = text.lines().chain(keys.lines());
    let settings = lines.filter(|line| !line.trim_start().starts_with('#'));
    let mut values = std::collections::BTreeMap::new();
    for (key, value) in settings.filter_map(|line| line.split_once('=')) {
        values.insert(key.trim(), value.trim());
    }
    values.retain(|_, value| !value.is_empty());
    let line = |(key, value)| format!("{key}={value}\n");
    values.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_replaced_added_and_removed() {
        let changed = with_keys("a=1\nb=2\nc=3\n", "# d = 5\nb = x=y\nc=\n\ne = 4");
        assert_eq!(changed, "a=1\nb=x=y\ne=4\n");
    }
}
