//! POP consumption: any member of a group receives messages from any queue, and the messages stay
//! invisible to the other members for a time.
//!
//! A pop runs on the leader. It waits for available messages, claims their queues, reads the
//! messages and proposes a `Pop` command. The client receives only the messages that the applied
//! command grants, so the next leader knows which messages are invisible. `acks` handles
//! acknowledgements, and `pop::retries` copies unacknowledged messages to the retry queue of
//! the group and topic. Every pop also reads that queue.

pub(super) mod size;

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::poll;
use parking_lot::Mutex;
use quorumlog_api::{
    ClientRequest, ClientResponse, Failure, NotificationRequest, NotificationResponse, Outcome,
    PeekRequest, PeekResponse, PopRequest, PopSource, REPLY_WITHIN,
};
use quorumlog_limits::{Resource, ResponseMemory};
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::message::split_records;
use quorumlog_raft::WriteKind;
use quorumlog_store::format::pop::{Pop, PopQueue, PopSelection};
use quorumlog_store::state::popped::Available;
use quorumlog_store::{
    Command, CommandOutcome, ReadLimits, ReadOutcome, SubscriptionGroupConfig, TopicConfig,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::claims::{NotBefore, QueueClaim, WaitQueue};
use super::priority::Ranking;
use super::renewal::holder_of;
use super::rules::{self, PoppedMessage};
use super::{Pops, first_offsets};
use crate::handlers::clients::subscription::{compile, expression_hash};
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::long_poll::{ANY_QUEUE, LongPoll};
use crate::handlers::context::{Proposing, QueueRead, Unserved};
use crate::handlers::pull::read::TIME_LIMIT;
use crate::handlers::pull::rules::{check_access, check_queue};
use crate::routing::endpoint::{Audience, Endpoint, client, needs};
use crate::routing::request::Request;
use crate::routing::router::PollClaim;

pub(super) const ENDPOINTS: &[Endpoint<Pops>] = &[
    Endpoint::pop(Audience::Client(needs::client), &|node, request| {
        Box::pin(pop(node, request, request.payload()))
    })
    .within(TIME_LIMIT),
    client!(Peek => read async peek, FreshRead),
    client!(Notification => read async notification, Leader).within(TIME_LIMIT),
];

/// Interval at which a waiting orderly pop checks whether it repeats an attempt.
const REPETITION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A pop, peek or notification request whose group, topic and queue are valid.
struct Plan<'a> {
    node: &'a Pops,
    request: &'a Request,
    source: &'a PopSource,
    queues: Range<i32>,
    retry_topic: String,
    /// The group's `retryMaxTimes`.
    retries_max: i32,
    /// The group's `consumeMessageOrderly`.
    is_orderly_group: bool,
    ranking: Option<Ranking>,
    /// The time at which the long poll ends.
    until: Instant,
    /// The queues whose next message only another member matches, with the offset of that message.
    paused: Mutex<BTreeMap<PopQueue, i64>>,
}

/// The long polls of a request: one on its topic, and one on its retry queue.
type LongPolls = [LongPoll; 2];

async fn pop(node: &Proposing<Pops>, request: &Request, args: &PopRequest) -> Outcome {
    let limits = rules::limits(args.max_messages)?;
    let source = source_of(node, args);
    let plan = Plan::check(node, request, &source).await?;
    let invisible_ms = rules::invisible_ms(args.invisible_ms)?;
    let filter = filter_of(node, args)?;
    // A peer's estimate of the response holds only for the first read of known offsets.
    let mut has_waited =
        first_offsets::ensure(node, request, &source, &plan.queues, args.start_at_first).await?;
    let mut memory = request.response_memory(&node.routing.limits);
    // The future is boxed to keep a waiting pop small.
    if plan.lacks_retries()
        && let Some(mut response) =
            Box::pin(plan.pop_expired(limits, invisible_ms, &mut memory)).await?
    {
        memory.attach(response.records_mut().expect("a pop has records"));
        return Ok(response);
    }
    let poll = plan.register_long_poll();
    let mut claim = enter(node, request, plan.source);
    // Urgent messages that the filter excludes must not keep the pop from the lower levels.
    let wanted = match plan.ranking.is_some() && filter != Filter::All {
        true => usize::MAX,
        false => limits.messages_max,
    };
    loop {
        let claims = {
            let mut claimed = pin!(plan.during_long_poll(plan.claim(&mut claim, &poll, wanted)));
            match poll!(&mut claimed) {
                Poll::Ready(claims) => claims,
                Poll::Pending => {
                    memory.release();
                    has_waited = true;
                    claimed.await
                }
            }
        };
        let Some(claims) = claims else { break };
        let bytes_max = match has_waited {
            true => request.bytes_max_after_wait(),
            false => usize::MAX,
        };
        let read = plan.read(claims, limits, &filter, &mut memory, bytes_max);
        // The read has a timeout because other pops wait for the claimed queues.
        let Ok(read) = timeout(REPLY_WITHIN, read).await else {
            break;
        };
        let (selections, messages) = match read {
            Ok(read) => read,
            Err(Unserved::Refused(refusal)) => return Err(refusal),
            Err(Unserved::NeedsBytes(bytes)) if bytes > bytes_max => {
                // The follower asks again only if messages remain, and a redelivery is not counted.
                let remaining = plan.remaining().max(1);
                return Ok(rules::response(
                    &request.caller,
                    &plan.pop_now(invisible_ms),
                    &[],
                    remaining,
                ));
            }
            Err(Unserved::NeedsBytes(bytes)) => {
                // Another member of the group may have the memory for these messages.
                claim.release();
                node.wait_for_memory(request, &mut memory, bytes).await?;
                if !plan.is_current() {
                    break;
                }
                continue;
            }
        };
        if selections.is_empty() && matches!(filter, Filter::Disputed(_)) {
            claim.release();
            continue;
        }
        let pop = Pop {
            holder: args.holder.as_deref().map(holder_of),
            ..plan.pop_now(invisible_ms)
        };
        let count = messages.len() as u64;
        let _counted = node.charge(Resource::PopInFlight, request, &pop.group, count)?;
        // A full response is the sign of a backlog.
        let is_full = messages.len() == limits.messages_max;
        let _pending = is_full.then(|| node.routing.limits.pacer.pending_pop());
        let popped = match propose_pop(node, request, &pop, selections, messages).await {
            Ok(popped) => popped,
            // An error pauses the client for 3 s. The empty response is true only if no copy of
            // this pop can have taken messages.
            Err(Failure::NotLeader { .. })
                if request.forwarded_id.is_none_or(|id| id.repeats == 0) =>
            {
                break;
            }
            Err(refusal) => return Err(refusal),
        };
        claim.release();
        if !popped.is_empty() {
            let bytes = popped.iter().map(|popped| popped.message.len()).sum();
            node.traffic
                .count(&pop.group, &pop.topic, popped.len(), bytes, None);
        }
        if !popped.is_empty() || Instant::now() >= plan.until {
            let mut response = rules::response(&request.caller, &pop, &popped, plan.remaining());
            memory.attach(response.records_mut().expect("a pop has records"));
            return Ok(response);
        }
        memory.release();
        has_waited = true;
    }
    let pop = plan.pop_now(invisible_ms);
    Ok(rules::response(
        &request.caller,
        &pop,
        &[],
        plan.remaining(),
    ))
}

/// Returns the empty response to a pop.
pub(crate) fn unmoved(node: &Pops, request: &Request) -> Outcome {
    let args: &PopRequest = request.payload();
    let source = source_of(node, args);
    let plan = Plan::new(node, request, &source)?;
    let pop = plan.pop_now(rules::invisible_ms(args.invisible_ms)?);
    Ok(rules::response(
        &request.caller,
        &pop,
        &[],
        plan.remaining(),
    ))
}

/// Returns the source of a pop, with the order that its group requires.
fn source_of(node: &Pops, args: &PopRequest) -> PopSource {
    let is_orderly_group = || {
        let group = node.store.group(&args.source.group);
        group.is_some_and(|group| group.orderly)
    };
    PopSource {
        orderly: args.source.orderly || (args.follows_group_order && is_orderly_group()),
        ..args.source.clone()
    }
}

fn filter_of(node: &Pops, args: &PopRequest) -> Result<Filter, Failure> {
    if args.expression.is_empty() {
        return Ok(Filter::All);
    }
    let sql = node.live().property_filter;
    let own = compile(&args.expression_type, &args.expression, sql)?;
    Ok(node.clients.filter_of_pop(args, own))
}

/// Adds a request to the wait queue of the requests that can take the same messages.
fn enter<'a>(node: &'a Pops, request: &Request, source: &PopSource) -> QueueClaim<'a> {
    let filter = match &request.body {
        ClientRequest::Pop(pop) => expression_hash(&pop.expression_type, &pop.expression),
        _ => 0,
    };
    node.claims.enter(&node.long_polls, source, filter)
}

/// Proposes the `Pop` command and returns the messages that it granted.
async fn propose_pop(
    node: &Proposing<Pops>,
    request: &Request,
    pop: &Pop,
    selections: Vec<PopSelection>,
    messages: Vec<Bytes>,
) -> Result<Vec<PoppedMessage>, Failure> {
    let command = match request.forwarded_id {
        Some(id) => Command::ForwardedPop(id, pop.clone(), selections),
        None => Command::Pop(pop.clone(), selections),
    };
    let begun = Instant::now();
    let diagnose = |refusal| node.routing.diagnose(refusal, begun);
    let outcome = node.proposer.command(begun + REPLY_WITHIN, &command).await;
    let CommandOutcome::Popped(retries) = outcome.map_err(diagnose)? else {
        let why = "the forwarding node no longer awaits this pop";
        return Err(diagnose(Failure::Busy(why.into())));
    };
    assert_eq!(
        retries.len(),
        messages.len(),
        "each message of a pop has an outcome"
    );
    let popped = messages.into_iter().zip(retries);
    let granted = popped
        .filter_map(|(message, retries)| retries.map(|retries| PoppedMessage { message, retries }));
    Ok(granted.collect())
}

/// Returns messages that the group has not popped yet, without making them invisible.
async fn peek(node: &Pops, request: &Request, args: &PeekRequest) -> Outcome {
    let limits = rules::limits(args.max_messages)?;
    let plan = Plan::check(node, request, &args.source).await?;
    let unread = |queue| plan.unread(queue, limits);
    let mut memory = request.response_memory(&node.routing.limits);
    loop {
        let mut queues: Vec<_> = plan.pop_now(0).all_queues().map(unread).collect();
        if let Some(ranking) = plan.ranking {
            ranking.sort(&mut queues);
        }
        let read = plan.read(queues, limits, &Filter::All, &mut memory, usize::MAX);
        match read.await {
            Ok((_, messages)) => {
                let mut records = messages.concat().into();
                memory.attach(&mut records);
                let remaining = plan.remaining();
                return Ok(ClientResponse::Peek(PeekResponse { remaining, records }));
            }
            Err(Unserved::Refused(refusal)) => return Err(refusal),
            Err(Unserved::NeedsBytes(bytes)) => {
                node.wait_for_memory(request, &mut memory, bytes).await?
            }
        }
    }
}

/// Waits until a pop would return a message, or until the long poll ends.
async fn notification(node: &Pops, request: &Request, args: &NotificationRequest) -> Outcome {
    let plan = Plan::check(node, request, &args.0).await?;
    let claim = enter(node, request, plan.source);
    let poll = plan.register_long_poll();
    let found = plan.wait_for(&claim.wait_queue, &poll, || plan.check_available());
    Ok(ClientResponse::Notification(NotificationResponse {
        has_message: plan.during_long_poll(found).await.is_some(),
        polling_full: false,
    }))
}

/// Waits until this node's state has a message for a parked pop or notification request, or until
/// the request is no longer valid. A pop claims its queues as it does on the leader, so a message
/// does not wake all pops of a group.
pub(crate) async fn watch_parked(node: &Pops, request: Request) -> PollClaim<'_> {
    let (source, wanted) = match &request.body {
        ClientRequest::Pop(args) => {
            let limits = rules::limits(args.max_messages).ok()?;
            (source_of(node, args), Some(limits.messages_max))
        }
        ClientRequest::Notification(args) => (args.0.clone(), None),
        _ => return None,
    };
    let plan = Plan::new(node, &request, &source).ok()?;
    let poll = plan.register_long_poll();
    let mut claim = enter(node, &request, &source);
    if let Some(wanted) = wanted {
        plan.claim(&mut claim, &poll, wanted).await?;
    } else {
        plan.wait_for(&claim.wait_queue, &poll, || plan.check_available())
            .await?;
    }
    let claim: Box<dyn Send + '_> = Box::new(claim);
    Some(claim)
}

/// Returns the queue ids that a request covers with its group and its topic, after checking that
/// the group may consume the queues.
fn queues_of(
    node: &Pops,
    request: &Request,
    source: &PopSource,
) -> Result<(Range<i32>, SubscriptionGroupConfig, TopicConfig), Failure> {
    let group = node.store.group(&source.group);
    let topic = node.store.topic(&source.topic);
    let (group, topic) = check_access(&source.group, &source.topic, group, topic)?;
    let queues = match source.queue {
        ..0 => 0..topic.read_queues as i32,
        queue => {
            check_queue(queue, &topic, request.caller.address)?;
            queue..queue + 1
        }
    };
    Ok((queues, group, topic))
}

impl<'a> Plan<'a> {
    async fn check(
        node: &'a Pops,
        request: &'a Request,
        source: &'a PopSource,
    ) -> Result<Plan<'a>, Failure> {
        node.ensure_group(&source.group, request).await?;
        Plan::new(node, request, source)
    }

    /// Like [`Plan::check`], but never creates the group.
    fn new(
        node: &'a Pops,
        request: &'a Request,
        source: &'a PopSource,
    ) -> Result<Plan<'a>, Failure> {
        let (queues, group, topic) = queues_of(node, request, source)?;
        Ok(Plan {
            node,
            request,
            source,
            queues,
            retry_topic: rules::retry_topic(&source.group, &source.topic)?,
            retries_max: group.retry_max_times,
            is_orderly_group: group.orderly,
            ranking: Ranking::choose(&group, &topic),
            until: request.arrived + request.long_poll(),
            paused: Mutex::default(),
        })
    }

    fn register_long_poll(&self) -> LongPolls {
        let register = |topic: &str, queue| self.node.long_polls.register(&topic.into(), queue);
        [
            register(&self.source.topic, self.source.queue.max(ANY_QUEUE)),
            register(&self.retry_topic, 0),
        ]
    }

    fn pop_now(&self, invisible_ms: i64) -> Pop {
        let source = self.source;
        let attempt = source.attempt.as_deref().map(attempt_hash);
        Pop {
            group: source.group.to_string(),
            topic: source.topic.to_string(),
            queues: self.queues.clone(),
            pop_ms: self.node.wall_time_ms(),
            now_ms: self.node.log_time_ms(),
            invisible_ms,
            orderly: source.orderly.then_some(self.retries_max),
            // A pop that is forwarded again gets the messages of its earlier copy.
            attempt: attempt.or(self.request.forwarded_id.map(|id| id.request)),
            holder: None,
        }
    }

    /// Returns the stored topic and the id of a queue.
    fn locate(&self, queue: PopQueue) -> (&str, i32) {
        match queue {
            PopQueue::Topic(id) => (&self.source.topic, id),
            PopQueue::Retry => (&self.retry_topic, 0),
        }
    }

    /// Returns a claim of the messages that the group has not popped from a queue.
    fn unread(&self, queue: PopQueue, limits: ReadLimits) -> (PopQueue, Available) {
        let (offset, count) = (self.offset(queue), limits.messages_max);
        (queue, Available::From { offset, count })
    }

    /// Describes a read of a queue.
    fn queue_read(
        &self,
        queue: PopQueue,
        from: i64,
        limits: ReadLimits,
        filter: &Filter,
    ) -> QueueRead {
        let filter = match queue {
            PopQueue::Topic(_) => filter.clone(),
            PopQueue::Retry => filter.for_retries(),
        };
        let (topic, queue) = self.locate(queue);
        QueueRead {
            topic: topic.into(),
            queue,
            from,
            limits,
            filter,
        }
    }

    /// Returns the availability of each queue. Without a ranking, the order rotates every ms, so no
    /// queue starves.
    fn available(&self) -> Vec<(PopQueue, Available)> {
        let pop = self.pop_now(0);
        let mut available = self.node.store.available(&pop);
        let paused = self.paused.lock();
        available.retain(|(queue, found)| {
            !matches!(found, Available::From { offset, .. } if paused.get(queue) == Some(offset))
        });
        let first = pop.now_ms as usize % available.len().max(1);
        match self.ranking {
            Some(ranking) => ranking.sort(&mut available),
            None => available.rotate_left(first),
        }
        available
    }

    /// Checks that a pop would return a message now.
    fn check_available(&self) -> Result<(), NotBefore> {
        let store = &self.node.store;
        let PopSource { group, topic, .. } = self.source;
        let is_new = |queue: &i32| store.pop_offset(group, topic, *queue).is_none();
        let mut new = self.queues.clone().filter(is_new);
        if new.any(|queue| store.messages_from(topic, queue, 0) > 0) {
            return Ok(());
        }
        let mut visible_ms = i64::MAX;
        for (_, available) in self.available() {
            let Available::NotBefore(ms) = available else {
                return Ok(());
            };
            visible_ms = visible_ms.min(ms);
        }
        Err(NotBefore(visible_ms))
    }

    /// Returns the offset of the first message in `queue` that the group has not popped.
    fn offset(&self, queue: PopQueue) -> i64 {
        let (store, (topic, id)) = (&self.node.store, self.locate(queue));
        let first = || store.queue_bounds(topic, id).map_or(0, |(min, _)| min);
        let popped = store.pop_offset(&self.source.group, topic, id);
        popped.unwrap_or_else(first)
    }

    /// Returns the number of messages in the requested queues that the group has not popped.
    fn remaining(&self) -> i64 {
        let of = |queue| {
            let (topic, id) = self.locate(queue);
            self.node.store.messages_from(topic, id, self.offset(queue))
        };
        let of_topic = self.queues.clone().map(PopQueue::Topic);
        of_topic.map(of).sum::<i64>() + of(PopQueue::Retry)
    }

    /// Waits for queues with available messages and claims them. Returns `None` if the pop must end
    /// without messages.
    async fn claim(
        &self,
        claim: &mut QueueClaim<'_>,
        poll: &LongPolls,
        wanted: usize,
    ) -> Option<Vec<(PopQueue, Available)>> {
        let wait_queue = claim.wait_queue.clone();
        self.wait_for(&wait_queue, poll, || {
            // The group has no offsets if the topic was deleted and recreated during the wait.
            let PopSource { group, topic, .. } = self.source;
            let has_offset = |queue| self.node.store.pop_offset(group, topic, queue).is_some();
            if self.queues.clone().take(1).all(has_offset) {
                claim
                    .claim(wanted, self.ranking.is_some(), || self.available())
                    .map(Some)
            } else {
                Ok(None)
            }
        })
        .await?
    }

    /// Returns whether the group needs [`Plan::pop_expired`], because its retries have no room.
    fn lacks_retries(&self) -> bool {
        let routing = &self.node.routing;
        !self.source.orderly
            && routing.may_hold_the_log(&self.source.group)
            && routing.check_space(WriteKind::Messages).is_err()
    }

    /// Returns a response with messages whose invisible time has ended, if there are any. They keep
    /// their receipts, and the delivery does not count as an attempt. See `pop::rounds`.
    async fn pop_expired(
        &self,
        limits: ReadLimits,
        invisible_ms: i64,
        memory: &mut ResponseMemory,
    ) -> Result<Option<ClientResponse>, Failure> {
        let Plan { node, .. } = self;
        let mut pop = self.pop_now(invisible_ms);
        let found = pop.all_queues().find_map(|queue| {
            let find = |from| node.store.expired_in_flight(&pop, queue, from);
            let expired = node.rounds.take(&pop, queue, limits.messages_max, find)?;
            Some((queue, expired))
        });
        let Some((queue, (offsets, delivery))) = found else {
            return Ok(None);
        };
        let claims = vec![(queue, Available::Again(offsets))];
        let read = self.read(claims, limits, &Filter::All, memory, usize::MAX);
        let messages = match read.await {
            Ok((_, messages)) => messages,
            Err(Unserved::Refused(refusal)) => return Err(refusal),
            // The next round has these messages again.
            Err(Unserved::NeedsBytes(_)) => return Ok(None),
        };
        let retries = delivery.retries;
        let messages = messages.into_iter();
        let popped: Vec<_> = messages
            .map(|message| PoppedMessage { message, retries })
            .collect();
        // Clients add the two fields to find the end of the invisible time.
        pop.invisible_ms += (pop.pop_ms - delivery.pop_ms).max(0);
        pop.pop_ms = delivery.pop_ms;
        Ok(Some(rules::response(
            &self.request.caller,
            &pop,
            &popped,
            self.remaining(),
        )))
    }

    /// Returns whether the request is still valid and its client is reading responses. Messages
    /// granted to a backlogged client would be invisible to the other members but not consumed.
    fn is_current(&self) -> bool {
        let is_unchanged = |(queues, group, _): (_, SubscriptionGroupConfig, _)| {
            queues == self.queues
                && group.retry_max_times == self.retries_max
                && group.orderly == self.is_orderly_group
        };
        queues_of(self.node, self.request, self.source).is_ok_and(is_unchanged)
            && !self.request.is_backlogged()
    }

    /// Calls `check_available` until it succeeds, or until the request is no longer current.
    ///
    /// After the first attempt, only the request at the head of the wait queue retries. It retries
    /// when a queue changes, and at the time that `check_available` returned as its error, in log
    /// time.
    async fn wait_for<T>(
        &self,
        wait_queue: &WaitQueue,
        poll: &LongPolls,
        mut check_available: impl FnMut() -> Result<T, NotBefore>,
    ) -> Option<T> {
        self.request.wait_drained().await;
        if let Ok(found) = check_available() {
            return Some(found);
        }
        let _first = tokio::select! {
            biased;
            first = wait_queue.lock() => first,
            found = self.wait_for_repetition(&mut check_available) => return Some(found),
        };
        while self.is_current() {
            let [changed, retried] = poll.each_ref().map(LongPoll::grown);
            let wait_ms = match check_available() {
                Ok(found) => return Some(found),
                Err(NotBefore(ms)) => ms.saturating_sub(self.node.log_time_ms()).max(1),
            };
            let wait = Duration::from_millis(wait_ms as u64);
            tokio::select! {
                () = changed => {}
                () = retried => {}
                () = sleep(wait.min(ClientRequest::LONG_POLL_MAX)) => {}
            }
        }
        None
    }

    /// Waits until an earlier orderly pop with the same attempt has taken messages. That pop's
    /// client has given up, and no request ahead of this one in the wait queue can get them.
    async fn wait_for_repetition<T>(
        &self,
        mut check_available: impl FnMut() -> Result<T, NotBefore>,
    ) -> T {
        if !self.source.orderly || self.source.attempt.is_none() {
            return std::future::pending().await;
        }
        loop {
            sleep(REPETITION_POLL_INTERVAL).await;
            if let [(_, Available::Again(_)), ..] = self.available()[..]
                && self.is_current()
                && let Ok(found) = check_available()
            {
                return found;
            }
        }
    }

    /// Runs `work` during the long poll. Returns `None` if the poll expires or its filter is outdated,
    /// or if this node stops or loses leadership first.
    async fn during_long_poll<T>(&self, work: impl Future<Output = Option<T>>) -> Option<T> {
        // A request that arrives during shutdown waits until its connection closes. An immediate
        // empty response would make the client poll in a tight loop.
        let stopping = self.node.routing.is_stopping();
        let mut view = self.node.routing.group.view();
        let deposed = async { drop(view.wait_for(|view| view.leader != Some(view.node)).await) };
        tokio::select! {
            biased;
            () = self.request.filter_changes() => None,
            done = work => done,
            () = sleep_until(self.until) => None,
            () = self.node.routing.stopping(), if !stopping => None,
            () = deposed => None,
            _ = self.node.routing.becomes_outdated() => None,
        }
    }

    /// Reads the claimed queues in order until the message or byte limit is reached, or `memory`
    /// cannot grow. It grows to at most `bytes_max`. A repeated attempt needs all of its messages.
    async fn read(
        &self,
        claims: Vec<(PopQueue, Available)>,
        mut left: ReadLimits,
        filter: &Filter,
        memory: &mut ResponseMemory,
        bytes_max: usize,
    ) -> Result<(Vec<PopSelection>, Vec<Bytes>), Unserved> {
        let (mut selections, mut all) = (Vec::new(), Vec::new());
        let mut total = 0;
        let is_repeated = claims
            .iter()
            .any(|(_, claim)| matches!(claim, Available::Again(_)));
        let mut need = None;
        for (queue, available) in claims {
            let mut unread = 0..0;
            let (mut messages, scanned) = match available {
                _ if left.messages_max == 0 || left.bytes_max == 0 => break,
                Available::Again(offsets) => (self.read_again(queue, offsets, left).await?, None),
                Available::From { offset, count } => {
                    let limits = ReadLimits {
                        messages_max: left.messages_max.min(count),
                        ..left
                    };
                    let read = self.queue_read(queue, offset, limits, filter);
                    let read = read.run(self.node, self.request, memory, total, bytes_max);
                    let (messages, next) = match read.await {
                        Err(Unserved::NeedsBytes(bytes)) => {
                            need = Some(bytes);
                            break;
                        }
                        outcome => messages_of(outcome?, offset),
                    };
                    if next == offset && matches!(filter, Filter::Disputed(_)) {
                        self.paused.lock().insert(queue, offset);
                        continue;
                    }
                    unread = next..offset.saturating_add(count as i64);
                    (messages, Some(offset..next))
                }
                Available::NotBefore(_) => continue,
            };
            let selection = rules::select(queue, &mut messages, scanned);
            let bytes: usize = messages.iter().map(Bytes::len).sum();
            // A message that exceeds the byte limit is returned only in a response of its own.
            if bytes > left.bytes_max && !all.is_empty() {
                break;
            }
            if total + bytes > bytes_max || !memory.try_grow(total + bytes) {
                need = Some(total + bytes);
                break;
            }
            total += bytes;
            left.messages_max -= messages.len();
            left.bytes_max = left.bytes_max.saturating_sub(bytes);
            selections.push(selection);
            all.extend(messages);
            // A smaller message of a lower level could fit, and overtake the rest of this queue.
            if self.ranking.is_some() && self.has_messages(queue, unread) {
                break;
            }
        }
        match need {
            Some(bytes) if all.is_empty() || is_repeated => Err(Unserved::NeedsBytes(bytes)),
            _ => Ok((selections, all)),
        }
    }

    fn has_messages(&self, queue: PopQueue, offsets: Range<i64>) -> bool {
        let (topic, queue) = self.locate(queue);
        self.node.store.messages_in(topic, queue, offsets) > 0
    }

    async fn read_again(
        &self,
        queue: PopQueue,
        mut offsets: Vec<i64>,
        limits: ReadLimits,
    ) -> Result<Vec<Bytes>, Failure> {
        offsets.truncate(limits.messages_max);
        let (store, host) = (self.node.store.clone(), self.node.address());
        let (topic, queue) = self.locate(queue);
        let topic = topic.to_string();
        let read =
            move || store.messages_at_offsets(&topic, queue, &offsets, limits.bytes_max, host);
        self.node
            .disk_reads
            .run(self.request, read)
            .await?
            .map_err(unreadable)
    }
}

/// Returns the messages of a read that began at the offset `from`, and the next offset to read.
fn messages_of(outcome: ReadOutcome, from: i64) -> (Vec<Bytes>, i64) {
    match outcome {
        ReadOutcome::Found { records, next, .. } => (split_records(records).collect(), next),
        ReadOutcome::NoneMatched { next, .. } => (Vec::new(), next),
        _ => (Vec::new(), from),
    }
}

/// Returns the value that identifies an attempt in the log. Its retry may reach another node.
fn attempt_hash(id: &str) -> u64 {
    xxh3_64(id.as_bytes())
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::recorded::Samples;

    use super::*;

    #[test]
    fn the_hash_of_an_attempt_is_frozen() {
        let mut samples = Samples::default();
        samples.add("attempt", &attempt_hash("attempt").to_be_bytes());
        samples.assert_recorded("level-1/pop-attempt.txt");
    }
}
