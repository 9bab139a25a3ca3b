//! The topics that RocketMQ keeps for itself.

use quorumlog_protocol::message::Record;
use quorumlog_protocol::names;

use super::conf::BrokerConf;

/// Returns whether RocketMQ uses a topic only for its own bookkeeping.
pub fn is_internal(topic: &str) -> bool {
    names::is_pending_topic(topic)
        || names::has_system_prefix(topic)
        || topic == names::TRANSACTION_OP_TOPIC
        || topic.starts_with("RMQ_SYS_ROCKSDB_")
}

/// Returns whether a broker with the configuration `conf` creates `topic` without being asked.
pub fn is_built_in(topic: &str, conf: &BrokerConf) -> bool {
    let cluster = conf.value("brokerClusterName").unwrap_or("DefaultCluster");
    names::is_system_topic(topic)
        || [Some(cluster), conf.value("brokerName")].contains(&Some(topic))
        || topic == names::reply_topic(cluster)
}

/// Returns whether a POP record is a checkpoint. Otherwise it is an acknowledgement.
pub fn is_checkpoint(record: &Record<'_>) -> bool {
    record.properties().hot().tags == Some("ck")
}
