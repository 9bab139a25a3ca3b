//! The rounds of a run. A round counts its nodes from the leader at its start, which is node 0.

use quorumlog_drills::rng::Rng;

use crate::host::simulation::Ending;
use crate::host::tcp::{Dns, Firewall, Machine, Rules};
use crate::plan::pick;

/// An action while the faults of a round are in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// An operator asks the leader to transfer leadership to this node.
    Transfer(Machine),
    Restart(Machine, Ending),
    /// The leader's disk fills.
    FullDisk,
    /// All packets between the nodes are lost for six seconds.
    Outage,
}

/// The reason why a preferred leader cannot keep the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handicap {
    CrashesAsLeader,
    CrashesOften,
    /// The disk is full in every other period of four seconds.
    FullDisk,
    SlowDisk,
    /// This link is missing. The preferred leader is node 1.
    MissingLink(Machine, Machine),
    Maintenance,
    /// The file of each node prefers the next node.
    Conflict,
}

impl Handicap {
    /// Returns the handicap of every fourth seed. Consecutive seeds cover all kinds.
    fn of(seed: u64, rng: &mut Rng) -> Option<Handicap> {
        let (from, to) = *pick(&[(0, 1), (1, 0), (1, 2), (2, 1)], rng);
        let all = [
            Handicap::CrashesAsLeader,
            Handicap::CrashesOften,
            Handicap::FullDisk,
            Handicap::SlowDisk,
            Handicap::MissingLink(from, to),
            Handicap::Maintenance,
            Handicap::Conflict,
        ];
        (seed % 4 == 1).then(|| all[(seed / 4) as usize % all.len()])
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Round {
    pub rules: Rules,
    pub dns: Dns,
    pub event: Option<Event>,
    /// Time from the faults to the event, in milliseconds. With 0, no node has noticed the faults.
    pub event_after_ms: u64,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) seed: u64,
    pub(super) voters: usize,
    pub(super) slave_read: bool,
    pub(super) rounds: Vec<Round>,
    /// If set, a node with this handicap becomes the preferred leader after the rounds.
    pub(super) handicap: Option<Handicap>,
}

/// Returns all directed links between `voters` nodes.
pub(super) fn links(voters: usize) -> impl Iterator<Item = (Machine, Machine)> {
    let pairs = (0..voters).flat_map(move |from| (0..voters).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}

impl Plan {
    /// Derives a plan with one round for every ten `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let voters = *pick(&[3, 5], rng);
        Plan {
            seed,
            voters,
            slave_read: rng.percent(70),
            rounds: (0..seconds.div_ceil(10))
                .map(|_| Round::new(voters, rng))
                .collect(),
            handicap: Handicap::of(seed, rng),
        }
    }

    /// Returns a plan with one round for each of the 64 sets of directed links of three voters.
    pub fn of_all_links(firewall: Firewall) -> Plan {
        let round = |set: u32| Round {
            rules: (0..)
                .zip(links(3))
                .filter(|(bit, _)| set >> bit & 1 == 1)
                .map(|(_, link)| (link, firewall))
                .collect(),
            ..Round::default()
        };
        Plan {
            seed: 1,
            voters: 3,
            slave_read: true,
            rounds: (0..64).map(round).collect(),
            handicap: None,
        }
    }
}

impl Round {
    fn new(voters: usize, rng: &mut Rng) -> Round {
        let (shape, node) = (rng.below(8), rng.below(voters));
        let (missing_percent, rejecting_percent) =
            (*pick(&[10, 30, 60], rng), *pick(&[0, 0, 50, 100], rng));
        let mut rules = Rules::new();
        for (from, to) in links(voters) {
            let is_missing = match shape {
                0 => from != 0,
                1 => from >= voters / 2,
                2 => to == node,
                3 => from == 0 || to == 0,
                _ => rng.percent(missing_percent),
            };
            let firewall = if rng.percent(rejecting_percent) {
                Firewall::Rejects
            } else {
                Firewall::Drops
            };
            rules.extend(is_missing.then_some(((from, to), firewall)));
        }
        let event = match rng.below(10) {
            0..3 => Some(Event::Transfer(node.max(1))),
            3 => Some(Event::Restart(0, Ending::Stop)),
            4 => Some(Event::Restart(node, Ending::Crash)),
            5 => Some(Event::FullDisk),
            6 => Some(Event::Outage),
            _ => None,
        };
        let dns = Dns {
            delay_ms: *pick(&[0, 0, 1200, 5000], rng),
            // A new process knows no addresses.
            fails: rng.percent(30) && !matches!(event, Some(Event::Restart(..))),
        };
        Round {
            rules,
            dns,
            event,
            event_after_ms: *pick(&[0, 0, 4000], rng),
        }
    }
}
