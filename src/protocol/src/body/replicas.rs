//! Response bodies that describe the replicas for admin tools.

use std::collections::BTreeMap;

use serde::Serialize;

/// Response body of `GET_BROKER_HA_STATUS`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HaStatus {
    /// The replication state of each slave.
    pub ha_connection_info: Vec<HaConnection>,
    /// Number of in-sync replicas, excluding the master.
    pub in_sync_slave_nums: usize,
    /// Whether the responding node is the leader.
    pub master: bool,
    /// End position of the responding node's log.
    pub master_commit_log_max_offset: u64,
}

/// The replication state of one slave.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HaConnection {
    /// The slave's client address.
    pub addr: String,
    /// Number of log bytes by which the slave lags.
    pub diff: u64,
    /// Whether the slave is in the in-sync set.
    pub in_sync: bool,
    /// Log position up to which the slave has confirmed entries.
    pub slave_ack_offset: u64,
    /// Log position from which replication continues.
    pub transfer_from_where: u64,
    /// Replication rate in bytes per second. It is not measured, and always 0.
    pub transferred_byte_in_second: u64,
}

/// Response body of `CONTROLLER_GET_SYNC_STATE_DATA`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SyncStates {
    /// The in-sync set of each broker name.
    pub replicas_info_table: BTreeMap<String, SyncState>,
}

/// RocketMQ's `SyncStateSet` of one broker name.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SyncState {
    /// The replicas in the in-sync set.
    pub in_sync_replicas: Vec<Replica>,
    /// The master's client address.
    pub master_address: String,
    /// The master's `brokerId`.
    pub master_broker_id: u64,
    /// Number that increases with each change of master.
    pub master_epoch: i32,
    /// The replicas that are not in the in-sync set.
    pub not_in_sync_replicas: Vec<Replica>,
    /// RocketMQ's version of the in-sync set.
    pub sync_state_set_epoch: i32,
}

/// One replica in a [`SyncState`].
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    /// Whether the replica is reachable.
    pub alive: bool,
    /// The replica's client address.
    pub broker_address: String,
    /// The replica's `brokerId`.
    pub broker_id: u64,
    /// Broker name.
    pub broker_name: String,
}

/// Response body of `CONTROLLER_ELECT_MASTER`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberGroup {
    /// Client addresses by `brokerId`.
    pub broker_addrs: BTreeMap<u64, String>,
    /// Broker name.
    pub broker_name: String,
    /// Cluster name.
    pub cluster: String,
}

/// Response body of `CONTROLLER_GET_BROKER_EPOCH_CACHE`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EpochCache {
    /// The responding node's `brokerId`.
    pub broker_id: u64,
    /// Broker name.
    pub broker_name: String,
    /// Cluster name.
    pub cluster_name: String,
    /// The log range of each epoch.
    pub epoch_list: Vec<Epoch>,
    /// End position of the log.
    pub max_offset: u64,
}

/// The log range that one leader wrote.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Epoch {
    /// End position in the log of the epoch's entries.
    pub end_offset: i64,
    /// The epoch number: the Raft term of its leader, or the number of promotions.
    pub epoch: i32,
    /// Start position in the log of the epoch's entries.
    pub start_offset: u64,
}
