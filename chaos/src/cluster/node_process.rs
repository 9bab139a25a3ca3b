//! One node of a cluster: its configuration file, log file and process.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use rustix::process::Signal;

use super::host::process::ServerProcess;
use super::host::usage::Usage;
use super::network::site::Site;
use super::{BROKER, ClusterError, Launch, Setup};
use crate::workload::Node;

/// A node of a cluster, which may or may not be running.
pub struct NodeProcess {
    /// Node name: `n0`, `n1` and so on.
    pub name: String,
    /// Broker address.
    pub address: SocketAddr,
    /// Name server address.
    pub name_server: SocketAddr,
    /// Address of the Raft peer port.
    pub peer: SocketAddr,
    /// Data directory.
    pub store: PathBuf,
    /// Configuration keys and values, written to the configuration file at each start.
    pub lines: BTreeMap<String, String>,
    conf: PathBuf,
    /// File that collects the output of all the node's processes.
    pub log: PathBuf,
    /// Length in bytes of the log file when the latest process started.
    pub(super) log_start: usize,
    /// Launch settings for the next start of the node.
    pub launch: Launch,
    pub(super) process: Option<ServerProcess>,
    /// Process id, shared with the observer. It is 0 while the node is not running.
    pub(super) pid: Arc<AtomicU32>,
    /// Whether the process is paused by SIGSTOP.
    pub is_paused: bool,
}

impl NodeProcess {
    /// Creates the data directory and the configuration of node `at`, without starting it.
    pub(super) fn prepare(
        site: &Site,
        at: usize,
        setup: &Setup,
    ) -> Result<NodeProcess, ClusterError> {
        let name = format!("n{at}");
        let store = match setup.stores.get(at) {
            Some(store) => store.clone(),
            None => setup.dir.join(&name),
        };
        fs_err::create_dir_all(&store)?;
        let (ip, port) = (site.address(at), site.first_port(at));
        Ok(NodeProcess {
            address: SocketAddr::new(ip, port),
            name_server: SocketAddr::new(ip, port + 3),
            peer: SocketAddr::new(ip, port + 4),
            log: setup.dir.join(format!("{name}.log")),
            launch: setup.launch.get(at).cloned().unwrap_or_default(),
            log_start: 0,
            process: None,
            pid: Arc::default(),
            is_paused: false,
            conf: setup.dir.join(format!("{name}.conf")),
            lines: configuration(site, at, &store, setup),
            store,
            name,
        })
    }

    /// Writes the node's configuration file, and returns its path.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn write_configuration(&self) -> Result<&Path, ClusterError> {
        let lines = self
            .lines
            .iter()
            .map(|(key, value)| format!("{key}={value}\n"));
        let text: String = lines.collect();
        fs_err::write(&self.conf, text)?;
        Ok(&self.conf)
    }

    /// Starts the process. Its standard input is a pipe from this process, so it exits when this
    /// process exits for any reason.
    pub(super) fn start(&self, server: &Path) -> Result<ServerProcess, ClusterError> {
        self.write_configuration()?;
        let mut words = self.launch.wrapper.iter().map(PathBuf::from);
        let mut command = match words.next() {
            None => Command::new(server),
            Some(first) => {
                let mut command = Command::new(first);
                command.args(words).arg(server);
                command
            }
        };
        let environment = self.launch.environment.iter();
        command
            .args(["serve", "--with-parent", "-c"])
            .arg(&self.conf)
            .envs(environment.map(|(name, value)| (name, value)));
        ServerProcess::spawn(&mut command, &self.log)
            .map_err(ClusterError::io(format!("starting {}", self.name)))
    }

    /// Returns the node's name and address for a workload.
    pub fn node(&self) -> Node {
        Node {
            name: self.name.clone(),
            address: self.address,
        }
    }

    /// Returns whether the node was started and its exit has not been observed.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the process id.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running.
    pub fn pid(&self) -> Result<u32, ClusterError> {
        Ok(self.running()?.id())
    }

    /// Returns the resource usage of the process.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running.
    pub fn usage(&self) -> Result<Usage, ClusterError> {
        Usage::of(self.pid()?)
    }

    pub(super) fn running(&self) -> Result<&ServerProcess, ClusterError> {
        self.process
            .as_ref()
            .ok_or_else(|| ClusterError::NotRunning {
                node: self.name.clone(),
            })
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<(), ClusterError> {
        self.running()?
            .signal(signal)
            .map_err(ClusterError::io(format!("signal to {}", self.name)))
    }

    /// Returns the exit status if the process has exited.
    pub(super) fn ended(&mut self) -> Result<Option<ExitStatus>, ClusterError> {
        let Some(process) = &mut self.process else {
            return Ok(None);
        };
        process
            .try_wait()
            .map_err(ClusterError::io(format!("waiting for {}", self.name)))
    }

    /// Returns the output of the node's latest process.
    ///
    /// # Errors
    ///
    /// Fails if the log file cannot be read.
    pub fn log_text(&self) -> Result<String, ClusterError> {
        match fs_err::read(&self.log) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes[self.log_start..]).into_owned()),
            // The node was never started.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the last 40 lines of the log, for error messages.
    pub(super) fn log_tail(&self) -> String {
        let text = self.log_text().unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

fn configuration(site: &Site, at: usize, store: &Path, setup: &Setup) -> BTreeMap<String, String> {
    let peers: Vec<String> = (0..site.nodes())
        .map(|at| format!("n{at}-{}:{}", site.address(at), site.first_port(at) + 4))
        .collect();
    let port = site.first_port(at);
    let bind_address = site.network().map_or("127.0.0.1", |_| "0.0.0.0");
    let usual = [
        ("brokerClusterName", "DefaultCluster".to_owned()),
        ("brokerName", BROKER.to_owned()),
        ("brokerIP1", site.address(at).to_string()),
        ("bindAddress", bind_address.to_owned()),
        ("listenPort", port.to_string()),
        ("namesrvListenPort", (port + 3).to_string()),
        ("storePathRootDir", store.display().to_string()),
        ("enableDLegerCommitLog", "true".to_owned()),
        ("dLegerGroup", BROKER.to_owned()),
        ("dLegerPeers", peers.join(";")),
        ("dLegerSelfId", format!("n{at}")),
        (
            "adminWhitelist",
            super::network::netns::Network::CLIENTS.to_string(),
        ),
        ("slaveReadEnable", "true".to_owned()),
        // With deduplication, the checker can require that each key is stored only once.
        ("brokerDeduplication", "true".to_owned()),
        // Make the node independent of how full the host's disk is.
        ("cleanFileForciblyEnable", "false".to_owned()),
        ("diskSpaceWarningLevelRatio", "100".to_owned()),
    ];
    let usual = usual.map(|(key, value)| (key.to_owned(), value));
    usual.into_iter().chain(setup.overrides.clone()).collect()
}
