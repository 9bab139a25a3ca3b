//! The directory of a scenario's run is enough to repeat its check, as `chaos check` does.

use std::path::Path;

use quorumlog_chaos::checker;
use quorumlog_chaos::scenario::{self, Runner, Verdict};

#[test]
#[ignore]
fn a_recorded_run_is_checked_again_with_the_same_coverage() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = Path::new(env!("CARGO_BIN_EXE_quorumlog")).to_owned();
    let mut runner = Runner::new(server, dir.path().to_owned(), None);
    let scenario = scenario::find("leader-kill").expect("a scenario");
    let record = runner.run(&scenario, 1).expect("a recorded run");
    assert_eq!(record.verdict, Verdict::Held, "{record:#?}");
    assert_eq!(record.coverage.dumps, scenario.nodes, "{record:#?}");
    let again = checker::run_dir(&record.dir).expect("a run's directory");
    assert!(again.is_green(), "{again}");
    assert_eq!(again.coverage, record.coverage);
}
