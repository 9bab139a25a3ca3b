//! Computes pauses and guarantees from the observations of the applications.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::drill::expectations::never;
use crate::drill::procedures::guarantees::{self, Kept};
use crate::drill::report::{Guarantee, Totals, Verdict};
use crate::drill::scripts::millis;
use crate::measure::speed::Speed;
use crate::retry::retry;
use crate::workload::{Audit, JavaClients, Observations, SendResult, Stream};

/// Time in milliseconds for the consumer to catch up. It includes one route refresh.
const CATCHES_UP_WITHIN_MS: f64 = 40_000.0;

/// The longest time without a success of each application, in milliseconds. An application with
/// several keys or queues has the pause of the worst of them.
#[derive(Debug, Default, PartialEq)]
pub struct Pauses {
    pub producer: f64,
    pub ordered: f64,
    pub consumer: f64,
}

impl Pauses {
    /// Measures between `from` and `to`, without the deliveries from the `lost` group.
    pub fn of(seen: &Observations, lost: Option<&str>, from: Instant, to: Instant) -> Pauses {
        let mut pauses = Pauses::default();
        for (stream, successes) in &seen.successes {
            let longest = match stream {
                _ if is_lost(stream, lost) => continue,
                Stream::Producer => &mut pauses.producer,
                Stream::Ordered(_) => &mut pauses.ordered,
                Stream::Consumer(..) => &mut pauses.consumer,
            };
            let ends = successes.iter().map(|(_, done)| *done);
            let mut previous = from;
            for done in ends.filter(|done| (from..to).contains(done)).chain([to]) {
                *longest = longest.max(millis(done - previous));
                previous = done;
            }
        }
        pauses
    }

    pub fn longest(&self) -> f64 {
        self.producer.max(self.ordered).max(self.consumer)
    }
}

fn is_lost(stream: &Stream, lost: Option<&str>) -> bool {
    matches!(stream, Stream::Consumer(group, _) if Some(group.as_str()) == lost)
}

/// Names an application that has completed no operation that began at or after `since`.
pub fn still_paused(seen: &Observations, lost: Option<&str>, since: Instant) -> Option<String> {
    let mut streams = seen.successes.iter().filter(|it| !is_lost(it.0, lost));
    let (stream, _) = streams.find(|(_, all)| all.last().is_none_or(|last| last.0 < since))?;
    Some(match stream {
        Stream::Producer => "the producer".to_owned(),
        Stream::Ordered(key) => format!("key {key} of the ordered producer"),
        Stream::Consumer(group, queue) => format!("the consumer of queue {queue} of {group}"),
    })
}

/// The findings about messages, summed over the repetitions.
#[derive(Default)]
pub struct Tally {
    audit: Audit,
    moved_keys: u64,
    /// Failed sends of the unordered producer that began after the fault.
    failed_sends: u64,
}

impl Tally {
    /// Waits for the consumer, and adds one repetition whose fault took effect at `fault`. Returns
    /// the number of acknowledged messages that are not among the `stored` keys.
    pub async fn add(
        &mut self,
        clients: &JavaClients,
        stored: &BTreeSet<String>,
        fault: Instant,
        speed: Speed,
    ) -> u64 {
        let within = Duration::from_secs_f64(speed.allowance_ms(CATCHES_UP_WITHIN_MS) / 1000.0);
        let caught_up = async || {
            let seen = clients.seen();
            let missed = stored.iter().filter(|key| !seen.received.contains(*key));
            let missed = Vec::from_iter(missed.cloned());
            if missed.is_empty() {
                Ok(())
            } else {
                Err(missed)
            }
        };
        let missed = retry(within, Duration::from_millis(50), caught_up).await;
        self.audit.missed.extend(missed.err().unwrap_or_default());
        self.count(&clients.seen(), stored, fault)
    }

    fn count(&mut self, seen: &Observations, stored: &BTreeSet<String>, fault: Instant) -> u64 {
        let (audit, mut lost) = (&mut self.audit, 0);
        audit.stored += stored.len() as u64;
        for (_, sent) in &seen.attempts {
            let is_stored = stored.contains(&sent.key);
            match sent.result {
                SendResult::Ok => audit.acknowledged += 1,
                SendResult::Refused => audit.refused += 1,
                SendResult::NoMaster => {}
                _ => audit.unknown = (audit.unknown.0 + 1, audit.unknown.1 + u64::from(is_stored)),
            }
            if sent.result == SendResult::Ok && !is_stored {
                audit.lost.push(sent.clone());
                lost += 1;
            }
        }
        self.moved_keys += seen.moved_keys.len() as u64;
        let failed = seen.failed_sends.iter().filter(|begun| **begun >= fault);
        self.failed_sends += failed.count() as u64;
        lost
    }

    /// Evaluates the guarantees about messages, starting with the RPO. The loss of a group moves
    /// keys, as on RocketMQ, but must not fail a send.
    pub fn guarantees(&self, is_group_loss: bool, speed: Speed) -> Vec<Guarantee> {
        let mut all = guarantees::of(Some(&self.audit), &Kept::All, speed);
        all.retain(|it| matches!(it.id.as_str(), "rpo" | "delivery"));
        all[1].text = "The consumer receives every stored message".to_owned();
        let (moved, failed) = (self.moved_keys, self.failed_sends);
        let (id, text, wrong, found, violated) = if is_group_loss {
            let found = format!("{failed} sends failed; {moved} ordered keys changed their queue");
            let text = "No unordered send that begins after the loss fails";
            ("sends", text, failed, found, never(speed))
        } else {
            let found = format!("{moved} keys changed their queue");
            let text = "Each key of the ordered producer keeps its queue";
            ("order", text, moved, found, Verdict::Broken)
        };
        all.push(match (self.audit.acknowledged, wrong) {
            (0, _) => Guarantee::new(id, text, Verdict::Unjudged, "not checked".to_owned()),
            (_, wrong) => Guarantee {
                wrong: Some(wrong),
                ..Guarantee::new(
                    id,
                    text,
                    if wrong == 0 { Verdict::Held } else { violated },
                    found,
                )
            },
        });
        all
    }

    pub fn totals(&self) -> Totals {
        guarantees::totals(&self.audit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Sent;

    #[test]
    fn an_application_has_the_pause_of_its_worst_stream() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut seen = Observations::default();
        for (stream, ends) in [
            (Stream::Producer, vec![1, 3, 5, 7, 9]),
            (Stream::Ordered(0), vec![1, 3, 5, 7, 9]),
            (Stream::Ordered(1), vec![1]),
            (Stream::Consumer("a".to_owned(), 0), vec![6, 9]),
            (Stream::Consumer("b".to_owned(), 0), vec![]),
        ] {
            let successes = ends.into_iter().map(|end| (at(end), at(end)));
            seen.successes.insert(stream, successes.collect());
        }
        let Pauses {
            producer,
            ordered,
            consumer,
        } = Pauses::of(&seen, Some("b"), at(0), at(10));
        assert_eq!([producer, ordered, consumer], [2000.0, 9000.0, 6000.0]);
        assert_eq!(still_paused(&seen, Some("b"), at(1)), None);
        assert!(still_paused(&seen, None, at(1)).is_some_and(|it| it.ends_with("of b")));
        assert!(still_paused(&seen, Some("b"), at(2)).is_some_and(|it| it.starts_with("key 1")));
    }

    #[test]
    fn a_lost_message_a_moved_key_and_a_failed_send_are_violations() {
        let now = Instant::now();
        let sent = Sent {
            key: "a".to_owned(),
            to: None,
            begun: now,
            done: now,
            result: SendResult::Ok,
            code: Some(0),
            place: Some((0, 0)),
        };
        let seen = Observations {
            attempts: vec![(Stream::Producer, sent)],
            failed_sends: vec![now],
            moved_keys: [1].into(),
            ..Observations::default()
        };
        let mut tally = Tally::default();
        assert_eq!(tally.count(&seen, &BTreeSet::new(), now), 1);
        for is_group_loss in [false, true] {
            let all = tally.guarantees(is_group_loss, Speed::default());
            let verdicts = Vec::from_iter(all.iter().map(|it| it.verdict));
            assert_eq!(verdicts, [Verdict::Broken, Verdict::Held, Verdict::Broken]);
        }
    }
}
