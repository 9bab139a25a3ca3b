//! The checker's verdict, with its evidence and coverage counts.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Invariant;

/// A violated invariant with its evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated invariant.
    pub invariant: Invariant,
    /// Description of the operations or observations that violate the invariant.
    pub evidence: String,
}

/// Number of violations kept per invariant. Further violations are only counted.
const KEPT_PER_INVARIANT: usize = 20;

/// Collects the results of the checks.
#[derive(Debug, Default)]
pub(super) struct Findings {
    kept: Vec<Violation>,
    counts: BTreeMap<Invariant, usize>,
    pub(super) lost: usize,
    /// The reasons why the run is inconclusive.
    short: Vec<String>,
}

impl Findings {
    pub(super) fn add(&mut self, invariant: Invariant, evidence: impl FnOnce() -> String) {
        let count = self.counts.entry(invariant).or_default();
        *count += 1;
        if *count <= KEPT_PER_INVARIANT {
            let evidence = evidence();
            self.kept.push(Violation {
                invariant,
                evidence,
            });
        }
    }

    pub(super) fn add_shortfall(&mut self, why: String) {
        self.short.push(why);
    }

    pub(super) fn report(self, coverage: Coverage) -> Report {
        Report {
            violations: self.kept,
            counts: self.counts,
            lost: self.lost,
            coverage,
            short: self.short,
        }
    }
}

/// Counts of the events in a run, which show whether the run tested enough.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Coverage {
    /// Number of acknowledged send attempts.
    pub acknowledged: usize,
    /// Number of refused send attempts.
    pub refused: usize,
    /// Number of send attempts with an unknown outcome.
    pub unknown: usize,
    /// Number of messages that were never acknowledged but were found when the queues were read at
    /// the end of the run. This is allowed if an attempt had an unknown outcome.
    pub unknown_found: usize,
    /// Number of final drains. A final drain reads all messages of one queue on one node after all
    /// faults and sends have ended.
    pub last_drains: usize,
    /// Number of records returned when the queues were read at the end of the run, summed over all
    /// nodes.
    pub records_drained: usize,
    /// Number of status reports from the nodes.
    pub observations: usize,
    /// Number of Raft terms in which a leader was observed.
    pub terms_led: usize,
    /// Number of times that an observed leader differed from the previous leader.
    pub leader_changes: usize,
    /// Number of times that a running node's log was observed to shrink, because a new leader
    /// truncated it. A log that grows back between two observations is not counted.
    pub truncations: usize,
    /// Number of node process starts.
    pub boots: usize,
    /// Number of logs that were read offline from stopped nodes.
    pub dumps: usize,
    /// Number of successful fault injections, by fault name.
    pub faults: BTreeMap<String, usize>,
    /// Number of skipped fault injections, by fault name.
    pub faults_skipped: BTreeMap<String, usize>,
    /// Number of fault injections whose success is unknown.
    pub faults_indeterminate: usize,
}

/// The result of checking one guarantee or a whole run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The guarantee was checked and held.
    Held,
    /// The guarantee was violated.
    Broken,
    /// A time limit was exceeded, but the machine was slow enough to explain the delay. Only drills
    /// have this verdict.
    Slow,
    /// The check was inconclusive: it could not run, or the coverage was too low. This is not a
    /// success.
    Unjudged,
    /// The check was not attempted, because it does not apply or the machine does not support it.
    #[default]
    Skipped,
}

impl Verdict {
    /// Returns the worst verdict, in the order `Broken`, `Unjudged`, `Slow`, `Held`, `Skipped`.
    pub fn of(all: impl IntoIterator<Item = Verdict>) -> Verdict {
        let worst = |verdict: &Verdict| match verdict {
            Verdict::Broken => 4,
            Verdict::Unjudged => 3,
            Verdict::Slow => 2,
            Verdict::Held => 1,
            Verdict::Skipped => 0,
        };
        all.into_iter().max_by_key(worst).unwrap_or_default()
    }

    /// Returns the process exit code: 0 if held, 1 if violated, and otherwise 2.
    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Held => 0,
            Verdict::Broken => 1,
            Verdict::Slow | Verdict::Unjudged | Verdict::Skipped => 2,
        }
    }
}

/// The result of checking one history.
#[derive(Clone, Debug)]
pub struct Report {
    /// The first violations of each invariant, in the order of the checks.
    pub violations: Vec<Violation>,
    /// The total number of violations of each invariant.
    pub counts: BTreeMap<Invariant, usize>,
    /// Number of acknowledged messages that are missing on at least one node. `counts` has one
    /// violation for each node that lacks a message.
    pub lost: usize,
    /// Counts of the events in the history.
    pub coverage: Coverage,
    /// The coverage requirements that the run did not meet.
    pub short: Vec<String>,
}

impl Report {
    /// Returns `Broken` for any violation, `Unjudged` for insufficient coverage, and otherwise
    /// `Held`.
    pub fn verdict(&self) -> Verdict {
        match (self.counts.is_empty(), self.short.is_empty()) {
            (false, _) => Verdict::Broken,
            (true, false) => Verdict::Unjudged,
            (true, true) => Verdict::Held,
        }
    }

    /// Returns whether the verdict is [`Verdict::Held`].
    pub fn is_green(&self) -> bool {
        self.verdict() == Verdict::Held
    }

    /// Adds violations that were found outside the history, for example in the nodes' files.
    pub fn extend(&mut self, violations: Vec<Violation>) {
        for violation in violations {
            *self.counts.entry(violation.invariant).or_default() += 1;
            self.violations.push(violation);
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            Verdict::Held => "valid",
            Verdict::Broken => "VIOLATED",
            Verdict::Slow => "SLOW",
            Verdict::Unjudged => "INVALID",
            Verdict::Skipped => "SKIP",
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let c = &self.coverage;
        writeln!(out, "verdict: {} {}", self.verdict(), self.short.join("; "))?;
        writeln!(
            out,
            "{} acknowledged, {} refused, {} unknown ({} found), {} last drains with {} records",
            c.acknowledged, c.refused, c.unknown, c.unknown_found, c.last_drains, c.records_drained
        )?;
        writeln!(
            out,
            "{} observations, {} changes of leader, {} truncations, {} boots, {} dumps",
            c.observations, c.leader_changes, c.truncations, c.boots, c.dumps
        )?;
        for (fault, times) in &c.faults {
            writeln!(out, "fault {fault}: {times} times")?;
        }
        for (fault, times) in &c.faults_skipped {
            writeln!(out, "fault {fault}: skipped {times} times")?;
        }
        for (invariant, count) in &self.counts {
            writeln!(out, "{invariant}: {count} violations")?;
        }
        for violation in &self.violations {
            writeln!(out, "  {}: {}", violation.invariant, violation.evidence)?;
        }
        Ok(())
    }
}
