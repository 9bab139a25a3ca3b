//! The smoke tier of the chaos scenarios, which take seconds each.

use std::path::Path;

use quorumlog_chaos::checker;
use quorumlog_chaos::scenario::{self, Runner, Tier, Verdict};

#[test]
#[ignore = "slow; run by .ci/run"]
fn the_smoke_scenarios_pass() {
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
        // The run's directory is enough to repeat the check, with the same minimum coverage.
        let again = checker::run_dir(&record.dir).expect("a run's directory");
        assert!(again.is_green(), "{again}");
        assert_eq!(again.coverage, record.coverage);
    }
}
