//! Says which promises a history breaks. An append-only log that answers with offsets carries its own
//! witness, so everything is hash joins and sorted sweeps, no search. One file per family of invariants:
//! `index` joins the clients' side once for all of them, `nodes` the nodes' own. Five million events with three
//! drains of 2,500,000 messages took 4,837 MiB at most, 1,989 of them for the history itself (`scale`).

mod check;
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

pub use check::check;
pub use directory::{RunDirError, judge, run_dir, save_options};
pub use files::{common_prefix, compare_files};
pub use invariant::Invariant;
pub use options::{Floor, Limits, Options};
pub use report::{Coverage, Report, Verdict, Violation};
