//! Delayed, timer and half messages under retention, at their limits, and under administration.

mod abandoned;
mod cancellation;
mod checks;
mod grpc_outcomes;
mod retention;
mod transactions;

use crate::common::prelude::*;

const TOPIC: &str = "t";
const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a group with `keys` and a topic of one queue, and connects to its leader.
async fn start(nodes: usize, keys: &[(&str, &str)]) -> (Cluster, Connection) {
    let setup = Setup::of(nodes).with("brokerDeduplication", "false");
    let cluster = setup.with_all(keys).start(TOPIC, 1).await;
    let to = cluster.connect_leader().await.with_timeout(PATIENCE);
    (cluster, to)
}

fn message(key: &str) -> Message {
    Message::new(TOPIC, 0, key, "body")
}

/// Sends a message, and returns the response whatever its code is.
async fn try_send(to: &Connection, message: Message) -> Frame {
    let request = send_request(&message);
    to.request(request).await.unwrap()
}

async fn send(to: &Connection, message: Message) -> Frame {
    let reply = try_send(to, message).await;
    assert_eq!(reply.code, 0, "{}", reply.remark_text());
    reply
}

/// Waits for at least `count` messages in a topic, and returns their unique keys.
async fn keys_in(to: &Connection, topic: &str, count: usize) -> Vec<String> {
    let records = read_at_least(to, Pull::new("g", topic, 0, 0), count, PATIENCE).await;
    let keys = records.iter().filter_map(|record| record.key());
    keys.map(str::to_owned).collect()
}
