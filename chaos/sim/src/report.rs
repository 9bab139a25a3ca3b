//! Results of single seeds, totals of a sweep, and the minimum coverage that a sweep must reach.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::counts::Counts;
use crate::world::Outcome;

/// Result of one seed, printed as one line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SeedResult {
    /// Seed of the run.
    pub seed: u64,
    /// The verdict of the run: `ok` or `FAILED`.
    pub verdict: String,
    /// Name of the violated invariant, if any.
    pub violation: Option<String>,
    /// Observations that show the violation, if any.
    pub evidence: Option<String>,
    /// Coverage counters of the run.
    #[serde(flatten)]
    pub counts: Counts,
    /// Hexadecimal hash of the trace. It is the same for every run of the seed.
    pub trace_hash: String,
    /// Number of lines in the trace.
    pub trace_lines: u64,
}

impl SeedResult {
    /// Builds the result from the outcome of a run and the digest of its trace.
    pub fn new(seed: u64, outcome: &Outcome, (hash, lines): (u64, u64)) -> SeedResult {
        let violation = outcome.violation.clone();
        let verdict = if violation.is_none() { "ok" } else { "FAILED" };
        let (violation, evidence) = violation.map(|v| (v.invariant, v.evidence)).unzip();
        SeedResult {
            seed,
            verdict: verdict.to_string(),
            violation,
            evidence,
            counts: outcome.counts.clone(),
            trace_hash: format!("{hash:016x}"),
            trace_lines: lines,
        }
    }
}

/// Returns the command line that reproduces a seed and writes its trace.
pub fn repeat(seed: u64, seconds: u64) -> String {
    format!("quorumlog-sim seed {seed} --seconds {seconds} --trace seed-{seed}.trace")
}

/// Minimum totals of the coverage counters per 100 seeds, by field name of [`Counts`]. They are far
/// below the averages.
const FLOORS: [(&str, u64); 17] = [
    ("crashes", 50),
    ("power_losses", 100),
    ("stops", 10),
    ("partitions", 100),
    ("holds", 20),
    ("disk_faults", 100),
    ("ended_by_disk", 10),
    ("clock_jumps", 10),
    ("stranded", 30),
    ("snapshots", 5),
    ("majority_losses", 50),
    ("leader_changes", 100),
    ("truncations", 5),
    ("acknowledged", 20_000),
    ("refused", 100),
    ("unknown", 50),
    ("records_drained", 60_000),
];

/// Coverage counters summed over the seeds of a sweep.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Totals {
    seeds: u64,
    #[serde(flatten)]
    sums: BTreeMap<String, u64>,
}

impl Totals {
    pub(crate) fn add(&mut self, counts: &Counts) {
        self.seeds += 1;
        if let Ok(Value::Object(counts)) = serde_json::to_value(counts) {
            for (name, count) in counts {
                *self.sums.entry(name).or_default() += count.as_u64().unwrap_or(0);
            }
        }
    }

    /// Describes each counter that is below its minimum. The minimums scale with the number of
    /// seeds.
    pub fn missing(&self) -> Vec<String> {
        let floors = FLOORS.iter().filter_map(|(name, per_hundred)| {
            let seen = self.sums.get(*name).copied().unwrap_or(0);
            let floor = per_hundred * self.seeds / 100;
            (seen < floor).then(|| format!("{name}: {seen}, expected at least {floor}"))
        });
        floors.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_without_coverage_misses_every_minimum() {
        let mut totals = Totals::default();
        for _ in 0..100 {
            totals.add(&Counts::default());
        }
        assert_eq!(totals.missing().len(), FLOORS.len());
        assert!(totals.missing()[0].starts_with("crashes: 0"));
        assert!(
            FLOORS
                .iter()
                .all(|(name, _)| totals.sums.contains_key(*name))
        );
    }

    #[test]
    fn a_seed_result_round_trips_through_json() {
        let outcome = Outcome {
            violation: None,
            counts: Counts {
                crashes: 3,
                ..Counts::default()
            },
        };
        let line = SeedResult::new(7, &outcome, (1, 2));
        let text = serde_json::to_string(&line).unwrap();
        let back: SeedResult = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (back.seed, back.counts.crashes, back.trace_lines),
            (7, 3, 2)
        );
        assert!(back.violation.is_none());
    }
}
