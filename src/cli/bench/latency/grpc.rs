//! The producer and the consumer of the gRPC protocol.
//!
//! The consumer is a simple consumer with one receive call in flight for each queue. Like the Java
//! client, it acknowledges every message with a call of its own.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::try_join_all;
use quorumlog_protocol::codes::response;
use quorumlog_protocol::grpc::{self, ClientType, Code, Content, Resource, Status};
use tokio::task::JoinSet;

use super::channel::{Call, Channel};
use super::consumer::{Consumer, INVISIBLE_MS, LONG_POLL_MS, MESSAGES_MAX, PAUSE};
use super::ledger::Shared;
use super::pace::Pace;
use crate::bench::template::Keys;

/// The limits of one producer's open calls. HTTP/2 would queue further calls in this process.
const SENDS_MAX: usize = 1024;
const SEND_BYTES_MAX: usize = 16 << 20;
/// The limit of the open acknowledgements for each queue.
const ACKS_MAX: usize = 8 * MESSAGES_MAX;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

type Calls = JoinSet<io::Result<()>>;

/// Waits until fewer than `limit` calls are open. Fails if a call has failed.
async fn make_room(calls: &mut Calls, limit: usize) -> io::Result<()> {
    while let Some(result) = calls.try_join_next() {
        result??;
    }
    while calls.len() >= limit
        && let Some(result) = calls.join_next().await
    {
        result??;
    }
    Ok(())
}

pub(super) struct GrpcProducer {
    pub channel: Arc<Channel>,
    pub topic: String,
    pub body: Bytes,
    pub batch: u32,
    pub keys: Keys,
}

impl GrpcProducer {
    /// Sends the messages and records their responses. A gRPC error ends the producer.
    pub async fn run(self, mut pace: Pace, ledger: Shared) -> io::Result<()> {
        let limit = (SEND_BYTES_MAX / self.body.len() / self.batch as usize).clamp(1, SENDS_MAX);
        let mut calls = Calls::new();
        loop {
            make_room(&mut calls, limit).await?;
            let due = match pace.take(Instant::now()) {
                Some(first) => Some(first),
                None => pace.wait().await?,
            };
            let Some(first) = due else {
                return make_room(&mut calls, 0).await;
            };
            let messages = (first..first + self.batch).map(|number| self.message(number));
            let request = grpc::SendMessageRequest {
                messages: messages.collect(),
            };
            calls.spawn(send(self.channel.clone(), request, first, ledger.clone()));
        }
    }

    fn message(&self, number: u32) -> grpc::Message {
        let born_ms = jiff::Timestamp::now().as_millisecond();
        grpc::Message {
            topic: Some(Resource::named(&self.topic)),
            system_properties: Some(grpc::SystemProperties {
                message_id: self.keys.text(number),
                message_type: grpc::MessageType::Normal.into(),
                body_encoding: grpc::Encoding::Identity.into(),
                born_timestamp: Some(grpc::Timestamp::from_ms(born_ms)),
                born_host: "bench".into(),
                ..Default::default()
            }),
            body: self.body.clone(),
            ..Default::default()
        }
    }
}

async fn send(
    channel: Arc<Channel>,
    request: grpc::SendMessageRequest,
    first: u32,
    ledger: Shared,
) -> io::Result<()> {
    let sent = channel.call("SendMessage", request).await;
    let sent: grpc::SendMessageResponse = sent.inspect_err(|error| {
        ledger
            .lock()
            .record_error("a send had no response".into(), error);
    })?;
    let (status, now) = (sent.status.unwrap_or_default(), Instant::now());
    let code = match status.code() {
        Code::Ok => response::SUCCESS,
        // A missing status has the code 0, which is a success only in the remoting protocol.
        _ => status.code.max(response::SYSTEM_ERROR),
    };
    ledger
        .lock()
        .record_response(first, code, status.message.as_bytes(), now);
    Ok(())
}

pub(super) struct GrpcConsumer {
    channel: Arc<Channel>,
    member: Consumer,
    _telemetry: Call,
}

impl GrpcConsumer {
    /// Sends the consumer's settings, without which RocketMQ's proxy rejects a receive call.
    pub async fn register(channel: Arc<Channel>, member: Consumer) -> io::Result<GrpcConsumer> {
        let subscription = grpc::Subscription {
            group: Some(Resource::named(&member.group)),
            subscriptions: vec![grpc::SubscriptionEntry {
                topic: Some(Resource::named(&member.topic)),
                expression: Some(all_tags()),
            }],
            ..Default::default()
        };
        let request = grpc::TelemetryCommand {
            status: None,
            command: Some(grpc::Command::Settings(Box::new(grpc::Settings {
                client_type: Some(ClientType::SimpleConsumer.into()),
                pub_sub: Some(grpc::PubSub::Subscription(subscription)),
                ..Default::default()
            }))),
        };
        let mut telemetry = channel.start("Telemetry", request, false).await?;
        telemetry.read::<grpc::TelemetryCommand>().await?;
        Ok(GrpcConsumer {
            channel,
            member,
            _telemetry: telemetry,
        })
    }

    /// Receives, records and acknowledges messages. Returns only after a gRPC error.
    pub async fn run(self, ledger: Shared) -> io::Result<!> {
        let queues = 0..self.member.target.queues.cast_signed();
        let polls = try_join_all(queues.map(|queue| self.poll(queue, &ledger)));
        let (never, _) = tokio::try_join!(self.send_heartbeats(), polls)?;
        Ok(never)
    }

    async fn send_heartbeats(&self) -> io::Result<!> {
        loop {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            let request = grpc::HeartbeatRequest {
                group: Some(Resource::named(&self.member.group)),
                client_type: ClientType::SimpleConsumer.into(),
            };
            let _: grpc::HeartbeatResponse = self.channel.call("Heartbeat", request).await?;
        }
    }

    async fn poll(&self, queue: i32, ledger: &Shared) -> io::Result<!> {
        let mut acks = Calls::new();
        loop {
            make_room(&mut acks, ACKS_MAX).await?;
            let request = self.receive_request(queue);
            let mut call = self.channel.start("ReceiveMessage", request, true).await?;
            while let Some(grpc::ReceiveMessageResponse { content }) = call.read().await? {
                match content {
                    Some(Content::Message(message)) => self.deliver(*message, &mut acks, ledger),
                    Some(Content::Status(status))
                        if !matches!(status.code(), Code::Ok | Code::MessageNotFound) =>
                    {
                        record_failure(ledger, "receive call", &status);
                        tokio::time::sleep(PAUSE).await;
                    }
                    _ => {}
                }
            }
        }
    }

    fn receive_request(&self, queue: i32) -> grpc::ReceiveMessageRequest {
        grpc::ReceiveMessageRequest {
            group: Some(Resource::named(&self.member.group)),
            message_queue: Some(grpc::MessageQueue {
                topic: Some(Resource::named(&self.member.topic)),
                id: queue,
                broker: Some(grpc::Broker {
                    name: self.member.target.broker.clone(),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            filter_expression: Some(all_tags()),
            batch_size: MESSAGES_MAX as i32,
            invisible_duration: Some(grpc::Duration::from_ms(INVISIBLE_MS.into())),
            long_polling_timeout: Some(grpc::Duration::from_ms(LONG_POLL_MS.into())),
            ..Default::default()
        }
    }

    /// Records a message, and starts its acknowledgement.
    fn deliver(&self, message: grpc::Message, acks: &mut Calls, ledger: &Shared) {
        let system = message.system_properties.unwrap_or_default();
        let mut number = self
            .member
            .record(&system.message_id, Instant::now(), ledger);
        let request = grpc::AckMessageRequest {
            group: Some(Resource::named(&self.member.group)),
            topic: message.topic,
            entries: vec![grpc::AckMessageEntry {
                message_id: system.message_id,
                receipt_handle: system.receipt_handle.unwrap_or_default(),
            }],
        };
        let (channel, ledger, group) = (self.channel.clone(), ledger.clone(), self.member.index);
        acks.spawn(async move {
            let response: grpc::AckMessageResponse = channel.call("AckMessage", request).await?;
            let status = response.status.unwrap_or_default();
            if status.code() != Code::Ok {
                record_failure(&ledger, "POP acknowledgement", &status);
                number = None;
            }
            ledger.lock().record_pop_ack(group, number, Instant::now());
            Ok(())
        });
    }
}

fn all_tags() -> grpc::FilterExpression {
    grpc::FilterExpression {
        r#type: grpc::FilterType::Tag.into(),
        expression: "*".into(),
    }
}

fn record_failure(ledger: &Shared, request: &str, status: &Status) {
    let kind = format!("a {request} failed with code {}", status.code);
    ledger.lock().record_error(kind, &status.message);
}
