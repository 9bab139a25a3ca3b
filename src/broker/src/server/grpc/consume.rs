//! The calls of consumers: receiving, acknowledging, postponing and dead-lettering messages.

mod renewal;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, StreamExt};
use quorumlog_api::{
    AckRequest, BatchAckRequest, Cause, ChangeInvisibleRequest, ClientChannel, ClientRequest,
    ClientResponse, DeadLetterRequest, Failure, PopRequest, PopResponse, PopSource, QueueAck,
    next_id,
};
use quorumlog_protocol::body::{EXPRESSION_TAG, Subscription};
use quorumlog_protocol::filter::lists_tag;
use quorumlog_protocol::grpc::{self, Code, Content, Resource, Status, Timestamp};
use quorumlog_protocol::message::{Record, split_records};
use quorumlog_store::state::popped::POP_MESSAGES_MAX;
use tokio::time::{Instant, sleep_until, timeout_at};

use self::renewal::{Renewal, UNRENEWED};
use super::call::{Call, PlainBodies};
use super::connection::WatchedStream;
use super::framing::Use;
use super::handles::ReceiptHandle;
use super::message::{from_record, is_compressed};
use super::session::Session;
use super::status::{self, combined, require};
use super::telemetry::{POLL_MAX, no_lite_topics, subscription};
use crate::routing::CATCH_UP_TIMEOUT;

/// The shortest long poll and the bounds of an invisible time, as in RocketMQ's proxy.
const POLL_MIN: Duration = Duration::from_secs(5);

const INVISIBLE_MIN_MS: i64 = 10_000;
const INVISIBLE_MAX_MS: i64 = 12 * 3_600_000;
/// The time between the end of a long poll and the client's deadline.
const POLL_MARGIN: Duration = Duration::from_millis(500);
/// The time beyond its long poll for which a client without a deadline is assumed to wait.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest timeout of a poll that is taken into account.
const TIMEOUT_MAX: Duration = Duration::from_secs(300);
/// The longest wait for the decompression pool. It is half of the shortest invisible time.
const POOL_WAIT_MAX: Duration = Duration::from_secs(5);
/// The number of times that a poll may be repeated to receive the same messages again.
const REPETITIONS_MAX: usize = 1;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const ACK_ENTRIES_MAX: usize = 1024;

/// Pops messages from all queues, whichever queue the request names. Some clients name only queue
/// 0. Returns the items of the response, and the records from which they are built.
pub(super) async fn receive(
    call: &Arc<Call>,
    request: grpc::ReceiveMessageRequest,
    stream: WatchedStream,
) -> Result<(BoxStream<'static, Content>, Bytes), Status> {
    let session = call.session();
    if session.lite.initialized() {
        return Err(no_lite_topics());
    }
    let attempt = request.attempt_id().to_string();
    let repetitions = session.count_repetition(&attempt);
    let tracked = request
        .auto_renew
        .then(|| session.polls.begin(&request, call.arrived));
    let (pop, filter) = pop_request(call, &session, &request, repetitions > REPETITIONS_MAX)?;
    join(call, &pop.source.group, request.auto_renew, &filter).await;
    let until = call.arrived + poll_time(request.long_polling_timeout.as_ref(), call.timeout())?;
    let timeout = call.timeout().map(|timeout| timeout.min(TIMEOUT_MAX));
    let deadline = timeout.map_or(until + REQUEST_TIMEOUT, |timeout| call.arrived + timeout);
    loop {
        let popped = tokio::select! {
        biased;
        () = session.closed() => return Err(nothing()),
        () = call.connection.draining() => return Err(nothing()),
        popped = poll(call, &pop, until) => popped?,
        };
        let expires_ms = call.node().log_time_ms() + popped.invisible_ms;
        let delivery = |record: Bytes| {
            Delivery::new(call, &pop.source.topic, record, popped.pop_ms, expires_ms)
        };
        let deliveries = split_records(popped.records.clone()).map(delivery);
        let (wanted, colliding): (Vec<_>, Vec<_>) =
            deliveries.partition(|delivery| delivery.matches(&filter));
        if !colliding.is_empty() {
            let acks = BatchAckRequest(by_queue(&pop.source, &colliding));
            acknowledged(call, ClientRequest::BatchAck(acks)).await?;
        }
        if !wanted.is_empty() {
            let batch = Box::pin(Batch::of(call, &pop, wanted, deadline)).await?;
            if !attempt.is_empty() {
                session.note_delivery(&attempt);
            }
            let renewal = tracked.map(|poll| Renewal {
                stream,
                poll,
                deadline,
                messages: by_queue(&pop.source, &batch.deliveries),
                retries: batch
                    .deliveries
                    .iter()
                    .map(Delivery::retries)
                    .fold(0, i32::max),
            });
            return Ok((deliver(call.clone(), batch, renewal), popped.records));
        }
    }
}

/// Converts a poll. `is_stuck` states that the client keeps repeating its attempt id, because it
/// cannot read a batch. That batch must time out, and single messages keep one unreadable message
/// from failing the others again.
fn pop_request(
    call: &Call,
    session: &Session,
    request: &grpc::ReceiveMessageRequest,
    is_stuck: bool,
) -> Result<(PopRequest, Subscription), Status> {
    let queue = request.message_queue.as_ref();
    let topic = status::topic(call.config(), queue.and_then(|queue| queue.topic.as_ref()))?;
    let group = status::group(call.config(), request.group.as_ref())?;
    require(
        request.batch_size > 0,
        Code::BadRequest,
        "batch_size must be positive",
    )?;
    let invisible_ms = match request.auto_renew {
        true => UNRENEWED.as_millis() as i64,
        false => invisible_ms(request.invisible_duration.as_ref(), INVISIBLE_MIN_MS)?,
    };
    let filter = subscription(
        topic.clone(),
        request.filter_expression.as_ref(),
        call.node(),
    );
    // With an attempt id, the next leader returns the messages of a response that was lost.
    let own_attempt = || format!("{}-{}", call.node().routing.group.incarnation(), next_id());
    let attempt = request
        .attempt_id
        .clone()
        .filter(|id| !id.is_empty() && !is_stuck)
        .unwrap_or_else(own_attempt);
    let messages_max = if session.has_failed_batch(is_stuck) {
        1
    } else {
        POP_MESSAGES_MAX
    };
    let pop = PopRequest {
        source: PopSource {
            group,
            topic,
            queue: -1,
            attempt: Some(format!("{} {attempt}", call.client_id)),
            ..PopSource::default()
        },
        max_messages: request.batch_size.min(messages_max as i32),
        invisible_ms,
        expression: filter.expression.clone(),
        expression_type: filter.expression_type.clone(),
        start_at_first: false,
        follows_group_order: true,
        holder: request.auto_renew.then(|| call.client_id.clone()),
    };
    Ok((pop, filter))
}

fn invisible_ms(requested: Option<&grpc::Duration>, min_ms: i64) -> Result<i64, Status> {
    let ms = requested.map_or(0, grpc::Duration::ms);
    if (min_ms..=INVISIBLE_MAX_MS).contains(&ms) {
        return Ok(ms);
    }
    // Applications match the proxy's words before the colon.
    let size = if ms < min_ms { "small" } else { "large" };
    Err(Code::IllegalInvisibleTime.because(format!(
        "the invisibleTime is too {size}: invisible_duration must be from {min_ms} ms to 12 \
         hours, but is {ms} ms"
    )))
}

/// Returns the length of a long poll, given the client's wish and its deadline.
fn poll_time(
    requested: Option<&grpc::Duration>,
    timeout: Option<Duration>,
) -> Result<Duration, Status> {
    let requested = requested.map_or(POLL_MAX, |time| {
        Duration::from_millis(time.ms().max(0) as u64)
    });
    let timeout = timeout.unwrap_or(Duration::MAX);
    require(
        timeout >= POLL_MIN - POLL_MARGIN,
        Code::IllegalPollingTime,
        "long_polling_timeout and the request timeout together must be at least 5 s",
    )?;
    Ok(requested
        .clamp(POLL_MIN, POLL_MAX)
        .min(timeout - POLL_MARGIN))
}

/// Registers a consumer that has not sent its settings to this node, or has changed its filter.
async fn join(call: &Call, group: &str, is_push: bool, filter: &Subscription) {
    let is_same = |known: &Subscription| {
        (&known.topic, &known.expression) == (&filter.topic, &filter.expression)
    };
    if !call.session().has(|client| {
        client
            .consumer
            .as_ref()
            .is_some_and(|consumer| consumer.subscriptions.iter().any(is_same))
    }) {
        // The pop reports a missing right, and needs no registration.
        let _ = call
            .register(|registration| {
                let subscriptions = registration.join(group, is_push);
                subscriptions.retain(|known| known.topic != filter.topic);
                subscriptions.push(filter.clone());
            })
            .await;
    }
}

/// Pops until there are messages. A leader change ends a pop early, so the pop is repeated.
async fn poll(call: &Call, pop: &PopRequest, until: Instant) -> Result<PopResponse, Status> {
    let begun = Instant::now();
    let node = call.node();
    let group = &pop.source.group;
    loop {
        let mut attempt = pop.clone();
        attempt.source.long_poll = until.saturating_duration_since(Instant::now());
        let outcome = call.request(ClientRequest::Pop(attempt)).await;
        let has_time = Instant::now() < until;
        match outcome {
            Ok(ClientResponse::Pop(popped)) if !popped.records.is_empty() => return Ok(popped),
            Ok(_) if has_time => {}
            Ok(_) => return Err(nothing()),
            Err(refusal) if has_time && is_election(call, &refusal) => {}
            Err(refusal) => return Err(status::of_refusal(refusal)),
        }
        sleep_until(until.min(Instant::now() + RETRY_PAUSE)).await;
        // A deletion of the group also ends a pop early, and the next pop would create the group
        // again. A follower may receive the leader's response before it applies the deletion.
        let left = until.saturating_duration_since(Instant::now());
        node.routing
            .reaches_read_index(left.min(CATCH_UP_TIMEOUT))
            .await;
        // So does a new filter, and the next pop would skip the messages that only it matches.
        let is_outdated = |known: &Subscription| {
            known.topic == pop.source.topic && known.expression != pop.expression
        };
        let has_new_filter = call.session().has(|client| {
            let mut consumer = client.consumer.iter();
            consumer.any(|consumer| consumer.subscriptions.iter().any(is_outdated))
        });
        if has_new_filter || node.is_group_deleted_within(group, begun.elapsed()) {
            return Err(nothing());
        }
    }
}

fn nothing() -> Status {
    Code::MessageNotFound.because("no new message")
}

fn is_election(call: &Call, refusal: &Failure) -> bool {
    refusal.is_retryable()
        && !matches!(refusal, Failure::Busy(_))
        && !call.node().routing.leadership().is_lost()
}

/// A popped message.
struct Delivery {
    record: Bytes,
    handle: ReceiptHandle,
}

impl Delivery {
    fn new(call: &Call, topic: &str, record: Bytes, pop_ms: i64, expires_ms: i64) -> Delivery {
        let stored = Record::stored(&record);
        let handle = ReceiptHandle {
            is_retry: stored.topic() != topic,
            queue: stored.queue_id(),
            offset: stored.queue_offset(),
            pop_ms,
            expires_ms,
            broker_name: call.node().config.broker_name.clone(),
        };
        Delivery { record, handle }
    }

    /// Returns `false` if only the hash of the tag matches. gRPC clients do not compare tags.
    fn matches(&self, filter: &Subscription) -> bool {
        let tag = Record::stored(&self.record).properties().hot().tags;
        self.handle.is_retry
            || filter.expression_type != EXPRESSION_TAG
            || lists_tag(&filter.expression, tag)
    }

    fn retries(&self) -> i32 {
        Record::stored(&self.record).reconsume_times()
    }

    fn to_message(&self, topic: &str, invisible_ms: i64) -> grpc::Message {
        let mut message = from_record(&self.record, topic);
        let system = message.system_properties.get_or_insert_default();
        system.receipt_handle = Some(self.handle.to_string());
        system.invisible_duration = Some(grpc::Duration::from_ms(invisible_ms));
        message
    }
}

fn by_queue(source: &PopSource, deliveries: &[Delivery]) -> Vec<QueueAck> {
    let mut acks = BTreeMap::new();
    for Delivery { handle, .. } in deliveries {
        let ack = acks
            .entry((handle.is_retry, handle.queue))
            .or_insert_with(|| QueueAck {
                group: source.group.clone(),
                topic: handle.message(&source.group, &source.topic).topic,
                queue: handle.queue,
                offsets: Vec::new(),
                pop_ms: handle.pop_ms,
            });
        ack.offsets.push(handle.offset);
    }
    acks.into_values().collect()
}

/// The messages of one response.
struct Batch {
    deliveries: Vec<Delivery>,
    messages: Vec<grpc::Message>,
    plain_bodies: Option<PlainBodies>,
}

impl Batch {
    /// Converts the leading messages that fit into a response once they are decompressed. The
    /// others become visible again, and their delivery does not count as an attempt.
    async fn of(
        call: &Call,
        pop: &PopRequest,
        mut deliveries: Vec<Delivery>,
        deadline: Instant,
    ) -> Result<Batch, Status> {
        let PopSource { group, topic, .. } = &pop.source;
        let _waiting = call.charge(Use::Request, stored_bytes(&deliveries));
        let convert = |delivery: &Delivery| delivery.to_message(topic, pop.invisible_ms);
        let mut messages: Vec<_> = deliveries.iter().map(convert).collect();
        let mut plain_bodies = None;
        if messages.iter().any(is_compressed) {
            let until = (deadline - POLL_MARGIN).min(Instant::now() + POOL_WAIT_MAX);
            let result = timeout_at(until, call.decompress_stored(&mut messages, true)).await;
            plain_bodies = result.ok().and_then(Result::ok);
        }
        if let Some(count) = messages.iter().position(is_compressed) {
            messages.truncate(count);
            let put_back = |rest: Delivery| hide(call, rest.handle.message(group, topic), 0, true);
            // After a failure, the message returns at the end of its invisible time.
            join_all(deliveries.drain(count..).map(put_back)).await;
        }
        if messages.is_empty() {
            return Err(nothing());
        }
        Ok(Batch {
            deliveries,
            messages,
            plain_bodies,
        })
    }
}

fn stored_bytes(deliveries: &[Delivery]) -> usize {
    deliveries
        .iter()
        .map(|delivery| delivery.record.len())
        .sum()
}

/// Returns the items of a response. A response that the client cancels starts no renewal.
fn deliver(call: Arc<Call>, batch: Batch, renewal: Option<Renewal>) -> BoxStream<'static, Content> {
    let messages = stream::iter(batch.messages).map(|message| Content::Message(Box::new(message)));
    let end = stream::once(async move {
        drop(batch.plain_bodies);
        let now = Timestamp::from_ms(call.node().wall_time_ms());
        if let Some(renewal) = renewal {
            let renewal = renewal.run(call.clone(), Instant::now());
            let tasks = &call.node().routing.tasks;
            tasks.spawn_finite("gRPC renewal", renewal);
        }
        Content::DeliveryTimestamp(now)
    });
    stream::iter([Content::Status(Status::ok())])
        .chain(messages)
        .chain(end)
        .boxed()
}

/// The group and the topic of a call about popped messages.
struct Names {
    group: String,
    topic: String,
}

impl Names {
    fn of(
        call: &Call,
        group: Option<&Resource>,
        topic: Option<&Resource>,
    ) -> Result<Names, Status> {
        let (group, topic) = (
            status::group(call.config(), group)?,
            status::topic(call.config(), topic)?,
        );
        Ok(Names { group, topic })
    }

    fn message(&self, handle: &ReceiptHandle) -> AckRequest {
        handle.message(&self.group, &self.topic)
    }
}

fn parse_handle(call: &Call, text: &str) -> Result<ReceiptHandle, Status> {
    let handle = ReceiptHandle::parse(text)
        .filter(|handle| handle.broker_name == call.node().config.broker_name);
    handle.ok_or_else(|| {
        Code::InvalidReceiptHandle.because("receipt_handle is not a handle of this broker")
    })
}

/// Sends a request with a receipt. The Java client repeats such a call forever after any error but
/// INVALID_RECEIPT_HANDLE, so every permanent error about the message has that code.
async fn acknowledged(call: &Call, request: ClientRequest) -> Result<(), Status> {
    let outcome = call.request(request).await;
    outcome.map(drop).map_err(|refusal| match refusal.cause() {
        Some(Cause::TopicNotFound | Cause::IllegalQueue | Cause::InvalidReceipt) => {
            Code::InvalidReceiptHandle.because(format!(
                "INVALID_RECEIPT_HANDLE in receipt_handle: {refusal}"
            ))
        }
        _ => status::of_refusal(refusal),
    })
}

pub(super) async fn acknowledge(
    call: &Call,
    request: grpc::AckMessageRequest,
) -> Result<grpc::AckMessageResponse, Status> {
    let names = Names::of(call, request.group.as_ref(), request.topic.as_ref())?;
    require(
        (1..=ACK_ENTRIES_MAX).contains(&request.entries.len()),
        Code::BadRequest,
        "entries must have 1 to 1024 entries",
    )?;
    call.wait_for_command().await;
    let entries = request.entries.into_iter().map(async |entry| {
        let result = acknowledge_one(call, &names, &entry.receipt_handle).await;
        grpc::AckMessageResultEntry {
            message_id: entry.message_id,
            receipt_handle: entry.receipt_handle,
            status: Some(result.err().unwrap_or_else(Status::ok)),
        }
    });
    let entries = join_all(entries).await;
    Ok(grpc::AckMessageResponse {
        status: Some(combined(
            entries.iter().filter_map(|entry| entry.status.as_ref()),
        )),
        entries,
    })
}

async fn acknowledge_one(call: &Call, names: &Names, handle: &str) -> Result<(), Status> {
    let handle = parse_handle(call, handle)?;
    // A FIFO message is retried in place, which leaves no record once a later delivery has ended.
    // A handle that may have expired is therefore tested first.
    if handle.expires_ms < call.node().log_time_ms() {
        hide(call, names.message(&handle), INVISIBLE_MIN_MS, false).await?;
    }
    acknowledged(call, ClientRequest::Ack(names.message(&handle))).await
}

async fn hide(
    call: &Call,
    message: AckRequest,
    invisible_ms: i64,
    suspend: bool,
) -> Result<(), Status> {
    let change = ChangeInvisibleRequest {
        message,
        invisible_ms,
        suspend,
    };
    acknowledged(call, ClientRequest::ChangeInvisible(change)).await
}

/// Returns a handle even after an error, because the Java client always replaces its own.
pub(super) async fn change_invisible(
    call: &Call,
    request: grpc::ChangeInvisibleDurationRequest,
) -> Result<grpc::ChangeInvisibleDurationResponse, Status> {
    let change = async {
        let names = Names::of(call, request.group.as_ref(), request.topic.as_ref())?;
        let ms = invisible_ms(request.invisible_duration.as_ref(), 0)?;
        let mut handle = parse_handle(call, &request.receipt_handle)?;
        handle.expires_ms = call.node().log_time_ms() + ms;
        call.wait_for_command().await;
        hide(call, names.message(&handle), ms, request.suspend()).await?;
        Ok(handle.to_string())
    };
    let (status, receipt_handle) = match change.await {
        Ok(handle) => (Status::ok(), handle),
        Err(status) => (status, request.receipt_handle),
    };
    Ok(grpc::ChangeInvisibleDurationResponse {
        status: Some(status),
        receipt_handle,
    })
}

pub(super) async fn dead_letter(
    call: &Call,
    request: grpc::ForwardMessageToDeadLetterQueueRequest,
) -> Result<grpc::ForwardMessageToDeadLetterQueueResponse, Status> {
    let names = Names::of(call, request.group.as_ref(), request.topic.as_ref())?;
    let message = names.message(&parse_handle(call, &request.receipt_handle)?);
    call.wait_for_command().await;
    acknowledged(call, ClientRequest::DeadLetter(DeadLetterRequest(message))).await?;
    Ok(grpc::ForwardMessageToDeadLetterQueueResponse::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_poll_ends_before_the_deadline() {
        for (requested_ms, timeout_ms, expected_ms) in [
            (10_000, 13_000, Some(10_000)),
            (30_000, 33_000, Some(20_000)),
            (15_000, 15_000, Some(14_500)),
            (-1, 30_000, Some(5_000)),
            (1_000, 4_000, None),
        ] {
            let requested = grpc::Duration::from_ms(requested_ms);
            let timeout = Duration::from_millis(timeout_ms);
            let time = poll_time(Some(&requested), Some(timeout)).ok();
            assert_eq!(
                time,
                expected_ms.map(Duration::from_millis),
                "{requested_ms}"
            );
        }
        assert_eq!(poll_time(None, None), Ok(POLL_MAX));
    }
}
