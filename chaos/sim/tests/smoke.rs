//! Short simulation runs that work in any build.
//!
//! Without `--cfg tokio_unstable` the seed does not determine the order of events. A failure is
//! then real but may not repeat. Use `quorumlog-sim`, built with that flag, to reproduce a seed.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_sim::plan::{Fault, FaultKind, LostFile, MAX_RATE, NORMAL_RATE, Plan};
use quorumlog_sim::trace::Trace;
use quorumlog_sim::world;

#[test]
fn short_runs_have_no_violations() {
    for seed in [2, 5] {
        let trace = Arc::new(Trace::new(None).unwrap());
        let outcome = world::run(Plan::new(seed, 8), trace);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert!(
            outcome.counts.coverage.acknowledged > 50,
            "{:?}",
            outcome.counts
        );
        assert!(outcome.counts.simulated_ms >= 8000, "{:?}", outcome.counts);
    }
}

/// A leader whose clock runs at half the rate of its followers' clocks is isolated repeatedly while
/// clients query its maximum queue offsets. The leader must stop serving these reads before another
/// node can be elected.
#[test]
fn an_isolated_leader_with_a_slow_clock_serves_no_stale_reads() {
    for seed in [1, 4] {
        let isolate_leader = |at_ms| Fault {
            at_ms,
            for_ms: 800,
            kind: FaultKind::IsolateLeader,
        };
        let plan = Plan {
            nodes: 3,
            clock_rates: vec![NORMAL_RATE, MAX_RATE, MAX_RATE],
            faults: (2000..12_000).step_by(1500).map(isolate_leader).collect(),
            ..Plan::new(seed, 18)
        };
        let trace = Arc::new(Trace::new(None).unwrap());
        let outcome = world::run(plan, trace);
        assert_eq!(outcome.violation, None, "seed {seed}");
        assert!(outcome.counts.stranded >= 5, "{:?}", outcome.counts);
        assert!(
            outcome.counts.coverage.leader_changes >= 5,
            "{:?}",
            outcome.counts
        );
    }
}

/// A node loses a sealed segment, its vote and its newest segment under load.
///
/// Only the loss of the active segment stops a node. A segment that is deleted while the log rolls
/// over is repaired like any sealed segment, so the newest segment is deleted three times.
#[test]
fn a_node_that_loses_files_recovers_them() {
    let files = [LostFile::Deleted(0), LostFile::Vote].into_iter();
    let lose = |(file, at_ms)| Fault {
        at_ms,
        for_ms: 0,
        kind: FaultKind::Lose(2, file),
    };
    let plan = Plan {
        nodes: 3,
        clock_rates: vec![NORMAL_RATE; 3],
        producers: 2,
        think_time: Duration::from_millis(40),
        body: (1000, 2000),
        segment_bytes: 16 << 10,
        faults: files
            .chain([LostFile::Newest; 3])
            .zip([3500, 4200, 4900, 4950, 5000])
            .map(lose)
            .collect(),
        ..Plan::new(50, 10)
    };
    let outcome = world::run(plan, Arc::new(Trace::new(None).unwrap()));
    assert_eq!(outcome.violation, None);
    assert!(outcome.counts.ended_by_disk > 0, "{:?}", outcome.counts);
}
