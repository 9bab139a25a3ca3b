//! One gRPC client on one connection, as the registry of clients sees it.
//!
//! A session only adds to what calls can do: it shows the client to admin tools, and carries the
//! broker's commands over the client's telemetry stream.

pub(super) mod polls;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message as _;
use quorumlog_api::{ClientChannel, HalfMessageRef, Outcome, ServerCommand, next_id};
use quorumlog_protocol::body::{ConsumeType, ConsumerData, Heartbeat, Subscription};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::grpc::{self, Code, Command, Status, TelemetryCommand};
use quorumlog_protocol::message::{Record, property};
use serde_json::json;
use tokio::sync::{SetOnce, mpsc, oneshot};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::framing::{Charge, Memory, Use};
use super::handles::transaction_id;
use super::message::from_record;

/// The number of attempt ids that a session remembers.
const HISTORY_MAX: usize = 128;
/// The time for which a consumer receives single messages after it has failed to read a batch.
const SINGLE_MESSAGES_TIME: Duration = Duration::from_secs(300);
/// The memory of a session, and of each of its topics beyond their texts, in bytes.
const SESSION_BYTES: usize = 1024 + 16 * HISTORY_MAX;
const TOPIC_BYTES: usize = 256;

/// The messages that a producer has sent to a topic on this connection. A variant includes the
/// earlier ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sent {
    #[default]
    Nothing,
    Messages,
    HalfMessages,
}

/// The groups and subscriptions of a client. Heartbeats do not repeat them.
#[derive(Clone, Default)]
pub(super) struct Registration {
    /// The topics of a producer. Each topic's name is also a producer group.
    pub topics: BTreeMap<String, Sent>,
    pub consumer: Option<ConsumerData>,
}

impl Registration {
    pub fn produce(&mut self, topic: &str, sent: Sent) {
        let known = self.topics.entry(topic.to_string()).or_default();
        *known = sent.max(*known);
    }

    /// Makes the client a member of `group`, and returns its subscriptions there.
    pub fn join(&mut self, group: &str, is_push: bool) -> &mut Vec<Subscription> {
        self.consumer.take_if(|consumer| consumer.group != group);
        let consumer = self.consumer.get_or_insert_default();
        consumer.group = group.to_string();
        consumer.consume_type = if is_push {
            ConsumeType::Passively
        } else {
            ConsumeType::Actively
        };
        &mut consumer.subscriptions
    }

    pub fn heartbeat(self, client_id: &str) -> Heartbeat {
        Heartbeat {
            client_id: client_id.to_string(),
            producer_groups: self.topics.into_keys().collect(),
            consumers: self.consumer.into_iter().collect(),
            ..Heartbeat::default()
        }
    }

    fn memory_bytes(&self) -> usize {
        let subscriptions = self
            .consumer
            .iter()
            .flat_map(|consumer| &consumer.subscriptions);
        let texts = subscriptions.map(|filter| filter.topic.len() + filter.expression.len());
        let texts = texts.chain(self.topics.keys().map(String::len));
        SESSION_BYTES + texts.map(|bytes| TOPIC_BYTES + bytes).sum::<usize>()
    }
}

/// An item for the telemetry stream, which counts until it is encoded.
pub(super) type Outgoing = (Result<TelemetryCommand, tonic::Status>, Charge);

pub(super) struct Session {
    id: u64,
    address: SocketAddr,
    memory: Arc<Memory>,
    charge: Charge,
    registration: Mutex<Registration>,
    /// The latest telemetry stream of the client.
    stream: Mutex<Option<mpsc::UnboundedSender<Outgoing>>>,
    /// The commands that await an answer, by their nonces.
    calls: Mutex<BTreeMap<String, oneshot::Sender<TelemetryCommand>>>,
    /// The hashes of the latest attempt ids whose polls have returned messages, each with the
    /// number of later polls that have repeated it.
    attempts: Mutex<VecDeque<(u64, usize)>>,
    /// The time at which the client last failed to read a batch.
    failed_batch: Mutex<Option<Instant>>,
    pub polls: Arc<polls::Polls>,
    /// Set for a consumer of lite topics, which must not receive the messages of their parent.
    pub lite: SetOnce<()>,
    closed: SetOnce<()>,
}

impl Session {
    pub fn new(address: SocketAddr, memory: &Arc<Memory>) -> Arc<Session> {
        Arc::new(Session {
            id: next_id(),
            address,
            memory: memory.clone(),
            charge: memory.charge(Use::Request, SESSION_BYTES),
            registration: Mutex::default(),
            stream: Mutex::default(),
            calls: Mutex::default(),
            attempts: Mutex::default(),
            failed_batch: Mutex::default(),
            polls: Arc::default(),
            lite: SetOnce::new(),
            closed: SetOnce::new(),
        })
    }

    pub fn registration(&self) -> Registration {
        self.registration.lock().clone()
    }

    /// Returns whether the registration satisfies `condition`.
    pub fn has(&self, condition: impl FnOnce(&Registration) -> bool) -> bool {
        condition(&self.registration.lock())
    }

    pub fn update(&self, change: impl FnOnce(&mut Registration)) {
        let mut registration = self.registration.lock();
        change(&mut registration);
        self.charge.set(registration.memory_bytes());
    }

    /// Records that a poll with this attempt id has returned messages.
    pub fn note_delivery(&self, attempt: &str) {
        let (hash, mut attempts) = (xxh3_64(attempt.as_bytes()), self.attempts.lock());
        if attempts.iter().all(|known| known.0 != hash) {
            attempts.truncate(HISTORY_MAX - 1);
            attempts.push_front((hash, 0));
        }
    }

    /// Counts a repetition if the attempt id has returned messages, and returns their number.
    pub fn count_repetition(&self, attempt: &str) -> usize {
        let (hash, mut attempts) = (xxh3_64(attempt.as_bytes()), self.attempts.lock());
        attempts
            .iter_mut()
            .find(|known| known.0 == hash)
            .map_or(0, |(_, count)| {
                *count += 1;
                *count
            })
    }

    /// Records whether the client has just failed to read a batch, and returns whether it recently
    /// has.
    pub fn has_failed_batch(&self, has_just_failed: bool) -> bool {
        let mut failed = self.failed_batch.lock();
        *failed = has_just_failed.then(Instant::now).or(*failed);
        failed.is_some_and(|at| at.elapsed() < SINGLE_MESSAGES_TIME)
    }

    pub fn attach(&self, stream: mpsc::UnboundedSender<Outgoing>) {
        *self.stream.lock() = Some(stream);
    }

    /// Returns a command with the status OK, ready for a telemetry stream.
    pub fn outgoing(&self, command: Command) -> Outgoing {
        let command = TelemetryCommand {
            status: Some(Status::ok()),
            command: Some(command),
        };
        let charge = self
            .memory
            .charge(Use::Response, 1024 + command.encoded_len());
        (Ok(command), charge)
    }

    /// Passes the client's answer to the command with this nonce.
    pub fn answered(&self, nonce: &str, answer: TelemetryCommand) {
        if let Some(waiting) = self.calls.lock().remove(nonce) {
            let _ = waiting.send(answer);
        }
    }

    fn send(&self, command: Command) -> Option<()> {
        self.stream
            .lock()
            .as_ref()?
            .send(self.outgoing(command))
            .ok()
    }

    async fn ask(&self, command: impl FnOnce(String) -> Command) -> Option<TelemetryCommand> {
        let (nonce, (answer, answered)) = (next_id().to_string(), oneshot::channel());
        self.calls.lock().retain(|_, waiting| !waiting.is_closed());
        self.calls.lock().insert(nonce.clone(), answer);
        self.send(command(nonce))?;
        tokio::select! {
            answer = answered => answer.ok(),
            () = self.closed() => None,
        }
    }

    /// Returns the body of RocketMQ's `ConsumerRunningInfo`.
    async fn running_info(&self) -> Option<serde_json::Value> {
        let ask = |nonce| {
            Command::PrintThreadStackTraceCommand(grpc::PrintThreadStackTraceCommand { nonce })
        };
        let Command::ThreadStackTrace(trace) = self.ask(ask).await?.command? else {
            return None;
        };
        let consumer = self.registration().consumer.unwrap_or_default();
        let subscription = |filter: &Subscription| {
            json!({
                "topic": filter.topic,
                "subString": filter.expression,
                "expressionType": filter.expression_type,
            })
        };
        // mqadmin expects the statistics of a push consumer, which gRPC clients do not report.
        Some(json!({
            "properties": {
                "PROP_CONSUME_TYPE": "CONSUME_ACTIVELY",
                "PROP_CONSUMER_START_TIMESTAMP": "0",
            },
            "subscriptionSet": Vec::from_iter(consumer.subscriptions.iter().map(subscription)),
            "jstack": trace.thread_stack_trace,
        }))
    }

    /// Returns the body of RocketMQ's `ConsumeMessageDirectlyResult`.
    async fn consume_directly(&self, record: &Bytes) -> Option<serde_json::Value> {
        let (message, begun) = (Some(in_own_topic(record)), Instant::now());
        let ask = |nonce| {
            Command::VerifyMessageCommand(Box::new(grpc::VerifyMessageCommand { nonce, message }))
        };
        let status = self.ask(ask).await?.status.unwrap_or_default();
        Some(json!({
            "consumeResult": if status.code() == Code::Ok { "CR_SUCCESS" } else { "CR_LATER" },
            "remark": status.message,
            "spentTimeMills": begun.elapsed().as_millis() as u64,
        }))
    }
}

fn in_own_topic(stored: &Bytes) -> grpc::Message {
    from_record(stored, Record::stored(stored).real_topic())
}

impl ClientChannel for Session {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> SocketAddr {
        self.address
    }

    fn close(&self) {
        let _is_first = self.closed.set(());
    }

    fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { _ = self.closed.wait().await })
    }

    /// A client without a telemetry stream counts as backlogged, so that no transaction check is
    /// counted that cannot reach it.
    fn is_backlogged(&self) -> bool {
        *self.memory.is_backlogged.borrow()
            || self
                .stream
                .lock()
                .as_ref()
                .is_none_or(|sink| sink.is_closed())
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.memory.drained())
    }

    /// All producers of a topic share one group, including those without a transaction checker.
    fn answers_checks(&self, producer_group: &str) -> bool {
        self.has(|client| client.topics.get(producer_group) != Some(&Sent::Messages))
    }

    /// Sends a transaction check. gRPC has no equivalent of the other commands.
    fn push(&self, command: ServerCommand) {
        let ServerCommand::CheckTransaction { record: stored, .. } = command else {
            return;
        };
        let record = Record::stored(&stored);
        let half = HalfMessageRef {
            producer_group: record
                .properties()
                .value(property::PGROUP)
                .unwrap_or_default()
                .into(),
            offset: record.queue_offset(),
            position: record.physical_offset(),
        };
        let check = grpc::RecoverOrphanedTransactionCommand {
            message: Some(in_own_topic(&stored)),
            transaction_id: transaction_id(&half),
        };
        // A check that is lost is repeated later.
        let _ = self.send(Command::RecoverOrphanedTransactionCommand(Box::new(check)));
    }

    fn call(&self, command: ServerCommand) -> BoxFuture<'_, Option<Outcome>> {
        Box::pin(async move {
            let ServerCommand::Admin { code, body, .. } = command else {
                return None;
            };
            let body = match code {
                code::GET_CONSUMER_RUNNING_INFO => self.running_info().await?,
                code::CONSUME_MESSAGE_DIRECTLY => self.consume_directly(&body).await?,
                _ => return None,
            };
            let reply = Reply::new(response::SUCCESS).with_body(body.to_string());
            Some(Ok(reply.into()))
        })
    }
}
