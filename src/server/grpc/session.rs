//! One gRPC client on one connection, as the registry of clients sees it.
//!
//! A session only adds to what calls can do: it shows the client to admin tools, and carries the
//! broker's commands over the client's telemetry stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::json;
use tokio::sync::{SetOnce, mpsc, oneshot};
use tokio::time::Instant;

use super::framing::{Charge, Memory, Use};
use super::handles::transaction_id;
use super::message::{from_record, is_expensive};
use crate::api::{ClientChannel, HalfMessageRef, Outcome, ServerCommand};
use crate::limits::Pacer;
use crate::protocol::body::{ConsumeType, ConsumerData, Heartbeat, Subscription};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::protocol::grpc::{self, Code, Command, Status, TelemetryCommand};
use crate::protocol::message::{Record, property};
use crate::server::handshake::next_id;

/// The number of idempotency keys that [`Session::claim`] remembers.
const SENT_KEYS_MAX: usize = 256;
/// The memory of a session, and of each of its topics beyond their texts, in bytes.
const SESSION_BYTES: usize = 1024 + 16 * SENT_KEYS_MAX;
const TOPIC_BYTES: usize = 256;

/// The groups and subscriptions of a client. Heartbeats do not repeat them.
#[derive(Clone, Default)]
pub(super) struct Registration {
    /// The topics of a producer. Each topic's name is also a producer group.
    pub topics: BTreeSet<String>,
    pub consumer: Option<ConsumerData>,
}

impl Registration {
    /// Makes the client a member of `group`, and returns its subscriptions there.
    pub fn join(&mut self, group: &str, is_push: bool) -> &mut Vec<Subscription> {
        self.consumer.take_if(|it| it.group != group);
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
            producer_groups: self.topics.into_iter().collect(),
            consumers: self.consumer.into_iter().collect(),
            ..Heartbeat::default()
        }
    }

    fn memory_bytes(&self) -> usize {
        let subscriptions = self.consumer.iter().flat_map(|it| &it.subscriptions);
        let texts = subscriptions.map(|it| it.topic.len() + it.expression.len());
        let texts = texts.chain(self.topics.iter().map(String::len));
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
    /// The keys of the latest sends that are in progress or have succeeded.
    sent_keys: Mutex<VecDeque<[u8; 16]>>,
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
            sent_keys: Mutex::default(),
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

    /// Records that a send with this key has begun. Returns `None` if another one is in progress or
    /// has succeeded here, so that this send cannot be its retry.
    pub fn claim(self: &Arc<Self>, key: [u8; 16]) -> Option<KeyClaim> {
        let mut keys = self.sent_keys.lock();
        if keys.contains(&key) {
            return None;
        }
        keys.truncate(SENT_KEYS_MAX - 1);
        keys.push_front(key);
        Some(KeyClaim {
            session: self.clone(),
            key,
            has_succeeded: false,
        })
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
        let subscription = |it: &Subscription| json!({"topic": it.topic, "subString": it.expression, "expressionType": it.expression_type});
        // mqadmin expects the statistics of a push consumer, which gRPC clients do not report.
        Some(json!({
            "properties": {"PROP_CONSUME_TYPE": "CONSUME_ACTIVELY", "PROP_CONSUMER_START_TIMESTAMP": "0"},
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

/// The key of a send in progress. Unless the send succeeds, the key is free for a retry afterwards.
pub(super) struct KeyClaim {
    session: Arc<Session>,
    key: [u8; 16],
    has_succeeded: bool,
}

impl KeyClaim {
    pub fn end(mut self, has_succeeded: bool) {
        self.has_succeeded = has_succeeded;
    }
}

impl Drop for KeyClaim {
    fn drop(&mut self) {
        if !self.has_succeeded {
            self.session.sent_keys.lock().retain(|it| *it != self.key);
        }
    }
}

fn in_own_topic(stored: &Bytes) -> grpc::Message {
    let record = Record::stored(stored);
    let convert = || from_record(stored, record.real_topic());
    if is_expensive(&record) {
        Pacer::unblocking(convert)
    } else {
        convert()
    }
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
            || self.stream.lock().as_ref().is_none_or(|it| it.is_closed())
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            _ = self
                .memory
                .is_backlogged
                .subscribe()
                .wait_for(|it| !it)
                .await
        })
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
            let body = match command {
                ServerCommand::Admin {
                    code: code::GET_CONSUMER_RUNNING_INFO,
                    ..
                } => self.running_info().await?,
                ServerCommand::Admin {
                    code: code::CONSUME_MESSAGE_DIRECTLY,
                    body,
                    ..
                } => self.consume_directly(&body).await?,
                _ => return None,
            };
            Some(Ok(Reply::new(response::SUCCESS)
                .with_body(body.to_string())
                .into()))
        })
    }
}
