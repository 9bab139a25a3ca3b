//! What a controller of RocketMQ answers: here the group is its own. Who leads (1005) and who is in sync (1006), the terms of the log
//! (1007); another leader (1002), and a slave forgotten (1011). Beyond RocketMQ: a voter added or removed (30001).

use std::collections::BTreeMap;
use std::time::Duration;

use quorumlog_raft::group::VoterError;
use quorumlog_raft::{NodeId, NodeName};

use super::ha::addresses;
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Placement};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::Request;
use crate::config::node_id;
use crate::protocol::body::json;
use crate::protocol::body::replicas::{
    Epoch, EpochCache, MemberGroup, Replica, SyncState, SyncStates,
};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    Endpoint::read(
        code::SET_VOTER,
        "SET_VOTER",
        Placement::FreshRead,
        Audience::Admin,
        |node, request| Box::pin(set_voter(node, request)),
    ),
    Endpoint::read(
        code::CONTROLLER_ELECT_MASTER,
        "CONTROLLER_ELECT_MASTER",
        Placement::FreshRead,
        Audience::Admin,
        |node, request| Box::pin(elect(node, request)),
    ),
    Endpoint::read(
        code::CONTROLLER_GET_BROKER_EPOCH_CACHE,
        "CONTROLLER_GET_BROKER_EPOCH_CACHE",
        Placement::ThisNode,
        Audience::Observer,
        |node, _| Box::pin(epochs(node)),
    ),
    Endpoint::read(
        code::CONTROLLER_CLEAN_BROKER_DATA,
        "CONTROLLER_CLEAN_BROKER_DATA",
        Placement::FreshRead,
        Audience::Admin,
        |node, request| Box::pin(forget(node, request)),
    ),
    Endpoint::read(
        code::CONTROLLER_GET_METADATA_INFO,
        "CONTROLLER_GET_METADATA_INFO",
        Placement::ThisNode,
        Audience::Observer,
        |node, _| Box::pin(async { Ok(metadata(node)) }),
    ),
    Endpoint::read(
        code::CONTROLLER_GET_SYNC_STATE_DATA,
        "CONTROLLER_GET_SYNC_STATE_DATA",
        Placement::FreshRead,
        Audience::Observer,
        |node, request| Box::pin(async { sync_states(node, request) }),
    ),
];

fn refuse(code: i32, why: impl Into<String>) -> Refusal {
    (code, why.into()).into()
}

/// The node that clients know by this `brokerId`.
fn node_of(node: &Node, broker_id: u64) -> Option<NodeId> {
    let nodes = node.store.nodes().into_iter();
    let members = node.cluster.group.view().borrow().members.clone();
    let found = nodes.filter(|known| known.broker_id == broker_id && members.contains(&known.node));
    // A master has told of its node id, which may be the `brokerId` of a slave.
    found
        .map(|known| known.node)
        .min_by_key(|id| *id == node.id())
}

/// Hands leadership to the broker that is named.
async fn elect(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked = request.frame.header.ext.required_i64("brokerId");
    let asked = asked.map_err(|error| refuse(response::SYSTEM_ERROR, error.to_string()))?;
    let to = u64::try_from(asked).ok().and_then(|id| node_of(node, id));
    let failed = |why: String| {
        let text = format!("broker {asked} cannot lead now: {why}");
        refuse(response::CONTROLLER_ELECT_MASTER_FAILED, text)
    };
    let to = to.ok_or_else(|| failed("no broker has told of this id".to_string()))?;
    if to != node.id() {
        let group = &node.cluster.group;
        group.transfer_to(to).await.map_err(failed)?;
    }
    let term = node.cluster.group.view().borrow().term;
    let addresses = addresses(node);
    let master = addresses.get(&to).cloned().unwrap_or_default();
    let body = MemberGroup {
        broker_addrs: BTreeMap::from([(0, master.clone())]),
        broker_name: node.config.broker_name.clone(),
        cluster: node.config.cluster.clone(),
    };
    Ok(Reply::new(response::SUCCESS)
        .with("masterBrokerId", to)
        .with("masterAddress", master)
        .with("masterEpoch", term)
        .with("syncStateSetEpoch", term)
        .with_body(json(&body)))
}

/// One step towards a voter more or less. SYSTEM_BUSY: to be asked again.
async fn set_voter(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let ext = &request.frame.header.ext;
    let invalid = |why: &str| refuse(response::INVALID_PARAMETER, why);
    let (Some(id), Ok(Some(votes))) = (ext.text("node").and_then(node_id), ext.bool("votes"))
    else {
        return Err(invalid(
            "node must be a dLegerSelfId, as n3, and votes true or false",
        ));
    };
    if node.config.controllers.is_some() || node.config.role.is_some() {
        return Err(invalid(
            "voters can be changed only with the DLedger keys (docs/modes.md, Growing)",
        ));
    }
    match node.cluster.group.set_voter(id, votes).await {
        Ok(voters) => {
            let names = Vec::from_iter(voters.into_iter().map(|id| NodeName(id).to_string()));
            Ok(Reply::new(response::SUCCESS).with_remark(format!("voters: {}", names.join(" "))))
        }
        Err(VoterError::NotYet(why)) => Err(refuse(response::SYSTEM_BUSY, why)),
        Err(VoterError::Refused(why)) => Err(invalid(&why)),
    }
}

/// The terms of this broker's log.
async fn epochs(node: &Node) -> Result<Reply, Refusal> {
    let group = &node.cluster.group;
    let terms = group.terms().await;
    let terms = terms.map_err(|error| refuse(response::SYSTEM_ERROR, error.to_string()))?;
    let ends = terms.iter().skip(1).map(|(_, start)| *start as i64);
    let ends = ends.chain([i64::MAX]);
    let epochs = terms
        .iter()
        .zip(ends)
        .map(|((term, start), end_offset)| Epoch {
            end_offset,
            epoch: *term,
            start_offset: *start,
        });
    let leads = group.view().borrow().leader == Some(node.id());
    let body = EpochCache {
        broker_id: if leads { 0 } else { node.config.broker_id() },
        broker_name: node.config.broker_name.clone(),
        cluster_name: node.config.cluster.clone(),
        epoch_list: epochs.collect(),
        max_offset: group.status().await.end_position,
    };
    Ok(Reply::new(response::SUCCESS).with_body(json(&body)))
}

/// Forgets slaves that are gone for good: a master waits for a word of each when it starts.
async fn forget(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let ext = &request.frame.header.ext;
    let invalid = |why: String| refuse(response::CONTROLLER_INVALID_CLEAN_BROKER_METADATA, why);
    let ids = ext.text("brokerControllerIdsToClean").unwrap_or_default();
    let living = matches!(ext.bool("isCleanLivingBroker"), Ok(Some(true)));
    if ids.is_empty() {
        return Err(invalid(
            "name the brokers to forget: -b with their ids".to_string(),
        ));
    }
    let silent = node.cluster.group.silent(Duration::from_nanos(1));
    for id in ids.split(';').map(str::trim).filter(|id| !id.is_empty()) {
        let known = id.parse().ok().and_then(|id| node_of(node, id));
        let slave = known.ok_or_else(|| invalid(format!("no broker has the id {id}")))?;
        if !living && !silent.contains(&slave) {
            return Err(invalid(format!("broker {id} is alive")));
        }
        let forgotten = node.cluster.group.remove_learner(slave).await;
        forgotten.map_err(|why| invalid(format!("broker {id}: {why}")))?;
    }
    Ok(Reply::new(response::SUCCESS))
}

/// The group is its own controller.
fn metadata(node: &Node) -> Reply {
    let leader = node.cluster.group.view().borrow().leader;
    let addresses = addresses(node);
    let name = |id: &NodeId| node.config.group.names.get(id).cloned().unwrap_or_default();
    let peers = addresses.iter();
    let peers: Vec<String> = peers
        .map(|(id, address)| format!("{}:{address}", name(id)))
        .collect();
    let address = leader.and_then(|leader| addresses.get(&leader).cloned());
    Reply::new(response::SUCCESS)
        .with("group", &node.config.group.name)
        .with(
            "controllerLeaderId",
            leader.as_ref().map(name).unwrap_or_default(),
        )
        .with("controllerLeaderAddress", address.unwrap_or_default())
        .with("isLeader", (leader == Some(node.id())).to_string())
        .with("peers", peers.join(";"))
}

fn sync_states(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked: Vec<String> = serde_json::from_slice(&request.frame.body).map_err(|error| {
        let remark = format!("the body is no list of broker names: {error}");
        (response::SYSTEM_ERROR, remark)
    })?;
    let name = &node.config.broker_name;
    let mut states = SyncStates {
        replicas_info_table: BTreeMap::new(),
    };
    if asked.contains(name) {
        states
            .replicas_info_table
            .insert(name.clone(), sync_state(node));
    }
    Ok(Reply::new(response::SUCCESS).with_body(json(&states)))
}

fn sync_state(node: &Node) -> SyncState {
    let group = &node.cluster.group;
    let in_sync = node.cluster.acks.in_sync();
    let silent = group.silent(Duration::from_nanos(1));
    let addresses = addresses(node);
    let replicas = addresses.iter().map(|(id, address)| {
        let replica = Replica {
            alive: !silent.contains(id),
            broker_address: address.clone(),
            broker_id: *id,
            broker_name: node.config.broker_name.clone(),
        };
        (in_sync.contains(id), replica)
    });
    let (there, others): (Vec<_>, Vec<_>) = replicas.partition(|(in_sync, _)| *in_sync);
    let only = |replicas: Vec<(bool, Replica)>| replicas.into_iter().map(|(_, it)| it).collect();
    let term = group.view().borrow().term;
    SyncState {
        in_sync_replicas: only(there),
        master_address: addresses.get(&node.id()).cloned().unwrap_or_default(),
        master_broker_id: node.id(),
        master_epoch: term,
        not_in_sync_replicas: only(others),
        sync_state_set_epoch: term,
    }
}
