//! The walk over the gRPC port. Its methods come from the server's source, so that a new method
//! fails the walk until it has a request here.

use futures_util::stream;
use prost::Message;
use quorumlog_chaos::requests::Subject;
use quorumlog_protocol::grpc::{self, Code};

use super::{CONTENT, FOREIGN};
use crate::common::grpc::{Client, address, framed, message, named, poll};
use crate::common::prelude::*;
use crate::security::fixture::password;

/// The methods that name only a topic, and those that name only a group.
const OF_TOPIC: [&str; 2] = ["SendMessage", "QueryRoute"];
const OF_GROUP: [&str; 2] = ["Heartbeat", "NotifyClientTermination"];

pub fn methods() -> Vec<&'static str> {
    let source = include_str!("../../../../src/broker/src/server/grpc/methods.rs");
    let table = source
        .split_once("unary! {")
        .unwrap()
        .1
        .split_once("_ => Err(")
        .unwrap()
        .0;
    let methods = table
        .lines()
        .filter_map(|line| line.trim().strip_prefix('"')?.split_once('"'));
    methods.map(|(name, _)| name).collect()
}

/// Encodes a request. The transaction id and the recall handle are those of foreign messages.
fn request(method: &str, topic: &str, group: &str, subjects: &[Subject]) -> Vec<u8> {
    let receipt_handle = format!("false 0 0 1 {} {}", i64::MAX, subjects[0].broker);
    let (sent, polled) = (message(topic, "m", |_| {}), poll(group, topic));
    let (topic, group) = (named(topic), named(group));
    match method {
        "SendMessage" => grpc::SendMessageRequest {
            messages: vec![sent],
        }
        .encode_to_vec(),
        "EndTransaction" => grpc::EndTransactionRequest {
            topic,
            transaction_id: format!("0-{}-{FOREIGN}", subjects[1].position),
            resolution: 1,
        }
        .encode_to_vec(),
        "RecallMessage" => grpc::RecallMessageRequest {
            topic,
            recall_handle: subjects[2].handle.clone(),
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
        "ReceiveMessage" => polled.encode_to_vec(),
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
                ..Default::default()
            }
            .encode_to_vec()
        }
        "Heartbeat" | "NotifyClientTermination" | "SyncLiteSubscription" => {
            grpc::HeartbeatRequest {
                group,
                client_type: 3,
            }
            .encode_to_vec()
        }
        "Telemetry" => {
            let subscriptions = vec![grpc::SubscriptionEntry {
                topic,
                expression: None,
            }];
            let pub_sub = Some(grpc::PubSub::Subscription(grpc::Subscription {
                group,
                subscriptions,
                ..Default::default()
            }));
            let settings = grpc::Settings {
                client_type: Some(3),
                pub_sub,
                ..Default::default()
            };
            grpc::TelemetryCommand {
                status: None,
                command: Some(grpc::Command::Settings(settings.into())),
            }
            .encode_to_vec()
        }
        _ => panic!("the walk has no request for {method}"),
    }
}

/// Calls a method, and returns the code of its first response.
pub async fn response_code(
    client: &Client,
    method: &str,
    topic: &str,
    group: &str,
    subjects: &[Subject],
) -> i32 {
    // A session keeps its subscriptions, so each call uses a new one.
    let client = client
        .clone()
        .with("x-mq-client-id", &format!("{method}-{topic}-{group}"));
    let body = stream::iter([framed(&request(method, topic, group, subjects))]);
    let mut responses = client.open(method, body).await.unwrap();
    match responses.next::<grpc::HeartbeatResponse>().await {
        Some(response) => response.status.unwrap().code,
        None => responses.end.unwrap().message()[..5].parse().unwrap(),
    }
}

/// Returns the methods that are not rejected as unauthorized or unsupported, with their codes.
async fn passing(
    client: &Client,
    topic: &str,
    group: &str,
    subjects: &[Subject],
) -> Vec<(&'static str, i32)> {
    let mut passing = Vec::new();
    for method in methods() {
        let code = response_code(client, method, topic, group, subjects).await;
        if ![Code::Unauthorized as i32, Code::NotImplemented as i32].contains(&code) {
            passing.push((method, code));
        }
    }
    passing
}

pub(super) async fn walk_port(cluster: &Cluster, at: usize, subjects: &[Subject]) {
    let anonymous = Client::connect(address(cluster, at), "c").await;
    let user = |name| anonymous.clone().signed(name, &password(name));
    let names = async |client: &Client, topic, group| {
        Vec::from_iter(
            passing(client, topic, group, subjects)
                .await
                .into_iter()
                .map(|row| row.0),
        )
    };
    for stranger in [
        anonymous.clone(),
        anonymous.clone().signed("root", "guess"),
        anonymous.clone().signed("unknown", ""),
        anonymous
            .clone()
            .signed_at("root", &password("root"), "the text of a remoting request"),
        user("nobody"),
    ] {
        assert_eq!(passing(&stranger, FOREIGN, FOREIGN, subjects).await, []);
    }
    let tenant = user("tenant");
    assert_eq!(passing(&tenant, FOREIGN, FOREIGN, subjects).await, []);
    assert_eq!(
        names(&tenant, "own", FOREIGN).await,
        [OF_TOPIC[0], "RecallMessage", OF_TOPIC[1]]
    );
    assert_eq!(names(&tenant, FOREIGN, "own").await, OF_GROUP);

    // With its own names, the tenant is rejected only for the foreign transaction and timer.
    let own = passing(&tenant, "own", "own", subjects).await;
    assert_eq!(own.len(), methods().len() - 2, "{own:?}");
    assert!(
        own.contains(&("RecallMessage", Code::BadRequest as i32))
            && own.iter().all(|row| row.0 != "EndTransaction")
    );
    let read = user("root")
        .receive(&poll(&format!("reader-{at}"), FOREIGN))
        .await;
    assert_eq!(
        Vec::from_iter(read.iter().map(|message| &message.body[..])),
        [CONTENT.as_bytes()]
    );
}
