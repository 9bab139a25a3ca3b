//! Finds the nodes and the master of a broker through its name servers. This works with any
//! RocketMQ-compatible cluster.

use std::net::SocketAddr;
use std::time::Duration;

use crate::drill::error::DrillError;
use crate::wire::{Cluster, WireError, code, first_answer, resolve};
use crate::workload::Node;

const WITHIN: Duration = Duration::from_millis(1500);

/// The discovered replica group.
#[derive(Clone, Debug)]
pub struct Found {
    pub broker: String,
    /// All nodes registered under the broker name. Each node is named after its address.
    pub nodes: Vec<Node>,
    /// Index of the node with broker id 0.
    pub master: usize,
}

/// Looks up the broker `wanted`, or the only broker, on the first name server that responds.
pub async fn find(servers: &[SocketAddr], wanted: Option<&str>) -> Result<Found, DrillError> {
    let cluster = first_answer(servers, WITHIN, async |server| server.cluster().await).await;
    choose(cluster.map_err(DrillError::Unreachable)?, wanted)
}

/// Returns whether the topic exists, according to the first name server that responds.
pub async fn has_topic(servers: &[SocketAddr], topic: &str) -> Result<bool, DrillError> {
    match first_answer(servers, WITHIN, async |server| server.route(topic).await).await {
        Ok(_) => Ok(true),
        Err(WireError::Code { code, .. }) if code == code::TOPIC_NOT_EXIST => Ok(false),
        Err(error) => Err(DrillError::Unreachable(error)),
    }
}

fn choose(cluster: Cluster, wanted: Option<&str>) -> Result<Found, DrillError> {
    let names: Vec<String> = cluster.broker_addr_table.keys().cloned().collect();
    let broker = match (wanted, names.as_slice()) {
        (Some(wanted), _) => wanted.to_owned(),
        (None, [only]) => only.clone(),
        (None, _) => return Err(DrillError::WhichBroker(names.join(", "))),
    };
    let Some(data) = cluster.broker_addr_table.get(&broker) else {
        return Err(DrillError::WhichBroker(names.join(", ")));
    };
    let mut nodes: Vec<Node> = data
        .broker_addrs
        .values()
        .filter_map(|at| node(at))
        .collect();
    nodes.sort_by_key(|node| node.address);
    nodes.dedup();
    let master = data.broker_addrs.get(&0).and_then(|at| node(at));
    let master = master.and_then(|master| nodes.iter().position(|node| *node == master));
    Ok(Found {
        master: master.ok_or_else(|| DrillError::NoMaster(broker.clone()))?,
        broker,
        nodes,
    })
}

fn node(address: &str) -> Option<Node> {
    Some(Node {
        name: address.to_owned(),
        address: *resolve(address).ok()?.first()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::BrokerData;

    #[test]
    fn a_broker_must_be_named_unless_it_is_the_only_one() {
        let cluster = |addresses: [(i64, &str); 2]| {
            let addresses = addresses.map(|(id, address)| (id, address.to_owned()));
            let data = BrokerData {
                broker_addrs: addresses.into(),
                ..BrokerData::default()
            };
            Cluster {
                broker_addr_table: [("a".to_owned(), data)].into(),
            }
        };
        let one = cluster([(1, "127.0.0.1:2"), (0, "127.0.0.1:1")]);
        let found = choose(one.clone(), None).unwrap();
        assert_eq!(
            (found.broker.as_str(), found.master, found.nodes.len()),
            ("a", 0, 2)
        );
        assert!(matches!(
            choose(one, Some("b")),
            Err(DrillError::WhichBroker(_))
        ));
        let none = cluster([(1, "127.0.0.1:2"), (2, "127.0.0.1:1")]);
        assert!(matches!(choose(none, None), Err(DrillError::NoMaster(_))));
    }
}
