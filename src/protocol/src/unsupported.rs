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
        50..=54 => {
            "ACL 1.0 is replaced by ACL 2.0; use createUser and createAcl, or `quorumlog acl \
             import`"
        }
        100..=102 | 219 => "only the nodes' built-in name servers store key-value configuration",
        225 => "update one group at a time with updateSubGroup",
        318 => "the name server has no run-time settings",
        354 | 355 | 200_056 => {
            "RocksDB is not used; exportMetadata writes topics and groups to a file"
        }
        513 => "there are no static topics",
        902 | 903 => "there are no broker containers; each node is started with `quorumlog serve`",
        908 => "replication uses Raft, so there is no flush offset to reset",
        1009 | 1010 => "there is no separate controller configuration; see getBrokerConfig",
        2001..=2004 => {
            "there is no tiered or cold storage to tune; readers of old messages share the disk \
             evenly"
        }
        5001 => "there is only one timer engine",
        200_070..=200_079 => "there are no lite topics",
        _ => return None,
    })
}
