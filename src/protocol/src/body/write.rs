//! Encoding of response bodies. The JSON has no white space, because one client parses it by
//! splitting at commas and colons. Members are in alphabetical order, as in RocketMQ.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{MessageQueue, RouteBroker, TopicRoute};
use crate::names::FRONT;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BrokerData<'a> {
    broker_addrs: &'a BTreeMap<u64, String>,
    broker_name: &'a str,
    cluster: &'a str,
    enable_acting_master: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct QueueData<'a> {
    broker_name: &'a str,
    perm: i32,
    read_queue_nums: i32,
    topic_sys_flag: i32,
    write_queue_nums: i32,
}

/// A map that is always empty.
#[derive(Serialize)]
struct Empty {}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Route<'a> {
    broker_datas: Vec<BrokerData<'a>>,
    filter_server_table: Empty,
    queue_datas: Vec<QueueData<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Cluster<'a> {
    broker_addr_table: BTreeMap<&'a str, BrokerData<'a>>,
    cluster_addr_table: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

#[derive(Serialize)]
struct LockedQueues<'a> {
    #[serde(rename = "lockOKMQSet")]
    queues: &'a [MessageQueue],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ConsumerIds<'a> {
    consumer_id_list: &'a [String],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TopicList<'a> {
    topic_list: &'a [String],
}

/// A topic's configuration in `GET_ALL_TOPIC_CONFIG` and `UPDATE_AND_CREATE_TOPIC_LIST`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicSettings {
    /// Topic attributes. In a request, `+key` sets an attribute and `-key` removes it.
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
    /// Whether the topic is marked as ordered.
    #[serde(default)]
    pub order: bool,
    /// Permission bits of the topic: 4 is read, 2 is write, 1 is inherit.
    pub perm: u32,
    /// Number of queues offered to consumers.
    pub read_queue_nums: u32,
    /// RocketMQ's `TopicFilterType`, such as `SINGLE_TAG`.
    #[serde(default)]
    pub topic_filter_type: String,
    /// Topic name.
    pub topic_name: String,
    /// RocketMQ's system flags of the topic.
    #[serde(default)]
    pub topic_sys_flag: i32,
    /// Number of queues offered to producers.
    pub write_queue_nums: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DataVersion {
    counter: u64,
    state_version: u64,
    timestamp: i64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TopicTable<'a> {
    data_version: DataVersion,
    topic_config_table: BTreeMap<&'a str, &'a TopicSettings>,
    topic_queue_mapping_detail_map: Empty,
    topic_queue_mapping_info_map: Empty,
}

impl<'a> TopicTable<'a> {
    fn new(topics: &'a [TopicSettings], version: u64, term: u64, now_ms: i64) -> TopicTable<'a> {
        let rows = topics.iter();
        TopicTable {
            data_version: DataVersion {
                counter: version,
                state_version: term,
                timestamp: now_ms,
            },
            topic_config_table: rows.map(|topic| (&*topic.topic_name, topic)).collect(),
            topic_queue_mapping_detail_map: Empty {},
            topic_queue_mapping_info_map: Empty {},
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RegisteredBroker<'a> {
    filter_server_list: [&'a str; 0],
    topic_config_serialize_wrapper: TopicTable<'a>,
}

#[derive(Serialize)]
struct Table<'a> {
    table: &'a BTreeMap<String, String>,
}

/// Encodes a body as compact JSON.
///
/// # Panics
///
/// Panics if `body` contains a map whose keys are neither strings nor numbers.
pub fn json(body: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(body).expect("all map keys are strings or numbers")
}

/// Returns the response body of `LOCK_BATCH_MQ`.
pub fn locked_queues(queues: &[MessageQueue]) -> Vec<u8> {
    json(&LockedQueues { queues })
}

/// Returns the response body of `GET_CONSUMER_LIST_BY_GROUP`.
pub fn consumer_ids(ids: &[String]) -> Vec<u8> {
    json(&ConsumerIds {
        consumer_id_list: ids,
    })
}

impl TopicRoute {
    /// Encodes the body of a route reply. Pass `false` as `quoted_ids` for older clients, which
    /// cannot parse quoted broker ids.
    pub fn encode(&self, quoted_ids: bool) -> Vec<u8> {
        let body = topic_route(&self.brokers);
        if quoted_ids {
            return body;
        }
        with_bare_ids(body, &self.brokers)
    }
}

/// Returns the response body of `GET_ROUTEINFO_BY_TOPIC`, with quoted broker ids and sorted by
/// broker name.
pub fn topic_route(brokers: &[RouteBroker]) -> Vec<u8> {
    let mut sorted: Vec<&RouteBroker> = brokers.iter().collect();
    sorted.sort_by(|a, b| a.name.cmp(&b.name));
    json(&Route {
        broker_datas: sorted.iter().map(|broker| broker_data(broker)).collect(),
        filter_server_table: Empty {},
        queue_datas: sorted
            .iter()
            .map(|broker| QueueData {
                broker_name: &broker.name,
                perm: broker.perm,
                read_queue_nums: broker.read_queue_nums,
                topic_sys_flag: broker.topic_sys_flag,
                write_queue_nums: broker.write_queue_nums,
            })
            .collect(),
    })
}

/// Returns the response body of `GET_BROKER_CLUSTER_INFO`.
///
/// Write fronts have an address but belong to no cluster, so tools list each broker group once.
pub fn cluster_info(brokers: &[RouteBroker]) -> Vec<u8> {
    let mut cluster_addr_table: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for broker in brokers.iter().filter(|broker| !broker.name.contains(FRONT)) {
        let names = cluster_addr_table.entry(&broker.cluster).or_default();
        names.insert(&broker.name);
    }
    json(&Cluster {
        broker_addr_table: brokers
            .iter()
            .map(|broker| (broker.name.as_str(), broker_data(broker)))
            .collect(),
        cluster_addr_table,
    })
}

/// Removes the quotes around the broker ids in a route or cluster body, to match the non-standard
/// JSON that RocketMQ writes.
pub fn with_bare_ids(body: Vec<u8>, brokers: &[RouteBroker]) -> Vec<u8> {
    let mut text = String::from_utf8(body).expect("JSON is text");
    for broker in brokers {
        let quoted = String::from_utf8(json(&broker.addresses)).expect("JSON is text");
        let ids = broker.addresses.keys();
        let bare = ids.fold(quoted.clone(), |text, id| {
            text.replace(&format!("\"{id}\":"), &format!("{id}:"))
        });
        text = text.replace(&quoted, &bare);
    }
    text.into_bytes()
}

/// Returns the response body of `GET_ALL_TOPIC_LIST_FROM_NAMESERVER`.
pub fn topic_list(topics: &[String]) -> Vec<u8> {
    json(&TopicList { topic_list: topics })
}

/// Returns the response body of `GET_ALL_TOPIC_CONFIG`. `version` must change whenever a topic
/// changes, and `now_ms` is the timestamp of that version.
pub fn topic_table(topics: &[TopicSettings], version: u64, now_ms: i64) -> Vec<u8> {
    json(&TopicTable::new(topics, version, 0, now_ms))
}

/// Returns the body of `REGISTER_BROKER`. If two brokers register with the same id, a name server
/// keeps the broker with the higher `term`.
pub fn registration(topics: &[TopicSettings], version: u64, term: u64, now_ms: i64) -> Vec<u8> {
    json(&RegisteredBroker {
        filter_server_list: [],
        topic_config_serialize_wrapper: TopicTable::new(topics, version, term, now_ms),
    })
}

/// Returns the response body of `GET_BROKER_RUNTIME_INFO`.
pub fn runtime_info(table: &BTreeMap<String, String>) -> Vec<u8> {
    json(&Table { table })
}

fn broker_data(broker: &RouteBroker) -> BrokerData<'_> {
    BrokerData {
        broker_addrs: &broker.addresses,
        broker_name: &broker.name,
        cluster: &broker.cluster,
        enable_acting_master: false,
    }
}
