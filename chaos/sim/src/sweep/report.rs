//! Results of single seeds, totals of a sweep, and the minimum coverage that a sweep must reach.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::driver::Outcome;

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
    pub counts: Map<String, Value>,
    /// Hexadecimal hash of the trace. It is the same for every run of the seed.
    pub trace_hash: String,
    /// Number of lines in the trace.
    pub trace_lines: u64,
}

impl SeedResult {
    /// Builds the result from the outcome of a run and the digest of its trace.
    pub fn new(
        seed: u64,
        outcome: &Outcome<impl Serialize>,
        (hash, lines): (u64, u64),
    ) -> SeedResult {
        let violation = outcome.violation.clone();
        let verdict = if violation.is_none() { "ok" } else { "FAILED" };
        let (violation, evidence) = violation.map(|v| (v.invariant, v.evidence)).unzip();
        let Ok(Value::Object(counts)) = serde_json::to_value(&outcome.counts) else {
            unreachable!("counters have names");
        };
        SeedResult {
            seed,
            verdict: verdict.to_string(),
            violation,
            evidence,
            counts,
            trace_hash: format!("{hash:016x}"),
            trace_lines: lines,
        }
    }
}

/// Minimum totals of the coverage counters per 100 seeds, by field name of
/// [`crate::check::counts::Counts`]. They are far below the averages.
pub(crate) const FLOORS: &[(&str, u64)] = &[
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
    pub(crate) fn add(&mut self, counts: &Map<String, Value>) {
        self.seeds += 1;
        for (name, count) in counts {
            *self.sums.entry(name.clone()).or_default() += count.as_u64().unwrap_or(0);
        }
    }

    /// Describes each counter that is below its floor or above its ceiling. Both limits are totals
    /// per 100 seeds.
    pub fn missing(&self, floors: &[(&str, u64)], ceilings: &[(&str, u64)]) -> Vec<String> {
        let seen = |name: &str| self.sums.get(name).copied().unwrap_or(0);
        let low = floors.iter().filter_map(|(name, per_hundred)| {
            let (seen, floor) = (seen(name), per_hundred * self.seeds / 100);
            (seen < floor).then(|| format!("{name}: {seen}, expected at least {floor}"))
        });
        let high = ceilings.iter().filter_map(|(name, per_hundred)| {
            let (seen, ceiling) = (seen(name), (per_hundred * self.seeds).div_ceil(100));
            (seen > ceiling).then(|| format!("{name}: {seen}, expected at most {ceiling}"))
        });
        low.chain(high).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::counts::Counts;

    #[test]
    fn a_sweep_without_coverage_misses_every_minimum() {
        let mut totals = Totals::default();
        let outcome = Outcome {
            violation: None,
            counts: Counts::default(),
        };
        for _ in 0..100 {
            totals.add(&SeedResult::new(1, &outcome, (0, 0)).counts);
        }
        assert_eq!(totals.missing(FLOORS, &[]).len(), FLOORS.len());
        assert!(totals.missing(FLOORS, &[])[0].starts_with("crashes: 0"));
        assert!(
            FLOORS
                .iter()
                .all(|(name, _)| totals.sums.contains_key(*name))
        );
    }

    #[test]
    fn a_counter_above_its_maximum_is_reported() {
        let mut totals = Totals::default();
        for seed in 0..200 {
            totals.add(&Map::from_iter([("excused".into(), (seed % 2).into())]));
        }
        assert!(totals.missing(&[], &[("excused", 50)]).is_empty());
        let reported = totals.missing(&[], &[("excused", 49)]);
        assert_eq!(reported, ["excused: 100, expected at most 98"]);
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
            (back.seed, back.counts["crashes"].as_u64(), back.trace_lines),
            (7, Some(3), 2)
        );
        assert!(back.violation.is_none());
    }
}
