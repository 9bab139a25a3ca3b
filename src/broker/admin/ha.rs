//! Master/slave replication requests.
//!
//! A slave joins its master with `EXCHANGE_BROKER_HA_INFO`. `GET_BROKER_HA_STATUS` reports the
//! replication state to operators (`mqadmin haStatus`).

use std::collections::BTreeMap;

use quorumlog_raft::{NodeId, NodeName, Role};

use crate::api::{Refusal, RequestKind};
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Placement, admin_read};
use crate::cluster::request::Request;
use crate::config::{BrokerRole, check_address};
use crate::protocol::body::json;
use crate::protocol::body::replicas::{HaConnection, HaStatus};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    Endpoint::read(
        RequestKind::Admin(code::EXCHANGE_BROKER_HA_INFO),
        Placement::FreshRead,
        Audience::Admin,
        |node, request| admin_read(add_slave(node, request)),
    ),
    Endpoint::read(
        RequestKind::Admin(code::GET_BROKER_HA_STATUS),
        Placement::ThisNode,
        Audience::Observer,
        |node, _| admin_read(ha_status(node)),
    ),
];

/// Maximum number of slaves. Every broker that joins with an empty data directory gets a new node
/// id and stays a member until it is removed.
const SLAVES_MAX: usize = 32;

/// Checks that a broker may join this node. A master accepts slaves. A leader in controller mode
/// accepts brokers with the same `controllerAddr`, which the caller passes as `controllers`.
fn check_mode(node: &Node, controllers: Option<&str>) -> Result<(), String> {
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

/// Adds a slave as a Raft learner, and assigns it a node id on its first request. A slave whose log
/// belongs to another Raft group is rejected.
async fn add_slave(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let refuse = |remark: String| (response::SYSTEM_ERROR, remark);
    let ext = &request.frame().header.ext;
    let own = &node.config.group;
    check_mode(node, ext.text("controllerAddr")).map_err(refuse)?;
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
    let group = &node.cluster.group;
    let slave = match (ext.text("group"), ext.i64("slaveNode")) {
        (Some(theirs), _) if theirs != own.name => {
            return Err(refuse(format!(
                "the master at {} has a different log ({}) from this slave ({theirs}), because one of them was bootstrapped again. To keep \
                 this slave's messages, make it the master; to keep the master's messages, empty this slave's data directory",
                node.address(),
                own.name
            ))
            .into());
        }
        (Some(_), Ok(Some(slave))) => {
            let slave = NodeId::try_from(slave).unwrap_or_default();
            if own.peers.contains_key(&slave) || !group.view().borrow().members.contains(&slave) {
                return Err(refuse(format!(
                    "the master at {} has no slave {}: the slave was removed, or its data directory is a copy. Empty the slave's data directory to join again",
                    node.address(),
                    NodeName(slave)
                ))
                .into());
            }
            slave
        }
        _ if group.view().borrow().members.len() > SLAVES_MAX => {
            return Err(refuse(format!(
                "the limit of {SLAVES_MAX} slaves is reached: remove lost slaves with mqadmin cleanBrokerMetadata"
            ))
            .into());
        }
        _ => {
            let known = node.store.nodes().into_iter().map(|node| node.node).max();
            group.new_id(known.unwrap_or_default())
        }
    };
    let joined = group.add_learner(slave, address).await;
    joined.map_err(Refusal::Busy)?;
    Ok(Reply::new(response::SUCCESS)
        .with("group", &own.name)
        .with("masterNode", own.node)
        .with("masterHaAddress", &own.peers[&own.node])
        .with("masterAddress", node.address())
        .with("slaveNode", slave))
}

/// Returns the client address of each node that has announced one.
pub(crate) fn addresses(node: &Node) -> BTreeMap<NodeId, String> {
    let nodes = node.store.nodes().into_iter();
    nodes.map(|node| (node.node, node.address)).collect()
}

async fn ha_status(node: &Node) -> Result<Reply, Refusal> {
    let group = &node.cluster.group;
    let status = group.status().await;
    let in_sync = node.cluster.acks.in_sync();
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
