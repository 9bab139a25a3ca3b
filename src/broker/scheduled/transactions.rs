//! The outcomes of transactional messages. `send` stores the half messages, and
//! `transaction_checks` asks producers for missing outcomes.
//!
//! The first outcome that is applied wins. An outcome names the id of its transaction, so it also
//! applies if retention moves the half message meanwhile.

use bytes::Bytes;
use quorumlog_raft::WriteKind;
use tokio::time::Instant;

use super::delivery::{self, Delivery};
use crate::access::Actions;
use crate::api::{
    Caller, Cause, ClientResponse, EndTransactionRequest, HalfMessageRef, Outcome, Refusal,
    RequestKind,
};
use crate::broker::context::node::{Node, Proposing};
use crate::cluster::endpoint::{Audience, Endpoint, Prepared, needs};
use crate::cluster::request::Request;
use crate::cluster::write::{TransactionEnd, Write};
use crate::protocol::message::{Record, SYS_FLAG_COMMIT, property, push_property};
use crate::protocol::names::{TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_HALF_TOPIC};
use crate::store::{Command, CommandOutcome, Half, PendingMessage, WriteOutcome};

pub const ENDPOINTS: &[Endpoint<Node>] = &[Endpoint::read_then_write(
    RequestKind::EndTransaction,
    WriteKind::Messages,
    Audience::Client(needs::client),
    |node, request| Box::pin(end(node, &request.caller, request.payload())),
    ended,
)];

/// A way to end a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// Delivers the message.
    Commit,
    /// Discards the message.
    Rollback,
    /// Moves the message to [`TRANSACTION_GIVEN_UP_TOPIC`], from where it can be resumed.
    Abandon,
}

async fn end(
    node: &Node,
    caller: &Caller,
    request: &EndTransactionRequest,
) -> Result<Prepared, Refusal> {
    let (resolution, named) = match request {
        EndTransactionRequest::Commit(named) => (Resolution::Commit, named),
        EndTransactionRequest::Rollback(named) => (Resolution::Rollback, named),
        EndTransactionRequest::Unknown => return Ok(ClientResponse::Done.into()),
    };
    let mut open = node.store.half(named.offset);
    while let Some(half) = open {
        node.check_message(caller, &half.topic, Actions::PUB)?;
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
        return Err(has_ended());
    }
    let message = found.pop().ok_or_else(|| wrong("tranStateTableOffset"))?;
    let record = Record::stored(&message);
    node.check_message(caller, record.real_topic(), Actions::PUB)?;
    let group = record.properties().value(property::PGROUP);
    check_identity(named, record.physical_offset(), group.unwrap_or_default())?;
    Err(has_ended())
}

/// Checks that a request has the position and the producer group of the half message at its offset.
fn check_identity(named: &HalfMessageRef, position: i64, group: &str) -> Result<(), Refusal> {
    if named.position != position {
        Err(wrong("commitLogOffset or tranStateTableOffset"))
    } else if named.producer_group != group {
        Err(wrong("producerGroup"))
    } else {
        Ok(())
    }
}

fn wrong(field: &str) -> Refusal {
    let remark = format!("Find prepared transaction message failed: {field} is wrong");
    Cause::MessageNotFound.refusal(remark)
}

fn ended(_: &Node, _: &Request, outcome: WriteOutcome) -> Outcome {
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

/// Reads the half messages of the leading transactions, up to the byte limit of one batch.
pub(crate) async fn read(node: &Node, halves: Vec<Half>) -> Result<Vec<(Half, Bytes)>, Refusal> {
    let offsets = halves.iter().map(|half| half.offset).collect();
    let messages = delivery::read(node, TRANSACTION_HALF_TOPIC, offsets).await?;
    Ok(halves.into_iter().zip(messages).collect())
}

/// Ends the leading transactions, up to the byte limit of one batch. Returns the number of
/// transactions that this call ended.
pub(crate) async fn resolve(
    node: &Proposing,
    halves: Vec<Half>,
    resolution: Resolution,
    deadline: Instant,
) -> Result<usize, Refusal> {
    let found = read(node, halves).await?;
    let writes = found
        .iter()
        .map(|(half, message)| ending(node, half, message, resolution));
    delivery::deliver_by(node, writes.collect(), deadline).await
}

/// Builds the log write that ends a transaction. `message` is its half message.
fn ending(node: &Node, half: &Half, message: &Bytes, resolution: Resolution) -> Write {
    let record = Record::stored(message);
    let mut write = if resolution == Resolution::Rollback {
        Command::RollBack(half.id, record.len() as u32).into()
    } else {
        let mut delivery = Delivery::of(&record);
        push_checks(&mut delivery.properties, half.stage.checks);
        if resolution == Resolution::Commit {
            delivery.sys_flag |= SYS_FLAG_COMMIT;
            delivery.prepared_transaction_offset = half.position as i64;
        } else {
            delivery.redirect_to(TRANSACTION_GIVEN_UP_TOPIC);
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
