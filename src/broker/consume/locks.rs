//! Queue locks of orderly consumers: granted by a command of the log, so that a lock holds whoever leads.

use std::collections::BTreeSet;

use quorumlog_raft::WriteKind;

use crate::broker::context::clients::check_name;
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Prepared};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::Request;
use crate::cluster::write::Write;
use crate::protocol::body::{LockBatch, MessageQueue, locked_queues};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::store::format::command::QueueId;
use crate::store::{Command, CommandOutcome, WriteOutcome};

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    Endpoint::write(
        code::LOCK_BATCH_MQ,
        "LOCK_BATCH_MQ",
        WriteKind::State,
        Audience::Client,
        lock,
        locked,
    ),
    Endpoint::write(
        code::UNLOCK_BATCH_MQ,
        "UNLOCK_BATCH_MQ",
        WriteKind::State,
        Audience::Client,
        unlock,
        |_, _, _, _| Ok(Reply::new(response::SUCCESS)),
    ),
];

fn lock(node: &Node, request: &Request) -> Result<Prepared, Refusal> {
    let batch = batch(request)?;
    let queues = lockable(node, &batch);
    if queues.is_empty() {
        return Ok(granted_reply(&[]).into());
    }
    let command = Command::Lock {
        group: batch.consumer_group,
        client: batch.client_id,
        queues: queues.into_iter().collect(),
    };
    Ok(command.into())
}

fn locked(_: &Node, request: &Request, _: &Write, outcome: WriteOutcome) -> Result<Reply, Refusal> {
    let WriteOutcome::Command(CommandOutcome::Locked(granted)) = outcome else {
        unreachable!("a lock command ended as {outcome:?}");
    };
    let granted = granted_of(batch(request)?.queues, &granted.into_iter().collect());
    Ok(granted_reply(&granted))
}

fn unlock(node: &Node, request: &Request) -> Result<Prepared, Refusal> {
    let batch = batch(request)?;
    let queues = lockable(node, &batch);
    if queues.is_empty() {
        return Ok(Reply::new(response::SUCCESS).into());
    }
    let command = Command::Unlock {
        group: batch.consumer_group,
        client: batch.client_id,
        queues: queues.into_iter().collect(),
    };
    Ok(command.into())
}

fn batch(request: &Request) -> Result<LockBatch, Refusal> {
    let invalid = |remark: String| Refusal::from((response::SYSTEM_ERROR, remark));
    let batch =
        LockBatch::parse(&request.frame.body).map_err(|error| invalid(error.to_string()))?;
    // The name stands in the lock of every queue, on every node.
    check_name(&batch.client_id).map_err(|error| invalid(error.to_string()))?;
    Ok(batch)
}

/// The queues that there are, for a group that there is: locks of others would fill the state with what a
/// client makes up. A consumer's heartbeat makes its group before the first lock.
fn lockable(node: &Node, batch: &LockBatch) -> BTreeSet<QueueId> {
    let mut known = BTreeSet::new();
    if node.store.group(&batch.consumer_group).is_none() {
        return known;
    }
    for queue in &batch.queues {
        let topic = node.store.topic(&queue.topic);
        let count = topic.map_or(0, |topic| topic.read_queues.max(topic.write_queues));
        if u32::try_from(queue.queue_id).is_ok_and(|queue| queue < count) {
            known.insert(QueueId {
                topic: queue.topic.clone(),
                queue: queue.queue_id,
            });
        }
    }
    known
}

/// The client's names of the queues that were granted.
fn granted_of(asked: Vec<MessageQueue>, granted: &BTreeSet<QueueId>) -> Vec<MessageQueue> {
    let is_granted = |queue: &MessageQueue| {
        granted.contains(&QueueId {
            topic: queue.topic.clone(),
            queue: queue.queue_id,
        })
    };
    asked.into_iter().filter(is_granted).collect()
}

fn granted_reply(queues: &[MessageQueue]) -> Reply {
    Reply::new(response::SUCCESS).with_body(locked_queues(queues))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(broker: &str, queue_id: i32) -> MessageQueue {
        MessageQueue {
            broker_name: broker.into(),
            queue_id,
            topic: "t".into(),
        }
    }

    #[test]
    fn granted_queues_are_named_back_as_the_client_named_them() {
        let asked = vec![queue("b", 0), queue("b-front-n0", 1), queue("b", 2)];
        let granted = [0, 1].map(|queue| QueueId {
            topic: "t".into(),
            queue,
        });
        let named = granted_of(asked, &granted.into_iter().collect());
        assert_eq!(named, [queue("b", 0), queue("b-front-n0", 1)]);
    }
}
