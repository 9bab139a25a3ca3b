//! The verdict of a run. A run is valid only if it has no violation, nothing inconclusive, and
//! sufficient coverage.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use super::error::ScenarioError;
use super::{Coverage, Scenario};
pub use quorumlog_drills::checker::Verdict;

/// The result of one run, as stored in `result.json`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Record {
    /// Scenario name.
    pub scenario: String,
    /// The fault catalogue ids that the scenario covers.
    pub rows: Vec<String>,
    /// The run's seed.
    pub seed: u64,
    /// The verdict of the run.
    pub verdict: Verdict,
    /// The reason why the run is not valid. It is empty for a valid run.
    pub reason: String,
    /// Every violated property, with its evidence.
    pub violations: Vec<String>,
    /// Counts of the events in the history.
    pub coverage: Coverage,
    /// By fault name, the milliseconds from each fault to the first acknowledgement of a later
    /// send.
    pub rto_ms: BTreeMap<String, Vec<u64>>,
    /// The scenario's own measurements, by name.
    pub figures: BTreeMap<String, Vec<f64>>,
    /// Duration of the run in seconds.
    pub seconds: f64,
    /// The directory with the run's files.
    pub dir: PathBuf,
}

impl Record {
    /// Creates the record of a run that has no results yet.
    pub(super) fn of(scenario: &Scenario, seed: u64, dir: &Path) -> Record {
        Record {
            scenario: scenario.name.to_owned(),
            rows: scenario.rows.iter().map(|row| (*row).to_owned()).collect(),
            seed,
            dir: dir.to_owned(),
            ..Record::default()
        }
    }
}

/// The findings of a run.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub violations: Vec<String>,
    /// Descriptions of the time limits that were exceeded.
    pub late: Vec<String>,
    /// The longest delay of the harness's own timers.
    pub stall: Duration,
    /// The reasons why the run is inconclusive.
    pub inconclusive: Vec<String>,
    pub figures: BTreeMap<String, Vec<f64>>,
}

/// If the harness stalled for this long, exceeded time limits are not blamed on the cluster.
const STALL_MAX: Duration = Duration::from_secs(1);

impl Found {
    /// Classifies an error from the scenario or from the final steps, and adds it to the findings.
    pub fn add(&mut self, error: &ScenarioError) {
        let kind = match error {
            ScenarioError::Violated(_) => &mut self.violations,
            ScenarioError::Late(_) => &mut self.late,
            ScenarioError::Cluster(error) if error.is_group_failure() => &mut self.violations,
            // A failed drain means that the cluster did not recover, which violates liveness.
            ScenarioError::Drain(_) => &mut self.violations,
            ScenarioError::Invalid(_)
            | ScenarioError::Cluster(_)
            | ScenarioError::File(_)
            | ScenarioError::History(_) => &mut self.inconclusive,
        };
        kind.push(error.to_string());
    }

    /// Returns the verdict and its reason. Exceeded time limits are moved to `violations`, unless
    /// the harness stalled, in which case they make the run inconclusive.
    pub fn decide(&mut self) -> (Verdict, String) {
        if self.stall < STALL_MAX {
            self.violations.append(&mut self.late);
        } else if let Some(first) = self.late.first() {
            let stall = self.stall;
            let doubt = format!("the harness stalled for {stall:?}, and {first}");
            self.inconclusive.push(doubt);
        }
        match (self.violations.first(), self.inconclusive.is_empty()) {
            (Some(first), _) => (Verdict::Broken, first.clone()),
            (None, true) => (Verdict::Held, String::new()),
            (None, false) => (Verdict::Unjudged, self.inconclusive.join("; ")),
        }
    }
}

/// Returns the exit status for a set of runs: 3 if all were skipped, and otherwise that of the
/// worst verdict.
pub fn exit_status(verdicts: &[Verdict]) -> u8 {
    match Verdict::of(verdicts.iter().copied()) {
        Verdict::Skipped => 3,
        verdict => verdict.exit_code(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text() -> String {
        "why".to_owned()
    }

    #[test]
    fn a_violation_outweighs_a_doubt_and_a_doubt_is_never_valid() {
        let violated = || Some(ScenarioError::Violated(text()));
        let invalid = || Some(ScenarioError::Invalid(text()));
        for (error, violations, inconclusive, verdict) in [
            (None, 0, 0, Verdict::Held),
            (None, 1, 0, Verdict::Broken),
            (None, 1, 1, Verdict::Broken),
            (None, 0, 1, Verdict::Unjudged),
            (violated(), 0, 1, Verdict::Broken),
            (invalid(), 0, 0, Verdict::Unjudged),
            (invalid(), 1, 0, Verdict::Broken),
        ] {
            let mut found = Found {
                violations: vec![text(); violations],
                inconclusive: vec![text(); inconclusive],
                ..Found::default()
            };
            if let Some(error) = &error {
                found.add(error);
            }
            let case = format!("{error:?} {violations} {inconclusive}");
            assert_eq!(found.decide().0, verdict, "{case}");
        }
    }

    #[test]
    fn an_exceeded_time_limit_is_a_violation_unless_the_harness_stalled() {
        for (stall_ms, violations, verdict) in [
            (999, 0, Verdict::Broken),
            (1_000, 0, Verdict::Unjudged),
            (1_000, 1, Verdict::Broken),
        ] {
            let mut found = Found {
                violations: vec![text(); violations],
                stall: Duration::from_millis(stall_ms),
                ..Found::default()
            };
            found.add(&ScenarioError::Late(text()));
            assert_eq!(found.decide().0, verdict, "{stall_ms} {violations}");
        }
    }
}
