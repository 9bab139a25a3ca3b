//! Finds the invariants that a history violates.
//!
//! The log is append-only and every acknowledgement includes an offset, so the history already
//! determines the order of writes. The checks therefore use hash joins and sorted scans instead of
//! a search. `index` indexes the client operations, `nodes` indexes the nodes' own reports, and
//! `rules` has one file per family of invariants.
//!
//! Checking five million events with three drains of 2,500,000 messages peaks at 4,837 MiB, of
//! which the history takes 1,989 MiB (see `tests/scale.rs`).

mod check;
mod index;
mod invariant;
mod nodes;
mod options;
mod report;
mod rules;

#[cfg(test)]
mod tests;

pub use check::check;
pub use invariant::Invariant;
pub use options::{Floor, Limits, Options};
pub use report::{Coverage, Report, Verdict, Violation};
