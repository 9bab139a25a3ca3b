//! `cluster kill` and `cluster restart`. They run in the process that owns the nodes.

use std::time::{Duration, Instant};

use quorumlog_client::ClientError;
use quorumlog_client::status::{self, State};
use quorumlog_drills::cluster::View;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::nodes::Nodes;
use super::page::PageProxy;
use crate::{CliError, client};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time limit for an election, and for a restarted node to catch up.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for all nodes to reconnect to a restarted node.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const CHANGE_RECORDED_WITHIN: Duration = Duration::from_millis(250);

#[derive(clap::Subcommand, Debug, Serialize, Deserialize)]
pub(super) enum Action {
    /// Kill nodes of the running local cluster with SIGKILL
    Kill {
        /// Nodes such as n0 or RaftNode01-n0, or `leader` for the leader of the first group
        #[arg(required = true)]
        node: Vec<String>,
    },
    /// Restart a node of the running local cluster, and wait until it has caught up
    Restart {
        /// A node such as n0 or RaftNode01-n0, or `leader` [default: all nodes that are down]
        node: Option<String>,
    },
}

impl Action {
    /// Performs the action, and returns its output.
    pub async fn perform(self, nodes: &mut Nodes, page: &PageProxy) -> Result<String, CliError> {
        match self {
            Action::Kill { node: names } => {
                let mut chosen = Vec::new();
                for name in &names {
                    chosen.push(find(nodes, name).await?);
                }
                let mut lines = Vec::new();
                for &at in &chosen {
                    lines.push(kill(nodes, at).await?);
                }
                lines.extend(acknowledgement(nodes, chosen[0]).await);
                Ok(lines.join("\n"))
            }
            Action::Restart { node: Some(node) } => {
                let at = find(nodes, &node).await?;
                restart(nodes, &[at], page).await
            }
            Action::Restart { node: None } => {
                let all = 0..nodes.nodes.len();
                let down: Vec<usize> = all.filter(|at| !nodes.is_running(*at)).collect();
                if down.is_empty() {
                    return Ok("all nodes are running. To restart a running node, name it".into());
                }
                restart(nodes, &down, page).await
            }
        }
    }
}

async fn find(nodes: &Nodes, name: &str) -> Result<usize, CliError> {
    let found = match name {
        "leader" | "master" => wait_for_leader(nodes, 0).await,
        _ => nodes
            .nodes
            .iter()
            .position(|node| node.label == name || format!("{}-{}", node.group, node.name) == name),
    };
    found.ok_or_else(|| {
        let labels: Vec<&str> = nodes.nodes.iter().map(|node| &*node.label).collect();
        let labels = labels.join(", ");
        CliError::new(format!("the cluster has no {name}. Choose one of {labels}"))
    })
}

async fn kill(nodes: &mut Nodes, at: usize) -> Result<String, CliError> {
    let was_leader = view(nodes, at).await.is_some_and(|view| view.leads);
    let label = nodes.nodes[at].label.clone();
    let killed = Instant::now();
    let Some(pid) = nodes.kill(at) else {
        return Ok(format!("{label} is already down"));
    };
    let mut output = format!("killed {label} (pid {pid}) with SIGKILL");
    if let Some(lack) = nodes.lack(at) {
        output += &format!("; its group has no {lack}");
    } else if was_leader && let Some(leader) = wait_for_leader(nodes, at).await {
        let (leader, seconds) = (&nodes.nodes[leader].label, killed.elapsed().as_secs_f64());
        output += &format!("; {leader} is the leader after {seconds:.1} s");
    }
    Ok(output)
}

async fn restart(
    nodes: &mut Nodes,
    chosen: &[usize],
    page: &PageProxy,
) -> Result<String, CliError> {
    // All nodes start before the first wait, because a node cannot catch up without a majority.
    let mut pids = Vec::new();
    for &at in chosen {
        page.demote(nodes.nodes[at].http_port);
        pids.push(nodes.restart(at).await?);
    }
    let mut lines = Vec::new();
    for (&at, pid) in chosen.iter().zip(pids) {
        let state = timeout(TIMEOUT, wait_for_start(nodes, at)).await;
        let (label, log) = (&nodes.nodes[at].label, nodes.nodes[at].log_file());
        let state = state.map_err(|_| {
            CliError::new(format!(
                "{label} is running, but has not caught up after {TIMEOUT:?}. Check its log: {}",
                log.display()
            ))
        })??;
        lines.push(format!("restarted {label} (pid {pid}); {state}"));
    }
    // A group can stay degraded for another reason, such as a maintenance.
    let _ = timeout(RECONNECT_TIMEOUT, wait_for_health(nodes, chosen)).await;
    lines.extend(acknowledgement(nodes, chosen[0]).await);
    Ok(lines.join("\n"))
}

/// Describes how the master of node `at` acknowledges writes, once it has noticed which slaves run.
/// Returns `None` if the group has no master, or if the master has not noticed it in time.
pub(super) async fn acknowledgement(nodes: &Nodes, at: usize) -> Option<String> {
    let members = nodes.group_of(at);
    let master = &nodes.nodes[members[0]];
    master.broker_id.filter(|_| nodes.lack(at).is_none())?;
    let running = members
        .iter()
        .filter(|member| nodes.is_running(**member))
        .count();
    let connector = client::connector(RECONNECT_TIMEOUT);
    let noticed = async {
        loop {
            // The master records a change shortly after it has happened.
            sleep(CHANGE_RECORDED_WITHIN).await;
            let report = connector
                .ask(&master.address(), &status::node_report())
                .await
                .ok()?;
            if report.leading.in_sync == Some(running) {
                let (_, writes) = report.in_sync_changes.last()?.rsplit_once("writes: ")?;
                return Some(format!(
                    "{running} of {} replicas in sync; writes: {writes}",
                    members.len()
                ));
            }
        }
    };
    timeout(RECONNECT_TIMEOUT, noticed).await.ok()?
}

/// Waits until the groups of the `chosen` nodes are healthy, except those with a stopped node.
async fn wait_for_health(nodes: &Nodes, chosen: &[usize]) {
    for &at in chosen {
        let is_complete = nodes
            .group_of(at)
            .into_iter()
            .all(|member| nodes.is_running(member));
        while is_complete && !matches!(health(nodes, at).await, Ok(State::Healthy)) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn health(nodes: &Nodes, at: usize) -> Result<State, ClientError> {
    let connector = client::connector(RECONNECT_TIMEOUT);
    let node = connector.connect(&nodes.nodes[at].address()).await?;
    let group = node.ask(&status::group_report()).await?;
    Ok(group.health.state)
}

/// Waits until node `at` has caught up or cannot have a leader, and describes that state.
async fn wait_for_start(nodes: &mut Nodes, at: usize) -> Result<String, CliError> {
    loop {
        if let Some(error) = CliError::join(nodes.newly_exited().into_iter().map(CliError::new)) {
            return Err(error);
        }
        match (view(nodes, at).await, nodes.lack(at)) {
            (Some(_), Some(lack)) => return Ok(format!("its group has no {lack}")),
            (Some(view), None) if view.ready => return Ok("it has caught up".to_string()),
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the leader in the group of node `at`, or `None` if the group cannot elect a leader.
async fn wait_for_leader(nodes: &Nodes, at: usize) -> Option<usize> {
    let started = Instant::now();
    while nodes.lack(at).is_none() && started.elapsed() < TIMEOUT {
        for member in nodes.group_of(at) {
            if view(nodes, member).await.is_some_and(|view| view.leads) {
                return Some(member);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

async fn view(nodes: &Nodes, at: usize) -> Option<View> {
    let address = nodes.nodes[at].server().address;
    View::of(address, Duration::from_secs(1)).await.ok()
}
