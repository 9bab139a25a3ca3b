//! The times at which new consumer groups began to read a topic at its end.
//!
//! A broker group that such a reader could not reach starts it at that time. Without a record, it
//! starts the reader at its first message, which repeats the history but skips nothing.
//!
//! The records are in the replicated key-value table, which every release can apply. Each is written
//! in one operation with the group's first offset.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use quorumlog_protocol::body::connections::Beginning;
use quorumlog_raft::WriteKind;
use quorumlog_store::Command;

use super::questions::is_shared;
use crate::handlers::context::Context;
use crate::handlers::naming::BEGINNINGS;

const RECORDS_MAX: usize = 4096;

/// The records by group and topic. A value has the group wall time and the log time.
type Table = BTreeMap<String, String>;

/// Returns the commands that record the beginning of a group without an offset in a topic. `age_ms`
/// returns how long ago it started at the end, or `None` if it may want older messages.
pub(crate) fn record(
    node: &Context,
    group: &str,
    topic: &str,
    age_ms: impl FnOnce() -> Option<i64>,
) -> Vec<Command> {
    if node.store.has_offsets(group, topic) || !is_shared(topic) {
        return Vec::new();
    }
    // A deleted group may have left a record.
    let Some(age_ms) = age_ms() else {
        let exists = with_table(node, |table| table.contains_key(&key(group, topic)));
        return Vec::from_iter((exists == Some(true)).then(|| void(group, topic)));
    };
    let [wall_ms, log_ms] = now(node).map(|now_ms| now_ms.saturating_sub(age_ms));
    let key = key(group, topic);
    let evicted = with_table(node, |table| evictions(table, &key));
    let removals = evicted.into_iter().flatten().map(|key| set(key, None));
    let record = set(key, Some(format!("{wall_ms} {log_ms}")));
    removals.chain([record]).collect()
}

/// Returns the command that removes the record of a group in a topic.
pub(crate) fn void(group: &str, topic: &str) -> Command {
    set(key(group, topic), None)
}

/// Returns when a group started at the end of a topic, if it wants nothing older. A follower returns
/// nothing, because it may lack a reset.
pub(crate) fn find(node: &Context, group: &str, topic: &str) -> Option<Beginning> {
    let then = with_table(node, |table| times(table.get(&key(group, topic))?))??;
    let is_valid =
        node.routing.accepts(WriteKind::Reclaim) && !node.store.keeps_unread(group, topic);
    is_valid.then(|| Beginning {
        age_ms: elapsed_ms(then, now(node)),
        wall_ms: then[0],
    })
}

/// Wall time can step back, and log time stands still during an outage. Too small an age would skip
/// messages, so the greater one counts.
fn elapsed_ms([wall_ms, log_ms]: [i64; 2], [now_wall_ms, now_log_ms]: [i64; 2]) -> i64 {
    let by_wall_time = now_wall_ms.saturating_sub(wall_ms);
    by_wall_time.max(now_log_ms.saturating_sub(log_ms)).max(0)
}

/// Returns the keys that make room for the record `new`. They come from the older half, and depend
/// on `new`, so that concurrent writes remove different records.
fn evictions(table: &Table, new: &str) -> Vec<String> {
    if table.len() < RECORDS_MAX {
        return Vec::new();
    }
    let log_time = |value| times(value).map(|[_, log_ms]| log_ms);
    let mut all = Vec::from_iter(table.iter().map(|(key, value)| (log_time(value), key)));
    let (older, ..) = all.select_nth_unstable(table.len() / 2);
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(new) as usize;
    let two = &older[hash % (older.len() - 1)..][..2];
    two.iter().map(|(_, key)| key.to_string()).collect()
}

fn now(node: &Context) -> [i64; 2] {
    [node.wall_time_ms(), node.log_time_ms()]
}

fn times(value: &str) -> Option<[i64; 2]> {
    let (wall_ms, log_ms) = value.split_once(' ')?;
    Some([wall_ms.parse().ok()?, log_ms.parse().ok()?])
}

fn key(group: &str, topic: &str) -> String {
    format!("{topic}@{group}")
}

fn with_table<T>(node: &Context, look: impl FnOnce(&Table) -> T) -> Option<T> {
    node.store
        .settings(|settings| settings.key_values.get(BEGINNINGS).map(look))
}

fn set(key: String, value: Option<String>) -> Command {
    Command::SetKeyValue {
        namespace: BEGINNINGS.into(),
        key,
        value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_step_back_nor_an_outage_shortens_an_age() {
        for (now, age_ms) in [([400, 90], 80), ([580, 20], 80), ([400, 0], 0)] {
            assert_eq!(elapsed_ms([500, 10], now), age_ms, "{now:?}");
        }
    }

    #[test]
    fn concurrent_writes_keep_the_table_bounded_and_spare_the_newest_records() {
        const CONCURRENT: usize = 64;
        let keys = Vec::from_iter((0..2 * RECORDS_MAX).map(|number| number.to_string()));
        let mut table = Table::new();
        for some in keys.chunks(CONCURRENT) {
            let evicted = Vec::from_iter(some.iter().flat_map(|key| evictions(&table, key)));
            evicted.iter().for_each(|key| drop(table.remove(key)));
            table.extend(some.iter().map(|key| (key.clone(), format!("0 {key}"))));
            assert!(table.len() < RECORDS_MAX + CONCURRENT);
        }
        let mut newest = keys.iter().rev().take(RECORDS_MAX / 2);
        assert!(newest.all(|key| table.contains_key(key)));
    }
}
