//! Background task that asks producers for the outcomes of open transactions, and abandons the
//! transactions that get none.
//!
//! Any node may check a transaction with a producer that is connected to it. Each check is first
//! recorded in the log, so that only one node sends it and the check count survives a leader
//! change. A node looks only at the groups of its connected producers and only at due transactions,
//! so transactions without a producer cost no time until they are abandoned. [`CheckQueue`]
//! provides the back-pressure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorumlog_api::{ClientChannel, Failure, REPLY_WITHIN, ServerCommand};
use quorumlog_config::TransactionConfig;
use quorumlog_limits::Pacer;
use quorumlog_protocol::access::Actions;
use quorumlog_protocol::message::{Record, fill_in, property, push_property};
use quorumlog_protocol::names::TRANSACTION_GROUP;
use quorumlog_raft::WriteKind;
use quorumlog_store::{CheckQueue, Command, Half, Producers, Stage, Store, TransactionScope};
use tokio::time::Instant;

use super::delivery::PIPELINE;
use super::transactions::{self, Resolution, push_checks};
use super::{Pending, capacity};
use crate::handlers::clients::registry::Connected;
use crate::handlers::context::Proposing;
use crate::handlers::context::schedule::Schedule;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Extra delay in milliseconds before a follower checks a transaction, which lets the leader check
/// first.
const FOLLOWER_DELAY_MS: i64 = 1_000;
/// Time in milliseconds without a reachable producer, or without an outcome, after which a
/// transaction is abandoned. It equals RocketMQ's default retention of 72 hours.
const UNCHECKED_MAX_MS: i64 = 72 * 3_600_000;
/// The number of checks after which RocketMQ gives up. Here the intervals grow instead, and the
/// transaction is reported.
const PROMPT_CHECKS: u32 = 15;
/// The limit in milliseconds of a growing interval. It bounds the delay after a checker's outage.
const GROWN_INTERVAL_MAX_MS: i64 = 300_000;
/// The number of unanswered transactions beyond which they are not counted.
const COUNTED_MAX: usize = 1_000;
/// Time that producers get to reconnect after a change in the group, before transactions without a
/// reachable producer are abandoned.
const PRODUCER_RECONNECT_GRACE: Duration = Duration::from_secs(600);

/// Returns the time in ms between [`Half::since_ms`] and the next check in a stage.
fn wait_ms(stage: Stage, keys: &TransactionConfig) -> i64 {
    match (stage.checks, stage.immune) {
        (0, true) => 0,
        (0, false) => keys.timeout.as_millis() as i64,
        (checks, _) => {
            let interval_ms = keys.check_interval.as_millis() as i64;
            let doublings = match keys.checks_max {
                Some(_) => 0,
                None => checks.saturating_sub(PROMPT_CHECKS).min(u32::BITS),
            };
            (interval_ms << doublings).min(GROWN_INTERVAL_MAX_MS.max(interval_ms))
        }
    }
}

/// Returns the number of checks after which a transaction is abandoned. Without
/// `transactionCheckMax`, the checks at the longest interval alone take [`UNCHECKED_MAX_MS`].
fn checks_max(keys: &TransactionConfig) -> u32 {
    keys.checks_max.unwrap_or_else(|| {
        let interval_ms = keys.check_interval.as_millis() as i64;
        let longest_ms = GROWN_INTERVAL_MAX_MS.max(interval_ms);
        let growing = (longest_ms / interval_ms).ilog2() + 1;
        PROMPT_CHECKS + growing + (UNCHECKED_MAX_MS / longest_ms) as u32 + 1
    })
}

/// Returns the number of open transactions whose first [`PROMPT_CHECKS`] checks have brought no
/// outcome, up to [`COUNTED_MAX`].
pub(crate) fn unanswered(store: &Store) -> usize {
    store.transactions_checked(PROMPT_CHECKS, COUNTED_MAX)
}

/// Returns the [`Half::since_ms`] below which a transaction in `stage` is to be checked. Only
/// checks for which a producer was connected count towards `transactionCheckMax`.
fn check_cutoff_ms(stage: Stage, keys: &TransactionConfig, now_ms: i64) -> Option<i64> {
    (stage.checks < checks_max(keys)).then(|| now_ms - wait_ms(stage, keys))
}

/// Returns the [`Half::since_ms`] below which a transaction in `stage` is to be abandoned: its last
/// check is unanswered, or its next check is overdue by more than `patience_ms`.
fn abandon_cutoff_ms(
    stage: Stage,
    keys: &TransactionConfig,
    patience_ms: Option<i64>,
    now_ms: i64,
) -> Option<i64> {
    let overdue_ms = if stage.checks < checks_max(keys) {
        patience_ms?
    } else {
        0
    };
    Some(now_ms - wait_ms(stage, keys) - overdue_ms)
}

/// Periodically checks and abandons the transactions that are due.
pub(super) const SCHEDULE: Schedule<Pending> = Schedule {
    work: "check open transactions",
    needs: None,
    interval: POLL_INTERVAL,
    step: |node, ()| Box::pin(step(node)),
};

/// Processes at most one batch of each producer group, so that no group delays the others for long.
/// Returns `true` if more transactions may be due.
async fn step(node: &Proposing<Pending>) -> Result<bool, Failure> {
    node.routing.clock.becomes_known().await;
    if node.store.open_transactions(TransactionScope::All) == 0
        || node.routing.leadership().is_lost()
    {
        return Ok(false);
    }
    let leads = node.routing.accepts(WriteKind::Messages);
    let now_ms = node.log_time_ms() - if leads { 0 } else { FOLLOWER_DELAY_MS };
    let (config, limit) = (node.live(), PIPELINE.messages_max);
    let (store, keys) = (&node.store, &config.transactions);
    let mut more = leads && abandon_due(node, keys, now_ms).await?;
    let mut due = Vec::new();
    for group in node.clients.registry().producer_groups() {
        let cutoff_ms = |stage| check_cutoff_ms(stage, keys, now_ms);
        let scope = TransactionScope::Group(&group);
        let first = store.due_transactions(scope, 1, cutoff_ms, |_, _| true);
        if first.is_empty() {
            continue;
        }
        for producers in node.store.producers_with_transactions(&group) {
            due.push(due_with_producer(node, &producers, keys, now_ms));
        }
    }
    // Interleave the groups, because a batch of large messages covers only its first transactions.
    let longest = due.iter().map(Vec::len).max().unwrap_or(0);
    let turns =
        (0..longest).flat_map(|turn| due.iter().filter_map(move |of_group| of_group.get(turn)));
    let interleaved: Vec<_> = turns.cloned().collect();
    for batch in interleaved.chunks(limit) {
        let sent = check(node, batch.to_vec()).await?;
        more |= sent > 0 && (sent < batch.len() || longest == limit);
    }
    Ok(more)
}

/// Abandons one batch of due transactions. Returns `true` if there were any.
async fn abandon_due(
    node: &Proposing<Pending>,
    keys: &TransactionConfig,
    now_ms: i64,
) -> Result<bool, Failure> {
    // After an outage, producers first need time to reconnect.
    let is_stable = !node.routing.group.changed_within(PRODUCER_RECONNECT_GRACE);
    // A deleted topic or group may still have a producer, possibly at a follower. Its checks
    // postpone the cutoff, so the producer can still end its transactions.
    let orphan_patience_ms = keys.check_interval.as_millis() as i64 + 2 * FOLLOWER_DELAY_MS;
    let interval_ms = keys.check_interval.as_millis() as i64;
    let mut has_abandoned = false;
    for (scope, patience_ms) in [
        (TransactionScope::All, is_stable.then_some(UNCHECKED_MAX_MS)),
        (
            TransactionScope::Orphaned,
            node.knows_all_clients().then_some(orphan_patience_ms),
        ),
    ] {
        let cutoff_ms = |stage| abandon_cutoff_ms(stage, keys, patience_ms, now_ms);
        let has_had_time = |half: &Half, checks: &CheckQueue| match scope {
            // A follower may have a producer, and wait for room in its window.
            TransactionScope::Orphaned => {
                checks.is_idle(interval_ms, now_ms - 2 * FOLLOWER_DELAY_MS)
            }
            _ => !checks.awaits(half.id, interval_ms, now_ms),
        };
        let mut due = Pacer::unblocking(|| {
            node.store
                .due_transactions(scope, PIPELINE.messages_max, cutoff_ms, has_had_time)
        });
        due.retain(|half| half.stage.checks >= checks_max(keys) || !has_producer(node, half));
        has_abandoned |= abandon(node, due).await?;
    }
    // Some checkers rely on the broker to give up, and must not block their producers.
    let may_give_up =
        keys.checks_max.is_none() && node.store.transactions_checked(PROMPT_CHECKS, 1) > 0;
    let crowding = may_give_up.then(|| capacity::crowding_groups(node));
    for group in crowding.unwrap_or_default() {
        let oldest = node.blocking(move |store| {
            let limit = PIPELINE.messages_max;
            let (mut oldest, open) = store.transactions_of(&group, 0..i64::MAX, limit);
            // The next step checks again whether more must go.
            oldest.truncate(open.div_ceil(16));
            oldest
        });
        let mut oldest = oldest.await?;
        oldest.retain(|half| {
            half.stage.checks >= PROMPT_CHECKS && half.since_ms < now_ms - interval_ms
        });
        has_abandoned |= abandon(node, oldest).await?;
    }
    Ok(has_abandoned)
}

/// Abandons the leading transactions. Returns `true` if there were any.
async fn abandon(node: &Proposing<Pending>, halves: Vec<Half>) -> Result<bool, Failure> {
    let Some(first) = halves.first().cloned() else {
        return Ok(false);
    };
    let deadline = Instant::now() + REPLY_WITHIN;
    let count = transactions::resolve(node, halves, Resolution::Abandon, deadline).await?;
    if count > 0 {
        tracing::warn!(
            count,
            first_group = &*first.group,
            first_topic = &*first.topic,
            "giving up on transactions that were neither committed nor rolled back: see `quorumlog \
             dead-letter list {TRANSACTION_GROUP}`"
        );
    }
    Ok(count > 0)
}

/// Returns the connected producers that can receive and answer a check now.
///
/// Any user can join a producer group. A check contains the message, and a foreign checker would
/// roll the transaction back, so not even a Super user gets the checks of another user.
fn ready_producers(node: &Pending, Producers { group, owner }: &Producers) -> Vec<Connected> {
    let mut producers = node.clients.registry().producers_by_login(group);
    producers
        .retain(|client| !client.channel.is_backlogged() && client.channel.answers_checks(group));
    if owner.is_some() && node.routing.authorizer.config.authenticates {
        producers.retain(|producer| node.user_name(&producer.caller).as_ref() == Ok(owner));
    }
    producers
}

/// Selects a connected producer of the transaction's group. Successive checks rotate through the
/// producers, skipping any with a send backlog.
fn producer_for(node: &Pending, half: &Half) -> Option<Arc<dyn ClientChannel>> {
    let mut producers = ready_producers(node, &half.producers());
    producers.retain(|producer| may_check(node, producer, half));
    let turn = (half.id as usize + half.stage.checks as usize).checked_rem(producers.len())?;
    Some(producers.swap_remove(turn).channel)
}

fn may_check(node: &Pending, producer: &Connected, half: &Half) -> bool {
    let checked = node.check_message(&producer.caller, &half.topic, Actions::PUB);
    checked.is_ok()
}

fn has_producer(node: &Pending, half: &Half) -> bool {
    producer_for(node, half).is_some()
}

/// Returns one batch of due transactions whose checks fit into the window of their producers.
/// Transactions in a topic that no connected producer may use are skipped.
fn due_with_producer(
    node: &Pending,
    of: &Producers,
    keys: &TransactionConfig,
    now_ms: i64,
) -> Vec<Half> {
    let interval_ms = keys.check_interval.as_millis() as i64;
    let room = node
        .store
        .checks(of, |checks| checks.room(interval_ms, now_ms));
    let limit = room.unwrap_or(0).min(PIPELINE.messages_max);
    let producers = ready_producers(node, of);
    if limit == 0 || producers.is_empty() {
        return Vec::new();
    }
    let mut by_topic = BTreeMap::new();
    let mut is_receivable = |half: &Half| {
        let may_check = |producer| may_check(node, producer, half);
        let known = by_topic.entry(half.topic.clone());
        *known.or_insert_with(|| producers.iter().any(may_check))
    };
    let is_wanted = |half: &Half, checks: &CheckQueue| {
        !checks.awaits(half.id, interval_ms, now_ms) && is_receivable(half)
    };
    let cutoff_ms = |stage| check_cutoff_ms(stage, keys, now_ms);
    let scope = TransactionScope::Producers(of);
    Pacer::unblocking(|| {
        node.store
            .due_transactions(scope, limit, cutoff_ms, is_wanted)
    })
}

/// Records a check of the leading transactions in the log, and then sends the checks that this node
/// won. Returns their number.
async fn check(node: &Pending, mut halves: Vec<Half>) -> Result<usize, Failure> {
    // An earlier batch may have left a producer backlogged.
    halves.retain(|half| has_producer(node, half));
    let found = transactions::read(node, halves).await?;
    if found.is_empty() {
        return Ok(0);
    }
    let command = Command::CheckHalves {
        node: node.id(),
        halves: found
            .iter()
            .map(|(half, _)| (half.id, half.stage.checks))
            .collect(),
    };
    let applied = node
        .routing
        .write(&command, Instant::now() + REPLY_WITHIN)
        .await?;
    node.routing.group.wait_applied(applied, REPLY_WITHIN).await;
    // Select all producers before sending: the first checks would make a producer look backlogged.
    let mut won = Vec::new();
    for (before, message) in &found {
        if let Some(half) = node.store.half(before.id)
            && (half.stage.checks, half.checked_by) == (before.stage.checks + 1, node.id())
            && let Some(producer) = producer_for(node, &half)
        {
            won.push((producer, half, message));
        }
    }
    for (producer, half, message) in &won {
        send_check(node, &**producer, half, message);
    }
    Ok(won.len())
}

/// Sends a one-way status check. The producer responds with a separate `END_TRANSACTION` request.
fn send_check(node: &Pending, producer: &dyn ClientChannel, half: &Half, message: &Bytes) {
    let record = Record::stored(message);
    let mut properties = Vec::new();
    for (name, value) in record.properties().iter() {
        if name != property::TRANSACTION_OWNER {
            push_property(&mut properties, name, value);
        }
    }
    push_checks(&mut properties, half.stage.checks);
    // The producer sees the original location, which stays valid when retention moves the message.
    let mut shown = BytesMut::from(record.in_real_topic(half.id, &properties));
    fill_in(
        &mut shown,
        half.id,
        half.position as i64,
        record.store_host(),
    );
    producer.push(ServerCommand::CheckTransaction {
        broker_name: node.config.broker_name.clone(),
        record: shown.freeze(),
    });
}

#[cfg(test)]
mod tests {
    use quorumlog_config::Config;

    use super::*;

    #[test]
    fn checks_and_abandonment_follow_the_configured_timeouts() {
        let keys = Config::parse("transactionCheckMax=15", "test")
            .unwrap()
            .transactions;
        let patience = Some(UNCHECKED_MAX_MS);
        // Columns: earlier checks, immunity, patience, ms since the wait started, whether a check
        // is due, whether the transaction is abandoned without a producer.
        for (checks, immune, patience_ms, now_ms, is_checked, is_abandoned) in [
            (0, false, patience, 6_000, false, false),
            (0, false, patience, 6_001, true, false),
            (0, true, patience, 0, false, false),
            (0, true, patience, 1, true, false),
            (1, false, patience, 30_000, false, false),
            (14, false, patience, 30_001, true, false),
            // The producer also gets a full interval to answer the last check.
            (15, false, patience, 30_000, false, false),
            (15, false, None, 30_001, false, true),
            (0, false, patience, UNCHECKED_MAX_MS + 6_000, true, false),
            (0, false, patience, UNCHECKED_MAX_MS + 6_001, true, true),
            (0, false, None, UNCHECKED_MAX_MS + 6_001, true, false),
        ] {
            let stage = Stage { checks, immune };
            let decided = (
                check_cutoff_ms(stage, &keys, now_ms) > Some(0),
                abandon_cutoff_ms(stage, &keys, patience_ms, now_ms) > Some(0),
            );
            assert_eq!(decided, (is_checked, is_abandoned), "{stage:?} at {now_ms}");
        }
    }

    #[test]
    fn without_a_limit_the_intervals_grow_and_the_checks_last_three_days() {
        for interval_ms in [1, 30_000, 7_000_000] {
            let text = format!("transactionCheckInterval={interval_ms}");
            let keys = Config::parse(&text, "test").unwrap().transactions;
            let wait = |checks| {
                wait_ms(
                    Stage {
                        checks,
                        immune: false,
                    },
                    &keys,
                )
            };
            let waits: Vec<_> = (1..=checks_max(&keys)).map(wait).collect();
            assert_eq!(waits[..15], [interval_ms; 15]);
            assert!(waits.is_sorted() && waits.len() < 1_000);
            assert_eq!(waits.last(), Some(&interval_ms.max(300_000)));
            assert!(waits.iter().sum::<i64>() >= UNCHECKED_MAX_MS);
        }
    }
}
