//! Delayed-message workload and its check.
//!
//! The workload sends delayed messages to a topic whose queue count shrinks during the run. No
//! message may be lost, duplicated or delivered early.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_drills::wire::{Message, Record, SendOptions, SendOutcome, Topic};
use quorumlog_drills::workload::Node;
use tokio::time::sleep;

use crate::check::end_of_run::stored;
use crate::check::verdict::{Verdict, violated};
use crate::clients::{Signals, connect};
use crate::host::broker::NodeHandles;
use crate::host::tcp::Interface;

const TOPIC: &str = "later";
const QUEUES: i32 = 4;
/// Topic and queue that hold pending messages of delay level 1.
const SCHEDULE_QUEUE: (&str, i32) = ("SCHEDULE_TOPIC_XXXX", 0);
/// Delay of level 1 in the simulated configuration, in milliseconds.
const DELAY_MS: i64 = 1_000;
/// Number of send attempts after which the topic shrinks to one queue.
const SHRINKS_AT: u64 = 60;
const PAUSE: Duration = Duration::from_millis(60);

/// Sends delayed messages to each node in turn until [`Signals::stop`] is set.
pub(crate) async fn send(from: Interface, nodes: Vec<Node>, signals: Arc<Signals>) {
    let mut queues = 0;
    for (number, node) in (0..).zip(nodes.iter().cycle()) {
        if signals.is_stopped() {
            break;
        }
        sleep(PAUSE).await;
        let Ok(connection) = connect(&from, node.address).await else {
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
}

/// Returns whether the node has delivered all pending delayed messages.
pub(crate) fn is_done(running: &NodeHandles) -> bool {
    running.queue_bounds(SCHEDULE_QUEUE.0, SCHEDULE_QUEUE.1).1 == running.delivered(1)
}

/// Checks the delayed messages stored on a node against the send results. Store times prove an
/// early delivery only if group wall time has not stepped back.
pub(crate) fn check(running: &NodeHandles, signals: &Signals, has_stepped_back: bool) -> Verdict {
    let invariant = "I-1 a delayed message is delivered once and not early";
    // Once retention has deleted messages, only their number can be checked.
    if running.queue_bounds(SCHEDULE_QUEUE.0, SCHEDULE_QUEUE.1).0 > 0 {
        let count = (0..QUEUES)
            .map(|queue| running.queue_bounds(TOPIC, queue).1 as usize)
            .sum();
        let (most, least) = signals
            .delayed()
            .values()
            .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        if (least..=most).contains(&count) {
            return Ok(());
        }
        let evidence = format!("{count} messages delivered, expected {least} to {most}");
        return violated(invariant, evidence);
    }
    let key = |record: &Record| String::from_utf8_lossy(&record.body).into_owned();
    let key_and_time = |record: Record| (key(&record), record.store_ms);
    let waited = stored(running, SCHEDULE_QUEUE.0, SCHEDULE_QUEUE.1)?;
    let mut delivered: BTreeMap<String, Vec<i64>> = BTreeMap::new();
    for queue in 0..QUEUES {
        for (key, store_ms) in stored(running, TOPIC, queue)?.into_iter().map(key_and_time) {
            delivered.entry(key).or_default().push(store_ms);
        }
    }
    let begun: BTreeMap<_, _> = waited.into_iter().map(key_and_time).collect();
    for (key, (most, least)) in signals.delayed().iter() {
        let times = delivered.remove(key).unwrap_or_default();
        if !(*least..=*most).contains(&times.len()) {
            let evidence =
                format!("{key}: expected {least} to {most} deliveries, delivered at {times:?}");
            return violated(invariant, evidence);
        }
        let due = begun.get(key).map(|store_ms| store_ms + DELAY_MS);
        if times
            .iter()
            .any(|time| due.is_none_or(|due| *time < due && !has_stepped_back))
        {
            let evidence = format!("{key}: due at {due:?}, delivered at {times:?}");
            return violated(invariant, evidence);
        }
    }
    match delivered.pop_first() {
        Some(unsent) => violated(invariant, format!("delivered but never sent: {unsent:?}")),
        None => Ok(()),
    }
}
