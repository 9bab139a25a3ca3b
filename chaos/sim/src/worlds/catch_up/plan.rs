//! The parameters of a run.

use quorumlog_drills::rng::Rng;

use crate::plan::pick;

/// The reason why the follower falls behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Crash,
    /// The follower returns with an empty disk.
    Wipe,
    /// The follower keeps running, so it has caught up once before.
    Partition,
    /// The link from the leader drops large packets.
    BlackHole,
}

/// An action in the middle of the catch-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The leadership moves to the third node.
    Transfer,
    /// The leader crashes, and starts again after two seconds.
    LeaderCrash,
    /// Both other nodes crash. The follower then crashes and starts again if it `restarts`.
    MajorityLoss { restarts: bool },
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) seed: u64,
    pub(super) has_users: bool,
    pub(super) has_group_address: bool,
    pub(super) slave_read: bool,
    pub(super) fault: Fault,
    pub(super) event: Option<Event>,
    /// The bandwidth of the links to the follower.
    pub(super) bytes_per_ms: usize,
    /// The time that the backlog takes at that bandwidth.
    pub(super) duration_ms: u64,
}

impl Plan {
    /// Derives a plan whose catch-up takes about `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let faults = [
            Fault::Crash,
            Fault::Wipe,
            Fault::Partition,
            Fault::BlackHole,
        ];
        let restarts = rng.percent(50);
        let events = [
            None,
            Some(Event::Transfer),
            Some(Event::LeaderCrash),
            Some(Event::MajorityLoss { restarts }),
        ];
        Plan {
            seed,
            has_users: rng.percent(70),
            has_group_address: rng.percent(50),
            slave_read: rng.percent(50),
            fault: faults[seed as usize % faults.len()],
            event: *pick(&events, rng),
            bytes_per_ms: *pick(&[300, 1000], rng),
            duration_ms: seconds * 1000,
        }
    }
}
