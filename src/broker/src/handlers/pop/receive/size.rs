//! The size of a pop's response before it is read, for the memory of the node that forwards it.

use quorumlog_api::ClientRequest;
use quorumlog_protocol::filter::Filter;
use quorumlog_store::ReadLimits;
use quorumlog_store::format::pop::PopQueue;
use quorumlog_store::state::popped::Available;

use super::{Plan, filter_of, source_of};
use crate::handlers::pop::{Pops, rules};
use crate::routing::request::Request;

/// The most queues with messages that an estimate examines.
const QUEUES_MAX: usize = 8;

/// Estimates the bytes of records with which the leader would respond to a pop now.
pub(crate) async fn expected_bytes(node: &Pops, request: &Request) -> Option<usize> {
    let ClientRequest::Pop(args) = &request.body else {
        return None;
    };
    let limits = rules::limits(args.max_messages).ok()?;
    let source = source_of(node, args);
    let plan = Plan::new(node, request, &source).ok()?;
    let filter = filter_of(node, args).ok()?;
    let is_new = |queue: &i32| {
        node.store
            .pop_offset(&source.group, &source.topic, *queue)
            .is_none()
    };
    let mut queues = plan.available();
    queues.extend(
        plan.queues
            .clone()
            .filter(is_new)
            .map(|id| plan.unread(PopQueue::Topic(id), limits)),
    );
    Some(plan.bytes(&queues, limits, &filter).await)
}

impl Plan<'_> {
    /// Returns the largest size of a response that begins with any of the first `queues`.
    async fn bytes(
        &self,
        queues: &[(PopQueue, Available)],
        limits: ReadLimits,
        filter: &Filter,
    ) -> usize {
        let mut sizes = Vec::new();
        let mut messages = 0;
        for (queue, available) in queues {
            let (from, count, filter) = match available {
                _ if sizes.len() == QUEUES_MAX => break,
                Available::From { offset, count } => (*offset, *count, filter),
                Available::Again(offsets) => (offsets[0], offsets.len(), &Filter::All),
                Available::NotBefore(_) => continue,
            };
            let messages_max = limits.messages_max.min(count);
            let own = ReadLimits {
                messages_max,
                ..limits
            };
            let read = self.queue_read(*queue, from, own, filter);
            if let bytes @ 1.. = read.bytes(self.node, self.request).await {
                sizes.push(bytes);
                messages += messages_max;
            }
        }
        let mixed =
            sizes.iter().sum::<usize>() * limits.messages_max / messages.max(limits.messages_max);
        sizes
            .into_iter()
            .fold(mixed.min(limits.bytes_max), usize::max)
    }
}
