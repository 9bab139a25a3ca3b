//! `quorumlog log`: dumps and verifies the commit log in a data directory. It never writes.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::path::Path;

use quorumlog_protocol::message::{Record, record_json};
use quorumlog_raft::log::inspect::{Inspected, Report, inspect};
use quorumlog_raft::offline::{Extent, read_intact};
use quorumlog_runtime::env::Env;
use quorumlog_store::format::describe::{Described, command_text, describe};
use serde::Serialize;
use serde_json::Value;

use crate::args::{Format, ProgressLine, to_json};
use crate::error::exit_status;
use crate::{CliError, CliResult, table};

/// Prints one line per entry from the index `first` on, followed by any damage found. With
/// `messages`, prints one JSON line per message instead, and reports damage on standard error.
pub(crate) fn dump(
    dir: &Path,
    force: bool,
    messages: bool,
    first: u64,
    format: Format,
) -> CliResult {
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let mut written = Ok(());
    let mut damaged = 0;
    let mut print = |entry: &Inspected<'_>| {
        if entry.id.index < first {
            return;
        }
        let units = units(entry);
        if messages && units.is_err() {
            eprint!("{}", entry_lines(entry, &units, false));
        }
        damaged += u64::from(units.is_err());
        if written.is_ok() {
            written = if format.json && !messages {
                writeln!(out, "{}", table::printable_json(&entry_json(entry, &units)))
            } else {
                out.write_all(entry_lines(entry, &units, messages).as_bytes())
            };
        }
    };
    // A verification skips the rest of a damaged segment, whose messages are needed here.
    let report = match messages
        .then(|| read(dir, force, &mut |_| {}))
        .transpose()?
    {
        Some(report) if !report.sound() => {
            read_intact(&*Env::real().files, dir, &mut print).map_err(CliError::of)?;
            report
        }
        _ => read(dir, force, &mut print)?,
    };
    let mut findings = findings_text(&report);
    if messages || format.json {
        eprint!("{}", std::mem::take(&mut findings));
    }
    let written = written
        .and_then(|()| out.write_all(findings.as_bytes()))
        .and_then(|()| out.flush());
    match written {
        Ok(()) => {}
        // The reader of the pipe, such as `head`, has exited.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
        Err(error) => return Err(CliError::new(format!("cannot write the output: {error}"))),
    }
    Ok(exit_status(report.sound() && damaged == 0))
}

/// The output of `log verify`.
#[derive(Serialize)]
struct VerifyOutput<'a> {
    intact: bool,
    damage: &'a [String],
    repairable: Vec<String>,
    segments: usize,
    /// The number of entries of each kind.
    entries: &'a BTreeMap<&'static str, u64>,
    messages: u64,
    body_bytes: u64,
}

/// Verifies all entries and messages, and prints the segments, the totals and any damage found.
pub(crate) fn verify(dir: &Path, force: bool, format: Format) -> CliResult {
    let mut counts = Counts::default();
    let extent = Extent::of(&*Env::real().files, dir);
    let mut show = ProgressLine::of_log("verifying");
    let report = read(dir, force, &mut |entry| {
        counts.take(entry);
        show(extent.verified(entry));
    })?;
    drop(show);
    let findings = |fatal: bool| {
        let found = report
            .findings
            .iter()
            .filter(move |found| found.fatal == fatal);
        found.map(ToString::to_string)
    };
    let damage: Vec<_> = findings(true).chain(counts.damaged.clone()).collect();
    let json = VerifyOutput {
        intact: damage.is_empty(),
        damage: &damage,
        repairable: findings(false).collect(),
        segments: report.segments.len(),
        entries: &counts.entries,
        messages: counts.messages,
        body_bytes: counts.body_bytes,
    };
    format.print(&json, &verdict(&report, &counts))?;
    Ok(exit_status(damage.is_empty()))
}

/// Calls `visit` for each log entry. Unless `force` is set, fails if a node holds the directory.
fn read(
    dir: &Path,
    force: bool,
    visit: &mut dyn FnMut(&Inspected<'_>),
) -> Result<Report, CliError> {
    let files = Env::real().files;
    let lock = dir.join("LOCK");
    // An unused directory has no lock file, and a read-only command must not create one.
    let held = if force || !lock.exists() {
        None
    } else {
        match files.lock(&lock) {
            Ok(held) => Some(held),
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => None,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                return Err(CliError::new(format!(
                    "{} is in use by a running node. Stop it first, or read anyway with --force \
                     (the last entries may then appear damaged)",
                    dir.display()
                )));
            }
            Err(error) => {
                return Err(CliError::new(format!(
                    "{}: {error}. Use --force to read without the lock",
                    lock.display()
                )));
            }
        }
    };
    let report = inspect(dir, &*files, visit).map_err(|error| {
        if !matches!(error, quorumlog_raft::log::OpenError::Io { .. }) {
            return CliError::new(error.to_string());
        }
        CliError::new(format!(
            "{error}. Specify a node's data directory (storePathRootDir), which contains `log`"
        ))
    });
    drop(held);
    report
}

/// Decodes the operations in an entry. Raft's internal entries contain none.
fn units<'a>(entry: &'a Inspected<'_>) -> Result<Vec<Described<'a>>, String> {
    match entry.kind {
        "normal" => describe(&entry.payload).map_err(|error| error.to_string()),
        _ => Ok(Vec::new()),
    }
}

/// One line of `log dump --json`.
#[derive(Serialize)]
struct EntryOutput<'a> {
    entry: u64,
    term: u64,
    kind: &'static str,
    position: u64,
    bytes: usize,
    operations: Option<&'a str>,
    damage: Option<&'a String>,
}

fn entry_json(entry: &Inspected<'_>, units: &Result<Vec<Described<'_>>, String>) -> Value {
    let operations = units_text(units.as_deref().unwrap_or_default());
    to_json(&EntryOutput {
        entry: entry.id.index,
        term: entry.id.term,
        kind: entry.kind,
        position: entry.position,
        bytes: entry.payload.len(),
        operations: operations.strip_prefix(": "),
        damage: units.as_ref().err(),
    })
}

fn entry_lines(
    entry: &Inspected<'_>,
    units: &Result<Vec<Described<'_>>, String>,
    messages: bool,
) -> String {
    if messages {
        let records = units.iter().flatten().flat_map(Described::records);
        return records.map(|record| record_line(entry, record)).collect();
    }
    let file = entry.path.file_name().unwrap_or_default().to_string_lossy();
    let what = match units {
        Ok(units) => units_text(units),
        Err(error) => format!("DAMAGED: {error}"),
    };
    let what = table::printable(&what, &[]);
    format!(
        "{file} byte {} position {} entry {} {} {} bytes{what}\n",
        entry.offset,
        entry.position,
        entry.id,
        entry.kind,
        entry.payload.len()
    )
}

/// Summarises the operations of an entry, such as `: sends 2 (messages 5), put topic T`.
fn units_text(units: &[Described<'_>]) -> String {
    if units.is_empty() {
        return String::new();
    }
    let (mut sends, mut messages, mut deliveries) = (0, 0, 0);
    let mut parts = Vec::new();
    for unit in units {
        match unit {
            Described::Send(records) => {
                sends += 1;
                messages += records.len();
            }
            Described::Delivery { .. } | Described::Requeue(_) => deliveries += 1,
            Described::Command(command) => parts.push(command_text(command)),
        }
    }
    if deliveries > 0 {
        parts.insert(0, format!("deliveries {deliveries}"));
    }
    if sends > 0 {
        parts.insert(0, format!("sends {sends} (messages {messages})"));
    }
    format!(": {}", parts.join(", "))
}

fn record_line(entry: &Inspected<'_>, record: &Record<'_>) -> String {
    let mut json = record_json(record);
    json["entry"] = entry.id.index.into();
    table::printable_json(&json) + "\n"
}

fn findings_text(report: &Report) -> String {
    let mut text = String::new();
    for finding in &report.findings {
        let kind = if finding.fatal {
            "DAMAGED"
        } else {
            "will be repaired at the next start"
        };
        text.push_str(&format!("{kind}: {finding}\n"));
    }
    text
}

/// The totals of a verification.
#[derive(Default)]
struct Counts {
    entries: BTreeMap<&'static str, u64>,
    units: u64,
    messages: u64,
    body_bytes: u64,
    /// One description for each entry that has a valid checksum but an undecodable payload.
    damaged: Vec<String>,
}

impl Counts {
    fn take(&mut self, entry: &Inspected<'_>) {
        *self.entries.entry(entry.kind).or_default() += 1;
        let units = match units(entry) {
            Ok(units) => units,
            Err(error) => {
                self.damaged.push(format!(
                    "{} at byte {}, entry {}: {error}",
                    entry.path.display(),
                    entry.offset,
                    entry.id
                ));
                return;
            }
        };
        self.units += units.len() as u64;
        for record in units.iter().flat_map(Described::records) {
            self.take_record(record);
        }
    }

    fn take_record(&mut self, record: &Record<'_>) {
        self.messages += 1;
        self.body_bytes += record.body().len() as u64;
    }
}

fn verdict(report: &Report, counts: &Counts) -> String {
    let rows: Vec<Vec<String>> = report
        .segments
        .iter()
        .map(|segment| {
            vec![
                segment
                    .path
                    .file_name()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into_owned(),
                segment.first_index.to_string(),
                segment.last.map_or("-".to_string(), |id| id.to_string()),
                segment.entries.to_string(),
                (segment.end - segment.first).to_string(),
                if segment.sealed { "sealed" } else { "active" }.to_string(),
            ]
        })
        .collect();
    let mut text = table::render(
        &["SEGMENT", "FIRST", "LAST", "ENTRIES", "BYTES", "STATE"],
        &rows,
    );
    let kinds: Vec<String> = counts
        .entries
        .iter()
        .map(|(kind, count)| format!("{} {kind}", table::thousands(*count)))
        .collect();
    text.push_str(&format!(
        "\nentries: {}\noperations: {}, messages: {} ({} bytes of bodies)\n",
        if kinds.is_empty() {
            "none".to_string()
        } else {
            kinds.join(", ")
        },
        table::thousands(counts.units),
        table::thousands(counts.messages),
        table::thousands(counts.body_bytes)
    ));
    for damaged in &counts.damaged {
        text.push_str(&format!("DAMAGED: {damaged}\n"));
    }
    text.push_str(&findings_text(report));
    let sound = report.sound() && counts.damaged.is_empty();
    text.push_str(if sound {
        "log is intact\n"
    } else {
        "log is DAMAGED\n"
    });
    text
}

#[cfg(test)]
mod tests;
