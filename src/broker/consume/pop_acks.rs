//! What consumers say about popped messages: done, or not yet. Each is a command of the log, so that it holds whoever leads.

use quorumlog_raft::WriteKind;

use super::pop_rules::invisible_ms;
use super::pull_rules::check_queue;
use crate::broker::context::errors::truncate_for_remark;
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Prepare, Prepared};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::Request;
use crate::cluster::write::{Change, Write};
use crate::protocol::body::from_json;
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::protocol::pop::{BatchAcks, ExtraInfo};
use crate::store::format::pop::Receipt;
use crate::store::state::popped::UNACKNOWLEDGED_MAX;
use crate::store::{Command, CommandOutcome, WriteOutcome};

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    route(code::ACK_MESSAGE, "ACK_MESSAGE", acknowledge),
    route(
        code::BATCH_ACK_MESSAGE,
        "BATCH_ACK_MESSAGE",
        acknowledge_batch,
    ),
    route(
        code::CHANGE_MESSAGE_INVISIBLETIME,
        "CHANGE_MESSAGE_INVISIBLETIME",
        change_invisible_time,
    ),
];

const fn route(code: i32, name: &'static str, prepare: Prepare<Node>) -> Endpoint<Node> {
    Endpoint::write(
        code,
        name,
        WriteKind::State,
        Audience::Client,
        prepare,
        answer,
    )
}

fn acknowledge(node: &Node, request: &Request) -> Result<Prepared, Refusal> {
    Ok(Command::Acknowledge(vec![receipt_of(node, request)?]).into())
}

fn acknowledge_batch(node: &Node, request: &Request) -> Result<Prepared, Refusal> {
    let batch: BatchAcks = if request.frame.body.is_empty() {
        BatchAcks::default()
    } else {
        from_json("a batch of acknowledgements", &request.frame.body)?
    };
    let (mut receipts, mut count) = (Vec::new(), 0);
    for ack in batch.acks.unwrap_or_default() {
        let offsets = ack.offsets().ok_or_else(|| {
            (
                response::SYSTEM_ERROR,
                "the field b is no Base64".to_string(),
            )
        })?;
        let offsets: Vec<i64> = offsets.take(UNACKNOWLEDGED_MAX + 1).collect();
        count += offsets.len().max(1);
        if count > UNACKNOWLEDGED_MAX {
            let remark =
                format!("acks names more than {UNACKNOWLEDGED_MAX} messages: send smaller batches");
            return Err((response::INVALID_PARAMETER, remark).into());
        }
        let receipt = Receipt {
            group: ack.group,
            topic: ack.topic,
            queue: ack.queue,
            offsets,
            pop_ms: ack.pop_ms,
        };
        receipts.push(receipt);
    }
    // One that is wrong does not undo the others.
    let mut refusal = Refusal::from((response::NO_MESSAGE, "acks is empty".to_string()));
    for receipt in &receipts {
        match check(node, request, receipt) {
            Ok(()) => return Ok(Command::Acknowledge(receipts).into()),
            Err(wrong) => refusal = wrong,
        }
    }
    Err(refusal)
}

fn change_invisible_time(node: &Node, request: &Request) -> Result<Prepared, Refusal> {
    let ext = &request.frame.header.ext;
    let command = Command::ChangeInvisibleTime {
        receipt: receipt_of(node, request)?,
        until_ms: node.now_ms() + invisible_ms(ext)?,
        suspend: ext.bool("suspend")?.unwrap_or(false),
    };
    Ok(command.into())
}

fn receipt_of(node: &Node, request: &Request) -> Result<Receipt, Refusal> {
    let ext = &request.frame.header.ext;
    let mut receipt = Receipt {
        group: ext.required("consumerGroup")?.to_string(),
        topic: ext.required("topic")?.to_string(),
        queue: ext.required_i32("queueId")?,
        offsets: vec![ext.required_i64("offset")?],
        pop_ms: 0,
    };
    // RocketMQ reads `extraInfo` last.
    check(node, request, &receipt)?;
    receipt.pop_ms = ExtraInfo::read(ext)?.pop_ms;
    Ok(receipt)
}

fn check(node: &Node, request: &Request, receipt: &Receipt) -> Result<(), Refusal> {
    let (name, queue) = (truncate_for_remark(&receipt.topic), receipt.queue);
    let Some(topic) = node.store.topic(&receipt.topic) else {
        return Err((
            response::TOPIC_NOT_EXIST,
            format!("topic[{name}] not exist, apply first please!"),
        )
            .into());
    };
    check_queue(queue, &topic, &request.client_address)
        .map_err(|refusal| (response::MESSAGE_ILLEGAL, refusal.remark))?;
    let (min, end) = node.store.queue_bounds(name, queue).unwrap_or((0, 0));
    let popped = node.store.pop_offset(&receipt.group, name, queue);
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
    Err((response::NO_MESSAGE, remark).into())
}

fn answer(
    node: &Node,
    request: &Request,
    write: &Write,
    outcome: WriteOutcome,
) -> Result<Reply, Refusal> {
    let receipts = match &write.change {
        Change::Command(Command::Acknowledge(receipts)) => receipts,
        Change::Command(Command::ChangeInvisibleTime { receipt, .. }) => {
            std::slice::from_ref(receipt)
        }
        _ => unreachable!("these requests name receipts"),
    };
    // The queue may be free now, or a message visible sooner.
    for receipt in receipts {
        node.long_polls.wake(&receipt.topic, receipt.queue);
    }
    if outcome != WriteOutcome::Command(CommandOutcome::Done) {
        let remark =
            "a receipt does not count: its message was acknowledged, popped again, or never popped";
        return Err((response::NO_MESSAGE, remark.to_string()).into());
    }
    let reply = Reply::new(response::SUCCESS);
    let Change::Command(Command::ChangeInvisibleTime {
        receipt, until_ms, ..
    }) = &write.change
    else {
        return Ok(reply);
    };
    // The client makes its next receipt of these.
    let ext = &request.frame.header.ext;
    let invisible_ms = invisible_ms(ext)?;
    Ok(reply
        .with("popTime", receipt.pop_ms.max(until_ms - invisible_ms))
        .with("invisibleTime", invisible_ms)
        .with("reviveQid", ExtraInfo::read(ext)?.revive_queue))
}
