//! Fuzzes a node with sequences of gRPC calls. Each call is valid before some of its fields are
//! replaced, or has arbitrary bytes.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use quorumlog_broker::server::grpc::{Connection, Service, serve_call};
use quorumlog_protocol::grpc::{self, Content, PATH_PREFIX, Resource};
use tokio::time::{sleep, timeout};

use crate::input::Input;
use crate::node::{START_MS, with_node};

const STEPS_MAX: usize = 24;
const METHODS: [&str; 14] = [
    "SendMessage",
    "ReceiveMessage",
    "AckMessage",
    "ChangeInvisibleDuration",
    "ForwardMessageToDeadLetterQueue",
    "EndTransaction",
    "RecallMessage",
    "QueryRoute",
    "QueryAssignment",
    "Heartbeat",
    "NotifyClientTermination",
    "Telemetry",
    "SyncLiteSubscription",
    "PullMessage",
];

/// The handles from the latest responses.
#[derive(Default)]
struct Handles {
    receipt: String,
    sent: grpc::SendResultEntry,
}

pub fn run(data: &[u8]) {
    let input = &mut Input(data);
    with_node(async |node| {
        let service = Service::new(node.running.router().clone());
        let connection = Connection::new(service, ([10, 0, 0, 1], 1).into());
        let mut handles = Handles::default();
        for _ in 0..STEPS_MAX {
            if input.0.is_empty() {
                break;
            }
            match METHODS.get(input.below(METHODS.len() + 1)) {
                Some(method) => step(&connection, method, &mut handles, input).await,
                None => sleep(Duration::from_millis(1100)).await,
            }
        }
        connection.close();
    });
}

async fn step(
    connection: &Arc<Connection>,
    method: &str,
    handles: &mut Handles,
    input: &mut Input<'_>,
) {
    let mut message = valid(method, handles, input);
    for _ in 0..input.below(3) {
        message.extend(field(input, 0));
    }
    let framed = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
    let mut request = hyper::Request::post(format!("{PATH_PREFIX}{method}"))
        .header("x-mq-client-id", "c")
        .header("x-mq-client-version", "5.1.2")
        .header("x-mq-language", ["JAVA", "PYTHON", "RUST"][input.below(3)]);
    let body = match input.byte() {
        250.. => input.bytes().to_vec(),
        240.. => {
            request = request.header("grpc-timeout", input.bytes());
            framed
        }
        _ => framed,
    };
    let Ok(request) = request.body(tonic::body::Body::new(Full::new(Bytes::from(body)))) else {
        return;
    };
    let call = async {
        serve_call(connection.clone(), request)
            .await
            .into_body()
            .collect()
            .await
    };
    if let Ok(Ok(body)) = timeout(Duration::from_millis(200), call).await {
        handles.update(method, body.to_bytes());
    }
}

/// Encodes a field with any number. A decoder merges it into the fields that precede it.
fn field(input: &mut Input<'_>, depth: usize) -> Vec<u8> {
    let (mut out, number) = (Vec::new(), 1 + input.below(22) as u32);
    let content = match input.below(4) {
        0 => {
            encode_key(number, WireType::Varint, &mut out);
            encode_varint(input.number() as u64, &mut out);
            return out;
        }
        1 | 2 if depth < 3 => field(input, depth + 1),
        _ => input.text().into_bytes(),
    };
    prost::encoding::bytes::encode(number, &content, &mut out);
    out
}

fn message(input: &mut Input<'_>) -> grpc::Message {
    let kind = input.below(5);
    let system = grpc::SystemProperties {
        message_id: input.byte().to_string(),
        message_group: (kind == 1).then(|| input.text()),
        delivery_timestamp: (kind == 2).then(|| grpc::Timestamp::from_ms(START_MS + 5_000)),
        message_type: if kind == 3 {
            grpc::MessageType::Transaction.into()
        } else {
            0
        },
        ..Default::default()
    };
    let extra = if kind == 4 {
        field(input, 1)
    } else {
        Vec::new()
    };
    let changed = grpc::SystemProperties::decode(&[system.encode_to_vec(), extra].concat()[..]);
    grpc::Message {
        topic: Some(Resource::named("t")),
        system_properties: Some(changed.unwrap_or(system)),
        body: if kind == 4 {
            input.bytes().to_vec().into()
        } else {
            "body".into()
        },
        ..Default::default()
    }
}

fn valid(method: &str, handles: &Handles, input: &mut Input<'_>) -> Vec<u8> {
    let (topic, group) = (Some(Resource::named("t")), Some(Resource::named("g")));
    let (receipt_handle, sent) = (handles.receipt.clone(), handles.sent.clone());
    let invisible_duration = Some(grpc::Duration::from_ms(10_000));
    match method {
        "SendMessage" => grpc::SendMessageRequest {
            messages: Vec::from_iter((0..=input.below(2)).map(|_| message(input))),
        }
        .encode_to_vec(),
        "ReceiveMessage" => grpc::ReceiveMessageRequest {
            group,
            message_queue: Some(grpc::MessageQueue {
                topic,
                ..Default::default()
            }),
            batch_size: 2,
            invisible_duration,
            auto_renew: input.below(2) == 1,
            ..Default::default()
        }
        .encode_to_vec(),
        "AckMessage" => grpc::AckMessageRequest {
            group,
            topic,
            entries: vec![grpc::AckMessageEntry {
                receipt_handle,
                ..Default::default()
            }],
        }
        .encode_to_vec(),
        "ChangeInvisibleDuration" | "ForwardMessageToDeadLetterQueue" => {
            grpc::ChangeInvisibleDurationRequest {
                group,
                topic,
                receipt_handle,
                invisible_duration,
                suspend: None,
            }
            .encode_to_vec()
        }
        "EndTransaction" => grpc::EndTransactionRequest {
            topic,
            transaction_id: sent.transaction_id,
            resolution: input.below(3) as i32,
        }
        .encode_to_vec(),
        "RecallMessage" => grpc::RecallMessageRequest {
            topic,
            recall_handle: sent.recall_handle,
        }
        .encode_to_vec(),
        "QueryRoute" => grpc::QueryRouteRequest {
            topic,
            endpoints: None,
        }
        .encode_to_vec(),
        "QueryAssignment" => grpc::QueryAssignmentRequest {
            topic,
            group,
            endpoints: None,
        }
        .encode_to_vec(),
        "Telemetry" => {
            let subscriptions = vec![grpc::SubscriptionEntry {
                topic: topic.clone(),
                expression: None,
            }];
            let pub_sub = Some(match input.below(2) {
                0 => grpc::PubSub::Publishing(grpc::Publishing {
                    topics: Vec::from_iter(topic),
                    ..Default::default()
                }),
                _ => grpc::PubSub::Subscription(grpc::Subscription {
                    group,
                    subscriptions,
                    ..Default::default()
                }),
            });
            let settings = grpc::Settings {
                client_type: Some(2),
                pub_sub,
                ..Default::default()
            };
            grpc::TelemetryCommand {
                status: None,
                command: Some(grpc::Command::Settings(settings.into())),
            }
            .encode_to_vec()
        }
        _ => grpc::HeartbeatRequest {
            group,
            client_type: input.below(4) as i32,
        }
        .encode_to_vec(),
    }
}

impl Handles {
    fn update(&mut self, method: &str, mut body: Bytes) {
        while body.try_get_u8().is_ok() {
            let length = body.get_u32() as usize;
            let item = body.split_to(length);
            if method == "SendMessage" {
                self.sent = grpc::SendMessageResponse::decode(item)
                    .unwrap()
                    .entries
                    .pop()
                    .unwrap_or_default();
            } else if method == "ReceiveMessage"
                && let Some(Content::Message(message)) =
                    grpc::ReceiveMessageResponse::decode(item).unwrap().content
            {
                self.receipt = message.system_properties.unwrap().receipt_handle.unwrap();
            }
        }
    }
}
