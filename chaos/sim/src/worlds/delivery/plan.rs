//! Plan of a delivery run: the sizes, and the schedules of faults and operator actions. The plan is
//! a pure function of the seed. Its times count from the moment at which the topic is ready.

use quorumlog_drills::rng::Rng;

pub use crate::host::simulation::Ending;
use crate::plan::{between, pick};

/// The topic that the groups consume.
pub(super) const TOPIC: &str = "events";
/// Number of queues of the topic, except while the operator has lowered it.
pub(super) const QUEUES: i32 = 3;
/// The delay of each delay level, in milliseconds.
pub(super) const LEVELS_MS: [u64; 3] = [1000, 4000, 12_000];
/// Number of retries after which a message goes to the dead-letter queue.
pub(super) const RETRIES_MAX: i32 = 2;
/// Time in milliseconds without faults after which group wall time must have reached the median
/// clock. It includes an election.
pub(super) const CLOCKS_SETTLE_MS: u64 = 17_000;
/// Pause in milliseconds after a clock step, long enough to check the settled clocks.
const SETTLING_PAUSE_MS: u64 = CLOCKS_SETTLE_MS + 6000;

/// Parameters of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Seed of all randomness in the run.
    pub seed: u64,
    /// Simulated milliseconds per step. A network message takes at least one step.
    pub step_ms: u64,
    /// Maximum latency of a network message, in milliseconds.
    pub latency_max_ms: usize,
    /// Maximum latency of one batch of log writes, in milliseconds.
    pub disk_latency_max_ms: u64,
    /// Size of a log segment in bytes.
    pub segment_bytes: u64,
    /// The rule by which segments are deleted.
    pub retention: Retention,
    /// End of the fault phase in milliseconds. All faults end at this time.
    pub fault_phase_ms: u64,
    /// Faults with their start times in milliseconds, in ascending order.
    pub faults: Vec<(u64, Fault)>,
    /// Operator actions with their earliest start times in milliseconds, in ascending order.
    pub actions: Vec<(u64, Action)>,
}

/// The rule by which segments are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// No segment is deleted.
    Unlimited,
    /// `fileReservedBytes` has the given value.
    Bytes(u64),
    /// `fileReservedTime=0`: a segment expires when it is sealed.
    Expired,
}

/// A consumer group. Each group consumes all messages of the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// Pulls, and sends failed messages back.
    Pull,
    /// Pops, until the operator switches the group to pull.
    Pop,
    /// Pops in order.
    Orderly,
}

impl Group {
    pub(super) const ALL: [Group; 3] = [Group::Pull, Group::Pop, Group::Orderly];

    /// Returns the group's name. No name is a prefix of another.
    pub(super) fn name(self) -> &'static str {
        match self {
            Group::Pull => "pull",
            Group::Pop => "pop",
            Group::Orderly => "orderly",
        }
    }
}

/// Selects nodes by their role at the start of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The node that became leader last.
    Leader,
    /// The node after the leader.
    Follower,
    /// The leader and the node after it.
    LeaderAndFollower,
    /// The two nodes other than the leader.
    Followers,
    /// All nodes.
    All,
}

/// A failure of the machines or of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Takes nodes down for the given number of milliseconds.
    Down(Target, Ending, u64),
    /// Cuts all links between the given nodes and any other node for the given number of
    /// milliseconds. Clients still reach all nodes.
    Isolate(Target, u64),
    /// Sets system clocks to the given offset from simulated time, in milliseconds.
    SetClocks(Target, i64),
}

/// A request of the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Writes several segments of another topic, so that retention deletes the older segments.
    Flood,
    /// Sets the number of queues of the topic.
    Resize(i32),
    /// Deletes the topic and creates it again.
    Recreate,
    /// Resets a group's offsets to the starts of the queues.
    Rewind(Group),
    /// Resets a group's offsets to the ends of the queues.
    Skip(Group),
    /// Sets the request mode of [`Group::Pop`] to pull.
    SwitchToPull,
}

impl Plan {
    /// Derives the plan of `seed`, with a fault phase of `seconds` simulated seconds.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x6465_6c69);
        let fault_phase_ms = seconds * 1000;
        // Choices by the remainder of the seed give every range of seeds its share of each case.
        let retentions = [
            Retention::Unlimited,
            Retention::Bytes(32 << 10),
            Retention::Unlimited,
            Retention::Bytes(64 << 10),
            Retention::Expired,
        ];
        Plan {
            seed,
            step_ms: *pick(&[25, 40], rng),
            latency_max_ms: *pick(&[1, 1, 50], rng),
            disk_latency_max_ms: *pick(&[0, 5, 50], rng),
            segment_bytes: *pick(&[8 << 10, 16 << 10], rng),
            retention: retentions[seed as usize % retentions.len()],
            fault_phase_ms,
            faults: faults(seed, rng, fault_phase_ms),
            actions: actions(rng, fault_phase_ms),
        }
    }
}

/// Generates bursts of overlapping faults, with pauses in which the group can recover.
fn faults(seed: u64, rng: &mut Rng, end_ms: u64) -> Vec<(u64, Fault)> {
    let clock_percent = [30, 50, 0][seed as usize % 3];
    let (mut faults, mut now_ms) = (Vec::new(), between(rng, 1000..8000));
    if seed.is_multiple_of(3) {
        let sign = if seed.is_multiple_of(2) { 1 } else { -1 };
        faults.push((
            now_ms,
            Fault::SetClocks(Target::All, sign * step_size_ms(rng)),
        ));
        // In every ninth seed, group wall time must follow this step before the next fault.
        now_ms += if seed.is_multiple_of(9) {
            SETTLING_PAUSE_MS
        } else {
            between(rng, 0..2500)
        };
    }
    while now_ms < end_ms {
        let mut pause_ms = between(rng, 4000..12_000);
        for _ in 0..=rng.below(3) {
            let fault = if rng.percent(clock_percent) {
                if rng.percent(30) {
                    pause_ms = SETTLING_PAUSE_MS;
                }
                clock_step(rng)
            } else {
                failure(rng)
            };
            faults.push((now_ms, fault));
            now_ms += between(rng, 0..2500);
        }
        now_ms += pause_ms;
    }
    faults.retain(|(at_ms, _)| *at_ms < end_ms);
    faults
}

fn step_size_ms(rng: &mut Rng) -> i64 {
    *pick(&[3000, 120_000, 8 * 3_600_000], rng)
}

fn clock_step(rng: &mut Rng) -> Fault {
    let targets = [Target::All, Target::All, Target::Leader, Target::Follower];
    let size_ms = step_size_ms(rng);
    Fault::SetClocks(*pick(&targets, rng), size_ms * *pick(&[-1, 1], rng))
}

fn failure(rng: &mut Rng) -> Fault {
    use Target::{All, Follower, Followers, Leader, LeaderAndFollower};
    let longest_ms = *pick(&[1500, 3000, 8000], rng);
    let for_ms = between(rng, 100..longest_ms);
    if rng.percent(30) {
        return Fault::Isolate(*pick(&[Leader, Leader, Follower], rng), 2 * for_ms);
    }
    let targets = [Leader, Leader, Follower, LeaderAndFollower, Followers, All];
    let power_loss = Ending::PowerLoss(rng.below(6) as u64);
    let ending = *pick(&[Ending::Crash, power_loss, Ending::Stop], rng);
    Fault::Down(*pick(&targets, rng), ending, for_ms)
}

fn actions(rng: &mut Rng, end_ms: u64) -> Vec<(u64, Action)> {
    let chances = [
        (70, Action::Flood),
        (40, Action::Flood),
        (40, Action::Resize(1 + rng.below(2) as i32)),
        (20, Action::Resize(QUEUES)),
        (15, Action::Recreate),
        (25, Action::Rewind(*pick(&Group::ALL, rng))),
        (25, Action::Skip(*pick(&Group::ALL, rng))),
        (20, Action::SwitchToPull),
    ];
    let mut actions = Vec::new();
    for (percent, action) in chances {
        if rng.percent(percent) {
            actions.push((between(rng, 0..end_ms), action));
        }
    }
    actions.sort_by_key(|(at_ms, _)| *at_ms);
    actions
}
