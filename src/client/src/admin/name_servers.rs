//! Registrations and settings at a name server.

use std::collections::BTreeMap;

use quorumlog_protocol::body;
use quorumlog_protocol::codes::{request as code, response};

use super::decoding::{field, unless};
use super::nodes::conf;
use crate::rocketmq::BrokerConf;
use crate::{BrokerGroup, Call, RawRequest};

const UPDATE_NAMESRV_CONFIG: i32 = 318;

/// Requests the configuration of a name server.
pub fn name_server_conf() -> Call<BrokerConf> {
    Call::new(RawRequest::new(code::GET_NAMESRV_CONFIG), conf)
}

/// Changes settings, given as Java properties. Only RocketMQ serves it.
pub fn change_name_server(changes: String) -> Call<()> {
    Call::plain(RawRequest::new(UPDATE_NAMESRV_CONFIG).with_body(changes))
}

/// Requests the keys and values of a namespace, if it exists.
pub fn namespace(name: &str) -> Call<Option<BTreeMap<String, String>>> {
    let request = RawRequest::new(code::GET_KVLIST_BY_NAMESPACE).with("namespace", name);
    Call::new(request, |reply| {
        unless(response::QUERY_NOT_FOUND, reply, |reply| {
            field(reply, "table")
        })
    })
}

/// Stores a value in a namespace.
pub fn put_value(namespace: &str, key: &str, value: &str) -> Call<()> {
    let request = RawRequest::new(code::PUT_KV_CONFIG).with("namespace", namespace);
    Call::plain(request.with("key", key).with("value", value))
}

/// Removes the write permission from the routes of a broker group, or restores it.
pub fn permit_writes(broker: &str, is_permitted: bool) -> Call<()> {
    let code = match is_permitted {
        true => code::ADD_WRITE_PERM_OF_BROKER,
        false => code::WIPE_WRITE_PERM_OF_BROKER,
    };
    Call::plain(RawRequest::new(code).with("brokerName", broker))
}

/// Registers a slave without topics for `group`.
pub fn register_slave(group: &BrokerGroup, broker_id: i64, address: &str) -> Call<()> {
    let request = RawRequest::new(code::REGISTER_BROKER)
        .with("clusterName", &group.cluster)
        .with("brokerName", &group.name)
        .with("brokerId", broker_id)
        .with("brokerAddr", address)
        .with("haServerAddr", address)
        .with("enableActingMaster", false)
        .with("compressed", false)
        .with("bodyCrc32", 0);
    Call::plain(request.with_body(body::registration(&[], 0, 0, 0)))
}

/// Removes a lost group from quorumlog's name server.
pub fn forget_group(group: &BrokerGroup) -> Call<()> {
    let request = RawRequest::new(code::UNREGISTER_BROKER)
        .with("clusterName", &group.cluster)
        .with("brokerName", &group.name);
    Call::plain(request.with("brokerAddr", ""))
}
