//! Builds this node's status report, and collects the reports of the whole group.
//!
//! A report is requested with `GET_BROKER_RUNTIME_INFO` and the extension field `report`.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quorumlog_api::{
    ClientRequest, ClientResponse, Failure, NodeReportRequest, Reason, RequestKind, reasons,
};
use quorumlog_client::status::{
    self, DeletionReport, DiskReport, FIELD, GroupReport, LeaderReport, LinkReport, LogReport,
    Member, NodeReport, ProgramReport, Promotion, Replica, RetentionLimits, TrafficReport,
    backup_warnings, settings,
};
use quorumlog_config::{Config, standby_broker_id};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_raft::group::{Blocker, Standing};
use quorumlog_raft::{Group, NodeId, NodeName, ReplicaStatus, Role, Status, epoch_of, is_remote};
use quorumlog_runtime::env::random::process_id;
use tokio::sync::Semaphore;

use super::assessment::assess;
use super::{Reporting, address, backlog, backup, divergence, remedy, replica_lag, warnings};
use crate::handlers::context::Context;
use crate::routing::endpoint::{Audience, Endpoint, Placement};
use crate::routing::names::NodeNames;

pub(super) const ENDPOINTS: &[Endpoint<Reporting>] = &[Endpoint::read(
    RequestKind::NodeReport,
    Placement::ThisNode,
    Audience::Node,
    &|node, _| {
        Box::pin(async {
            let json = serde_json::to_string(&of_node(node).await);
            Ok(ClientResponse::NodeReport(
                json.expect("a report is valid JSON"),
            ))
        })
    },
)];

/// Limits the number of client requests for which the other nodes are queried concurrently.
static GROUP_REPORTS: Semaphore = Semaphore::const_new(8);

/// Replies with the JSON report that `of` selects: `node` or `group`.
pub(crate) async fn answer(node: &Reporting, of: &str) -> Result<Reply, Failure> {
    select(of, of_node(node), of_group(node)).await
}

/// Awaits only the report that `of` selects, and replies with it.
pub(super) async fn select(
    of: &str,
    node: impl Future<Output = NodeReport>,
    group: impl Future<Output = GroupReport>,
) -> Result<Reply, Failure> {
    let body = match of {
        "node" => serde_json::to_vec(&node.await),
        "group" => {
            let _permit = GROUP_REPORTS.try_acquire().map_err(|_| {
                Failure::Busy("too many concurrent requests for the group report".into())
            })?;
            serde_json::to_vec(&group.await)
        }
        _ => {
            return Err((
                response::INVALID_PARAMETER,
                format!("the field {FIELD} must be node or group"),
            )
                .into());
        }
    };
    Ok(Reply::new(response::SUCCESS).with_body(body.expect("a report is valid JSON")))
}

fn name(node: NodeId) -> String {
    NodeName(node).to_string()
}

/// Builds this node's report.
pub async fn of_node(node: &Reporting) -> NodeReport {
    let routing = &node.routing;
    let status = routing.group.status().await;
    let metrics = routing.stats.metrics.get();
    let members = status.replicas.iter();
    let replicas = join_all(members.map(|member| replica(node, &status, member))).await;
    let standing = routing.group.standing().map(|now| now.borrow().clone());
    let send_results = routing.stats.send_results.by_status().into_iter();
    let leads = status.role == Role::Leader;
    let connectivity = routing.group.connectivity();
    let data_nodes = routing.names.data_nodes().into_iter();
    let verdict = routing.verdict();
    let speeds = routing.group.speeds();
    let dead_letters = node.store.dead_letter_counts();
    let base = with_placement(node, of_process(&node.config, &routing.group, &status));
    let mut report = NodeReport {
        label: routing.names.of(status.node),
        serves_reads: verdict.serves_reads(routing.freshness(), leads),
        ready: verdict.has_caught_up,
        is_left_behind: verdict.local_reads.is_err(),
        master_slave: node.config.is_master_slave(),
        send_latency_us: metrics
            .map(|metrics| metrics.send_latencies())
            .unwrap_or_default(),
        setting_changes: node.store.setting_changes(),
        in_sync_changes: routing.acks.changes(),
        addresses: data_nodes.map(|node| node.address).collect(),
        promotion: standing
            .as_ref()
            .filter(|_| !leads)
            .map(|now| promotion(node, now)),
        group_address: node.address_watch.report(&node.config),
        settings: node.live().compared_values(),
        backup: node.backup.lock().clone(),
        backup_host: node.backup_host.lock().clone(),
        certificate_expiry_seconds: node.certificate_expiry_seconds(),
        total_replicas: node.config.acks.total,
        forks: divergence::forks(node),
        digests: node.store.recent_digests(),
        program: ProgramReport {
            web: metrics.map(|metrics| metrics.address.to_string()),
            started_ms: node.boot_ms,
            clock_skew_ms: routing.clock.skew_ms(),
            ..base.program
        },
        links: LinkReport {
            // A leader that has just been killed is still active for one lease, but has no connection.
            active_leader: connectivity
                .bypassing_leader()
                .or(connectivity
                    .active_leader()
                    .filter(|leader| connectivity.callers().contains(leader)))
                .map(|leader| routing.names.of(leader)),
            has_write_stream: routing.has_pass(),
            forwards_slowly: routing.forwards_slowly(),
            has_given_way: routing.group.has_given_way(),
            ..base.links
        },
        leading: LeaderReport {
            lacks_slaves: routing.acks.lacks_slaves(),
            replicas,
            in_sync: leads.then(|| routing.acks.in_sync().len()),
            ..base.leading
        },
        deletion: DeletionReport {
            dead_letters: dead_letters.iter().map(|(_, count)| count).sum(),
            dead_letter_groups: dead_letters.len() as u64,
            deletes_forcibly: warnings::deletes_forcibly(node),
            deletion_effect: node.retention.deletion_effect(),
            protection: node.retention.protection_report(),
            space_advice: node.retention.space_advice(),
            retention: Some(RetentionLimits::of(&node.config.retention)),
        },
        traffic: TrafficReport {
            messages_in: node.store.stored_total().count.messages,
            messages_out: node.traffic.served_total().messages,
            refused: routing.stats.send_results.failures(),
            outages: routing.downtime.outages(),
            send_results: send_results
                .map(|(name, count)| (name.into(), count))
                .collect(),
            output_bytes_per_second: speeds.output,
        },
        disk: DiskReport {
            has_slow_disk: speeds.has_slow_disk,
            ..base.disk
        },
        ..base
    };
    report.not_ready = verdict.writes.err().map(|why| report.record(why.coded()));
    add_findings(node, standing, &mut report);
    report
}

/// Adds the refusal, the warnings and the conflicts, each with its code.
fn add_findings(node: &Reporting, standing: Option<Standing>, report: &mut NodeReport) {
    if report.leads() {
        report.leading.refuses = refusal(node).map(|why| report.record(why));
    }
    let mut warnings = warnings::of_node(node, report.leads());
    warnings.extend(warnings::of_retention(report));
    warnings.extend(report.leading.replicas.iter().filter_map(backlog::warning));
    warnings.extend(warnings::of_conflicts(node.clients.filter_conflicts(None)));
    warnings.extend(backup_warnings(report));
    warnings.extend(report.links.has_given_way.then(reasons::gave_way));
    report.warnings = warnings.into_iter().map(|why| report.record(why)).collect();
    let conflicts = conflicts(node, standing).into_iter();
    report.conflicts = conflicts.map(|why| report.record(why)).collect();
    if report.master_slave {
        for member in node.routing.group.others().into_iter().chain([node.id()]) {
            report.reasons.push(node.routing.names.coded(member));
        }
    }
}

/// Adds the fields that leader placement and maintenance need.
fn with_placement(node: &Reporting, mut report: NodeReport) -> NodeReport {
    if report.leads() {
        let status = node.placement.read().clone();
        (report.leading.preferred_leaders, report.leading.placement) =
            (status.preferred, status.obstacle);
    }
    let maintenance = maintenance(node);
    let client = node
        .routing
        .stats
        .last_client
        .within(ClientRequest::LONG_POLL_MAX);
    let client = client.filter(|_| maintenance.contains_key(&report.name));
    NodeReport {
        recent_client: client.map(|address| address.to_string()),
        copies_min: node.config.acks.copies_min(),
        wants_copies: node.config.acks.is_enabled,
        maintenance,
        ..report
    }
}

fn maintenance(node: &Context) -> BTreeMap<String, u64> {
    let led_ms = node
        .routing
        .group
        .view()
        .borrow()
        .led_since
        .elapsed()
        .as_millis() as u64;
    let begun = node
        .store
        .settings(|settings| settings.placement.maintenance.clone());
    let age = |(id, begun_ms)| {
        let age_ms = u64::try_from(node.log_time_ms().saturating_sub(begun_ms)).unwrap_or(0);
        (name(id), age_ms.min(led_ms))
    };
    begun.into_iter().map(age).collect()
}

fn conflicts(node: &Reporting, standing: Option<Standing>) -> Vec<Reason> {
    let of_brokers = standing.into_iter().flat_map(|now| now.conflicts);
    let mut conflicts: Vec<_> = of_brokers.map(reasons::broker_conflict).collect();
    let of_names = node.name_conflicts.read().values().min().cloned();
    conflicts.extend(of_names.map(reasons::name_conflict));
    let group = &node.routing.group;
    conflicts.extend(super::generations::conflicts(
        &group.name(),
        &group.fencing(),
    ));
    conflicts
}

/// Returns a report with only the fields that need no replicated state.
pub(super) fn of_process(config: &Config, group: &Group, status: &Status) -> NodeReport {
    let (leads, connectivity) = (status.role == Role::Leader, group.connectivity());
    let base = of_raft(status);
    NodeReport {
        address: config.address(),
        broker_name: Some(config.broker_name.clone()),
        log_id: group.log_id(),
        broker_id: if leads { 0 } else { config.broker_id() },
        mode: config.mode(leads),
        reasons: vec![config.coded_mode(leads)],
        configured_peers: group.configured_peers().into_iter().map(name).collect(),
        needs_resync: group.needs_resync(),
        election_obstacle: group.election_obstacle(),
        program: ProgramReport {
            version: env!("CARGO_PKG_VERSION").to_string(),
            format_level: group.level().0,
            format_level_max: group.level_max().0,
            format_level_required: group.level_required().0,
            process: process_id(),
            now_ms: group.env().clock.wall_ms(),
            ..base.program
        },
        links: LinkReport {
            reaches: connectivity.reached_peers().into_iter().map(name).collect(),
            callers: connectivity.callers().into_iter().map(name).collect(),
            ..base.links
        },
        disk: DiskReport {
            lacks_inodes: group.lacks_inodes(),
            damaged_segments: group.reader().damaged_segments() as u64,
            damage: group.reader().damage(),
            ..base.disk
        },
        ..base
    }
}

/// Returns a report with only the fields that come from Raft's status.
fn of_raft(status: &Status) -> NodeReport {
    NodeReport {
        name: name(status.node),
        role: status.role,
        is_remote: is_remote(status.node),
        term: status.term,
        epoch: epoch_of(status.term),
        leader: status.leader.map(name),
        group: status.group.clone(),
        lease_ms: status.lease.as_millis() as u64,
        log: LogReport {
            first_position: status.first_position,
            applied_position: status.applied_position,
            durable_position: status.durable_position,
            end_position: status.end_position,
            appended: status.appended,
            durable: status.durable,
            committed: status.committed,
            applied: status.applied,
        },
        disk: DiskReport {
            disk_free: status.disk_free,
            disk_bytes: (status.disk_bytes > 0).then_some(status.disk_bytes),
            disk_full: status.disk_full,
            ..DiskReport::default()
        },
        leading: LeaderReport {
            lease_left_ms: status
                .since_quorum
                .map(|since| status.lease.saturating_sub(since).as_millis() as u64),
            since_quorum_ms: status.since_quorum.map(|since| since.as_millis() as u64),
            ..LeaderReport::default()
        },
        ..NodeReport::default()
    }
}

async fn replica(node: &Reporting, status: &Status, replica: &ReplicaStatus) -> Replica {
    let routing = &node.routing;
    let in_sync = routing.acks.in_sync();
    let lag_bytes = replica.matched.map(|_| routing.group.lag(replica.node));
    let lag_seconds = replica_lag::seconds(node, replica.matched, status.appended).await;
    let catch_up_time = routing.group.catch_up_time(replica.node);
    let view = routing.group.view();
    let is_witness = view.borrow().witnesses.contains(&replica.node);
    let space = node.witness_spaces.lock().get(&replica.node).copied();
    let log = status.first_position..status.end_position;
    let speed = routing.group.speeds().replicas.get(&replica.node).copied();
    // A remote replica has its own limit.
    let slow = speed.filter(|speed| speed.is_slow && !speed.gains && !is_remote(replica.node));
    Replica {
        wait_ms: speed.map(|speed| speed.wait.as_millis() as u64),
        bytes_per_second: speed.map(|speed| speed.bytes_per_second),
        is_slow: slow.is_some(),
        is_awaited: routing.acks.awaited().contains(&replica.node),
        has_slow_link: slow.is_some_and(|speed| speed.has_slow_link),
        name: name(replica.node),
        label: routing.names.of(replica.node),
        address: routing
            .names
            .announced(replica.node)
            .map(|info| info.address),
        in_sync: in_sync.contains(&replica.node),
        is_remote: is_remote(replica.node),
        lag_bytes,
        lag_seconds,
        catch_up_seconds: catch_up_time.map(|left| left.as_secs().max(1)),
        last_answer_ms: replica.last_answer.map(|age| age.as_millis() as u64),
        matched: replica.matched,
        backlog: is_witness.then(|| backlog::of(log, lag_bytes, space)),
    }
}

fn promotion(node: &Context, standing: &Standing) -> Promotion {
    Promotion {
        config_file: node
            .config
            .file
            .as_ref()
            .map_or("FILE".into(), |file| file.display().to_string()),
        is_running: standing.is_candidate,
        blocker: standing.blocker.as_ref().map(ToString::to_string),
        can_be_accepted: standing
            .blocker
            .as_ref()
            .is_some_and(Blocker::can_be_accepted),
    }
}

/// Returns the reason why this node, as the leader, currently rejects sends.
fn refusal(node: &Context) -> Option<Reason> {
    match node.routing.check_accepts_sends() {
        Err(Failure::NotLeader { .. }) => {
            Some(reasons::leader_changing(node.routing.names.leader_title()))
        }
        Err(Failure::NoQuorum(detail)) => Some(reasons::too_few_replicas(detail)),
        Err(Failure::WitnessFull) => Some(reasons::blocked_by_witness()),
        Err(full @ (Failure::DiskFull { .. } | Failure::ReplicasFull)) => Some(reasons::no_space(
            node.routing.backlog.explain(full).to_string(),
        )),
        Err(refusal) => Some(reasons::other(refusal.to_string())),
        Ok(()) if node.live().permission & PERM_READ_WRITE != PERM_READ_WRITE => {
            Some(reasons::read_only())
        }
        Ok(()) => None,
    }
}

/// Collects the reports of all members. Waits at most 500 ms for the other nodes.
pub(crate) async fn of_group(node: &Reporting) -> GroupReport {
    let request = ClientRequest::NodeReport(NodeReportRequest);
    let routing = &node.routing;
    let reports = collect(routing.ask_peers(request).await, of_node(node).await);
    of_members(&node.config, &routing.group, Some(&routing.names), &reports)
}

/// Decodes the reports of the peers, and appends this node's report.
pub(super) fn collect(responses: Vec<ClientResponse>, own: NodeReport) -> Vec<NodeReport> {
    let others = responses.into_iter().filter_map(|response| match response {
        ClientResponse::NodeReport(json) => serde_json::from_str(&json).ok(),
        _ => None,
    });
    let mut reports: Vec<NodeReport> = others.collect();
    // A witness does not know group wall time, so its clock is compared with this node's clock.
    for report in reports.iter_mut().filter(|report| report.witness.is_some()) {
        let ahead_ms = report.program.now_ms.saturating_sub(own.program.now_ms);
        report.program.clock_skew_ms = own
            .program
            .clock_skew_ms
            .map(|ms| ms.saturating_add(ahead_ms));
    }
    reports.push(own);
    reports
}

/// Builds the group's report from those of its members. A witness has no `names`.
pub(super) fn of_members(
    config: &Config,
    group: &Group,
    names: Option<&NodeNames>,
    reports: &[NodeReport],
) -> GroupReport {
    let mut view = group.view().borrow().clone();
    // Before the group is bootstrapped, the configured peers stand in for the voters.
    if view.voters.is_empty() && !group.is_learner() {
        view.voters.extend(config.group.peers.keys());
    }
    let ids: BTreeSet<NodeId> = view
        .members
        .iter()
        .chain(&view.voters)
        .copied()
        .chain([group.node()])
        .collect();
    let with_state = reports.iter().filter(|report| report.witness.is_none());
    let newest = with_state.max_by_key(|report| report.log.applied);
    let member = |id: NodeId| {
        let report = reports.iter().find(|report| report.name == name(id));
        let votes = view.voters.contains(&id);
        let is_master = votes && config.is_master_slave();
        let info = names.and_then(|names| names.announced(id));
        let announced_id = info
            .as_ref()
            .filter(|info| info.broker_id != standby_broker_id(&info.address))
            .map(|info| info.broker_id);
        Member {
            name: name(id),
            label: names.map_or_else(|| name(id), |names| names.of(id)),
            broker_id: report
                .filter(|report| report.broker_id != standby_broker_id(&report.address))
                .map(|report| report.broker_id)
                .or(is_master.then_some(0))
                .or(announced_id),
            // Without a leader, a node cannot announce a new address.
            address: report
                .map(|report| report.address.clone())
                .or(info.map(|info| info.address)),
            is_witness: report.map_or(view.witnesses.contains(&id), |own| own.witness.is_some()),
            votes,
            in_maintenance: newest.is_some_and(|newest| newest.maintenance.contains_key(&name(id))),
            report: report.cloned(),
        }
    };
    let members: Vec<Member> = ids.into_iter().map(member).collect();
    let leader = status::leader(&members);
    let mut report = GroupReport {
        health: warnings::amend(remedy::amend(assess(&members), &members), reports),
        cluster: config.cluster.clone(),
        group: config.broker_name.clone(),
        mode: leader.map_or_else(|| config.mode(false), |leader| leader.mode.clone()),
        seen_from: name(group.node()),
        leader: leader.map(|leader| leader.name.clone()),
        members,
        notes: Vec::new(),
    };
    address::amend(&mut report);
    settings::amend(&mut report);
    super::versions::amend(&mut report);
    backup::amend(&mut report);
    report
}
