//! Computes measurements from a history: outcomes of sends and reads, leader changes, outages and
//! recovery times. Events can be added while they are recorded. All times are nanoseconds since the
//! start of the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::{Call, Event, QUORUM_LOSS, Reply, What, nanos};
use crate::wire::code;

pub mod speed;
#[cfg(test)]
mod tests;

/// The outcome of one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The write was acknowledged, or the read succeeded.
    Good,
    /// The node refused the request. The message is not stored and never will be.
    Refused {
        /// Response code.
        code: i32,
        /// Beginning of the refusal's remark.
        why: Arc<str>,
    },
    /// The request was never sent, because the connection failed.
    Unreachable,
    /// The message may or may not be stored: the request timed out, the connection was lost, or the
    /// response reported an unknown outcome.
    Unknown {
        /// Response code, or 0 if no response arrived.
        code: i32,
        /// Beginning of the remark or error text.
        why: Arc<str>,
    },
}

/// One completed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Name of the node that received the request.
    pub to: Arc<str>,
    /// Start time of the attempt, in nanoseconds since the history began.
    pub begun: u64,
    /// Completion time of the attempt, in nanoseconds since the history began.
    pub done: u64,
    /// The outcome of the attempt.
    pub end: End,
}

impl Sample {
    /// Returns whether the attempt succeeded.
    pub fn is_acknowledged(&self) -> bool {
        self.end == End::Good
    }

    /// Returns whether the attempt was refused.
    pub fn is_refused(&self) -> bool {
        matches!(self.end, End::Refused { .. })
    }

    /// Returns whether the attempt was refused for lack of a majority, with the documented code and
    /// remark.
    pub fn is_refused_by_the_gate(&self) -> bool {
        matches!(&self.end, End::Refused { code: code::SYSTEM_ERROR, why }
            if why.starts_with(NO_MAJORITY_REMARK))
    }

    /// Returns the latency of the attempt.
    pub fn took(&self) -> Duration {
        Duration::from_nanos(self.done - self.begun)
    }
}

/// The documented remark for a write that is refused for lack of a majority.
const NO_MAJORITY_REMARK: &str = "[REFUSED] in-sync replicas not enough";

/// Builds samples of writes that were acknowledged at the given times, in milliseconds.
#[cfg(test)]
pub(crate) fn acknowledged_at(times: impl IntoIterator<Item = u64>) -> Measured {
    let sample = |ms: u64| Sample {
        to: "n0".into(),
        begun: (ms * 1_000_000).saturating_sub(1),
        done: ms * 1_000_000,
        end: End::Good,
    };
    Measured {
        writes: times.into_iter().map(sample).collect(),
        ..Measured::default()
    }
}

/// A change in a node's observed role or term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleChange {
    /// Time of the role change, in nanoseconds since the history began.
    pub at: u64,
    /// Node name.
    pub node: Arc<str>,
    /// The new role in lower case, or `silent` if the node stopped responding.
    pub role: Arc<str>,
    /// The node's Raft term.
    pub term: u64,
}

/// Replaces the words of a remark that contain digits, so that remarks with one cause are equal.
fn abridged(remark: &str) -> String {
    const WORDS: usize = 24;
    let varies = |word: &str| word.contains(|c: char| c.is_ascii_digit());
    let words = remark.split(' ').take(WORDS + 1).enumerate();
    let kept = words.map(|(i, word)| {
        if i == WORDS || varies(word) {
            "…"
        } else {
            word
        }
    });
    kept.collect::<Vec<_>>().join(" ")
}

/// The role shown for an unresponsive node.
pub(crate) const SILENT: &str = "silent";
/// Observation key for a role that was derived from the route instead of reported by the node.
pub const ROLE: &str = "role";
/// Time in nanoseconds without an observation after which a node counts as unresponsive. It spans
/// several polls.
const SILENT_AFTER: u64 = 400_000_000;

/// An interval in which a fault was active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The fault's `label` argument, or otherwise its name.
    pub label: String,
    /// The affected nodes, from the fault's [`NODES`] argument.
    pub nodes: Vec<String>,
    /// Start time of the fault, in nanoseconds since the history began.
    pub start: u64,
    /// End time of the fault in nanoseconds since the history began, or `None` while the fault is
    /// active.
    pub end: Option<u64>,
    fault: String,
}

/// Fault argument with a human-readable description.
pub(crate) const LABEL: &str = "label";
/// Fault argument with the comma-separated names of the affected nodes.
pub const NODES: &str = "nodes";

#[derive(Clone, Debug)]
struct Open {
    to: Arc<str>,
    begun: u64,
    is_write: bool,
}

/// The samples, role changes and faults extracted from a history so far.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// Only actors whose names start with this prefix are measured.
    actors: String,
    /// In-flight attempts, by operation id.
    open: BTreeMap<u64, Open>,
    /// Interned node names, roles and remarks.
    texts: BTreeSet<Arc<str>>,
    /// Time of each node's last observation, in nanoseconds since the history began.
    seen: BTreeMap<Arc<str>, u64>,
    /// Send attempts, in completion order.
    pub writes: Vec<Sample>,
    /// Queries for the maximum offset of a queue, in completion order.
    pub reads: Vec<Sample>,
    /// Role changes, in time order for each node.
    pub roles: Vec<RoleChange>,
    /// Faults, in start order.
    pub faults: Vec<Span>,
}

impl Measured {
    /// Creates an empty measurement of the actors whose names start with `actors`.
    pub fn of_actors(actors: &str) -> Measured {
        Measured {
            actors: actors.to_owned(),
            ..Measured::default()
        }
    }

    /// Measures all actors in `events`.
    pub fn of(events: &[Event]) -> Measured {
        let mut measured = Measured::default();
        events.iter().for_each(|event| measured.add(event));
        measured
    }

    /// Adds the next event.
    pub fn add(&mut self, event: &Event) {
        match &event.what {
            What::Invoke(Call::Send { to, .. }) => self.begin(event, to, true),
            What::Invoke(Call::MaxOffset { node, .. }) => self.begin(event, node, false),
            What::Ok(_) | What::Fail { .. } | What::Info { .. } => self.end(event),
            What::Obs { node, table } => self.observed(event.t, node, table),
            What::Start { fault, args, .. } if fault != QUORUM_LOSS => {
                let nodes = args.get(NODES).map_or("", String::as_str).split(',');
                self.faults.push(Span {
                    label: args.get(LABEL).unwrap_or(fault).clone(),
                    nodes: nodes.map(|node| node.trim().to_owned()).collect(),
                    start: event.t,
                    end: None,
                    fault: fault.clone(),
                });
            }
            What::End { fault } => {
                let is_on = |span: &&mut Span| span.end.is_none() && span.fault == *fault;
                if let Some(span) = self.faults.iter_mut().rev().find(is_on) {
                    span.end = Some(event.t);
                }
            }
            _ => {}
        }
    }

    fn begin(&mut self, event: &Event, to: &str, is_write: bool) {
        if event.a.starts_with(&self.actors) {
            let open = Open {
                to: self.text(to),
                begun: event.t,
                is_write,
            };
            self.open.insert(event.op, open);
        }
    }

    fn end(&mut self, event: &Event) {
        let Some(open) = self.open.remove(&event.op) else {
            return;
        };
        let end = match &event.what {
            What::Fail { code: -1, .. } => End::Unreachable,
            What::Fail { code, remark } => End::Refused {
                code: *code,
                why: self.text(&abridged(remark)),
            },
            What::Info { code, why } => End::Unknown {
                code: code.unwrap_or(0),
                why: self.text(&abridged(why)),
            },
            // A master has stored the message without the required slaves, so a failover may lose
            // it.
            What::Ok(Reply::Send { code, .. }) if *code != 0 => End::Unknown {
                code: *code,
                why: self.text("stored without the required replicas"),
            },
            _ => End::Good,
        };
        let sample = Sample {
            to: open.to,
            begun: open.begun,
            done: event.t,
            end,
        };
        if open.is_write {
            self.writes.push(sample)
        } else {
            self.reads.push(sample)
        }
    }

    fn observed(&mut self, t: u64, node: &str, table: &BTreeMap<String, String>) {
        // For brokers that do not report a role, the watcher records it under `ROLE`.
        let Some(role) = table.get("raftRole").or_else(|| table.get(ROLE)) else {
            return;
        };
        let term = table.get("raftTerm").and_then(|term| term.parse().ok());
        let (node, role) = (self.text(node), self.text(&role.to_ascii_lowercase()));
        let silent_from = self
            .seen
            .insert(Arc::clone(&node), t)
            .map(|last| last + SILENT_AFTER)
            .filter(|from| *from < t);
        let told = silent_from.map(|from| (from, self.text(SILENT)));
        for (at, role) in told.into_iter().chain([(t, role)]) {
            let last = self.roles.iter().rev().find(|change| change.node == node);
            let term = term.or(last.map(|last| last.term)).unwrap_or(0);
            if last.is_none_or(|last| (&last.role, last.term) != (&role, term)) {
                let node = Arc::clone(&node);
                self.roles.push(RoleChange {
                    at,
                    node,
                    role,
                    term,
                });
            }
        }
    }

    /// Interns `text`.
    fn text(&mut self, text: &str) -> Arc<str> {
        if let Some(known) = self.texts.get(text) {
            return Arc::clone(known);
        }
        let new: Arc<str> = text.into();
        self.texts.insert(Arc::clone(&new));
        new
    }

    /// Returns whether a write that began at or after `since` was acknowledged.
    pub(crate) fn acknowledged_since(&self, since: u64) -> bool {
        let recent = self.writes.iter().rev();
        recent
            .take_while(|sample| sample.done >= since)
            .any(|sample| sample.is_acknowledged() && sample.begun >= since)
    }
}

/// Returns the completed send attempts that began within `from..until`.
pub fn sends(events: &[Event], from: u64, until: u64) -> Vec<Sample> {
    let mut sends = Measured::of(events).writes;
    sends.retain(|sample| (from..until).contains(&sample.begun));
    sends
}

/// Counts the sends that were acknowledged within `from..until`.
pub fn acknowledged(events: &[Event], from: u64, until: u64) -> usize {
    let all = Measured::of(events).writes;
    acknowledgements(&all, from, until).count()
}

/// Returns the total length of the gaps between acknowledgements within `from..until` that are
/// longer than `over`.
pub fn unavailable(events: &[Event], from: u64, until: u64, over: Duration) -> Duration {
    let windows = windows(&Measured::of(events).writes, from, until, nanos(over) + 1);
    Duration::from_nanos(windows.iter().map(Window::length).sum())
}

/// Returns the time from `start` until the first acknowledgement of an attempt that began at or
/// after `effective`. A fault begins at `start` and has certainly taken effect at `effective`.
pub fn recovery(samples: &[Sample], start: u64, effective: u64) -> Option<u64> {
    first_end(samples, start, effective, Sample::is_acknowledged)
}

/// Returns the [`recovery`] time of sends after a fault that took effect immediately at `start`.
pub fn recovery_after(events: &[Event], start: u64) -> Option<Duration> {
    recovery(&Measured::of(events).writes, start, start).map(Duration::from_nanos)
}

/// Returns the time in nanoseconds from the start of a fault until the first refusal.
pub(crate) fn time_to_refusal(samples: &[Sample], start: u64, effective: u64) -> Option<u64> {
    first_end(samples, start, effective, Sample::is_refused)
}

fn first_end(
    samples: &[Sample],
    start: u64,
    effective: u64,
    wanted: impl Fn(&Sample) -> bool,
) -> Option<u64> {
    samples
        .iter()
        .filter(|sample| sample.begun >= effective && wanted(sample))
        .map(|sample| sample.done.saturating_sub(start))
        .min()
}

/// An interval without an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// Start of the interval without an acknowledgement, in nanoseconds since the history began.
    pub start: u64,
    /// End of the interval without an acknowledgement, in nanoseconds since the history began.
    pub end: u64,
}

impl Window {
    /// Returns the length of the interval in nanoseconds.
    pub fn length(&self) -> u64 {
        self.end - self.start
    }
}

/// Returns all intervals within `from..to` that have no acknowledgement and last at least `least`.
pub fn windows(samples: &[Sample], from: u64, to: u64, least: u64) -> Vec<Window> {
    let mut times: Vec<u64> = acknowledgements(samples, from, to).collect();
    times.sort_unstable();
    times.push(to.max(from));
    let mut start = from;
    let mut windows = Vec::new();
    for end in times {
        if end - start >= least.max(1) {
            windows.push(Window { start, end });
        }
        start = end;
    }
    windows
}

/// Returns the times of the acknowledgements within `from..to`.
fn acknowledgements(samples: &[Sample], from: u64, to: u64) -> impl Iterator<Item = u64> {
    let good = samples.iter().filter(|sample| sample.is_acknowledged());
    let times = good.map(|sample| sample.done);
    times.filter(move |done| (from..to).contains(done))
}

/// Returns the longest interval within `from..to` without an acknowledgement.
pub(crate) fn longest_window(samples: &[Sample], from: u64, to: u64) -> Option<Window> {
    windows(samples, from, to, 1)
        .into_iter()
        .max_by_key(Window::length)
}

/// Numbers of attempts by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Number of acknowledged attempts.
    pub acknowledged: u64,
    /// Number of refused attempts.
    pub refused: u64,
    /// Number of refused attempts that had the documented code and remark for a lost majority.
    pub refused_by_contract: u64,
    /// Number of attempts that could not connect.
    pub unreachable: u64,
    /// Number of attempts with an unknown outcome.
    pub unknown: u64,
}

impl Counts {
    /// Counts `samples` by outcome.
    pub fn of<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> Counts {
        let mut counts = Counts::default();
        for sample in samples {
            match &sample.end {
                End::Good => counts.acknowledged += 1,
                End::Refused { .. } => counts.refused += 1,
                End::Unreachable => counts.unreachable += 1,
                End::Unknown { .. } => counts.unknown += 1,
            }
            counts.refused_by_contract += u64::from(sample.is_refused_by_the_gate());
        }
        counts
    }

    /// Returns the total number of attempts.
    pub fn total(&self) -> u64 {
        self.acknowledged + self.refused + self.unreachable + self.unknown
    }
}

/// Counts the outcomes of the attempts that began within `from..to`.
pub fn counts(samples: &[Sample], from: u64, to: u64) -> Counts {
    Counts::of(samples.iter().filter(|s| (from..to).contains(&s.begun)))
}

/// Counts the outcomes of the attempts at `node` within `from..to`, starting with the first
/// refusal. Returns `None` if no attempt was refused. Attempts in flight at the time of that
/// refusal are excluded, because the node may have accepted them earlier.
pub(crate) fn counts_from_refusal(
    samples: &[Sample],
    node: &str,
    from: u64,
    to: u64,
) -> Option<Counts> {
    let there = |sample: &&Sample| *sample.to == *node && (from..to).contains(&sample.begun);
    let there = || samples.iter().filter(there);
    let refused = there().filter(|sample| sample.is_refused());
    let first = refused.min_by_key(|sample| sample.done)?;
    Some(Counts::of(there().filter(|sample| {
        std::ptr::eq(*sample, first) || sample.begun >= first.done
    })))
}

/// Returns the nearest-rank percentile, or `None` if `values` is empty.
pub(crate) fn percentile(values: &[u64], percent: f64) -> Option<u64> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let rank = (percent / 100.0 * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.clamp(1, sorted.len().max(1)) - 1).copied()
}

/// Returns, by term, the nodes that reported themselves as leader within `from..until`.
pub fn leaders(events: &[Event], from: u64, until: u64) -> BTreeMap<u64, &str> {
    observations(events, from, until)
        .filter(|(_, role, _)| *role == "leader")
        .map(|(node, _, term)| (term, node))
        .collect()
}

/// Returns the increase of the highest observed term within `from..until`.
pub fn term_growth(events: &[Event], from: u64, until: u64) -> u64 {
    let highest = |from, until| {
        let terms = observations(events, from, until).map(|(_, _, term)| term);
        terms.max().unwrap_or(0)
    };
    highest(0, until).saturating_sub(highest(0, from))
}

/// Counts the leader changes observed within `from..until`.
pub fn leader_changes(events: &[Event], from: u64, until: u64) -> usize {
    let leaders: Vec<&str> = leaders(events, from, until).into_values().collect();
    leaders.windows(2).filter(|two| two[0] != two[1]).count()
}

/// Returns the node, role and term of each observation within `from..until`.
fn observations(
    events: &[Event],
    from: u64,
    until: u64,
) -> impl Iterator<Item = (&str, &str, u64)> {
    events
        .iter()
        .filter(move |event| (from..until).contains(&event.t))
        .filter_map(|event| match &event.what {
            What::Obs { node, table } => Some((
                node.as_str(),
                table.get("raftRole")?.as_str(),
                table.get("raftTerm")?.parse().ok()?,
            )),
            _ => None,
        })
}
