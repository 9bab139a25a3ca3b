//! The broker and name server processes of one replication mode, with fault injection and recovery.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::time::sleep;

use super::plan::{Failover, Fault, Mode};
use crate::cluster::{ClusterError, Placement, ServerProcess, Site};
use crate::wire::{Connection, Message, SendOptions};

pub(super) const TOPIC: &str = "drilled";
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const BROKER: &str = "modes";
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The value of `haMaxGapNotInSync`, in bytes.
const MAX_GAP_BYTES: usize = 8 << 20;
/// The data that a lagging replica misses, in MiB. It exceeds [`MAX_GAP_BYTES`].
const LAG_MIB: usize = 12;

/// The brokers of one mode and their name server. Dropping this value kills them.
pub(super) struct Brokers<'a> {
    mode: &'a Mode,
    server: &'a Path,
    dir: &'a Path,
    pub name_server: SocketAddr,
    /// The client port of each broker. The broker also uses the next two ports.
    ports: Vec<u16>,
    /// The process of each broker; `None` while the broker is down.
    processes: Vec<Option<ServerProcess>>,
    _name_server_process: ServerProcess,
}

impl<'a> Brokers<'a> {
    /// Starts the program `server` with its files in `dir`, and waits until all brokers are in sync.
    pub async fn start(
        server: &'a Path,
        mode: &'a Mode,
        dir: &'a Path,
    ) -> Result<Brokers<'a>, ClusterError> {
        let site = Site::create(Placement::Loopback, mode.brokers)?;
        let port = site.first_port(0) + 3;
        let config = dir.join("namesrv.conf");
        fs_err::write(
            &config,
            format!("bindAddress=127.0.0.1\nlistenPort={port}\n"),
        )?;
        let mut command = Command::new(server);
        command.args(["namesrv", "-c"]).arg(config);
        let mut brokers = Brokers {
            mode,
            server,
            dir,
            name_server: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            ports: (0..mode.brokers).map(|at| site.first_port(at)).collect(),
            processes: (0..mode.brokers).map(|_| None).collect(),
            _name_server_process: ServerProcess::spawn(&mut command, &dir.join("namesrv.log"))?,
        };
        for at in 0..mode.brokers {
            brokers.write_config(at, at == 0)?;
            brokers.spawn(at)?;
            // A new slave gets its node id from the master, so start the brokers one at a time.
            if mode.failover == Failover::Manual {
                brokers.connect(at).await?;
            }
        }
        brokers.wait_in_sync().await?;
        Ok(brokers)
    }

    fn config_file(&self, at: usize) -> PathBuf {
        self.dir.join(format!("broker{at}.conf"))
    }

    fn write_config(&self, at: usize, is_master: bool) -> Result<(), ClusterError> {
        let common = format!(
            "brokerName={BROKER}\nbindAddress=127.0.0.1\nlistenPort={}\nstorePathRootDir={}\n\
             vipChannelEnabled=false\ncleanFileForciblyEnable=false\n\
             diskSpaceWarningLevelRatio=100\nhaMaxGapNotInSync={MAX_GAP_BYTES}\n{}",
            self.ports[at],
            self.dir.join(format!("store{at}")).display(),
            self.mode.config
        );
        let role = match self.mode.failover {
            Failover::Automatic => {
                let peers = self.ports.iter().enumerate();
                let peers = peers.map(|(at, port)| format!("n{at}-127.0.0.1:{}", port + 2));
                let peers = peers.collect::<Vec<_>>().join(";");
                format!(
                    "enableDLegerCommitLog=true\ndLegerGroup={BROKER}\ndLegerPeers={peers}\n\
                     dLegerSelfId=n{at}\n"
                )
            }
            Failover::Manual if is_master => "brokerId=0\n".to_string(),
            Failover::Manual => format!("brokerId={}\nbrokerRole=SLAVE\n", at + 1),
        };
        Ok(fs_err::write(self.config_file(at), common + &role)?)
    }

    fn spawn(&mut self, at: usize) -> Result<(), ClusterError> {
        let mut command = Command::new(self.server);
        command.args([
            "serve",
            "--with-parent",
            "-n",
            &self.name_server.to_string(),
        ]);
        command.arg("-c").arg(self.config_file(at));
        let log = self.dir.join(format!("broker{at}.log"));
        self.processes[at] = Some(ServerProcess::spawn(&mut command, &log)?);
        Ok(())
    }

    /// Sends a signal to a broker, unless the broker is down.
    fn signal(&self, at: usize, signal: Signal) -> Result<(), ClusterError> {
        let process = self.processes[at].as_ref();
        Ok(process.map_or(Ok(()), |process| process.signal(signal))?)
    }

    /// Connects to a broker as soon as it listens.
    pub async fn connect(&self, at: usize) -> Result<Connection, ClusterError> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports[at]));
        wait_until(&format!("broker {at} accepts connections"), async || {
            Connection::open(address, REQUEST_TIMEOUT).await.ok()
        })
        .await
    }

    /// Waits until the name server knows a leader, and returns the leader's index.
    pub async fn leader(&self) -> Result<usize, ClusterError> {
        wait_until("the name server knows a leader", async || {
            let leader = leader_address(self.name_server).await?;
            self.ports.iter().position(|port| *port == leader.port())
        })
        .await
    }

    async fn wait_in_sync(&self) -> Result<(), ClusterError> {
        wait_until("all replicas are in sync", async || {
            let leader = leader_address(self.name_server).await?;
            let leader = Connection::open(leader, REQUEST_TIMEOUT).await.ok()?;
            let info = leader.runtime_info().await.ok()?;
            (info.get("inSyncReplicas")?.parse() == Ok(self.ports.len())).then_some(())
        })
        .await
    }

    fn followers(&self, leader: usize) -> Vec<usize> {
        (0..self.ports.len()).filter(|at| *at != leader).collect()
    }

    /// Injects a fault. If the fault kills a master, this also promotes a slave.
    pub async fn inject(&mut self, fault: Fault, leader: usize) -> Result<(), ClusterError> {
        let followers = self.followers(leader);
        let first = followers[0];
        match fault {
            Fault::KillOne => self.processes[first] = None,
            Fault::KillTwo => followers.iter().for_each(|at| self.processes[*at] = None),
            Fault::PauseOne => self.signal(first, Signal::STOP)?,
            Fault::FallBehind => {
                self.signal(first, Signal::STOP)?;
                let leader = self.connect(leader).await?;
                for number in 0..LAG_MIB {
                    let key = format!("large {number}");
                    let message = Message::new(TOPIC, 0, &key, vec![7; 1 << 20]);
                    let message = message.with_property("WAIT", "false");
                    // Some modes reject these sends once the replica is out of sync.
                    let _outcome = leader.send(&message, &SendOptions::default()).await;
                }
                self.signal(first, Signal::CONT)?;
            }
            Fault::KillLeader => {
                self.processes[leader] = None;
                if self.mode.failover == Failover::Manual {
                    self.write_config(first, true)?;
                    self.processes[first] = None;
                    self.spawn(first)?;
                }
            }
        }
        Ok(())
    }

    /// Resumes or restarts all brokers, and waits until they are in sync. `leader` is the leader
    /// before the fault; a killed master returns as a slave.
    pub async fn recover(&mut self, fault: Fault, leader: usize) -> Result<(), ClusterError> {
        self.signal(self.followers(leader)[0], Signal::CONT)?;
        if fault == Fault::KillLeader && self.mode.failover == Failover::Manual {
            self.write_config(leader, false)?;
        }
        for at in 0..self.ports.len() {
            if self.processes[at].is_none() {
                self.spawn(at)?;
            }
        }
        self.wait_in_sync().await
    }
}

/// Returns the address that the name server has for brokerId 0.
pub(super) async fn leader_address(name_server: SocketAddr) -> Option<SocketAddr> {
    let name_server = Connection::open(name_server, REQUEST_TIMEOUT).await.ok()?;
    let cluster = name_server.cluster().await.ok()?;
    let broker = cluster.broker_addr_table.get(BROKER)?;
    broker.broker_addrs.get(&0)?.parse().ok()
}

/// Repeats `attempt` until it returns a value, for at most [`RECOVERY_TIMEOUT`].
async fn wait_until<T>(
    condition: &str,
    attempt: impl AsyncFn() -> Option<T>,
) -> Result<T, ClusterError> {
    let started = Instant::now();
    while started.elapsed() <= RECOVERY_TIMEOUT {
        if let Some(value) = attempt().await {
            return Ok(value);
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(ClusterError::Io {
        what: format!("waiting {RECOVERY_TIMEOUT:?} until {condition}"),
        source: std::io::ErrorKind::TimedOut.into(),
    })
}
