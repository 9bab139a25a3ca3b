//! The leader's task that observes the possible successors, and transfers the leadership.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumlog_api::{Failure, REPLY_WITHIN};
use quorumlog_client::status::placement::{self, Candidate, Conflict, Obstacle};
use quorumlog_client::status::{Member, NodeReport};
use quorumlog_config::{PREFERRED_LEADER, node_id};
use quorumlog_raft::group::TransferError;
use quorumlog_raft::{NodeId, NodeName, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{Command, PlacementChange};
use tokio::time::{Instant, sleep};

use super::Placing;
use crate::handlers::context::Proposing;
use crate::handlers::context::schedule::Schedule;
use crate::handlers::status::report;

pub(super) const SCHEDULE: Schedule<Placing, Observations> = Schedule {
    work: "place the leadership",
    needs: Some(WriteKind::State),
    interval: Duration::from_secs(1),
    step: |node, seen| Box::pin(step(node, seen)),
};

const CATCH_UP_POLL: Duration = Duration::from_millis(5);
/// The time for which a node must lead to end its back-off.
const SETTLED_AFTER: Duration = Duration::from_secs(60);

/// The results of the previous step.
#[derive(Default)]
pub(super) struct Observations {
    /// The index of the last entry that the leader had applied.
    applied: Option<u64>,
    /// The time since which a process has been able to lead, by its node id and its start time.
    able_since: BTreeMap<(NodeId, i64), Instant>,
}

async fn step(node: &Proposing<Placing>, seen: &mut Observations) -> Result<bool, Failure> {
    settle(node).await?;
    let (group, maintenance) = (&node.routing.group, node.store.nodes_in_maintenance());
    let voters = group.view().borrow().voters.clone();
    let (preferred, conflict) = match preference(node, &voters) {
        Ok(preferred) => (preferred, None),
        Err(conflict) => (Vec::new(), Some(conflict.to_string())),
    };
    let is_leaving = maintenance.contains(&node.id());
    group.avoid_successors(maintenance);
    let better = placement::better_leaders(node.id(), is_leaving, &preferred, &voters);
    let candidates = observe(node, &better, seen).await;
    match placement::choose(&candidates, is_leaving) {
        Ok(successor) => {
            publish(node, &preferred, conflict);
            if let Some(successor) = successor {
                hand_over(node, successor).await?;
            }
        }
        Err(blocked) => publish(node, &preferred, Some(blocked.to_string())),
    }
    Ok(false)
}

/// Ends this leader's back-off once it has proved stable, so that its next restart costs no wait.
async fn settle(node: &Proposing<Placing>) -> Result<(), Failure> {
    let (id, led_since) = (node.id(), node.routing.group.view().borrow().led_since);
    if led_since.elapsed() >= SETTLED_AFTER
        && node
            .store
            .settings(|settings| settings.placement.has_transfer(id))
    {
        let record = Command::Place(id, PlacementChange::Settled);
        node.proposer
            .command(Instant::now() + REPLY_WITHIN, &record)
            .await?;
    }
    Ok(())
}

/// Returns the group's preferred leaders. A setting at run time overrides the voters' files.
fn preference(node: &Placing, voters: &[NodeId]) -> Result<Vec<NodeId>, Conflict> {
    if voters.len() < 2 {
        return Ok(Vec::new());
    }
    let changed = node
        .store
        .settings(|settings| settings.config.get(PREFERRED_LEADER).cloned());
    if let Some(list) = changed {
        return placement::preference([list]);
    }
    let nodes = node.routing.names.data_nodes().into_iter();
    let settings = nodes
        .filter(|info| voters.contains(&info.node))
        .flat_map(|info| info.settings);
    placement::preference(
        settings.filter_map(|(key, list)| (key == PREFERRED_LEADER).then_some(list)),
    )
}

/// Collects the state of the nodes in `better`. Sends no request if there are none.
async fn observe(node: &Placing, better: &[NodeId], seen: &mut Observations) -> Vec<Candidate> {
    let before = std::mem::take(seen);
    seen.applied = Some(node.routing.group.applied_index());
    if better.is_empty() {
        return Vec::new();
    }
    let (group, now_ms) = (report::of_group(&node.status).await, node.log_time_ms());
    let Some(leader) = group.own() else {
        return Vec::new();
    };
    let keeps_up =
        |report: &NodeReport| report.log.applied >= before.applied.or(leader.log.applied);
    let mut able_for = |id: NodeId| {
        let is_it = |member: &&Member| node_id(&member.name) == Some(id);
        let member = group.members.iter().find(is_it).ok_or(Obstacle::NotVoter)?;
        let report = placement::can_lead(member, leader, &group.members)?;
        if !keeps_up(report) {
            return Err(Obstacle::Behind);
        }
        let process = (id, report.program.started_ms);
        let since = before
            .able_since
            .get(&process)
            .copied()
            .unwrap_or_else(Instant::now);
        seen.able_since.insert(process, since);
        Ok(since.elapsed())
    };
    let candidate = |&id: &NodeId| Candidate {
        node: id,
        able_for: able_for(id),
        has_given_way: node.routing.group.connectivity().has_given_way(id),
        backs_off: node
            .store
            .settings(|settings| settings.placement.backs_off(id, now_ms))
            && !sabotage::on(Sabotage::NoTransferBackOff),
    };
    better.iter().map(candidate).collect()
}

/// Passes the findings to the status report.
fn publish(node: &Placing, preferred: &[NodeId], obstacle: Option<String>) {
    let names = preferred.iter().map(|id| NodeName(*id).to_string());
    node.status.set_placement(names.collect(), obstacle);
}

/// Starts the back-off, and then the transfer.
///
/// The record of the back-off also tests the successor's disk. A successor that does not store it
/// within the shortest election timeout would not store its vote in time either.
async fn hand_over(node: &Proposing<Placing>, to: NodeId) -> Result<(), Failure> {
    let (group, record) = (
        &node.routing.group,
        Command::Place(to, PlacementChange::Transfer),
    );
    node.proposer
        .command(Instant::now() + REPLY_WITHIN, &record)
        .await?;
    let (index, deadline) = (
        group.applied_index(),
        Instant::now() + node.config.election_min,
    );
    let result = loop {
        let replicas = group.status().await.replicas;
        let successor = replicas.iter().find(|replica| replica.node == to);
        let result = if successor.and_then(|replica| replica.matched) >= Some(index) {
            group.transfer_to(to).await
        } else {
            Err(TransferError::Behind(group.lag(to)))
        };
        if !matches!(result, Err(TransferError::Behind(_))) || Instant::now() >= deadline {
            break result;
        }
        sleep(CATCH_UP_POLL).await;
    };
    if let Err(error) = result {
        tracing::warn!(to = %NodeName(to), %error, "cannot transfer the leadership, backing off");
    }
    Ok(())
}
