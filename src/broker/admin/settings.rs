//! Settings read and changed by request: the configuration, the permission to write, the name server's keys and values.

use quorumlog_raft::WriteKind;
use serde_json::json;

use crate::broker::context::errors::truncate_for_remark;
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Placement, Prepare, Prepared};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::Request;
use crate::config::live::{Values, as_properties, read_changes};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::protocol::permission::{PERM_READ, PERM_READ_WRITE};
use crate::store::Command;

/// Of namespace, key and value together; and of all of them.
const KEY_VALUE_BYTES_MAX: usize = 16 * 1024;
const KEY_VALUES_BYTES_MAX: usize = 2 * 1024 * 1024;

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    change(
        code::UPDATE_BROKER_CONFIG,
        "UPDATE_BROKER_CONFIG",
        update_config,
    ),
    Endpoint::read(
        code::GET_BROKER_CONFIG,
        "GET_BROKER_CONFIG",
        Placement::ThisNode,
        Audience::Observer,
        |node, _| Box::pin(async { Ok(config(node)) }),
    ),
];

pub const NAME_SERVER_ENDPOINTS: &[Endpoint<Node>] = &[
    change(code::PUT_KV_CONFIG, "PUT_KV_CONFIG", set_value),
    change(code::DELETE_KV_CONFIG, "DELETE_KV_CONFIG", set_value),
    Endpoint::read(
        code::GET_KV_CONFIG,
        "GET_KV_CONFIG",
        Placement::FreshRead,
        Audience::Observer,
        |node, request| Box::pin(async { value(node, request) }),
    ),
    Endpoint::read(
        code::GET_KVLIST_BY_NAMESPACE,
        "GET_KVLIST_BY_NAMESPACE",
        Placement::FreshRead,
        Audience::Observer,
        |node, request| Box::pin(async { values(node, request) }),
    ),
    permission(code::WIPE_WRITE_PERM_OF_BROKER, "WIPE_WRITE_PERM_OF_BROKER"),
    permission(code::ADD_WRITE_PERM_OF_BROKER, "ADD_WRITE_PERM_OF_BROKER"),
    Endpoint::read(
        code::GET_NAMESRV_CONFIG,
        "GET_NAMESRV_CONFIG",
        Placement::ThisNode,
        Audience::Observer,
        |node, _| Box::pin(async { Ok(name_server_config(node.config.namesrv_port)) }),
    ),
];

const fn change(code: i32, name: &'static str, prepare: Prepare<Node>) -> Endpoint<Node> {
    Endpoint::write(
        code,
        name,
        WriteKind::State,
        Audience::Admin,
        prepare,
        |_, _, _, _| Ok(Reply::new(response::SUCCESS)),
    )
}

const fn permission(code: i32, name: &'static str) -> Endpoint<Node> {
    Endpoint::write(
        code,
        name,
        WriteKind::State,
        Audience::Admin,
        set_permission,
        |node, request, _, _| Ok(topics_changed(request, node.store.topic_names().len())),
    )
}

fn update_config(_: &Node, request: &Request) -> Result<Prepared, Refusal> {
    let changes = read_changes(&String::from_utf8_lossy(&request.frame.body));
    Ok(Command::SetConfig(changes.map_err(|why| (response::NO_PERMISSION, why))?).into())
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

pub fn name_server_config(port: u16) -> Reply {
    Reply::new(response::SUCCESS)
        .with_body(format!("listenPort={port}\norderMessageEnable=false\n"))
}

fn set_permission(node: &Node, request: &Request) -> Result<Prepared, Refusal> {
    if request.frame.header.ext.required("brokerName")? != node.config.broker_name {
        return Ok(topics_changed(request, 0).into());
    }
    let value = match request.code() {
        code::WIPE_WRITE_PERM_OF_BROKER => PERM_READ.to_string(),
        // As the file says.
        _ if node.config.permission & PERM_READ_WRITE == PERM_READ_WRITE => String::new(),
        _ => PERM_READ_WRITE.to_string(),
    };
    Ok(Command::SetConfig(Values::from([("brokerPermission".into(), value)])).into())
}

/// The reply to 205 and 327.
pub fn topics_changed(request: &Request, count: usize) -> Reply {
    let field = match request.code() {
        code::WIPE_WRITE_PERM_OF_BROKER => "wipeTopicCount",
        _ => "addTopicCount",
    };
    Reply::new(response::SUCCESS).with(field, count)
}

fn set_value(node: &Node, request: &Request) -> Result<Prepared, Refusal> {
    let text = |name| request.frame.header.ext.required(name).map(str::to_string);
    let (namespace, key) = (text("namespace")?, text("key")?);
    let value = (request.code() == code::PUT_KV_CONFIG)
        .then(|| text("value"))
        .transpose()?;
    let bytes = namespace.len() + key.len() + value.as_ref().map_or(0, String::len);
    let taken: usize = node.store.settings(|settings| {
        let tables = settings.key_values.iter();
        tables
            .flat_map(|(name, table)| {
                table
                    .iter()
                    .map(|(key, value)| name.len() + key.len() + value.len())
            })
            .sum()
    });
    if bytes > KEY_VALUE_BYTES_MAX || (value.is_some() && taken + bytes > KEY_VALUES_BYTES_MAX) {
        let remark = format!(
            "a key with its value may have {KEY_VALUE_BYTES_MAX} bytes and has {bytes}; all may have {KEY_VALUES_BYTES_MAX} and have {taken}"
        );
        return Err((response::INVALID_PARAMETER, remark).into());
    }
    Ok(Command::SetKeyValue {
        namespace,
        key,
        value,
    }
    .into())
}

fn value(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let ext = &request.frame.header.ext;
    let (namespace, key) = (ext.required("namespace")?, ext.required("key")?);
    let value = node
        .store
        .settings(|settings| settings.key_values.get(namespace)?.get(key).cloned());
    let remark = || {
        format!(
            "No config item, Namespace: {} Key: {}",
            truncate_for_remark(namespace),
            truncate_for_remark(key)
        )
    };
    Ok(Reply::new(response::SUCCESS).with(
        "value",
        value.ok_or_else(|| (response::QUERY_NOT_FOUND, remark()))?,
    ))
}

fn values(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let namespace = request.frame.header.ext.required("namespace")?;
    let table = node
        .store
        .settings(|settings| settings.key_values.get(namespace).cloned());
    let remark = || {
        format!(
            "No config item, Namespace: {}",
            truncate_for_remark(namespace)
        )
    };
    let table = table.ok_or_else(|| (response::QUERY_NOT_FOUND, remark()))?;
    Ok(Reply::new(response::SUCCESS).with_body(json!({"table": table}).to_string()))
}
