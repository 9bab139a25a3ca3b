//! The scenarios that take seconds, run as `chaos` runs them.

use std::path::Path;

use quorumlog_chaos::checker;
use quorumlog_chaos::scenario::{self, Runner, Tier, Verdict};

#[test]
fn the_scenarios_of_the_smoke_tier_are_valid() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = Path::new(env!("CARGO_BIN_EXE_quorumlog")).to_owned();
    let mut runner = Runner::new(server, dir.path().to_owned(), None);
    let all = scenario::all().into_iter();
    let smoke: Vec<_> = all.filter(|each| each.tier == Tier::Smoke).collect();
    assert!(!smoke.is_empty());
    for scenario in smoke {
        let record = runner.run(&scenario, 1).expect("a recorded run");
        assert_eq!(record.verdict, Verdict::Held, "{record:#?}");
        assert_eq!(record.coverage.dumps, scenario.nodes, "{record:#?}");
        // What the run left is enough to judge it again, and is held to the same floor.
        let again = checker::run_dir(&record.dir).expect("a run's directory");
        assert!(again.is_green(), "{again}");
        assert_eq!(again.coverage, record.coverage);
    }
}
