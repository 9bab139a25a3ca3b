//! Starts, monitors and stops the node processes of a local cluster.

use std::net::{Ipv4Addr, TcpListener};
use std::process::Command;
use std::time::{Duration, Instant};

use quorumlog_chaos::cluster::ServerProcess;
use rustix::process::Signal;

use super::plan::{Node, config_text};
use crate::cli::CliError;

/// The time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(6);

/// The running nodes. Dropping this value stops them. If this process is killed instead, the nodes
/// detect the end of their standard input and stop.
pub(super) struct Nodes {
    pub nodes: Vec<Node>,
    /// The process of each node, or `None` after the process has exited.
    children: Vec<Option<ServerProcess>>,
}

/// Checks that all ports of the nodes are free. The error names the first port that is in use.
pub(super) fn check_ports(nodes: &[Node]) -> Result<(), CliError> {
    for node in nodes {
        for (key, port) in node.ports() {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| {
                CliError::new(format!(
                    "port {port} ({key} of {}) cannot be used: {error}. Choose other ports with \
                     --base-port",
                    node.name
                ))
            })?;
        }
    }
    Ok(())
}

impl Nodes {
    /// Writes the configuration of each node and starts it.
    pub fn start(nodes: Vec<Node>) -> Result<Nodes, CliError> {
        let mut started = Nodes {
            nodes,
            children: Vec::new(),
        };
        for node in &started.nodes {
            let child = start_node(node, &started.nodes)?;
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

    /// Returns one line for each node that has exited since the last call, with its last log line.
    pub fn newly_exited(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        for (node, slot) in self.nodes.iter().zip(&mut self.children) {
            let Some(child) = slot else { continue };
            if let Ok(Some(exit)) = child.try_wait() {
                *slot = None;
                let log = std::fs::read_to_string(node.log_file()).unwrap_or_default();
                let last = log.lines().rev().find(|l| !l.trim().is_empty());
                lines.push(format!(
                    "node {} of {} exited ({exit}): {}",
                    node.name,
                    node.group,
                    last.unwrap_or("its log is empty")
                ));
            }
        }
        lines
    }

    /// Sends SIGTERM to all nodes, waits for them, and kills the nodes that do not exit in time.
    pub fn stop(&mut self) {
        for child in self.children.iter().flatten() {
            // The signal is ignored if the node has already exited.
            let _ = child.signal(Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for child in self.children.iter_mut().flatten() {
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(20));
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

fn start_node(node: &Node, nodes: &[Node]) -> Result<ServerProcess, CliError> {
    let fail = |what: &str, error: std::io::Error| {
        CliError::new(format!(
            "cannot {what} {}: {error}. Choose another directory with --dir",
            node.dir.display()
        ))
    };
    std::fs::create_dir_all(&node.dir).map_err(|e| fail("create", e))?;
    std::fs::write(node.config_file(), config_text(node, nodes))
        .map_err(|e| fail("write to", e))?;
    let program = std::env::current_exe()
        .map_err(|e| CliError::new(format!("cannot find the quorumlog executable: {e}")))?;
    let mut command = Command::new(program);
    command
        .args(["serve", "--with-parent", "-c"])
        .arg(node.config_file());
    ServerProcess::spawn(&mut command, &node.log_file())
        .map_err(|e| CliError::new(format!("cannot start node {}: {e}", node.name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::cluster::plan::plan;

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
