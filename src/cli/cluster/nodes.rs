//! Starts, monitors and stops the node processes of a local cluster.

use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quorumlog_drills::cluster::ServerProcess;
use rustix::process::Signal;

use super::plan::Node;
use crate::CliError;

/// The time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(6);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The running nodes. Dropping this value stops them. If this process is killed instead, the nodes
/// detect the end of their standard input and stop.
pub(super) struct Nodes {
    pub nodes: Vec<Node>,
    /// The process of each node, or `None` after the process has exited.
    children: Vec<Option<ServerProcess>>,
    /// The standalone name server of master/slave mode. Dropping it kills the process.
    _name_server: Option<ServerProcess>,
}

/// Checks that all ports of the nodes are free. The error names the first port that is in use.
pub(super) fn check_ports(nodes: &[Node]) -> Result<(), CliError> {
    for node in nodes {
        for (key, port) in node.ports() {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port))
                .map_err(|error| port_error(port, &format!("{key} of {}", node.label), &error))?;
        }
    }
    Ok(())
}

pub(super) fn port_error(port: u16, purpose: &str, error: &std::io::Error) -> CliError {
    CliError::new(format!(
        "port {port} ({purpose}) cannot be used: {error}. Choose other ports with --base-port"
    ))
}

impl Nodes {
    /// Writes the configuration file of each node, and starts the node.
    pub fn start(nodes: Vec<Node>, files: &[String]) -> Result<Nodes, CliError> {
        let first = &nodes[0];
        let mut started = Nodes {
            _name_server: first
                .broker_id
                .map(|_| start_name_server(first))
                .transpose()?,
            nodes,
            children: Vec::new(),
        };
        for (node, text) in started.nodes.iter().zip(files) {
            write_config(&node.config_file(), text)?;
            let child = spawn("serve", &node.config_file())?;
            started.children.push(Some(child));
        }
        Ok(started)
    }

    pub fn pids(&self) -> Vec<u32> {
        self.children
            .iter()
            .flatten()
            .map(ServerProcess::id)
            .collect()
    }

    /// Returns whether node `at` was running at the last call of [`Nodes::newly_exited`].
    pub fn is_running(&self, at: usize) -> bool {
        self.children[at].is_some()
    }

    /// Returns the positions of the nodes in the broker group of node `at`.
    pub fn group_of(&self, at: usize) -> Vec<usize> {
        let is_member = |other: &usize| self.nodes[*other].group == self.nodes[at].group;
        (0..self.nodes.len()).filter(is_member).collect()
    }

    /// Returns what the broker group of node `at` lacks for a leader: `majority` or `master`.
    pub fn lack(&self, at: usize) -> Option<&'static str> {
        let members = self.group_of(at);
        if self.nodes[at].broker_id.is_some() {
            return (!self.is_running(members[0])).then_some("master");
        }
        let running = members.iter().filter(|member| self.is_running(**member));
        (running.count() * 2 <= members.len()).then_some("majority")
    }

    /// Kills node `at` with SIGKILL. Returns its process id, or `None` if it was not running.
    pub fn kill(&mut self, at: usize) -> Option<u32> {
        self.children[at].take().map(|child| child.id())
    }

    /// Stops node `at` if it is running, and starts it with its existing configuration file.
    /// Returns the new process id.
    pub async fn restart(&mut self, at: usize) -> Result<u32, CliError> {
        if let Some(mut child) = self.children[at].take() {
            // The signal is ignored if the node has already exited.
            let _ = child.signal(Signal::TERM);
            let deadline = Instant::now() + STOP_TIMEOUT;
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
                tokio::time::sleep(EXIT_POLL_INTERVAL).await;
            }
        }
        Ok(self.children[at]
            .insert(spawn("serve", &self.nodes[at].config_file())?)
            .id())
    }

    /// Returns one line for each node that has exited since the last call. The line ends with the
    /// node's last log line, unless the node was killed.
    pub fn newly_exited(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        for (node, slot) in self.nodes.iter().zip(&mut self.children) {
            let Some(Ok(Some(exit))) = slot.as_mut().map(ServerProcess::try_wait) else {
                continue;
            };
            *slot = None;
            lines.push(if exit.signal() == Some(Signal::KILL.as_raw()) {
                format!("{} was killed", node.label)
            } else {
                let log = std::fs::read_to_string(node.log_file()).unwrap_or_default();
                let last = log.lines().rev().find(|line| !line.trim().is_empty());
                let last = last.unwrap_or("its log is empty");
                format!("{} exited ({exit}): {last}", node.label)
            });
        }
        lines
    }

    /// Sends SIGTERM to all nodes, waits for them, and kills the nodes that do not exit in time.
    fn stop(&mut self) {
        for child in self.children.iter().flatten() {
            // The signal is ignored if the node has already exited.
            let _ = child.signal(Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for child in self.children.iter_mut().flatten() {
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
                std::thread::sleep(EXIT_POLL_INTERVAL);
            }
        }
        self.children.clear();
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.stop();
    }
}

fn write_config(file: &Path, text: &str) -> Result<(), CliError> {
    let dir = file.parent().expect("a node's files are in its directory");
    let written = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(file, text));
    written.map_err(|error| {
        CliError::new(format!(
            "cannot write to {}: {error}. Choose another directory with --dir",
            dir.display()
        ))
    })
}

fn start_name_server(beside: &Node) -> Result<ServerProcess, CliError> {
    let file = beside.dir.join("namesrv.conf");
    let port = beside.namesrv_port;
    write_config(
        &file,
        &format!("bindAddress=127.0.0.1\nlistenPort={port}\n"),
    )?;
    spawn("namesrv", &file)
}

/// Starts a server with a configuration file. Its log is beside that file.
fn spawn(server: &str, file: &Path) -> Result<ServerProcess, CliError> {
    let program = std::env::current_exe()
        .map_err(|e| CliError::new(format!("cannot find the quorumlog executable: {e}")))?;
    let mut command = Command::new(program);
    command.args([server, "--with-parent", "-c"]).arg(file);
    ServerProcess::spawn(&mut command, &file.with_extension("log"))
        .map_err(|e| CliError::new(format!("cannot start {}: {e}", file.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::plan::plan;

    #[test]
    fn the_error_for_a_port_in_use_names_the_port_and_the_flag() {
        let taken = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let dir = tempfile::tempdir().unwrap();
        let mut nodes = plan(1, 1, 5000, dir.path()).unwrap();
        nodes[0].client_port = port;
        let error = check_ports(&nodes).unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("port {port} (listenPort of n0)")),
            "{error}"
        );
        assert!(
            error.ends_with("Choose other ports with --base-port"),
            "{error}"
        );
    }
}
