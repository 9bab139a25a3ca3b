//! One broker of a cluster or a deployment: its configuration file, log file and process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::Signal;

use super::ClusterError;
use super::host::process::ServerProcess;
use super::host::usage::Usage;
use crate::retry::retry;
use crate::workload::Node;

/// Settings for starting a node's process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Launch {
    /// A command prefix, such as `strace -D ...`. The started process must become the server
    /// itself, because signals are sent to it.
    pub wrapper: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
}

/// A broker, which may or may not be running.
pub struct Broker {
    /// Node name: `n0`, `n1` and so on.
    pub name: String,
    /// Broker address.
    pub address: SocketAddr,
    /// Address of the built-in name server, if the configuration enables it.
    pub name_server: SocketAddr,
    /// Address of the Raft peer port.
    pub peer: SocketAddr,
    /// Data directory.
    pub store: PathBuf,
    /// Configuration file.
    pub file: PathBuf,
    /// File that collects the output of all the node's processes.
    pub log_file: PathBuf,
    /// Length in bytes of the log file when the latest process started.
    log_start: usize,
    /// Launch settings for the next start of the node.
    pub launch: Launch,
    pub(super) process: Option<ServerProcess>,
    /// Process id, shared with the observer. It is 0 while the node is not running.
    pub(super) pid: Arc<AtomicU32>,
    /// Whether the process is paused by SIGSTOP.
    pub is_paused: bool,
    /// Whether the node is the witness of a cluster, and therefore serves no client.
    pub(super) is_witness: bool,
}

impl Broker {
    /// Describes a broker whose files in `dir` are named after `name`. Creates no file.
    pub fn new(dir: &Path, name: &str, address: SocketAddr) -> Broker {
        let mut broker = Broker {
            name: name.to_owned(),
            address,
            name_server: address,
            peer: address,
            store: dir.join(name),
            file: dir.join(format!("{name}.conf")),
            log_file: dir.join(format!("{name}.log")),
            log_start: 0,
            launch: Launch::default(),
            process: None,
            pid: Arc::default(),
            is_paused: false,
            is_witness: false,
        };
        broker.set_address(address);
        broker
    }

    /// Derives all addresses from the broker address. Does not change the configuration file.
    pub fn set_address(&mut self, address: SocketAddr) {
        self.address = address;
        self.name_server = SocketAddr::new(address.ip(), address.port() + 3);
        self.peer = SocketAddr::new(address.ip(), address.port() + 4);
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

    /// Returns whether the configuration file makes the broker a remote replica.
    pub fn is_remote(&self) -> bool {
        fs_err::read_to_string(&self.file).is_ok_and(|text| text.contains("asyncLearner=true"))
    }

    /// Starts the program `server` with the broker's configuration file.
    pub(super) fn start(&mut self, server: &Path) -> Result<(), ClusterError> {
        let file = self.file.display().to_string();
        self.start_with(server, &["serve", "-c", &file])
    }

    /// Starts a `serve` command. Its standard input is a pipe from this process, so it exits when
    /// this process exits for any reason.
    pub(super) fn start_with(
        &mut self,
        server: &Path,
        arguments: &[&str],
    ) -> Result<(), ClusterError> {
        if self.is_started() {
            let node = self.name.clone();
            return Err(ClusterError::Running { node });
        }
        let mut words = self.launch.wrapper.iter().map(PathBuf::from);
        let mut command = match words.next() {
            None => Command::new(server),
            Some(first) => {
                let mut command = Command::new(first);
                command.args(words).arg(server);
                command
            }
        };
        command.args(arguments).arg("--with-parent");
        command.envs(self.launch.environment.iter().cloned());
        self.log_start = fs_err::metadata(&self.log_file).map_or(0, |log| log.len() as usize);
        let process = ServerProcess::spawn(&mut command, &self.log_file)
            .map_err(ClusterError::io(format!("starting {}", self.name)))?;
        self.pid.store(process.id(), Ordering::Relaxed);
        self.process = Some(process);
        Ok(())
    }

    /// Kills the process unless it has exited, and marks the broker as down.
    pub(super) fn kill(&mut self) {
        self.pid.store(0, Ordering::Relaxed);
        self.process = None;
        self.is_paused = false;
    }

    /// Returns the node's name and address for a workload.
    pub fn node(&self) -> Node {
        Node {
            name: self.name.clone(),
            address: self.address,
        }
    }

    /// Returns whether the node was started and its exit has not been observed.
    pub fn is_started(&self) -> bool {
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

    /// Pauses the process with SIGSTOP, and blocks until all its threads have stopped.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running or does not stop within 2 s.
    pub fn pause(&self) -> Result<(), ClusterError> {
        let paused = self.running()?.pause();
        paused.map_err(ClusterError::io(format!("pausing {}", self.name)))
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

    /// Like [`Broker::signal`], but fails if the broker is down.
    pub(super) fn signal_running(&self, signal: Signal) -> Result<(), ClusterError> {
        self.running()?
            .signal(signal)
            .map_err(ClusterError::io(format!("signal to {}", self.name)))
    }

    /// Returns the exit status if the process has exited, and then marks the broker as down.
    pub(super) fn try_wait(&mut self) -> Result<Option<ExitStatus>, ClusterError> {
        let exit = self
            .process
            .as_mut()
            .map_or(Ok(None), ServerProcess::try_wait);
        let exit = exit.map_err(ClusterError::io(format!("waiting for {}", self.name)))?;
        if exit.is_some() {
            self.kill();
        }
        Ok(exit)
    }

    /// Waits for the exit of the running process, and returns its status.
    pub(super) async fn wait_exit(&mut self, within: Duration) -> Result<ExitStatus, ClusterError> {
        self.running()?;
        let node = self.name.clone();
        let exited = async || self.try_wait().transpose().ok_or(());
        let exit = retry(within, Duration::from_millis(2), exited).await;
        exit.unwrap_or(Err(ClusterError::StillRunning { node, within }))
    }

    /// Returns the output of the broker's latest process. It is empty before the first start.
    pub fn log(&self) -> String {
        let bytes = fs_err::read(&self.log_file).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(self.log_start..).unwrap_or_default()).into_owned()
    }

    /// Returns the last `count` lines of [`Broker::log`], for error messages.
    pub fn log_tail(&self, count: usize) -> String {
        let text = self.log();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }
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
