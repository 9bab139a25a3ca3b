//! Broker-side rebalancing: assigns queues to the members of a consumer group, in pull or POP mode.

use std::collections::BTreeSet;

use quorumlog_api::{AssignmentResponse, ClientResponse, Outcome};
use quorumlog_protocol::body::{MessageModel, MessageQueue};
use quorumlog_protocol::names;
use quorumlog_protocol::pop::{Mode, QueryAssignment, RequestMode};

use super::Pulls;
use crate::handlers::clients::consumer_list::all_members;
use crate::handlers::context::long_poll::ANY_QUEUE;
use crate::handlers::naming::read_queues;
use crate::routing::endpoint::{Endpoint, client};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Pulls>] =
    &[client!(QueryAssignment => read async query, FreshOrSlave)];

async fn query(node: &Pulls, request: &Request, query: &QueryAssignment) -> Outcome {
    let mode = if names::is_retry_topic(&query.topic) {
        RequestMode::default()
    } else {
        node.store
            .request_mode(&query.consumer_group, &query.topic)
            .unwrap_or(node.live().request_mode)
    };
    let queues = queues_of(node, request, query, mode).await;
    Ok(ClientResponse::Assignment(AssignmentResponse {
        mode: mode.mode,
        queues: queues.map(Vec::from_iter).map_err(str::to_string),
    }))
}

/// Returns the queues of the requesting member. On an error the client keeps its current queues.
async fn queues_of(
    node: &Pulls,
    request: &Request,
    query: &QueryAssignment,
    mode: RequestMode,
) -> Result<BTreeSet<MessageQueue>, &'static str> {
    let queues = read_queues(&node.naming, &query.topic)
        .await
        .ok_or("the topic has no route")?;
    if query.message_model == MessageModel::Broadcasting {
        return Ok(queues);
    }
    let strategy = match query.strategy_name.as_str() {
        "AVG" => Strategy::Ranges,
        "AVG_BY_CIRCLE" => Strategy::Circle,
        _ => return Err("strategyName must be AVG or AVG_BY_CIRCLE"),
    };
    let members = all_members(&node.clients, request.caller, &query.consumer_group).await;
    if members.is_empty() {
        return Err("no member of the group has sent a heartbeat");
    }
    if mode.mode == Mode::Pop && (mode.share <= 0 || mode.share as usize + 1 >= members.len()) {
        return Ok(queues
            .into_iter()
            .map(|queue| MessageQueue {
                queue_id: ANY_QUEUE,
                ..queue
            })
            .collect());
    }
    let Ok(member) = members.binary_search(&query.client_id) else {
        return Ok(BTreeSet::new());
    };
    let allocation = Allocation {
        strategy,
        mode,
        queues: queues.len(),
        members: members.len(),
    };
    let own = queues
        .into_iter()
        .enumerate()
        .filter(|(queue, _)| allocation.assigns(*queue, member));
    Ok(own.map(|(_, queue)| queue).collect())
}

#[derive(Clone, Copy, Debug)]
enum Strategy {
    /// `AVG`: each member gets consecutive queues, and the first members get the remainder.
    Ranges,
    /// `AVG_BY_CIRCLE`: queues are assigned round-robin.
    Circle,
}

/// The inputs of an assignment. Queues and members are identified by their index in sorted order.
#[derive(Debug)]
struct Allocation {
    strategy: Strategy,
    mode: RequestMode,
    queues: usize,
    members: usize,
}

impl Allocation {
    fn owner(&self, queue: usize) -> usize {
        let (each, more) = (self.queues / self.members, self.queues % self.members);
        match self.strategy {
            Strategy::Circle => queue % self.members,
            Strategy::Ranges if queue < more * (each + 1) => queue / (each + 1),
            Strategy::Ranges => (queue - more) / each,
        }
    }

    fn assigns(&self, queue: usize, member: usize) -> bool {
        match self.mode.mode {
            Mode::Pull => self.owner(queue) == member,
            Mode::Pop if self.members > self.queues => queue == member % self.queues,
            Mode::Pop => {
                (self.owner(queue) + self.members - member) % self.members
                    <= self.mode.share as usize
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_match_the_client_side_strategies() {
        let table: [(_, _, _, &[&[usize]]); 5] = [
            (
                Strategy::Ranges,
                Mode::Pull,
                8,
                &[&[0, 1, 2], &[3, 4, 5], &[6, 7]],
            ),
            (Strategy::Ranges, Mode::Pull, 2, &[&[0], &[1], &[]]),
            (Strategy::Circle, Mode::Pull, 5, &[&[0, 3], &[1, 4], &[2]]),
            (Strategy::Ranges, Mode::Pop, 3, &[&[0, 1], &[1, 2], &[0, 2]]),
            (Strategy::Ranges, Mode::Pop, 2, &[&[0], &[1], &[0]]),
        ];
        for (strategy, mode, queues, expected) in table {
            let allocation = Allocation {
                strategy,
                mode: RequestMode { mode, share: 1 },
                queues,
                members: expected.len(),
            };
            for (member, expected) in expected.iter().enumerate() {
                let own: Vec<_> = (0..queues)
                    .filter(|queue| allocation.assigns(*queue, member))
                    .collect();
                assert_eq!(own, *expected, "{allocation:?}");
            }
        }
    }
}
