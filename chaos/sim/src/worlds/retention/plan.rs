//! The parameters of a run.

use quorumlog_drills::rng::Rng;

use crate::host::tcp::Machine;
use crate::member::NODES;
use crate::plan::pick;

/// The approximate length of an episode.
const EPISODE_SECONDS: u64 = 5;

/// The retention keys of one file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// With 0 hours, every sealed segment has expired. Otherwise none expires during a run.
    pub hours: u32,
    pub bytes: Option<u64>,
}

impl Limits {
    fn random(rng: &mut Rng) -> Limits {
        Limits {
            hours: *pick(&[0, 0, 72], rng),
            bytes: *pick(
                &[None, Some(1024 << 10), Some(1280 << 10), Some(2048 << 10)],
                rng,
            ),
        }
    }
}

/// An action on the group. The episode's node is the subject.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// The node restarts with another file.
    Reconfigure(Limits),
    /// The node becomes the leader.
    Transfer,
    /// The leader crashes, and returns.
    LeaderCrash,
    Isolate,
    /// All nodes restart, and the node is the last one.
    RestartAll,
    /// The same, but the node stays away until retention has proceeded without it.
    Absence,
    /// An operator sets `fileReservedTime=0` at run time, and later removes that value.
    Override,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Episode {
    pub action: Action,
    pub node: Machine,
    /// The duration of the fault, if the action has one.
    pub fault_ms: u64,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) seed: u64,
    pub(super) files: [Limits; NODES],
    pub(super) episodes: Vec<Episode>,
}

impl Plan {
    /// Derives a plan that takes about `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let files = std::array::from_fn(|_| Limits::random(rng));
        let episode = |_| {
            let actions = [
                Action::Reconfigure(Limits::random(rng)),
                Action::Reconfigure(Limits::random(rng)),
                Action::Transfer,
                Action::LeaderCrash,
                Action::Isolate,
                Action::RestartAll,
                Action::Absence,
                Action::Override,
            ];
            Episode {
                action: *pick(&actions, rng),
                node: *pick(&[0, 1, 2], rng),
                fault_ms: *pick(&[100, 1500, 4000], rng),
            }
        };
        let episodes = (0..seconds.div_ceil(EPISODE_SECONDS))
            .map(episode)
            .collect();
        Plan {
            seed,
            files,
            episodes,
        }
    }
}
