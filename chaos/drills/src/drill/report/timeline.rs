//! Converts the probe's samples into the data of the timeline chart: counts per time bucket, and
//! spans for roles and faults. Times are relative to the start of the timeline.

use serde::{Deserialize, Serialize};

use crate::measure::{End, Measured, Sample, Span};

/// Maximum number of time buckets in the timeline: enough for zooming in, and few enough for a
/// browser.
const BUCKETS_MAX: u64 = 15_000;
/// Widths of the timeline's time buckets to choose from, in milliseconds.
const WIDTHS: [u64; 9] = [20, 50, 100, 200, 500, 1000, 2000, 5000, 10_000];

/// The data of the timeline chart. Every list of numbers has one element per time bucket.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Timeline {
    /// Width of a time bucket, in milliseconds.
    pub bucket_ms: u64,
    /// Length of the timeline, in milliseconds.
    pub length_ms: f64,
    /// Number of acknowledged writes in each time bucket, by time of completion.
    pub acks: Vec<u32>,
    /// Number of refused writes in each time bucket, by start time.
    pub refusals: Vec<u32>,
    /// Number of writes with an unknown outcome in each time bucket, by start time.
    pub unknowns: Vec<u32>,
    /// Number of writes that could not connect in each time bucket, by start time.
    pub unreachable: Vec<u32>,
    /// Highest latency in milliseconds of an acknowledged write in each time bucket, or 0 if the
    /// bucket has no acknowledgement.
    pub latency_ms: Vec<f32>,
    /// The roles and responses of each node, shown as one row of the chart per node.
    pub nodes: Vec<NodeLane>,
    /// The injected faults.
    pub faults: Vec<FaultSpan>,
}

/// The roles and responses of one node over time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeLane {
    /// Node name.
    pub name: String,
    /// The node's roles, in time order.
    pub roles: Vec<RoleSpan>,
    /// One digit per bucket for the node's best response to the probe: 0 no request, 1
    /// acknowledged, 2 refused, 3 unknown, 4 unreachable.
    pub answers: String,
}

/// An interval in which a node had the same role and term.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoleSpan {
    /// Time at which the node took the role, in milliseconds on the timeline.
    pub from_ms: f64,
    /// Time at which the node left the role, in milliseconds on the timeline.
    pub to_ms: f64,
    /// The reported Raft role, or `silent` if the node did not respond.
    pub role: String,
    /// The node's Raft term while it had the role.
    pub term: u64,
}

/// An interval in which a fault was active.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FaultSpan {
    /// Time of the fault's injection, in milliseconds on the timeline.
    pub from_ms: f64,
    /// Time of the fault's repair, or the end of the timeline, in milliseconds.
    pub to_ms: f64,
    /// Description shown in the chart.
    pub label: String,
    /// Names of the affected nodes.
    pub nodes: Vec<String>,
}

impl Timeline {
    /// Builds the timeline between the history times `from` and `to` (nanoseconds), with one lane
    /// for each node in `names`.
    pub fn build(measured: &Measured, names: &[&str], from: u64, to: u64) -> Timeline {
        let length = to.saturating_sub(from);
        let bucket_ms = width(length / 1_000_000);
        let grid = Grid {
            from,
            bucket: bucket_ms * 1_000_000,
            count: usize::try_from(length / (bucket_ms * 1_000_000) + 1).unwrap_or(0),
        };
        let mut timeline = Timeline {
            bucket_ms,
            length_ms: ms(length),
            acks: vec![0; grid.count],
            refusals: vec![0; grid.count],
            unknowns: vec![0; grid.count],
            unreachable: vec![0; grid.count],
            latency_ms: vec![0.0; grid.count],
            ..Timeline::default()
        };
        for sample in &measured.writes {
            timeline.count(&grid, sample);
        }
        timeline.nodes = names
            .iter()
            .map(|name| NodeLane {
                name: (*name).to_owned(),
                roles: role_spans(measured, name, from, to),
                answers: node_answers(measured, name, &grid),
            })
            .collect();
        timeline.faults = fault_spans(measured, from, to);
        timeline
    }

    fn count(&mut self, grid: &Grid, sample: &Sample) {
        // An acknowledgement counts when it arrives, a failure when the attempt began.
        let at = if sample.is_acknowledged() {
            sample.done
        } else {
            sample.begun
        };
        let Some(at) = grid.at(at) else { return };
        match sample.end {
            End::Good => {
                self.acks[at] += 1;
                let took = (sample.done - sample.begun) as f32 / 1e6;
                let took = (took * 100.0).round() / 100.0;
                self.latency_ms[at] = self.latency_ms[at].max(took);
            }
            End::Refused { .. } => self.refusals[at] += 1,
            End::Unknown { .. } => self.unknowns[at] += 1,
            End::Unreachable => self.unreachable[at] += 1,
        }
    }
}

struct Grid {
    from: u64,
    bucket: u64,
    count: usize,
}

impl Grid {
    fn at(&self, time: u64) -> Option<usize> {
        let at = usize::try_from(time.checked_sub(self.from)? / self.bucket).ok()?;
        (at < self.count).then_some(at)
    }
}

/// Returns the narrowest bucket width that stays within [`BUCKETS_MAX`].
fn width(length_ms: u64) -> u64 {
    let fits = |width: &&u64| length_ms / **width < BUCKETS_MAX;
    let widest = WIDTHS[WIDTHS.len() - 1];
    WIDTHS.iter().find(fits).copied().unwrap_or(widest)
}

fn role_spans(measured: &Measured, node: &str, from: u64, to: u64) -> Vec<RoleSpan> {
    let roles = || measured.roles.iter().filter(|role| *role.node == *node);
    let ends = roles().skip(1).map(|next| next.at).chain([to]);
    let spans = roles().zip(ends).filter_map(|(role, end)| {
        let (begin, end) = (role.at.max(from), end.min(to));
        (begin < end).then(|| RoleSpan {
            from_ms: ms(begin - from),
            to_ms: ms(end - from),
            role: role.role.to_string(),
            term: role.term,
        })
    });
    spans.collect()
}

fn node_answers(measured: &Measured, node: &str, grid: &Grid) -> String {
    let mut answers = vec![b'0'; grid.count];
    for sample in measured.writes.iter().filter(|sample| *sample.to == *node) {
        if let Some(at) = grid.at(sample.begun) {
            let digit = match sample.end {
                End::Good => b'1',
                End::Refused { .. } => b'2',
                End::Unknown { .. } => b'3',
                End::Unreachable => b'4',
            };
            if answers[at] == b'0' || digit < answers[at] {
                answers[at] = digit;
            }
        }
    }
    String::from_utf8(answers).unwrap_or_default()
}

fn fault_spans(measured: &Measured, from: u64, to: u64) -> Vec<FaultSpan> {
    let faults = measured.faults.iter();
    let within = |fault: &&Span| fault.start < to && fault.end.unwrap_or(to) >= from;
    let span = |fault: &Span| FaultSpan {
        from_ms: ms(fault.start.saturating_sub(from)),
        to_ms: ms(fault.end.unwrap_or(to).min(to).saturating_sub(from)),
        label: fault.label.clone(),
        nodes: fault.nodes.clone(),
    };
    faults.filter(within).map(span).collect()
}

/// Converts nanoseconds to milliseconds, rounded to the microsecond.
pub fn ms(nanos: u64) -> f64 {
    (nanos as f64 / 1000.0).round() / 1000.0
}
