//! Renewal for push consumers: a lost response is repeated soon, and a slow consumer is not
//! disturbed.

use quorumlog_drills::simulator;
use quorumlog_protocol::codes::request;
use quorumlog_protocol::grpc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, split};
use tokio::time::{Instant, timeout};

use super::{GROUP, client, ids, plain, push_poll, start};
use crate::common::grpc::{Client, address, named};
use crate::common::prelude::*;

const GO: [&str; 2] = ["GOLANG", "5.1.4"];
const JAVA: [&str; 2] = ["JAVA", "5.2.2"];
const UNKNOWN: [&str; 2] = ["CPP", "9.9.9"];

pub(super) async fn create_group(cluster: &Cluster, name: &str, is_orderly: bool) {
    let group = json!({"groupName": name, "consumeMessageOrderly": is_orderly});
    let request =
        Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(group.to_string());
    cluster.connect_leader().await.call(request).await.unwrap();
}

/// Delivers a message to a consumer whose polls time out after 8 s. The consumer sends heartbeats,
/// and polls once more after `pause` seconds. Returns the seconds until the next delivery, if there
/// is one within `limit` seconds.
async fn redelivery(
    cluster: &Cluster,
    at: usize,
    [language, version]: [&str; 2],
    pause: u64,
    limit: u64,
) -> Option<u64> {
    let other = client(cluster, at).await.with("x-mq-client-id", "other");
    let consumer = client(cluster, at).await.with("grpc-timeout", "8S");
    let consumer = consumer
        .with("x-mq-language", language)
        .with("x-mq-client-version", version);
    let id = format!("{language}-{pause}");
    let attempt = |number| grpc::ReceiveMessageRequest {
        attempt_id: Some(format!("{id}-{number}")),
        ..push_poll()
    };
    other.send(&plain(&id)).await;
    let first = consumer.receive(&attempt(1)).await;
    assert_eq!(ids(&first), [&id]);
    let begun = Instant::now();
    let poll_again = async {
        sleep(Duration::from_secs(pause)).await;
        assert_eq!(consumer.receive(&attempt(2)).await, []);
    };
    let watch = async {
        while begun.elapsed().as_secs() < limit {
            if let Some(again) = other.receive(&push_poll()).await.pop() {
                return (again, Some(begun.elapsed().as_secs()));
            }
        }
        (first[0].clone(), None)
    };
    let (message, seconds) = tokio::select! {
        _ = async { tokio::join!(poll_again, send_heartbeats(&consumer)) } => unreachable!(),
        result = watch => result,
    };
    assert_eq!(other.ack(GROUP, &message).await, grpc::Code::Ok);
    seconds
}

async fn send_heartbeats(consumer: &Client) {
    let heartbeat = grpc::HeartbeatRequest {
        group: named(GROUP),
        client_type: grpc::ClientType::PushConsumer.into(),
    };
    loop {
        sleep(Duration::from_secs(10)).await;
        consumer.status("Heartbeat", &heartbeat).await;
    }
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_response_that_misses_its_deadline_is_repeated_within_a_minute() {
    let cluster = start(Setup::default(), 1).await;
    let follower = cluster.followers().await[0];
    // After 12 s, a heartbeat precedes the poll.
    for (is_orderly, library, pause) in [(false, GO, 8), (false, UNKNOWN, 12), (true, GO, 12)] {
        create_group(&cluster, GROUP, is_orderly).await;
        let seconds = redelivery(&cluster, follower, library, pause, 60).await;
        assert!(matches!(seconds, Some(14..=32)), "{library:?}: {seconds:?}");
    }
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn a_slow_consumer_keeps_its_message_also_if_its_cache_is_full() {
    let cluster = start(Setup::single(), 1).await;
    for (library, pause) in [(GO, 0), (GO, 5), (GO, 30), (JAVA, 12), (JAVA, 1000)] {
        let seconds = redelivery(&cluster, 0, library, pause, 70).await;
        assert_eq!(seconds, None, "{library:?} polls after {pause} s");
    }
}

#[apply(simulated)]
#[ignore = "is a long simulation"]
async fn an_unknown_library_keeps_its_message_for_five_minutes() {
    let cluster = start(Setup::single(), 1).await;
    let seconds = redelivery(&cluster, 0, UNKNOWN, 0, 360).await;
    assert!(matches!(seconds, Some(300..=304)), "{seconds:?}");
}

/// Connects a client to which all data takes at least 500 ms.
async fn distant_client(cluster: &Cluster, at: usize) -> Client {
    let socket = simulator::connect(address(cluster, at)).await.unwrap();
    let (near, far) = duplex(1 << 16);
    let (mut from_node, mut to_node) = split(socket);
    let (mut from_client, mut to_client) = split(far);
    tokio::spawn(async move { copy(&mut from_client, &mut to_node).await });
    tokio::spawn(async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from_node.read(&mut buffer).await {
            sleep(Duration::from_millis(500)).await;
            let _ = to_client.write_all(&buffer[..length]).await;
        }
    });
    Client::over(near, "distant").await.unwrap()
}

#[apply(simulated)]
async fn a_cancelled_poll_blocks_an_ordered_queue_only_for_seconds() {
    let cluster = start(Setup::default(), 1).await;
    create_group(&cluster, GROUP, true).await;
    for at in [cluster.leader().await, cluster.followers().await[0]] {
        let producer = client(&cluster, at).await;
        let consumer = distant_client(&cluster, at).await;
        // The response is in transit at the cancellation, or the message arrives afterwards.
        for send_ms in [0, 400] {
            let id = format!("{at}-{send_ms}");
            let attempt = |number: u32| grpc::ReceiveMessageRequest {
                attempt_id: Some(format!("{id}-{number}")),
                ..push_poll()
            };
            let send = async {
                sleep(Duration::from_millis(send_ms)).await;
                producer.send(&plain(&id)).await;
            };
            let first = attempt(0);
            let cancelled = timeout(Duration::from_millis(400), consumer.receive(&first));
            assert!(tokio::join!(cancelled, send).0.is_err());
            let begun = Instant::now();
            for number in 1.. {
                let messages = consumer.receive(&attempt(number)).await;
                assert!(begun.elapsed().as_secs() < 20, "{id}: the queue is blocked");
                if let Some(message) = messages.first() {
                    assert_eq!(ids(&messages), [&id]);
                    assert_eq!(consumer.ack(GROUP, message).await, grpc::Code::Ok);
                    break;
                }
            }
        }
    }
}
