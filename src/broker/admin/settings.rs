//! Reads and changes the broker's configuration at run time (`mqadmin updateBrokerConfig`).
//!
//! Changes are stored in the log, so they apply to every node and override its configuration file.

use serde_json::json;

use super::Admin;
use crate::api::Refusal;
use crate::cluster::endpoint::{Endpoint, Prepared, admin};
use crate::cluster::request::Request;
use crate::config::live::{OVERRIDDEN, as_properties, read_changes};
use crate::protocol::codes::response;
use crate::protocol::frame::Reply;
use crate::store::Command;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(UPDATE_BROKER_CONFIG => write update_config, Admin(update_cluster)),
    admin!(GET_BROKER_CONFIG => read config, Observer(get_cluster), ThisNode),
];

fn update_config(_: &Admin, request: &Request) -> Result<Prepared, Refusal> {
    let changes = read_changes(&String::from_utf8_lossy(&request.frame().body));
    let changes = changes.map_err(|why| (response::NO_PERMISSION, why.to_string()))?;
    let caller = request.caller.address.ip().to_canonical().to_string();
    Ok(Command::SetConfig { changes, caller }.into())
}

fn config(node: &Admin, request: &Request) -> Result<Reply, Refusal> {
    let mut values = node.live().values();
    let leads = node.cluster.group.view().borrow().leader == Some(node.id());
    values.insert("brokerRole".into(), node.config.role(leads).into());
    if leads {
        values.insert("brokerId".into(), "0".into());
    }
    let text = as_properties(&values);
    let counter = crc32c::crc32c(text.as_bytes());
    let version = json!({"counter": counter, "stateVersion": 0, "timestamp": node.boot_ms});
    let mut reply = Reply::new(response::SUCCESS).with("version", version);
    if request.frame().header.ext.text(OVERRIDDEN).is_some() {
        let changed = node.store.settings(|settings| settings.config.clone());
        let mut configured = node.config.values();
        configured.retain(|key, _| changed.contains_key(key));
        reply = reply.with(OVERRIDDEN, as_properties(&configured));
    }
    Ok(reply.with_body(text))
}
