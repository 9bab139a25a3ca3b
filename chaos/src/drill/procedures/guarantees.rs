//! Maps the audit of an application to the guarantees in the report.

use crate::drill::expectations::never;
use crate::drill::report::{Guarantee, Totals, Verdict};
use crate::measure::speed::Speed;
use crate::workload::Audit;

/// Number of message keys that a violation lists.
const EXAMPLES_MAX: usize = 3;

/// The acknowledged messages that a procedure must keep.
pub enum Kept<'a> {
    /// Every acknowledged message.
    All,
    /// The messages that the survivor had stored. The value lists those of them that were lost.
    OnSurvivor(&'a [String]),
}

/// Evaluates the guarantees about data, starting with the RPO. `audit` is `None` if the messages
/// were never read back.
pub fn of(audit: Option<&Audit>, kept: &Kept<'_>, speed: Speed) -> Vec<Guarantee> {
    let unchecked = Audit::default();
    let audit = audit.unwrap_or(&unchecked);
    let check = |id: &str, text: &str, wrong: &[String], found: &str| {
        if audit.acknowledged == 0 {
            return Guarantee::new(id, text, Verdict::Unjudged, "not checked".to_owned());
        }
        let mut found = format!("{} {found}", wrong.len());
        let mut verdict = Verdict::Held;
        if !wrong.is_empty() {
            found += &format!(
                "; for example {}",
                wrong[..wrong.len().min(EXAMPLES_MAX)].join(", ")
            );
            verdict = Verdict::Broken;
        }
        Guarantee {
            wrong: Some(wrong.len() as u64),
            ..Guarantee::new(id, text, verdict, found)
        }
    };
    let lost = Vec::from_iter(audit.lost.iter().map(|sent| sent.key.clone()));
    let missing = format!("of {} acknowledged messages missing", audit.acknowledged);
    let rpo = match kept {
        Kept::All => check(
            "rpo",
            "Every acknowledged message is stored on the master",
            &lost,
            &missing,
        ),
        Kept::OnSurvivor(wrong) => check(
            "rpo_survivor",
            "Only messages that had not reached the survivor are lost",
            wrong,
            &format!(
                "of the survivor's messages lost; {} {missing} in total",
                lost.len()
            ),
        ),
    };
    let mut delivery = check(
        "delivery",
        "Running and restarted consumers receive every stored message",
        &audit.missed,
        &format!("of {} stored messages missed", audit.stored),
    );
    if delivery.verdict == Verdict::Broken && !audit.consumers_finished {
        delivery.verdict = never(speed);
    }
    vec![
        rpo,
        delivery,
        check(
            "order",
            "No queue offset is used twice",
            &audit.reused_offsets,
            "offsets reused",
        ),
        check(
            "refusals",
            "A refused message never appears",
            &audit.refused_but_stored,
            &format!("of {} refused messages stored", audit.refused),
        ),
        check(
            "duplicates",
            "No message is stored twice",
            &audit.duplicates,
            "messages stored twice",
        ),
    ]
}

/// Returns the operation counts of an audit.
pub fn totals(audit: &Audit) -> Totals {
    Totals {
        acknowledged: audit.acknowledged,
        refused: audit.refused,
        unknown: audit.unknown.0,
        unknown_found: audit.unknown.1,
        read_back: audit.stored,
        commits: 0,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::workload::{SendResult, Sent};

    const STARVED: Speed = Speed {
        latency_ms: 500.0,
        stall_ms: 2000.0,
        stalled_share: 0.6,
    };

    #[test]
    fn a_slow_machine_explains_a_lagging_consumer_but_no_lost_or_skipped_message() {
        use Verdict::{Broken, Held, Slow, Unjudged};
        let lost = Sent {
            key: "a".to_owned(),
            to: None,
            begun: Instant::now(),
            done: Instant::now(),
            result: SendResult::Ok,
            code: Some(0),
            place: Some((0, 0)),
        };
        let audit = |consumers_finished| Audit {
            acknowledged: 2,
            lost: vec![lost.clone()],
            missed: vec!["b".to_owned()],
            consumers_finished,
            ..Audit::default()
        };
        let on_survivor = ["a".to_owned()];
        for (audit, kept, expected) in [
            (Some(audit(true)), Kept::All, [Broken, Broken]),
            (Some(audit(false)), Kept::All, [Broken, Slow]),
            (Some(audit(true)), Kept::OnSurvivor(&[]), [Held, Broken]),
            (
                Some(audit(true)),
                Kept::OnSurvivor(&on_survivor),
                [Broken, Broken],
            ),
            (None, Kept::All, [Unjudged, Unjudged]),
        ] {
            let found = of(audit.as_ref(), &kept, STARVED);
            assert_eq!([found[0].verdict, found[1].verdict], expected, "{found:?}");
        }
    }
}
