//! A gRPC producer that retries at other nodes, and a push consumer that stalls, fails or leaves.

use std::net::SocketAddr;
use std::time::Duration;

use quorumlog_drills::wire::Topic;
use quorumlog_protocol::grpc::test_client::{Connection, headers};
use quorumlog_protocol::grpc::{self, Code, Content, Resource, Status};
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::client::{Client, RETRY_DELAY_MS, sleep_ms};
use super::operator::insist;
use crate::clients::{CONNECT_TIMEOUT, REQUEST_TIMEOUT};
use crate::member::{NODES, address};
use crate::worlds::delivery::grpc_messages::{GROUP, Held, TOPIC};
use crate::worlds::delivery::message::Expectation;
use crate::worlds::delivery::plan::{Fault, Plan, QUEUES};

/// The default of `grpcServerPort`.
const GRPC_PORT: u16 = 8081;
const POLL: Duration = Duration::from_secs(5);
/// Longest time in milliseconds for which the consumer processes a message. It exceeds the
/// invisible time without a renewal.
const PROCESSING_MAX_MS: u64 = 25_000;
/// The languages and the versions of two libraries. Only Java repeats the id of a failed poll.
const JAVA: [&str; 2] = ["JAVA", "5.2.2"];
const GO: [&str; 2] = ["GOLANG", "5.1.4"];

pub(super) async fn start(client: &mut Client, plan: &Plan) {
    // A timer that is stored around a clock step could be due only after the end of the run.
    let may_delay = !plan
        .faults
        .iter()
        .any(|(_, fault)| matches!(fault, Fault::SetClocks(..)));
    insist(client, Topic::new(TOPIC, QUEUES).request()).await;
    spawn_local(produce(
        Channel::new(client.fork(), "producer".into()),
        may_delay,
    ));
    let mut client = client.fork();
    spawn_local(async move {
        for number in 0..u64::MAX {
            consume(Channel::new(client.fork(), format!("consumer-{number}"))).await;
        }
    });
}

/// An HTTP/2 connection that moves to the next node after a failure.
struct Channel {
    client: Client,
    id: String,
    library: [&'static str; 2],
    node: usize,
    connection: Option<Connection>,
}

impl Channel {
    fn new(mut client: Client, id: String) -> Channel {
        let node = client.rng.below(NODES);
        Channel {
            library: if client.rng.percent(30) { JAVA } else { GO },
            client,
            id,
            node,
            connection: None,
        }
    }

    fn move_on(&mut self) {
        (self.connection, self.node) = (None, (self.node + 1) % NODES);
    }

    /// Makes a call, and returns the messages of its response. There are none after a failure.
    async fn call<R: prost::Message + Default>(
        &mut self,
        method: &str,
        request: &impl prost::Message,
        limit: Duration,
    ) -> Vec<R> {
        let [language, version] = self.library;
        let mut headers = headers(&self.id, language, version);
        headers.push(("grpc-timeout", format!("{}m", limit.as_millis())));
        let call = async { self.connect().await?.call(method, &headers, request).await };
        let Ok(Some(messages)) = timeout(limit, call).await else {
            self.move_on();
            return Vec::new();
        };
        messages
    }

    /// Returns the connection to the current node, and opens it if necessary.
    async fn connect(&mut self) -> Option<&Connection> {
        if self.connection.as_ref().is_none_or(Connection::is_closed) {
            let address = SocketAddr::new(address(self.node).ip(), GRPC_PORT);
            let dialled = timeout(CONNECT_TIMEOUT, self.client.interface.dial(address)).await;
            self.connection = Connection::over(dialled.ok()?.ok()?).await;
        }
        self.connection.as_ref()
    }
}

/// Sends messages until the faults end.
async fn produce(mut channel: Channel, may_delay: bool) {
    while !channel.client.is_draining() {
        let id = channel.client.ledger().grpc.send();
        let expectation = send(&mut channel, id, may_delay).await;
        channel.client.ledger().expect_grpc(id, expectation);
        sleep_ms(channel.client.between(300..2500)).await;
    }
}

/// Makes up to three attempts. Some responses are treated as lost.
async fn send(channel: &mut Channel, id: usize, may_delay: bool) -> Expectation {
    let delay_ms = channel.client.between(0..3000) as i64;
    let now_ms = channel.client.now_ms();
    let due_ms = channel.client.ledger().clocks.wall_ms(now_ms) + delay_ms;

    let is_delayed = channel.client.rng.percent(30) && may_delay;
    let message = grpc::Message {
        topic: Some(Resource::named(TOPIC)),
        system_properties: Some(grpc::SystemProperties {
            message_id: format!("g{id}"),
            delivery_timestamp: is_delayed.then(|| grpc::Timestamp::from_ms(due_ms)),
            ..Default::default()
        }),
        body: id.to_string().into(),
        ..Default::default()
    };
    let request = grpc::SendMessageRequest {
        messages: vec![message],
    };
    let mut expectation = Expectation::Forbidden;
    for _ in 0..3 {
        let mut response: Vec<grpc::SendMessageResponse> =
            channel.call("SendMessage", &request, REQUEST_TIMEOUT).await;
        match response
            .pop()
            .and_then(|reply| reply.status)
            .map(|status| status.code())
        {
            Some(Code::Ok) if channel.client.rng.percent(70) => return Expectation::Required,
            Some(Code::Ok) => {
                channel.client.ledger().counts.add("grpc_repeated_sends");
                expectation = Expectation::Required;
                sleep_ms(channel.client.between(0..3000)).await;
            }
            Some(Code::HaNotAvailable) => {}
            _ if expectation == Expectation::Forbidden => expectation = Expectation::Possible,
            _ => {}
        }
        channel.move_on();
    }
    expectation
}

/// Consumes messages until the consumer leaves or fails.
async fn consume(mut channel: Channel) {
    let (mut in_progress, mut attempt) = (Vec::new(), 0);
    loop {
        let is_draining = channel.client.is_draining();
        if !is_draining && channel.client.rng.percent(8) {
            break;
        }
        let received = receive(&mut channel, attempt).await;
        if !is_draining && !received.is_empty() && channel.client.rng.percent(10) {
            stall(&mut channel, received).await;
            attempt += u64::from(channel.library != JAVA);
            continue;
        }
        attempt += 1;
        for (id, handle) in received {
            channel
                .client
                .ledger()
                .grpc
                .held
                .insert(id, Held::of(&handle));
            let is_slow = channel.client.rng.percent(40);
            let takes_ms = u64::from(is_slow) * channel.client.between(0..PROCESSING_MAX_MS);
            in_progress.push((channel.client.now_ms() + takes_ms, id, handle));
        }
        let now_ms = channel.client.now_ms();
        for (_, id, handle) in
            Vec::from_iter(in_progress.extract_if(.., |work| is_draining || work.0 <= now_ms))
        {
            finish(&mut channel, id, handle).await;
        }
    }
    channel.client.ledger().grpc.held.clear();
    channel.client.ledger().counts.add("grpc_consumer_exits");
    if channel.client.rng.percent(50) {
        let request = grpc::NotifyClientTerminationRequest {
            group: Some(Resource::named(GROUP)),
        };
        channel
            .call::<()>("NotifyClientTermination", &request, REQUEST_TIMEOUT)
            .await;
    }
}

/// Stops until the deadline of a poll has passed, and discards its response. The connection stays
/// open.
async fn stall(channel: &mut Channel, response: Vec<(usize, String)>) {
    for (id, handle) in response {
        let mut ledger = channel.client.ledger();
        ledger.counts.add("grpc_discarded");
        ledger.grpc.discarded.insert(id, Held::of(&handle));
    }
    sleep_ms((POLL + REQUEST_TIMEOUT).as_millis() as u64).await;
}

/// Polls once, and returns the number and the receipt handle of each message.
async fn receive(channel: &mut Channel, attempt: u64) -> Vec<(usize, String)> {
    let request = grpc::ReceiveMessageRequest {
        group: Some(Resource::named(GROUP)),
        message_queue: Some(grpc::MessageQueue {
            topic: Some(Resource::named(TOPIC)),
            ..Default::default()
        }),
        batch_size: 4,
        auto_renew: true,
        long_polling_timeout: Some(grpc::Duration::from_ms(POLL.as_millis() as i64)),
        attempt_id: Some(attempt.to_string()),
        ..Default::default()
    };
    let items: Vec<grpc::ReceiveMessageResponse> = channel
        .call("ReceiveMessage", &request, POLL + REQUEST_TIMEOUT)
        .await;
    let is_served = |status: &Status| matches!(status.code(), Code::Ok | Code::MessageNotFound);
    let mut received = Vec::new();
    for content in items.into_iter().filter_map(|item| item.content) {
        match content {
            Content::Status(status) if !is_served(&status) => channel.move_on(),
            Content::Message(message) => {
                let id = message
                    .body
                    .escape_ascii()
                    .to_string()
                    .parse()
                    .expect("a body is a number");
                let handle = message
                    .system_properties
                    .unwrap_or_default()
                    .receipt_handle()
                    .to_string();
                received.push((id, handle));
            }
            _ => {}
        }
    }
    if channel.connection.is_none() {
        sleep_ms(RETRY_DELAY_MS).await;
    }
    received
}

/// Acknowledges or dead-letters a message, and repeats the call until the broker has decided it.
async fn finish(channel: &mut Channel, id: usize, receipt_handle: String) {
    channel.client.ledger().grpc.consume(id);
    let (group, topic) = (Some(Resource::named(GROUP)), Some(Resource::named(TOPIC)));
    let is_dead = channel.client.rng.percent(10);
    let dead_letter = grpc::ForwardMessageToDeadLetterQueueRequest {
        group: group.clone(),
        topic: topic.clone(),
        receipt_handle: receipt_handle.clone(),
    };
    let entries = vec![grpc::AckMessageEntry {
        receipt_handle,
        ..Default::default()
    }];
    let ack = grpc::AckMessageRequest {
        group,
        topic,
        entries,
    };
    loop {
        // The status is the first field of every response.
        let mut response: Vec<grpc::HeartbeatResponse> = match is_dead {
            true => {
                channel
                    .call(
                        "ForwardMessageToDeadLetterQueue",
                        &dead_letter,
                        REQUEST_TIMEOUT,
                    )
                    .await
            }
            false => channel.call("AckMessage", &ack, REQUEST_TIMEOUT).await,
        };
        if let Some(Code::Ok | Code::InvalidReceiptHandle) = response
            .pop()
            .and_then(|reply| reply.status)
            .map(|status| status.code())
        {
            return;
        }
        channel.move_on();
        sleep_ms(RETRY_DELAY_MS).await;
    }
}
