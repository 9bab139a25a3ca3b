//! Maps the audit of an application to the guarantees in the report.

use std::time::{Duration, Instant};

use super::site_loss::FENCED_WITHIN;
use crate::drill::expectations::never;
use crate::drill::report::{Guarantee, Totals, Verdict};
use crate::measure::speed::Speed;
use crate::workload::{Audit, Ledger};

/// Number of message keys that a violation lists.
const EXAMPLES_MAX: usize = 3;

/// The acknowledged messages that a procedure must keep.
pub enum Kept<'a> {
    /// Every acknowledged message.
    All,
    /// The messages that the survivor had stored. The value lists those of them that were lost.
    OnSurvivor(&'a [String]),
}

/// Judges a guarantee with `wrong` violations. It is inconclusive if no message was audited.
fn judge(audit: &Audit, id: &str, text: &str, wrong: usize, found: String) -> Guarantee {
    let verdict = match (audit.acknowledged, wrong) {
        (0, _) => return Guarantee::new(id, text, Verdict::Unjudged, "not checked".to_owned()),
        (_, 0) => Verdict::Held,
        _ => Verdict::Broken,
    };
    Guarantee {
        wrong: Some(wrong as u64),
        ..Guarantee::new(id, text, verdict, found)
    }
}

/// Judges a guarantee that the messages with the keys `wrong` violate.
fn check(audit: &Audit, id: &str, text: &str, wrong: &[String], found: &str) -> Guarantee {
    let mut found = format!("{} {found}", wrong.len());
    if let Some(examples) = wrong.chunks(EXAMPLES_MAX).next() {
        found += &format!("; for example {}", examples.join(", "));
    }
    judge(audit, id, text, wrong.len(), found)
}

fn rpo(audit: &Audit, kept: &Kept<'_>) -> Guarantee {
    let lost: Vec<_> = audit.lost.iter().map(|sent| sent.key.clone()).collect();
    let missing = format!("of {} acknowledged messages missing", audit.acknowledged);
    let Kept::OnSurvivor(wrong) = kept else {
        let text = "Every acknowledged message is stored on the master";
        return check(audit, "rpo", text, &lost, &missing);
    };
    let text = "Only messages that had not reached the survivor are lost";
    let total = lost.len();
    let found = format!("of the survivor's messages lost; {total} {missing} in total");
    check(audit, "rpo_survivor", text, wrong, &found)
}

fn delivery(audit: &Audit, text: &str, speed: Speed) -> Guarantee {
    let found = format!("of {} stored messages missed", audit.stored);
    let mut delivery = check(audit, "delivery", text, &audit.missed, &found);
    if delivery.verdict == Verdict::Broken && !audit.consumers_finished {
        delivery.verdict = never(speed);
    }
    delivery
}

/// Evaluates the guarantees of an operator procedure about data, starting with the RPO.
pub fn of_procedure(audit: &Audit, kept: &Kept<'_>, speed: Speed) -> Vec<Guarantee> {
    let text = "Running and restarted consumers receive every stored message";
    let mut all = vec![rpo(audit, kept), delivery(audit, text, speed)];
    let mut add = |id, text, wrong, found| all.push(check(audit, id, text, wrong, found));
    let text = "No queue offset is used twice";
    add("order", text, &audit.reused_offsets, "offsets reused");
    let text = "A refused message never appears";
    let found = format!("of {} refused messages stored", audit.refused);
    add("refusals", text, &audit.refused_but_stored, &found);
    let (text, found) = ("No message is stored twice", "messages stored twice");
    add("duplicates", text, &audit.duplicates, found);
    all
}

/// Evaluates the return of the old sites. `fenced_after` has the time from each contact to the last
/// acknowledgement of that site, and `audit` follows the resending.
pub fn of_old_site(audit: &Audit, fenced_after: &[Duration], speed: Speed) -> [Guarantee; 2] {
    let late = fenced_after.iter().filter(|time| **time > FENCED_WITHIN);
    let longest = fenced_after.iter().max().map_or(0, Duration::as_millis);
    let limit = FENCED_WITHIN.as_secs();
    let text = format!("The old site acknowledges nothing later than {limit} s after contact");
    let found = format!("last acknowledgement after {longest} ms");
    let mut fenced = judge(audit, "fenced", &text, late.count(), found);
    if fenced.verdict == Verdict::Broken && speed.warning().is_some() {
        fenced.verdict = Verdict::Slow;
    }
    let resent = Guarantee {
        id: "resent".to_owned(),
        text: "Every message that either site acknowledged is stored after the runbook".to_owned(),
        ..rpo(audit, &Kept::All)
    };
    [fenced, resent]
}

/// The findings of a drill with one application per repetition.
#[derive(Default)]
pub struct Tally {
    /// The sums of the counts, and all lost and missed messages.
    pub audit: Audit,
    moved_keys: usize,
    /// Failed sends of the unordered producer that began after the fault.
    failed_sends: usize,
}

impl Tally {
    /// Adds one repetition whose fault took effect at `fault`.
    pub fn add(&mut self, audit: Audit, ledger: &Ledger, fault: Instant) {
        self.audit.acknowledged += audit.acknowledged;
        self.audit.refused += audit.refused;
        self.audit.unknown += audit.unknown;
        self.audit.unknown_found += audit.unknown_found;
        self.audit.stored += audit.stored;
        self.audit.lost.extend(audit.lost);
        self.audit.missed.extend(audit.missed);
        self.moved_keys += ledger.moved_keys.len();
        let failed = ledger.failed_sends.iter().filter(|begun| **begun >= fault);
        self.failed_sends += failed.count();
    }

    /// Evaluates the guarantees about messages, starting with the RPO. The loss of a group moves
    /// keys, as on RocketMQ, but must not fail a send.
    pub fn guarantees(&self, is_group_loss: bool, speed: Speed) -> Vec<Guarantee> {
        let (audit, moved, failed) = (&self.audit, self.moved_keys, self.failed_sends);
        let mut own = if is_group_loss {
            let found = format!("{failed} sends failed; {moved} ordered keys changed their queue");
            let text = "No unordered send that begins after the loss fails";
            judge(audit, "sends", text, failed, found)
        } else {
            let found = format!("{moved} keys changed their queue");
            let text = "Each key of the ordered producer keeps its queue";
            judge(audit, "order", text, moved, found)
        };
        // A slow machine causes elections in the other group, which then refuses the retries.
        if is_group_loss && own.verdict == Verdict::Broken && speed.warning().is_some() {
            own.verdict = Verdict::Slow;
        }
        let text = "The consumer receives every stored message";
        vec![rpo(audit, &Kept::All), delivery(audit, text, speed), own]
    }
}

/// Returns the operation counts of an audit.
pub fn totals(audit: &Audit) -> Totals {
    Totals {
        acknowledged: audit.acknowledged,
        refused: audit.refused,
        unknown: audit.unknown,
        unknown_found: audit.unknown_found,
        read_back: audit.stored,
        commits: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{SendResult, Sent, Stream};

    const STARVED: Speed = Speed {
        latency_ms: 500.0,
        stall_ms: 2000.0,
        stalled_share: 0.6,
    };

    fn acknowledged() -> Sent {
        Sent {
            result: SendResult::Ok,
            ..Sent::new(Stream::Producer, "a", None, Instant::now(), None)
        }
    }

    #[test]
    fn an_old_site_must_stop_in_time_and_lose_nothing() {
        use Verdict::{Broken, Held, Unjudged};
        for (count, lost, seconds, expected) in [
            (2, 0, 5, [Held, Held]),
            (2, 0, 6, [Broken, Held]),
            (2, 1, 0, [Held, Broken]),
            (0, 0, 0, [Unjudged, Unjudged]),
        ] {
            let audit = Audit {
                acknowledged: count,
                lost: vec![acknowledged(); lost],
                ..Audit::default()
            };
            let found = of_old_site(&audit, &[Duration::from_secs(seconds)], Speed::default());
            assert_eq!(found.map(|guarantee| guarantee.verdict), expected);
        }
    }

    #[test]
    fn a_lost_message_a_moved_key_and_a_failed_send_are_violations() {
        let (mut ledger, mut tally, now) = (Ledger::default(), Tally::default(), Instant::now());
        ledger.sends.push(acknowledged());
        ledger.failed_sends.push(now);
        ledger.moved_keys.insert(1);
        tally.add(ledger.audit(1, &[]), &ledger, now);
        assert_eq!(tally.audit.lost.len(), 1);
        for is_group_loss in [false, true] {
            let all = tally.guarantees(is_group_loss, Speed::default());
            let verdicts: Vec<_> = all.iter().map(|guarantee| guarantee.verdict).collect();
            assert_eq!(verdicts, [Verdict::Broken, Verdict::Held, Verdict::Broken]);
        }
    }

    #[test]
    fn a_slow_machine_explains_a_lagging_consumer_but_no_lost_or_skipped_message() {
        use Verdict::{Broken, Held, Slow, Unjudged};
        let audit = |consumers_finished| Audit {
            acknowledged: 2,
            lost: vec![acknowledged()],
            missed: vec!["b".to_owned()],
            consumers_finished,
            ..Audit::default()
        };
        let on_survivor = ["a".to_owned()];
        for (audit, kept, expected) in [
            (audit(true), Kept::All, [Broken, Broken]),
            (audit(false), Kept::All, [Broken, Slow]),
            (audit(true), Kept::OnSurvivor(&[]), [Held, Broken]),
            (
                audit(true),
                Kept::OnSurvivor(&on_survivor),
                [Broken, Broken],
            ),
            (Audit::default(), Kept::All, [Unjudged, Unjudged]),
        ] {
            let found = of_procedure(&audit, &kept, STARVED);
            assert_eq!([found[0].verdict, found[1].verdict], expected, "{found:?}");
        }
    }
}
