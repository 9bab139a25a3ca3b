//! One message for 1,000 waiting consumers, with the sockets and the memory of real processes.

use futures_util::future::join_all;
use tokio::time::Instant;

use super::{RESIDENT_MAX, about, raise_descriptor_limit, rejections};
use crate::common::grpc::{self, Client};
use crate::common::prelude::*;
use crate::security::fixture::prepare;

const CONSUMERS: usize = 1000;
const MEMORY_GIB: u64 = 2;
/// The time for which the Java client waits for a long poll.
const TIMEOUT: Duration = Duration::from_secs(30);
const POP: i32 = 200_050;

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Pull,
    Pop,
    Grpc,
}

/// Polls on one connection until the message arrives. A closed connection fails the test.
async fn consume(
    cluster: &Cluster,
    at: usize,
    protocol: Protocol,
    topic: &str,
    group: String,
) -> tokio::task::JoinHandle<()> {
    let request = match protocol {
        Protocol::Pull => Pull {
            suspend: Some(Duration::from_secs(15)),
            ..Pull::new(&group, topic, 0, 0)
        }
        .request(),
        Protocol::Pop => about(topic, &group, 0)
            .request(POP)
            .with("pollTime", 15_000)
            .with("invisibleTime", 60_000),
        Protocol::Grpc => {
            let client = Client::connect(grpc::address(cluster, at), &group).await;
            let poll = grpc::poll(&group, topic);
            return tokio::spawn(async move {
                loop {
                    if let [message, ..] = &client.try_receive(&poll).await.1[..] {
                        client.ack(&group, message).await;
                        return;
                    }
                }
            });
        }
    };
    let connection = cluster.connect(at).await.with_timeout(TIMEOUT);
    tokio::spawn(async move {
        let reply = loop {
            match connection.request(request.clone()).await.unwrap() {
                reply if reply.body.is_empty() => sleep(Duration::from_secs(1)).await,
                reply => break reply,
            }
        };
        // Without an acknowledgement, the message would be copied to a retry topic of each group.
        if matches!(protocol, Protocol::Pop) {
            call_ok(&connection, reply.popped(&group).unwrap()[0].acknowledge()).await;
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "transfers 24 GiB"]
async fn a_thousand_consumers_keep_their_connections() {
    raise_descriptor_limit();
    let setup = Setup::default()
        .with_slow_elections()
        .with_memory_gib(MEMORY_GIB);
    let mut cluster = prepare(setup).await;
    cluster.restart_dead().await;
    for at in [cluster.leader().await, cluster.followers().await[0]] {
        for protocol in [Protocol::Pull, Protocol::Pop, Protocol::Grpc] {
            for kib in [1, 200, 4000] {
                let topic = format!("{protocol:?}-{kib}-at-{at}");
                cluster.create_topic(&topic, 1).await;
                let mut consumers = Vec::new();
                for number in 0..CONSUMERS {
                    consumers
                        .push(consume(&cluster, at, protocol, &topic, format!("g{number}")).await);
                }
                let begun = Instant::now();
                let message = Message::new(&topic, 0, "k", vec![0; kib << 10]);
                put(&cluster.connect(at).await, &message).await;
                assert!(
                    join_all(consumers).await.iter().all(Result::is_ok),
                    "{topic}"
                );
                let peak = cluster.peak_resident(at);
                println!("{topic}: {:.1?}, peak {} MiB", begun.elapsed(), peak >> 20);
                assert_eq!(rejections(&cluster, at, "maxClientBufferBytes").await, 0);
                assert!(peak <= MEMORY_GIB * RESIDENT_MAX);
            }
        }
    }
}
