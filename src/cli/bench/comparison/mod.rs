//! `quorumlog bench report`: compares the results of `bench latency` in plots and a table.

mod figures;
mod plot;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::process::ExitCode;

use self::figures::System;
use self::plot::Figure;
use super::args::ReportArgs;
use super::latency::{Measurement, Percentiles, milliseconds};
use crate::cli::table::thousands;
use crate::cli::{CliError, CliResult};

const PAGE: &str = include_str!("page.html");

pub(super) fn run(args: &ReportArgs) -> CliResult {
    let mut results = Vec::new();
    for file in &args.results {
        results.extend(read(file)?);
    }
    let systems = by_name(results);
    let figures = figures::all(&systems);
    if let Some(file) = &args.svg {
        write(file, &figures[0].svg()?)?;
    }
    if let Some(file) = &args.html {
        write(file, &page(&systems, &figures)?)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn read(file: &Path) -> Result<Vec<Measurement>, CliError> {
    let name = file.display();
    let text = std::fs::read_to_string(file)
        .map_err(|error| CliError::new(format!("cannot read {name}: {error}")))?;
    let results = serde_json::Deserializer::from_str(&text).into_iter();
    let cause = match results.collect::<Result<Vec<_>, _>>() {
        Ok(results) if !results.is_empty() => return Ok(results),
        Ok(_) => "the file is empty".to_string(),
        Err(error) => error.to_string(),
    };
    Err(CliError::new(format!(
        "{name}: {cause}. Pass the output of `quorumlog bench latency --json`"
    )))
}

fn write(file: &Path, text: &str) -> Result<(), CliError> {
    std::fs::write(file, text)
        .map_err(|error| CliError::new(format!("cannot write {}: {error}", file.display())))
}

/// Groups the results by name, in the order in which the names first appear.
fn by_name(results: Vec<Measurement>) -> Vec<System> {
    let mut systems: Vec<System> = Vec::new();
    for result in results {
        match systems.iter_mut().find(|it| it[0].name == result.name) {
            Some(system) => system.push(result),
            None => systems.push(vec![result]),
        }
    }
    for system in &mut systems {
        system.sort_by_key(|result| result.rate);
    }
    systems
}

fn page(systems: &[System], figures: &[Figure]) -> Result<String, CliError> {
    let mut content = String::new();
    for figure in figures {
        content += &format!("<div class=\"card\">{}</div>\n", figure.svg()?);
    }
    for results in systems
        .iter()
        .flat_map(|it| it.chunk_by(|a, b| a.workload == b.workload && a.profiles == b.profiles))
    {
        let (name, workload) = (escape(&results[0].name), escape(&results[0].workload));
        let rows = String::from_iter(results.iter().map(row));
        let profiles = escape(&results[0].profiles);
        content += &format!("<h2>{name}</h2>\n<p>{workload}</p>\n<p>{profiles}</p>\n");
        content += &format!("<div class=\"card\"><table>{HEADING}\n{rows}</table></div>\n");
    }
    Ok(PAGE.replace("{{CONTENT}}", &content))
}

const HEADING: &str = "<tr><th colspan=\"2\">Messages per second<th rowspan=\"2\">Seconds\
    <th colspan=\"3\">Acknowledgement, ms<th colspan=\"3\">End to end, ms\
    <th colspan=\"3\">Send lag, ms<th rowspan=\"2\">CPU per<br>message, µs\
    <th rowspan=\"2\">Problems<tr><th>Target<th>Achieved\
    <th>p50<th>p99<th>p99.9<th>p50<th>p99<th>p99.9<th>p50<th>p99<th>p99.9";

fn row(result: &Measurement) -> String {
    let three = |it: &Percentiles| [it.p50_ms, it.p99_ms, it.p999_ms].map(milliseconds);
    let mut cells = vec![
        thousands(u64::from(result.rate)),
        thousands(result.achieved_per_s().round() as u64),
        format!("{:.1}", result.seconds),
    ];
    for latency in [
        Some(&result.ack),
        result.end_to_end.as_ref(),
        Some(&result.send_lag),
    ] {
        cells.extend(latency.map(three).unwrap_or_default());
    }
    cells.push((result.cpu_us_per_message).map_or(String::new(), |cpu| format!("{cpu:.1}")));
    let problems = escape(&result.problems.join("; "));
    format!(
        "<tr><td>{}<td class=\"problems\">{problems}\n",
        cells.join("<td>")
    )
}

/// Escapes the text of an HTML element.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
