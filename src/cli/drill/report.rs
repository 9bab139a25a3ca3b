//! Assembles the report of a drill command and writes it to the output directory.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use quorumlog_drills::drill::report::{
    Drill, Place, Report, Target, VERSION, Verdict, focus, overall,
};
use quorumlog_drills::workload::Node;

use super::terminal::{self, print_line};
use crate::{CliError, CliResult};

/// Writes the report files, prints the summary, and returns the exit code for the verdict.
pub(super) fn finish(clock: &Clock, target: Target, drills: Vec<Drill>, out: &Path) -> CliResult {
    let report = Report {
        version: VERSION,
        tool: format!("quorumlog {}", *crate::logging::VERSION),
        command: command_line(),
        begun_ms: clock.wall_ms,
        took_ms: (clock.started.elapsed().as_secs_f64() * 1000.0).round(),
        target,
        verdict: Verdict::of(drills.iter().map(|drill| drill.verdict)),
        focus: focus(&drills),
        overall: overall(&drills),
        drills,
    };
    report.write(out).map_err(CliError::of)?;
    let (summary, page) = (terminal::summary(&report), out.join("report.html"));
    print_line(format_args!("{summary}report: {}", page.display()));
    print_line(format_args!("{}", terminal::conclusion(report.verdict)));
    terminal::print_json(&report);
    Ok(ExitCode::from(report.verdict.exit_code()))
}

fn command_line() -> String {
    let mut words = std::env::args();
    let program = words.next().unwrap_or_default();
    let name = Path::new(&program)
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    std::iter::once(name)
        .chain(words)
        .collect::<Vec<_>>()
        .join(" ")
}

pub(super) fn create_output_dir(out: &Path) -> Result<(), CliError> {
    std::fs::create_dir_all(out).map_err(|error| {
        CliError::new(format!(
            "cannot create {}: {error}. Choose another directory with --out",
            out.display()
        ))
    })
}

pub(super) fn places(nodes: &[Node]) -> Vec<Place> {
    let place = |node: &Node| Place {
        name: node.name.clone(),
        address: node.address.to_string(),
    };
    nodes.iter().map(place).collect()
}

/// The start time of a command on the monotonic clock and on the wall clock.
pub(super) struct Clock {
    started: Instant,
    wall_ms: u64,
}

impl Clock {
    pub(super) fn start() -> Clock {
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Clock {
            started: Instant::now(),
            wall_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
        }
    }
}
