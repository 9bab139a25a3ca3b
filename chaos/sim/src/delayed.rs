//! Messages that are due a little later, to a topic that becomes smaller meanwhile: none is dropped, doubled or early.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_chaos::wire::{Message, SendOptions, SendOutcome, Topic, decode_records};
use quorumlog_chaos::workload::Node;
use tokio::time::sleep;

use crate::broker::Running;
use crate::clients::{ANSWER, Signals, connect};
use crate::watch::{Verdict, broken};

const TOPIC: &str = "later";
const QUEUES: i32 = 4;
/// Where messages of the first level wait, and for how long.
const WAITING: (&str, i32) = ("SCHEDULE_TOPIC_XXXX", 0);
const DELAY_MS: i64 = 1_000;
/// After so many messages the topic has one queue.
const SHRINKS_AT: u64 = 60;
const PAUSE: Duration = Duration::from_millis(60);

/// Sends until told to stop.
pub async fn send(nodes: Vec<Node>, signals: Arc<Signals>) -> turmoil::Result {
    let mut queues = 0;
    for (number, node) in (0..).zip(nodes.iter().cycle()) {
        if signals.is_stopped() {
            break;
        }
        sleep(PAUSE).await;
        let Ok(connection) = connect(node.address, ANSWER).await else {
            continue;
        };
        let wanted = if number < SHRINKS_AT { QUEUES } else { 1 };
        if queues != wanted {
            let made = connection.create_topic(&Topic::new(TOPIC, wanted)).await;
            queues = made.map_or(queues, |_| wanted);
        }
        let key = format!("later-{number}");
        let queue = number as i32 % QUEUES.min(queues.max(1));
        let message = Message::new(TOPIC, queue, &key, key.clone()).with_property("DELAY", "1");
        let outcome = connection.send(&message, &SendOptions::default()).await;
        let most_and_least = match outcome {
            SendOutcome::Ok(_) => (1, 1),
            SendOutcome::Fail { .. } => (0, 0),
            SendOutcome::Info { .. } => (1, 0),
        };
        signals.delayed().insert(key, most_and_least);
    }
    Ok(())
}

/// Whether all that waited was delivered, as this node knows it.
pub fn is_done(running: &Running) -> bool {
    running.queue_bounds(WAITING.0, WAITING.1).1 == running.delivered(1)
}

/// Compares what was sent with what a node has at the end.
pub fn judge(running: &Running, signals: &Signals) -> Verdict {
    let invariant = "I-1 what is delayed comes once, and not before its time";
    // Of what retention has deleted only the number is left.
    if running.queue_bounds(WAITING.0, WAITING.1).0 > 0 {
        let count = (0..QUEUES)
            .map(|queue| running.queue_bounds(TOPIC, queue).1 as usize)
            .sum();
        let (most, least) = signals
            .delayed()
            .values()
            .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        return match (least..=most).contains(&count) {
            true => Ok(()),
            false => broken(invariant, format!("{count} came of {least} to {most}")),
        };
    }
    let waited = stored(running, WAITING.0, WAITING.1)?;
    let mut delivered: BTreeMap<String, Vec<i64>> = BTreeMap::new();
    for queue in 0..QUEUES {
        for (key, store_ms) in stored(running, TOPIC, queue)? {
            delivered.entry(key).or_default().push(store_ms);
        }
    }
    let begun: BTreeMap<_, _> = waited.into_iter().collect();
    for (key, (most, least)) in signals.delayed().iter() {
        let times = delivered.remove(key).unwrap_or_default();
        if !(*least..=*most).contains(&times.len()) {
            return broken(
                invariant,
                format!("{key}, {least} to {most} times: {times:?}"),
            );
        }
        let due = begun.get(key).map(|store_ms| store_ms + DELAY_MS);
        if times.iter().any(|time| due.is_none_or(|due| *time < due)) {
            return broken(
                invariant,
                format!("{key}, due at {due:?}, came at {times:?}"),
            );
        }
    }
    match delivered.pop_first() {
        Some(nobodys) => broken(invariant, format!("nobody sent {nobodys:?}")),
        None => Ok(()),
    }
}

/// Keys and store times of a queue's messages.
fn stored(
    running: &Running,
    topic: &str,
    queue: i32,
) -> Result<Vec<(String, i64)>, crate::watch::Violation> {
    let (mut from, end) = running.queue_bounds(topic, queue);
    let mut all = Vec::new();
    while from < end {
        let read = running.read(topic, queue, from);
        let records = read.and_then(|(records, next)| {
            from = next;
            decode_records(records).map_err(|error| error.to_string())
        });
        match records {
            Ok(records) => all.extend(records.iter().map(|record| {
                (
                    String::from_utf8_lossy(&record.body).into_owned(),
                    record.store_ms,
                )
            })),
            Err(why) => return broken("I-1 everything can be read", why).map(|()| Vec::new()),
        }
    }
    Ok(all)
}
