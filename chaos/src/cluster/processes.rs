//! The group's processes: start, signals, ends, and what they hold. Who leads is `leading`'s.

use std::ops::{Deref, DerefMut};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::time::sleep;

use super::ClusterError;
use super::network::site::Site;
use super::node_process::NodeProcess;
use super::observe::Observed;
use super::setup::Setup;
use crate::history::Recorder;
use crate::workload::Node;

const ENDING_WITHIN: Duration = Duration::from_secs(15);

/// An end of a process that nobody asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    pub node: String,
    pub status: ExitStatus,
}

/// A group of nodes. Dropping it kills the processes; its files stay.
pub struct Cluster {
    site: Arc<Site>,
    /// The program of the nodes that are started from now on.
    pub server: PathBuf,
    nodes: Vec<NodeProcess>,
    recorder: Option<Arc<Recorder>>,
    /// Ends that nobody asked for, in the order in which they were noticed.
    pub(super) ended: Vec<Ended>,
}

impl Cluster {
    /// One that has no nodes yet.
    pub fn empty(site: &Arc<Site>) -> Cluster {
        Cluster {
            site: Arc::clone(site),
            server: PathBuf::new(),
            nodes: Vec::new(),
            recorder: None,
            ended: Vec::new(),
        }
    }

    /// Writes the configuration of as many nodes as the site has room for. Starts nothing.
    pub fn prepare(site: &Arc<Site>, setup: &Setup) -> Result<Cluster, ClusterError> {
        if !setup.server.is_file() {
            return Err(ClusterError::NoServer {
                path: setup.server.clone(),
            });
        }
        let nodes = (0..site.nodes())
            .map(|at| NodeProcess::prepare(site, at, setup))
            .collect::<Result<_, _>>()?;
        Ok(Cluster {
            server: setup.server.clone(),
            nodes,
            recorder: setup.recorder.clone(),
            ..Cluster::empty(site)
        })
    }

    /// Starts all nodes and waits until the group serves.
    pub async fn start(site: &Arc<Site>, setup: &Setup) -> Result<Cluster, ClusterError> {
        let mut cluster = Cluster::prepare(site, setup)?;
        cluster.restart_dead().await?;
        Ok(cluster)
    }

    pub fn site(&self) -> &Arc<Site> {
        &self.site
    }

    /// All nodes as the workload names them.
    pub fn nodes(&self) -> Vec<Node> {
        self.iter().map(NodeProcess::node).collect()
    }

    /// All nodes for [`super::observe_all`].
    pub fn observed(&self) -> Vec<Observed> {
        let observed = |of: &NodeProcess| Observed {
            node: of.node(),
            pid: Arc::clone(&of.pid),
        };
        self.iter().map(observed).collect()
    }

    /// Running nodes that do not stand still.
    pub(super) fn awake(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|at| self[*at].is_running() && !self[*at].is_paused)
    }

    /// Whether those that run without `nodes` are more than half of all.
    pub fn has_majority_without(&self, nodes: &[usize]) -> bool {
        self.awake().filter(|at| !nodes.contains(at)).count() > self.len() / 2
    }

    /// Starts a node that is not running. Does not wait for it.
    pub fn spawn(&mut self, at: usize) -> Result<(), ClusterError> {
        let node_process = &mut self.nodes[at];
        node_process.log_start =
            fs_err::metadata(&node_process.log).map_or(0, |log| log.len() as usize);
        if node_process.process.is_some() {
            return Err(ClusterError::Running {
                node: node_process.name.clone(),
            });
        }
        if let Some(recorder) = &self.recorder {
            recorder.boot(&node_process.name);
        }
        let process = self.site.at_node(at, || node_process.start(&self.server))?;
        node_process.pid.store(process.id(), Ordering::Relaxed);
        node_process.process = Some(process);
        node_process.is_paused = false;
        Ok(())
    }

    /// Starts every node that is not running, and waits until the group serves.
    pub async fn restart_dead(&mut self) -> Result<(), ClusterError> {
        for at in 0..self.len() {
            if !self[at].is_running() {
                self.spawn(at)?;
            }
        }
        self.wait_serving().await
    }

    /// Kills nodes (SIGKILL to all before the first is waited for). One that has ended already is an error.
    pub fn kill(&mut self, nodes: &[usize]) -> Result<(), ClusterError> {
        for at in nodes {
            self.nodes[*at].signal(Signal::KILL)?;
        }
        for at in nodes {
            let node_process = &mut self.nodes[*at];
            if let Some(mut process) = node_process.process.take() {
                let status = process.wait().map_err(ClusterError::io(format!(
                    "the end of {}",
                    node_process.name
                )))?;
                // Otherwise it ended by itself before the signal came.
                let by_us = status.signal() == Some(Signal::KILL.as_raw());
                self.note_end(*at, status, by_us);
            }
        }
        Ok(())
    }

    /// Kills what runs and forgets all nodes.
    pub fn end_all(&mut self) {
        self.nodes.clear();
    }

    /// SIGSTOP: the node stands still when this returns, its connections stay.
    pub fn pause(&mut self, at: usize) -> Result<(), ClusterError> {
        let node_process = &mut self.nodes[at];
        let paused = node_process.running()?.pause();
        node_process.is_paused = true;
        paused.map_err(ClusterError::io(format!("pausing {}", node_process.name)))
    }

    /// SIGCONT.
    pub fn resume(&mut self, at: usize) -> Result<(), ClusterError> {
        self.nodes[at].signal(Signal::CONT)?;
        self.nodes[at].is_paused = false;
        Ok(())
    }

    /// SIGTERM, and how the node ended.
    pub async fn terminate(&mut self, at: usize) -> Result<ExitStatus, ClusterError> {
        self.nodes[at].signal(Signal::TERM)?;
        self.wait_end(at, ENDING_WITHIN).await
    }

    /// Waits for an end that the caller expects, and returns it.
    pub async fn wait_end(
        &mut self,
        at: usize,
        within: Duration,
    ) -> Result<ExitStatus, ClusterError> {
        let begun = Instant::now();
        let node_process = &mut self.nodes[at];
        node_process.pid()?;
        loop {
            if let Some(status) = node_process.ended()? {
                self.note_end(at, status, true);
                return Ok(status);
            }
            if begun.elapsed() > within {
                return Err(ClusterError::Lasting {
                    node: node_process.name.clone(),
                    within,
                });
            }
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Looks for processes that ended by themselves. Returns all of them since the start.
    pub fn unexpected_ends(&mut self) -> Result<&[Ended], ClusterError> {
        for at in 0..self.len() {
            if let Some(status) = self.nodes[at].ended()? {
                self.note_end(at, status, false);
            }
        }
        Ok(&self.ended)
    }

    fn note_end(&mut self, at: usize, status: ExitStatus, expected: bool) {
        let node_process = &mut self.nodes[at];
        node_process.pid.store(0, Ordering::Relaxed);
        node_process.process = None;
        node_process.is_paused = false;
        let node = node_process.name.clone();
        if let Some(recorder) = &self.recorder {
            recorder.exit(&node, &status.to_string(), expected);
        }
        if !expected {
            self.ended.push(Ended { node, status });
        }
    }
}

/// The nodes, running or not.
impl Deref for Cluster {
    type Target = [NodeProcess];

    fn deref(&self) -> &[NodeProcess] {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [NodeProcess] {
        &mut self.nodes
    }
}
