//! Commits of consumer offsets.

use quorumlog_api::{Cause, ClientResponse, CommitOffsetRequest, Failure, Outcome};
#[cfg(feature = "sabotage")]
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::format::command::QueueId;
use quorumlog_store::{Command, CommandOutcome, WriteOutcome};

use super::{Pulls, first_offset};
use crate::handlers::context::errors::truncate_for_remark;
use crate::handlers::retention::beginnings;
use crate::handlers::retention::offsets::admit_commit;
use crate::routing::endpoint::{Endpoint, Prepared, client};
use crate::routing::request::Request;
use crate::routing::write::Write;

pub(super) const ENDPOINTS: &[Endpoint<Pulls>] =
    &[client!(CommitOffset => write commit, State, committed)];

fn commit(
    node: &Pulls,
    request: &Request,
    args: &CommitOffsetRequest,
) -> Result<Prepared, Failure> {
    let offset = check_commit(node, args)?;
    // The Go client commits -1 for queues that it never consumed.
    if offset < 0 {
        return Ok(ClientResponse::Done.into());
    }
    let (group, topic, queue) = (args.group.clone(), args.topic.clone(), args.queue);
    let (offset, fence) = admit_commit(&node.retention, &group, &topic, queue, offset)?;
    // Idle consumers repeat their offsets every 5 s.
    let is_redundant = node.store.consumer_offset(&group, &topic, queue) == Some(offset);
    let command = match args.pulled_after {
        Some(point) if node.offsets.may_be_superseded(request, point) => {
            return Err(superseded());
        }
        Some(point) => Command::CommitPulled {
            group,
            queue: QueueId { topic, queue },
            offset,
            since: point.position,
        },
        None => {
            node.offsets.note_validated(request);
            Command::CommitOffset {
                group,
                topic,
                queue,
                offset,
            }
        }
    };
    // Fault injection: breaks the invariant that a committed offset survives a node failure.
    #[cfg(feature = "sabotage")]
    if sabotage::on(Sabotage::OffsetLocal) {
        node.store.apply_locally(command);
        return Ok(ClientResponse::Done.into());
    }
    let age_ms = || first_offset::starts_at_end(node, &args.group).then_some(0);
    let mut first = beginnings::record(node, &args.group, &args.topic, age_ms);
    let starts = first_offset::other_starts(node, args);
    let queues = Vec::from_iter(starts.iter().map(|(queue, _)| *queue).chain([args.queue]));
    let counted = node.charge_offsets(request, &args.group, &args.topic, &queues)?;
    first.extend(first_offset::ensure(args, starts));
    Ok(Prepared::Write(Write {
        first,
        guards: vec![Box::new((counted, fence))],
        is_redundant,
        ..command.into()
    }))
}

fn superseded() -> Failure {
    Failure::Busy("the offset may have changed since the pull".into())
}

/// Validates an offset commit, and returns its offset.
fn check_commit(node: &Pulls, args: &CommitOffsetRequest) -> Result<i64, Failure> {
    let group = truncate_for_remark(&args.group);
    let topic = truncate_for_remark(&args.topic);
    if node.store.group(&args.group).is_none() {
        let remark = format!("Group {group} not exist!");
        return Err(Cause::GroupNotFound.refusal(remark));
    }
    let Some(config) = node.store.topic(&args.topic) else {
        let remark = format!("Topic {topic} not exist!");
        return Err(Cause::TopicNotFound.refusal(remark));
    };
    let queues = config.read_queues.max(config.write_queues);
    if u32::try_from(args.queue).is_ok_and(|queue| queue >= queues) || args.queue < 0 {
        let remark = format!("queueId[{}] is illegal, topic:[{topic}]", args.queue);
        return Err(Cause::IllegalQueue.refusal(remark));
    }
    let missing = || Cause::InvalidParameter.refusal(format!("Offset is null, topic is {topic}"));
    args.offset.ok_or_else(missing)
}

fn committed(_: &Pulls, _: &Request, outcome: WriteOutcome) -> Outcome {
    let (cause, what) = match outcome {
        WriteOutcome::Command(CommandOutcome::NoSuchTopic) => (Cause::TopicNotFound, "topic"),
        WriteOutcome::Command(CommandOutcome::NoSuchGroup) => (Cause::GroupNotFound, "group"),
        WriteOutcome::Command(CommandOutcome::Gone) => return Err(superseded()),
        _ => return Ok(ClientResponse::Done),
    };
    Err(cause.refusal(format!(
        "the {what} was deleted while the offset was being committed"
    )))
}
