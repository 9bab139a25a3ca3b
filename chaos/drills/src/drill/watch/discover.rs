//! Finds the nodes and the master of each broker group through the name servers. This works with
//! any RocketMQ-compatible cluster.

use std::net::SocketAddr;
use std::time::Duration;

use crate::drill::error::DrillError;
use crate::wire::{Cluster, FRONT, WireError, code, first_answer, resolve};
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

/// The name of each broker group, with its nodes or the reason why it cannot be watched.
pub type Groups = Vec<(String, Result<Found, DrillError>)>;

/// Looks up the group `wanted`, or all groups, on the first name server that responds.
pub async fn find(servers: &[SocketAddr], wanted: Option<&str>) -> Result<Groups, DrillError> {
    let cluster = first_answer(servers, WITHIN, async |server| server.cluster().await).await;
    choose(&cluster.map_err(DrillError::Unreachable)?, wanted)
}

/// Returns whether the topic exists, according to the first name server that responds.
pub async fn has_topic(servers: &[SocketAddr], topic: &str) -> Result<bool, DrillError> {
    match first_answer(servers, WITHIN, async |server| server.route(topic).await).await {
        Ok(_) => Ok(true),
        Err(WireError::Code { code, .. }) if code == code::TOPIC_NOT_EXIST => Ok(false),
        Err(error) => Err(DrillError::Unreachable(error)),
    }
}

fn choose(cluster: &Cluster, wanted: Option<&str>) -> Result<Groups, DrillError> {
    let names = cluster.broker_addr_table.keys().chain(&cluster.lost);
    let names = Vec::from_iter(names.filter(|name| !name.contains(FRONT)).cloned());
    let chosen = (names.iter()).filter(|name| wanted.is_none_or(|wanted| wanted == *name));
    let groups = Vec::from_iter(chosen.map(|name| (name.clone(), group(cluster, name.clone()))));
    if groups.is_empty() {
        return Err(DrillError::WhichBroker(names.join(", ")));
    }
    Ok(groups)
}

fn group(cluster: &Cluster, broker: String) -> Result<Found, DrillError> {
    let Some(data) = cluster.broker_addr_table.get(&broker) else {
        return Err(DrillError::Lost(broker));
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
    fn all_groups_are_chosen_with_lost_groups_and_without_fronts() {
        let broker = |name: &str, id: i64| {
            let addresses = [(3, "127.0.0.1:2"), (id, "127.0.0.1:1")];
            let data = BrokerData {
                broker_addrs: addresses.map(|(id, at)| (id, at.to_owned())).into(),
                ..BrokerData::default()
            };
            (name.to_owned(), data)
        };
        let cluster = Cluster {
            broker_addr_table: [broker("a", 0), broker("a-front-n0", 0), broker("b", 1)].into(),
            lost: vec!["c".to_owned()],
        };
        assert!(matches!(
            &choose(&cluster, None).unwrap()[..],
            [
                (_, Ok(Found { master: 0, .. })),
                (_, Err(DrillError::NoMaster(_))),
                (_, Err(DrillError::Lost(_)))
            ]
        ));
        assert_eq!(choose(&cluster, Some("a")).unwrap().len(), 1);
        assert!(choose(&cluster, Some("d")).is_err());
    }
}
