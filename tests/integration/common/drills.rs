//! Access to the reports of `quorumlog drill`.
//!
//! Tests assert on the report. The exit code and the layout of the terminal output depend on the
//! overall verdict, which a busy machine can change.

use std::path::Path;

use quorumlog_chaos::drill::report::Report;

/// Reads the report that a drill has written to the directory `out`.
pub fn read_report(out: &Path) -> Report {
    let json = std::fs::read(out.join("report.json")).expect("a report");
    serde_json::from_slice(&json).expect("a report")
}
