//! Resets a consumer group's offsets while its consumers are running (`mqadmin resetOffsetByTime`).
//!
//! By default, a consumer receives the new offset in the reply to its next pull. With
//! `useServerSideResetOffset=false`, the leader sends the offsets to its connected consumers.

use quorumlog_api::{Failure, Language, Listener, Outcome, RequestKind, ServerCommand};
use quorumlog_protocol::body::{MessageQueue, offsets};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::header::SentExt;
use quorumlog_protocol::names::QUEUES_MAX;
use quorumlog_protocol::request::ResetOffset;
use quorumlog_raft::WriteKind;
use quorumlog_store::{Command, CommandOutcome, StoreError, WriteOutcome};

use super::Admin;
use crate::handlers::context::errors::truncate_for_remark;
use crate::handlers::retention::protection::admit_hold;
use crate::routing::endpoint::{Audience, Endpoint, Prepared, needs};
use crate::routing::request::Request;
use crate::routing::write::Write;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[Endpoint {
    outcome_bytes: QUEUES_MAX as usize * size_of::<(i32, i64)>(),
    effect: &announce,
    ..Endpoint::read_then_write(
        RequestKind::Admin(code::INVOKE_BROKER_TO_RESET_OFFSET),
        WriteKind::State,
        Audience::Admin(needs::reset_offsets),
        &|node, request| Box::pin(prepare(node, request)),
        &answer,
    )
}];

async fn prepare(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let asked = ResetOffset::read(&request.frame().header.ext)?;
    // Tools send the request to every broker name of a route, and the reset must happen only once.
    if request.caller.listener == Listener::WriteFront {
        return Ok(reply(&[]).into());
    }
    let queues = queues(node, &asked)?;
    let mut offsets = match (asked.queue_id, asked.offset) {
        (Some(queue), Some(offset)) => {
            let (min, max) = node
                .store
                .queue_bounds(asked.topic, queue)
                .unwrap_or((0, 0));
            if !(min..=max).contains(&offset) {
                let remark =
                    format!("Target offset {offset} not in consume queue range [{min}-{max}]");
                return Err((response::SYSTEM_ERROR, remark).into());
            }
            vec![(queue, offset)]
        }
        _ => offsets_by_time(node, request, &asked, queues).await?,
    };
    let is_forced = node.live().reset_by_pull || asked.force;
    // Behind a group address, most consumers have no connection over which the leader could call
    // them.
    let by_pull = node.live().reset_by_pull || node.config.group_address.is_some();
    if !is_forced {
        for (queue, offset) in &mut offsets {
            let consumed = node.store.consumer_offset(asked.group, asked.topic, *queue);
            *offset = consumed.unwrap_or(*offset).min(*offset);
        }
    }
    let (group, topic) = (asked.group.to_string(), asked.topic.to_string());
    let command = Command::ResetOffsets {
        group,
        topic,
        offsets,
        by_pull,
    };
    Ok(Prepared::Write(Write {
        guards: vec![admit_hold(&node.retention)?],
        ..command.into()
    }))
}

/// Returns the ids of the queues to reset. Fails if the topic, group or queue does not exist.
fn queues(node: &Admin, asked: &ResetOffset<'_>) -> Result<Vec<i32>, (i32, String)> {
    let Some(topic) = node.store.topic(asked.topic) else {
        let remark = format!("Topic {} does not exist", truncate_for_remark(asked.topic));
        return Err((response::TOPIC_NOT_EXIST, remark));
    };
    if node.store.group(asked.group).is_none() {
        let remark = format!("Group {} does not exist", truncate_for_remark(asked.group));
        return Err((response::SUBSCRIPTION_GROUP_NOT_EXIST, remark));
    }
    match asked.queue_id {
        None if topic.read_queues == 0 => {
            Err((response::SYSTEM_ERROR, "No queues to reset.".into()))
        }
        None => Ok((0..topic.read_queues as i32).collect()),
        Some(queue) if (queue as u32) < topic.read_queues.max(topic.write_queues) => {
            Ok(vec![queue])
        }
        Some(queue) => {
            let remark = format!("queueId[{queue}] is illegal, topic:[{}]", topic.name);
            Err((response::INVALID_PARAMETER, remark))
        }
    }
}

async fn offsets_by_time(
    node: &Admin,
    request: &Request,
    asked: &ResetOffset<'_>,
    queues: Vec<i32>,
) -> Result<Vec<(i32, i64)>, Failure> {
    let (topic, time) = (asked.topic.to_string(), asked.timestamp);
    let store = node.store.clone();
    let find = move |queue: i32| -> Result<(i32, i64), StoreError> {
        let offset = match store.queue_bounds(&topic, queue) {
            None => 0,
            Some((_, end)) if time < 0 => end,
            Some(_) => store.offset_by_time(&topic, queue, time, false)?,
        };
        Ok((queue, offset))
    };
    node.disk_reads.query_each(request, queues, find).await
}

fn answer(node: &Admin, request: &Request, outcome: WriteOutcome) -> Outcome {
    let WriteOutcome::Command(CommandOutcome::Reset { offsets, .. }) = outcome else {
        let remark = "the topic, one of its queues or the group was deleted during the reset";
        return Err((response::TOPIC_NOT_EXIST, remark.to_string()).into());
    };
    let asked = ResetOffset::read(&request.frame().header.ext)?;
    Ok(reply(&table(node, &asked, &offsets)).into())
}

/// Calls the consumers, unless their pulls redirect them.
fn announce(node: &Admin, request: &Request, outcome: &WriteOutcome) {
    if let WriteOutcome::Command(CommandOutcome::Reset { offsets, by_pull }) = outcome
        && !by_pull
        && let Ok(asked) = ResetOffset::read(&request.frame().header.ext)
    {
        notify_members(node, &asked, &table(node, &asked, offsets));
    }
}

fn table(
    node: &Admin,
    asked: &ResetOffset<'_>,
    offsets: &[(i32, i64)],
) -> Vec<(MessageQueue, i64)> {
    let queue = |queue_id| MessageQueue {
        broker_name: node.config.broker_name.clone(),
        queue_id,
        topic: asked.topic.to_string(),
    };
    offsets
        .iter()
        .map(|(id, offset)| (queue(*id), *offset))
        .collect()
}

fn reply(table: &[(MessageQueue, i64)]) -> Reply {
    Reply::new(response::SUCCESS).with_body(offsets::of_reset(table))
}

fn notify_members(node: &Admin, asked: &ResetOffset<'_>, table: &[(MessageQueue, i64)]) {
    let mut ext = SentExt::new();
    ext.push("topic", asked.topic);
    ext.push("group", asked.group);
    ext.push("timestamp", asked.timestamp);
    ext.push("isForce", asked.force);
    let (map, list) = (offsets::of_reset(table), offsets::of_reset_as_list(table));
    for member in node.clients.registry().connected_consumers(asked.group) {
        let body = if member.caller.sdk.language == Language::CPP {
            &list
        } else {
            &map
        };
        member.channel.push(ServerCommand::Admin {
            code: code::RESET_CONSUMER_CLIENT_OFFSET,
            ext: ext.clone(),
            body: body.clone().into(),
        });
    }
}
