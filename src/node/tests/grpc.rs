//! Single calls to the gRPC port of a test server, for topic `t`.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;

use super::at_most_once::UNKNOWN;
use super::{LOCAL_CALLER, Server};
use crate::protocol::grpc::{self, Code, PATH_PREFIX, Resource, Status};

impl Server {
    /// Sends a message, and describes the status and the queue offset.
    pub(super) async fn grpc_send(&self) -> String {
        let system = grpc::SystemProperties {
            message_id: "m".into(),
            ..Default::default()
        };
        let messages = vec![grpc::Message {
            topic: Some(Resource::named("t")),
            system_properties: Some(system),
            body: "text".into(),
            ..Default::default()
        }];
        let request = grpc::SendMessageRequest { messages };
        let sent: grpc::SendMessageResponse = self.grpc("SendMessage", request).await;
        describe(sent.status, sent.entries.first().map(|entry| entry.offset))
    }

    /// Recalls a message, and describes the status and the length of the message id.
    pub(super) async fn grpc_recall(&self, handle: &str) -> String {
        let request = grpc::RecallMessageRequest {
            topic: Some(Resource::named("t")),
            recall_handle: handle.into(),
        };
        let recalled: grpc::RecallMessageResponse = self.grpc("RecallMessage", request).await;
        describe(recalled.status, recalled.message_id.len())
    }

    async fn grpc<R: Message + Default>(&self, method: &str, request: impl Message) -> R {
        let address = format!("127.0.0.1:{}", self.node.config.grpc.port);
        let stream = TokioIo::new(self.net.dial(LOCAL_CALLER, &address).unwrap());
        let (mut sender, connection) = handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        let length = (request.encoded_len() as u32).to_be_bytes();
        let body = [&[0], &length[..], &request.encode_to_vec()].concat();
        // The sends of a Rust client have no idempotency key, which would hide a second copy.
        let request = hyper::Request::post(format!("http://broker{PATH_PREFIX}{method}"))
            .header("x-mq-client-id", "producer")
            .header("x-mq-language", "RUST")
            .body(Full::new(Bytes::from(body)));
        let response = sender.send_request(request.unwrap()).await.unwrap();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        R::decode(&body[5..]).unwrap()
    }
}

fn describe(status: Option<Status>, result: impl std::fmt::Debug) -> String {
    match status.as_ref().map(Status::code) {
        Some(Code::Ok) => format!("Ok {result:?}"),
        Some(Code::ProxyTimeout) => UNKNOWN.into(),
        _ => format!("{status:?}"),
    }
}
