//! Starts, signals and stops the processes of a cluster, and tracks their exits.

use std::ops::{Deref, DerefMut};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;

use super::ClusterError;
use super::broker::Broker;
use super::network::site::Site;
use super::observe::Observed;
use super::setup::{Setup, prepare};
use crate::history::Recorder;
use crate::workload::Node;

const ENDING_WITHIN: Duration = Duration::from_secs(15);

/// An unexpected exit of a node's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// Node name.
    pub node: String,
    /// Exit status of the process.
    pub status: ExitStatus,
}

/// A replica group of server processes. Dropping it kills the processes and keeps their files.
pub struct Cluster {
    site: Arc<Site>,
    /// The server binary used for subsequent starts.
    pub server: PathBuf,
    nodes: Vec<Broker>,
    recorder: Option<Arc<Recorder>>,
    /// Unexpected exits of node processes, in the order in which they were noticed.
    pub(super) ended: Vec<Ended>,
}

impl Cluster {
    /// Creates a cluster without nodes.
    pub fn empty(site: &Arc<Site>) -> Cluster {
        Cluster {
            site: Arc::clone(site),
            server: PathBuf::new(),
            nodes: Vec::new(),
            recorder: None,
            ended: Vec::new(),
        }
    }

    /// Creates the data directory and the configuration of each node of the site, without starting
    /// the nodes.
    ///
    /// # Errors
    ///
    /// Fails if the server binary is missing or a directory cannot be created.
    pub fn prepare(site: &Arc<Site>, setup: &Setup) -> Result<Cluster, ClusterError> {
        if !setup.server.is_file() {
            return Err(ClusterError::NoServer {
                path: setup.server.clone(),
            });
        }
        let nodes = (0..site.nodes())
            .map(|at| prepare(site, at, setup))
            .collect::<Result<_, _>>()?;
        Ok(Cluster {
            server: setup.server.clone(),
            nodes,
            recorder: setup.recorder.clone(),
            ..Cluster::empty(site)
        })
    }

    /// Starts all nodes and waits until they agree on a leader.
    ///
    /// # Errors
    ///
    /// Fails if a node cannot start or exits, or no leader is elected in time.
    pub async fn start(site: &Arc<Site>, setup: &Setup) -> Result<Cluster, ClusterError> {
        let mut cluster = Cluster::prepare(site, setup)?;
        cluster.restart_dead().await?;
        Ok(cluster)
    }

    /// Returns the cluster's network.
    pub fn site(&self) -> &Arc<Site> {
        &self.site
    }

    /// Returns the names and addresses of all data nodes, for a workload.
    pub fn nodes(&self) -> Vec<Node> {
        let data_nodes = self.iter().filter(|node| !node.is_witness);
        data_nodes.map(Broker::node).collect()
    }

    /// Returns all nodes with their process ids, for the observer.
    pub fn observed(&self) -> Vec<Observed> {
        let observed = |of: &Broker| Observed {
            node: of.node(),
            pid: Arc::clone(&of.pid),
        };
        self.iter().map(observed).collect()
    }

    /// Returns the indexes of the running, unpaused nodes.
    pub(super) fn awake(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|at| self[*at].is_started() && !self[*at].is_paused)
    }

    /// Returns whether the running, unpaused nodes other than `nodes` form a majority.
    pub fn has_majority_without(&self, nodes: &[usize]) -> bool {
        self.awake().filter(|at| !nodes.contains(at)).count() > self.len() / 2
    }

    /// Starts node `at` without waiting for it to become ready.
    ///
    /// # Errors
    ///
    /// Fails if the node is already running or its process cannot be started.
    pub fn spawn(&mut self, at: usize) -> Result<(), ClusterError> {
        let node = &mut self.nodes[at];
        if let Some(recorder) = self.recorder.as_ref().filter(|_| !node.is_started()) {
            recorder.boot(&node.name);
        }
        self.site.at_node(at, || node.start(&self.server))
    }

    /// Starts every node that is not running, and waits until the nodes agree on a leader.
    ///
    /// # Errors
    ///
    /// Fails if a node cannot start or exits, or no leader is elected in time.
    pub async fn restart_dead(&mut self) -> Result<(), ClusterError> {
        for at in 0..self.len() {
            if !self[at].is_started() {
                self.spawn(at)?;
            }
        }
        self.wait_serving().await
    }

    /// Sends SIGKILL to all of `nodes`, and then waits for them to exit.
    ///
    /// # Errors
    ///
    /// Fails if one of the nodes is not running.
    pub fn kill(&mut self, nodes: &[usize]) -> Result<(), ClusterError> {
        for at in nodes {
            self.nodes[*at].signal_running(Signal::KILL)?;
        }
        for at in nodes {
            let node = &mut self.nodes[*at];
            if let Some(mut process) = node.process.take() {
                let status = process
                    .wait()
                    .map_err(ClusterError::io(format!("waiting for {}", node.name)))?;
                // Any other status means that the process exited before the signal arrived.
                let by_us = status.signal() == Some(Signal::KILL.as_raw());
                self.note_end(*at, status, by_us);
            }
        }
        Ok(())
    }

    /// Kills all processes and removes the nodes from the cluster.
    pub fn end_all(&mut self) {
        self.nodes.clear();
    }

    /// Pauses node `at` with SIGSTOP and blocks until all its threads have stopped. Its connections
    /// stay open.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running or does not stop within 2 s.
    pub fn pause(&mut self, at: usize) -> Result<(), ClusterError> {
        self.nodes[at].is_paused = self[at].is_started();
        self[at].pause()
    }

    /// Resumes node `at` with SIGCONT.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running.
    pub fn resume(&mut self, at: usize) -> Result<(), ClusterError> {
        self.nodes[at].signal_running(Signal::CONT)?;
        self.nodes[at].is_paused = false;
        Ok(())
    }

    /// Stops node `at` with SIGTERM and returns its exit status.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running or does not exit within 15 s.
    pub async fn terminate(&mut self, at: usize) -> Result<ExitStatus, ClusterError> {
        self.nodes[at].signal_running(Signal::TERM)?;
        self.wait_end(at, ENDING_WITHIN).await
    }

    /// Waits for an expected exit of node `at` and returns the exit status.
    ///
    /// # Errors
    ///
    /// Fails if the node is not running or does not exit within `within`.
    pub async fn wait_end(
        &mut self,
        at: usize,
        within: Duration,
    ) -> Result<ExitStatus, ClusterError> {
        let status = self.nodes[at].wait_exit(within).await?;
        self.note_end(at, status, true);
        Ok(status)
    }

    /// Checks for exited processes, and returns all unexpected exits since the cluster was created.
    ///
    /// # Errors
    ///
    /// Fails if the status of a process cannot be read.
    pub fn unexpected_ends(&mut self) -> Result<&[Ended], ClusterError> {
        for at in 0..self.len() {
            if let Some(status) = self.nodes[at].try_wait()? {
                self.note_end(at, status, false);
            }
        }
        Ok(&self.ended)
    }

    fn note_end(&mut self, at: usize, status: ExitStatus, expected: bool) {
        self.nodes[at].kill();
        let node = self[at].name.clone();
        if let Some(recorder) = &self.recorder {
            recorder.exit(&node, &status.to_string(), expected);
        }
        if !expected {
            self.ended.push(Ended { node, status });
        }
    }
}

/// Gives access to all nodes, whether or not they are running.
impl Deref for Cluster {
    type Target = [Broker];

    fn deref(&self) -> &[Broker] {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Broker] {
        &mut self.nodes
    }
}
