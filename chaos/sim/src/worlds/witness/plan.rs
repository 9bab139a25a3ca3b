//! The settings and the episodes of a run.

use quorumlog_drills::rng::Rng;

use crate::plan::pick;

/// Seconds of the requested length of a run for which the plan has one episode.
const EPISODE_SECONDS: u64 = 5;

/// A voter, by its role at the start of an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The data node that leads.
    Leader,
    /// The other data node.
    Follower,
    /// The witness.
    Witness,
}

/// A fault of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A bit flips in a committed entry of the oldest segment.
    OldestFlipped,
    /// A bit flips in a committed entry of the newest segment that has such an entry.
    NewestFlipped,
    /// A random segment is deleted.
    Deleted,
}

/// The disk with which an old binary returns after an upgrade is finalized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volume {
    /// The node's own disk.
    Current,
    /// A copy from before the finalization.
    Earlier,
    /// A new disk.
    Empty,
}

/// A sequence of faults that begins and ends with all nodes in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Episode {
    /// Any nodes restart, lose links and have full disks, also at the same time.
    Overlapping,
    /// The data nodes fail one after the other, so that the witness has the longest log.
    LongestLog,
    /// A voter returns with an empty disk.
    Wipe(Victim),
    /// A voter returns with an earlier copy of its disk, while the leader is down.
    Rollback(Victim),
    /// A voter returns with a damaged log.
    Damage(Victim, Damage),
    /// The witness's disk fills while a data node is down.
    FullWitness,
    /// A new node with the same role replaces a voter.
    Replace(Victim),
    /// A data node replaces the witness, and then a witness replaces a data node.
    ReplaceAndBack,
    /// A new machine replaces a dead voter, which returns at a random step. No survivor restarts.
    ReplaceDead,
    /// The running group grows to five voters, and shrinks to three.
    GrowAndShrink,
    /// The running voters get a wrong list of peers.
    MistypedPeers,
    /// The remote replica is unreachable, and then it is the only node that the leader reaches.
    RemoteOutage,
    /// One member has the old binary, and the operator attempts to raise the format level.
    MixedVersions,
    /// The format level rises under faults, and then a voter returns with the old binary.
    Finalize(Victim, Volume),
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed of the network, the disks and the details of each fault.
    pub seed: u64,
    /// Whether the nodes use `ASYNC_FLUSH`.
    pub is_async: bool,
    /// Whether retention deletes the old segments of the data nodes.
    pub purges: bool,
    /// Whether the group has a remote replica, which [`Episode::RemoteOutage`] requires.
    pub has_remote: bool,
    /// Whether one of the voters is a witness, which most episodes require.
    pub has_witness: bool,
    /// The episodes in order.
    pub episodes: Vec<Episode>,
}

impl Plan {
    /// Derives a plan whose number of episodes grows with `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let has_remote = rng.percent(35);
        Plan {
            seed,
            is_async: rng.percent(25),
            purges: rng.percent(70),
            has_remote,
            has_witness: true,
            episodes: (0..seconds.div_ceil(EPISODE_SECONDS))
                .map(|_| episode(rng, has_remote))
                .collect(),
        }
    }

    /// Like [`Plan::new`], with the episodes that change the peers of running nodes.
    pub fn with_member_changes(seed: u64, seconds: u64) -> Plan {
        use Episode::{GrowAndShrink, MistypedPeers, ReplaceDead};
        let mut plan = Plan::new(seed, seconds);
        let rng = &mut Rng::new(seed.rotate_left(32));
        plan.has_witness = rng.percent(40);
        plan.episodes.fill_with(|| {
            *pick(
                &[ReplaceDead, ReplaceDead, GrowAndShrink, MistypedPeers],
                rng,
            )
        });
        plan.episodes[0] = ReplaceDead;
        plan
    }

    /// Like [`Plan::new`], but half of the episodes run with mixed versions, and the others after
    /// the finalization.
    pub fn with_upgrade(seed: u64, seconds: u64) -> Plan {
        let (mut plan, rng) = (
            Plan::new(seed, seconds),
            &mut Rng::new(seed.rotate_left(32)),
        );
        let victim = *pick(&[Victim::Leader, Victim::Follower, Victim::Witness], rng);
        let volume = *pick(&[Volume::Current, Volume::Earlier, Volume::Empty], rng);
        let later = plan.episodes.split_off(plan.episodes.len() / 2);
        plan.episodes.insert(0, Episode::MixedVersions);
        plan.episodes.push(Episode::MixedVersions);
        plan.episodes.push(Episode::Finalize(victim, volume));
        plan.episodes.extend(later);
        plan
    }
}

fn episode(rng: &mut Rng, has_remote: bool) -> Episode {
    use Damage::{Deleted, NewestFlipped, OldestFlipped};
    let victim = *pick(&[Victim::Leader, Victim::Follower, Victim::Witness], rng);
    match rng.below(20) {
        0..3 => Episode::LongestLog,
        3..5 => Episode::Wipe(victim),
        5..7 => Episode::Rollback(victim),
        7..10 => Episode::Damage(victim, *pick(&[OldestFlipped, NewestFlipped, Deleted], rng)),
        10..12 => Episode::FullWitness,
        12 => Episode::Replace(victim),
        13 => Episode::ReplaceAndBack,
        14..17 if has_remote => Episode::RemoteOutage,
        _ => Episode::Overlapping,
    }
}
