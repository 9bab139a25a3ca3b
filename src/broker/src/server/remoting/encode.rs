//! Converts typed outcomes and server commands into remoting frames.

use bytes::Bytes;
use quorumlog_api::{
    AckStatus, AssignmentResponse, Cause, ClientResponse, Failure, Outcome, PopResponse,
    PullResponse, PullStatus, RequestKind, SendResponse, ServerCommand,
};
use quorumlog_protocol::body::{consumer_ids, json, locked_queues};
use quorumlog_protocol::codes::{request, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::header::{Header, SentExt};
use quorumlog_protocol::message::{
    Record, offset_message_id, offset_message_ids, property, records, rename_topic,
};
use quorumlog_protocol::names::{self, REGION};
use quorumlog_protocol::pop::{Assignment, Assignments};

use super::decode::kind_of;

/// Clients recognize the receipt of an orderly pop by this `reviveQid`.
const ORDERLY_REVIVE_QUEUE: i32 = 999;
/// V4_9_4, the first client version that parses quoted broker ids. Older clients of some languages
/// (Go before 2.1.2) ignore a quoted id and take the last address for the leader's.
const VERSION_WITH_QUOTED_IDS: i32 = 401;

/// The properties of a request that determine how its outcome is encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Encoder {
    pub kind: RequestKind,
    opaque: i32,
    /// Whether the client parses broker ids in standard JSON, that is, with quotes.
    quoted_ids: bool,
}

impl Encoder {
    pub fn of(request: &Header) -> Encoder {
        let kind = kind_of(request.code);
        let asks_for_json = || matches!(request.ext.bool("acceptStandardJsonOnly"), Ok(Some(true)));
        Encoder {
            kind,
            opaque: request.opaque,
            quoted_ids: kind == RequestKind::QueryRoute
                && (request.version >= VERSION_WITH_QUOTED_IDS || asks_for_json()),
        }
    }

    pub fn encode(self, outcome: Outcome) -> Reply {
        let reply = match outcome {
            Ok(response) => self.response(response),
            Err(failure) => self.refusal(failure),
        };
        let reply = reply.answering(self.opaque);
        // Clients read these fields from every reply, errors included.
        match self.kind {
            RequestKind::Send | RequestKind::Reply => reply
                .with(property::MSG_REGION, REGION)
                .with(property::TRACE_ON, "true"),
            RequestKind::Recall => reply.with(property::MSG_REGION, REGION),
            _ => reply,
        }
    }

    fn response(self, response: ClientResponse) -> Reply {
        let success = Reply::new(response::SUCCESS);
        match response {
            ClientResponse::Done => success,
            ClientResponse::Send(sent) => send(sent),
            ClientResponse::Reply(queue) => success
                .with("msgId", 0)
                .with("queueId", queue)
                .with("queueOffset", 0),
            ClientResponse::Recall(recall) => {
                stored(recall.status).with("msgId", recall.unique_key)
            }
            ClientResponse::Pull(pulled) => pull(pulled),
            ClientResponse::Pop(popped) => pop(popped),
            ClientResponse::Peek(peek) => {
                let reply = found_or(response::PULL_NOT_FOUND, with_aliases(peek.records));
                without_receipt(reply, peek.remaining)
            }
            ClientResponse::Notification(notification) => success
                .with("hasMsg", notification.has_message)
                .with("pollingFull", notification.polling_full),
            ClientResponse::ChangeInvisible(changed) => success
                .with("popTime", changed.receipt.pop_ms)
                .with("invisibleTime", changed.invisible_ms)
                .with("reviveQid", changed.receipt.revive_queue),
            ClientResponse::Offset(found) if found.confirmed => {
                success.with("offset", found.offset)
            }
            ClientResponse::Offset(found) => success
                .with("offset", found.offset)
                .with_remark("no majority confirmed this offset, so it may be stale"),
            ClientResponse::StoreTime(ms) => success.with("timestamp", ms.unwrap_or(-1)),
            ClientResponse::Route(route) => success.with_body(route.encode(self.quoted_ids)),
            ClientResponse::Assignment(assigned) => assignment(assigned),
            ClientResponse::Heartbeat(heartbeat) => success
                .with("IS_SUPPORT_HEART_BEAT_V2", true)
                .with("IS_SUB_CHANGE", heartbeat.needs_subscriptions),
            ClientResponse::Consumers(ids) => success.with_body(consumer_ids(&ids)),
            ClientResponse::Locked(queues) => success.with_body(locked_queues(&queues)),
            ClientResponse::Admin(reply) => *reply,
            ClientResponse::DeliveryRate(_)
            | ClientResponse::NodeReport(_)
            | ClientResponse::Applied(_)
            | ClientResponse::Layout(_)
            | ClientResponse::Members(_) => self.refusal(Cause::Failed.refusal(
                "internal error: the leader's response does not match the type of the request",
            )),
        }
    }

    /// Encodes a refusal as a reply. The codes and remark prefixes are the contract of
    /// docs/reference/durability.md#send-results.
    fn refusal(self, failure: Failure) -> Reply {
        let (code, prefix) = match failure {
            Failure::Invalid { cause, message } => return self.invalid(cause, message),
            Failure::NotHere(outcome) => {
                return outcome.map_or_else(
                    |failure| self.refusal(failure),
                    |found| self.response(found),
                );
            }
            Failure::NoQuorum(_) | Failure::NotLeader { .. } => (
                response::SYSTEM_ERROR,
                "[REFUSED] in-sync replicas not enough:",
            ),
            Failure::DiskFull { .. }
            | Failure::ReplicasFull
            | Failure::WitnessFull
            | Failure::Held { .. } => (
                response::SERVICE_NOT_AVAILABLE,
                "[REFUSED] service not available now:",
            ),
            Failure::TooLarge { .. } => (
                response::MESSAGE_ILLEGAL,
                "[REFUSED] the message is illegal:",
            ),
            Failure::Busy(_) => (response::SYSTEM_BUSY, "[REFUSED] broker busy:"),
            Failure::Unavailable(_) => (response::SYSTEM_BUSY, "[REFUSED]"),
            // The Java client retries after SYSTEM_ERROR and reports only its last attempt, so the
            // application could see a definite refusal for a message that is stored.
            Failure::Unknown(_) => (response::RPC_TIME_OUT, "[UNKNOWN]"),
            // The Java 4.9 client retries this code at another node, but not SYSTEM_BUSY.
            Failure::CatchingUp(_) => (response::SYSTEM_ERROR, "[REFUSED] node not ready:"),
        };
        self.error(code, format!("{prefix} {failure}"))
    }

    fn invalid(self, cause: Cause, message: String) -> Reply {
        use RequestKind::{Ack, BatchAck, ChangeInvisible, Pull};
        let code = match (cause, self.kind) {
            (Cause::IllegalQueue, Ack | BatchAck | ChangeInvisible) => response::MESSAGE_ILLEGAL,
            (Cause::TooManyPolls, Pull) => response::SYSTEM_BUSY,
            _ => response_code(cause),
        };
        let reply = self.error(code, message);
        // The numbers are those of RocketMQ's `ForbiddenType`.
        match (cause, self.kind) {
            (Cause::GroupForbidden, Pull) => reply.with("forbiddenType", 2),
            (Cause::TopicForbidden, Pull) => reply.with("forbiddenType", 3),
            (Cause::BroadcastForbidden, Pull) => reply.with("forbiddenType", 4),
            _ => reply,
        }
    }

    fn error(self, code: i32, remark: String) -> Reply {
        let reply = Reply::new(code).with_remark(remark);
        match self.kind {
            RequestKind::Pop | RequestKind::Peek => without_receipt(reply, 0),
            _ => reply,
        }
    }
}

/// Returns the remoting response code with which RocketMQ reports a failed check.
pub(crate) fn response_code(cause: Cause) -> i32 {
    match cause {
        Cause::Malformed
        | Cause::Disabled
        | Cause::MessageNotFound
        | Cause::ClientNotFound
        | Cause::Failed => response::SYSTEM_ERROR,
        Cause::InvalidParameter | Cause::IllegalQueue => response::INVALID_PARAMETER,
        Cause::IllegalMessage | Cause::WrongMessageType => response::MESSAGE_ILLEGAL,
        Cause::IllegalOperation => response::ILLEGAL_OPERATION,
        Cause::InvalidFilter => response::SUBSCRIPTION_PARSE_FAILED,
        Cause::InvalidReceipt => response::NO_MESSAGE,
        Cause::Unsupported => response::REQUEST_CODE_NOT_SUPPORTED,
        Cause::Denied
        | Cause::Forbidden
        | Cause::GroupForbidden
        | Cause::TopicForbidden
        | Cause::BroadcastForbidden => response::NO_PERMISSION,
        Cause::TopicNotFound => response::TOPIC_NOT_EXIST,
        Cause::GroupNotFound => response::SUBSCRIPTION_GROUP_NOT_EXIST,
        Cause::OffsetNotFound => response::QUERY_NOT_FOUND,
        Cause::SubscriptionNotFound => response::SUBSCRIPTION_NOT_EXIST,
        Cause::SubscriptionOutdated => response::SUBSCRIPTION_NOT_LATEST,
        Cause::TooManyPolls => response::POLLING_FULL,
        Cause::Admin(code) => code,
    }
}

fn stored(status: AckStatus) -> Reply {
    Reply::new(match status {
        AckStatus::Replicated => response::SUCCESS,
        AckStatus::SlaveTimeout => response::FLUSH_SLAVE_TIMEOUT,
        AckStatus::NoSlave => response::SLAVE_NOT_AVAILABLE,
    })
}

fn send(sent: SendResponse) -> Reply {
    let ids = offset_message_ids(sent.store_host, &sent.positions);
    let mut reply = stored(sent.status)
        .with("msgId", ids)
        .with("queueId", sent.queue)
        .with("queueOffset", sent.queue_offset);
    if let Some(handle) = sent.recall_handle {
        reply.ext.push("recallHandle", handle.encode());
    }
    if let Some(key) = sent.unique_key {
        reply.ext.push("transactionId", key);
    }
    reply
}

fn pull(pulled: PullResponse) -> Reply {
    use response::{PULL_NOT_FOUND, PULL_OFFSET_MOVED, PULL_RETRY_IMMEDIATELY};
    let (code, remark) = match pulled.status {
        PullStatus::Found => (response::SUCCESS, "FOUND"),
        PullStatus::NoMatch => (PULL_RETRY_IMMEDIATELY, "NO_MATCHED_MESSAGE"),
        PullStatus::NotInMemory => (PULL_RETRY_IMMEDIATELY, "MESSAGE_NOT_IN_MEMORY"),
        PullStatus::EmptyQueue => (PULL_NOT_FOUND, "NO_MESSAGE_IN_QUEUE"),
        PullStatus::AtEnd => (PULL_NOT_FOUND, "OFFSET_OVERFLOW_ONE"),
        PullStatus::OffsetInEmptyQueue => (PULL_OFFSET_MOVED, "NO_MESSAGE_IN_QUEUE"),
        PullStatus::OffsetTooSmall => (PULL_OFFSET_MOVED, "OFFSET_TOO_SMALL"),
        PullStatus::OffsetTooLarge => (PULL_OFFSET_MOVED, "OFFSET_OVERFLOW_BADLY"),
        PullStatus::OffsetReset => (PULL_OFFSET_MOVED, "OFFSET_RESET"),
    };
    Reply::new(code)
        .with_remark(remark)
        .with("suggestWhichBrokerId", pulled.suggested_broker)
        .with("nextBeginOffset", pulled.next)
        .with("minOffset", pulled.min)
        .with("maxOffset", pulled.max)
        .with("topicSysFlag", pulled.topic_sys_flag)
        .with("groupSysFlag", 0)
        .with_body(pulled.records)
}

fn found_or(code_if_empty: i32, records: Bytes) -> Reply {
    if records.is_empty() {
        return Reply::new(code_if_empty).with_remark("NO_MESSAGE_IN_QUEUE");
    }
    let reply = Reply::new(response::SUCCESS).with_remark("FOUND");
    reply.with_body(records)
}

/// Adds the fields that clients read from every reply to a pop or a peek.
fn without_receipt(reply: Reply, remaining: i64) -> Reply {
    reply
        .with("popTime", 0)
        .with("invisibleTime", 0)
        .with("reviveQid", 0)
        .with("restNum", remaining)
}

/// Renames the POP retry topic in `stored` records to its alias. Clients derive the receipt from
/// the record's topic, and then show the topic that they popped.
fn with_aliases(stored: Bytes) -> Bytes {
    let all = || records(&stored).into_iter().flatten();
    let is_retry = |record: &Record<'_>| names::pop_retry_origin(record.topic()).is_some();
    if !all().any(|record| is_retry(&record)) {
        return stored;
    }
    let mut shown = Vec::with_capacity(stored.len());
    for record in all() {
        let start = shown.len();
        shown.extend_from_slice(record.bytes());
        rename_topic(&mut shown[start..], &names::pop_retry_alias(record.topic()));
    }
    shown.into()
}

/// Builds the three lists from which clients derive receipts (RocketMQ's `ExtraInfoUtil`).
fn pop(popped: PopResponse) -> Reply {
    let messages = records(&popped.records)
        .into_iter()
        .flatten()
        .zip(popped.retries);
    let messages: Vec<(Record<'_>, i32)> = messages.collect();
    let (mut starts, mut offsets, mut counts) = (Vec::new(), Vec::new(), Vec::new());
    let same_queue = |(a, _): &(Record<'_>, i32), (b, _): &(Record<'_>, i32)| {
        a.queue_id() == b.queue_id() && a.topic() == b.topic()
    };
    for of_queue in messages.chunk_by(same_queue) {
        let first = &of_queue[0].0;
        let flag = u8::from(names::is_retry_topic(first.topic()));
        let queue = first.queue_id();
        let (mut each, mut fewest) = (Vec::new(), i32::MAX);
        for (record, retries) in of_queue {
            let offset = record.queue_offset();
            each.push(offset.to_string());
            // Clients replace the record's count with this one, so it includes the stored count.
            let retries = if *retries > 0 {
                record.reconsume_times()
            } else {
                0
            };
            fewest = fewest.min(retries);
            if retries > 0 {
                counts.push(format!("{flag} qo{queue}%{offset} {retries}"));
            }
        }
        counts.push(format!("{flag} {queue} {fewest}"));
        starts.push(format!("{flag} {queue} {}", first.queue_offset()));
        offsets.push(format!("{flag} {queue} {}", each.join(",")));
    }
    let reply = found_or(response::POLLING_TIMEOUT, with_aliases(popped.records));
    let reply = if popped.orderly {
        reply
            .with("reviveQid", ORDERLY_REVIVE_QUEUE)
            .with("orderCountInfo", counts.join(";"))
    } else {
        reply.with("reviveQid", 0)
    };
    reply
        .with("popTime", popped.pop_ms)
        .with("invisibleTime", popped.invisible_ms)
        .with("restNum", popped.remaining)
        .with("startOffsetInfo", starts.join(";"))
        .with("msgOffsetInfo", offsets.join(";"))
}

fn assignment(AssignmentResponse { mode, queues }: AssignmentResponse) -> Reply {
    let mut reply = Reply::new(response::SUCCESS);
    let queues = queues.map_err(|reason| reply.remark = Some(reason)).ok();
    let assign = |message_queue| Assignment {
        message_queue,
        mode,
    };
    reply.with_body(json(&Assignments {
        message_queue_assignments: queues.map(|queues| queues.into_iter().map(assign).collect()),
    }))
}

/// Returns the request code, the header fields and the body of a request to a client.
pub(super) fn command(command: ServerCommand) -> (i32, SentExt, Bytes) {
    let mut ext = SentExt::new();
    match command {
        ServerCommand::ConsumersChanged { group } => {
            ext.push("consumerGroup", group);
            (request::NOTIFY_CONSUMER_IDS_CHANGED, ext, Bytes::new())
        }
        ServerCommand::CheckTransaction {
            broker_name,
            record,
        } => {
            let half = Record::stored(&record);
            let position = half.physical_offset();
            let id = half.properties().hot().unique_key.unwrap_or_default();
            ext.push("topic", names::TRANSACTION_HALF_TOPIC);
            ext.push("bname", broker_name);
            ext.push("tranStateTableOffset", half.queue_offset());
            ext.push("commitLogOffset", position);
            ext.push("msgId", id);
            ext.push("transactionId", id);
            let offset_id = offset_message_id(half.store_host(), position as u64);
            ext.push("offsetMsgId", offset_id);
            (request::CHECK_TRANSACTION_STATE, ext, record)
        }
        ServerCommand::DeliverReply {
            message,
            born_host,
            store_host,
            store_ms,
        } => {
            ext.push("producerGroup", message.producer_group);
            ext.push("topic", message.topic);
            ext.push("defaultTopic", message.default_topic);
            ext.push("defaultTopicQueueNums", message.default_topic_queue_nums);
            ext.push("queueId", message.queue_id);
            ext.push("sysFlag", message.sys_flag);
            ext.push("bornTimestamp", message.born_ms);
            ext.push("flag", message.flag);
            ext.push("properties", message.properties);
            ext.push("reconsumeTimes", message.reconsume_times);
            ext.push("unitMode", false);
            ext.push("bornHost", born_host);
            ext.push("storeHost", store_host);
            ext.push("storeTimestamp", store_ms);
            (request::PUSH_REPLY_MESSAGE_TO_CLIENT, ext, message.body)
        }
        ServerCommand::RunningInfo { group, client_id } => {
            ext.push("consumerGroup", group);
            ext.push("clientId", client_id);
            ext.push("jstackEnable", false);
            (request::GET_CONSUMER_RUNNING_INFO, ext, Bytes::new())
        }
        ServerCommand::Admin { code, ext, body } => (code, ext, body),
    }
}

#[cfg(test)]
mod tests;
