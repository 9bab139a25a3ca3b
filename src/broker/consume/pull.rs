//! Pulls: reading a queue for a consumer, and waiting for what is not there yet. Whose subscription counts is
//! `subscription`'s; the decisions are `pull_rules`.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep_until};

use super::pull_rules::{PullAnswer, PullRefusal, answer, check, hold_time, limits};
use crate::broker::context::node::{Node, read_queue};
use crate::broker::context::offset_commits::OffsetKey;
use crate::broker::context::subscription::{filter_of, is_late};
use crate::cluster::Freshness;
use crate::cluster::endpoint::{Audience, Endpoint, Placement};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::{REPLY_WITHIN, Request};
use crate::protocol::codes::{request as code, response};
use crate::protocol::filter::Filter;
use crate::protocol::frame::Reply;
use crate::protocol::request::{PULL_COMMIT_OFFSET, Pull};
use crate::store::format::command::QueueId;
use crate::store::{Command, ReadLimits, ReadOutcome, SubscriptionGroupConfig};

/// What a pull may take, beside the time that it waits for a message.
pub const TIME_LIMIT: Duration = Duration::from_secs(5);
/// Longest frame of a pull that is held: it is kept meanwhile.
pub const HELD_FRAME_BYTES_MAX: usize = 128 * 1024;
/// How much longer a pull waits for a node that cannot tell whether there is nothing new: most often the next answer of a
/// majority is on its way.
const CERTAIN_WITHIN: Duration = Duration::from_millis(300);

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    route(code::PULL_MESSAGE, "PULL_MESSAGE"),
    route(code::LITE_PULL_MESSAGE, "LITE_PULL_MESSAGE"),
];

const fn route(code: i32, name: &'static str) -> Endpoint<Node> {
    Endpoint::read(
        code,
        name,
        Placement::SlaveRead,
        Audience::Client,
        |node, request| Box::pin(pull(node, request)),
    )
    .held(hold_wanted, TIME_LIMIT)
}

fn hold_wanted(request: &Request) -> Duration {
    let pull = Pull::read(&request.frame.header.ext);
    pull.ok()
        .and_then(|pull| hold_time(&pull))
        .unwrap_or_default()
}

/// A pull that passed its checks.
struct Plan {
    group: SubscriptionGroupConfig,
    topic: Arc<str>,
    queue: i32,
    limits: ReadLimits,
    filter: Filter,
    topic_sys_flag: i32,
}

async fn pull(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let pull = Pull::read(&request.frame.header.ext)
        .map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
    let group = pull.consumer_group;
    node.ensure_group(group, request).await?;
    let plan = plan(node, &pull, request)
        .map_err(|refusal| Refusal::NotHere(Box::new(refusal.reply())))?;
    if let Some(moved) = follow_reset(node, &pull, &plan).await? {
        return Ok(moved);
    }
    // How far the group is, for a client that asks for an offset below 0.
    let progress = if pull.queue_offset < 0 {
        node.store.consumer_offset(group, pull.topic, pull.queue_id)
    } else {
        None
    };
    let found = read(node, request, &plan, pull.queue_offset).await?;
    let found = found.where_group_is(progress);
    match found.code {
        response::PULL_OFFSET_MOVED => {
            let reply = found.reply(plan.topic_sys_flag, node.suggested_broker());
            Err(Refusal::NotHere(Box::new(reply)))
        }
        response::PULL_NOT_FOUND => hold(node, request, &pull, &plan, found).await,
        _ => Ok(reply(node, &plan, found)),
    }
}

/// What was found, and where to pull next.
fn reply(node: &Node, plan: &Plan, found: PullAnswer) -> Reply {
    let next = node.broker_for(&plan.group, &plan.topic, plan.queue, found.next);
    found.reply(plan.topic_sys_flag, next)
}

/// All checks in RocketMQ's order, then the filter; stores the offset that the pull commits.
fn plan(node: &Node, pull: &Pull<'_>, request: &Request) -> Result<Plan, PullRefusal> {
    let group = node.store.group(pull.consumer_group);
    let topic = node.store.topic(pull.topic);
    let peer: &dyn Display = match &request.client {
        Some(client) => &client.peer,
        None => &request.client_address,
    };
    let (group, topic) = check(pull, group, topic, peer)?;
    let registered = node.clients.registered(pull.consumer_group, pull.topic);
    let sql = node.live().property_filter;
    let filter = filter_of(pull, &registered, group.broadcast_enable, sql).or_else(|refusal| {
        let language = request.frame.header.language;
        let may_be_unheard = registered.awaits_subscriptions || !node.knows_all_clients();
        if is_late(&refusal, pull, language) && may_be_unheard {
            Ok(Filter::All)
        } else {
            Err(PullRefusal {
                code: refusal.code,
                remark: refusal.remark,
                forbidden: (refusal.code == response::NO_PERMISSION).then_some(4),
            })
        }
    })?;
    if pull.sys_flag & PULL_COMMIT_OFFSET != 0 && !request.was_delayed {
        let key = OffsetKey {
            group: pull.consumer_group.to_string(),
            topic: pull.topic.to_string(),
            queue: pull.queue_id,
        };
        node.offset_commits.commit_by_pull(&key, pull.commit_offset);
    }
    Ok(Plan {
        group,
        topic: Arc::from(pull.topic),
        queue: pull.queue_id,
        limits: limits(pull, request.forwarded_by.is_some()),
        filter,
        topic_sys_flag: topic.sys_flag,
    })
}

/// After a reset of the group's offset, sends its consumer there: once in any case, so that it drops what it holds, and again
/// until it comes, since a reply may be lost.
async fn follow_reset(node: &Node, pull: &Pull<'_>, plan: &Plan) -> Result<Option<Reply>, Refusal> {
    let (group, topic, queue) = (pull.consumer_group, pull.topic, pull.queue_id);
    if node.store.pending_reset(group, topic, queue).is_none() {
        return Ok(None);
    }
    // This node may lag behind the end of the reset. Boxed: every pull would carry the room for it.
    let deadline = Instant::now() + REPLY_WITHIN;
    Box::pin(node.cluster.read_barrier(deadline)).await?;
    let Some((offset, told)) = node.store.pending_reset(group, topic, queue) else {
        return Ok(None);
    };
    let arrived = told && pull.queue_offset == offset;
    let (min, max) = node.store.queue_bounds(topic, queue).unwrap_or((0, 0));
    let (group, topic) = (group.to_string(), topic.to_string());
    let command = Command::FollowReset {
        group,
        queue: QueueId { topic, queue },
        offset,
        arrived,
    };
    Box::pin(node.cluster.write(&command, deadline)).await?;
    let moved = PullAnswer {
        remark: "OFFSET_RESET",
        next: offset,
        ..answer(ReadOutcome::OutOfRange { min, max }, offset)
    };
    Ok((!arrived).then(|| moved.reply(plan.topic_sys_flag, node.suggested_broker())))
}

async fn read(
    node: &Node,
    request: &Request,
    plan: &Plan,
    from: i64,
) -> Result<PullAnswer, Refusal> {
    let (topic, queue, limits) = (plan.topic.clone(), plan.queue, plan.limits);
    let (store, filter, host) = (node.store.clone(), plan.filter.clone(), node.address());
    let read = move |wait| store.read(&topic, queue, from, limits, &filter, host, wait);
    let outcome = read_queue(node, request, read).await?;
    if let ReadOutcome::Found {
        records,
        count,
        next,
        ..
    } = &outcome
    {
        node.traffic.count(
            &plan.group.name,
            &plan.topic,
            *count,
            records.len(),
            Some((queue, *next)),
        );
    } else {
        node.traffic.count_miss();
    }
    Ok(answer(outcome, from))
}

/// Waits for a message, as long as the client lets it: for its queue to grow, for its time to be up, or for this node to
/// lose the right to say that there is nothing.
async fn hold(
    node: &Node,
    request: &Request,
    pull: &Pull<'_>,
    plan: &Plan,
    found: PullAnswer,
) -> Result<Reply, Refusal> {
    let until = request.arrived + hold_wanted(request).min(request.hold_max);
    let held = if Instant::now() < until && request.frame.raw.len() <= HELD_FRAME_BYTES_MAX {
        node.long_polls.hold(&plan.topic, plan.queue)
    } else {
        None
    };
    let Some(held) = held else {
        return nothing_new(node, request, plan, found.next).await;
    };
    let mut from = found.next;
    // One that comes so late is held as long as its connection is open.
    let stopping = node.stopping().now_or_never().is_some();
    while Instant::now() < until {
        let grown = held.grown();
        // A client may hold thousands of pulls: one large message would be copied for each of them at once, whether it
        // reads its replies or not.
        if let Some(client) = request
            .client
            .as_ref()
            .filter(|client| client.is_backlogged())
        {
            client.wait_drained().await;
        }
        if let Some(moved) = follow_reset(node, pull, plan).await? {
            return Ok(moved);
        }
        let end = node.store.queue_bounds(&plan.topic, plan.queue);
        if end.is_some_and(|(_, end)| end != from) {
            let found = read(node, request, plan, from).await?;
            if !is_nothing(&found) {
                return Ok(reply(node, plan, found));
            }
            from = found.next;
            tokio::task::yield_now().await;
            continue;
        }
        tokio::select! {
            () = grown => {}
            () = sleep_until(until) => break,
            () = node.stopping(), if !stopping => return Ok(ask_again(node, plan, from)),
            () = node.cluster.becomes_outdated() => {
                return match node.cluster.freshness() {
                    // The next pull is passed on.
                    Freshness::NotServing if request.client.is_some() => Ok(ask_again(node, plan, from)),
                    _ => Err(outdated()),
                };
            }
        }
    }
    nothing_new(node, request, plan, from).await
}

/// Committed messages are right whoever serves them; that there is nothing new can only be said by a node that would know.
async fn nothing_new(
    node: &Node,
    request: &Request,
    plan: &Plan,
    from: i64,
) -> Result<Reply, Refusal> {
    let certain = node.cluster.becomes_current(CERTAIN_WITHIN).await;
    let found = read(node, request, plan, from).await?;
    if found.code == response::SUCCESS || certain {
        Ok(reply(node, plan, found))
    } else {
        Err(outdated())
    }
}

/// Has the client pull again at once, maybe elsewhere; after an error it would wait for 3 s.
fn ask_again(node: &Node, plan: &Plan, from: i64) -> Reply {
    let (min, max) = node
        .store
        .queue_bounds(&plan.topic, plan.queue)
        .unwrap_or((0, 0));
    let nothing = ReadOutcome::NoneMatched {
        next: from,
        min,
        max,
    };
    answer(nothing, from).reply(plan.topic_sys_flag, node.suggested_broker())
}

fn is_nothing(found: &PullAnswer) -> bool {
    matches!(
        found.code,
        response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY
    )
}

fn outdated() -> Refusal {
    Refusal::NoQuorum("this node may no longer lead the group".to_string())
}
