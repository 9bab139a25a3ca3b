//! `quorumlog drill modes`: runs the replication mode drill and prints the comparison table.

use std::process::ExitCode;

use quorumlog_drills::drill::modes::{self, MODES};
use quorumlog_drills::drill::report::Verdict;
use quorumlog_drills::measure::speed::Speed;
use serde::Serialize;
use serde_json::json;
use tokio::runtime::Builder;

use super::stage::server;
use super::terminal::{print_json, print_line, set_format, word};
use crate::args::Format;
use crate::{CliResult, runtime, table};

/// The result of one fault in one mode.
#[derive(Serialize)]
struct FaultOutput {
    mode: &'static str,
    fault: &'static str,
    verdict: Verdict,
    write_outage: String,
    send_results: String,
    after_recovery: String,
}

pub(super) fn run(format: Format) -> CliResult {
    set_format(format);
    let runtime = runtime(&mut Builder::new_multi_thread())?;
    let server = server()?;
    let (mut rows, mut verdict, mut speed) = (Vec::new(), Verdict::Skipped, Speed::default());
    let mut results = Vec::new();
    for mode in &MODES {
        print_line(format_args!("{} ...", mode.name));
        for report in runtime.block_on(modes::run(&server, mode)) {
            verdict = Verdict::of([verdict, report.verdict]);
            speed = speed.slowest(report.speed);
            results.push(FaultOutput {
                mode: mode.name,
                fault: report.fault,
                verdict: report.verdict,
                write_outage: report.outage.clone(),
                send_results: report.send_results.clone(),
                after_recovery: report.data.clone(),
            });
            let data = match report.verdict {
                Verdict::Held => report.data,
                other => format!("{}: {}", word(other), report.data),
            };
            let (mode, fault) = (mode.name.to_string(), report.fault.to_string());
            rows.push(vec![mode, fault, report.outage, report.send_results, data]);
        }
    }
    let heading = [
        "MODE",
        "FAULT",
        "WRITE OUTAGE",
        "SEND RESULTS",
        "AFTER RECOVERY",
    ];
    print_line(format_args!("\n{}", table::render(&heading, &rows)));
    if let Some(warning) = speed.warning() {
        print_line(format_args!("{warning}. The outages include these delays"));
    }
    let conclusion = match verdict {
        Verdict::Held => "all modes met their guarantees",
        Verdict::Broken => "FAILED: a mode violated its guarantees",
        _ => "INCONCLUSIVE: not every mode could be checked against its guarantees",
    };
    print_line(format_args!("{conclusion} (docs/reference/modes.md)"));
    print_json(&json!({"verdict": verdict, "results": results}));
    Ok(ExitCode::from(verdict.exit_code()))
}
