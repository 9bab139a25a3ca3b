//! Resource bounds (I-22): each node's resource usage and the election rate stay within their
//! limits, and no process exits unexpectedly.

use std::collections::{BTreeMap, VecDeque};

use crate::checker::nodes::Nodes;
use crate::checker::report::Findings;
use crate::checker::{Invariant, Options};
use crate::history::{Event, What};

const MINUTE_NS: u64 = 60_000_000_000;

pub fn check(events: &[Event], nodes: &Nodes<'_>, options: &Options, findings: &mut Findings) {
    for event in events {
        if let What::Exit {
            node,
            status,
            expected: false,
        } = &event.what
        {
            findings.add(Invariant::Bounded, || {
                format!(
                    "{node} exited unexpectedly at {} ms: {status}",
                    event.t / 1_000_000
                )
            });
        }
    }
    figures(nodes, options, findings);
    if let Some(limit) = options.limits.terms_per_minute {
        terms(nodes, limit, findings);
    }
}

/// Checks the peak of each resource, and reports at most one violation per node and resource.
fn figures(nodes: &Nodes<'_>, options: &Options, findings: &mut Findings) {
    let mut highest: BTreeMap<(&str, &str), (u64, u64)> = BTreeMap::new();
    for (node, view) in nodes.views() {
        let limits = &options.limits;
        for (name, value, limit) in [
            ("bytes of memory", view.rss_bytes, limits.rss_bytes),
            ("open files", view.fds, limits.fds),
            ("threads", view.threads, limits.threads),
        ] {
            if let (Some(value), Some(limit)) = (value, limit) {
                let known = highest.entry((node, name)).or_insert((0, limit));
                known.0 = known.0.max(value);
            }
        }
    }
    for ((node, name), (value, limit)) in highest {
        if value > limit {
            findings.add(Invariant::Bounded, || {
                format!("{node} had {value} {name}, {limit} allowed")
            });
        }
    }
}

fn terms(nodes: &Nodes<'_>, limit: u64, findings: &mut Findings) {
    // The times at which new terms were first seen in the last minute. Only the first violation is
    // reported.
    let mut recent: VecDeque<(u64, u64)> = VecDeque::new();
    let mut highest: Option<u64> = None;
    for (_, view) in nodes.in_time() {
        let Some(term) = view.term else { continue };
        let new = match highest {
            Some(highest) if term > highest => term - highest,
            Some(_) => continue,
            None => 0,
        };
        highest = Some(term);
        recent.push_back((view.t, new));
        while recent
            .pop_front_if(|(t, _)| *t + MINUTE_NS < view.t)
            .is_some()
        {}
        let count: u64 = recent.iter().map(|(_, new)| new).sum();
        if count > limit {
            findings.add(Invariant::Bounded, || {
                format!(
                    "{count} new terms in the minute before {} ms, {limit} allowed",
                    view.t / 1_000_000
                )
            });
            return;
        }
    }
}
