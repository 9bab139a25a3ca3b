//! Runs one scenario: its directory, its place, the scenario itself, then heal, drain, check, and the verdict.

mod finish;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use serde_json::json;
use tokio::task::JoinSet;

use super::catalogue::Scenario;
use super::context::Run;
use super::dispatch::perform;
use super::verdict::{Found, Record, Verdict};
use crate::checker::{self, Invariant, Limits, Options};
use crate::cluster::disk::Disks;
use crate::cluster::doctor::{Facility, Missing};
use crate::cluster::{Cluster, ClusterError, Placement, Site};
use crate::history::{Event, FaultResult, HistoryError, Recorder, What};
use crate::measure::{Measured, recovery};
use crate::offline::NodeFiles;
use crate::rng::Rng;

/// What a node may use at any time (I-22). Generous: a node that leaks or runs wild goes far beyond. What must have gone
/// again at the end is `finish`'s.
const LIMITS: Limits = Limits {
    rss_bytes: Some(2 << 30),
    fds: Some(10_000),
    threads: Some(1_000),
    terms_per_minute: Some(200),
};
/// What a fault that leaves a majority must let through once others have taken over (I-21): little, for busy machines.
const GOES_ON_ACKS: usize = 20;

/// Words of the checker for a send that its client did not end in time.
const NO_END: &str = "did not complete within";

/// Why a run could not even be recorded.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("there is no scenario {name}; `chaos list` names them")]
    NoScenario { name: String },
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

/// Runs scenarios against one server program.
pub struct Runner {
    pub server: PathBuf,
    /// Each run makes a directory below this.
    pub out: PathBuf,
    /// Only these may be skipped for want of a facility, when given.
    pub allow_skip: Option<Vec<String>>,
    facilities: BTreeMap<Facility, Result<(), Missing>>,
}

/// What one run left behind for the verdict.
struct Left {
    found: Found,
    options: Options,
    /// What the nodes have in their files after the run.
    files: Vec<NodeFiles>,
}

impl Runner {
    pub fn new(server: PathBuf, out: PathBuf, allow_skip: Option<Vec<String>>) -> Runner {
        Runner {
            server,
            out,
            allow_skip,
            facilities: BTreeMap::new(),
        }
    }

    /// Runs a scenario once and writes `result.json`.
    pub fn run(&mut self, scenario: &Scenario, seed: u64) -> Result<Record, RunError> {
        let begun = Instant::now();
        let dir = self.out.join(format!("{}-{seed}", scenario.name));
        remake(&dir)?;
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
        record.seconds = begun.elapsed().as_secs_f64();
        write_json(&dir.join("result.json"), &json!(record))?;
        Ok(record)
    }

    fn may_skip(&self, scenario: &str) -> bool {
        let allowed = self.allow_skip.as_ref();
        allowed.is_none_or(|names| names.iter().any(|name| name == scenario))
    }

    /// What the machine lacks for a scenario.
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
    checker::save_options(dir, &left.options)?;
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
    let report = checker::judge(events, &left.options, &left.files);
    let mut found = left.found;
    found.doubts.extend(report.short);
    for each in &report.violations {
        let text = format!("{}: {}", each.invariant, each.evidence);
        let of_time = match each.invariant {
            Invariant::Refusal => each.evidence.contains(NO_END),
            Invariant::Recovers | Invariant::WritesContinue => true,
            _ => false,
        };
        if of_time {
            found.late.push(text)
        } else {
            found.violations.push(text)
        }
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

/// Recovery after each fault, by its name, milliseconds. A fault after which nothing was acknowledged has none.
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

/// An empty directory: what an earlier run of the same seed left goes.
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
                goes_on_acks: GOES_ON_ACKS,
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
            is_hurt: false,
            found: Found::default(),
            fds_at_start: 0,
            files: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scenarios_that_are_named_may_be_skipped() {
        let may_skip = |allowed: Option<&str>| {
            let allowed = allowed.map(|name| vec![name.to_owned()]);
            Runner::new(PathBuf::new(), PathBuf::new(), allowed).may_skip("a")
        };
        // As CI has it: `--allow-skip ""`.
        assert_eq!(
            [None, Some("a"), Some("b"), Some("")].map(may_skip),
            [true, true, false, false]
        );
    }

    #[test]
    fn what_a_history_lacks_leaves_the_run_invalid() {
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
