//! Short simulation runs. The sweeps of `quorumlog-sim` run the full schedules.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_sim::driver::Outcome;
use quorumlog_sim::host::tcp::Firewall;
use quorumlog_sim::plan::{Fault, FaultKind, LostFile, MAX_RATE, NORMAL_RATE, Plan};
use quorumlog_sim::trace::Trace;
use quorumlog_sim::worlds::witness::{Damage, Episode, Victim};
use quorumlog_sim::worlds::{delivery, groups, links, master_slave, raft, witness, writes};

/// Runs a plan that must have no violation, and returns its counters.
fn passes<P, C>(run: fn(P, Arc<Trace>) -> Outcome<C>, plan: P) -> C {
    let outcome = run(plan, Arc::new(Trace::new(None).unwrap()));
    assert_eq!(outcome.violation, None);
    outcome.counts
}

/// Returns the plan of `seed` with a light load, because the load determines the time of a run.
fn light_plan(seed: u64, seconds: u64) -> Plan {
    Plan {
        nodes: 3,
        clock_rates: vec![NORMAL_RATE; 3],
        producers: 2,
        think_time: Duration::from_millis(100),
        ..Plan::new(seed, seconds)
    }
}

#[test]
fn a_short_raft_run_has_no_violation() {
    let counts = passes(raft::run, light_plan(2, 8));
    assert!(counts.coverage.acknowledged > 50, "{counts:?}");
    assert!(counts.simulated_ms >= 8000, "{counts:?}");
}

/// The seed promotes a slave while the master runs behind a partition.
#[test]
fn a_strict_master_slave_run_loses_nothing() {
    let counts = passes(master_slave::run, master_slave::plan::Plan::new(14, 22));
    assert!(
        counts.get("strict_promotions_without_master") > 0,
        "{counts:?}"
    );
}

#[test]
fn a_short_delivery_run_has_no_violation() {
    let plan = delivery::plan::Plan {
        // The gRPC clients run only without retention.
        retention: delivery::plan::Retention::Unlimited,
        ..delivery::plan::Plan::new(2, 10)
    };
    let counts = passes(delivery::run, plan);
    assert!(counts.get("acknowledged_pops") > 0, "{counts:?}");
    assert!(counts.get("grpc_repeated_sends") > 0, "{counts:?}");
}

#[test]
fn a_short_run_of_pipelined_writes_has_no_violation() {
    let counts = passes(writes::run, writes::plan::Plan::new(1, 10));
    assert!(counts.get("acknowledged") > 100, "{counts:?}");
}

#[test]
fn hostile_clients_do_not_delay_other_clients() {
    let counts = passes(writes::run, writes::plan::Plan::new(8, 8));
    assert!(counts.get("requests_without_faults") > 100, "{counts:?}");
    assert_eq!(counts.get("stalled_readers"), 3, "{counts:?}");
}

/// A leader whose clock runs at half the rate of its followers' clocks is isolated repeatedly while
/// clients query its maximum queue offsets. The leader must stop serving these reads before another
/// node can be elected.
#[test]
fn an_isolated_leader_with_a_slow_clock_serves_no_stale_reads() {
    let isolate_leader = |at_ms| Fault {
        at_ms,
        for_ms: 800,
        kind: FaultKind::IsolateLeader,
    };
    let plan = Plan {
        clock_rates: vec![NORMAL_RATE, MAX_RATE, MAX_RATE],
        faults: (1500..7000).step_by(1100).map(isolate_leader).collect(),
        ..light_plan(1, 12)
    };
    let counts = passes(raft::run, plan);
    assert!(counts.stranded >= 5, "{counts:?}");
    assert!(counts.coverage.leader_changes >= 5, "{counts:?}");
}

/// A node loses a sealed segment, its vote and its newest segment under load.
///
/// Only the loss of the active segment stops a node. A segment that is deleted while the log rolls
/// over is repaired like any sealed segment, so the newest segment is deleted three times.
#[test]
#[ignore = "is a long simulation"]
fn a_node_that_loses_files_recovers_them() {
    let files = [LostFile::Deleted(0), LostFile::Vote].into_iter();
    let lose = |(file, at_ms)| Fault {
        at_ms,
        for_ms: 0,
        kind: FaultKind::Lose(2, file),
    };
    let plan = Plan {
        think_time: Duration::from_millis(40),
        body: (1000, 2000),
        segment_bytes: 16 << 10,
        faults: files
            .chain([LostFile::Newest; 3])
            .zip([3500, 4200, 4900, 4950, 5000])
            .map(lose)
            .collect(),
        ..light_plan(50, 10)
    };
    let counts = passes(raft::run, plan);
    assert!(counts.ended_by_disk > 0, "{counts:?}");
}

#[test]
#[ignore]
fn every_set_of_missing_links_that_drop_packets() {
    passes(links::run, links::Plan::of_all_links(Firewall::Drops));
}

#[test]
#[ignore]
fn every_set_of_missing_links_that_reject_packets() {
    passes(links::run, links::Plan::of_all_links(Firewall::Rejects));
}

#[test]
#[ignore = "is a long simulation"]
fn all_name_servers_agree_while_a_follower_is_cut_off_from_the_leader() {
    for slave_read in [false, true] {
        passes(groups::run, groups::Plan::of_cut_followers(slave_read));
    }
}

#[test]
fn name_servers_with_different_routes_are_a_violation() {
    let trace = Arc::new(Trace::new(None).unwrap());
    let outcome = groups::run(groups::Plan::of_disagreement(), trace);
    let violation = outcome.violation.expect("a violation");
    assert!(violation.evidence.contains("and namesrv"), "{violation:?}");
}

/// Returns a plan with retention that has only one episode.
fn witness_plan(episode: Episode) -> witness::Plan {
    witness::Plan {
        has_witness: true,
        seed: 1,
        is_async: false,
        purges: true,
        has_remote: false,
        episodes: vec![episode],
    }
}

#[test]
fn a_witness_with_the_longest_log_passes_it_to_the_surviving_data_node() {
    let counts = passes(witness::run, witness_plan(Episode::LongestLog));
    assert!(counts.get("witness_deletions") > 0, "{counts:?}");
}

#[test]
fn a_damaged_entry_that_all_peers_have_purged_does_not_block_the_start() {
    for (victim, damage) in [
        (Victim::Follower, Damage::OldestFlipped),
        (Victim::Witness, Damage::NewestFlipped),
    ] {
        let counts = passes(witness::run, witness_plan(Episode::Damage(victim, damage)));
        assert_eq!(counts.get("damaged_files"), 1, "{counts:?}");
    }
}
