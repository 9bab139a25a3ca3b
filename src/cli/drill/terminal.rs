//! Terminal output of drill reports.

use std::fmt::Write as _;
use std::io::Write as _;
use std::sync::OnceLock;

use quorumlog_drills::drill::report::{Drill, QUANTITIES, Report, Run, Verdict};

use crate::args::Format;
use crate::table;

/// The output format of the process, which runs one drill command.
static FORMAT: OnceLock<Format> = OnceLock::new();

/// Selects the output format. Only the first call has an effect.
pub(super) fn set_format(format: Format) {
    FORMAT.get_or_init(|| format);
}

fn is_json() -> bool {
    FORMAT.get().is_some_and(|format| format.json)
}

/// Prints the result if `--json` is set. Ignores write errors, so that the exit status remains the
/// verdict.
pub(super) fn print_json(result: &impl serde::Serialize) {
    if is_json() {
        let _ = writeln!(
            std::io::stdout(),
            "{}",
            crate::table::printable_json(&serde_json::json!(result))
        );
    }
}

/// Prints a line and ignores write errors: a drill must undo its faults even if its output is
/// closed. With `--json`, the line goes to standard error.
pub(super) fn print_line(line: std::fmt::Arguments<'_>) {
    let line = crate::table::printable_text(&line.to_string());
    let _ = if is_json() {
        writeln!(std::io::stderr(), "{line}")
    } else {
        writeln!(std::io::stdout(), "{line}")
    };
}

/// Returns the label of a verdict.
pub(super) fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Held => "held",
        Verdict::Broken => "VIOLATED",
        Verdict::Slow => "SLOW MACHINE",
        Verdict::Unjudged => "INCONCLUSIVE",
        Verdict::Skipped => "SKIP",
    }
}

/// Formats the measurements of one repetition. `of` is the total number of repetitions.
pub(super) fn run_line(run: &Run, of: u32) -> String {
    let mut line = format!("{}/{of}  {}", run.number, run.hit);
    for quantity in &QUANTITIES {
        if let Some(value) = (quantity.of)(run) {
            let name = quantity.name.trim_end_matches(" (RTO)").to_lowercase();
            // Writing to a `String` cannot fail.
            let _ = write!(line, ", {name} {}", time(value));
        }
    }
    if let Some(failed) = run.failed_sends {
        let _ = write!(line, ", {failed} unordered sends failed");
    }
    if let Some(lost) = run.lost {
        let _ = write!(line, ", {lost} acknowledged messages lost");
    }
    let _ = match (&run.problem, run.slow) {
        (Some(problem), false) => write!(line, ", VIOLATED: {problem}"),
        (Some(problem), true) => write!(line, ", SLOW MACHINE: {problem}"),
        (None, true) => write!(line, ", SLOW MACHINE"),
        (None, false) => Ok(()),
    };
    line
}

/// Formats the verdict of one drill. Unless all guarantees held, each guarantee is listed.
pub(super) fn drill_lines(drill: &Drill) -> String {
    let warning = drill.warning.as_ref();
    let mut text = warning.map_or(String::new(), |warning| format!("  {warning}\n"));
    let _ = write!(text, "  {}", word(drill.verdict));
    if let Some(reason) = &drill.reason {
        let _ = write!(text, ": {reason}");
    }
    if drill.verdict == Verdict::Held {
        let lost = drill
            .promises
            .iter()
            .find(|promise| promise.id.starts_with("rpo"));
        let found = lost.map_or("", |promise| promise.found.as_str());
        let _ = write!(text, ": {} guarantees. {found}", drill.promises.len());
        return text + &refusals(drill).unwrap_or_default();
    }
    for promise in &drill.promises {
        let name = word(promise.verdict);
        let _ = write!(text, "\n    {name:12}  {}: {}", promise.text, promise.found);
    }
    text
}

/// Returns the line that counts the refusals, for a drill that has lost the majority.
fn refusals(drill: &Drill) -> Option<String> {
    let find = |id: &str| drill.promises.iter().find(|promise| promise.id == id);
    let stored = find("in_sync").and(find("refusals"))?.wrong?;
    let counts = drill.runs.iter().map(|run| run.counts.refused_by_contract);
    let refused = table::thousands(counts.sum());
    Some(format!(
        "\n  {refused} refused with IN_SYNC_REPLICAS_NOT_ENOUGH, {stored} of them stored"
    ))
}

/// Returns the last line of the output.
pub(super) fn conclusion(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Held => "PASSED: every checked guarantee held",
        Verdict::Broken => "FAILED: a guarantee was violated",
        Verdict::Slow => "INCONCLUSIVE: this machine was too slow for a time limit",
        Verdict::Unjudged => "INCONCLUSIVE: a guarantee could not be checked",
        Verdict::Skipped => "SKIPPED: no drill could run",
    }
}

/// Formats the summary table of all drills.
pub(super) fn summary(report: &Report) -> String {
    let mut rows = Vec::new();
    for drill in &report.drills {
        let is_minor = |id: &str| matches!(id, "first_stored_ms" | "read_pause_ms" | "rejoin_ms");
        let figures = drill.figures.iter().filter(|figure| !is_minor(&figure.id));
        let mut name = drill.name.clone();
        let mut verdict = word(drill.verdict).to_owned();
        for figure in figures {
            let goal = figure.goal.as_ref().map_or(String::new(), |goal| {
                let met = if goal.met { "met" } else { "missed" };
                format!("p99 <= {}: {met}", time(goal.p99_ms))
            });
            rows.push(vec![
                std::mem::take(&mut name),
                std::mem::take(&mut verdict),
                figure.text.clone(),
                figure.n.to_string(),
                time(figure.p50_ms),
                time(figure.p99_ms),
                time(figure.max_ms),
                goal,
            ]);
        }
        let lost = Vec::from_iter(drill.runs.iter().filter_map(|run| run.lost));
        if let Some(most) = lost.iter().max() {
            let (text, count) = ("Lost messages (RPO)", lost.len().to_string());
            let row = ["", "", text, &count, "", "", &most.to_string()];
            rows.push(row.map(str::to_owned).to_vec());
        }
        // A drill without statistics has no row with its name yet.
        if !name.is_empty() {
            rows.push(vec![
                name,
                verdict,
                brief(drill.reason.as_deref().unwrap_or_default()),
            ]);
        }
    }
    let heading = [
        "DRILL",
        "GUARANTEES",
        "MEASURED",
        "N",
        "P50",
        "P99",
        "MAX",
        "GOAL",
    ];
    let table = table::render(&heading, &rows);
    let advice = client_advice(report);
    format!("\n{table}\n{advice}")
}

/// Returns a line that explains a missed goal of the client pause, or an empty string.
fn client_advice(report: &Report) -> &'static str {
    let is_missed = report
        .drills
        .iter()
        .flat_map(|drill| &drill.figures)
        .filter(|figure| figure.id == "client_pause_ms")
        .any(|figure| figure.goal.as_ref().is_some_and(|goal| !goal.met));
    if !is_missed {
        return "";
    }
    "Applications feel the client pause. Without a group address, it lasts until their route \
     refresh (docs/guides/drills.md#two-times)\n"
}

/// Returns at most 70 characters of the first line of `text`.
fn brief(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    line.chars().take(70).collect()
}

/// Formats a duration given in milliseconds, switching to seconds at 10 s.
fn time(ms: f64) -> String {
    match ms {
        ms if ms < 10.0 => format!("{ms:.1} ms"),
        ms if ms < 10_000.0 => format!("{ms:.0} ms"),
        ms => format!("{:.1} s", ms / 1000.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_and_have_a_unit() {
        for (ms, text) in [
            (0.25, "0.2 ms"),
            (9.94, "9.9 ms"),
            (412.4, "412 ms"),
            (12_345.0, "12.3 s"),
        ] {
            assert_eq!(time(ms), text);
        }
    }

    #[test]
    fn a_repetition_shows_its_measurements_and_its_failure() {
        let run = Run {
            number: 2,
            hit: "n1 (leader)".to_owned(),
            downtime_ms: Some(412.0),
            client_pause_ms: Some(29_500.0),
            problem: Some("n1 does not come back".to_owned()),
            ..Run::default()
        };
        assert_eq!(
            run_line(&run, 5),
            "2/5  n1 (leader), downtime 412 ms, client pause 29.5 s, VIOLATED: n1 does not \
             come back"
        );
    }
}
