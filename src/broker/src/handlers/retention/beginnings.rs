//! The times at which new consumer groups began to read a topic at its end.
//!
//! A broker group that such a reader reaches late starts it at that time. Without a record, the
//! reader keeps its own setting, or starts at the first message if the leader learns of it first.
//!
//! The records are in the replicated key-value table, which every release can apply. Each is written
//! in one operation with the group's first offset. A later reset or deletion makes it invalid. The
//! store tracks those events under a leader of any release. Its checkpoints are less exact than its
//! memory, so the leader renews the valid records that a restart would make invalid.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use quorumlog_api::Failure;
use quorumlog_protocol::body::connections::Beginning;
use quorumlog_raft::{Position, WriteKind};
use quorumlog_store::{Command, READER_BEGINNINGS, Store};
use tokio::time::sleep;

use super::Retention;
use super::offsets::propose;
use super::questions::{INTERVAL, is_shared};
use crate::handlers::context::{Context, Proposing};
use crate::handlers::pending::delivery::PIPELINE;

const RECORDS_MAX: usize = 4096;

/// The records by group and topic. A value has the group wall time, the log time and the position.
type Table = BTreeMap<String, String>;

/// Returns the commands that record the beginning of a group without an offset in a topic. `age_ms`
/// returns how long ago it started at the end, or `None` if it may want older messages.
pub(crate) fn record(
    node: &Context,
    group: &str,
    topic: &str,
    age_ms: impl FnOnce() -> Option<i64>,
) -> Vec<Command> {
    // A reset that the next check misses has a later position.
    let position = node.store.applied_term_and_end().1;
    if node.store.has_offsets(group, topic) || !is_shared(topic) {
        return Vec::new();
    }
    let Some(age_ms) = age_ms() else {
        return Vec::new();
    };
    let then = now(node).map(|now_ms| now_ms.saturating_sub(age_ms));
    let key = key(group, topic);
    let evicted = with_table(&node.store, |table| evictions(table, &key));
    let removals = evicted.into_iter().flatten().map(|key| set(key, None));
    removals.chain([put(key, then, position)]).collect()
}

/// Returns when a group started at the end of a topic, if it wants nothing older. A follower returns
/// nothing, because it may lack a reset.
pub(crate) fn find(node: &Context, group: &str, topic: &str) -> Option<Beginning> {
    let look = |table: &Table| parse(table.get(&key(group, topic))?);
    let (then, position) = with_table(&node.store, look)??;
    let is_valid = node.routing.accepts(WriteKind::Reclaim)
        && !node.store.keeps_unread(group, topic)
        && node.store.has_kept_offsets(position, group, topic);
    is_valid.then(|| Beginning {
        age_ms: elapsed_ms(then, now(node)),
        wall_ms: then[0],
        has_stepped: node.store.clock().has_stepped_since(then[0]),
    })
}

/// Renews the records after each reset or deletion. Never returns.
pub(super) async fn watch(node: Proposing<Retention>) {
    let mut renewed = 0;
    loop {
        sleep(INTERVAL).await;
        let last = node.store.last_replacement();
        if last != renewed && node.routing.accepts(WriteKind::Reclaim) {
            match renew(&node).await {
                Ok(()) => renewed = last,
                Err(error) => tracing::debug!(%error, "cannot renew the beginnings of readers"),
            }
        }
    }
}

async fn renew(node: &Proposing<Retention>) -> Result<(), Failure> {
    for some in node.blocking(renewals).await?.chunks(PIPELINE.messages_max) {
        propose(node, some.to_vec()).await?;
    }
    Ok(())
}

fn renewals(store: &Store) -> Vec<Command> {
    // A replacement that races with a renewal has a later position, and makes the record invalid.
    let position = store.applied_term_and_end().1;
    let renewal = |(key, value): (String, String)| {
        let ((topic, group), (then, since)) = (key.split_once('@')?, parse(&value)?);
        let is_due = store.may_have_replaced_offsets(since, group, topic)
            && store.has_kept_offsets(since, group, topic);
        is_due.then(|| put(key, then, position))
    };
    let table = with_table(store, Table::clone).unwrap_or_default();
    table.into_iter().filter_map(renewal).collect()
}

/// Wall time can step back, and log time does not advance during an outage. Too small an age would
/// skip messages, so the greater one counts.
fn elapsed_ms([wall_ms, log_ms]: [i64; 2], [now_wall_ms, now_log_ms]: [i64; 2]) -> i64 {
    let by_wall_time = now_wall_ms.saturating_sub(wall_ms);
    by_wall_time.max(now_log_ms.saturating_sub(log_ms)).max(0)
}

/// Returns the keys to remove before the record `new` is added. They come from the older half, and
/// depend on `new`, so that concurrent writes remove different records.
fn evictions(table: &Table, new: &str) -> Vec<String> {
    if table.len() < RECORDS_MAX {
        return Vec::new();
    }
    let log_time = |value| parse(value).map(|([_, log_ms], _)| log_ms);
    let mut all = Vec::from_iter(table.iter().map(|(key, value)| (log_time(value), key)));
    let (older, ..) = all.select_nth_unstable(table.len() / 2);
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(new) as usize;
    let two = &older[hash % (older.len() - 1)..][..2];
    two.iter().map(|(_, key)| key.to_string()).collect()
}

fn now(node: &Context) -> [i64; 2] {
    [node.wall_time_ms(), node.log_time_ms()]
}

fn parse(value: &str) -> Option<([i64; 2], Position)> {
    let mut words = value.split(' ');
    let times = [words.next()?.parse().ok()?, words.next()?.parse().ok()?];
    Some((times, words.next()?.parse().ok()?))
}

fn key(group: &str, topic: &str) -> String {
    format!("{topic}@{group}")
}

fn with_table<T>(store: &Store, look: impl FnOnce(&Table) -> T) -> Option<T> {
    store.settings(|settings| settings.key_values.get(READER_BEGINNINGS).map(look))
}

fn put(key: String, [wall_ms, log_ms]: [i64; 2], position: Position) -> Command {
    set(key, Some(format!("{wall_ms} {log_ms} {position}")))
}

fn set(key: String, value: Option<String>) -> Command {
    Command::SetKeyValue {
        namespace: READER_BEGINNINGS.into(),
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
            table.extend(some.iter().map(|key| (key.clone(), format!("0 {key} 0"))));
            assert!(table.len() < RECORDS_MAX + CONCURRENT);
        }
        let mut newest = keys.iter().rev().take(RECORDS_MAX / 2);
        assert!(newest.all(|key| table.contains_key(key)));
    }
}
