//! Reads and changes the broker's configuration at run time (`mqadmin updateBrokerConfig`).
//!
//! Changes are stored in the log, so they apply to every node and override its configuration file.

use quorumlog_raft::WriteKind;
use serde_json::json;

use crate::api::{Refusal, RequestKind};
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Placement, Prepared, admin_read, done, needs};
use crate::cluster::request::Request;
use crate::config::live::{as_properties, read_changes};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::store::Command;

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    Endpoint::write(
        RequestKind::Admin(code::UPDATE_BROKER_CONFIG),
        WriteKind::State,
        Audience::Admin(needs::update_cluster),
        update_config,
        done,
    ),
    Endpoint::read(
        RequestKind::Admin(code::GET_BROKER_CONFIG),
        Placement::ThisNode,
        Audience::Observer(needs::get_cluster),
        |node, _| admin_read(async { Ok(config(node)) }),
    ),
];

fn update_config(_: &Node, request: &Request) -> Result<Prepared, Refusal> {
    let changes = read_changes(&String::from_utf8_lossy(&request.frame().body));
    let changes = changes.map_err(|why| (response::NO_PERMISSION, why))?;
    let caller = request.caller.address.ip().to_canonical().to_string();
    Ok(Command::SetConfig { changes, caller }.into())
}

fn config(node: &Node) -> Reply {
    let mut values = node.live().values();
    let leads = node.cluster.group.view().borrow().leader == Some(node.id());
    values.insert("brokerRole".into(), node.config.role(leads).into());
    if leads {
        values.insert("brokerId".into(), "0".into());
    }
    let text = as_properties(&values);
    let version = json!({"counter": crc32c::crc32c(text.as_bytes()), "stateVersion": 0, "timestamp": node.boot_ms});
    Reply::new(response::SUCCESS)
        .with("version", version)
        .with_body(text)
}
