//! Runs all checks on a history.

use super::index::Index;
use super::nodes::Nodes;
use super::report::Findings;
use super::rules::{
    coverage, elections, liveness, logs, offsets, order, progress, queues, quorum, reads, refusals,
    resources, retention, sends,
};
use super::{Options, Report};
use crate::history::Event;

/// Checks a complete history against all invariants. `events` must be in time order.
///
/// # Panics
///
/// Panics if the workload sent two different messages with the same key.
pub fn check(events: &[Event], options: &Options) -> Report {
    let mut findings = Findings::default();
    let index = Index::build(events);
    sends::check(&index, options, &mut findings);
    queues::check(&index, &mut findings);
    order::check(&index, options, &mut findings);
    reads::check(&index, &mut findings);
    offsets::check(&index, &mut findings);
    retention::check(&index, options, &mut findings);
    refusals::check(&index, options, &mut findings);
    let nodes = Nodes::build(events);
    elections::check(events, &nodes, &mut findings);
    progress::check(events, &index, &nodes, options, &mut findings);
    quorum::check(&nodes, &mut findings);
    logs::check(events, &index, &nodes, &mut findings);
    liveness::check(events, &index, &nodes, options, &mut findings);
    resources::check(events, &nodes, options, &mut findings);
    let coverage = coverage::of(events, &index, &nodes);
    coverage::judge(&coverage, &options.floor, &mut findings);
    findings.report(coverage)
}
