//! Producers of both protocols that have more sends in flight than a node accepts.

use futures_util::future::join_all;
use futures_util::stream;
use quorumlog_protocol::grpc::{Code, SendMessageRequest, SendMessageResponse};
use tokio::time::Instant;

use super::{GROUP, TOPIC, client, plain, start, stored};
use crate::common::grpc::{Client, framed, poll};
use crate::common::prelude::*;

/// The number of messages that the consumer acknowledges at once.
const BATCH: usize = 32;
const SENDS: usize = 3000;

/// The result of one send: the remark of a refusal as busy, or `None` if the message is stored.
type Busy = Option<String>;

/// Runs `flood` at the leader and at a follower, while each send waits 2.5 s for a paused replica.
async fn withstand(flood: impl AsyncFn(&Cluster, usize) -> Vec<Busy>) {
    for is_leader in [true, false] {
        let setup = Setup::default().with("allAckInSyncStateSet", "true");
        let mut cluster = start(setup.with("maxClientBufferBytes", "33554432"), 1).await;
        let (leader, followers) = (cluster.leader().await, cluster.followers().await);
        let at = if is_leader { leader } else { followers[0] };
        let consumer = client(&cluster, at).await;
        for number in 0..BATCH {
            consumer.send(&plain(&format!("early-{number}"))).await;
        }
        cluster.pause(followers[1]);
        let consume = async {
            sleep(Duration::from_millis(500)).await;
            let begun = Instant::now();
            let messages = consumer.receive(&poll(GROUP, TOPIC)).await;
            let acks = messages.iter().map(|message| consumer.ack(GROUP, message));
            assert_eq!(join_all(acks).await, [Code::Ok; BATCH]);
            let time = begun.elapsed();
            assert!(time.as_millis() < 200, "the consumer has waited {time:?}");
        };
        let (results, ()) = tokio::join!(flood(&cluster, at), consume);
        cluster.resume(followers[1]);
        let refusals: Vec<_> = results.into_iter().flatten().collect();
        // Only the sends that the node has read are refused. TCP holds the others back.
        let refused = refusals.len();
        assert!((1..SENDS / 5).contains(&refused), "{refused} refusals");
        let other = refusals.iter().find(|why| !why.contains("has waited 2s"));
        assert_eq!(other, None);
        assert_eq!(stored(&cluster).await as usize, BATCH + SENDS - refused);
    }
}

#[apply(simulated)]
async fn remoting_sends_are_held_back_and_then_refused_while_a_consumer_proceeds() {
    withstand(async |cluster: &Cluster, at| {
        let producer = cluster.connect(at).await;
        let send = async |number: usize| {
            let message = Message::new(TOPIC, 0, &number.to_string(), vec![0; 600]);
            let response = producer.request_within(send_request(&message), Duration::from_secs(10));
            let response = response.await.unwrap();
            (response.code == 2).then(|| response.remark_text().to_string())
        };
        join_all((0..SENDS).map(send)).await
    })
    .await;
}

#[apply(simulated)]
async fn grpc_sends_are_held_back_and_then_refused_while_a_consumer_proceeds() {
    withstand(async |cluster: &Cluster, at| {
        let producer = client(cluster, at).await;
        let send = async |number: usize| {
            // The pace keeps the headers of a call close to its body.
            sleep(Duration::from_micros(100 * number as u64)).await;
            let mut message = plain(&number.to_string());
            message.body = vec![0; 3000].into();
            let status = producer.try_send(&message).await.status.unwrap();
            (status.code() == Code::TooManyRequests).then_some(status.message)
        };
        join_all((0..SENDS).map(send)).await
    })
    .await;
}

/// A client whose socket was full writes the headers of all waiting calls before their bodies.
#[apply(simulated)]
async fn grpc_producers_stay_connected_if_all_headers_precede_the_bodies() {
    async fn send(producer: &Client, number: usize) -> Option<Code> {
        let mut message = plain(&number.to_string());
        message.body = vec![0; 1000].into();
        let messages = vec![message];
        let request = prost::Message::encode_to_vec(&SendMessageRequest { messages });
        let body = stream::once(async move {
            sleep(Duration::from_millis(300)).await;
            framed(&request)
        });
        let mut responses = producer.open("SendMessage", body).await?;
        let response = responses.next::<SendMessageResponse>().await?;
        Some(response.status?.code())
    }
    let cluster = start(Setup::default().with("maxClientBufferBytes", "33554432"), 1).await;
    let leader = cluster.leader().await;
    let producers = join_all((0..4).map(|_| client(&cluster, leader))).await;
    let codes = join_all((0..SENDS).map(|number| send(&producers[number % 4], number))).await;
    assert_eq!(codes.iter().find(|code| **code != Some(Code::Ok)), None);
    assert_eq!(stored(&cluster).await as usize, SENDS);
}
