//! Checks of the log positions and the cross-references in the state.
//!
//! Debug builds run the checks at a restore, at each checkpoint, and after every few entries.
//! Release builds do not, because a panic in apply would stop every replica permanently.

use quorumlog_protocol::names::{TIMER_TOPIC, TRANSACTION_HALF_TOPIC, dlq_topic};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::persist::shared::Shared;
use super::state::State;

impl Shared {
    /// Panics in a debug build if the state is inconsistent. The check examines at most `rows` rows
    /// of each table, so that a large state does not slow apply.
    pub(super) fn check_invariants(&self, rows: usize) {
        // These injected faults must reach the clients, because they test the history checks.
        let faults = [Sabotage::EndsNotRestored, Sabotage::InFlightTrimmed];
        if !cfg!(debug_assertions) || faults.into_iter().any(sabotage::on) {
            return;
        }
        let state = self.read();
        check_positions(&state, rows);
        check_topics(&state, rows);
        check_consumers(&state, rows);
        check_pending(&state, rows);
        state.metadata.popped.check_invariants();
        state.metadata.halves.check_invariants(rows);
        state.window.check_invariants(state.applied_end(), rows);
    }
}

fn check_positions(state: &State, rows: usize) {
    let order = [state.metadata.trimmed, state.segment, state.applied_end()];
    assert!(order.is_sorted(), "trimmed, checkpoint, applied: {order:?}");
    let mut next = state.segment;
    for sealed in state.sealed.iter().rev().take(rows) {
        assert_eq!(sealed.end, next, "the sealed segments have a hole");
        next = sealed.first;
    }
}

fn check_topics(state: &State, rows: usize) {
    let metadata = &state.metadata;
    for topic in state.topics.iter().take(rows) {
        let name = &topic.name;
        let found = state.topics.by_name(name).map(|found| found.incarnation);
        assert_eq!(found, Some(topic.incarnation), "wrong slot of {name}");
        let is_assigned = topic.incarnation < metadata.next_incarnation;
        assert!(is_assigned, "the incarnation of {name} will be reused");
        let delivered = topic.delivered.values().map(|part| part.count.messages);
        let counts = [delivered.sum(), topic.stored.count.messages];
        assert!(counts.is_sorted(), "delivered, stored: {name} {counts:?}");
    }
    let topics = state.topics.iter().take(rows);
    for queue in topics.flat_map(|topic| topic.queues.values()).take(rows) {
        queue.check_invariants(metadata.first_offset, state.segment..state.applied_end());
    }
    for tombstone in metadata.tombstones.iter().rev().take(rows) {
        let is_deleted = state.topics.by_name(&tombstone.name).is_none();
        assert!(is_deleted, "an existing topic has {tombstone:?}");
    }
}

fn check_consumers(state: &State, rows: usize) {
    let metadata = &state.metadata;
    let consumed = metadata.offsets.values().flat_map(|topics| topics.keys());
    let locked = metadata.locks.values().flat_map(|locks| locks.keys());
    let reset = metadata.resets.values().flat_map(|resets| resets.keys());
    let queues = locked.take(rows).chain(reset.take(rows));
    for topic in consumed.take(rows).chain(queues.map(|queue| &queue.topic)) {
        let exists = state.topics.by_name(topic).is_some();
        assert!(exists, "a group refers to the deleted topic {topic}");
    }
    for (group, topics) in metadata.offsets.iter().take(rows) {
        let indexed = |topic: &String| state.offset_groups.get(topic)?.get(group);
        let is_indexed = topics.keys().take(rows).all(|it| indexed(it).is_some());
        assert!(is_indexed, "the index lacks an offset of {group}");
    }
    for group in metadata.dead_letters.groups().take(rows) {
        let first = metadata.dead_letters.iter_from(group, 0).next();
        check_retained(state, &dlq_topic(group), 0, first.expect("no set is empty"));
    }
    for (group, topic, queue, popped) in metadata.popped.iter().take(rows) {
        let has_offset = state.pop_offset(group, topic, queue).is_some();
        assert!(has_offset, "{group} pops {topic}/{queue} without an offset");
        for offset in popped.first().into_iter().chain(popped.newest_batch()) {
            check_retained(state, topic, queue, offset);
        }
    }
}

fn check_pending(state: &State, rows: usize) {
    for offset in state.metadata.timers.iter_from(0).take(rows) {
        check_retained(state, TIMER_TOPIC, 0, offset);
    }
    for half in state.metadata.halves.by_offset().values().take(rows) {
        check_retained(state, TRANSACTION_HALF_TOPIC, 0, half.offset);
        let ending = state.metadata.endings.get(half.id);
        assert_eq!(ending, None, "an open transaction has ended: {half:?}");
    }
}

fn check_retained(state: &State, topic: &str, id: i32, offset: i64) {
    let queue = state.queue(topic, id);
    let retained = queue.map_or(0..0, |queue| queue.min..queue.next());
    assert!(
        retained.contains(&offset),
        "message {offset} of {topic}/{id} is needed, but the queue has only {retained:?}"
    );
}
