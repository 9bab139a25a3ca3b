//! The outcomes of transactional messages. `send` stores the half messages, and
//! `transaction_checks` asks producers for missing outcomes.
//!
//! The first outcome that is applied wins. An outcome names the id of its transaction, so it also
//! applies if retention moves the half message meanwhile. A request succeeds exactly if the
//! transaction has the requested outcome, whichever request caused it.

use bytes::Bytes;
use quorumlog_api::{
    Caller, Cause, ClientResponse, EndTransactionRequest, Failure, HalfMessageRef, Outcome,
};
use quorumlog_protocol::access::Actions;
use quorumlog_protocol::message::{Record, SYS_FLAG_COMMIT, property, push_property};
use quorumlog_protocol::names::{
    DELETED_BEFORE_DELIVERY, TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_HALF_TOPIC,
};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{Command, CommandOutcome, Ending, Half, PendingMessage, WriteOutcome};
use tokio::time::Instant;

use super::delivery::{self, Delivery};
use super::{Pending, abandoned};
use crate::handlers::context::{Context, Feature, Proposing};
use crate::routing::endpoint::{Endpoint, Prepared, client};
use crate::routing::request::Request;
use crate::routing::write::{TransactionEnd, Write};

pub(super) const ENDPOINTS: &[Endpoint<Pending>] =
    &[client!(EndTransaction => write async end, Messages, ended)];

/// A way to end a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// Delivers the message.
    Commit,
    /// Discards the message.
    Rollback,
    /// Makes the message a dead letter, from which the transaction can be resumed.
    Abandon,
}

async fn end(
    node: &Context,
    Request { caller, .. }: &Request,
    request: &EndTransactionRequest,
) -> Result<Prepared, Failure> {
    let (resolution, named) = match request {
        EndTransactionRequest::Commit(named) => (Resolution::Commit, named),
        EndTransactionRequest::Rollback(named) => (Resolution::Rollback, named),
        EndTransactionRequest::Unknown(named) => return undecided(node, caller, named),
    };
    let mut open = node.store.half(named.offset);
    while let Some(half) = open {
        check_owner(node, caller, &half.topic, half.owner.as_deref())?;
        check_identity(named, half.position as i64, &half.group)?;
        if let Some((half, message)) = read(node, vec![half.clone()]).await?.pop() {
            return Ok(Prepared::Write(ending(node, &half, &message, resolution)));
        }
        // Retention has moved the message and deleted the copy that was to be read.
        open = node
            .store
            .half(named.offset)
            .filter(|now| now.offset != half.offset);
    }
    let mut found = delivery::read(node, TRANSACTION_HALF_TOPIC, vec![named.offset]).await?;
    if delivery::is_trimmed(node, TRANSACTION_HALF_TOPIC, named.offset) {
        // Without the half message, the id could also be that of another broker group.
        return Err(no_longer_known());
    }
    let message = found.pop().ok_or_else(|| wrong("tranStateTableOffset"))?;
    let record = Record::stored(&message);
    let owner = record.properties().value(property::TRANSACTION_OWNER);
    check_owner(node, caller, record.real_topic(), owner)?;
    let group = record.properties().value(property::PGROUP);
    check_identity(named, record.physical_offset(), group.unwrap_or_default())?;
    verdict(resolution, node.store.ending(named.offset)).map(Prepared::from)
}

/// Records the outcome "unknown" if it answers a check, because it shows the producer's progress.
fn undecided(node: &Context, caller: &Caller, named: &HalfMessageRef) -> Result<Prepared, Failure> {
    if let Some(half) = node.store.half(named.offset)
        && node
            .store
            .checks(&half.producers(), |checks| checks.contains(half.id))
            == Some(true)
    {
        check_owner(node, caller, &half.topic, half.owner.as_deref())?;
        check_identity(named, half.position as i64, &half.group)?;
        return Ok(Command::Undecided(half.id).into());
    }
    Ok(ClientResponse::Done.into())
}

/// Checks that the caller may end a transaction that `owner` began in `topic`.
fn check_owner(
    node: &Context,
    caller: &Caller,
    topic: &str,
    owner: Option<&str>,
) -> Result<(), Failure> {
    node.check_message(caller, topic, Actions::PUB)?;
    match (owner, node.user_name(caller)?) {
        (Some(owner), Some(user)) if *owner != *user => Err(Cause::Denied.refusal(
            "another user began this transaction: end it as that user, or as an admin with \
             `quorumlog transaction`",
        )),
        _ => Ok(()),
    }
}

/// Checks that a request has the position and the producer group of the half message at its offset.
fn check_identity(named: &HalfMessageRef, position: i64, group: &str) -> Result<(), Failure> {
    if named.position != position {
        Err(wrong("commitLogOffset or tranStateTableOffset"))
    } else if named.producer_group != group {
        Err(wrong("producerGroup"))
    } else {
        Ok(())
    }
}

fn wrong(field: &str) -> Failure {
    let remark = format!("Find prepared transaction message failed: {field} is wrong");
    Cause::MessageNotFound.refusal(remark)
}

fn ended(node: &Pending, request: &Request, outcome: WriteOutcome) -> Outcome {
    let (resolution, named) = match request.payload() {
        EndTransactionRequest::Commit(named) => (Resolution::Commit, named),
        EndTransactionRequest::Rollback(named) => (Resolution::Rollback, named),
        EndTransactionRequest::Unknown(_) => return Ok(ClientResponse::Done),
    };
    match outcome {
        WriteOutcome::Command(CommandOutcome::Done) => Ok(ClientResponse::Done),
        WriteOutcome::NoSuchTopic | WriteOutcome::NoSuchQueue => Err(Failure::Busy(
            "the message's topic changed concurrently, so the transaction stays open".to_string(),
        )),
        // Fault injection: the request that loses a race is refused although it agrees.
        WriteOutcome::NotNext if sabotage::on(Sabotage::RepeatedEndRefused) => {
            verdict(resolution, Some(Ending::Abandoned))
        }
        _ => verdict(resolution, node.store.ending(named.offset)),
    }
}

/// Returns the response to a request for the outcome `wanted`, after the transaction has ended.
fn verdict(wanted: Resolution, ending: Option<Ending>) -> Outcome {
    let remark = match (ending.ok_or_else(no_longer_known)?, wanted) {
        (Ending::Committed, Resolution::Commit) | (Ending::RolledBack, Resolution::Rollback) => {
            return Ok(ClientResponse::Done);
        }
        // Fault injection: the producer cannot see that its request had no effect.
        _ if sabotage::on(Sabotage::LateEndSucceeds) => return Ok(ClientResponse::Done),
        (Ending::Committed, _) => "was already committed, and its message is delivered".to_string(),
        (Ending::RolledBack, _) => "was already rolled back: send the message again".to_string(),
        (Ending::Abandoned, _) => format!(
            "was abandoned, and its message was moved to {TRANSACTION_GIVEN_UP_TOPIC}: \
             `quorumlog transaction resume` opens it again"
        ),
        (Ending::Undeliverable, _) => format!(
            "has lost its topic, and its message was moved to {DELETED_BEFORE_DELIVERY}: \
             create the topic and send the message again"
        ),
    };
    Err(Cause::IllegalOperation.refusal(format!("the transaction {remark}")))
}

fn no_longer_known() -> Failure {
    let why = "the transaction has ended, and its outcome is no longer known: query the message \
               by its id";
    Failure::Unknown(why.to_string())
}

/// Reads the half messages of the leading transactions, up to the byte limit of one batch.
pub(crate) async fn read(node: &Context, halves: Vec<Half>) -> Result<Vec<(Half, Bytes)>, Failure> {
    let offsets = halves.iter().map(|half| half.offset).collect();
    let messages = delivery::read(node, TRANSACTION_HALF_TOPIC, offsets).await?;
    Ok(halves.into_iter().zip(messages).collect())
}

/// Ends the leading transactions, up to the byte limit of one batch. Returns the number of
/// transactions that this call ended.
pub(crate) async fn resolve(
    node: &Proposing<impl Feature>,
    halves: Vec<Half>,
    resolution: Resolution,
    deadline: Instant,
) -> Result<usize, Failure> {
    let found = read(node, halves).await?;
    let writes = found
        .iter()
        .map(|(half, message)| ending(node, half, message, resolution));
    let count = delivery::deliver_by(node, writes.collect(), deadline).await?;
    // The background task repeats a failed attempt.
    if resolution == Resolution::Abandon
        && let Err(error) = abandoned::file(node).await
    {
        tracing::debug!(%error, "cannot keep the abandoned transactions as dead letters yet");
    }
    Ok(count)
}

/// Builds the log write that ends a transaction. `message` is its half message.
fn ending(node: &Context, half: &Half, message: &Bytes, resolution: Resolution) -> Write {
    let record = Record::stored(message);
    let mut write = if resolution == Resolution::Rollback {
        Command::RollBack {
            id: half.id,
            bytes: record.len() as u32,
        }
        .into()
    } else {
        let mut delivery = Delivery::of(&record);
        push_checks(&mut delivery.properties, half.stage.checks);
        if resolution == Resolution::Commit {
            delivery.sys_flag |= SYS_FLAG_COMMIT;
            delivery.prepared_transaction_offset = half.position as i64;
        } else {
            delivery.redirect_to(TRANSACTION_GIVEN_UP_TOPIC);
            // A resumed transaction keeps its owner.
            if let Some(owner) = &half.owner {
                push_property(&mut delivery.properties, property::TRANSACTION_OWNER, owner);
            }
        }
        delivery.write(node, PendingMessage::Half(half.id), message)
    };
    write.ends = (resolution != Resolution::Abandon).then(|| {
        Box::new(TransactionEnd {
            commits: resolution == Resolution::Commit,
            topic: half.topic.to_string(),
            age_ms: (node.wall_time_ms() - record.store_ms()).max(0),
        })
    });
    write
}

/// Appends the number of checks to the properties of a half message, unless it is 0.
pub(super) fn push_checks(properties: &mut Vec<u8>, checks: u32) {
    if checks > 0 {
        push_property(
            properties,
            property::TRANSACTION_CHECK_TIMES,
            &checks.to_string(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_request_succeeds_only_with_the_outcome_that_the_transaction_has() {
        let (done, refused, unknown) = (Ok(()), Err(true), Err(false));
        for (ending, expected) in [
            (Some(Ending::Committed), [done, refused]),
            (Some(Ending::RolledBack), [refused, done]),
            (Some(Ending::Abandoned), [refused, refused]),
            (Some(Ending::Undeliverable), [refused, refused]),
            (None, [unknown, unknown]),
        ] {
            let results = [Resolution::Commit, Resolution::Rollback].map(|wanted| {
                verdict(wanted, ending)
                    .map(drop)
                    .map_err(|why| why.is_definite())
            });
            assert_eq!(results, expected, "{ending:?}");
        }
    }
}
