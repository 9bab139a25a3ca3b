//! `quorumlog drill modes`: runs the replication mode drill and prints the comparison table.

use std::process::ExitCode;

use quorumlog_chaos::drill::modes::{self, MODES};
use tokio::runtime::Builder;

use super::terminal::print_line;
use crate::cli::{CliError, CliResult, runtime, table};

pub(super) fn run() -> CliResult {
    let runtime = runtime(&mut Builder::new_multi_thread())?;
    let server = std::env::current_exe()
        .map_err(|error| CliError::new(format!("cannot find the quorumlog executable: {error}")))?;
    let (mut rows, mut passed) = (Vec::new(), true);
    for mode in &MODES {
        print_line(format_args!("{} ...", mode.name));
        let reports = runtime.block_on(modes::run(&server, mode));
        for report in reports.map_err(|error| CliError::new(error.to_string()))? {
            passed &= report.passed;
            let (mode, fault) = (mode.name.to_string(), report.fault.to_string());
            rows.push(vec![
                mode,
                fault,
                report.outage,
                report.send_results,
                report.data,
            ]);
        }
    }
    let heading = [
        "MODE",
        "FAULT",
        "WRITE OUTAGE",
        "SEND RESULTS",
        "AFTER RECOVERY",
    ];
    let verdict = if passed {
        "all modes met their guarantees (docs/modes.md)"
    } else {
        "FAILED: a mode violated its guarantees (docs/modes.md)"
    };
    print_line(format_args!(
        "\n{}\n{verdict}",
        table::render(&heading, &rows)
    ));
    Ok(ExitCode::from(u8::from(!passed)))
}
