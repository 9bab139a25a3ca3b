//! The parameters of a run.

use quorumlog_drills::rng::Rng;

use crate::host::tcp::Zones;
use crate::member::NODES;
use crate::plan::pick;

/// Rates in bytes per millisecond.
const MBIT_50: usize = 6250;
const MBIT_100: usize = 12_500;
const GBIT: usize = 125_000;

const MODES: [Mode; 3] = [Mode::Majority, Mode::Adaptive, Mode::AllInSync];

/// The sends of the producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// 250 sends of 8 KiB per second, which the links can carry.
    Steady,
    /// The producer keeps this many sends of this size in flight.
    Flood { sends: usize, bytes: usize },
    /// One send of 4,000 KiB, and then a pause of two seconds.
    Large,
    /// Like `Large`, with 1,800 KiB in every second.
    Frequent,
    /// 100 sends of 4 KiB per second.
    Light,
    /// Each of this many connections sends 8 KiB at a time, and together 2 MB per second.
    Crowd { connections: usize },
}

/// The replicas for which a send waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Majority,
    /// All three, or two after a downgrade.
    Adaptive,
    AllInSync,
}

impl Mode {
    pub fn keys(self) -> &'static str {
        match self {
            Mode::Majority => "",
            Mode::Adaptive => "inSyncReplicas=3\nenableAutoInSyncReplicas=true\n",
            Mode::AllInSync => "allAckInSyncStateSet=true\n",
        }
    }
}

/// A fault with which every node still responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slow {
    /// The links from the leader are bad. An operator may ask for a transfer at once.
    LeaderLinks {
        is_transferred: bool,
    },
    /// The link from the leader to one follower is bad.
    FollowerLink,
    FollowerDisk,
    /// One follower has crashed, and the link to the other one is bad.
    LastLink,
    AllLinks,
    AllDisks,
    /// The distance grows tenfold, and the connections stay.
    Distance,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The leader crashes, and starts again after three seconds.
    LeaderCrash,
    /// The leadership moves to a follower.
    Transfer,
    /// The links from the leader to this many followers drop large packets.
    BlackHole {
        followers: usize,
    },
    /// The disks of both followers complete no write.
    StuckDisks,
    /// The disk of the leader completes no write, and one follower crashes.
    StuckLeaderDisk,
    /// Both followers crash or lose power.
    MajorityLoss {
        is_silent: bool,
    },
    /// One follower copies a long backlog, and the other follower crashes.
    Refill,
    Slow(Slow),
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) seed: u64,
    pub(super) zones: Zones,
    pub(super) load: Load,
    /// The producer's node, as its distance from the first leader.
    pub(super) loaded: usize,
    /// Whether the leader runs for only a few milliseconds at a time. The timers allow for that.
    pub(super) is_starved: bool,
    pub(super) fault: Option<Fault>,
    pub(super) mode: Mode,
    /// Whether a bad link also stalls, as TCP does after a loss.
    pub(super) is_lossy: bool,
    /// The time for which the group is observed without a fault.
    pub(super) calm_ms: u64,
}

impl Plan {
    /// Derives a plan that observes the group without a fault for `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        match seed % 3 {
            1 => Plan::with_slow_node(seed, seconds),
            _ => Plan::with_outage(seed, seconds),
        }
    }

    /// Derives a plan whose load the group could carry without its fault.
    fn with_slow_node(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let leader_links = |is_transferred| Slow::LeaderLinks { is_transferred };
        let faults = [
            leader_links(false),
            leader_links(false),
            leader_links(true),
            Slow::FollowerLink,
            Slow::FollowerDisk,
            Slow::LastLink,
            Slow::AllLinks,
            Slow::AllLinks,
            Slow::AllDisks,
            Slow::Distance,
        ];
        let fault = faults[seed as usize % faults.len()];
        let load = match fault {
            // The simulated disks of a long run would exceed the limit on memory.
            Slow::AllLinks if seconds > 300 => Load::Light,
            Slow::AllLinks if seed % 2 == 1 => Load::Crowd { connections: 200 },
            Slow::AllLinks => Load::Steady,
            Slow::AllDisks | Slow::Distance => Load::Light,
            _ => *pick(&[Load::Steady, Load::Light], rng),
        };
        let delay_ms = match fault {
            Slow::Distance => 2,
            _ => *pick(&[1, 10, 25], rng),
        };
        let mode = match fault {
            Slow::AllDisks => *pick(&[Mode::Adaptive, Mode::AllInSync], rng),
            _ => *pick(&MODES, rng),
        };
        Plan {
            seed,
            zones: Zones {
                machines: NODES,
                delay_ms,
                jitter_ms: delay_ms / 5,
                bytes_per_ms: *pick(&[MBIT_100, GBIT], rng),
                queue_ms: *pick(&[10, 50, 100], rng),
            },
            load,
            loaded: match fault {
                Slow::LeaderLinks { .. } => 1,
                _ => rng.below(2),
            },
            is_starved: false,
            fault: Some(Fault::Slow(fault)),
            mode,
            is_lossy: rng.percent(50),
            calm_ms: seconds * 1000,
        }
    }

    fn with_outage(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let is_silent = rng.percent(50);
        let faults = [
            None,
            None,
            Some(Fault::LeaderCrash),
            Some(Fault::LeaderCrash),
            Some(Fault::Transfer),
            Some(Fault::BlackHole { followers: 1 }),
            Some(Fault::BlackHole { followers: 2 }),
            Some(match seed / 10 % 2 {
                0 => Fault::StuckDisks,
                _ => Fault::StuckLeaderDisk,
            }),
            Some(Fault::MajorityLoss { is_silent }),
            Some(Fault::Refill),
        ];
        let fault = faults[seed as usize % faults.len()];
        let is_starved = seed.is_multiple_of(2 * faults.len() as u64);
        let flood = |sends, bytes| Load::Flood { sends, bytes };
        let loads = [
            Load::Steady,
            Load::Steady,
            Load::Large,
            Load::Large,
            flood(4096, 1 << 10),
            flood(512, 32 << 10),
        ];
        let load = match is_starved {
            true => flood(1024, 32 << 10),
            false if fault.is_none() && seed % 20 == 11 => Load::Frequent,
            false => *pick(&loads, rng),
        };
        let bytes_per_ms = match load {
            _ if fault == Some(Fault::Refill) => MBIT_100,
            Load::Steady | Load::Light | Load::Crowd { .. } => *pick(&[MBIT_100, GBIT], rng),
            Load::Flood { .. } | Load::Frequent => MBIT_50,
            Load::Large => MBIT_100,
        };
        // The bytes in flight cannot be less than one entry, so a large entry fills any queue.
        let queue_ms = match load {
            Load::Large | Load::Frequent => *pick(&[10, 50], rng),
            _ => *pick(&[10, 50, 1000], rng),
        };
        let delay_ms = *pick(&[1, 10, 25], rng);
        Plan {
            seed,
            zones: Zones {
                machines: NODES,
                delay_ms,
                jitter_ms: delay_ms / 5,
                bytes_per_ms,
                queue_ms,
            },
            load,
            loaded: rng.below(2),
            is_starved,
            fault,
            mode: match fault {
                None => *pick(&MODES, rng),
                Some(_) => Mode::Majority,
            },
            is_lossy: false,
            calm_ms: seconds * 1000,
        }
    }
}
