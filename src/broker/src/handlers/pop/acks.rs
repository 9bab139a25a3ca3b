//! Acknowledgements of popped messages and changes of their invisible time. Both are replicated
//! commands, so they survive a leader change.

use quorumlog_api::{
    AckRequest, BatchAckRequest, Cause, ChangeInvisibleRequest, ChangeInvisibleResponse,
    ClientRequest, ClientResponse, Failure, MessageReceipt, Outcome, QueueAck,
};
use quorumlog_protocol::names;
use quorumlog_store::format::pop::Receipt;
use quorumlog_store::{Command, CommandOutcome, WriteOutcome};

use super::Pops;
use super::rules::invisible_ms;
use crate::handlers::context::errors::truncate_for_remark;
use crate::handlers::pull::rules::check_queue;
use crate::routing::endpoint::{Endpoint, Prepared, client};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Pops>] = &[
    client!(Ack => write acknowledge, State, finish),
    client!(BatchAck => write acknowledge_batch, State, finish),
    client!(ChangeInvisible => write change_invisible_time, State, finish),
];

fn acknowledge(node: &Pops, request: &Request, ack: &AckRequest) -> Result<Prepared, Failure> {
    Ok(Command::Acknowledge(vec![receipt_of(node, request, ack)?]).into())
}

/// Proposes the batch if at least one receipt is valid. Apply ignores the invalid receipts.
fn acknowledge_batch(
    node: &Pops,
    request: &Request,
    batch: &BatchAckRequest,
) -> Result<Prepared, Failure> {
    let receipts: Vec<_> = batch.0.iter().cloned().map(queue_receipt).collect();
    let mut refusal =
        Cause::InvalidReceipt.refusal("the batch of acknowledgements (acks) is empty");
    for receipt in &receipts {
        match check(node, request, receipt) {
            Ok(()) => return Ok(Command::Acknowledge(receipts).into()),
            Err(invalid) => refusal = invalid,
        }
    }
    Err(refusal)
}

fn change_invisible_time(
    node: &Pops,
    request: &Request,
    change: &ChangeInvisibleRequest,
) -> Result<Prepared, Failure> {
    let command = Command::ChangeInvisibleTime {
        receipt: receipt_of(node, request, &change.message)?,
        until_ms: node.log_time_ms() + invisible_ms(change.invisible_ms)?,
        suspend: change.suspend,
    };
    Ok(command.into())
}

fn receipt_of(node: &Pops, request: &Request, ack: &AckRequest) -> Result<Receipt, Failure> {
    let mut receipt = Receipt {
        group: ack.group.clone(),
        topic: ack.topic.clone(),
        queue: ack.queue,
        offsets: vec![ack.offset],
        pop_ms: 0,
    };
    check(node, request, &receipt)?;
    receipt.pop_ms = decoded_receipt(ack)?.pop_ms;
    Ok(receipt)
}

pub(super) fn decoded_receipt(ack: &AckRequest) -> Result<MessageReceipt, Failure> {
    ack.receipt
        .clone()
        .map_err(|reason| Cause::Malformed.refusal(reason))
}

fn check(node: &Pops, request: &Request, receipt: &Receipt) -> Result<(), Failure> {
    let (name, queue) = (truncate_for_remark(&receipt.topic), receipt.queue);
    let Some(topic) = node.store.topic(&receipt.topic) else {
        return Err(Cause::TopicNotFound.refusal(names::missing_topic_remark(name)));
    };
    let popped = node.store.pop_offset(&receipt.group, name, queue);
    // A receipt stays valid if its queue is removed while the message is in flight.
    if popped.is_none() {
        check_queue(queue, &topic, request.caller.address)?;
    }
    let (min, end) = node.store.queue_bounds(name, queue).unwrap_or((0, 0));
    let remark = match receipt
        .offsets
        .iter()
        .find(|offset| !(min..popped.unwrap_or(min)).contains(offset))
    {
        None if popped.is_some() => return Ok(()),
        Some(offset) if !(min..end).contains(offset) => {
            format!("offset is illegal, key:{name}@{queue}, commit:{offset}, store:{min}~{end}")
        }
        _ => format!(
            "consumerGroup {} has not popped this offset of {name}@{queue}",
            truncate_for_remark(&receipt.group)
        ),
    };
    Err(Cause::InvalidReceipt.refusal(remark))
}

fn finish(node: &Pops, request: &Request, outcome: WriteOutcome) -> Outcome {
    let (change, until_ms) = match (&request.body, outcome) {
        (_, WriteOutcome::Command(CommandOutcome::Done)) => return Ok(ClientResponse::Done),
        (
            ClientRequest::ChangeInvisible(change),
            WriteOutcome::Command(CommandOutcome::InvisibleUntil(until_ms)),
        ) => (change, until_ms),
        _ => {
            let remark = "invalid receipt: the message was already acknowledged, retried or \
                          popped again, or was never popped";
            return Err(Cause::InvalidReceipt.refusal(remark));
        }
    };
    // The receipt keeps its time, so clients that ignore this response can still use it. Clients
    // add the two fields to find the end of the invisible time.
    let receipt = decoded_receipt(&change.message)?;
    let until_ms = until_ms + node.store.clock().wall_offset_ms;
    Ok(ClientResponse::ChangeInvisible(ChangeInvisibleResponse {
        receipt,
        invisible_ms: until_ms.saturating_sub(receipt.pop_ms),
    }))
}

/// Converts the acknowledgement of one queue to its form in the log.
pub(super) fn queue_receipt(ack: QueueAck) -> Receipt {
    Receipt {
        group: ack.group,
        topic: ack.topic,
        queue: ack.queue,
        offsets: ack.offsets,
        pop_ms: ack.pop_ms,
    }
}
