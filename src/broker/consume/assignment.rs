//! Queues that the broker shares out among a group's members, and whether they are pulled or popped.

use std::collections::BTreeSet;

use quorumlog_raft::WriteKind;

use super::consumer_list::all_members;
use crate::broker::context::errors::truncate_for_remark;
use crate::broker::context::long_poll::ANY_QUEUE;
use crate::broker::context::node::Node;
use crate::broker::naming::read_queues;
use crate::cluster::endpoint::{Audience, Endpoint, Placement, Prepared};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::Request;
use crate::cluster::write::Write;
use crate::protocol::body::{MessageModel, MessageQueue, from_json, json};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::protocol::names;
use crate::protocol::pop::{
    Assignment, Assignments, Mode, QueryAssignment, RequestMode, SetRequestMode,
};
use crate::store::Command;

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    Endpoint::read(
        code::QUERY_ASSIGNMENT,
        "QUERY_ASSIGNMENT",
        Placement::FreshRead,
        Audience::Client,
        |node, request| Box::pin(query(node, request)),
    ),
    Endpoint::write(
        code::SET_MESSAGE_REQUEST_MODE,
        "SET_MESSAGE_REQUEST_MODE",
        WriteKind::State,
        Audience::Admin,
        set_mode,
        |_, _, _, _| Ok(Reply::new(response::SUCCESS)),
    ),
];

fn set_mode(node: &Node, request: &Request) -> Result<Prepared, Refusal> {
    let SetRequestMode {
        topic,
        consumer_group: group,
        mode,
        pop_share_queue_num,
    } = from_json("a request mode", &request.frame.body)?;
    let mode = RequestMode {
        mode: mode.unwrap_or_default(),
        share: pop_share_queue_num.unwrap_or(0),
    };
    if names::is_retry_topic(&topic) {
        return Err((
            response::NO_PERMISSION,
            "retry topic is not allowed to set mode".to_string(),
        )
            .into());
    }
    if node.store.topic(&topic).is_none() {
        return Err((
            response::TOPIC_NOT_EXIST,
            format!("topic[{}] not exist", truncate_for_remark(&topic)),
        )
            .into());
    }
    Ok(Prepared::Write(Write {
        first: vec![Command::EnsureGroup(node.group_or_new(&group)?)],
        ..Command::SetRequestMode { group, topic, mode }.into()
    }))
}

async fn query(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked: QueryAssignment = from_json("a query for queues", &request.frame.body)?;
    let mode = if names::is_retry_topic(&asked.topic) {
        RequestMode::default()
    } else {
        node.store
            .request_mode(&asked.consumer_group, &asked.topic)
            .unwrap_or(node.live().request_mode)
    };
    let assigned = |message_queue| Assignment {
        message_queue,
        mode: mode.mode,
    };
    let (remark, queues) = match queues_of(node, request, &asked, mode).await {
        Ok(queues) => ("", Some(queues.into_iter().map(assigned).collect())),
        Err(why) => (why, None),
    };
    let reply = Reply::new(response::SUCCESS).with_body(json(&Assignments {
        message_queue_assignments: queues,
    }));
    Ok(if remark.is_empty() {
        reply
    } else {
        reply.with_remark(remark)
    })
}

/// The error says why the client is to keep what it has.
async fn queues_of(
    node: &Node,
    request: &Request,
    asked: &QueryAssignment,
    mode: RequestMode,
) -> Result<BTreeSet<MessageQueue>, &'static str> {
    let queues = read_queues(node, &asked.topic)
        .await
        .ok_or("the topic has no route")?;
    if asked.message_model == MessageModel::Broadcasting {
        return Ok(queues);
    }
    let strategy = match asked.strategy_name.as_str() {
        "AVG" => Strategy::Ranges,
        "AVG_BY_CIRCLE" => Strategy::Circle,
        _ => return Err("strategyName is AVG or AVG_BY_CIRCLE"),
    };
    let members = all_members(node, request, &asked.consumer_group).await;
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
    let Ok(member) = members.binary_search(&asked.client_id) else {
        return Ok(BTreeSet::new());
    };
    let sharing = Sharing {
        strategy,
        mode,
        queues: queues.len(),
        members: members.len(),
    };
    let own = queues
        .into_iter()
        .enumerate()
        .filter(|(queue, _)| sharing.gives(*queue, member));
    Ok(own.map(|(_, queue)| queue).collect())
}

#[derive(Clone, Copy, Debug)]
enum Strategy {
    /// Neighbouring queues for each member; the first members get one more.
    Ranges,
    /// One for each, round after round.
    Circle,
}

/// Queues and members go by their places in sorted order.
#[derive(Debug)]
struct Sharing {
    strategy: Strategy,
    mode: RequestMode,
    queues: usize,
    members: usize,
}

impl Sharing {
    fn owner(&self, queue: usize) -> usize {
        let (each, more) = (self.queues / self.members, self.queues % self.members);
        match self.strategy {
            Strategy::Circle => queue % self.members,
            Strategy::Ranges if queue < more * (each + 1) => queue / (each + 1),
            Strategy::Ranges => (queue - more) / each,
        }
    }

    fn gives(&self, queue: usize, member: usize) -> bool {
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
    fn queues_are_shared_out_as_clients_do_it() {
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
        for (strategy, mode, queues, wanted) in table {
            let sharing = Sharing {
                strategy,
                mode: RequestMode { mode, share: 1 },
                queues,
                members: wanted.len(),
            };
            for (member, wanted) in wanted.iter().enumerate() {
                let own: Vec<_> = (0..queues)
                    .filter(|queue| sharing.gives(*queue, member))
                    .collect();
                assert_eq!(own, *wanted, "{sharing:?}");
            }
        }
    }
}
