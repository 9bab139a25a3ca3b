//! Runs the checker on each phase of a drill, sums the results, and maps the violated invariants to
//! the guarantees shown in the report.

pub(super) mod claims;

use std::collections::BTreeMap;
use std::time::Duration;

use self::claims::Claims;
use super::report::{Guarantee, Totals, Verdict};
use crate::checker::{self, Invariant, Options};
use crate::history::{Event, Reply, What};
use crate::measure::{Counts, Measured};

/// How long a leader may still acknowledge writes after it loses its majority: the lease plus a
/// margin.
const LEASE: Duration = Duration::from_millis(400);

/// The checker's results, summed over the phases checked so far.
#[derive(Clone, Debug, Default)]
pub struct Judged {
    pub totals: Totals,
    /// The claims against which the last history was checked.
    claims: Option<Claims>,
    /// Number of acknowledged messages that are missing on at least one node.
    lost: u64,
    /// Number of violations per invariant family.
    counts: BTreeMap<&'static str, u64>,
    /// Descriptions of the first few violations of each invariant family.
    evidence: BTreeMap<&'static str, Vec<String>>,
}

/// Maximum number of violations per family that the report describes.
const EXAMPLES_MAX: usize = 3;

/// Invariant families: the id and the text of each guarantee.
pub const FAMILIES: [(&str, &str); 6] = [
    ("rpo", "Every acknowledged message is stored on every node"),
    (
        "refusals",
        "A refused message never appears, and every error response states whether the message \
         may be stored",
    ),
    ("duplicates", "No message is stored twice"),
    (
        "order",
        "Offsets have no gaps and agree with the order of the sends",
    ),
    (
        "reads",
        "Reads return only messages that were sent, and those messages are never lost",
    ),
    ("offsets", "Committed consumer offsets are never lost"),
];

fn family(invariant: Invariant) -> &'static str {
    match invariant {
        Invariant::NoLoss | Invariant::OneValue => "rpo",
        Invariant::FailMeansAbsent | Invariant::Refusal => "refusals",
        Invariant::AtMostOnce => "duplicates",
        Invariant::Dense | Invariant::RealTimeOrder => "order",
        Invariant::ConsumerOffset => "offsets",
        _ => "reads",
    }
}

/// Checks one history and adds the results to `judged`. Returns true if the check passed.
///
/// `slowdown` stretches the checker's time limits, because a slow machine also delays the clients
/// that record the times.
pub fn judge(events: &[Event], claims: Claims, slowdown: f64, judged: &mut Judged) -> bool {
    let usual = Options::default();
    let options = Options {
        deduplication: claims.deduplication,
        lease: LEASE.mul_f64(slowdown),
        grace: usual.grace.mul_f64(slowdown),
        committed_lag: usual.committed_lag.mul_f64(slowdown),
        // New queues of a recovered group begin far above offset 0. A queue may therefore begin at
        // any offset, but no acknowledged message of the drill may lie below that offset.
        retention: true,
        kept_for: Some(Duration::MAX),
        ..usual
    };
    let report = checker::check(events, &options);
    judged.claims = Some(claims);
    judged.lost += report.lost as u64;
    let totals = &mut judged.totals;
    totals.acknowledged += report.coverage.acknowledged as u64;
    totals.refused += Counts::of(&Measured::of(events).writes).refused;
    totals.unknown += report.coverage.unknown as u64;
    totals.unknown_found += report.coverage.unknown_found as u64;
    totals.read_back += report.coverage.records_drained as u64;
    totals.commits += commits(events);
    for (invariant, count) in &report.counts {
        *judged.counts.entry(family(*invariant)).or_default() += *count as u64;
    }
    for violation in &report.violations {
        let examples = judged
            .evidence
            .entry(family(violation.invariant))
            .or_default();
        if examples.len() < EXAMPLES_MAX {
            examples.push(format!("{}: {}", violation.invariant, violation.evidence));
        }
    }
    report.is_green()
}

fn commits(events: &[Event]) -> u64 {
    let acknowledged = |event: &&Event| matches!(event.what, What::Ok(Reply::CommitOffset));
    events.iter().filter(acknowledged).count() as u64
}

impl Judged {
    /// Returns the number of violations in the family `id`.
    pub fn violations(&self, id: &str) -> u64 {
        self.counts.get(id).copied().unwrap_or(0)
    }

    /// Returns the result for each guarantee that the checker verifies. A violation of a guarantee
    /// that the group does not claim is reported as skipped.
    pub fn promises(&self) -> Vec<Guarantee> {
        let claimed =
            |id: &str| id != "refusals" || self.claims.is_none_or(|claims| claims.quorumlog);
        let mut promises: Vec<Guarantee> = FAMILIES
            .iter()
            .map(|(id, text)| {
                let verdict = match self.violations(id) {
                    _ if !self.tried(id) => Verdict::Unjudged,
                    0 => Verdict::Held,
                    _ if claimed(id) => Verdict::Broken,
                    _ => Verdict::Skipped,
                };
                let wrong = self.wrong(id);
                Guarantee {
                    wrong: (verdict != Verdict::Unjudged).then_some(wrong),
                    ..Guarantee::new(id, self.text(id, text), verdict, self.found(id, wrong))
                }
            })
            .collect();
        if self
            .claims
            .is_some_and(|claims| claims.quorumlog && !claims.every_node)
        {
            promises.push(replicas_unchecked());
        }
        promises
    }

    /// Returns the text of a guarantee, weakened to match the group's claims.
    fn text<'a>(&self, id: &str, text: &'a str) -> &'a str {
        match (id, self.claims) {
            ("rpo", Some(claims)) if !claims.every_node => {
                "Every acknowledged message is stored on the leader"
            }
            ("duplicates", Some(claims)) if !claims.deduplication => {
                "No message is stored more often than it was sent"
            }
            _ => text,
        }
    }

    /// Returns the number of violations. For `rpo`, a lost message counts once, however many nodes
    /// lack it.
    fn wrong(&self, id: &str) -> u64 {
        match id {
            "rpo" => self.lost,
            _ => self.violations(id),
        }
    }

    /// Returns whether the drill did anything that could have violated the guarantee.
    fn tried(&self, id: &str) -> bool {
        match id {
            "offsets" => self.totals.commits > 0,
            _ => self.totals.acknowledged > 0 && self.totals.read_back > 0,
        }
    }

    fn found(&self, id: &str, wrong: u64) -> String {
        let Totals {
            acknowledged,
            refused,
            unknown,
            unknown_found,
            read_back,
            commits,
        } = self.totals;
        let mut what = match id {
            "rpo" => format!(
                "{wrong} of {acknowledged} acknowledged messages missing; {read_back} records \
                 read back"
            ),
            "refusals" => format!(
                "{wrong} incorrect responses; {refused} writes were refused; {unknown} had an \
                 unknown outcome, and {unknown_found} of those were stored"
            ),
            "duplicates" => format!("{wrong} messages stored more often than allowed"),
            "order" => format!("{wrong} gaps or reorderings"),
            "reads" => format!("{wrong} invalid reads"),
            _ => format!("{wrong} stale offsets returned after {commits} acknowledged commits"),
        };
        for line in self.evidence.get(id).into_iter().flatten() {
            what.push_str("; ");
            what.push_str(line);
        }
        what
    }
}

/// Returns the skipped guarantee for a group in which only the leader serves reads.
fn replicas_unchecked() -> Guarantee {
    let text = "Every acknowledged message is also stored on every other node";
    let found = "the other nodes were not checked, because not all of them serve reads from \
        their own files. To check them, set slaveReadEnable = true";
    Guarantee::new("copies", text, Verdict::Skipped, found.to_owned())
}

#[cfg(test)]
mod tests;
