//! Commit, rollback and status checks of transactional messages. `send` stores the half messages.
//!
//! The first outcome that is applied wins. Any node may check an open transaction with a producer
//! that is connected to it. Each check is first recorded in the log, so that only one node sends it
//! and the check count survives a leader change.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_raft::WriteKind;
use tokio::time::{Instant, sleep};

use super::delivery::{self, Delivery, PIPELINE};
use crate::api::{
    Cause, ClientChannel, ClientResponse, EndTransactionRequest, HalfMessageRef, Outcome, Refusal,
    RequestKind, ServerCommand,
};
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Prepared};
use crate::cluster::request::{REPLY_WITHIN, Request};
use crate::cluster::write::{TransactionEnd, Write};
use crate::config::TransactionConfig;
use crate::protocol::message::{Record, SYS_FLAG_COMMIT, property, push_property};
use crate::protocol::names::{TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_HALF_TOPIC};
use crate::store::{Command, CommandOutcome, Half, WriteOutcome};

pub const ENDPOINTS: &[Endpoint<Node>] = &[Endpoint::read_then_write(
    RequestKind::EndTransaction,
    WriteKind::Messages,
    Audience::Client,
    |node, request| Box::pin(end(node, request.payload())),
    ended,
)];

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Extra delay in milliseconds before a follower checks a transaction, which lets the leader check
/// first.
const FOLLOWER_DELAY_MS: i64 = 1_000;
/// Time in milliseconds without a reachable producer after which a transaction is discarded. It
/// equals RocketMQ's default retention of 72 hours.
const UNCHECKED_MAX_MS: i64 = 72 * 3_600_000;
/// Time that producers get to reconnect after a change in the group, before transactions without a
/// reachable producer are discarded.
const PRODUCER_RECONNECT_GRACE: Duration = Duration::from_secs(600);
/// Upper limit for a message's `CHECK_IMMUNITY_TIME_IN_SECONDS`.
const IMMUNITY_MAX: Duration = Duration::from_millis(UNCHECKED_MAX_MS as u64);

async fn end(node: &Node, request: &EndTransactionRequest) -> Result<Prepared, Refusal> {
    let (commits, half) = match request {
        EndTransactionRequest::Commit(half) => (true, half),
        EndTransactionRequest::Rollback(half) => (false, half),
        EndTransactionRequest::Unknown => return Ok(ClientResponse::Done.into()),
    };
    let message = half_message(node, half).await?;
    let record = Record::stored(&message);
    let half = node
        .store
        .half(record.queue_offset())
        .ok_or_else(has_ended)?;
    let ending = |write| {
        let end = TransactionEnd {
            commits,
            topic: record.real_topic().to_string(),
            age_ms: (node.wall_time_ms() - record.store_ms()).max(0),
        };
        Ok(Prepared::Write(Write {
            ends: Some(Box::new(end)),
            ..write
        }))
    };
    if !commits {
        return ending(Command::RollBack(record.queue_offset(), record.len() as u32).into());
    }
    let mut delivery = Delivery::of(&record);
    delivery.sys_flag |= SYS_FLAG_COMMIT;
    delivery.prepared_transaction_offset = record.physical_offset();
    push_checks(&mut delivery.properties, half.checks);
    ending(delivery.write(node, &message))
}

/// Reads the half message that the request refers to, and verifies its position and producer group.
async fn half_message(node: &Node, half: &HalfMessageRef) -> Result<Bytes, Refusal> {
    let wrong = |field: &str| {
        let remark = format!("Find prepared transaction message failed: {field} is wrong");
        Cause::MessageNotFound.refusal(remark)
    };
    let mut found = delivery::read(node, TRANSACTION_HALF_TOPIC, vec![half.offset]).await?;
    let message = found.pop().ok_or_else(|| wrong("tranStateTableOffset"))?;
    let record = Record::stored(&message);
    if record.physical_offset() != half.position {
        return Err(wrong("commitLogOffset or tranStateTableOffset"));
    }
    if record.properties().value(property::PGROUP) != Some(&half.producer_group) {
        return Err(wrong("producerGroup"));
    }
    Ok(message)
}

fn ended(_: &Node, _: &Request, _: &Write, outcome: WriteOutcome) -> Outcome {
    match outcome {
        WriteOutcome::Stored { .. } | WriteOutcome::Command(CommandOutcome::Done) => {
            Ok(ClientResponse::Done)
        }
        WriteOutcome::NoSuchTopic | WriteOutcome::NoSuchQueue => Err(Refusal::Busy(
            "the message's topic changed concurrently, so the transaction stays open".to_string(),
        )),
        _ => Err(has_ended()),
    }
}

fn has_ended() -> Refusal {
    let remark = "the transaction has already ended, and its first outcome is final";
    Cause::IllegalOperation.refusal(remark)
}

fn push_checks(properties: &mut Vec<u8>, checks: u32) {
    if checks > 0 {
        push_property(
            properties,
            property::TRANSACTION_CHECK_TIMES,
            &checks.to_string(),
        );
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Check,
    CheckOrDiscard,
    Discard,
}

/// Decides the next step for an open transaction. Only checks for which a producer was connected
/// count towards `transactionCheckMax`.
fn next_step(half: &Half, keys: &TransactionConfig, now_ms: i64) -> Step {
    let wait = match (half.checks, half.immunity_s) {
        (0, Some(seconds)) => Duration::from_secs(seconds.into()).min(IMMUNITY_MAX),
        (0, None) => keys.timeout,
        _ => keys.check_interval,
    };
    match now_ms - half.since_ms - wait.as_millis() as i64 {
        ..=0 => Step::Wait,
        _ if half.checks >= keys.checks_max => Step::Discard,
        late_ms if late_ms > UNCHECKED_MAX_MS => Step::CheckOrDiscard,
        _ => Step::Check,
    }
}

/// Periodically scans the open transactions for checks that are due. Never returns.
pub(crate) async fn run(node: Arc<Node>) {
    node.cluster.clock.becomes_known().await;
    loop {
        sleep(POLL_INTERVAL).await;
        let mut halves = node.store.halves(0, PIPELINE.messages_max);
        while let Some(&(last, _)) = halves.last().filter(|_| !node.cluster.has_lost_majority()) {
            if let Err(why) = process_open(&node, &halves).await {
                tracing::warn!(%why, "cannot check open transactions, retrying");
                break;
            }
            tokio::task::yield_now().await;
            halves = node.store.halves(last + 1, PIPELINE.messages_max);
        }
    }
}

/// Checks or discards those of the given open transactions that are due.
async fn process_open(node: &Node, halves: &[(i64, Half)]) -> Result<(), Refusal> {
    let leads = node.cluster.accepts(WriteKind::Messages);
    let now_ms = node.log_time_ms() - if leads { 0 } else { FOLLOWER_DELAY_MS };
    let (mut to_check, mut to_discard) = (Vec::new(), Vec::new());
    for (offset, half) in halves {
        match next_step(half, &node.live().transactions, now_ms) {
            Step::Check | Step::CheckOrDiscard if producer_for(node, *offset, half).is_some() => {
                to_check.push((*offset, half.checks))
            }
            // After a long outage, producers first need time to reconnect.
            Step::CheckOrDiscard
                if leads && !node.cluster.group.changed_within(PRODUCER_RECONNECT_GRACE) =>
            {
                to_discard.push(*offset)
            }
            Step::Discard if leads => to_discard.push(*offset),
            _ => {}
        }
    }
    if !to_discard.is_empty() {
        discard(node, to_discard).await?;
    }
    if !to_check.is_empty() {
        check(node, to_check).await?;
    }
    Ok(())
}

/// Selects a connected producer of the transaction's group. Successive checks rotate through the
/// producers, skipping any with a send backlog.
fn producer_for(node: &Node, offset: i64, half: &Half) -> Option<Arc<dyn ClientChannel>> {
    let mut producers = node.clients.producers(&half.group);
    producers.retain(|producer| !producer.is_backlogged());
    let turn = (offset as usize + half.checks as usize).checked_rem(producers.len())?;
    Some(producers.swap_remove(turn))
}

/// Discards transactions by moving their half messages to a system topic.
async fn discard(node: &Node, offsets: Vec<i64>) -> Result<(), Refusal> {
    let messages = delivery::read(node, TRANSACTION_HALF_TOPIC, offsets).await?;
    let deliveries = messages.iter().filter_map(|message| {
        let record = Record::stored(message);
        let Half { group, checks, .. } = node.store.half(record.queue_offset())?;
        let id = record.properties().hot().unique_key;
        tracing::warn!(
            group,
            id,
            checks,
            "giving up on a transaction: moving a message that was neither committed nor rolled back to {TRANSACTION_GIVEN_UP_TOPIC}"
        );
        let mut delivery = Delivery::of(&record);
        push_checks(&mut delivery.properties, checks);
        delivery.redirect_to(TRANSACTION_GIVEN_UP_TOPIC);
        Some(delivery.write(node, message))
    });
    delivery::deliver(node, deliveries.collect()).await
}

/// Records a check of each transaction in the log, and then sends the checks that this node won.
/// `halves` holds each half message's queue offset and its number of earlier checks.
async fn check(node: &Node, mut halves: Vec<(i64, u32)>) -> Result<(), Refusal> {
    let offsets = halves.iter().map(|(offset, _)| *offset).collect();
    let messages = delivery::read(node, TRANSACTION_HALF_TOPIC, offsets).await?;
    halves.truncate(messages.len());
    let command = Command::CheckHalves {
        node: node.id(),
        halves: halves.clone(),
    };
    let applied = node
        .cluster
        .write(&command, Instant::now() + REPLY_WITHIN)
        .await?;
    node.cluster.group.wait_applied(applied, REPLY_WITHIN).await;
    // Select all producers before sending: the first checks would make a producer look backlogged.
    let mut asking = Vec::new();
    for (message, (offset, checks)) in messages.iter().zip(halves) {
        if let Some(half) = node.store.half(offset)
            && (half.checks, half.checked_by) == (checks + 1, node.id())
            && let Some(producer) = producer_for(node, offset, &half)
        {
            asking.push((producer, message, half.checks));
        }
    }
    for (producer, message, checks) in asking {
        send_check(node, &*producer, &Record::stored(message), checks);
    }
    Ok(())
}

/// Sends a one-way status check. The producer responds with a separate `END_TRANSACTION` request.
fn send_check(node: &Node, producer: &dyn ClientChannel, record: &Record<'_>, checks: u32) {
    let mut properties = record.properties().0.to_vec();
    push_checks(&mut properties, checks);
    producer.push(ServerCommand::CheckTransaction {
        broker_name: node.config.broker_name.clone(),
        record: record.in_real_topic(record.queue_offset(), &properties),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_and_discards_follow_the_configured_timeouts() {
        let keys = crate::config::Config::parse("", "test")
            .unwrap()
            .transactions;
        let table = [
            // Columns: earlier checks, the message's immunity time, ms since it was stored or
            // checked.
            (0, None, 6_000, Step::Wait),
            (0, None, 6_001, Step::Check),
            (0, Some(60), 60_000, Step::Wait),
            (0, Some(1), 1_001, Step::Check),
            (1, Some(1), 30_000, Step::Wait),
            (14, None, 30_001, Step::Check),
            // The producer also gets a full interval to answer the last check.
            (15, None, 30_000, Step::Wait),
            (15, None, 30_001, Step::Discard),
            (0, None, UNCHECKED_MAX_MS, Step::Check),
            (0, None, UNCHECKED_MAX_MS + 6_001, Step::CheckOrDiscard),
            (0, Some(u32::MAX), UNCHECKED_MAX_MS + 1, Step::Check),
        ];
        for (checks, immunity_s, now_ms, step) in table {
            let half = Half {
                group: "g".into(),
                since_ms: 0,
                immunity_s,
                checks,
                checked_by: 0,
            };
            assert_eq!(
                next_step(&half, &keys, now_ms),
                step,
                "{half:?} at {now_ms}"
            );
        }
    }
}
