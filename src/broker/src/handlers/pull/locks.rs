//! Queue locks for orderly consumers. Locks are replicated, so they survive a leader change.

use std::collections::BTreeSet;

use quorumlog_api::{Cause, ClientResponse, Failure, LockRequest, Outcome, UnlockRequest};
use quorumlog_limits::Resource;
use quorumlog_protocol::body::{LockBatch, MessageQueue};
use quorumlog_store::format::command::QueueId;
use quorumlog_store::{Command, CommandOutcome, Store, WriteOutcome};

use super::Pulls;
use crate::handlers::clients::registry::check_name;
use crate::routing::endpoint::{Endpoint, Prepared, client, unexpected};
use crate::routing::request::Request;
use crate::routing::write::Write;

pub(super) const ENDPOINTS: &[Endpoint<Pulls>] = &[
    client!(Lock => write lock, State, locked),
    client!(Unlock => write unlock, State, done),
];

fn lock(
    node: &Pulls,
    request: &Request,
    LockRequest(batch): &LockRequest,
) -> Result<Prepared, Failure> {
    check_client_id(batch)?;
    let (group, client) = (&batch.consumer_group, &batch.client_id);
    let mut queues = lockable(node, batch);
    if queues.is_empty() {
        return Ok(ClientResponse::Locked(Vec::new()).into());
    }
    let is_locked = |queue: &QueueId| node.store.is_locked(group, queue, node.log_time_ms());
    let new = queues.iter().filter(|queue| !is_locked(queue)).count() as u64;
    let weight = new * Store::lock_weight(client);
    let counted = node.charge(Resource::QueueLocks, request, group, weight);
    // A consumer at the limit still renews the locks that it has.
    if let Err(exceeded) = &counted {
        queues.retain(is_locked);
        if queues.is_empty() {
            return Err(exceeded.clone());
        }
    }
    let command = Command::Lock {
        group: group.clone(),
        client: client.clone(),
        queues: queues.into_iter().collect(),
    };
    Ok(Prepared::Write(Write {
        guards: vec![Box::new(counted)],
        ..command.into()
    }))
}

fn locked(_: &Pulls, request: &Request, outcome: WriteOutcome) -> Outcome {
    let WriteOutcome::Command(CommandOutcome::Locked(granted)) = outcome else {
        return Err(unexpected(&outcome));
    };
    let LockRequest(batch) = request.payload();
    let granted = granted_of(batch.queues.clone(), &granted.into_iter().collect());
    Ok(ClientResponse::Locked(granted))
}

fn unlock(
    node: &Pulls,
    _: &Request,
    UnlockRequest(batch): &UnlockRequest,
) -> Result<Prepared, Failure> {
    check_client_id(batch)?;
    let queues = lockable(node, batch);
    if queues.is_empty() {
        return Ok(ClientResponse::Done.into());
    }
    let command = Command::Unlock {
        group: batch.consumer_group.clone(),
        client: batch.client_id.clone(),
        queues: queues.into_iter().collect(),
    };
    Ok(command.into())
}

/// Checks the length of the client id, which every node stores in the lock of every queue.
fn check_client_id(batch: &LockBatch) -> Result<(), Failure> {
    check_name(&batch.client_id).map_err(|error| Cause::Malformed.refusal(error.to_string()))
}

/// Returns the requested queues that exist, or no queue if the consumer group does not exist.
///
/// Without this filter a client could fill the replicated state with locks on invented names. A
/// consumer's heartbeat creates its group before the first lock request.
fn lockable(node: &Pulls, batch: &LockBatch) -> BTreeSet<QueueId> {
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

/// Returns the granted queues with the broker names that the client used in its request.
fn granted_of(requested: Vec<MessageQueue>, granted: &BTreeSet<QueueId>) -> Vec<MessageQueue> {
    let is_granted = |queue: &MessageQueue| {
        granted.contains(&QueueId {
            topic: queue.topic.clone(),
            queue: queue.queue_id,
        })
    };
    requested.into_iter().filter(is_granted).collect()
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
    fn granted_queues_keep_the_broker_names_of_the_request() {
        let requested = vec![queue("b", 0), queue("b-front-n0", 1), queue("b", 2)];
        let granted = [0, 1].map(|queue| QueueId {
            topic: "t".into(),
            queue,
        });
        let named = granted_of(requested, &granted.into_iter().collect());
        assert_eq!(named, [queue("b", 0), queue("b-front-n0", 1)]);
    }
}
