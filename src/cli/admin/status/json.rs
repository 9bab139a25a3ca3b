//! The output of `quorumlog status --json`. Scripts depend on these field names, so the types are
//! separate from the reports that the nodes exchange.

use std::collections::BTreeMap;

use quorumlog_api::{Names, Reason};
use quorumlog_client::status::{AddressReport, Member, NodeReport, Probe, Replica, Tail};
use quorumlog_migration::differences::Difference;
use quorumlog_raft::Role;
use serde::Serialize;

use super::nodes::{NodeStatus, broker_id, role_name};

/// One element of the array: a node, and the state of its broker group.
#[derive(Serialize)]
pub(super) struct StatusRow<'a> {
    #[serde(flatten)]
    pub node: NodeFields<'a>,
    #[serde(flatten)]
    pub group: GroupFields<'a>,
}

/// The fields that are equal for all nodes of a broker group.
#[derive(Clone, Serialize)]
pub(super) struct GroupFields<'a> {
    pub broker: Option<&'a str>,
    pub health: String,
    pub reasons: &'a [Reason],
    pub notes: &'a [Reason],
    pub group_address_from_here: &'a BTreeMap<String, Probe>,
    pub differing_settings: BTreeMap<String, BTreeMap<String, Names>>,
    /// `None` if the group was not compared with the other groups.
    pub differing_between_groups: Option<Vec<&'a Difference>>,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum NodeFields<'a> {
    Reported(Box<ReportFields<'a>>),
    Unreachable {
        address: Option<&'a str>,
        unreachable: String,
    },
    /// A witness announces no address, so only its name is known.
    SilentWitness {
        address: Option<&'a str>,
        node: &'a str,
        role_name: &'static str,
        unreachable: &'static str,
    },
}

impl NodeFields<'_> {
    pub fn of_silent_witness(witness: &Member) -> NodeFields<'_> {
        NodeFields::SilentWitness {
            address: None,
            node: &witness.name,
            role_name: "witness",
            unreachable: "the witness does not respond",
        }
    }

    pub fn of(node: &NodeStatus) -> NodeFields<'_> {
        match &node.report {
            Ok(report) => NodeFields::Reported(Box::new(ReportFields::of(&node.address, report))),
            Err(error) => NodeFields::Unreachable {
                address: Some(&node.address),
                unreachable: error.to_string(),
            },
        }
    }
}

/// The published part of a [`NodeReport`], which describes the fields.
#[derive(Serialize)]
pub(super) struct ReportFields<'a> {
    address: &'a str,
    node: &'a str,
    role_name: &'a str,
    broker_id: Option<u64>,
    in_maintenance: bool,
    seconds_without_writes: Option<f64>,
    replicas: Vec<ReplicaFields<'a>>,
    group: &'a str,
    role: Role,
    term: u64,
    leader: Option<&'a str>,
    ready: bool,
    appended: Option<u64>,
    durable: Option<u64>,
    committed: Option<u64>,
    applied: Option<u64>,
    end_position: u64,
    applied_position: u64,
    lease_ms: u64,
    since_quorum_ms: Option<u64>,
    in_sync: Option<usize>,
    mode: &'a str,
    epoch: u64,
    send_results: &'a BTreeMap<String, u64>,
    setting_changes: &'a [String],
    in_sync_changes: &'a [String],
    addresses: &'a [String],
    clock_skew_ms: Option<i64>,
    preferred_leaders: &'a [String],
    dead_letters: u64,
    witness: Option<Tail>,
    group_address: Option<&'a AddressReport>,
    version: &'a str,
    format_level: u16,
    format_level_max: u16,
}

impl<'a> ReportFields<'a> {
    fn of(address: &'a str, node: &'a NodeReport) -> ReportFields<'a> {
        ReportFields {
            address,
            node: &node.name,
            role_name: role_name(node),
            broker_id: broker_id(node),
            in_maintenance: node.maintenance.contains_key(&node.name),
            seconds_without_writes: node.traffic.outages.map(|outages| outages.seconds()),
            replicas: node
                .leading
                .replicas
                .iter()
                .map(ReplicaFields::of)
                .collect(),
            group: &node.group,
            role: node.role,
            term: node.term,
            leader: node.leader.as_deref(),
            ready: node.ready,
            appended: node.log.appended,
            durable: node.log.durable,
            committed: node.log.committed,
            applied: node.log.applied,
            end_position: node.log.end_position,
            applied_position: node.log.applied_position,
            lease_ms: node.lease_ms,
            since_quorum_ms: node.leading.since_quorum_ms,
            in_sync: node.leading.in_sync,
            mode: &node.mode,
            epoch: node.epoch,
            send_results: &node.traffic.send_results,
            setting_changes: &node.setting_changes,
            in_sync_changes: &node.in_sync_changes,
            addresses: &node.addresses,
            clock_skew_ms: node.program.clock_skew_ms,
            preferred_leaders: &node.leading.preferred_leaders,
            dead_letters: node.deletion.dead_letters,
            witness: node.witness,
            group_address: node.group_address.as_ref(),
            version: &node.program.version,
            format_level: node.program.format_level,
            format_level_max: node.program.format_level_max,
        }
    }
}

/// The published part of a [`Replica`].
#[derive(Serialize)]
struct ReplicaFields<'a> {
    node: &'a str,
    matched: Option<u64>,
    last_answer_ms: Option<u64>,
    is_remote: bool,
    lag_bytes: Option<u64>,
    lag_seconds: Option<f64>,
    catch_up_seconds: Option<u64>,
    wait_ms: Option<u64>,
    bytes_per_second: Option<u64>,
    is_slow: bool,
}

impl ReplicaFields<'_> {
    fn of(replica: &Replica) -> ReplicaFields<'_> {
        ReplicaFields {
            node: &replica.name,
            matched: replica.matched,
            last_answer_ms: replica.last_answer_ms,
            is_remote: replica.is_remote,
            lag_bytes: replica.lag_bytes,
            lag_seconds: replica.lag_seconds,
            catch_up_seconds: replica.catch_up_seconds,
            wait_ms: replica.wait_ms,
            bytes_per_second: replica.bytes_per_second,
            is_slow: replica.is_slow,
        }
    }
}
