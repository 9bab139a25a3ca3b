//! Plan of a run: sizes, timers, workload and fault schedule. The plan is a pure function of the
//! seed.

use std::time::Duration;

use quorumlog_drills::rng::Rng;
use quorumlog_runtime::env::faulty::Op;

/// Node id, starting at 1. Id 0 is the host of the clients.
pub type Node = u64;
pub(crate) const CLIENTS: Node = 0;

/// Rate of a clock that runs exactly as fast as simulated time. Rates are in thousandths.
pub const NORMAL_RATE: u32 = 1000;
/// Highest clock rate: twice as fast as simulated time.
pub const MAX_RATE: u32 = 2 * NORMAL_RATE;

/// Fault-free time in milliseconds at the start of a run, in which the group bootstraps.
const BOOTSTRAP_MS: u64 = 1500;
/// Minimum fault-free time at the end of a run, in milliseconds.
pub(crate) const HEALED_MS: u64 = 5000;

/// Parameters of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Seed of all randomness in the run.
    pub seed: u64,
    /// Number of nodes in the group.
    pub nodes: u64,
    /// End of the fault phase in simulated milliseconds. All faults end by this time.
    pub fault_phase_ms: u64,
    /// Size of a log segment in bytes.
    pub segment_bytes: u64,
    /// Number of log bytes that retention keeps. `None` keeps the whole log.
    pub retention_bytes: Option<u64>,
    /// Size of each node's cache of recent log entries, in bytes.
    pub cache_bytes: usize,
    /// Maximum latency of a network message, in milliseconds. The mean is about a quarter of it.
    pub latency_max_ms: usize,
    /// Minimum and maximum (exclusive) latency of one batch of log writes.
    pub disk_latency: (Duration, Duration),
    /// Percentage of reads that miss the page cache.
    pub cache_miss_percent: u64,
    /// Raft heartbeat interval.
    pub heartbeat: Duration,
    /// Minimum and maximum Raft election timeout.
    pub election: (Duration, Duration),
    /// Number of queues of the test topic.
    pub queues: i32,
    /// Number of producer connections.
    pub producers: usize,
    /// Maximum pause of a producer between two messages.
    pub think_time: Duration,
    /// Minimum and maximum (exclusive) size of a message body in bytes.
    pub body: (usize, usize),
    /// Maximum number of attempts to send one message.
    pub attempts: u32,
    /// Whether the brokers deduplicate retried sends (`brokerDeduplication`).
    pub deduplication: bool,
    /// Whether followers serve pulls (`slaveReadEnable`).
    pub follower_reads: bool,
    /// Rate of each node's monotonic clock in thousandths of simulated time, in node order.
    pub clock_rates: Vec<u32>,
    /// Fault schedule, sorted by start time.
    pub faults: Vec<Fault>,
}

/// One scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Start time of the fault, in simulated milliseconds.
    pub at_ms: u64,
    /// Duration of the fault, in simulated milliseconds.
    pub for_ms: u64,
    /// Type and targets of the fault.
    pub kind: FaultKind,
}

/// Type and targets of a fault. Nodes that a fault takes down restart after the fault ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Kills the processes of the nodes. The page cache survives.
    Crash(Vec<Node>),
    /// Cuts the power of the nodes. Data that was not fsynced may be lost.
    PowerLoss {
        /// Nodes that lose power.
        nodes: Vec<Node>,
        /// Number of operations that each disk completes before the power fails.
        operations: u64,
    },
    /// Shuts the node down gracefully. A leader transfers leadership first.
    Stop(Node),
    /// Blocks the given `(from, to)` directions. At the end of the fault, the connections on these
    /// links are reset, so the blocked data is lost.
    Cut(Vec<(Node, Node)>),
    /// Partitions the current leader from the other nodes, resets its peer connections and gives it
    /// the slowest clock. Clients can still reach it.
    IsolateLeader,
    /// Delays all messages between two hosts until the fault ends.
    Hold(Node, Node),
    /// Raises the maximum network latency to the given number of milliseconds.
    Latency(usize),
    /// Shifts the node's wall clock permanently by the given number of milliseconds.
    ClockJump(Node, i64),
    /// Reduces the node's free disk space below its disk reserve.
    NearlyFull(Node),
    /// Fills the node's disk, so that files can neither be created nor grow.
    Full(Node),
    /// Fails one disk operation of the given type, after the given number of them have succeeded.
    /// The node must exit, and then restarts as after a power loss.
    Fail(Node, Op, u64),
    /// Delays each batch of log writes on the node by the given number of milliseconds.
    Slow(Node, u64),
    /// Leaves no free space on the node's disk, except for what the node frees by deleting files.
    NoRoom(Node),
    /// Deletes or damages a file of the node. The node must repair it or resync.
    Lose(Node, LostFile),
}

/// A file that a node loses. A number selects one of the sealed segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostFile {
    /// The vote file is deleted.
    Vote,
    /// The newest segment is deleted.
    Newest,
    /// A sealed segment is deleted.
    Deleted(usize),
    /// A sealed segment is truncated to zero bytes.
    Emptied(usize),
    /// Every read of a sealed segment fails.
    Unreadable(usize),
}

const KINDS: usize = 14;

impl Plan {
    /// Derives the plan of `seed` for a run of at least `seconds` simulated seconds.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x51ed_270b);
        let ms = |from: usize, below: usize, rng: &mut Rng| {
            Duration::from_millis((from + rng.below(below - from)) as u64)
        };
        let nodes = if rng.percent(15) { 5 } else { 3 };
        let fault_phase_ms = (seconds * 1000).saturating_sub(HEALED_MS).max(BOOTSTRAP_MS);
        let latency_max_ms = *pick(&[1, 2, 5, 15], &mut rng);
        let pace_to = *pick(&[1, 3, 10, 30], &mut rng);
        let heartbeat = *pick(&[30, 50], &mut rng);
        let body_to = *pick(&[120, 400, 3000], &mut rng);
        let retention_bytes = seed.is_multiple_of(4).then_some(16 << 10);
        let mut plan = Plan {
            seed,
            nodes,
            fault_phase_ms,
            segment_bytes: retention_bytes
                .unwrap_or(*pick(&[16 << 10, 64 << 10, 256 << 10], &mut rng)),
            retention_bytes,
            cache_bytes: *pick(&[4 << 10, 64 << 10, 1 << 20], &mut rng),
            latency_max_ms,
            disk_latency: (Duration::ZERO, Duration::from_millis(pace_to)),
            cache_miss_percent: *pick(&[0, 10, 50], &mut rng),
            heartbeat: Duration::from_millis(heartbeat),
            election: (
                Duration::from_millis(heartbeat * 3),
                Duration::from_millis(heartbeat * 6),
            ),
            queues: 1 + rng.below(4) as i32,
            producers: 2 + rng.below(5),
            think_time: ms(5, 120, &mut rng),
            body: (40, body_to),
            attempts: 1 + rng.below(4) as u32,
            deduplication: rng.percent(40),
            follower_reads: rng.percent(60),
            clock_rates: vec![NORMAL_RATE; nodes as usize],
            faults: Vec::new(),
        };
        // Every 50th seed has no faults, to expose bugs that need none.
        if !seed.is_multiple_of(50) {
            plan.faults = plan.schedule(&mut rng);
            plan.add_crash_or_stop(&mut rng);
            plan.skew(&mut Rng::new(seed.wrapping_mul(0xd605_1a2b_9c4f_e377)));
        }
        if seed % 5 == 3 {
            plan.add_file_faults(&mut Rng::new(seed.wrapping_mul(0x2545_f491_4f6c_dd1d)));
        }
        plan
    }

    /// Adds a crash to every third seed and a stop to every sixth. By chance alone, a short sweep
    /// can have almost none of them.
    fn add_crash_or_stop(&mut self, rng: &mut Rng) {
        let kind = match self.seed % 6 {
            1 | 4 => FaultKind::Crash(self.some(rng)),
            5 => FaultKind::Stop(1 + rng.below(self.nodes as usize) as u64),
            _ => return,
        };
        let at_ms = BOOTSTRAP_MS + rng.below((self.fault_phase_ms - BOOTSTRAP_MS) as usize) as u64;
        let for_ms = (10 + rng.below(1500) as u64).min(self.fault_phase_ms - at_ms);
        self.faults.push(Fault {
            at_ms,
            for_ms,
            kind,
        });
        self.faults.sort_by_key(|fault| fault.at_ms);
    }

    /// Returns whether the nodes run with repair and a small disk reserve.
    pub(crate) fn has_file_faults(&self) -> bool {
        let mut kinds = self.faults.iter().map(|fault| &fault.kind);
        kinds.any(|kind| matches!(kind, FaultKind::Lose(..) | FaultKind::NoRoom(_)))
    }

    /// Makes one node lose files, and fills its disk if retention can free it. The other nodes keep
    /// their files, so no acknowledged message may be lost.
    fn add_file_faults(&mut self, rng: &mut Rng) {
        let span = (self.fault_phase_ms - BOOTSTRAP_MS) as usize;
        if span == 0 {
            return;
        }
        let node = 1 + rng.below(self.nodes as usize) as u64;
        for _ in 0..1 + rng.below(4) {
            let (at_ms, number) = (BOOTSTRAP_MS + rng.below(span) as u64, rng.below(100));
            let files = [
                LostFile::Vote,
                LostFile::Newest,
                LostFile::Deleted(number),
                LostFile::Emptied(number),
                LostFile::Unreadable(number),
            ];
            let (for_ms, kind) = if self.retention_bytes.is_some() && rng.percent(50) {
                (self.fault_phase_ms - at_ms, FaultKind::NoRoom(node))
            } else {
                (0, FaultKind::Lose(node, *pick(&files, rng)))
            };
            self.faults.push(Fault {
                at_ms,
                for_ms,
                kind,
            });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
    }

    /// Returns whether any clock runs faster than simulated time.
    pub(crate) fn is_skewed(&self) -> bool {
        self.clock_rates.iter().any(|rate| *rate != NORMAL_RATE)
    }

    /// Adds clock drift and leader isolation to every third seed. `rng` is a separate
    /// generator, so this step does not change the rest of the plan.
    fn skew(&mut self, rng: &mut Rng) {
        if !self.seed.is_multiple_of(3) {
            return;
        }
        let one_slow = rng.percent(50);
        let slowest = if one_slow {
            3 * MAX_RATE / 4
        } else {
            NORMAL_RATE
        };
        for rate in &mut self.clock_rates {
            *rate = slowest + rng.below((MAX_RATE - slowest + 1) as usize) as u32;
        }
        if one_slow {
            let node = rng.below(self.clock_rates.len());
            self.clock_rates[node] = NORMAL_RATE;
        }
        if rng.percent(50) {
            self.faults.clear();
        }
        for _ in 0..2 + rng.below(6) {
            let for_ms = 400 + rng.below(1200) as u64;
            let latest = (self.fault_phase_ms - BOOTSTRAP_MS).saturating_sub(for_ms);
            if latest == 0 {
                continue;
            }
            self.faults.push(Fault {
                at_ms: BOOTSTRAP_MS + rng.below(latest as usize) as u64,
                for_ms,
                kind: FaultKind::IsolateLeader,
            });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
    }

    /// Generates the fault schedule as a sequence of phases, each with zero to three faults.
    fn schedule(&self, rng: &mut Rng) -> Vec<Fault> {
        // Swarm testing: each seed enables a random subset of the fault types, because one fault
        // type can mask the bugs that another would expose.
        let known: Vec<usize> = (0..KINDS).filter(|_| rng.percent(55)).collect();
        let mut faults = Vec::new();
        let mut begin = BOOTSTRAP_MS;
        while begin < self.fault_phase_ms && !known.is_empty() {
            let length = (600 + rng.below(2400) as u64).min(self.fault_phase_ms - begin);
            let count = if rng.percent(25) { 0 } else { 1 + rng.below(3) };
            for _ in 0..count {
                let at_ms = begin + rng.below(length as usize) as u64;
                let longest = *pick(&[50, 400, 1500, 4000], rng);
                let for_ms = (10 + rng.below(longest) as u64).min(self.fault_phase_ms - at_ms);
                let kind = self.kind(*pick(&known, rng), rng);
                faults.push(Fault {
                    at_ms,
                    for_ms,
                    kind,
                });
            }
            begin += length;
        }
        faults.sort_by_key(|fault| fault.at_ms);
        faults
    }

    fn kind(&self, which: usize, rng: &mut Rng) -> FaultKind {
        let one = |rng: &mut Rng| 1 + rng.below(self.nodes as usize) as u64;
        match which {
            0 => FaultKind::Crash(self.some(rng)),
            1 | 2 => {
                let most = *pick(&[1, 8, 60], rng);
                FaultKind::PowerLoss {
                    nodes: self.some(rng),
                    operations: rng.below(most) as u64,
                }
            }
            3 => FaultKind::Stop(one(rng)),
            4 => FaultKind::Cut(self.around(one(rng), rng)),
            5 => FaultKind::Cut(self.one_way(one(rng), rng)),
            6 => FaultKind::Cut(self.bridge(one(rng))),
            7 => {
                let node = one(rng);
                let others: Vec<Node> = (CLIENTS..=self.nodes).filter(|n| *n != node).collect();
                FaultKind::Hold(node, *pick(&others, rng))
            }
            8 => FaultKind::Latency(20 + rng.below(230)),
            9 => {
                let far = *pick(&[50, 5_000, 86_400_000], rng);
                FaultKind::ClockJump(one(rng), rng.below(2 * far) as i64 - far as i64)
            }
            10 if rng.percent(50) => FaultKind::NearlyFull(one(rng)),
            10 => FaultKind::Full(one(rng)),
            11 => FaultKind::Fail(one(rng), Op::Write, rng.below(50) as u64),
            12 => FaultKind::Fail(one(rng), Op::Sync, rng.below(50) as u64),
            _ => FaultKind::Slow(one(rng), 20 + rng.below(1500) as u64),
        }
    }

    /// Picks the targets of a fault: one node, a majority, or all nodes.
    fn some(&self, rng: &mut Rng) -> Vec<Node> {
        let count = match rng.below(10) {
            0..6 => 1,
            6..8 => self.nodes / 2 + 1,
            _ => self.nodes,
        };
        let mut nodes: Vec<Node> = (1..=self.nodes).collect();
        while nodes.len() as u64 > count {
            let gone = rng.below(nodes.len());
            nodes.remove(gone);
        }
        nodes
    }

    /// Returns the links that isolate `node` from the other nodes, and in 30 % of the cases also
    /// from the clients.
    fn around(&self, node: Node, rng: &mut Rng) -> Vec<(Node, Node)> {
        let first = if rng.percent(30) { CLIENTS } else { 1 };
        self.links_of(node, first)
    }

    /// Returns both directions of the links between `node` and all other hosts with an id of at
    /// least `first`.
    pub(crate) fn links_of(&self, node: Node, first: Node) -> Vec<(Node, Node)> {
        let others = (first..=self.nodes).filter(|other| *other != node);
        others
            .flat_map(|other| [(node, other), (other, node)])
            .collect()
    }

    /// Returns either all inbound or all outbound peer links of `node`.
    fn one_way(&self, node: Node, rng: &mut Rng) -> Vec<(Node, Node)> {
        let inbound = rng.percent(50);
        let others = (1..=self.nodes).filter(|other| *other != node);
        others
            .map(|other| {
                if inbound {
                    (other, node)
                } else {
                    (node, other)
                }
            })
            .collect()
    }

    /// Returns the links that split the other nodes into two halves connected only through `node`.
    fn bridge(&self, node: Node) -> Vec<(Node, Node)> {
        let rest: Vec<Node> = (1..=self.nodes).filter(|other| *other != node).collect();
        let (left, right) = rest.split_at(rest.len() / 2);
        let pairs = left.iter().flat_map(|a| right.iter().map(|b| (*a, *b)));
        pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
    }
}

/// Picks a random element of `values`.
pub(crate) fn pick<'a, T>(values: &'a [T], rng: &mut Rng) -> &'a T {
    &values[rng.below(values.len())]
}

/// Returns a random number in `range`.
pub(crate) fn between(rng: &mut Rng, range: std::ops::Range<u64>) -> u64 {
    range.start + rng.below((range.end - range.start) as usize) as u64
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn the_plan_is_a_function_of_the_seed() {
        assert_eq!(Plan::new(7, 20), Plan::new(7, 20));
        assert_ne!(Plan::new(7, 20), Plan::new(8, 20));
    }

    #[test]
    fn every_fault_ends_within_the_fault_phase() {
        for seed in 0..500 {
            let plan = Plan::new(seed, 20);
            assert_eq!(plan.fault_phase_ms, 15_000);
            assert!(plan.faults.is_sorted_by_key(|fault| fault.at_ms));
            for fault in &plan.faults {
                assert!(fault.at_ms >= BOOTSTRAP_MS, "{fault:?}");
                assert!(
                    fault.at_ms + fault.for_ms <= plan.fault_phase_ms,
                    "{fault:?}"
                );
            }
        }
    }

    #[test]
    fn a_few_hundred_seeds_cover_every_fault_type_and_overlapping_faults() {
        let plans: Vec<Plan> = (0..300).map(|seed| Plan::new(seed, 20)).collect();
        let all: Vec<&FaultKind> = plans
            .iter()
            .flat_map(|plan| plan.faults.iter().map(|fault| &fault.kind))
            .collect();
        let kinds: HashSet<_> = all
            .iter()
            .map(|kind| std::mem::discriminant(*kind))
            .collect();
        assert_eq!(kinds.len(), 14);
        for special in [
            |kind: &FaultKind| matches!(kind, FaultKind::Crash(nodes) if nodes.len() == 1),
            |kind: &_| matches!(kind, FaultKind::PowerLoss { nodes, .. } if nodes.len() >= 3),
            |kind: &FaultKind| matches!(kind, FaultKind::Cut(cuts) if cuts.len() == 2),
            |kind: &FaultKind| matches!(kind, FaultKind::ClockJump(_, ms) if *ms < -10_000),
            |kind: &FaultKind| matches!(kind, FaultKind::Fail(_, Op::Write, _)),
            |kind: &FaultKind| matches!(kind, FaultKind::Fail(_, Op::Sync, _)),
        ] {
            assert!(all.iter().any(|kind| special(kind)));
        }
        assert!(
            plans.iter().any(|plan| plan.faults.is_empty()),
            "expected a seed without faults"
        );
        let overlap = |plan: &Plan| {
            let pairs = plan.faults.windows(2);
            pairs
                .into_iter()
                .any(|two| two[0].at_ms + two[0].for_ms > two[1].at_ms)
        };
        assert!(plans.iter().any(overlap));
    }

    #[test]
    fn a_third_of_the_seeds_have_clock_drift_within_a_factor_of_two() {
        let plans = (0..300).map(|seed| Plan::new(seed, 20));
        let skewed: Vec<Plan> = plans.filter(Plan::is_skewed).collect();
        assert!((70..130).contains(&skewed.len()), "{}", skewed.len());
        for plan in &skewed {
            assert_eq!(plan.clock_rates.len() as u64, plan.nodes);
            let in_bounds = |rate: &u32| (NORMAL_RATE..=MAX_RATE).contains(rate);
            assert!(plan.clock_rates.iter().all(in_bounds), "{plan:?}");
        }
        // Many plans have one slow clock and all others fast, so that the lease expires on the
        // followers before it expires on a slow leader.
        let fast = |plan: &&Plan| {
            plan.clock_rates
                .iter()
                .filter(|rate| **rate >= 1500)
                .count()
        };
        let apart = skewed
            .iter()
            .filter(|plan| fast(plan) as u64 == plan.nodes - 1);
        assert!(apart.count() > 30);
    }

    #[test]
    fn a_bridge_partition_keeps_only_the_links_of_the_bridge_node() {
        let plan = Plan {
            nodes: 3,
            ..Plan::new(1, 20)
        };
        assert_eq!(plan.bridge(2), [(1, 3), (3, 1)]);
        let plan = Plan {
            nodes: 5,
            ..Plan::new(1, 20)
        };
        assert_eq!(plan.bridge(1).len(), 8);
    }
}
