//! Explains what the failure of a node costs clients, for each kind of route.

use quorumlog_config::Config;

/// The kind of a group's routes, and the effect of failures on remoting clients.
pub(super) struct RouteCost {
    pub kind: &'static str,
    pub leader_fails: &'static str,
    pub follower_fails: &'static str,
}

const GROUP_ADDRESS: RouteCost = RouteCost {
    kind: "a group address, which needs a load balancer or a floating address",
    leader_fails: "clients keep their route, and most resume within seconds",
    follower_fails: "only the clients that are connected through it reconnect, and their requests \
                     in flight can fail",
};

const FRONTS: RouteCost = RouteCost {
    kind: "write fronts, except for ordered topics; brokerGroupAddress avoids their cost",
    leader_fails: "most ordinary sends continue after the election, but consumers and ordered \
                   sends can wait 30 s for the route refresh",
    follower_fails: "worse than RocketMQ: until the route refresh, its share of the sends fails \
                     unless the client retries elsewhere, and a silent machine slows producers",
};

const LEADER_ONLY: RouteCost = RouteCost {
    kind: "the leader's address, as in RocketMQ; brokerGroupAddress gives a faster failover",
    leader_fails: "all sends fail and consumers pause for up to 30 s, until the route refresh",
    follower_fails: "no send is routed to it",
};

impl RouteCost {
    /// Returns the cost for a data node of a group that elects its leader, and otherwise `None`.
    pub(super) fn of(config: &Config) -> Option<RouteCost> {
        if config.role.is_some() || config.is_witness || config.group.peers.len() == 1 {
            return None;
        }
        Some(if config.group_address.is_some() {
            GROUP_ADDRESS
        } else if !config.write_fronts {
            LEADER_ONLY
        } else if config.name_servers.is_empty() || config.requests_write_fronts {
            FRONTS
        } else {
            RouteCost {
                kind: "write fronts, except for ordered topics and at RocketMQ's name server, \
                       where all sends depend on the leader; brokerGroupAddress avoids both costs",
                ..FRONTS
            }
        })
    }

    /// Returns the explanation as one line.
    pub(super) fn summary(&self) -> String {
        format!(
            "{}. If the leader fails: {}. If a follower fails: {}",
            self.kind, self.leader_fails, self.follower_fails
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cost_of_each_kind_of_route_is_stated() {
        let group = include_str!("../../../conf/broker-n0.conf");
        for (line, expected) in [
            ("", "worse than RocketMQ"),
            ("namesrvAddr=ns:9876", "at RocketMQ's name server"),
            ("writeFronts=false", "all sends fail"),
            ("brokerGroupAddress=mq:10911", "keep their route"),
        ] {
            let config = Config::parse(&format!("{group}{line}"), "f").unwrap();
            let summary = RouteCost::of(&config).unwrap().summary();
            assert!(summary.contains(expected), "{summary}");
        }
        for text in ["", "brokerRole=SYNC_MASTER"] {
            assert!(RouteCost::of(&Config::parse(text, "f").unwrap()).is_none());
        }
    }
}
