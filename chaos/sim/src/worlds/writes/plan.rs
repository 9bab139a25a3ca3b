//! Plan of a run of the write path. The plan is a pure function of the seed. Its times are in
//! milliseconds, and count from the moment at which the topics and groups exist.

use quorumlog_drills::rng::Rng;

pub use crate::host::simulation::Ending;
use crate::host::tcp::Buffers;
use crate::plan::{between, pick};

/// The longest pause of a process, in milliseconds.
pub(super) const PAUSE_MAX_MS: u64 = 3500;

/// Parameters of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Seed of all randomness in the run.
    pub seed: u64,
    /// Maximum latency of a network message.
    pub latency_max_ms: usize,
    /// Maximum latency of one batch of log writes.
    pub disk_latency_max_ms: u64,
    /// The socket buffers after the setup.
    pub buffers: Buffers,
    /// Value of `slaveReadEnable`.
    pub follower_reads: bool,
    /// Whether a greedy producer and a consumer that stops reading take part.
    pub has_hostile_clients: bool,
    /// End of the fault phase. All faults end at this time, except delays of packets.
    pub fault_phase_ms: u64,
    /// The faults, in ascending order of their start times.
    pub faults: Vec<Fault>,
}

/// A failure of the machines or of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Start time.
    pub at_ms: u64,
    /// Duration.
    pub for_ms: u64,
    /// The affected node, as its distance from the latest leader.
    pub node: usize,
    /// The failure.
    pub kind: FaultKind,
}

/// The kinds of faults. The first three affect only the connection from a follower to the leader,
/// which carries forwarded requests. They cause no election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Holds back the leader's responses, and then resets the connection.
    LoseResponses,
    /// Delivers the follower's packets late, even if the follower has closed the connection.
    DelayRequests,
    /// Resets the connection.
    Reset,
    /// Limits the link from the node to the leader to this number of bytes per millisecond.
    ThinLink(usize),
    /// Cuts the links from the other nodes to the node, which can still send.
    CutInbound,
    /// Cuts the links between the node and the other nodes.
    Isolate,
    /// Pauses the process.
    Pause,
    /// Ends the process.
    Down(Ending),
    /// Kills all processes.
    CrashAll,
}

impl Plan {
    /// Derives the plan of `seed`, with a fault phase of `seconds` simulated seconds.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let rng = &mut Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x7772_6974);
        let fault_phase_ms = seconds * 1000;
        // Every third seed has no faults of nodes, and every eighth seed has no faults at all.
        let is_calm = seed.is_multiple_of(8);
        let node_fault_percent = [0, 25, 50][seed as usize % 3];
        let (mut faults, mut at_ms) = (Vec::new(), between(rng, 200..800));
        while !is_calm && at_ms < fault_phase_ms {
            faults.push(if rng.percent(node_fault_percent) {
                node_fault(at_ms, rng)
            } else {
                connection_fault(at_ms, rng)
            });
            at_ms += between(rng, 20..1400);
        }
        let has_hostile_clients = is_calm || rng.percent(25);
        // A connection carries one buffer per latency, and the hostile clients move megabytes.
        let buffer_kib: &[usize] = match (is_calm, has_hostile_clients) {
            (true, _) => &[256],
            (false, true) => &[64, 256],
            (false, false) => &[2, 8, 64],
        };
        let latencies_ms: &[usize] = if is_calm { &[1, 10] } else { &[1, 10, 30] };
        Plan {
            seed,
            latency_max_ms: *pick(latencies_ms, rng),
            disk_latency_max_ms: *pick(&[0, 10, 40], rng),
            buffers: Buffers {
                bytes: *pick(buffer_kib, rng) << 10,
                short_write_percent: *pick(&[0, 5, 30], rng),
            },
            follower_reads: rng.percent(50),
            has_hostile_clients,
            fault_phase_ms,
            faults,
        }
    }
}

fn connection_fault(at_ms: u64, rng: &mut Rng) -> Fault {
    let (kind, for_ms) = match rng.below(12) {
        0..5 => (FaultKind::LoseResponses, between(rng, 50..1200)),
        5..7 => (FaultKind::DelayRequests, between(rng, 1000..4800)),
        7..9 => (
            FaultKind::ThinLink(*pick(&[4, 40, 1000], rng)),
            between(rng, 500..3000),
        ),
        _ => (FaultKind::Reset, 0),
    };
    Fault {
        at_ms,
        for_ms,
        node: 1 + rng.below(2),
        kind,
    }
}

fn node_fault(at_ms: u64, rng: &mut Rng) -> Fault {
    let kind = match rng.below(15) {
        0..3 => FaultKind::Isolate,
        3..6 => FaultKind::Pause,
        6..9 => FaultKind::Down(Ending::Crash),
        9 => FaultKind::Down(Ending::Stop),
        10 => FaultKind::Down(Ending::PowerLoss(0)),
        11..14 => FaultKind::CutInbound,
        _ => FaultKind::CrashAll,
    };
    // A short fault of the leader only interrupts its lease.
    let max_ms = *pick(&[1200, PAUSE_MAX_MS], rng);
    let for_ms = match kind {
        FaultKind::CutInbound => between(rng, 1000..PAUSE_MAX_MS),
        _ => between(rng, 100..max_ms),
    };
    Fault {
        at_ms,
        for_ms,
        node: *pick(&[0, 0, 1, 2], rng),
        kind,
    }
}
