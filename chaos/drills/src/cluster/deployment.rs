//! Brokers that run from configuration files with a standalone name server, as an operator deploys
//! them. Unlike a [`Cluster`](super::Cluster), a deployment can have any replication mode, and its
//! roles, members and addresses can change.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use super::host::process::{ServerProcess, without_inherited_keys};
use super::network::site::{Placement, Site};
use super::setup::BROKER;
use super::view::{agreed_leader, views};
use super::{Broker, ClusterError};
use crate::retry::retry;
use crate::wire::Connection;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for a broker to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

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
    name_server_process: Option<ServerProcess>,
}

impl Deployment {
    /// Starts a name server from the program `server`. All files are created in `dir`.
    ///
    /// # Errors
    ///
    /// Fails if no port is free or the name server cannot be started.
    pub fn create(server: &Path, dir: &Path) -> Result<Deployment, ClusterError> {
        let mut deployment = Deployment {
            server: server.to_owned(),
            dir: dir.to_owned(),
            name_server: SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports()?)),
            broker_name: BROKER.to_owned(),
            brokers: Vec::new(),
            machines: 0,
            name_server_process: None,
        };
        deployment.start_name_server("")?;
        Ok(deployment)
    }

    /// Starts the name server with the additional `keys`. A running name server is killed first.
    ///
    /// # Errors
    ///
    /// Fails if its file cannot be written or its process cannot be started.
    pub fn start_name_server(&mut self, keys: &str) -> Result<(), ClusterError> {
        self.kill_name_server();
        let (file, port) = (self.dir.join("namesrv.conf"), self.name_server.port());
        let text = format!("bindAddress=127.0.0.1\nlistenPort={port}\n{keys}");
        fs_err::write(&file, text)?;
        let mut command = Command::new(&self.server);
        command.args(["namesrv", "-c"]).arg(file);
        let log = self.dir.join("namesrv.log");
        self.name_server_process = Some(ServerProcess::spawn(&mut command, &log)?);
        Ok(())
    }

    /// Kills the name server with SIGKILL, unless it is down.
    pub fn kill_name_server(&mut self) {
        self.name_server_process = None;
    }

    /// Adds a broker whose configuration file the caller writes. The broker is not started.
    pub fn push(&mut self, broker: Broker) {
        self.brokers.push(broker);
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
            name_server_process: None,
        }
    }

    /// Returns an empty deployment of the same program in `dir`, with a name server of its own.
    pub(crate) fn other_site(&self, dir: &Path) -> Result<Deployment, ClusterError> {
        Deployment::create(&self.server, dir)
    }

    /// Writes the file of one more broker with the additional `keys`, and returns the broker's
    /// index. The broker is not started.
    ///
    /// # Errors
    ///
    /// Fails if no ports are free or the files cannot be created.
    pub fn add(&mut self, keys: &str) -> Result<usize, ClusterError> {
        let at = self.brokers.len();
        let address = self.next_address()?;
        let broker = Broker::new(&self.dir, &format!("n{at}"), address);
        // The disk limits are disabled, because other programs may fill this machine's disk.
        let common = format!(
            "brokerName={}\nnamesrvAddr={}\nstorePathRootDir={}\n\
             cleanFileForciblyEnable=false\ndiskSpaceWarningLevelRatio=100\n",
            self.broker_name,
            self.name_server,
            broker.store.display()
        );
        fs_err::create_dir_all(&broker.store)?;
        fs_err::write(&broker.file, common)?;
        broker.configure(&format!("{keys}\n{}", address_keys(address)))?;
        self.brokers.push(broker);
        Ok(at)
    }

    /// Gives a stopped broker a new IP address and new ports, and updates its own file. The member
    /// lists in the files are not updated.
    ///
    /// # Errors
    ///
    /// Fails if no ports are free or the file cannot be written.
    pub fn relocate(&mut self, at: usize) -> Result<(), ClusterError> {
        let address = self.next_address()?;
        self.brokers[at].set_address(address);
        self[at].configure(&address_keys(address))
    }

    /// Moves the stopped brokers `members` to the deployment `other`, with their addresses and
    /// data. Empty brokers at new addresses replace them, as by [`Deployment::relocate`].
    pub(crate) fn move_to(
        &mut self,
        members: &[usize],
        other: &mut Deployment,
    ) -> Result<(), ClusterError> {
        for &at in members {
            let moved = Broker::new(&other.dir, &self[at].name, self[at].address);
            fs_err::copy(&self[at].file, &moved.file)?;
            fs_err::rename(&self[at].store, &moved.store)?;
            fs_err::create_dir(&self[at].store)?;
            moved.configure(&format!(
                "namesrvAddr={}\nstorePathRootDir={}",
                other.name_server,
                moved.store.display()
            ))?;
            other.push(moved);
            self.relocate(at)?;
        }
        Ok(())
    }

    /// Returns an unused loopback address, which stands for a separate machine.
    fn next_address(&mut self) -> Result<SocketAddr, ClusterError> {
        // A long drill reuses the addresses of machines that it has retired.
        self.machines = self.machines % 250 + 1;
        Ok(SocketAddr::from((
            [127, 0, 0, self.machines],
            free_ports()?,
        )))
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
        self.start_group_with_last(count, keys, "")
    }

    /// Like [`Deployment::start_group`], with the additional `last_keys` for the last broker. They
    /// can make that broker a witness or a remote replica.
    pub(crate) fn start_group_with_last(
        &mut self,
        count: usize,
        keys: &str,
        last_keys: &str,
    ) -> Result<(), ClusterError> {
        for _ in 1..count {
            self.add(keys)?;
        }
        let last = self.add(&format!("{keys}\n{last_keys}"))?;
        self.configure_group(self[last].is_remote().then_some(last))?;
        (0..count).try_for_each(|at| self.start(at))
    }

    /// Writes the keys of a DLedger group into all files. All brokers but `remote` are voters.
    pub(crate) fn configure_group(&self, remote: Option<usize>) -> Result<(), ClusterError> {
        let voters = (0..self.len()).filter(|at| Some(*at) != remote);
        let (peers, group) = (self.peers(voters), &self.broker_name);
        for (at, broker) in self.iter().enumerate() {
            let role = if Some(at) == remote {
                "dLegerSelfId=\nasyncLearner=true\nnamesrvListenPort=0".to_owned()
            } else {
                format!("dLegerSelfId=n{at}\nasyncLearner=")
            };
            broker.configure(&format!(
                "enableDLegerCommitLog=true\ndLegerGroup={group}\ndLegerPeers={peers}\n{role}"
            ))?;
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
        self.brokers[at].start(&self.server)
    }

    /// Like [`Deployment::start`], with the `arguments` of a `serve` command.
    ///
    /// # Errors
    ///
    /// Fails if the broker is already running or its process cannot be started.
    pub fn start_with(&mut self, at: usize, arguments: &[&str]) -> Result<(), ClusterError> {
        self.brokers[at].start_with(&self.server, arguments)
    }

    /// Kills a broker with SIGKILL, unless it is down.
    pub fn kill(&mut self, at: usize) {
        self.brokers[at].kill();
    }

    /// Stops a broker with SIGTERM and waits for its exit, unless it is down.
    ///
    /// # Errors
    ///
    /// Fails if the broker does not exit within a minute. It is then killed.
    pub async fn stop(&mut self, at: usize) -> Result<(), ClusterError> {
        if !self[at].is_started() {
            return Ok(());
        }
        self[at].signal(Signal::TERM)?;
        let exit = self.brokers[at].wait_exit(STOP_TIMEOUT).await;
        self.kill(at);
        exit.map(drop)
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
        self.run_with_input(arguments, Stdio::null()).await
    }

    /// Like [`Deployment::run`], with `input` as the standard input.
    pub(crate) async fn run_with_input(
        &self,
        arguments: &[&str],
        input: Stdio,
    ) -> Result<String, ClusterError> {
        let mut command = Command::new(&self.server);
        without_inherited_keys(&mut command);
        let output = tokio::process::Command::from(command)
            .args(arguments)
            .env("NAMESRV_ADDR", self.name_server.to_string())
            .stdin(input)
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
    /// that leader. Returns the leader's index. Remote replicas are ignored.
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
            if let Some(status) = broker.try_wait()? {
                return Err(ClusterError::Ended {
                    node: broker.name.clone(),
                    status,
                    log: broker.log_tail(10),
                });
            }
        }
        Ok(())
    }

    /// Returns the leader's index, or a description of the state if the brokers are not in sync.
    async fn leader_if_in_sync(&self) -> Result<usize, String> {
        let started = self.iter().enumerate().filter(|(_, one)| one.is_started());
        let started = started.filter(|(_, broker)| !broker.is_remote());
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

impl DerefMut for Deployment {
    fn deref_mut(&mut self) -> &mut [Broker] {
        &mut self.brokers
    }
}

fn address_keys(address: SocketAddr) -> String {
    let (ip, port) = (address.ip(), address.port());
    format!("brokerIP1={ip}\nbindAddress={ip}\nlistenPort={port}")
}

/// Returns the first of eight free ports.
fn free_ports() -> Result<u16, ClusterError> {
    Ok(Site::create(Placement::Loopback, 1)?.first_port(0))
}
