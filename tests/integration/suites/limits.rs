//! The limits that protect the machine from a suite.

use std::process::{Command, Output};

use quorumlog_sim::host::limits::MEMORY_BYTES_MAX;

use crate::common::prelude::*;

/// Runs a script with a time limit. Returns when no process holds its output any longer.
fn bounded(seconds: &str, script: &str) -> Output {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.ci/bounded"));
    command
        .args([seconds, "sh", "-c", script])
        .output()
        .unwrap()
}

#[test]
fn a_row_that_hangs_fails() {
    let output = bounded("1", "sleep 60");
    assert_eq!(output.status.code(), Some(124));
    assert!(String::from_utf8_lossy(&output.stderr).contains("time limit of 1 s"));
}

#[test]
fn no_process_outlives_its_row() {
    // The command substitution ends when the process has started.
    let start = |wrapper| format!(": $({wrapper} sh -c 'exec >&2; sleep 20 && echo alive' &)");
    let output = bounded(
        "60",
        &format!("{}; {}; exit 3", start("setsid"), start("env -i")),
    );
    assert_eq!(output.status.code(), Some(3));
    assert!(!String::from_utf8_lossy(&output.stderr).contains("alive"));
}

#[apply(simulated)]
async fn a_simulation_cannot_allocate_without_end() {
    assert!(
        Vec::<u8>::new()
            .try_reserve(MEMORY_BYTES_MAX as usize)
            .is_err()
    );
}
