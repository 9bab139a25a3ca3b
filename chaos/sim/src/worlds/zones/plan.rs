//! The parameters of a run.

use quorumlog_drills::rng::Rng;

use crate::host::tcp::Zones;
use crate::member::NODES;
use crate::plan::pick;

/// Rates in bytes per millisecond.
const MBIT_50: usize = 6250;
const MBIT_100: usize = 12_500;
const GBIT: usize = 125_000;

/// The sends of the producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// 250 sends of 8 KiB per second, which the links can carry.
    Steady,
    /// The producer keeps this many sends of this size in flight.
    Flood { sends: usize, bytes: usize },
    /// One send of 4,000 KiB, and then a pause of two seconds.
    Large,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The leader crashes, and starts again after three seconds.
    LeaderCrash,
    /// The leadership moves to a follower.
    Transfer,
    /// The links from the leader to this many followers drop large packets.
    BlackHole { followers: usize },
    /// The disks of both followers complete no write.
    StuckDisks,
    /// The disk of the leader completes no write, and one follower crashes.
    StuckLeaderDisk,
    /// Both followers crash or lose power.
    MajorityLoss { is_silent: bool },
    /// One follower copies a long backlog, and the other follower crashes.
    Refill,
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
    /// The time for which the group is observed without a fault.
    pub(super) calm_ms: u64,
}

impl Plan {
    /// Derives a plan that observes the group without a fault for `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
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
            false => *pick(&loads, rng),
        };
        let bytes_per_ms = match load {
            _ if fault == Some(Fault::Refill) => MBIT_100,
            Load::Steady => *pick(&[MBIT_100, GBIT], rng),
            Load::Flood { .. } => MBIT_50,
            Load::Large => MBIT_100,
        };
        // The bytes in flight cannot be less than one entry, so a large entry fills any queue.
        let queue_ms = match load {
            Load::Large => *pick(&[10, 50], rng),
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
            calm_ms: seconds * 1000,
        }
    }
}
