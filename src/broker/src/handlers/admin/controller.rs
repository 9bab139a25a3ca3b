//! The admin requests of RocketMQ's controller, answered by the Raft group itself.
//!
//! They report the leader, the in-sync set and the log's terms (RocketMQ's epochs), transfer
//! leadership, and remove slaves. `SET_VOTER` is an extension that adds or removes a voter, and
//! `FINALIZE_UPGRADE` is an extension that raises the format level.

use std::collections::BTreeMap;

use quorumlog_api::Failure;
use quorumlog_config::{Config, node_id};
use quorumlog_protocol::body::json;
use quorumlog_protocol::body::replicas::{
    Epoch, EpochCache, MemberGroup, Replica, SyncState, SyncStates,
};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::Reply;
use quorumlog_raft::group::VoterError;
use quorumlog_raft::{Level, LevelError, NodeId, NodeName, epoch_of};

use super::Admin;
use super::ha::addresses;
use crate::routing::endpoint::{Endpoint, admin};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(SET_VOTER => action set_voter, Admin(update_cluster)),
    admin!(FINALIZE_UPGRADE => action finalize_upgrade, Admin(update_cluster)),
    admin!(CONTROLLER_ELECT_MASTER => action elect, Admin(update_cluster)).with_write_lease(),
    admin!(CONTROLLER_GET_BROKER_EPOCH_CACHE => read async epochs,
        Observer(get_cluster), ThisNode),
    admin!(CONTROLLER_CLEAN_BROKER_DATA => action remove_slaves, Admin(update_cluster)),
    admin!(CONTROLLER_GET_METADATA_INFO => read metadata, Observer(get_cluster), ThisNode),
    admin!(CONTROLLER_GET_SYNC_STATE_DATA => read sync_states, Observer(get_cluster), FreshRead),
];

fn refuse(code: i32, why: impl Into<String>) -> Failure {
    (code, why.into()).into()
}

/// Returns the number under which RocketMQ's tools see a Raft term. It must fit a Java `int`.
///
/// In master/slave mode it is the number of promotions. In the other modes it is the term, so it
/// changes with every election. A group that has grown from a master and its slaves has terms of
/// more than 31 bits, and reports their low bits.
fn rocketmq_epoch(term: u64, master_slave: bool) -> i32 {
    let epoch = if master_slave { epoch_of(term) } else { term };
    (epoch % (1 << 31)) as i32
}

fn current_epoch(node: &Admin) -> i32 {
    let term = node.routing.group.view().borrow().term;
    rocketmq_epoch(term, node.config.is_master_slave())
}

/// Returns the member that has this `brokerId`.
fn node_of(node: &Admin, broker_id: u64) -> Option<NodeId> {
    let view = node.routing.group.view().borrow().clone();
    if !node.config.is_master_slave() {
        // A new member is in the membership before the store has its record.
        return view.members.contains(&broker_id).then_some(broker_id);
    }
    if broker_id == 0 {
        return view.leader;
    }
    let mut nodes = node.store.nodes().into_iter();
    let found =
        nodes.find(|known| known.broker_id == broker_id && view.members.contains(&known.node));
    found.map(|known| known.node)
}

/// Transfers leadership to the broker that the request names (`mqadmin electMaster`). The reply
/// names the next leader. If the links are too slow for a transfer, any voter can win.
async fn elect(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let asked = request.frame().header.ext.required_i64("brokerId");
    let asked = asked.map_err(|error| refuse(response::SYSTEM_ERROR, error.to_string()))?;
    let to = u64::try_from(asked).ok().and_then(|id| node_of(node, id));
    let failed = |why: String| {
        let text = format!("cannot transfer leadership to broker {asked}: {why}");
        refuse(response::CONTROLLER_ELECT_MASTER_FAILED, text)
    };
    let mut to =
        to.ok_or_else(|| failed("no member of the group has this brokerId".to_string()))?;
    if to != node.id() {
        if node.store.nodes_in_maintenance().contains(&to) {
            let why = "the successor is in maintenance. Run `quorumlog maintenance end` first";
            return Err(failed(why.to_string()));
        }
        let group = &node.routing.group;
        to = group
            .transfer_or_resign(to)
            .await
            .map_err(|error| failed(error.to_string()))?;
    }
    let epoch = current_epoch(node);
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
        .with("masterEpoch", epoch)
        .with("syncStateSetEpoch", epoch)
        .with_body(json(&body)))
}

/// Performs the next step of adding or removing a voter. `SYSTEM_BUSY` means that the change is
/// still in progress and that the caller should repeat the request.
async fn set_voter(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let ext = &request.frame().header.ext;
    let invalid = |why: &str| refuse(response::INVALID_PARAMETER, why);
    let (Some(id), Ok(Some(votes))) = (ext.text("node").and_then(node_id), ext.bool("votes"))
    else {
        return Err(invalid(
            "the field node must be a dLegerSelfId such as n3, and the field votes must be true \
             or false",
        ));
    };
    if node.config.controllers.is_some() || node.config.role.is_some() {
        return Err(invalid(
            "voters can be changed only in a group that is configured with the DLedger keys (see \
             docs/guides/runbooks.md#grow-a-pair-into-a-group)",
        ));
    }
    match node.routing.group.set_voter(id, votes).await {
        Ok(voters) => {
            let names = Vec::from_iter(voters.into_iter().map(|id| NodeName(id).to_string()));
            Ok(Reply::new(response::SUCCESS).with_remark(format!("voters: {}", names.join(" "))))
        }
        Err(VoterError::NotYet(why)) => Err(refuse(response::SYSTEM_BUSY, why)),
        Err(VoterError::Refused(why)) => Err(invalid(&why)),
    }
}

/// Raises the group's format level to the field `level`, unless the group has reached that level.
async fn finalize_upgrade(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let level = request.frame().header.ext.text("level");
    let Some(Ok(level @ 1..)) = level.map(str::parse::<u16>) else {
        let why = "the field level must be a format level, such as 2";
        return Err(refuse(response::INVALID_PARAMETER, why));
    };
    let (group, names) = (&node.routing.group, &node.routing.names);
    let Err(error) = group.raise_level(Level(level)).await else {
        return Ok(Reply::new(response::SUCCESS).with("level", group.level()));
    };
    // Operators know a master or a slave by its address.
    let text = error.to_string();
    let labeled = |id| text.replacen(&NodeName(id).to_string(), &names.of(id), 1);
    Err(match error {
        LevelError::TooOld { node, .. } => refuse(response::INVALID_PARAMETER, labeled(node)),
        LevelError::Unreachable(id) => refuse(response::SYSTEM_BUSY, labeled(id)),
        LevelError::Changing => refuse(response::SYSTEM_BUSY, text),
        LevelError::Refused(refusal) => refusal.into(),
        LevelError::Unknown(_) => Failure::Unknown(text),
    })
}

/// Lists the terms in this node's log with their position ranges (`mqadmin getBrokerEpoch`).
async fn epochs(node: &Admin, _: &Request) -> Result<Reply, Failure> {
    let group = &node.routing.group;
    let terms = group.terms().await;
    let terms = terms.map_err(|error| refuse(response::SYSTEM_ERROR, error.to_string()))?;
    let master_slave = node.config.is_master_slave();
    let numbered = |(term, start)| (rocketmq_epoch(term, master_slave), start);
    let mut terms: Vec<_> = terms.into_iter().map(numbered).collect();
    // A master that restarts begins a new term in the same epoch.
    terms.dedup_by_key(|(epoch, _)| *epoch);
    let ends = terms.iter().skip(1).map(|(_, start)| *start as i64);
    let ends = ends.chain([i64::MAX]);
    let epochs = terms
        .iter()
        .zip(ends)
        .map(|((epoch, start), end_offset)| Epoch {
            end_offset,
            epoch: *epoch,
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

/// Removes permanently lost slaves from the group (`mqadmin cleanBrokerMetadata`). A starting
/// master otherwise waits for a response from each of them.
async fn remove_slaves(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let ext = &request.frame().header.ext;
    let invalid = |why: String| refuse(response::CONTROLLER_INVALID_CLEAN_BROKER_METADATA, why);
    let ids = ext.text("brokerControllerIdsToClean").unwrap_or_default();
    let living = matches!(ext.bool("isCleanLivingBroker"), Ok(Some(true)));
    if ids.is_empty() {
        return Err(invalid(
            "no broker to remove is specified: pass the broker ids with -b".to_string(),
        ));
    }
    let unreachable = node.routing.group.disconnected_peers();
    for id in ids.split(';').map(str::trim).filter(|id| !id.is_empty()) {
        let known = id.parse().ok().and_then(|id| node_of(node, id));
        let slave = known.ok_or_else(|| invalid(format!("no broker has the id {id}")))?;
        if !living && !unreachable.contains(&slave) {
            return Err(invalid(format!(
                "broker {id} is alive: stop it before you remove it"
            )));
        }
        let removed = node.routing.group.remove_learner(slave).await;
        removed.map_err(|why| invalid(format!("broker {id}: {why}")))?;
    }
    Ok(Reply::new(response::SUCCESS))
}

/// Describes the group as a controller cluster (`mqadmin getControllerMetaData`).
fn metadata(node: &Admin, _: &Request) -> Result<Reply, Failure> {
    let leader = node.routing.leadership().leader();
    Ok(controller_metadata(
        &node.live(),
        node.id(),
        leader,
        &addresses(node),
    ))
}

/// Builds the response of the node `own` to a request for the controller's metadata. `addresses`
/// holds the client addresses of the data nodes.
pub(crate) fn controller_metadata(
    config: &Config,
    own: NodeId,
    leader: Option<NodeId>,
    addresses: &BTreeMap<NodeId, String>,
) -> Reply {
    let name = |id: &NodeId| config.group.names.get(id).cloned().unwrap_or_default();
    let peers = addresses.iter();
    let peers: Vec<String> = peers
        .map(|(id, address)| format!("{}:{address}", name(id)))
        .collect();
    let address = leader.and_then(|leader| addresses.get(&leader).cloned());
    Reply::new(response::SUCCESS)
        .with("group", &config.group.name)
        .with(
            "controllerLeaderId",
            leader.as_ref().map(name).unwrap_or_default(),
        )
        .with("controllerLeaderAddress", address.unwrap_or_default())
        .with("isLeader", (leader == Some(own)).to_string())
        .with("peers", peers.join(";"))
}

fn sync_states(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let asked: Vec<String> = serde_json::from_slice(&request.frame().body).map_err(|error| {
        let remark = format!("the body is not a list of broker names: {error}");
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

fn sync_state(node: &Admin) -> SyncState {
    let group = &node.routing.group;
    let in_sync = node.routing.acks.in_sync();
    let unreachable = group.disconnected_peers();
    let addresses = addresses(node);
    let broker_id = |id: NodeId| {
        if id == node.id() && node.config.is_master_slave() {
            return 0;
        }
        let announced = node.routing.names.announced(id);
        announced.map_or(id, |info| info.broker_id)
    };
    let members = group.view().borrow().members.clone();
    let replicas = addresses
        .iter()
        .filter(|(id, _)| members.contains(id))
        .map(|(id, address)| {
            let replica = Replica {
                alive: !unreachable.contains(id),
                broker_address: address.clone(),
                broker_id: broker_id(*id),
                broker_name: node.config.broker_name.clone(),
            };
            (in_sync.contains(id), replica)
        });
    let (there, others): (Vec<_>, Vec<_>) = replicas.partition(|(in_sync, _)| *in_sync);
    let only =
        |replicas: Vec<(bool, Replica)>| replicas.into_iter().map(|(_, replica)| replica).collect();
    let epoch = current_epoch(node);
    SyncState {
        in_sync_replicas: only(there),
        master_address: addresses.get(&node.id()).cloned().unwrap_or_default(),
        master_broker_id: broker_id(node.id()),
        master_epoch: epoch,
        not_in_sync_replicas: only(others),
        sync_state_set_epoch: epoch,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_fits_a_java_int_and_follows_elections() {
        let promoted = (0..64)
            .map(|bit| 1 << bit)
            .find(|term| epoch_of(*term) == 2);
        for (term, master_slave, expected) in [
            (7, false, 7),
            (7, true, 0),
            (promoted.unwrap() + 99, true, 2),
            ((3 << 42) + (1 << 31) + 7, false, 7),
            ((3 << 42) + (1 << 31) + 8, false, 8),
        ] {
            assert_eq!(rocketmq_epoch(term, master_slave), expected, "{term}");
        }
    }
}
