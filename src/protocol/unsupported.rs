//! The reply to request codes that the broker does not implement.

use super::codes::response;
use super::frame::Reply;

/// Returns RocketMQ's "not supported" reply. For known admin requests, the remark adds the reason.
pub fn reply(code: i32) -> Reply {
    let reason = reason(code)
        .map(|reason| format!(": {reason}"))
        .unwrap_or_default();
    Reply::new(response::REQUEST_CODE_NOT_SUPPORTED)
        .with_remark(format!(" request type {code} not supported{reason}"))
}

fn reason(code: i32) -> Option<&'static str> {
    Some(match code {
        50..=54 | 3001..=3010 => {
            "there are no accounts and no ACLs; adminWhitelist says who may change things"
        }
        100..=102 | 219 => {
            "only the name servers that are built into the nodes keep keys and values"
        }
        225 => "groups are set one at a time, with updateSubGroup",
        306 => "there is nothing to do, since the index of a queue is deleted with its messages",
        318 => "a name server has no settings that can be changed while it runs",
        354 | 355 | 200_056 => {
            "nothing is kept in RocksDB; exportMetadata writes topics and groups to a file"
        }
        513 => "there are no static topics",
        902 | 903 => "there are no broker containers; each node is started with `quorumlog serve`",
        908 => "Raft decides what a replica keeps, there is no flush offset to reset",
        1009 | 1010 => "there is no controller with settings of its own; see getBrokerConfig",
        2001..=2004 => {
            "there is no tiered or cold storage to tune; readers of old messages share the disk evenly"
        }
        5001 => "there is only one engine for timers",
        200_070..=200_079 => "there are no lite topics",
        _ => return None,
    })
}
