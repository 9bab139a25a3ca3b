//! Pull consumption with long polling.
//!
//! Any node that serves reads may return committed messages. Only a node with current state may
//! report that there is no new message. A slave without a master and a remote replica count as
//! current. Without a leader, they serve pulls without the writes that pulls otherwise cause.
//! `subscription` selects the filter, and `rules` holds the checks and limits.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{
    Cause, ClientRequest, ClientResponse, CommitOffsetRequest, Failure, Listener, Outcome,
    PullRequest, PullResponse, PullStatus, REPLY_WITHIN,
};
use quorumlog_limits::Resource;
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::names::{is_retry_topic, is_system_group};
use quorumlog_store::format::command::QueueId;
use quorumlog_store::{Command, ReadLimits, ReadOutcome, SubscriptionGroupConfig};
use tokio::time::{Instant, sleep_until};

use super::rules::{check, check_access, limits, response as to_response};
use super::{Pulls, first_offset};
use crate::handlers::clients::subscription::{filter_of, may_serve_unfiltered};
use crate::handlers::context::errors::no_room_for_offset;
use crate::handlers::context::{QueueRead, Unserved};
use crate::routing::Freshness;
use crate::routing::endpoint::{Endpoint, client};
use crate::routing::request::Request;

/// The time limit of a pull, not counting its long poll.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(5);
/// The extra time that an empty pull waits for the node's state to become current. A lapsed lease
/// is usually renewed within this time.
const FRESHNESS_WAIT: Duration = Duration::from_millis(300);

pub(super) const ENDPOINTS: &[Endpoint<Pulls>] =
    &[client!(Pull => read async pull, SlaveRead).within(TIME_LIMIT)];

/// A validated pull.
struct Plan {
    group: SubscriptionGroupConfig,
    topic: Arc<str>,
    queue: i32,
    limits: ReadLimits,
    filter: Filter,
    topic_sys_flag: i32,
}

impl Plan {
    /// Returns whether a read has stopped at `from`, before a message of another member.
    fn is_paused(&self, found: &PullResponse, from: i64) -> bool {
        matches!(self.filter, Filter::Disputed(_))
            && (found.status, found.next) == (PullStatus::NoMatch, from)
    }
}

/// Commits the consumer offset that a local client's pull carries. This is best effort: the pull
/// does not wait for it, and clients also send explicit commits.
pub(crate) fn commit_offset(node: &Pulls, request: &Request) {
    let pull = match &request.body {
        ClientRequest::Pull(pull) if pull.commit_offset.is_some_and(|offset| offset >= 0) => pull,
        ClientRequest::CommitOffset(commit) => return node.offsets.note_commit(commit),
        _ => return,
    };
    let (store, group, topic, queue) = (&node.store, &pull.group, &pull.topic, pull.queue);
    let from = request.caller.address;
    // The point is read first. Otherwise it could include a reset or a deletion that the checks
    // below have missed, and apply would not drop the outdated offset.
    let pulled_after = node.routing.applied_point();
    let is_valid = check_port(request).is_ok()
        && check(pull, store.group(group), store.topic(topic), from).is_ok();
    if is_valid && store.pending_reset(group, topic, queue).is_none() {
        let commit = CommitOffsetRequest {
            group: group.to_string(),
            topic: topic.to_string(),
            queue,
            offset: pull.commit_offset,
            pulled_after: Some(pulled_after),
        };
        node.offsets.commit(commit, request.caller);
    }
}

/// Refuses a pull at a write front. A reader that takes the front for another broker would receive
/// every message again, and RocketMQ's name server lists read queues there.
fn check_port(request: &Request) -> Result<(), Failure> {
    if request.caller.listener != Listener::WriteFront {
        return Ok(());
    }
    let remark = "a write front serves no pulls: read the queues of the group's own broker name";
    Err(Cause::TopicForbidden.refusal(remark.to_string()))
}

async fn pull(node: &Pulls, request: &Request, pull: &PullRequest) -> Outcome {
    check_port(request)?;
    // A system group exists without having been created, so tools can read without a majority.
    if !node.routing.is_detached()
        && let Err(refusal) = node.ensure_group(&pull.group, request).await
        && !is_system_group(&pull.group)
    {
        return Err(refusal);
    }
    // This precedes the checks, because the retry topic may not exist before retries move there.
    if node.store.is_switch_to_pull(&pull.group, &pull.topic)
        && !node.routing.leadership().is_lost()
        && !node.routing.is_detached()
    {
        // The future is boxed to keep the future of an ordinary pull small.
        Box::pin(switch_to_pull(node, request, pull)).await;
    }
    let plan = plan(node, pull, request).map_err(Failure::not_here)?;
    check_offset_fits(node, request, pull)?;
    if let Some(moved) = follow_reset(node, pull, &plan).await? {
        return Ok(moved);
    }
    first_offset::store(node, request, pull);
    // The future is boxed to keep the future of an ordinary pull small.
    if waits_for_replication(node, request, pull)
        && !Box::pin(node.routing.reaches_read_index(request.long_poll())).await
    {
        return Ok(retry_immediately(node, &plan, pull.offset));
    }
    let mut found = read(node, request, &plan, pull.offset, usize::MAX).await?;
    if found.status.is_caught_up() || plan.is_paused(&found, pull.offset) {
        return long_poll(node, request, pull, &plan, found.next).await;
    }
    if !found.status.is_offset_moved() {
        return Ok(respond(node, &plan, found));
    }
    // Java's orderly consumers before 4.9 pull from -1 if their offset query failed, and adopt the
    // returned offset. RocketMQ returns the first offset, so they would consume everything again.
    if pull.offset < 0
        && let Some(offset) = node
            .store
            .consumer_offset(&pull.group, &pull.topic, pull.queue)
    {
        found.next = offset.clamp(found.min, found.max.max(found.min));
    }
    let resumed = node
        .store
        .resume_offset(&pull.group, &pull.topic, pull.queue, pull.offset);
    let kept = || node.store.kept_start(&pull.group, &pull.topic, pull.queue);
    let resumed = resumed.or_else(|| kept().filter(|_| pull.offset > found.max));
    found.next = resumed.unwrap_or(found.next);
    // The first offset of a queue never decreases, so the master has deleted these messages too. An
    // offset beyond the end may be valid at the master.
    if found.status == PullStatus::OffsetTooSmall && node.routing.is_detached() {
        return Ok(respond(node, &plan, found));
    }
    Err(Failure::NotHere(Box::new(Ok(redirect(node, &plan, found)))))
}

/// Returns whether a long poll is ahead of a remote replica, and should wait for the replica.
///
/// The offset may come from the leader. If its pulls were forwarded, the consumer would stay ahead,
/// and each message would cross the link twice. The catch-up after a start is too long for a wait.
fn waits_for_replication(node: &Pulls, request: &Request, pull: &PullRequest) -> bool {
    if request.long_poll().is_zero() || !node.routing.serves_site() {
        return false;
    }
    let bounds = node.store.queue_bounds(&pull.topic, pull.queue);
    let end = bounds.map_or(0, |(_, end)| end);
    pull.offset > end && node.routing.verdict().local_reads.is_ok()
}

/// Refuses a pull if a limit would reject the consumer's first commit in the queue.
///
/// Commits are one-way, so the client would not notice. After its next restart, it would start at
/// `consumeFromWhere`, and repeat or skip messages.
fn check_offset_fits(node: &Pulls, request: &Request, pull: &PullRequest) -> Result<(), Failure> {
    let growth = node
        .store
        .offset_growth(&pull.group, &pull.topic, &[pull.queue]);
    let has_offset = growth.iter().all(|(_, amount)| *amount == 0);
    // A retry topic without an offset is read from its start, so no retry is skipped.
    if has_offset || is_system_group(&pull.group) || is_retry_topic(&pull.topic) {
        return Ok(());
    }
    // Broadcasting consumers store no offsets, and pull consumers may keep theirs elsewhere.
    let registered = node.clients.registry().registered(&pull.group, &pull.topic);
    if registered.broadcasting || !(registered.is_push || pull.commit_offset.is_some()) {
        return Ok(());
    }
    for (resource, amount) in growth {
        check_growth(node, request, resource, amount)?;
    }
    Ok(())
}

/// Checks that the client of `request` may store `amount` more of a resource.
fn check_growth(
    node: &Pulls,
    request: &Request,
    resource: Resource,
    amount: u64,
) -> Result<(), Failure> {
    let quota = node.routing.limits.stored(resource);
    if amount == 0 || quota.admits_any_owner(amount) {
        return Ok(());
    }
    // Only the leader knows the client's share.
    let leader = node.routing.leadership().leader();
    if leader.is_some_and(|leader| leader != node.id()) {
        let remark = format!("{} is nearly reached", resource.key());
        return Err(Failure::Busy(remark).not_here());
    }
    quota
        .check(request.caller.owner(), amount)
        .map_err(|exceeded| no_room_for_offset(request, exceeded))
}

/// Records that a group pulls a topic that it has popped, so that its retries reach the puller. A
/// failure does not fail the pull, because the next pull tries again.
async fn switch_to_pull(node: &Pulls, request: &Request, pull: &PullRequest) {
    let command = Command::SwitchToPull {
        group: pull.group.to_string(),
        topic: pull.topic.to_string(),
    };
    let deadline = request.deadline.min(request.arrived + REPLY_WITHIN);
    if let Err(error) = node.routing.write(&command, deadline).await {
        tracing::debug!(%error, "cannot record that a POP group has switched to pull");
    }
}

/// Completes a response, suggesting the replica that should serve the next offset.
fn respond(node: &Pulls, plan: &Plan, found: PullResponse) -> ClientResponse {
    ClientResponse::Pull(PullResponse {
        topic_sys_flag: plan.topic_sys_flag,
        suggested_broker: node.broker_for(&plan.group, &plan.topic, plan.queue, found.next),
        ..found
    })
}

/// Completes a response that sends the consumer's next pull to the leader.
fn redirect(node: &Pulls, plan: &Plan, found: PullResponse) -> ClientResponse {
    ClientResponse::Pull(PullResponse {
        topic_sys_flag: plan.topic_sys_flag,
        suggested_broker: node.suggested_broker(),
        ..found
    })
}

/// Validates a pull in RocketMQ's order of checks and selects its filter.
fn plan(node: &Pulls, pull: &PullRequest, request: &Request) -> Result<Plan, Failure> {
    let may_lack_group = node.routing.has_no_master() || node.routing.serves_site();
    let group = if may_lack_group || is_system_group(&pull.group) {
        node.group_or_new(&pull.group).ok()
    } else {
        node.store.group(&pull.group)
    };
    let topic = node.store.topic(&pull.topic);
    let (group, topic) = check(pull, group, topic, request.caller.address)?;
    let registered = node.clients.registry().registered(&pull.group, &pull.topic);
    let live = node.live();
    let sql = live.property_filter;
    let filter = filter_of(pull, &registered, group.broadcast_enable, sql).or_else(|refusal| {
        let language = request.caller.sdk.language;
        let heartbeat_outstanding = || {
            !node.knows_all_clients() || node.clients.registry().awaits_subscriptions(&pull.group)
        };
        if may_serve_unfiltered(&refusal, pull, language) && heartbeat_outstanding() {
            Ok(Filter::All)
        } else {
            Err(refusal)
        }
    })?;
    let filter = match registered.has_conflict {
        true => node.clients.filter_in_conflict(request, pull, filter),
        false => node.clients.filter_in_agreement(request, pull, filter),
    };
    Ok(Plan {
        group,
        topic: Arc::from(pull.topic.as_str()),
        queue: pull.queue,
        limits: limits(pull, request.forwarded_by.is_some(), live.pull_messages_max),
        filter,
        topic_sys_flag: topic.sys_flag,
    })
}

/// Returns a response that makes the client repeat a pull at the same offset.
pub(crate) fn unmoved(node: &Pulls, request: &Request) -> Outcome {
    let pull: &PullRequest = request.payload();
    let plan = plan(node, pull, request)?;
    Ok(retry_immediately(node, &plan, pull.offset))
}

/// Fails if the group or the topic has lost its permission while a pull has waited.
fn check_still_permitted(node: &Pulls, plan: &Plan) -> Result<(), Failure> {
    let (group, topic) = (&plan.group.name, &plan.topic);
    match check_access(
        group,
        topic,
        node.store.group(group),
        node.store.topic(topic),
    ) {
        Err(refusal)
            if matches!(
                refusal.cause(),
                Some(Cause::GroupForbidden | Cause::TopicForbidden)
            ) =>
        {
            Err(refusal)
        }
        _ => Ok(()),
    }
}

/// Estimates the bytes of records with which the leader would respond to a forwarded pull now.
pub(crate) async fn expected_bytes(node: &Pulls, request: &Request) -> Option<usize> {
    let pull: &PullRequest = request.payload();
    let plan = plan(node, pull, request).ok()?;
    let read = QueueRead {
        topic: plan.topic,
        queue: plan.queue,
        from: pull.offset,
        limits: limits(pull, true, node.live().pull_messages_max),
        filter: plan.filter,
    };
    Some(read.bytes(node, request).await)
}

/// Redirects the consumer to the new offset while an offset reset is pending.
///
/// The redirect is sent at least once, so the client drops its cached messages. It is repeated
/// until the client pulls from the new offset, because a response can be lost. Both steps are
/// writes, so a reset stays pending while this node is detached from its leader.
async fn follow_reset(
    node: &Pulls,
    pull: &PullRequest,
    plan: &Plan,
) -> Result<Option<ClientResponse>, Failure> {
    let (group, topic, queue) = (&pull.group, &pull.topic, pull.queue);
    if node.store.pending_reset(group, topic, queue).is_none() || node.routing.is_detached() {
        return Ok(None);
    }
    // This node may not have applied the end of the reset yet. The futures are boxed to keep the
    // future of an ordinary pull small.
    let deadline = Instant::now() + REPLY_WITHIN;
    match Box::pin(node.routing.read_barrier(deadline)).await {
        // A remote replica passes no barrier for as long as it lags.
        Err(refusal) if node.routing.serves_site() => return Err(refusal.not_here()),
        passed => passed?,
    }
    let Some((offset, notified)) = node.store.pending_reset(group, topic, queue) else {
        return Ok(None);
    };
    let arrived = notified && pull.offset == offset;
    let (min, max) = node.store.queue_bounds(topic, queue).unwrap_or((0, 0));
    let (group, topic) = (group.to_string(), topic.to_string());
    let command = Command::FollowReset {
        group,
        queue: QueueId { topic, queue },
        offset,
        arrived,
    };
    Box::pin(node.routing.write(&command, deadline)).await?;
    let moved = PullResponse {
        status: PullStatus::OffsetReset,
        next: offset,
        ..to_response(ReadOutcome::OutOfRange { min, max }, offset)
    };
    Ok((!arrived).then(|| redirect(node, plan, moved)))
}

/// Reads from the offset `from`, and waits for memory if necessary. Records of more than
/// `bytes_max` are deferred: the response is then empty.
async fn read(
    node: &Pulls,
    request: &Request,
    plan: &Plan,
    from: i64,
    bytes_max: usize,
) -> Result<PullResponse, Failure> {
    let mut memory = request.response_memory(&node.routing.limits);
    let queue = plan.queue;
    let mut read = QueueRead {
        topic: plan.topic.clone(),
        queue,
        from,
        limits: plan.limits,
        filter: plan.filter.clone(),
    };
    let mut outcome = loop {
        match read.run(node, request, &mut memory, 0, bytes_max).await {
            Ok(outcome) => break outcome,
            Err(Unserved::Refused(refusal)) => return Err(refusal),
            Err(Unserved::NeedsBytes(bytes)) if bytes > bytes_max => {
                return Ok(deferred(node, plan, from));
            }
            Err(Unserved::NeedsBytes(bytes)) => {
                node.wait_for_memory(request, &mut memory, bytes).await?;
                // Messages that have arrived during the wait must not cause another wait.
                read.limits.bytes_max = bytes.min(plan.limits.bytes_max);
            }
        }
    };
    if let ReadOutcome::Found {
        records,
        count,
        next,
        ..
    } = &mut outcome
    {
        memory.attach(records);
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
    Ok(to_response(outcome, from))
}

/// Returns an empty response although the queue has messages at `from`. The forwarding node or the
/// client then asks again immediately.
fn deferred(node: &Pulls, plan: &Plan, from: i64) -> PullResponse {
    let bounds = node.store.queue_bounds(&plan.topic, plan.queue);
    let (min, max) = bounds.unwrap_or((0, 0));
    PullResponse {
        next: from,
        ..to_response(ReadOutcome::AtEnd { min, max }, from)
    }
}

/// Waits until a matching message arrives, the long poll expires, or this node's state stops being
/// current.
async fn long_poll(
    node: &Pulls,
    request: &Request,
    pull: &PullRequest,
    plan: &Plan,
    mut from: i64,
) -> Outcome {
    let until = request.arrived + request.long_poll();
    if Instant::now() >= until {
        return final_read(node, request, plan, from).await;
    }
    let poll = node.long_polls.register(&plan.topic, plan.queue);
    // A pull that arrives during shutdown waits until its connection closes. An immediate empty
    // response would make the client poll in a tight loop.
    let stopping = node.routing.is_stopping();
    // The end of the conflict cancels a paused poll, like any change of the filters.
    let mut is_paused = false;
    while Instant::now() < until {
        let grown = poll.grown();
        if let Some(moved) = follow_reset(node, pull, plan).await? {
            return Ok(moved);
        }
        let end = node.store.queue_bounds(&plan.topic, plan.queue);
        if !is_paused && end.is_some_and(|(_, end)| end != from) {
            check_still_permitted(node, plan)?;
            let found = read(node, request, plan, from, request.bytes_max_after_wait()).await?;
            if found.status == PullStatus::Found
                || found.status.is_offset_moved()
                || found.is_deferred()
            {
                return Ok(respond(node, plan, found));
            }
            is_paused = plan.is_paused(&found, from);
            from = found.next;
            tokio::task::yield_now().await;
            continue;
        }
        tokio::select! {
            () = grown => {}
            () = sleep_until(until) => break,
            () = node.routing.stopping(), if !stopping => {
                return Ok(retry_immediately(node, plan, from));
            }
            cause = node.routing.becomes_outdated() => {
                return match cause {
                    // The client's next pull is forwarded to the leader.
                    Freshness::NotServing if request.channel.is_some() => {
                        Ok(retry_immediately(node, plan, from))
                    }
                    _ => unconfirmed(node, request, plan, from),
                };
            }
        }
    }
    final_read(node, request, plan, from).await
}

/// Ends a pull with a final read. Messages are always returned, but an empty result is returned
/// only if this node's state is current.
async fn final_read(node: &Pulls, request: &Request, plan: &Plan, from: i64) -> Outcome {
    let is_current = node.routing.becomes_current(FRESHNESS_WAIT).await;
    let mut found = read(node, request, plan, from, request.bytes_max_after_wait()).await?;
    // "No match" would make the client pull again without a pause.
    if plan.is_paused(&found, from) {
        found = deferred(node, plan, from);
    }
    if found.status == PullStatus::Found || is_current {
        Ok(respond(node, plan, found))
    } else {
        unconfirmed(node, request, plan, from)
    }
}

/// Ends an empty pull at a node whose state may be stale. If another node leads, it can respond.
fn unconfirmed(node: &Pulls, request: &Request, plan: &Plan, from: i64) -> Outcome {
    let remark = "this node cannot confirm that it has the latest messages";
    let refusal = Failure::Busy(remark.to_string());
    let refusal = node.routing.diagnose(refusal, request.arrived);
    let leader = node.routing.leadership().leader();
    if request.channel.is_none() || leader.is_none_or(|leader| leader == node.id()) {
        Err(refusal)
    } else if request.long_poll().is_zero() {
        Err(refusal.not_here())
    } else {
        // A forwarded pull would begin its long poll again, and exceed the client's timeout.
        Ok(retry_immediately(node, plan, from))
    }
}

/// Returns a response that makes the client pull again immediately, possibly from another node. An
/// error would pause the client for 3 s.
fn retry_immediately(node: &Pulls, plan: &Plan, from: i64) -> ClientResponse {
    let (min, max) = node
        .store
        .queue_bounds(&plan.topic, plan.queue)
        .unwrap_or((0, 0));
    let nothing = ReadOutcome::NoneMatched {
        next: from,
        min,
        max,
    };
    redirect(node, plan, to_response(nothing, from))
}
