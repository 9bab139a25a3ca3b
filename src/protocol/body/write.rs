//! Writing the bodies of replies. Compact, because one client cuts them at commas and colons; members in
//! RocketMQ's (alphabetical) order.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{MessageQueue, RouteBroker, TopicRoute};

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

/// A topic's settings as 21 tells them and 18 sets them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicSettings {
    /// In a request `+key` sets one, and `-key` removes it.
    #[serde(default)]
    pub attributes: BTreeMap<String, String>,
    #[serde(default)]
    pub order: bool,
    pub perm: u32,
    pub read_queue_nums: u32,
    #[serde(default)]
    pub topic_filter_type: String,
    pub topic_name: String,
    #[serde(default)]
    pub topic_sys_flag: i32,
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

/// Any body, as JSON.
pub fn json(body: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(body).expect("texts, numbers and maps with such keys can be written")
}

/// Body of a reply to 41.
pub fn locked_queues(queues: &[MessageQueue]) -> Vec<u8> {
    json(&LockedQueues { queues })
}

/// Body of a reply to 38.
pub fn consumer_ids(ids: &[String]) -> Vec<u8> {
    json(&ConsumerIds {
        consumer_id_list: ids,
    })
}

impl TopicRoute {
    /// Encodes the body of a route reply. Some older clients cannot parse quoted broker ids.
    pub fn encode(&self, quoted_ids: bool) -> Vec<u8> {
        let body = topic_route(&self.brokers);
        if quoted_ids {
            return body;
        }
        with_bare_ids(body, &self.brokers)
    }
}

/// Body of a reply to 105: compact, keys quoted, names sorted.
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

/// Body of a reply to 106 (`brokerAddrTable`, `clusterAddrTable`).
pub fn cluster_info(brokers: &[RouteBroker]) -> Vec<u8> {
    let mut cluster_addr_table: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for broker in brokers {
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

/// The body of a route or of a cluster with the brokers' ids as RocketMQ's own JSON has them: without quotes.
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

/// Body of a reply to 206.
pub fn topic_list(topics: &[String]) -> Vec<u8> {
    json(&TopicList { topic_list: topics })
}

/// Body of a reply to 21. `version` differs whenever a topic does; `now_ms` is when this was so.
pub fn topic_table(topics: &[TopicSettings], version: u64, now_ms: i64) -> Vec<u8> {
    json(&TopicTable::new(topics, version, 0, now_ms))
}

/// Body of 103. Of two brokers with one id a name server keeps the one with the higher `term`.
pub fn registration(topics: &[TopicSettings], version: u64, term: u64, now_ms: i64) -> Vec<u8> {
    json(&RegisteredBroker {
        filter_server_list: [],
        topic_config_serialize_wrapper: TopicTable::new(topics, version, term, now_ms),
    })
}

/// Body of a reply to 28: all values are texts.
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
