//! The line that a seed ends with, the totals of many, and what they must have seen to mean anything.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::counts::Counts;
use crate::world::Outcome;

/// One seed's result, one line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Line {
    pub seed: u64,
    pub verdict: String,
    pub violation: Option<String>,
    pub evidence: Option<String>,
    #[serde(flatten)]
    pub counts: Counts,
    /// Of the trace, hexadecimal; equal for every run of the seed.
    pub trace_hash: String,
    pub trace_lines: u64,
}

impl Line {
    pub fn new(seed: u64, outcome: &Outcome, (hash, lines): (u64, u64)) -> Line {
        let violation = outcome.violation.clone();
        let verdict = if violation.is_none() { "ok" } else { "FAILED" };
        let (violation, evidence) = violation.map(|v| (v.invariant, v.evidence)).unzip();
        Line {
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

/// The command that repeats a seed.
pub fn repeat(seed: u64, seconds: u64) -> String {
    format!("quorumlog-sim seed {seed} --seconds {seconds} --trace seed-{seed}.trace")
}

/// What a hundred seeds must have seen to mean anything, by the names of [`Counts`]; far below what they see on average.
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

/// What many seeds saw.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Totals {
    pub seeds: u64,
    #[serde(flatten)]
    sums: BTreeMap<String, u64>,
}

impl Totals {
    pub fn add(&mut self, counts: &Counts) {
        self.seeds += 1;
        if let Ok(Value::Object(counts)) = serde_json::to_value(counts) {
            for (name, count) in counts {
                *self.sums.entry(name).or_default() += count.as_u64().unwrap_or(0);
            }
        }
    }

    /// What these seeds did not see enough of. Judged by their number, so that small sweeps are judged alike.
    pub fn missing(&self) -> Vec<String> {
        let floors = FLOORS.iter().filter_map(|(name, per_hundred)| {
            let seen = self.sums.get(*name).copied().unwrap_or(0);
            let floor = per_hundred * self.seeds / 100;
            (seen < floor).then(|| format!("{name}: {seen}, at least {floor}"))
        });
        floors.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_that_saw_nothing_is_not_green() {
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
    fn a_line_is_read_back() {
        let outcome = Outcome {
            violation: None,
            counts: Counts {
                crashes: 3,
                ..Counts::default()
            },
        };
        let line = Line::new(7, &outcome, (1, 2));
        let text = serde_json::to_string(&line).unwrap();
        let back: Line = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (back.seed, back.counts.crashes, back.trace_lines),
            (7, 3, 2)
        );
        assert!(back.violation.is_none());
    }
}
