//! Converts remoting frames into typed requests.
//!
//! A field is an error if it cannot be parsed, or if it is missing and RocketMQ 5.5 fails without
//! it. Any other missing field takes RocketMQ's default. Fields that no handler uses are ignored.

mod send;

use std::time::Duration;

use quorumlog_api::{
    AckRequest, BatchAckRequest, Cause, ChangeInvisibleRequest, ClientRequest, CommitOffsetRequest,
    ConsumerListRequest, EndTransactionRequest, Failure, HalfMessageRef, LockRequest,
    MessageReceipt, NotificationRequest, PeekRequest, PopRequest, PopSource, PullRequest,
    QueryOffsetRequest, QueueAck, QueuePosition, QueuePositionRequest, RecallRequest, ReplyRequest,
    RequestKind, RouteRequest, SendBackRequest, UnlockRequest, UnregisterRequest,
};
use quorumlog_protocol::body::{CheckClientConfig, Heartbeat, LockBatch, from_json};
use quorumlog_protocol::codes::request as code;
use quorumlog_protocol::frame::Frame;
use quorumlog_protocol::header::{Ext, FieldError};
use quorumlog_protocol::message::{SYS_FLAG_COMMIT, SYS_FLAG_ROLLBACK};
use quorumlog_protocol::names::resolve_pop_retry_alias;
use quorumlog_protocol::pop::BatchAcks;

/// Bits of a pull's `sysFlag`, from RocketMQ's `PullSysFlag`.
const PULL_COMMIT_OFFSET: i32 = 1;
const PULL_SUSPEND: i32 = 1 << 1;
const PULL_SUBSCRIPTION: i32 = 1 << 2;
/// The `initMode` of a POP group that starts at the first message.
const INIT_MODE_FIRST: i32 = 0;
/// The longest `attemptId`, in bytes.
const ATTEMPT_BYTES_MAX: usize = 128;
/// The maximum number of messages in a batch of acknowledgements.
const BATCH_ACKS_MAX: usize = 10_000;

/// Returns the type of request that a remoting request code denotes.
pub(crate) fn kind_of(request_code: i32) -> RequestKind {
    match request_code {
        code::SEND_MESSAGE | code::SEND_MESSAGE_V2 | code::SEND_BATCH_MESSAGE => RequestKind::Send,
        code::SEND_REPLY_MESSAGE | code::SEND_REPLY_MESSAGE_V2 => RequestKind::Reply,
        code::CONSUMER_SEND_MSG_BACK => RequestKind::SendBack,
        code::END_TRANSACTION => RequestKind::EndTransaction,
        code::RECALL_MESSAGE => RequestKind::Recall,
        code::PULL_MESSAGE | code::LITE_PULL_MESSAGE => RequestKind::Pull,
        code::POP_MESSAGE => RequestKind::Pop,
        code::PEEK_MESSAGE => RequestKind::Peek,
        code::NOTIFICATION => RequestKind::Notification,
        code::ACK_MESSAGE => RequestKind::Ack,
        code::BATCH_ACK_MESSAGE => RequestKind::BatchAck,
        code::CHANGE_MESSAGE_INVISIBLETIME => RequestKind::ChangeInvisible,
        code::UPDATE_CONSUMER_OFFSET => RequestKind::CommitOffset,
        code::QUERY_CONSUMER_OFFSET => RequestKind::QueryOffset,
        code::SEARCH_OFFSET_BY_TIMESTAMP
        | code::GET_MAX_OFFSET
        | code::GET_MIN_OFFSET
        | code::GET_EARLIEST_MSG_STORETIME => RequestKind::QueuePosition,
        code::GET_ROUTEINFO_BY_TOPIC => RequestKind::QueryRoute,
        code::QUERY_ASSIGNMENT => RequestKind::QueryAssignment,
        code::HEART_BEAT => RequestKind::Heartbeat,
        code::UNREGISTER_CLIENT => RequestKind::Unregister,
        code::CHECK_CLIENT_CONFIG => RequestKind::CheckSubscription,
        code::GET_CONSUMER_LIST_BY_GROUP => RequestKind::ConsumerList,
        code::LOCK_BATCH_MQ => RequestKind::Lock,
        code::UNLOCK_BATCH_MQ => RequestKind::Unlock,
        other => RequestKind::Admin(other),
    }
}

/// Decodes a request frame. The body of a send still refers to the receive buffer.
///
/// # Errors
///
/// Returns [`Failure::Invalid`] if a required field is missing, or if a field or the body cannot
/// be parsed.
pub fn decode(frame: Frame) -> Result<ClientRequest, Failure> {
    let (header, body) = (&frame.header, &frame.body);
    let ext = &header.ext;
    Ok(match kind_of(header.code) {
        RequestKind::Send => ClientRequest::Send(send::decode(header, frame.body)?),
        RequestKind::Reply => ClientRequest::Reply(ReplyRequest(send::decode(header, frame.body)?)),
        RequestKind::SendBack => ClientRequest::SendBack(send_back(ext)?),
        RequestKind::EndTransaction => ClientRequest::EndTransaction(end_transaction(ext)?),
        RequestKind::Recall => ClientRequest::Recall(RecallRequest {
            topic: required(ext, "topic")?,
            handle: required(ext, "recallHandle")?,
        }),
        RequestKind::Pull => ClientRequest::Pull(pull(ext)?),
        RequestKind::Pop => ClientRequest::Pop(pop(ext)?),
        RequestKind::Peek => ClientRequest::Peek(PeekRequest {
            max_messages: ext.required_i32("maxMsgNums")?,
            source: pop_source(ext)?,
        }),
        RequestKind::Notification => {
            ClientRequest::Notification(NotificationRequest(pop_source(ext)?))
        }
        RequestKind::Ack => ClientRequest::Ack(ack(ext)?),
        RequestKind::BatchAck => ClientRequest::BatchAck(batch_ack(body)?),
        RequestKind::ChangeInvisible => ClientRequest::ChangeInvisible(ChangeInvisibleRequest {
            message: ack(ext)?,
            invisible_ms: ext.required_i64("invisibleTime")?,
            suspend: ext.bool("suspend")?.unwrap_or(false),
        }),
        RequestKind::CommitOffset => ClientRequest::CommitOffset(CommitOffsetRequest {
            group: required(ext, "consumerGroup")?,
            topic: required(ext, "topic")?,
            queue: ext.required_i32("queueId")?,
            offset: ext.i64("commitOffset")?,
            pulled_after: None,
        }),
        RequestKind::QueryOffset => ClientRequest::QueryOffset(QueryOffsetRequest {
            group: required(ext, "consumerGroup")?,
            topic: required(ext, "topic")?,
            queue: ext.required_i32("queueId")?,
            may_start_at_first: ext.bool("setZeroIfNotFound")?.unwrap_or(true),
        }),
        RequestKind::QueuePosition => {
            ClientRequest::QueuePosition(queue_position(header.code, ext)?)
        }
        RequestKind::QueryRoute => ClientRequest::QueryRoute(RouteRequest {
            topic: ext.text("topic").map(str::to_string),
        }),
        RequestKind::QueryAssignment => {
            ClientRequest::QueryAssignment(from_json("a queue assignment query", body)?)
        }
        RequestKind::Heartbeat => ClientRequest::Heartbeat(Heartbeat::parse(body)?),
        RequestKind::Unregister => ClientRequest::Unregister(unregister(ext)),
        RequestKind::CheckSubscription => {
            ClientRequest::CheckSubscription(CheckClientConfig::parse(body)?)
        }
        RequestKind::ConsumerList => ClientRequest::ConsumerList(ConsumerListRequest {
            group: required(ext, "consumerGroup")?,
        }),
        RequestKind::Lock => ClientRequest::Lock(LockRequest(LockBatch::parse(body)?)),
        RequestKind::Unlock => ClientRequest::Unlock(UnlockRequest(LockBatch::parse(body)?)),
        // The other kinds have no request code, because only peers or gRPC clients send them.
        RequestKind::Admin(_)
        | RequestKind::Layout
        | RequestKind::Renew
        | RequestKind::Release
        | RequestKind::DeadLetter
        | RequestKind::DeliveryRate
        | RequestKind::NodeReport
        | RequestKind::Propose
        | RequestKind::Members => ClientRequest::Admin(Box::new(frame)),
    })
}

fn required(ext: &Ext, name: &'static str) -> Result<String, FieldError> {
    ext.required(name).map(str::to_string)
}

fn text_or_empty(ext: &Ext, name: &str) -> String {
    ext.text(name).unwrap_or_default().to_string()
}

/// Reads a duration in ms. A missing or negative value is zero.
fn millis(ext: &Ext, name: &'static str) -> Result<Duration, FieldError> {
    let ms = ext.i64(name)?.unwrap_or(0);
    Ok(Duration::from_millis(ms.max(0).unsigned_abs()))
}

fn send_back(ext: &Ext) -> Result<SendBackRequest, FieldError> {
    Ok(SendBackRequest {
        group: required(ext, "group")?,
        position: ext.required_i64("offset")?,
        message_id: ext.text("originMsgId").unwrap_or_default().to_string(),
        delay_level: ext.required_i32("delayLevel")?,
        max_reconsume_times: ext.i32("maxReconsumeTimes")?,
    })
}

fn end_transaction(ext: &Ext) -> Result<EndTransactionRequest, Failure> {
    let outcome = match ext.required_i32("commitOrRollback")? {
        0 => EndTransactionRequest::Unknown,
        SYS_FLAG_COMMIT => EndTransactionRequest::Commit,
        SYS_FLAG_ROLLBACK => EndTransactionRequest::Rollback,
        other => {
            return Err(Cause::Malformed.refusal(format!(
                "commitOrRollback must be 0 (unknown), 8 (commit) or 12 (rollback), not {other}"
            )));
        }
    };
    Ok(outcome(HalfMessageRef {
        producer_group: required(ext, "producerGroup")?,
        offset: ext.required_i64("tranStateTableOffset")?,
        position: ext.required_i64("commitLogOffset")?,
    }))
}

fn pull(ext: &Ext) -> Result<PullRequest, FieldError> {
    let (group, topic) = (required(ext, "consumerGroup")?, required(ext, "topic")?);
    let queue = ext.required_i32("queueId")?;
    let offset = ext.required_i64("queueOffset")?;
    let max_messages = ext.required_i32("maxMsgNums")?;
    let flags = ext.required_i32("sysFlag")?;
    let commit_offset = ext.i64("commitOffset")?;
    let long_poll = millis(ext, "suspendTimeoutMillis")?;
    Ok(PullRequest {
        group,
        topic,
        queue,
        offset,
        max_messages,
        commit_offset: commit_offset.filter(|_| flags & PULL_COMMIT_OFFSET != 0),
        long_poll: if flags & PULL_SUSPEND == 0 {
            Duration::ZERO
        } else {
            long_poll
        },
        subscription_version: ext.i64("subVersion")?.unwrap_or(0),
        expression: ext.text("subscription").map(str::to_string),
        expression_type: text_or_empty(ext, "expressionType"),
        overrides_subscription: flags & PULL_SUBSCRIPTION != 0,
        max_bytes: ext.i64("maxMsgBytes")?,
    })
}

fn pop(ext: &Ext) -> Result<PopRequest, FieldError> {
    Ok(PopRequest {
        follows_group_order: false,
        holder: None,
        max_messages: ext.required_i32("maxMsgNums")?,
        source: pop_source(ext)?,
        invisible_ms: ext.required_i64("invisibleTime")?,
        expression: text_or_empty(ext, "exp"),
        expression_type: text_or_empty(ext, "expType"),
        start_at_first: (ext.i32("initMode")?).is_none_or(|mode| mode == INIT_MODE_FIRST),
    })
}

fn pop_source(ext: &Ext) -> Result<PopSource, FieldError> {
    let attempt = ext.text("attemptId").filter(|id| !id.is_empty());
    if let Some(long) = attempt.filter(|id| id.len() > ATTEMPT_BYTES_MAX) {
        let wanted = "text of 128 bytes at most";
        return Err(FieldError::unreadable("attemptId", wanted, long));
    }
    Ok(PopSource {
        group: required(ext, "consumerGroup")?,
        topic: required(ext, "topic")?,
        queue: ext.required_i32("queueId")?,
        long_poll: millis(ext, "pollTime")?,
        orderly: ext.bool("order")?.unwrap_or(false),
        attempt: attempt.map(str::to_string),
    })
}

fn ack(ext: &Ext) -> Result<AckRequest, FieldError> {
    let group: String = required(ext, "consumerGroup")?;
    let topic: String = required(ext, "topic")?;
    Ok(AckRequest {
        topic: resolve_pop_retry_alias(&group, &topic).unwrap_or(topic),
        group,
        queue: ext.required_i32("queueId")?,
        offset: ext.required_i64("offset")?,
        receipt: receipt(ext).map_err(|error| error.to_string()),
    })
}

/// Parses `extraInfo`, which the client builds from the response to a pop (`ExtraInfoUtil`): start
/// offset, pop time, invisible time, revive queue, retry flag, broker name, queue and offset.
fn receipt(ext: &Ext) -> Result<MessageReceipt, FieldError> {
    let text = ext.required("extraInfo")?;
    let word = |at| text.split(' ').nth(at);
    let parse = || {
        word(5)?;
        Some(MessageReceipt {
            pop_ms: word(1)?.parse().ok()?,
            revive_queue: word(3)?.parse().ok()?,
        })
    };
    parse().ok_or_else(|| FieldError::unreadable("extraInfo", "receipt of a popped message", text))
}

/// Expands the bit sets into offsets. The total is bounded here, because one byte of the request
/// can expand into 64.
fn batch_ack(body: &[u8]) -> Result<BatchAckRequest, Failure> {
    let batch: BatchAcks = if body.is_empty() {
        BatchAcks::default()
    } else {
        from_json("a batch of acknowledgements", body)?
    };
    let (mut acks, mut count) = (Vec::new(), 0);
    for ack in batch.acks.unwrap_or_default() {
        let not_base64 = || {
            Cause::Malformed
                .refusal("the bit set of a batch acknowledgement (field b) is not valid Base64")
        };
        let offsets = ack.offsets().ok_or_else(not_base64)?;
        let offsets: Vec<i64> = offsets.take(BATCH_ACKS_MAX + 1).collect();
        count += offsets.len().max(1);
        if count > BATCH_ACKS_MAX {
            return Err(Cause::InvalidParameter.refusal(format!(
                "the batch of acknowledgements names more than {BATCH_ACKS_MAX} messages: send \
                 smaller batches"
            )));
        }
        acks.push(QueueAck {
            topic: ack.stored_topic(),
            group: ack.group,
            queue: ack.queue,
            offsets,
            pop_ms: ack.pop_ms,
        });
    }
    Ok(BatchAckRequest(acks))
}

fn queue_position(request_code: i32, ext: &Ext) -> Result<QueuePositionRequest, FieldError> {
    Ok(QueuePositionRequest {
        topic: required(ext, "topic")?,
        queue: ext.required_i32("queueId")?,
        position: match request_code {
            code::GET_MIN_OFFSET => QueuePosition::First,
            code::GET_MAX_OFFSET => QueuePosition::End,
            code::GET_EARLIEST_MSG_STORETIME => QueuePosition::FirstStoreTime,
            _ => QueuePosition::At {
                time_ms: ext.required_i64("timestamp")?,
                upper: ext
                    .text("boundaryType")
                    .is_some_and(|bound| bound.eq_ignore_ascii_case("upper")),
            },
        },
    })
}

/// RocketMQ accepts this request whatever it contains. The C++ client sends an empty name for a
/// group that it does not leave.
fn unregister(ext: &Ext) -> UnregisterRequest {
    let group = |name| Some(text_or_empty(ext, name)).filter(|group| !group.is_empty());
    UnregisterRequest {
        client_id: text_or_empty(ext, "clientID"),
        producer_group: group("producerGroup"),
        consumer_group: group("consumerGroup"),
    }
}

#[cfg(test)]
mod tests;
