//! Advice for a master/slave group: the command that gives it a master again, and the conflicts
//! between its brokers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorumlog_api::{Reason, reasons};
use quorumlog_client::status::{Health, Member, NodeReport, Promotion, active_leader};

/// A call of `quorumlog promote` that restores writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remedy {
    /// The client address of the broker to promote.
    pub address: String,
    /// Whether the command needs `--alone`, and can therefore lose messages.
    pub accepts_loss: bool,
}

/// Returns the promotion to run, given the reports of the responding brokers. Returns `None` if a
/// broker is the master or is about to be, or if no broker can be promoted.
pub fn of(reports: &[NodeReport]) -> Option<Remedy> {
    let (address, best) = best(reports.iter())?;
    let is_possible = best.can_be_accepted || (best.blocker.is_none() && !best.is_running);
    is_possible.then(|| Remedy {
        address: address.to_string(),
        accepts_loss: best.blocker.is_some(),
    })
}

/// Returns the broker whose promotion risks the least, unless a broker is the master.
fn best<'a>(reports: impl Iterator<Item = &'a NodeReport>) -> Option<(&'a str, &'a Promotion)> {
    let reports = Vec::from_iter(reports);
    if reports.iter().any(|report| report.leads()) {
        return None;
    }
    let candidates = reports.into_iter().filter_map(|report| {
        let promotion = report.promotion.as_ref()?;
        let obstacle = (promotion.blocker.is_some(), !promotion.can_be_accepted);
        let is_stuck_empty = promotion.blocker.is_some() && report.log.appended.is_none();
        Some((
            (
                obstacle,
                is_stuck_empty,
                !promotion.is_running,
                Reverse(report.log.appended),
            ),
            (report.address.as_str(), promotion),
        ))
    });
    let best = candidates.min_by_key(|(rank, _)| *rank);
    best.map(|(_, broker)| broker)
}

/// Adds the remedy and the members' conflicts to a verdict. A group with a conflict is not healthy.
pub(super) fn amend(mut health: Health, members: &[Member]) -> Health {
    let reports = || members.iter().filter_map(|member| member.report.as_ref());
    let mut conflicts = BTreeMap::new();
    for report in reports() {
        let texts = report.conflicts.iter();
        conflicts.extend(texts.map(|text| (text, report.reason(text))));
    }
    for conflict in conflicts.into_values() {
        health.degrade(conflict);
    }
    if let Some(advice) = advice(reports()).filter(|_| active_leader(members).is_none()) {
        health.advise(advice);
    }
    health
}

/// Returns the advice for a group without a master, or `None` if no report is from a replica.
fn advice<'a>(reports: impl Iterator<Item = &'a NodeReport>) -> Option<Reason> {
    let (address, best) = best(reports)?;
    let file = &best.config_file;
    Some(match &best.blocker {
        None if best.is_running => reasons::await_promotion(address),
        None => reasons::promote(file, address),
        Some(blocker) if best.can_be_accepted => reasons::promote_alone(address, blocker, file),
        Some(blocker) => reasons::promotion_blocked(address, blocker),
    })
}

#[cfg(test)]
mod tests {
    use quorumlog_client::status::LogReport;

    use super::*;
    use quorumlog_raft::Role::{Leader, Learner};

    /// Builds one report per letter: `L` master, `s` slave that can be promoted, `c` candidate,
    /// `b` slave that needs `--alone`, `B` candidate that needs it, `E` the same without a log,
    /// `x` slave that cannot lead.
    fn reports(letters: &str) -> Vec<NodeReport> {
        let report = |(at, letter): (usize, char)| NodeReport {
            role: if letter == 'L' { Leader } else { Learner },
            address: at.to_string(),
            promotion: (letter != 'L').then(|| Promotion {
                config_file: "broker.conf".to_string(),
                is_running: "cBE".contains(letter),
                blocker: "bBEx".contains(letter).then(String::new),
                can_be_accepted: "bBE".contains(letter),
            }),
            log: LogReport {
                appended: (letter != 'E').then_some(at as u64),
                ..LogReport::default()
            },
            ..NodeReport::default()
        };
        letters.char_indices().map(report).collect()
    }

    #[test]
    fn the_remedy_is_the_promotion_with_the_least_risk() {
        for (letters, expected) in [
            ("", None),
            ("Ls", None),
            ("cs", None),
            ("x", None),
            ("ss", Some(("1", false))),
            ("sBb", Some(("0", false))),
            ("bbx", Some(("1", true))),
            ("Bb", Some(("0", true))),
            ("bE", Some(("0", true))),
        ] {
            let remedy = of(&reports(letters));
            let found = remedy
                .as_ref()
                .map(|remedy| (remedy.address.as_str(), remedy.accepts_loss));
            assert_eq!(found, expected, "{letters}");
        }
    }
}
