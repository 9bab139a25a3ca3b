//! Says which promises a history breaks. An append-only log that answers with offsets carries its own
//! witness, so everything is hash joins and sorted sweeps, no search. One file per family of invariants:
//! `index` joins the clients' side once for all of them, `nodes` the nodes' own. Five million events with three
//! drains of 2,500,000 messages took 4,837 MiB at most, 1,989 of them for the history itself (`scale`).

mod directory;
mod files;
mod index;
mod invariant;
mod nodes;
mod options;
mod report;
mod rules;

#[cfg(test)]
mod tests;

pub use directory::{HISTORY, OPTIONS, RunDirError, judge, run_dir, save_options};
pub use files::{common_prefix, compare_files};
pub use invariant::Invariant;
pub use options::{Floor, Limits, Options};
pub use report::{Coverage, Report, Verdict, Violation};

use crate::history::Event;
use index::Index;
use nodes::Nodes;
use report::Findings;
use rules::{
    coverage, elections, liveness, logs, offsets, order, progress, queues, quorum, reads, refusals,
    resources, retention, sends,
};

/// Checks a whole history.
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
