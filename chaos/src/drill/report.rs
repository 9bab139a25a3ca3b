//! What a drill reports: `report.json`, for programs and for comparing, and `report.html`, one file for people. Both are
//! made from the same values. All times in them are milliseconds.

mod html;
#[cfg(test)]
mod tests;
pub mod timeline;

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

pub use html::page;
pub use timeline::{Timeline, ms};

pub use crate::checker::Verdict;
use crate::measure::{Counts, End, Sample, percentile};

/// Grows when a reader of an older report would misread a newer one.
pub const VERSION: u32 = 1;

/// A whole report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub version: u32,
    /// Program and version that made it.
    pub tool: String,
    /// The command as it was called.
    pub command: String,
    /// Wall clock when it began, milliseconds since 1970.
    pub begun_ms: u64,
    /// How long all of it took.
    pub took_ms: f64,
    pub target: Target,
    pub verdict: Verdict,
    pub drills: Vec<Drill>,
}

/// What was drilled.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Target {
    /// One sentence.
    pub what: String,
    pub nodes: Vec<Place>,
    /// Sends of the probe in a second, over all nodes.
    pub rate: u32,
    /// What one attempt of the probe waits for its answer.
    pub probe_timeout_ms: f64,
    pub seed: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Place {
    pub name: String,
    pub address: String,
}

/// The verdict on a drill with these promises; one that came to no end can only be broken.
pub fn verdict(promises: &[Promise], ended: bool) -> Verdict {
    match Verdict::of(promises.iter().map(|promise| promise.verdict)) {
        Verdict::Broken => Verdict::Broken,
        _ if !ended => Verdict::Unjudged,
        verdict => verdict,
    }
}

/// One drill with all its repetitions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Drill {
    pub name: String,
    /// What was done, in one sentence.
    pub what: String,
    pub verdict: Verdict,
    /// Why it was skipped, or could not be judged.
    pub reason: Option<String>,
    pub promises: Vec<Promise>,
    /// Figures over all repetitions.
    pub figures: Vec<Figure>,
    pub runs: Vec<Run>,
    /// Answers to sends by code and beginning of the remark, other than acknowledgements.
    pub answers: Vec<Answer>,
    /// The probe and the ordinary clients together, as the checker counted them.
    pub totals: Totals,
    pub timeline: Timeline,
}

/// One promise and what became of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Promise {
    /// Short and fixed: `rpo`, `copies`, `rto`, `in_sync`, `unnoticed`, `full`, `refusals`, `duplicates`, `order`, `offsets`,
    /// `reads`.
    pub id: String,
    /// The promise in words.
    pub text: String,
    pub verdict: Verdict,
    /// How much was wrong, where that is a number: lost messages, duplicates, gaps.
    pub wrong: Option<u64>,
    /// What was found, with figures.
    pub found: String,
}

impl Promise {
    pub fn new(id: &str, text: &str, verdict: Verdict, found: String) -> Promise {
        Promise {
            id: id.to_owned(),
            text: text.to_owned(),
            verdict,
            wrong: None,
            found,
        }
    }
}

/// One measured quantity over all repetitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figure {
    /// Short and fixed, as the field of [`Run`].
    pub id: String,
    pub text: String,
    /// Repetitions that have it.
    pub n: usize,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    /// A goal that is no promise; missing it breaks nothing.
    pub goal: Option<Goal>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Goal {
    pub p99_ms: f64,
    pub met: bool,
}

/// One repetition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Run {
    pub number: u32,
    /// On the timeline.
    pub from_ms: f64,
    pub to_ms: f64,
    /// Which nodes were hit, and what they were.
    pub hit: String,
    /// Start of the fault to the first acknowledged write that began after it.
    pub rto_write_ms: Option<f64>,
    /// First failed write to the first acknowledged one after it (OpenChaos' definition).
    pub rto_openchaos_ms: Option<f64>,
    /// As `rto_write_ms`, of reads of the newest state.
    pub rto_read_ms: Option<f64>,
    /// Loss of the majority to the first refusal of a write begun after it.
    pub refusal_ms: Option<f64>,
    /// Longest time without an acknowledged write.
    pub write_gap_ms: Option<f64>,
    /// Repair ordered to all nodes in the group again and level.
    pub rejoin_ms: Option<f64>,
    #[serde(flatten)]
    pub counts: Counts,
    /// What went wrong in this repetition.
    pub problem: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answer {
    pub code: i32,
    pub remark: String,
    pub count: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub acknowledged: u64,
    pub refused: u64,
    pub unknown: u64,
    /// Unknown ones that were found stored in the end.
    pub unknown_found: u64,
    /// Records read back from all nodes together.
    pub read_back: u64,
    /// Acknowledged consumer offset commits.
    pub commits: u64,
}

/// Why a report cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("{0}. Choose another place with --out")]
pub struct WriteError(#[from] std::io::Error);

impl Report {
    /// Writes `report.json` and `report.html` into `dir`, which is made.
    pub fn write(&self, dir: &Path) -> Result<(), WriteError> {
        fs_err::create_dir_all(dir)?;
        let text = serde_json::to_vec_pretty(self).map_err(std::io::Error::from)?;
        fs_err::write(dir.join("report.json"), text)?;
        Ok(fs_err::write(dir.join("report.html"), page(self))?)
    }
}

/// `writeHoldTimeout`, for which a silent majority is waited for, and 100 ms.
const REFUSAL_GOAL_MS: f64 = 1_100.0;

/// Every quantity that some run has. `write` says from when on the first acknowledged write counts.
pub fn figures(
    runs: &[Run],
    write: &str,
    write_goal: Option<f64>,
    gap_goal: Option<f64>,
) -> Vec<Figure> {
    type Field = fn(&Run) -> Option<f64>;
    let all: [(&str, &str, Field, Option<f64>); 6] = [
        ("rto_write_ms", write, |run| run.rto_write_ms, write_goal),
        (
            "refusal_ms",
            "Loss of the majority to the first refusal",
            |run| run.refusal_ms,
            Some(REFUSAL_GOAL_MS),
        ),
        (
            "write_gap_ms",
            "Longest time without an acknowledged write",
            |run| run.write_gap_ms,
            gap_goal,
        ),
        (
            "rto_openchaos_ms",
            "First failed write to the first good one (OpenChaos)",
            |run| run.rto_openchaos_ms,
            None,
        ),
        (
            "rto_read_ms",
            "Fault to the first read of the newest state",
            |run| run.rto_read_ms,
            None,
        ),
        (
            "rejoin_ms",
            "Repair to all nodes level again",
            |run| run.rejoin_ms,
            None,
        ),
    ];
    let figure = |(id, text, field, goal)| figure(id, text, runs, field, goal);
    all.into_iter().filter_map(figure).collect()
}

/// The figure of one field over all runs that have it.
fn figure(
    id: &str,
    text: &str,
    runs: &[Run],
    field: impl Fn(&Run) -> Option<f64>,
    goal_p99_ms: Option<f64>,
) -> Option<Figure> {
    let micros: Vec<u64> = runs
        .iter()
        .filter_map(field)
        .map(|ms| (ms * 1000.0).round() as u64)
        .collect();
    let at = |percent| percentile(&micros, percent).map(|micros| micros as f64 / 1000.0);
    let p99_ms = at(99.0)?;
    Some(Figure {
        id: id.to_owned(),
        text: text.to_owned(),
        n: micros.len(),
        p50_ms: at(50.0)?,
        p99_ms,
        max_ms: at(100.0)?,
        goal: goal_p99_ms.map(|goal| Goal {
            p99_ms: goal,
            met: p99_ms <= goal,
        }),
    })
}

/// What was answered, but for acknowledgements, the most frequent first.
pub fn answers(writes: &[Sample]) -> Vec<Answer> {
    let mut counts: BTreeMap<(i32, &str), u64> = BTreeMap::new();
    for sample in writes {
        if let End::Refused { code, why } | End::Unknown { code, why } = &sample.end
            && *code != 0
        {
            *counts.entry((*code, why)).or_default() += 1;
        }
    }
    let answer = |((code, remark), count): ((i32, &str), u64)| Answer {
        code,
        remark: remark.to_owned(),
        count,
    };
    let mut answers: Vec<Answer> = counts.into_iter().map(answer).collect();
    answers.sort_by_key(|answer| std::cmp::Reverse(answer.count));
    answers
}
