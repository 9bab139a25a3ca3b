//! The parameters of a run.

use quorumlog_drills::rng::Rng;

use crate::member::NODES;
use crate::plan::pick;

/// The approximate length of an episode.
const EPISODE_SECONDS: u64 = 10;
/// The number of messages that each group must receive.
pub(super) const MESSAGES: usize = 6;

/// The condition under which retention deletes a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Age,
    Size,
    DiskUsage,
}

/// The way in which a group consumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consumer {
    Pull,
    Pop,
    OrderlyPop,
}

/// A group stops until sends are refused.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    pub consumer: Consumer,
    /// The time between the group's messages and its protection, in which retention can delete them.
    pub protected_after_ms: u64,
    /// The number of messages that the group fails to consume before it stops.
    pub failures: usize,
    /// Whether the group has an offset beyond the end of its queue when it gets its protection.
    pub overshoots: bool,
    /// Whether an operator releases the group instead of starting its consumer.
    pub is_released: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    Backlog(Backlog),
    /// A group stays connected, but commits only the few messages with its tag.
    RareTag,
    /// This many nodes get a snapshot of their disk. They are a majority.
    Snapshots(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Episode {
    pub cause: Cause,
    /// The number of crashes of the leader, one before the refusal and the others after it.
    pub crashes: usize,
    /// Whether the group has `keep.unread`. Otherwise it has only an offset.
    pub is_protected: bool,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) seed: u64,
    pub(super) limit: Limit,
    pub(super) episodes: Vec<Episode>,
    /// Whether the group changes to format level 2 before its first episode.
    pub(super) finalizes: bool,
}

impl Plan {
    /// Derives a plan that takes about `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let limit = *pick(&[Limit::Age, Limit::Size, Limit::DiskUsage], rng);
        let episode = |number: u64| {
            let consumers = [Consumer::Pull, Consumer::Pop, Consumer::OrderlyPop];
            let backlog = Cause::Backlog(Backlog {
                consumer: *pick(&consumers, rng),
                protected_after_ms: *pick(&[0, 0, 0, 40, 80, 120], rng),
                failures: *pick(&[0, MESSAGES / 2, MESSAGES], rng),
                overshoots: rng.percent(25),
                is_released: *pick(&[false, false, false, true], rng),
            });
            let snapshots = Cause::Snapshots(*pick(&[NODES - 1, NODES], rng));
            Episode {
                cause: match limit {
                    _ if rng.percent(25) => Cause::RareTag,
                    Limit::DiskUsage => *pick(&[backlog, snapshots], rng),
                    Limit::Age | Limit::Size => backlog,
                },
                crashes: *pick(&[0, 1, 2], rng),
                // The other limits spare only protected groups.
                is_protected: limit != Limit::Age || (seed + number).is_multiple_of(3),
            }
        };
        let episodes = (0..seconds.div_ceil(EPISODE_SECONDS)).map(episode);
        Plan {
            seed,
            limit,
            episodes: episodes.collect(),
            finalizes: seed % 4 == 3,
        }
    }
}
