//! The machines and the rounds of a run.

use std::net::SocketAddr;
use std::ops::Range;

use quorumlog_config::Config;
use quorumlog_drills::rng::Rng;

use crate::host::name_server::NAME_SERVER_PORT;
use crate::host::process::{SLOW_HEARTBEATS, broker_config};
use crate::host::simulation::Ending;
use crate::host::tcp::Machine;
use crate::member::{NODES, address};
use crate::plan::{between, pick};

/// The machine of the standalone name server. The consumers have the machines after it.
pub(super) const STANDALONE: Machine = 10;
/// The address of [`Group::Balanced`]. The clients take the part of the load balancer.
pub(super) const GROUP_ADDRESS: &str = "balancer.test:10911";
pub(super) const GROUPS: [Group; 2] = [Group::Balanced, Group::Fronted];
/// The topics with their initial groups. The first topic never changes, so it always has fronts.
pub(super) const TOPICS: [(&str, &[Group]); 3] = [
    ("fixed", &[Group::Fronted]),
    ("narrow", &[Group::Balanced]),
    ("wide", &GROUPS),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    /// The group behind the group address, on the first [`NODES`] machines.
    Balanced,
    /// The group with write fronts.
    Fronted,
}

impl Group {
    pub fn of(machine: Machine) -> Group {
        GROUPS[usize::from(machine >= NODES)]
    }

    pub fn name(self) -> &'static str {
        match self {
            Group::Balanced => "balanced",
            Group::Fronted => "fronted",
        }
    }
}

pub(super) fn name_server_address(machine: Machine) -> SocketAddr {
    (address(machine).ip(), NAME_SERVER_PORT).into()
}

/// A voter, counted from its group's leader at the start of the round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Node(pub Group, pub usize);

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Down(Node, Ending),
    GroupDown(Group, Ending),
    Pause(Node),
    /// The node loses its links to all other nodes.
    Isolate(Node),
    Cut(Node, Node),
    /// The node's packets to the standalone name server are lost.
    Mute(Node),
    RestartStandalone {
        loses_power: bool,
    },
    /// The operator removes the voter, and stops it at the end of the round.
    Remove(Node),
}

/// A change of a topic in one group. Zero queues delete the topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    pub group: Group,
    pub topic: &'static str,
    pub queues: i32,
}

#[derive(Clone, Debug)]
pub(super) struct Round {
    pub faults: Vec<Fault>,
    /// Whether every name server can observe the faults, so that routes must agree while they last.
    pub is_observable: bool,
    pub change: Change,
    /// The time before and after the change, in milliseconds.
    pub wait_ms: u64,
    /// The seed of the consumers.
    pub seed: u64,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) seed: u64,
    /// The number of nodes in both groups.
    pub(super) nodes: usize,
    slave_read: bool,
    pub(super) rounds: Vec<Round>,
}

impl Plan {
    /// Derives a plan with one round for every ten `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let mut rounds: Vec<_> = (0..seconds.div_ceil(10).max(1))
            .map(|_| Round::new(rng))
            .collect();
        let removes_voter = rng.percent(30);
        if removes_voter {
            let at = rng.below(rounds.len());
            rounds[at].faults = vec![Fault::Remove(Node(Group::Fronted, rng.below(NODES + 1)))];
            rounds[at].is_observable = true;
        }
        Plan {
            seed,
            nodes: 2 * NODES + usize::from(removes_voter),
            slave_read: rng.percent(50),
            rounds,
        }
    }

    /// Returns a plan that cuts the link between the leader and each follower in turn.
    pub fn of_cut_followers(slave_read: bool) -> Plan {
        let round = |follower| Round {
            faults: vec![Fault::Cut(
                Node(Group::Fronted, 0),
                Node(Group::Fronted, follower),
            )],
            is_observable: true,
            ..Round::new(&mut Rng::new(1))
        };
        Plan {
            seed: 1,
            nodes: 2 * NODES,
            slave_read,
            rounds: (1..NODES).map(round).collect(),
        }
    }

    /// Returns a plan that must fail, because it compares the routes during a fault that only the
    /// standalone name server observes.
    pub fn of_disagreement() -> Plan {
        let mut plan = Plan::of_cut_followers(false);
        plan.rounds[0].faults = vec![Fault::Mute(Node(Group::Fronted, 1))];
        plan.rounds[0].wait_ms = 2500;
        plan
    }

    pub(super) fn machines(&self, group: Group) -> Range<Machine> {
        match group {
            Group::Balanced => 0..NODES,
            Group::Fronted => NODES..self.nodes,
        }
    }

    pub(super) fn config(&self, machine: Machine) -> Config {
        let group = Group::of(machine);
        let peer = |peer| format!("n{peer}-{}:40911", address(peer).ip());
        let peers: Vec<_> = self.machines(group).map(peer).collect();
        let servers = (0..self.nodes).chain([STANDALONE]);
        let servers: Vec<_> = servers
            .map(|at| name_server_address(at).to_string())
            .collect();
        let mut keys = format!(
            "brokerName={}\nenableDLegerCommitLog=true\ndLegerGroup=sim\ndLegerPeers={}\n\
             dLegerSelfId=n{machine}\nnamesrvListenPort={NAME_SERVER_PORT}\nnamesrvAddr={}\n\
             slaveReadEnable={}\nautoCreateTopicEnable=false\n{SLOW_HEARTBEATS}",
            group.name(),
            peers.join(";"),
            servers.join(";"),
            self.slave_read,
        );
        if group == Group::Balanced {
            keys += &format!("brokerGroupAddress={GROUP_ADDRESS}\n");
        }
        broker_config(address(machine).ip(), 256 << 10, &keys)
    }
}

impl Round {
    fn new(rng: &mut Rng) -> Round {
        let fronted = |at| Node(Group::Fronted, at);
        let shape = rng.below(8);
        let faults = match shape {
            0 => vec![Fault::Cut(fronted(0), fronted(1 + rng.below(NODES - 1)))],
            1 => vec![
                Fault::Down(fronted(rng.below(NODES)), Ending::Crash),
                Fault::RestartStandalone { loses_power: false },
            ],
            _ => (0..=rng.below(4)).map(|_| Fault::new(rng)).collect(),
        };
        Round {
            faults,
            is_observable: shape < 2,
            change: Change {
                group: *pick(&GROUPS, rng),
                topic: pick(&TOPICS[1..], rng).0,
                queues: *pick(&[0, 0, 1, 3], rng),
            },
            wait_ms: *pick(&[200, 1000, 2500, 6000], rng),
            seed: between(rng, 0..1 << 30),
        }
    }
}

impl Fault {
    fn new(rng: &mut Rng) -> Fault {
        let [node, other] = [(); 2].map(|()| Node(*pick(&GROUPS, rng), *pick(&[0, 0, 1, 2], rng)));
        let ending = *pick(&[Ending::Crash, Ending::PowerLoss(0), Ending::Stop], rng);
        match rng.below(9) {
            0 => Fault::GroupDown(node.0, ending),
            1 => Fault::Pause(node),
            2 => Fault::Isolate(node),
            3 => Fault::Cut(node, other),
            4 => Fault::Mute(node),
            5 => Fault::RestartStandalone {
                loses_power: rng.percent(50),
            },
            _ => Fault::Down(node, ending),
        }
    }
}
