//! Requests of the gRPC protocol, without settings, heartbeats or retries.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use hmac::{Hmac, KeyInit, Mac};
use prost::Message;
use quorumlog_drills::simulator;
use quorumlog_protocol::grpc::TransactionResolution as Resolution;
pub use quorumlog_protocol::grpc::test_client::framed;
use quorumlog_protocol::grpc::test_client::{Connection, Headers, Responses, headers};
use quorumlog_protocol::grpc::{self, Code, Content, Resource, Status};

use super::wait::until_ok;
use super::{Cluster, Setup};

/// Writes the files of a cluster whose nodes have the gRPC port [`address`].
pub async fn prepare(setup: Setup) -> Cluster {
    let mut cluster = Cluster::prepare(setup).await;
    for at in 0..cluster.len() {
        let line = format!("grpcServerPort={}", address(&cluster, at).port());
        cluster.configure(at, &line);
    }
    cluster
}

pub fn address(cluster: &Cluster, at: usize) -> SocketAddr {
    SocketAddr::new(cluster.address(at).ip(), cluster.address(at).port() + 2)
}

pub fn named(name: &str) -> Option<Resource> {
    Some(Resource::named(name))
}

/// Returns a message whose id and body are `id`.
pub fn message(
    topic: &str,
    id: &str,
    change: impl FnOnce(&mut grpc::SystemProperties),
) -> grpc::Message {
    let mut system = grpc::SystemProperties {
        message_id: id.into(),
        ..Default::default()
    };
    change(&mut system);
    grpc::Message {
        topic: named(topic),
        system_properties: Some(system),
        body: id.to_string().into(),
        ..Default::default()
    }
}

/// Returns a long poll of 5 s whose messages stay invisible for a minute.
pub fn poll(group: &str, topic: &str) -> grpc::ReceiveMessageRequest {
    grpc::ReceiveMessageRequest {
        group: named(group),
        message_queue: Some(grpc::MessageQueue {
            topic: named(topic),
            ..Default::default()
        }),
        batch_size: 32,
        invisible_duration: Some(grpc::Duration::from_ms(60_000)),
        long_polling_timeout: Some(grpc::Duration::from_ms(5_000)),
        ..Default::default()
    }
}

pub fn system(message: &grpc::Message) -> &grpc::SystemProperties {
    message.system_properties.as_ref().unwrap()
}

#[derive(Clone)]
pub struct Client {
    connection: Connection,
    pub headers: Headers,
}

impl Client {
    /// Connects to a node as a Java client, and waits until the node accepts connections.
    pub async fn connect(to: SocketAddr, id: &str) -> Client {
        let attempt = async || Client::try_connect(to, id).await.ok_or(to);
        until_ok("the gRPC port is open", attempt).await
    }

    pub async fn try_connect(to: SocketAddr, id: &str) -> Option<Client> {
        let client = Client::over(simulator::connect(to).await.ok()?, id).await?;
        client.open("Probe", stream::empty()).await.map(|_| client)
    }

    pub async fn over(stream: impl simulator::Stream + 'static, id: &str) -> Option<Client> {
        Some(Client {
            connection: Connection::over(stream).await?,
            headers: headers(id, "JAVA", "5.2.2"),
        })
    }

    pub fn with(mut self, name: &'static str, value: &str) -> Client {
        self.headers.retain(|header| header.0 != name);
        self.headers.push((name, value.to_string()));
        self
    }

    /// Signs all calls at the current time.
    pub fn signed(self, user: &str, password: &str) -> Client {
        let now = jiff::Timestamp::from_millisecond(simulator::wall_ms()).unwrap();
        self.signed_at(user, password, &now.strftime("%Y%m%dT%H%M%SZ").to_string())
    }

    pub fn signed_at(self, user: &str, password: &str, date: &str) -> Client {
        let mac = Hmac::<sha1::Sha1>::new_from_slice(password.as_bytes()).unwrap();
        let signature = hex::encode_upper(mac.chain_update(date).finalize().into_bytes());
        let value = format!(
            "MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, \
             Signature={signature}"
        );
        self.with("x-mq-date-time", date)
            .with("authorization", &value)
    }

    /// Starts a call with the given bytes. Returns `None` if the connection fails.
    pub async fn open(
        &self,
        method: &str,
        body: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Option<Responses> {
        self.connection.open(method, &self.headers, body).await
    }

    pub async fn start(&self, method: &str, request: &impl Message) -> Responses {
        let body = stream::iter([framed(&request.encode_to_vec())]);
        self.open(method, body)
            .await
            .expect("the connection is open")
    }

    pub async fn call<R: Message + Default>(&self, method: &str, request: &impl Message) -> R {
        let mut responses = self.start(method, request).await;
        let response = responses.next().await;
        response.unwrap_or_else(|| panic!("{method}: {:?}", responses.end))
    }

    /// Returns the status of a call, which is the first field of every response.
    pub async fn status(&self, method: &str, request: &impl Message) -> Status {
        self.call::<grpc::HeartbeatResponse>(method, request)
            .await
            .status
            .unwrap()
    }

    pub async fn code(&self, method: &str, request: &impl Message) -> Code {
        self.status(method, request).await.code()
    }

    pub async fn end_transaction(&self, topic: &str, id: &str, resolution: Resolution) -> Status {
        let request = grpc::EndTransactionRequest {
            topic: named(topic),
            transaction_id: id.into(),
            resolution: resolution.into(),
        };
        self.status("EndTransaction", &request).await
    }

    /// Moves a received message to the group's dead-letter queue.
    pub async fn dead_letter(&self, group: &str, message: &grpc::Message) -> Status {
        let request = grpc::ForwardMessageToDeadLetterQueueRequest {
            group: named(group),
            topic: message.topic.clone(),
            receipt_handle: system(message).receipt_handle().into(),
        };
        self.status("ForwardMessageToDeadLetterQueue", &request)
            .await
    }

    pub async fn try_send(&self, message: &grpc::Message) -> grpc::SendMessageResponse {
        let messages = vec![message.clone()];
        self.call("SendMessage", &grpc::SendMessageRequest { messages })
            .await
    }

    /// Sends a message, and repeats the send as a client does.
    pub async fn send(&self, message: &grpc::Message) -> grpc::SendResultEntry {
        let mut response = self.try_send(message).await;
        for _ in 0..10 {
            if matches!(
                response.status.as_ref().unwrap().code(),
                Code::HaNotAvailable | Code::ProxyTimeout
            ) {
                tokio::time::sleep(std::time::Duration::from_millis(300)).await;
                response = self.try_send(message).await;
            }
        }
        assert_eq!(response.status, Some(Status::ok()));
        response.entries.remove(0)
    }

    /// Returns the messages of one long poll, which has not failed.
    pub async fn receive(&self, request: &grpc::ReceiveMessageRequest) -> Vec<grpc::Message> {
        let (status, messages) = self.try_receive(request).await;
        assert!(
            matches!(status.code(), Code::Ok | Code::MessageNotFound),
            "{status:?}"
        );
        messages
    }

    pub async fn try_receive(
        &self,
        request: &grpc::ReceiveMessageRequest,
    ) -> (Status, Vec<grpc::Message>) {
        let mut responses = self.start("ReceiveMessage", request).await;
        let (mut status, mut messages) = (Status::ok(), Vec::new());
        while let Some(grpc::ReceiveMessageResponse { content }) = responses.next().await {
            match content.unwrap() {
                Content::Message(message) => messages.push(*message),
                Content::Status(found) => status = found,
                Content::DeliveryTimestamp(_) => {}
            }
        }
        (status, messages)
    }

    pub async fn ack(&self, group: &str, message: &grpc::Message) -> Code {
        let entry = grpc::AckMessageEntry {
            message_id: String::new(),
            receipt_handle: system(message).receipt_handle().into(),
        };
        let request = grpc::AckMessageRequest {
            group: named(group),
            topic: message.topic.clone(),
            entries: vec![entry],
        };
        self.code("AckMessage", &request).await
    }

    /// Opens a telemetry stream, sends the settings, and keeps the stream open.
    pub async fn telemetry(&self, pub_sub: grpc::PubSub) -> Responses {
        self.telemetry_as(grpc::ClientType::PushConsumer, pub_sub)
            .await
    }

    pub async fn telemetry_as(&self, kind: grpc::ClientType, pub_sub: grpc::PubSub) -> Responses {
        let settings = grpc::Settings {
            client_type: Some(kind.into()),
            pub_sub: Some(pub_sub),
            ..Default::default()
        };
        let command = grpc::TelemetryCommand {
            status: None,
            command: Some(grpc::Command::Settings(settings.into())),
        };
        let body = stream::iter([framed(&command.encode_to_vec())]).chain(stream::pending());
        self.open("Telemetry", body)
            .await
            .expect("the connection is open")
    }
}
