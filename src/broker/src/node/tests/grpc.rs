//! Single calls to the gRPC port of a test server, for topic `t`.

use prost::Message;
use quorumlog_protocol::grpc::test_client::{Connection, headers};
use quorumlog_protocol::grpc::{self, Code, Resource, Status};

use super::at_most_once::UNKNOWN;
use super::{LOCAL_CALLER, Server};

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
        let socket = self.net.dial(LOCAL_CALLER, &address).unwrap();
        let connection = Connection::over(socket).await.unwrap();
        // The sends of a Rust client have no idempotency key, which would hide a second copy.
        let headers = headers("producer", "RUST", "5.0.0");
        let responses = connection.call(method, &headers, &request).await;
        responses.unwrap().remove(0)
    }
}

fn describe(status: Option<Status>, result: impl std::fmt::Debug) -> String {
    match status.as_ref().map(Status::code) {
        Some(Code::Ok) => format!("Ok {result:?}"),
        Some(Code::ProxyTimeout) => UNKNOWN.into(),
        _ => format!("{status:?}"),
    }
}
