//! Master/slave replication requests.
//!
//! A slave joins its master with `EXCHANGE_BROKER_HA_INFO`. `GET_BROKER_HA_STATUS` reports the
//! replication state to operators (`mqadmin haStatus`).

use std::collections::BTreeMap;

use quorumlog_api::Failure;
use quorumlog_config::{BrokerRole, check_address};
use quorumlog_protocol::body::json;
use quorumlog_protocol::body::replicas::{HaConnection, HaStatus};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::Reply;
use quorumlog_raft::log::{base_name, supersedes};
use quorumlog_raft::{NodeId, Role, candidate_of, is_remote};

use super::Admin;
use crate::routing::endpoint::{Endpoint, admin};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(EXCHANGE_BROKER_HA_INFO => read async add_slave, Peer, FreshRead),
    admin!(GET_BROKER_HA_STATUS => read async ha_status, Observer(get_cluster), ThisNode),
];

/// Extension field of `GET_BROKER_HA_STATUS` that requests only the identity of the process.
pub(crate) const IDENTIFY: &str = "identify";

/// Extension fields of `EXCHANGE_BROKER_HA_INFO`, by which a slave joins its master.
pub(crate) mod exchange {
    /// In the request of a remote replica: the group name at the main site.
    pub(crate) const ASYNC_LEARNER_OF: &str = "asyncLearnerOf";
    /// The node id of the slave. The first request of a slave has none.
    pub(crate) const SLAVE_NODE: &str = "slaveNode";
    /// In the response: the node id of the master.
    pub(crate) const MASTER_NODE: &str = "masterNode";
    /// In the response: the peer address of the master.
    pub(crate) const MASTER_HA_ADDRESS: &str = "masterHaAddress";
}

/// Maximum number of slaves. Every broker that joins with an empty data directory gets a new node
/// id and stays a member until it is removed.
const SLAVES_MAX: usize = 32;

/// Checks that a broker may join this node. A master accepts slaves. A leader in controller mode
/// accepts brokers with the same `controllerAddr`, which the caller passes as `controllers`.
fn check_mode(node: &Admin, controllers: Option<&str>) -> Result<(), String> {
    let why = match (node.config.controllers.as_deref(), controllers) {
        (Some(ours), Some(theirs)) if ours == theirs => return Ok(()),
        (None, None) if node.config.role == Some(BrokerRole::Master) => return Ok(()),
        (Some(ours), _) => &format!(
            "accepts only brokers with enableControllerMode=true and controllerAddr={ours}"
        ),
        (None, Some(_)) => "is not in controller mode: remove enableControllerMode",
        (None, None) => {
            "does not accept slaves: it is not configured as a master (brokerRole, haListenPort)"
        }
    };
    Err(format!("{} {why}", node.address()))
}

/// Like [`check_mode`], for a remote replica of the Raft group `group`.
fn check_remote(node: &Admin, controllers: Option<&str>, group: &str) -> Result<(), String> {
    let (config, own) = (&node.config, &node.config.group);
    if controllers.is_some() || config.controllers.is_some() {
        return check_mode(node, controllers);
    }
    // A single broker has no peer address.
    let why = if config.is_master_slave() || check_address(&own.peers[&own.node]).is_err() {
        "accepts a remote replica only in DLedger or controller mode".to_string()
    } else if base_name(&own.name) != base_name(group) {
        format!("has dLegerGroup={}, not {group}", base_name(&own.name))
    } else {
        return Ok(());
    };
    Err(format!("{} {why}", node.address()))
}

/// Allocates the id of a new slave, learner or remote replica.
fn new_id(node: &Admin, wants_remote: bool) -> NodeId {
    let announced = node.store.nodes().into_iter().map(|node| node.node);
    let known = announced.filter(|id| is_remote(*id) == wants_remote).max();
    match wants_remote {
        true => node.routing.group.new_remote_id(known.unwrap_or_default()),
        false => node.routing.group.new_id(known.unwrap_or_default()),
    }
}

/// Adds a slave as a Raft learner, and assigns it a node id on its first request. A new slave
/// replaces the unreachable members that had its `brokerId`.
async fn add_slave(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let refuse = |remark: String| (response::SYSTEM_ERROR, remark);
    // An empty broker of the original would adopt the copy, and serve it to real clients.
    if node.routing.group.is_rehearsal() {
        let why = "this broker is a rehearsal, and accepts no replica: check namesrvAddr";
        return Err(refuse(why.to_string()).into());
    }
    let ext = &request.frame().header.ext;
    let own = &node.config.group;
    let (controllers, remote_of) = (
        ext.text("controllerAddr"),
        ext.text(exchange::ASYNC_LEARNER_OF),
    );
    match remote_of {
        Some(group) => check_remote(node, controllers, group).map_err(refuse)?,
        None => check_mode(node, controllers).map_err(refuse)?,
    }
    let name = ext
        .required("brokerName")
        .map_err(|e| refuse(e.to_string()))?;
    let address = ext
        .required("slaveHaAddress")
        .map_err(|e| refuse(e.to_string()))?;
    check_address(address).map_err(|why| refuse(format!("slaveHaAddress: {why}")))?;
    if name != node.config.broker_name {
        let ours = &node.config.broker_name;
        return Err(refuse(format!("this is the master of {ours}, not of {name}")).into());
    }
    let group = &node.routing.group;
    let known = ext.i64(exchange::SLAVE_NODE)?.map(|id| id.unsigned_abs());
    let mut replaced = Vec::new();
    if known.is_some_and(|slave| is_remote(slave) != remote_of.is_some()) {
        return Err(refuse("slaveNode is invalid".into()).into());
    }
    if let Some(slave) = known {
        check_returning(node, slave, ext.text("group").unwrap_or_default(), address)
            .await
            .map_err(refuse)?;
    } else if let Some(broker_id) = ext.i64("brokerId")?.filter(|_| remote_of.is_none()) {
        replaced = holders_of(node, broker_id.unsigned_abs(), address)
            .await
            .map_err(refuse)?;
    }
    let members = group.view().borrow().members.clone();
    if !known.is_some_and(|slave| members.contains(&slave))
        && members.len() > SLAVES_MAX + replaced.len()
    {
        return Err(refuse(format!(
            "the limit of {SLAVES_MAX} slaves is reached: remove lost slaves with `quorumlog \
             replica remove BROKER_ID`"
        ))
        .into());
    }
    let slave = known.unwrap_or_else(|| new_id(node, remote_of.is_some()));
    group
        .add_learner(slave, address)
        .await
        .map_err(|error| Failure::Busy(error.to_string()))?;
    for old in replaced {
        group
            .remove_learner(old)
            .await
            .map_err(|error| Failure::Busy(error.to_string()))?;
    }
    Ok(Reply::new(response::SUCCESS)
        .with("group", group.name())
        .with(exchange::MASTER_NODE, own.node)
        .with(exchange::MASTER_HA_ADDRESS, &own.peers[&own.node])
        .with("masterAddress", node.address())
        .with(exchange::SLAVE_NODE, slave))
}

/// Checks that a slave with the identity `slave` of the log `group` may replicate to `address`.
async fn check_returning(
    node: &Admin,
    slave: NodeId,
    group: &str,
    address: &str,
) -> Result<(), String> {
    let (own, name) = (&node.config.group, node.routing.group.name());
    if supersedes(&name, group) {
        return Err(format!(
            "the group was recovered as {name}, and this broker's data directory belongs to the \
             group before that recovery. It cannot rejoin, and may hold the only copy of messages \
             that the recovery lost. Move it to a safe place, and start this broker with an empty \
             directory (docs/guides/runbooks.md#recover-from-the-last-surviving-node)"
        ));
    }
    if group != name {
        return Err(format!(
            "the master has a different log ({name}) from this slave ({group}). Each log may hold \
             the only copy of some messages (docs/guides/runbooks.md#resolve-two-different-logs)"
        ));
    }
    let original = match node.routing.group.responding_at(slave).await {
        _ if own.peers.contains_key(&slave) => "the master".to_string(),
        _ if slave == 0 || slave != candidate_of(slave) => {
            return Err("slaveNode is invalid".into());
        }
        Some(original) if original != address => format!("the slave at {original}"),
        _ => return Ok(()),
    };
    Err(format!(
        "{original} has the same identity as this broker, because a data directory was copied. \
         Stop the broker that runs on the copy, and start it with a new, empty directory"
    ))
}

/// Returns the slaves that have `broker_id`. Fails if one responds at another address than
/// `address`, because clients would find only one of the two.
async fn holders_of(node: &Admin, broker_id: u64, address: &str) -> Result<Vec<NodeId>, String> {
    let group = &node.routing.group;
    let view = group.view().borrow().clone();
    let mut holders = node.store.nodes();
    let is_slave = |id| view.members.contains(&id) && !view.voters.contains(&id);
    holders.retain(|holder| holder.broker_id == broker_id && is_slave(holder.node));
    for holder in &holders {
        let responding = group.responding_at(holder.node).await;
        if responding.is_some_and(|at| at != address) {
            return Err(format!(
                "the slave at {} has brokerId={broker_id} too: give each slave a unique brokerId, \
                 or stop that slave to replace it",
                holder.address
            ));
        }
    }
    Ok(holders.into_iter().map(|holder| holder.node).collect())
}

/// Returns the client address of each node that has announced one.
pub(crate) fn addresses(node: &Admin) -> BTreeMap<NodeId, String> {
    let nodes = node.routing.names.data_nodes().into_iter();
    nodes.map(|node| (node.node, node.address)).collect()
}

async fn ha_status(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let group = &node.routing.group;
    if request.frame().header.ext.text(IDENTIFY).is_some() {
        return Ok(Reply::new(response::SUCCESS).with_body(json(&group.process())));
    }
    let status = group.status().await;
    let in_sync = node.routing.acks.in_sync();
    let addresses = addresses(node);
    let slaves = status.replicas.iter().map(|replica| {
        let lag = group.lag(replica.node);
        let has = status.end_position.saturating_sub(lag);
        HaConnection {
            addr: addresses.get(&replica.node).cloned().unwrap_or_default(),
            diff: lag,
            in_sync: in_sync.contains(&replica.node),
            slave_ack_offset: has,
            transfer_from_where: has,
            transferred_byte_in_second: 0,
        }
    });
    let body = HaStatus {
        ha_connection_info: slaves.collect(),
        in_sync_slave_nums: in_sync.len().saturating_sub(1),
        master: status.role == Role::Leader,
        master_commit_log_max_offset: status.end_position,
    };
    Ok(Reply::new(response::SUCCESS).with_body(json(&body)))
}
