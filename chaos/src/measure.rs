//! Times and counts from a history: how sends and reads ended, who led, when service was away. Takes events one by one, as
//! they are recorded, or all at once. Judges nothing. All times are nanoseconds since the history began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::{Call, Event, QUORUM_LOSS, What, nanos};
use crate::wire::code;

#[cfg(test)]
mod tests;

/// How one attempt ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// Acknowledged; of a read: answered.
    Good,
    /// Answered: certainly not stored, and never will be.
    Refused { code: i32, why: Arc<str> },
    /// Never sent: the node takes no connection.
    Unreachable,
    /// May be stored or not: no answer in time, a connection lost, or an answer that says so.
    Unknown { code: i32, why: Arc<str> },
}

/// One attempt that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The node that was asked.
    pub to: Arc<str>,
    pub begun: u64,
    pub done: u64,
    pub end: End,
}

impl Sample {
    pub fn is_acknowledged(&self) -> bool {
        self.end == End::Good
    }

    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.end, End::Refused { .. })
    }

    /// Refused for want of a majority, with the code and in the words of the contract.
    pub(crate) fn is_refused_by_the_gate(&self) -> bool {
        matches!(&self.end, End::Refused { code: code::SYSTEM_ERROR, why } if why.starts_with(GATE_WORDS))
    }

    pub fn took(&self) -> Duration {
        Duration::from_nanos(self.done - self.begun)
    }
}

/// What the contract says to a write without a majority.
const GATE_WORDS: &str = "[REFUSED] in-sync replicas not enough";

/// Writes that were acknowledged at these milliseconds.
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

/// A node said something new of itself, or nothing any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleChange {
    pub at: u64,
    pub node: Arc<str>,
    pub role: Arc<str>,
    pub term: u64,
}

const TEXT_CHARS: usize = 48;

/// The role of a node that does not answer.
pub(crate) const SILENT: &str = "silent";
/// The key of a role in an observation that is not the node's own.
pub const ROLE: &str = "role";
/// Nodes are asked several times in so long.
const SILENT_AFTER: u64 = 400_000_000;

/// The time in which a fault was on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// Argument [`LABEL`] of the fault, or its name.
    pub label: String,
    /// Argument [`NODES`] of the fault.
    pub nodes: Vec<String>,
    pub start: u64,
    /// `None` while it is on.
    pub end: Option<u64>,
    fault: String,
}

/// Arguments of faults: words for people, and names of nodes with commas between.
pub(crate) const LABEL: &str = "label";
pub const NODES: &str = "nodes";

#[derive(Clone, Debug)]
struct Open {
    to: Arc<str>,
    begun: u64,
    is_write: bool,
}

/// What was measured so far.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// Only what actors do whose names begin so.
    actors: String,
    /// Attempts under way, by their operations.
    open: BTreeMap<u64, Open>,
    /// Every text once, however often it comes.
    texts: BTreeSet<Arc<str>>,
    /// When each node was heard of last.
    seen: BTreeMap<Arc<str>, u64>,
    /// In the order of their ends.
    pub writes: Vec<Sample>,
    /// Questions for the end of a queue.
    pub reads: Vec<Sample>,
    pub roles: Vec<RoleChange>,
    pub faults: Vec<Span>,
}

impl Measured {
    /// Of all actors whose names begin with `actors`.
    pub(crate) fn of_actors(actors: &str) -> Measured {
        Measured {
            actors: actors.to_owned(),
            ..Measured::default()
        }
    }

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
                    nodes: nodes.map(str::to_owned).collect(),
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
                why: self.text(remark),
            },
            What::Info { code, why } => End::Unknown {
                code: code.unwrap_or(0),
                why: self.text(why),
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
        // Of brokers that do not tell, somebody else has found it out.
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

    /// The one copy of a text's beginning. Remarks are told apart by that: what follows are figures.
    fn text(&mut self, text: &str) -> Arc<str> {
        let end = text
            .char_indices()
            .nth(TEXT_CHARS)
            .map_or(text.len(), |(at, _)| at);
        let text = &text[..end];
        if let Some(known) = self.texts.get(text) {
            return Arc::clone(known);
        }
        let new: Arc<str> = text.into();
        self.texts.insert(Arc::clone(&new));
        new
    }

    /// Whether a write was acknowledged that was begun at `since` or later.
    pub(crate) fn acknowledged_since(&self, since: u64) -> bool {
        let recent = self.writes.iter().rev();
        recent
            .take_while(|sample| sample.done >= since)
            .any(|sample| sample.is_acknowledged() && sample.begun >= since)
    }
}

/// All attempts to send that were begun within `from..until` and have ended.
pub fn sends(events: &[Event], from: u64, until: u64) -> Vec<Sample> {
    let mut sends = Measured::of(events).writes;
    sends.retain(|sample| (from..until).contains(&sample.begun));
    sends
}

/// Sends that were acknowledged within `from..until`.
pub fn acknowledged(events: &[Event], from: u64, until: u64) -> usize {
    let all = Measured::of(events).writes;
    acknowledgements(&all, from, until).count()
}

/// All the time in a span during which nothing was acknowledged for longer than `over`.
pub(crate) fn unavailable(events: &[Event], from: u64, until: u64, over: Duration) -> Duration {
    let windows = windows(&Measured::of(events).writes, from, until, nanos(over) + 1);
    Duration::from_nanos(windows.iter().map(Window::length).sum())
}

/// Time from `start` to the completion of the first acknowledged attempt that was begun at `effective` or later, when the
/// fault that started at `start` had certainly taken hold.
pub fn recovery(samples: &[Sample], start: u64, effective: u64) -> Option<u64> {
    first_end(samples, start, effective, Sample::is_acknowledged)
}

/// [`recovery`] of sends from a fault at `start` that took hold at once.
pub fn recovery_after(events: &[Event], start: u64) -> Option<Duration> {
    recovery(&Measured::of(events).writes, start, start).map(Duration::from_nanos)
}

/// As [`recovery`], to the first refusal.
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

/// OpenChaos' recovery time: from the beginning of the first attempt from `start` on that was not acknowledged to
/// the completion of the first acknowledged one that began later. `None` when nothing failed, or nothing
/// succeeded after it.
pub(crate) fn first_failure_to_success(samples: &[Sample], start: u64, until: u64) -> Option<u64> {
    let failed = samples
        .iter()
        .filter(|sample| !sample.is_acknowledged() && (start..until).contains(&sample.begun))
        .map(|sample| sample.begun)
        .min()?;
    recovery(samples, failed, failed)
}

/// A span of time without an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub start: u64,
    pub end: u64,
}

impl Window {
    pub fn length(&self) -> u64 {
        self.end - self.start
    }
}

/// All spans of at least `least` within `from..to` in which no acknowledgement arrived.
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

/// When the acknowledgements arrived that came within `from..to`.
fn acknowledgements(samples: &[Sample], from: u64, to: u64) -> impl Iterator<Item = u64> {
    let good = samples.iter().filter(|sample| sample.is_acknowledged());
    let times = good.map(|sample| sample.done);
    times.filter(move |done| (from..to).contains(done))
}

/// The longest span within `from..to` without an acknowledgement. Where a command does damage, nobody knows when: it is
/// taken to be where this begins.
pub(crate) fn longest_window(samples: &[Sample], from: u64, to: u64) -> Option<Window> {
    windows(samples, from, to, 1)
        .into_iter()
        .max_by_key(Window::length)
}

/// How attempts ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub acknowledged: u64,
    pub refused: u64,
    /// Of the refused: by [`Sample::is_refused_by_the_gate`].
    pub refused_by_contract: u64,
    pub unreachable: u64,
    pub unknown: u64,
}

impl Counts {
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

    pub fn total(&self) -> u64 {
        self.acknowledged + self.refused + self.unreachable + self.unknown
    }
}

/// How the attempts ended that began within `from..to`.
pub fn counts(samples: &[Sample], from: u64, to: u64) -> Counts {
    Counts::of(samples.iter().filter(|s| (from..to).contains(&s.begun)))
}

/// How the attempts at `node` ended that began within `from..to`, from the first one on that was refused; `None` when none
/// was. Those under way when that refusal was answered do not count: the node may have taken them before.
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

/// The value below or at which `percent` of the values lie (nearest rank); `None` of nothing.
pub(crate) fn percentile(values: &[u64], percent: f64) -> Option<u64> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let rank = (percent / 100.0 * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.clamp(1, sorted.len().max(1)) - 1).copied()
}

/// The leader of each term that a node claimed in a span.
pub fn leaders(events: &[Event], from: u64, until: u64) -> BTreeMap<u64, &str> {
    observations(events, from, until)
        .filter(|(_, role, _)| *role == "leader")
        .map(|(node, _, term)| (term, node))
        .collect()
}

/// By how much the highest term that a node told grew in a span.
pub(crate) fn term_growth(events: &[Event], from: u64, until: u64) -> u64 {
    let highest = |from, until| {
        let terms = observations(events, from, until).map(|(_, _, term)| term);
        terms.max().unwrap_or(0)
    };
    highest(0, until).saturating_sub(highest(0, from))
}

/// How often leadership went from one node to another in a span.
pub fn leader_changes(events: &[Event], from: u64, until: u64) -> usize {
    let leaders: Vec<&str> = leaders(events, from, until).into_values().collect();
    leaders.windows(2).filter(|two| two[0] != two[1]).count()
}

/// Node, role and term of each observation.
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
