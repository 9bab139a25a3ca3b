//! Computes the pauses of the clients of an application.

use std::time::Instant;

use crate::workload::{Ledger, Queue, Stream};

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
    pub fn of(seen: &Ledger, lost: Option<&str>, from: Instant, to: Instant) -> Pauses {
        let mut pauses = Pauses::default();
        for (stream, successes) in &seen.successes {
            let longest = match stream {
                _ if is_lost(stream, lost) => continue,
                Stream::Producer => &mut pauses.producer,
                Stream::Ordered(_) => &mut pauses.ordered,
                Stream::Consumer(..) => &mut pauses.consumer,
            };
            let ends = successes.iter().map(|during| during.end);
            let mut previous = from;
            for done in ends.filter(|done| (from..to).contains(done)).chain([to]) {
                *longest = longest.max((done - previous).as_secs_f64() * 1000.0);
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
    matches!(stream, Stream::Consumer(queue) if Some(queue.broker.as_str()) == lost)
}

/// Names an application that has completed no operation that began at or after `since`.
pub fn still_paused(seen: &Ledger, lost: Option<&str>, since: Instant) -> Option<String> {
    let mut streams = seen
        .successes
        .iter()
        .filter(|(stream, _)| !is_lost(stream, lost));
    let (stream, _) = streams.find(|(_, all)| all.last().is_none_or(|last| last.start < since))?;
    Some(match stream {
        Stream::Producer => "the producer".to_owned(),
        Stream::Ordered(key) => format!("key {key} of the ordered producer"),
        Stream::Consumer(Queue { broker, id }) => format!("the consumer of queue {id} of {broker}"),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_application_has_the_pause_of_its_worst_stream() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut seen = Ledger::default();
        for (stream, ends) in [
            (Stream::Producer, vec![1, 3, 5, 7, 9]),
            (Stream::Ordered(0), vec![1, 3, 5, 7, 9]),
            (Stream::Ordered(1), vec![1]),
            (Stream::Consumer(Queue::new("a", 0)), vec![6, 9]),
            (Stream::Consumer(Queue::new("b", 0)), vec![]),
        ] {
            let successes = ends.into_iter().map(|end| at(end)..at(end));
            seen.successes.insert(stream, successes.collect());
        }
        let pauses = Pauses::of(&seen, Some("b"), at(0), at(10));
        let found = [pauses.producer, pauses.ordered, pauses.consumer];
        assert_eq!(found, [2000.0, 9000.0, 6000.0]);
        assert_eq!(still_paused(&seen, Some("b"), at(1)), None);
        assert!(still_paused(&seen, None, at(1)).is_some_and(|who| who.ends_with("of b")));
        assert!(still_paused(&seen, Some("b"), at(2)).is_some_and(|who| who.starts_with("key 1")));
    }
}
