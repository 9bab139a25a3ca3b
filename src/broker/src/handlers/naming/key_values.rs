//! The name server's key-value configuration (`mqadmin updateKvConfig`).
//!
//! The entries are stored in the local group's log, so all nodes return the same values.

use quorumlog_api::Failure;
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_store::{Command, READER_BEGINNINGS};
use serde_json::json;

use crate::handlers::context::Context;
use crate::handlers::context::errors::truncate_for_remark;
use crate::routing::endpoint::Prepared;
use crate::routing::request::Request;

/// Maximum size in bytes of one entry in the name server's key-value table: namespace, key and
/// value together.
const KEY_VALUE_BYTES_MAX: usize = 16 * 1024;
/// Maximum total size in bytes of all entries in the name server's key-value table.
const KEY_VALUES_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Prepares the write that stores an entry (`PUT_KV_CONFIG`) or deletes it (`DELETE_KV_CONFIG`).
pub(super) fn set(node: &Context, request: &Request) -> Result<Prepared, Failure> {
    let ext = &request.frame().header.ext;
    let text = |name| ext.required(name).map(str::to_string);
    let (namespace, key) = (text("namespace")?, text("key")?);
    let value = (request.frame().header.code == code::PUT_KV_CONFIG)
        .then(|| text("value"))
        .transpose()?;
    let bytes = namespace.len() + key.len() + value.as_ref().map_or(0, String::len);
    // The broker's own records have a separate limit.
    let stored: usize = node.store.settings(|settings| {
        let tables = settings.key_values.iter();
        tables
            .filter(|(name, _)| *name != READER_BEGINNINGS || namespace == READER_BEGINNINGS)
            .flat_map(|(name, table)| {
                table
                    .iter()
                    .map(|(key, value)| name.len() + key.len() + value.len())
            })
            .sum()
    });
    if bytes > KEY_VALUE_BYTES_MAX || (value.is_some() && stored + bytes > KEY_VALUES_BYTES_MAX) {
        let remark = format!(
            "the entry has {bytes} bytes (limit {KEY_VALUE_BYTES_MAX}), and the stored entries \
             have {stored} bytes (limit {KEY_VALUES_BYTES_MAX} in total)"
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

/// Returns the value of one key in the name server's key-value table.
pub(super) fn get(node: &Context, request: &Request) -> Result<Reply, Failure> {
    let ext = &request.frame().header.ext;
    let (namespace, key) = (ext.required("namespace")?, ext.required("key")?);
    let value = node
        .store
        .settings(|settings| settings.key_values.get(namespace)?.get(key).cloned());
    let [namespace, key] = [namespace, key].map(truncate_for_remark);
    let remark = || format!("No config item, Namespace: {namespace} Key: {key}");
    let value = value.ok_or_else(|| (response::QUERY_NOT_FOUND, remark()))?;
    Ok(Reply::new(response::SUCCESS).with("value", value))
}

/// Returns all key-value entries of a namespace.
pub(super) fn list(node: &Context, request: &Request) -> Result<Reply, Failure> {
    let namespace = request.frame().header.ext.required("namespace")?;
    let table = node
        .store
        .settings(|settings| settings.key_values.get(namespace).cloned());
    let namespace = truncate_for_remark(namespace);
    let remark = || format!("No config item, Namespace: {namespace}");
    let table = table.ok_or_else(|| (response::QUERY_NOT_FOUND, remark()))?;
    Ok(Reply::new(response::SUCCESS).with_body(json!({"table": table}).to_string()))
}
