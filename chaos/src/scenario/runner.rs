//! Runs one scenario: prepares its directory and network, runs it, heals and drains the cluster,
//! checks the history, and decides the verdict.

mod finish;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use quorumlog_drills::checker::{Invariant, Limits, Options};
use quorumlog_drills::cluster::disk::Disks;
use quorumlog_drills::cluster::{Cluster, ClusterError, Placement, Site};
use quorumlog_drills::history::{Event, FaultResult, HistoryError, Recorder, What};
use quorumlog_drills::measure::{Measured, recovery};
use quorumlog_drills::rng::Rng;
use serde_json::json;
use tokio::task::JoinSet;

use super::catalogue::Scenario;
use super::context::Run;
use super::dispatch::perform;
use super::verdict::{Found, Record, Verdict};
use crate::doctor::{Facility, Missing};
use crate::file_checks;
use crate::offline::NodeFiles;

/// Resource limits that apply at all times. They are generous and catch only leaks and runaway
/// behaviour. `finish` applies stricter limits at the end of a run.
const LIMITS: Limits = Limits {
    rss_bytes: Some(2 << 30),
    fds: Some(10_000),
    threads: Some(1_000),
    terms_per_minute: Some(200),
};
/// Acknowledgements required after the takeover during a fault that leaves a majority. The number
/// is low to allow for busy machines.
const ACKS_DURING_FAULT: usize = 20;

/// Text in the checker's evidence that identifies a send that did not complete in time.
const TIMEOUT_EVIDENCE: &str = "did not complete within";
/// Text in the checker's evidence that identifies a queue that was not read at the end.
const UNREAD_EVIDENCE: &str = "no last drain";

/// An error that prevents a run from being executed or recorded.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// No scenario has this name.
    #[error("unknown scenario {name}; run `chaos list` to see all scenarios")]
    NoScenario {
        /// The requested name.
        name: String,
    },
    /// The run's directory or result file could not be written.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The history could not be written or read.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// The run's network or runtime could not be set up.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

/// Runs scenarios against one server binary.
pub struct Runner {
    /// Path of the server binary.
    pub server: PathBuf,
    /// Output directory. Each run creates a subdirectory.
    pub out: PathBuf,
    /// If set, only these scenarios may be skipped for a missing facility. Any other skip is
    /// inconclusive.
    pub allow_skip: Option<Vec<String>>,
    /// Whether a valid run keeps all of its files. By default, it keeps only `result.json`.
    pub keeps_valid_runs: bool,
    facilities: BTreeMap<Facility, Result<(), Missing>>,
}

/// The results of a run that are needed for its verdict.
struct Left {
    found: Found,
    options: Options,
    /// The nodes' files after the run.
    files: Vec<NodeFiles>,
}

impl Runner {
    /// Creates a runner. The arguments set the fields of the same names.
    pub fn new(server: PathBuf, out: PathBuf, allow_skip: Option<Vec<String>>) -> Runner {
        Runner {
            server,
            out,
            allow_skip,
            keeps_valid_runs: false,
            facilities: BTreeMap::new(),
        }
    }

    /// Runs a scenario once and writes `result.json`. It blocks, and must not be called from within
    /// an async runtime.
    ///
    /// # Errors
    ///
    /// Fails if the run cannot be set up or recorded. A violation is reported in the [`Record`],
    /// not as an error.
    pub fn run(&mut self, scenario: &Scenario, seed: u64) -> Result<Record, RunError> {
        let begun = Instant::now();
        let dir = self.out.join(format!("{}-{seed}", scenario.name));
        remake(&dir)?;
        // Scenarios compare their paths with the kernel's.
        let dir = fs_err::canonicalize(dir)?;
        let mut record = match self.missing(scenario) {
            Some(reason) => Record {
                reason,
                ..Record::of(scenario, seed, &dir)
            },
            None => run_once(scenario, seed, &dir, &self.server)?,
        };
        if record.verdict == Verdict::Skipped && !self.may_skip(scenario.name) {
            record.verdict = Verdict::Unjudged;
            record.reason = format!("may not be skipped: {}", record.reason);
        }
        if record.verdict == Verdict::Held && !self.keeps_valid_runs {
            remake(&dir)?;
        }
        record.seconds = begun.elapsed().as_secs_f64();
        write_json(&dir.join("result.json"), &json!(record))?;
        Ok(record)
    }

    fn may_skip(&self, scenario: &str) -> bool {
        let allowed = self.allow_skip.as_ref();
        allowed.is_none_or(|names| names.iter().any(|name| name == scenario))
    }

    /// Describes the first facility that the scenario needs and the machine lacks.
    fn missing(&mut self, scenario: &Scenario) -> Option<String> {
        for facility in &scenario.needs {
            let probed = self
                .facilities
                .entry(*facility)
                .or_insert_with(|| facility.probe());
            if let Err(missing) = probed {
                let name = facility.name();
                return Some(format!("no {name}: {} ({})", missing.why, missing.remedy));
            }
        }
        None
    }
}

fn run_once(scenario: &Scenario, seed: u64, dir: &Path, server: &Path) -> Result<Record, RunError> {
    let recorder = Arc::new(Recorder::create(&dir.join("history.jsonl"))?);
    let placement = if scenario.needs.contains(&Facility::Namespaces) {
        Placement::Namespaces
    } else {
        Placement::Loopback
    };
    let site = Arc::new(Site::create(placement, scenario.nodes)?);
    let left = site.block_on(async || {
        let mut run = Run::new(seed, dir, server, &site, &recorder);
        run.options.floor = scenario.floor;
        run_and_finish(scenario, &mut run).await
    })?;
    let events = recorder.events()?;
    file_checks::save_options(dir, &left.options)?;
    Ok(judge(scenario, seed, dir, left, &events))
}

async fn run_and_finish(scenario: &Scenario, run: &mut Run) -> Left {
    if let Err(error) = perform(scenario.name, run).await {
        run.found.add(&error);
    }
    if !run.cluster.is_empty() {
        finish::finish(run).await;
    }
    Left {
        found: std::mem::take(&mut run.found),
        options: run.options,
        files: std::mem::take(&mut run.files),
    }
}

fn judge(scenario: &Scenario, seed: u64, dir: &Path, left: Left, events: &[Event]) -> Record {
    let report = file_checks::judge(events, &left.options, &left.files);
    let mut found = left.found;
    found.inconclusive.extend(report.short);
    for each in &report.violations {
        let text = format!("{}: {}", each.invariant, each.evidence);
        let kind = match each.invariant {
            Invariant::Refusal if each.evidence.contains(TIMEOUT_EVIDENCE) => &mut found.late,
            Invariant::Recovers | Invariant::WritesContinue => &mut found.late,
            // The error that prevented the drain is already a finding, and decides the verdict.
            Invariant::NoLoss if each.evidence.contains(UNREAD_EVIDENCE) => &mut found.inconclusive,
            _ => &mut found.violations,
        };
        kind.push(text);
    }
    let (verdict, reason) = found.decide();
    Record {
        verdict,
        reason,
        violations: found.violations,
        coverage: report.coverage,
        rto_ms: recoveries(events),
        figures: found.figures,
        ..Record::of(scenario, seed, dir)
    }
}

/// Returns the write recovery times in milliseconds, by fault name. A fault that was followed by no
/// acknowledgement is omitted.
fn recoveries(events: &[Event]) -> BTreeMap<String, Vec<u64>> {
    let mut recoveries: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let writes = Measured::of(events).writes;
    for event in events {
        if let What::Start {
            fault,
            result: FaultResult::Installed,
            ..
        } = &event.what
            && let Some(ns) = recovery(&writes, event.t, event.t)
        {
            let times = recoveries.entry(fault.clone()).or_default();
            times.push(ns / 1_000_000);
        }
    }
    recoveries
}

/// Creates an empty directory, removing any files that it has.
fn remake(dir: &Path) -> std::io::Result<()> {
    match fs_err::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => fs_err::create_dir_all(dir),
    }
}

fn write_json(path: &Path, value: &serde_json::Value) -> std::io::Result<()> {
    fs_err::write(path, format!("{value:#}\n"))
}

impl Run {
    fn new(
        seed: u64,
        dir: &Path,
        server: &Path,
        site: &Arc<Site>,
        recorder: &Arc<Recorder>,
    ) -> Run {
        Run {
            seed,
            rng: Rng::new(seed),
            dir: dir.to_owned(),
            server: server.to_owned(),
            site: Arc::clone(site),
            recorder: Arc::clone(recorder),
            options: Options {
                limits: LIMITS,
                goes_on_acks: ACKS_DURING_FAULT,
                ..Options::default()
            },
            cluster: Cluster::empty(site),
            disks: Disks::default(),
            loads: Vec::new(),
            loads_made: 0,
            reading: None,
            committing: None,
            observer: JoinSet::new(),
            undo: Vec::new(),
            kept: Vec::new(),
            timer_lag: None,
            has_faults: false,
            found: Found::default(),
            fds_at_start: 0,
            files: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_drills::history::{Call, Reply};

    use super::*;
    use crate::scenario::error::ScenarioError;

    fn acknowledged_send() -> [Event; 2] {
        let send = What::Invoke(Call::Send {
            topic: "t".to_owned(),
            q: 0,
            key: "k".to_owned(),
            attempt: 1,
            hash: 7,
            len: 1,
            to: "n0".to_owned(),
            timeout_ms: 3000,
        });
        let stored = What::Ok(Reply::Send {
            q: 0,
            off: 0,
            pos: None,
            code: 0,
        });
        [(1, send), (2, stored)].map(|(t, what)| Event {
            t,
            a: "producer".to_owned(),
            op: 1,
            what,
        })
    }

    #[test]
    fn only_scenarios_that_are_named_may_be_skipped() {
        let may_skip = |allowed: Option<&str>| {
            let allowed = allowed.map(|name| vec![name.to_owned()]);
            Runner::new(PathBuf::new(), PathBuf::new(), allowed).may_skip("a")
        };
        // CI passes `--allow-skip ""`.
        assert_eq!(
            [None, Some("a"), Some("b"), Some("")].map(may_skip),
            [true, true, false, false]
        );
    }

    #[test]
    fn the_error_that_prevented_the_drain_decides_the_verdict() {
        let scenario = &crate::scenario::find("leader-kill").unwrap();
        let events = acknowledged_send();
        for (error, verdict) in [
            (ScenarioError::Invalid("cause".into()), Verdict::Unjudged),
            (ScenarioError::Late("cause".into()), Verdict::Broken),
        ] {
            let mut left = Left {
                found: Found::default(),
                options: Options::default(),
                files: Vec::new(),
            };
            left.found.add(&error);
            let record = judge(scenario, 1, Path::new(""), left, &events);
            assert_eq!(record.verdict, verdict, "{}", record.reason);
            assert!(record.reason.starts_with("cause"), "{}", record.reason);
        }
    }

    #[test]
    fn insufficient_coverage_makes_the_run_inconclusive() {
        let scenario = &crate::scenario::find("leader-kill").unwrap();
        for (wanted, verdict) in [(0, Verdict::Held), (1, Verdict::Unjudged)] {
            let mut options = Options::default();
            options.floor.acknowledged = wanted;
            let left = Left {
                found: Found::default(),
                options,
                files: Vec::new(),
            };
            let record = judge(scenario, 1, Path::new(""), left, &[]);
            assert_eq!(record.verdict, verdict, "{}", record.reason);
        }
    }
}
