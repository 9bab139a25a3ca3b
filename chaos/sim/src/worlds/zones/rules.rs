//! The invariants, as conditions on the results of the sends.

use std::fmt::Write;

use super::clients::{Answer, Sent};
use crate::check::verdict::{Verdict, require, violated};

pub(super) const CALM: &str = "I-73 load is no failure";
const BYSTANDER: &str = "I-74 a greedy producer harms only itself";
pub(super) const FAILOVER: &str = "I-75 a failover under load takes one election";
const OUTAGE: &str = "I-76 an outage ends in a leader or in refusals";
pub(super) const SLOW_NODE: &str = "I-83 a slow node is a failed node";
pub(super) const EQUALLY_SLOW: &str = "I-84 equally slow nodes keep their roles";
pub(super) const SHEDDING: &str = "I-85 an overload passes its capacity";
const LEDGER: &str = "I-1 the log has each acknowledged message, and no refused message";

/// Requires that `sends` is not empty, and that each of them satisfies `rule`.
fn each<'a>(
    invariant: &str,
    sends: impl Iterator<Item = &'a Sent>,
    rule: impl Fn(&Sent) -> bool,
) -> Verdict {
    let (kept, broken): (Vec<_>, Vec<_>) = sends.partition(|sent| rule(sent));
    if broken.is_empty() {
        return require(!kept.is_empty(), invariant, "no send has ended");
    }
    let mut evidence = format!("{} of {} sends:", broken.len(), broken.len() + kept.len());
    for sent in [broken[0], broken[broken.len() - 1]] {
        let (node, answer, remark) = (sent.node, sent.answer, &sent.remark);
        let ms = sent.begun_ms..sent.ended_ms;
        write!(evidence, "\nat n{node} in {ms:?} ms: {answer:?} {remark}").expect("a string grows");
    }
    violated(invariant, evidence)
}

pub(super) fn is_acknowledged(sent: &Sent) -> bool {
    sent.answer == Answer::Acknowledged
}

fn bystanders_from(sends: &[Sent], from_ms: u64) -> impl Iterator<Item = &Sent> {
    let counts = move |sent: &&Sent| sent.is_bystander && sent.begun_ms >= from_ms;
    sends.iter().filter(counts)
}

/// Checks the responses of a group that has had no fault since one deadline before `from_ms`.
pub(super) fn check_no_missing_replicas(sends: &[Sent], from_ms: u64) -> Verdict {
    let calm = sends.iter().filter(|sent| sent.ended_ms >= from_ms);
    each(CALM, calm, |sent| sent.answer != Answer::ReplicasMissing)
}

pub(super) fn check_bystanders_succeed(sends: &[Sent], from_ms: u64) -> Verdict {
    each(BYSTANDER, bystanders_from(sends, from_ms), is_acknowledged)
}

/// Checks that no send at a node other than `crashed` has failed.
pub(super) fn check_failover(sends: &[Sent], crashed: usize) -> Verdict {
    let at_survivors = sends.iter().filter(|sent| sent.node != crashed);
    each(FAILOVER, at_survivors, is_acknowledged)
}

/// Checks that the bystander at `leader` succeeds from `from_ms`.
pub(super) fn check_leader_works(sends: &[Sent], from_ms: u64, leader: usize) -> Verdict {
    let at_leader = bystanders_from(sends, from_ms).filter(|sent| sent.node == leader);
    each(OUTAGE, at_leader, is_acknowledged)
}

/// Checks that all bystanders are refused for missing replicas from `from_ms`, without a timeout.
pub(super) fn check_refusals(sends: &[Sent], from_ms: u64) -> Verdict {
    /// `writeHoldTimeout`, and a few round trips.
    const REFUSED_WITHIN_MS: u64 = 1500;
    each(OUTAGE, bystanders_from(sends, from_ms), |sent| {
        sent.answer == Answer::ReplicasMissing && sent.ended_ms <= sent.begun_ms + REFUSED_WITHIN_MS
    })
}

/// Checks that at least `percent` of the `sends` satisfy `rule`.
pub(super) fn check_share<'a>(
    invariant: &str,
    sends: impl Iterator<Item = &'a Sent>,
    percent: usize,
    rule: impl Fn(&Sent) -> bool,
) -> Verdict {
    let sends: Vec<_> = sends.collect();
    let kept = sends.iter().filter(|sent| rule(sent)).count();
    match kept > 0 && 100 * kept >= percent * sends.len() {
        true => Ok(()),
        false => each(invariant, sends.into_iter(), rule),
    }
}

/// Compares the number of `stored` messages with the results of all sends.
pub(super) fn check_ledger(sends: &[Sent], stored: usize) -> Verdict {
    let is_unknown = |sent: &&Sent| matches!(sent.answer, Answer::Unknown | Answer::None);
    let acknowledged = sends.iter().filter(|sent| is_acknowledged(sent)).count();
    let possible = acknowledged..=acknowledged + sends.iter().filter(is_unknown).count();
    let evidence = format!("{stored} messages are stored, instead of {possible:?}");
    require(possible.contains(&stored), LEDGER, evidence)
}
