//! Progress (I-14) and durability (I-19), from observations: a node's committed, applied and
//! durable indexes do not decrease.
//!
//! An observation is not atomic. The node reads the committed index, term, role and leader
//! together, then the applied index, and finally the appended and durable indexes. Observations of
//! one node do not overlap. After a restart, the applied index may be lower while the log is
//! replayed. Once the node reports ready, it must have applied everything that it served before.
//!
//! The leader of a later term may truncate a durable entry that is not committed. An entry must
//! survive if it is committed, or while the node remains in the term in which it received the entry
//! from the leader, because the entry is then part of that leader's log.

use crate::checker::index::{Highest, Index};
use crate::checker::nodes::{Nodes, Step, View};
use crate::checker::report::Findings;
use crate::checker::{Invariant, Options};
use crate::history::{Event, LogDump, What, nanos};

pub fn check(
    events: &[Event],
    index: &Index<'_>,
    nodes: &Nodes<'_>,
    options: &Options,
    findings: &mut Findings,
) {
    // The log positions that each node served to clients.
    let shown = index.seen.iter();
    let shown = Highest::build(shown.map(|seen| (seen.node, seen.done, seen.got.pos)));
    for (node, steps) in &nodes.steps {
        let mut history = Kept::new(node);
        for step in steps {
            match step {
                Step::View(view) => history.view(view, findings),
                Step::Restart { t } => history.restart(shown.before(node, *t)),
                Step::Wiped => history = Kept::new(node),
                Step::Dump { t, at } => {
                    if let What::Dump { log, .. } = &events[*at].what {
                        history.dump(*t, log, findings);
                    }
                }
            }
        }
        committed_follows(node, steps, options, findings);
    }
}

/// The state accumulated from the observations of one node.
struct Kept<'a> {
    node: &'a str,
    /// Highest log position that the node served before its last restart.
    before: Option<i64>,
    /// The previous observation of the current process.
    last: Option<View>,
    /// The first appended index observed in the current process and term, as (term, index).
    term_began: Option<(u64, u64)>,
    /// Highest index that was ever both durable and committed.
    safe: Option<u64>,
    /// Highest durable index received from the current term's leader, as (term, index).
    firm: Option<(u64, u64)>,
}

impl<'a> Kept<'a> {
    fn new(node: &'a str) -> Kept<'a> {
        Kept {
            node,
            before: None,
            last: None,
            term_began: None,
            safe: None,
            firm: None,
        }
    }

    fn restart(&mut self, before: Option<i64>) {
        self.before = before;
        self.last = None;
        self.term_began = None;
    }

    fn view(&mut self, view: &View, findings: &mut Findings) {
        if view.term.is_none() {
            // This observation has no Raft state.
            return;
        }
        self.order(view, findings);
        self.within_process(view, findings);
        self.durable(view, findings);
        self.last = Some(view.clone());
    }

    fn order(&self, view: &View, findings: &mut Findings) {
        for (name, lower) in [("applied", view.applied), ("committed", view.committed)] {
            if view.appended.is_some() && lower > view.appended {
                findings.add(Invariant::Progress, || {
                    format!(
                        "node {} has {name} {lower:?}, but appended only {:?}",
                        self.node, view.appended
                    )
                });
            }
        }
    }

    fn within_process(&self, view: &View, findings: &mut Findings) {
        let Some(last) = &self.last else { return };
        for (name, before, now) in [
            ("committed", last.committed, view.committed),
            ("applied", last.applied, view.applied),
            ("the log start", last.begins, view.begins),
            ("the applied position", last.applied_end, view.applied_end),
        ] {
            if now < before {
                findings.add(Invariant::Progress, || {
                    format!(
                        "node {}: {name} went back from {before:?} to {now:?} at {} ms",
                        self.node,
                        view.t / 1_000_000
                    )
                });
            }
        }
        // The ready flag is read last, so only the following observation is certain to show the
        // applied position of a ready node.
        let Some(shows) = view.applied_end.filter(|_| last.ready) else {
            return;
        };
        let shows = i64::try_from(shows).unwrap_or(i64::MAX);
        if let Some(before) = self.before.filter(|before| shows <= *before) {
            findings.add(Invariant::Progress, || {
                format!(
                    "node {} is ready and has applied up to position {shows}, but it served \
                     position {before} before its restart",
                    self.node
                )
            });
        }
    }

    /// Returns the highest index that the node must still have in `term`.
    fn promised(&self, term: Option<u64>) -> Option<u64> {
        let firm = self.firm.filter(|(known, _)| term == Some(*known));
        self.safe.max(firm.map(|(_, index)| index))
    }

    fn still_has(&self, t: u64, term: Option<u64>, has: Option<u64>, findings: &mut Findings) {
        let promised = self.promised(term);
        if has < promised {
            findings.add(Invariant::Durable, || {
                format!(
                    "node {} had reported index {promised:?} durable, but has only {has:?} at \
                     {} ms",
                    self.node,
                    t / 1_000_000
                )
            });
        }
    }

    fn dump(&self, t: u64, log: &LogDump, findings: &mut Findings) {
        // An empty log starts after the last purged entry.
        let has = log.last().or(log.first.checked_sub(1));
        self.still_has(t, Some(log.vote_term), has, findings);
    }

    fn durable(&mut self, view: &View, findings: &mut Findings) {
        self.still_has(view.t, view.term, view.appended, findings);
        if let (Some(durable), Some(committed)) = (view.durable, view.committed) {
            self.safe = self.safe.max(Some(durable.min(committed)));
        }
        let (Some(term), Some(appended)) = (view.term, view.appended) else {
            return;
        };
        let began = match self.term_began {
            Some((known, began)) if known == term => began,
            _ => {
                self.term_began = Some((term, appended));
                appended
            }
        };
        let from_leader = view.leads || view.durable > Some(began);
        if let Some(durable) = view.durable.filter(|_| from_leader) {
            let known = self.firm.filter(|(known, _)| *known == term);
            self.firm = Some((term, durable.max(known.map_or(0, |(_, index)| index))));
        }
    }
}

/// Checks that only committed entries are applied. Different parts of a node publish the two
/// indexes, so the committed index may take up to `committed_lag` to catch up.
fn committed_follows(node: &str, steps: &[Step], options: &Options, findings: &mut Findings) {
    let lag = nanos(options.committed_lag);
    // Applied indexes of the current process that are not due yet, as ascending (due time, index).
    let mut waiting: std::collections::VecDeque<(u64, u64)> = std::collections::VecDeque::new();
    let mut due = 0;
    for step in steps {
        let view = match step {
            Step::View(view) => view,
            _ => {
                waiting.clear();
                due = 0;
                continue;
            }
        };
        if let Some(applied) = view.applied {
            waiting.push_back((view.t.saturating_add(lag), applied));
        }
        while let Some((_, applied)) = waiting.pop_front_if(|(when, _)| *when <= view.t) {
            due = due.max(applied);
        }
        if view.committed.is_some_and(|committed| committed < due) {
            findings.add(Invariant::Progress, || {
                format!(
                    "node {node} applied index {due}, but its committed index is only {:?} at \
                     {} ms",
                    view.committed,
                    view.t / 1_000_000
                )
            });
        }
    }
}
