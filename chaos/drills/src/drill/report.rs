//! The drill report: `report.json` for programs and the self-contained `report.html` for operators.
//! All times are in milliseconds. Each measured time has one name and one definition, which are
//! stated here and copied to every output.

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
use crate::measure::speed::Speed;
use crate::measure::{Counts, End, Sample, percentile};

/// Version of the report format. It increases with every incompatible change.
pub const VERSION: u32 = 3;

/// The results of one invocation of `quorumlog drill`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Version of the report format. It increases with every incompatible change.
    pub version: u32,
    /// Name and version of the program that wrote the report.
    pub tool: String,
    /// The command line that produced the report.
    pub command: String,
    /// Start time of the drills, in milliseconds since the Unix epoch.
    pub begun_ms: u64,
    /// Total duration of the drills, in milliseconds.
    pub took_ms: f64,
    /// The group under test.
    pub target: Target,
    /// The worst verdict of all drills that ran.
    pub verdict: Verdict,
    /// Index of the drill that a reader should see first.
    pub focus: usize,
    /// The result of each guarantee across all drills, by [`Guarantee::id`].
    pub overall: BTreeMap<String, Overall>,
    /// The drills, in the order in which they ran.
    pub drills: Vec<Drill>,
}

/// The result of one guarantee across all drills.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overall {
    /// The worst verdict among the drills that checked the guarantee. It is inconclusive only if no
    /// drill did.
    pub verdict: Verdict,
    /// Names of the drills that could not check the guarantee.
    pub unchecked_in: Vec<String>,
}

/// Combines the results of each guarantee across `drills`.
pub fn overall(drills: &[Drill]) -> BTreeMap<String, Overall> {
    let mut all: BTreeMap<String, Overall> = BTreeMap::new();
    for drill in drills {
        for promise in &drill.promises {
            let overall = all.entry(promise.id.clone()).or_default();
            match promise.verdict {
                Verdict::Unjudged => overall.unchecked_in.push(drill.name.clone()),
                verdict => overall.verdict = Verdict::of([overall.verdict, verdict]),
            }
        }
    }
    for overall in all.values_mut() {
        if overall.verdict == Verdict::Skipped && !overall.unchecked_in.is_empty() {
            overall.verdict = Verdict::Unjudged;
        }
    }
    all
}

/// Returns the index of the first drill with the worst verdict.
pub fn focus(drills: &[Drill]) -> usize {
    let worst = Verdict::of(drills.iter().map(|drill| drill.verdict));
    let first = drills.iter().position(|drill| drill.verdict == worst);
    first.unwrap_or(0)
}

/// The group under test and the probe's settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Target {
    /// One-sentence description of the group.
    pub what: String,
    /// The nodes of the group.
    pub nodes: Vec<Place>,
    /// Number of sends per second by the client that measures availability, summed over all nodes.
    pub rate: u32,
    /// Seed for the workload and for the timing of the faults.
    pub seed: u64,
}

/// Name and address of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Place {
    /// Node name.
    pub name: String,
    /// Broker address, as `HOST:PORT`.
    pub address: String,
}

/// Combines the verdicts of a drill's guarantees. A drill that did not finish (`ended` is false) is
/// inconclusive unless a guarantee was violated.
pub fn verdict(promises: &[Guarantee], ended: bool) -> Verdict {
    match Verdict::of(promises.iter().map(|promise| promise.verdict)) {
        Verdict::Broken => Verdict::Broken,
        _ if !ended => Verdict::Unjudged,
        verdict => verdict,
    }
}

/// The results of one drill over all its repetitions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Drill {
    /// Drill name, such as `leader-kill`.
    pub name: String,
    /// One-sentence description of the injected fault.
    pub what: String,
    /// The combined verdict of all guarantees that the drill checked.
    pub verdict: Verdict,
    /// The reason why the drill was skipped or inconclusive.
    pub reason: Option<String>,
    /// The lowest speed of the machine during the drill.
    pub speed: Speed,
    /// A description of that speed, if the machine was slow.
    pub warning: Option<String>,
    /// Timeout in milliseconds of one send by the client that measures availability, after the
    /// calibration.
    pub probe_timeout_ms: f64,
    /// The result for each guarantee.
    pub promises: Vec<Guarantee>,
    /// Percentiles of the recovery times over all repetitions.
    pub figures: Vec<Statistic>,
    /// The measurements of each repetition.
    pub runs: Vec<Run>,
    /// Error responses to the probe's sends, grouped by code and abridged remark.
    pub answers: Vec<Answer>,
    /// The checker's counts for the probe and the ordinary clients together.
    pub totals: Totals,
    /// Data for the timeline chart.
    pub timeline: Timeline,
}

/// The result of checking one guarantee.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Guarantee {
    /// Stable identifier: `rpo`, `rpo_survivor`, `copies`, `rto`, `in_sync`, `unnoticed`, `full`,
    /// `refusals`, `duplicates`, `order`, `offsets`, `reads`, `delivery`, `sends`, `fenced` or
    /// `resent`.
    pub id: String,
    /// The statement of the guarantee.
    pub text: String,
    /// Whether the guarantee held.
    pub verdict: Verdict,
    /// Number of violations (lost messages, duplicates, gaps), if they can be counted.
    pub wrong: Option<u64>,
    /// Description of the observed result, with counts.
    pub found: String,
}

impl Guarantee {
    /// Creates a result without a violation count.
    pub fn new(id: &str, text: &str, verdict: Verdict, found: String) -> Guarantee {
        Guarantee {
            id: id.to_owned(),
            text: text.to_owned(),
            verdict,
            wrong: None,
            found,
        }
    }
}

/// Percentiles of one measured time over all repetitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Statistic {
    /// Stable identifier: the name of the corresponding field of [`Run`].
    pub id: String,
    /// Label shown to operators.
    pub text: String,
    /// The definition of the measured time, which is the same in every drill.
    pub definition: String,
    /// Number of repetitions in which this recovery time was measured.
    pub n: usize,
    /// Median of the measured times, in milliseconds.
    pub p50_ms: f64,
    /// 99th percentile of the measured times, in milliseconds.
    pub p99_ms: f64,
    /// Maximum of the measured times, in milliseconds.
    pub max_ms: f64,
    /// Optional target for the 99th percentile. A missed target does not affect the verdict.
    pub goal: Option<Goal>,
}

/// A target for the 99th percentile of a measured time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Goal {
    /// The target for the 99th percentile, in milliseconds.
    pub p99_ms: f64,
    /// Whether the measured p99 is at or below the target.
    pub met: bool,
}

/// The measurements of one repetition. A time is `None` if it does not apply or was not observed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Run {
    /// Repetition number, starting at 1.
    pub number: u32,
    /// Start of the repetition on the timeline, in milliseconds.
    pub from_ms: f64,
    /// End of the repetition on the timeline, in milliseconds.
    pub to_ms: f64,
    /// The affected nodes and their roles, such as `n1 (leader)`.
    pub hit: String,
    /// The downtime (RTO): the longest time without an acknowledged write, in milliseconds.
    pub downtime_ms: Option<f64>,
    /// The longest pause of the producers and the consumer that follow routes, in milliseconds.
    pub client_pause_ms: Option<f64>,
    /// Time in milliseconds from the start of the repair to the first acknowledged write. It is
    /// measured only if writes may depend on the repair.
    pub after_repair_ms: Option<f64>,
    /// Time in milliseconds from the start of the fault until a master stored a write again, with
    /// or without `SEND_OK`. Only a manual switch measures it.
    pub first_stored_ms: Option<f64>,
    /// Number of acknowledged messages that were lost. Only the drills of operator procedures and
    /// of applications count them per repetition.
    pub lost: Option<u64>,
    /// Time in milliseconds from the acknowledgement of the oldest lost message until the fault had
    /// taken effect, or 0 if no message was lost.
    pub rpo_ms: Option<f64>,
    /// Longest time without a successful linearizable read, in milliseconds.
    pub read_pause_ms: Option<f64>,
    /// Time in milliseconds from the loss of the majority to the first refusal of a write that
    /// began after the loss.
    pub refusal_ms: Option<f64>,
    /// Time in milliseconds from the start of the repair until all nodes have rejoined and caught
    /// up.
    pub rejoin_ms: Option<f64>,
    /// Longest time in milliseconds without a successful send of an unordered producer.
    pub producer_pause_ms: Option<f64>,
    /// Longest time in milliseconds without a successful send of one key of an ordered producer.
    pub ordered_pause_ms: Option<f64>,
    /// Longest time in milliseconds without a delivery from one queue to a push consumer.
    pub consumer_pause_ms: Option<f64>,
    /// Number of sends for which an unordered producer returned an error after its retries.
    pub failed_sends: Option<u64>,
    /// Numbers of the probe's sends by outcome.
    #[serde(rename = "probe")]
    pub counts: Counts,
    /// Description of the failure, if the group did not recover in time.
    pub problem: Option<String>,
    /// Whether the recovery exceeded a limit that the machine's speed explains.
    pub slow: bool,
}

/// The number of error responses with the same code and abridged remark.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answer {
    /// Response code.
    pub code: i32,
    /// Beginning of the response's remark, without its numbers.
    pub remark: String,
    /// Number of responses with this code and remark.
    pub count: u64,
}

/// Operation counts over all phases of a drill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Number of acknowledged messages.
    pub acknowledged: u64,
    /// Number of send attempts that a node refused.
    pub refused: u64,
    /// Number of send attempts with an unknown outcome.
    pub unknown: u64,
    /// Number of send attempts with an unknown outcome whose message was found in the final read.
    pub unknown_found: u64,
    /// Number of records read back at the end of the drill, summed over all nodes.
    pub read_back: u64,
    /// Number of acknowledged consumer offset commits.
    pub commits: u64,
}

/// An error in writing the report files.
#[derive(Debug, thiserror::Error)]
#[error("{0}. Choose another directory with --out")]
pub struct WriteError(#[from] std::io::Error);

impl Report {
    /// Writes `report.json` and `report.html` into `dir`, creating the directory if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the directory or a file cannot be written.
    pub fn write(&self, dir: &Path) -> Result<(), WriteError> {
        fs_err::create_dir_all(dir)?;
        let text = serde_json::to_vec_pretty(self).map_err(std::io::Error::from)?;
        fs_err::write(dir.join("report.json"), text)?;
        Ok(fs_err::write(dir.join("report.html"), page(self))?)
    }
}

/// A time that drills measure.
pub struct Quantity {
    /// The name of the field of [`Run`].
    id: &'static str,
    /// Label shown to operators.
    pub name: &'static str,
    definition: &'static str,
    /// Returns the time in one repetition, if it was measured.
    pub of: fn(&Run) -> Option<f64>,
}

/// All measured times, in the order of the output.
pub const QUANTITIES: [Quantity; 11] = [
    Quantity {
        id: "downtime_ms",
        name: "Downtime (RTO)",
        definition: "the longest time without an acknowledged write",
        of: |run| run.downtime_ms,
    },
    Quantity {
        id: "client_pause_ms",
        name: "Client pause",
        definition: "the longest time until a client that follows routes sends and receives again",
        of: |run| run.client_pause_ms,
    },
    Quantity {
        id: "producer_pause_ms",
        name: "Producer pause",
        definition: "the longest time without a successful unordered send",
        of: |run| run.producer_pause_ms,
    },
    Quantity {
        id: "ordered_pause_ms",
        name: "Ordered producer pause",
        definition: "the longest time without a successful send of one key",
        of: |run| run.ordered_pause_ms,
    },
    Quantity {
        id: "consumer_pause_ms",
        name: "Consumer pause",
        definition: "the longest time without a delivery from one queue",
        of: |run| run.consumer_pause_ms,
    },
    Quantity {
        id: "refusal_ms",
        name: "Time to refuse",
        definition: "from the loss of the majority to the first refusal",
        of: |run| run.refusal_ms,
    },
    Quantity {
        id: "after_repair_ms",
        name: "Time to resume",
        definition: "from the start of the repair to the first acknowledged write",
        of: |run| run.after_repair_ms,
    },
    Quantity {
        id: "first_stored_ms",
        name: "Time to store",
        definition: "from the fault to the first stored write, with or without SEND_OK",
        of: |run| run.first_stored_ms,
    },
    Quantity {
        id: "rpo_ms",
        name: "Age of the loss",
        definition: "from the acknowledgement of the oldest lost message to the fault",
        of: |run| run.rpo_ms,
    },
    Quantity {
        id: "read_pause_ms",
        name: "Read pause",
        definition: "the longest time without an up-to-date read",
        of: |run| run.read_pause_ms,
    },
    Quantity {
        id: "rejoin_ms",
        name: "Time to catch up",
        definition: "from the start of the repair until all nodes have caught up",
        of: |run| run.rejoin_ms,
    },
];

/// Computes the percentiles of every time that at least one repetition measured. Each time in
/// `goals` is the target for the 99th percentile of that field.
pub fn figures(runs: &[Run], goals: &Run) -> Vec<Statistic> {
    let figure = |quantity| figure(quantity, runs, goals);
    QUANTITIES.iter().filter_map(figure).collect()
}

fn figure(quantity: &Quantity, runs: &[Run], goals: &Run) -> Option<Statistic> {
    let micros: Vec<u64> = runs
        .iter()
        .filter_map(quantity.of)
        .map(|ms| (ms * 1000.0).round() as u64)
        .collect();
    let at = |percent| percentile(&micros, percent).map(|micros| micros as f64 / 1000.0);
    let p99_ms = at(99.0)?;
    Some(Statistic {
        id: quantity.id.to_owned(),
        text: quantity.name.to_owned(),
        definition: quantity.definition.to_owned(),
        n: micros.len(),
        p50_ms: at(50.0)?,
        p99_ms,
        max_ms: at(100.0)?,
        goal: (quantity.of)(goals).map(|goal| Goal {
            p99_ms: goal,
            met: p99_ms <= goal,
        }),
    })
}

/// Counts the error responses among `writes` by code and remark, most frequent first.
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
