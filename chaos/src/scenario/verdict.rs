//! What a run proved. Green needs everything: no violation, no doubt, and enough done to see one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use super::error::ScenarioError;
use super::{Coverage, Scenario};
pub use crate::checker::Verdict;

/// One run, as `result.json` has it.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Record {
    pub scenario: String,
    pub rows: Vec<String>,
    pub seed: u64,
    pub verdict: Verdict,
    /// Why it is not valid; empty when it is.
    pub reason: String,
    /// Every property that did not hold, with its evidence.
    pub violations: Vec<String>,
    pub coverage: Coverage,
    /// Milliseconds from a fault to the first send that was begun after it and acknowledged, by fault.
    pub rto_ms: BTreeMap<String, Vec<u64>>,
    pub figures: BTreeMap<String, Vec<f64>>,
    pub seconds: f64,
    pub dir: PathBuf,
}

impl Record {
    /// Of a run that has shown nothing yet.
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

/// What a run found.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub violations: Vec<String>,
    /// What took too long.
    pub late: Vec<String>,
    /// The longest time by which this program's own timers were late.
    pub stall: Duration,
    /// Why the run may prove nothing.
    pub doubts: Vec<String>,
    pub figures: BTreeMap<String, Vec<f64>>,
}

/// With timers this late nothing that took too long is the cluster's fault.
const STALL_MAX: Duration = Duration::from_secs(1);

impl Found {
    /// Sorts in what ended the scenario, or went wrong after it.
    pub fn add(&mut self, error: &ScenarioError) {
        let kind = match error {
            ScenarioError::Violated(_) => &mut self.violations,
            ScenarioError::Late(_) => &mut self.late,
            ScenarioError::Cluster(error) if error.is_the_groups() => &mut self.violations,
            // A cluster that does not come together after the faults has lost something: progress.
            ScenarioError::Drain(_) => &mut self.violations,
            ScenarioError::Invalid(_)
            | ScenarioError::Cluster(_)
            | ScenarioError::File(_)
            | ScenarioError::History(_) => &mut self.doubts,
        };
        kind.push(error.to_string());
    }

    /// Decides. Everything that did not hold is in `violations` afterwards, what took too long for want of a
    /// machine not among it.
    pub fn decide(&mut self) -> (Verdict, String) {
        if self.stall < STALL_MAX {
            self.violations.append(&mut self.late);
        } else if let Some(first) = self.late.first() {
            let stall = self.stall;
            let doubt = format!("this machine stood still for {stall:?}, and {first}");
            self.doubts.push(doubt);
        }
        match (self.violations.first(), self.doubts.is_empty()) {
            (Some(first), _) => (Verdict::Broken, first.clone()),
            (None, true) => (Verdict::Held, String::new()),
            (None, false) => (Verdict::Unjudged, self.doubts.join("; ")),
        }
    }
}

/// The program's exit status: 3 nothing ran, else that of the verdict on all.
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
    fn a_violation_outweighs_a_doubt_and_a_doubt_is_never_green() {
        let violated = || Some(ScenarioError::Violated(text()));
        let invalid = || Some(ScenarioError::Invalid(text()));
        for (error, violations, doubts, verdict) in [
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
                doubts: vec![text(); doubts],
                ..Found::default()
            };
            if let Some(error) = &error {
                found.add(error);
            }
            let case = format!("{error:?} {violations} {doubts}");
            assert_eq!(found.decide().0, verdict, "{case}");
        }
    }

    #[test]
    fn what_is_late_is_a_violation_unless_the_machine_stood_still() {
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
