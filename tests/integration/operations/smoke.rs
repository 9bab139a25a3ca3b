//! The directory that a scenario's run leaves.

use std::path::Path;

use quorumlog_chaos::file_checks;
use quorumlog_chaos::scenario::{self, Runner, Verdict};

use crate::common::prelude::*;

#[test]
#[ignore]
fn a_recorded_run_is_checked_again_with_the_same_coverage() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = Path::new(PROGRAM).to_owned();
    let mut runner = Runner::new(server, dir.path().to_owned(), None);
    runner.keeps_valid_runs = true;
    let scenario = scenario::find("leader-kill").expect("a scenario");
    let record = runner.run(&scenario, 1).expect("a recorded run");
    assert_eq!(record.verdict, Verdict::Held, "{record:#?}");
    assert_eq!(record.coverage.dumps, scenario.nodes, "{record:#?}");
    let again = file_checks::run_dir(&record.dir).expect("a run's directory");
    assert!(again.is_green(), "{again}");
    assert_eq!(again.coverage, record.coverage);
}

#[test]
#[ignore]
fn a_valid_run_in_a_linked_directory_keeps_only_its_result() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let out = dir.path().join("link");
    std::os::unix::fs::symlink(".", &out).expect("a link");
    let mut runner = Runner::new(PROGRAM.into(), out, None);
    let scenario = scenario::find("malicious-commands").expect("a scenario");
    let record = runner.run(&scenario, 1).expect("a recorded run");
    assert_eq!(record.verdict, Verdict::Held, "{record:#?}");
    let files = std::fs::read_dir(&record.dir).expect("a run's directory");
    let names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
    assert_eq!(names, ["result.json"]);
}
