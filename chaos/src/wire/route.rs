//! What name servers tell: the route of a topic (105), which is the brokers that have it, their addresses and queues; and
//! all brokers of a cluster (106).

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::code;
use super::connection::{Connection, WireError};
use super::frame::Frame;

/// Where a topic lives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Route {
    pub broker_datas: Vec<BrokerData>,
    pub queue_datas: Vec<QueueData>,
}

/// All brokers of a cluster, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    pub broker_addr_table: BTreeMap<String, BrokerData>,
}

/// One broker name and the nodes behind it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerData {
    pub cluster: String,
    pub broker_name: String,
    /// Broker id to `host:port`; 0 is the leader.
    pub broker_addrs: BTreeMap<i64, String>,
}

/// Queues of the topic on one broker name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueData {
    pub broker_name: String,
    pub read_queue_nums: i32,
    pub write_queue_nums: i32,
    pub perm: i32,
    #[serde(default)]
    pub topic_sys_flag: i32,
}

impl Route {
    pub fn broker(&self, name: &str) -> Option<&BrokerData> {
        self.broker_datas
            .iter()
            .find(|data| data.broker_name == name)
    }

    pub fn queues(&self, name: &str) -> Option<&QueueData> {
        self.queue_datas
            .iter()
            .find(|data| data.broker_name == name)
    }
}

impl Connection {
    /// The topic's route, from a name server.
    pub async fn route(&self, topic: &str) -> Result<Route, WireError> {
        let request = Frame::request(code::ROUTE)
            .with("topic", topic)
            .with("acceptStandardJsonOnly", true);
        lenient(&self.call(request).await?)
    }

    /// The brokers that a name server knows.
    pub async fn cluster(&self) -> Result<Cluster, WireError> {
        lenient(&self.call(Frame::request(code::CLUSTER_INFO)).await?)
    }
}

/// The addresses of `HOST:PORT;HOST:PORT`, as far as they are known; an error when none is.
pub fn resolve(list: &str) -> Result<Vec<SocketAddr>, String> {
    let mut found = Vec::new();
    let mut why = format!("`{list}` names no server");
    for one in list.split([';', ',']).map(str::trim) {
        match one.to_socket_addrs() {
            // IPv4 where there is one, as brokers listen there.
            Ok(all) => found.extend(all.min_by_key(SocketAddr::is_ipv6)),
            Err(_) if one.is_empty() => {}
            Err(error) => why = format!("`{one}`: {error}"),
        }
    }
    if found.is_empty() {
        Err(why)
    } else {
        Ok(found)
    }
}

/// Asks servers in turn until one answers. No is an answer, too.
pub async fn first_answer<T>(
    servers: &[SocketAddr],
    within: Duration,
    ask: impl AsyncFn(&Connection) -> Result<T, WireError>,
) -> Result<T, WireError> {
    let mut last = WireError::Closed("there is no server".to_owned());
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
    serde_json::from_str(&quote_keys(&String::from_utf8_lossy(&reply.body)))
        .map_err(|error| WireError::Malformed(format!("what a name server tells: {error}")))
}

/// RocketMQ writes maps with numbers as keys the way JavaScript does, without quotes.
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
    use crate::wire::sample::{dead, server};

    #[test]
    fn the_routes_text_parses() {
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
    async fn the_first_server_that_answers_is_enough_and_no_is_an_answer() {
        let dead = dead().await;
        let ask = async |servers: &[SocketAddr]| {
            let within = Duration::from_secs(5);
            let ask = async |server: &Connection| server.call(Frame::request(code::ROUTE)).await;
            first_answer(servers, within, ask).await
        };
        for between in [";", ",", " ; "] {
            let live = server(|_| Frame::request(code::SUCCESS)).await;
            let servers = resolve(&format!("{dead}{between}{live}")).unwrap();
            assert!(ask(&servers).await.is_ok());
        }
        let no = [
            server(|_| Frame::request(code::TOPIC_NOT_EXIST)).await,
            dead,
        ];
        assert!(matches!(ask(&no).await, Err(WireError::Code { .. })));
        assert!(matches!(
            ask(&[dead, dead]).await,
            Err(WireError::Connect { .. })
        ));
        assert!(resolve(";").is_err());
    }
}
