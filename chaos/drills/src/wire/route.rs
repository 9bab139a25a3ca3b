//! Name server requests: the route of a topic (code 105) and the brokers of a cluster (code 106).

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::code;
use super::connection::{Connection, WireError};
use super::frame::Frame;
use super::identity::remember_host;

/// The infix of a write front's name, which is `BROKER-front-NODE`.
pub const FRONT: &str = "-front-";

/// The route of a topic (RocketMQ's `TopicRouteData`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Route {
    /// The brokers that have the topic.
    pub broker_datas: Vec<BrokerData>,
    /// The topic's queues on each broker.
    pub queue_datas: Vec<QueueData>,
}

/// The brokers registered with a name server (RocketMQ's `ClusterInfo`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    /// The brokers, by broker name.
    pub broker_addr_table: BTreeMap<String, BrokerData>,
    /// The names of the broker groups that vanished without unregistering. Only quorumlog's name
    /// servers report them.
    #[serde(skip)]
    pub lost: Vec<String>,
}

/// A broker name and the addresses of its nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerData {
    /// Cluster name.
    pub cluster: String,
    /// Broker name.
    pub broker_name: String,
    /// `host:port` by broker id. Id 0 is the leader.
    pub broker_addrs: BTreeMap<i64, String>,
}

/// Queues of the topic on one broker name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueData {
    /// Broker name.
    pub broker_name: String,
    /// Number of readable queues.
    pub read_queue_nums: i32,
    /// Number of writable queues.
    pub write_queue_nums: i32,
    /// Permission bits: 4 for read, 2 for write.
    pub perm: i32,
    /// Topic system flag bits (RocketMQ's `TopicSysFlag`).
    #[serde(default)]
    pub topic_sys_flag: i32,
}

impl Route {
    /// Returns whether the route lists a master for the broker `name`.
    pub fn has_master(&self, name: &str) -> bool {
        let broker = self.broker(name);
        broker.is_some_and(|broker| broker.broker_addrs.contains_key(&0))
    }

    /// Returns the addresses of the broker `name`.
    pub fn broker(&self, name: &str) -> Option<&BrokerData> {
        self.broker_datas
            .iter()
            .find(|data| data.broker_name == name)
    }

    /// Returns the topic's queues on the broker `name`.
    pub fn queues(&self, name: &str) -> Option<&QueueData> {
        self.queue_datas
            .iter()
            .find(|data| data.broker_name == name)
    }
}

impl Connection {
    /// Queries a name server for the route of a topic.
    ///
    /// # Errors
    ///
    /// Fails on a transport error, an error code such as `TOPIC_NOT_EXIST`, or a malformed
    /// response.
    pub async fn route(&self, topic: &str) -> Result<Route, WireError> {
        let request = Frame::request(code::ROUTE)
            .with("topic", topic)
            .with("acceptStandardJsonOnly", true);
        lenient(&self.call(request).await?)
    }

    /// Queries a name server for all registered brokers.
    ///
    /// # Errors
    ///
    /// Fails on a transport error, an error code, or a malformed response.
    pub async fn cluster(&self) -> Result<Cluster, WireError> {
        let reply = self.call(Frame::request(code::CLUSTER_INFO)).await?;
        let lost = reply.ext.get("lostBrokers").into_iter();
        let lost = lost.flat_map(|list| list.split(','));
        let names = lost.filter_map(|entry| Some(entry.split_once('/')?.1.to_owned()));
        Ok(Cluster {
            lost: names.collect(),
            ..lenient(&reply)?
        })
    }
}

/// The reason why a list of servers yields no address.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    /// The list has no entry.
    #[error("`{0}` contains no server address")]
    Empty(String),
    /// The lookup of this entry was the last to fail.
    #[error("`{0}`: {1}")]
    Lookup(String, std::io::Error),
}

/// Resolves a `HOST:PORT;HOST:PORT` list with blocking DNS lookups, skipping entries that fail.
///
/// # Errors
///
/// Fails if no entry can be resolved.
pub fn resolve(list: &str) -> Result<Vec<SocketAddr>, ResolveError> {
    let mut found = Vec::new();
    let mut why = ResolveError::Empty(list.to_owned());
    for one in list.split([';', ',']).map(str::trim) {
        match one.to_socket_addrs() {
            // Prefer IPv4, on which brokers listen.
            Ok(all) => {
                if let Some(address) = all.min_by_key(SocketAddr::is_ipv6) {
                    remember_host(address, one);
                    found.push(address);
                }
            }
            Err(_) if one.is_empty() => {}
            Err(error) => why = ResolveError::Lookup(one.to_owned(), error),
        }
    }
    if found.is_empty() {
        Err(why)
    } else {
        Ok(found)
    }
}

/// Calls `ask` on each server in turn until one responds. An error code counts as a response.
///
/// # Errors
///
/// Returns the error code of the first response, or the last transport error.
pub async fn first_answer<T>(
    servers: &[SocketAddr],
    within: Duration,
    ask: impl AsyncFn(&Connection) -> Result<T, WireError>,
) -> Result<T, WireError> {
    let mut last = WireError::Closed("no server address was given".to_owned());
    for server in servers {
        let answer = match Connection::open(*server, within).await {
            Ok(connection) => ask(&connection).await,
            Err(error) => Err(error),
        };
        match answer {
            Ok(_) | Err(WireError::Code { .. }) => return answer,
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn lenient<T: DeserializeOwned>(reply: &Frame) -> Result<T, WireError> {
    serde_json::from_str(&quote_keys(&String::from_utf8_lossy(&reply.body))).map_err(|error| {
        WireError::Malformed(format!("invalid JSON from the name server: {error}"))
    })
}

/// Adds quotes to numeric map keys, which RocketMQ writes unquoted.
fn quote_keys(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 16);
    let mut in_text = false;
    let mut escaped = false;
    let mut chars = text.chars().peekable();
    while let Some(char) = chars.next() {
        out.push(char);
        if in_text {
            in_text = escaped || char != '"';
            escaped = char == '\\' && !escaped;
            continue;
        }
        in_text = char == '"';
        if !matches!(char, '{' | ',') {
            continue;
        }
        let mut digits = String::new();
        while let Some(digit) = chars.next_if(char::is_ascii_digit) {
            digits.push(digit);
        }
        if digits.is_empty() {
            continue;
        }
        match chars.peek() {
            Some(':') => out.push_str(&format!("\"{digits}\"")),
            _ => out.push_str(&digits),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::sample::{DEAD, PATIENCE, server};

    #[test]
    fn a_route_parses() {
        let text = r#"{"brokerDatas":[{"brokerAddrs":{"0":"10.0.0.1:10911","1":"10.0.0.2:10911"},"brokerName":"broker-a","cluster":"DefaultCluster","enableActingMaster":false}],"filterServerTable":{},"queueDatas":[{"brokerName":"broker-a","perm":6,"readQueueNums":4,"topicSysFlag":0,"writeQueueNums":4}]}"#;
        let route: Route = serde_json::from_str(text).unwrap();
        assert_eq!(
            route.broker("broker-a").unwrap().broker_addrs[&0],
            "10.0.0.1:10911"
        );
        assert_eq!(route.queues("broker-a").unwrap().write_queue_nums, 4);
        assert_eq!(route.broker("other"), None);
    }

    #[test]
    fn keys_that_are_bare_numbers_get_quotes_and_nothing_else_does() {
        for (from, to) in [
            (r#"{0:"a",1:"b"}"#, r#"{"0":"a","1":"b"}"#),
            (r#"{"0":"a"}"#, r#"{"0":"a"}"#),
            (r#"{"x":[1,2,30]}"#, r#"{"x":[1,2,30]}"#),
            (r#"{"x":"{0:\",1:"}"#, r#"{"x":"{0:\",1:"}"#),
            (r#"{"a\\":{2:"c"}}"#, r#"{"a\\":{"2":"c"}}"#),
        ] {
            assert_eq!(quote_keys(from), to);
        }
    }

    #[tokio::test]
    async fn the_first_response_is_used_even_if_it_is_an_error() {
        let ask = async |servers: &[SocketAddr]| {
            let ask = async |server: &Connection| server.call(Frame::request(code::ROUTE)).await;
            first_answer(servers, PATIENCE, ask).await
        };
        for between in [";", ",", " ; "] {
            let live = server(|_| Frame::request(code::SUCCESS)).await;
            let servers = resolve(&format!("{DEAD}{between}{live}")).unwrap();
            assert!(ask(&servers).await.is_ok());
        }
        let no = [
            server(|_| Frame::request(code::TOPIC_NOT_EXIST)).await,
            DEAD,
        ];
        assert!(matches!(ask(&no).await, Err(WireError::Code { .. })));
        assert!(matches!(
            ask(&[DEAD, DEAD]).await,
            Err(WireError::Connect { .. })
        ));
        assert!(resolve(";").is_err());
    }
}
