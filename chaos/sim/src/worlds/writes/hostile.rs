//! A greedy producer and a consumer that stops reading. Neither may harm other clients (I-47).

use std::iter::{once, repeat_n};

use futures_util::future::join_all;
use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{Frame, HeaderKind, Message, Pull, Topic, code};
use tokio::io::AsyncWriteExt;
use tokio::task::unconstrained;

use super::clients::{Client, ISOLATION, pause};
use super::objects;
use crate::check::counts::Counters;
use crate::check::verdict::{Verdict, violated};
use crate::clients::send_request;
use crate::host::broker::NodeHandles;
use crate::member::{NODES, address};

const TOPIC: &str = "large";
const GROUP: &str = "stalled";
const BODY_BYTES: usize = 56 << 10;
/// The large sends of a burst. They exceed a follower's initial budget of bytes in flight.
const BURST: usize = 48;
/// The unread pulls of a connection. Their responses exceed the socket buffers by more than the
/// 1 MiB from which a broker considers the connection backlogged.
const PULLS: usize = 8;

fn large_send(topic: &str) -> Frame {
    send_request(&Message::new(topic, 0, "large", vec![0; BODY_BYTES]))
}

/// Stores the messages of one large pull, and returns the request that sends the last one back.
pub(super) async fn setup(client: &Client) -> Frame {
    client.set_up(Topic::new(TOPIC, 1).request()).await;
    client.set_up(objects::put_group(GROUP, 16)).await;
    join_all((0..4).map(|_| client.set_up(large_send(TOPIC)))).await;
    let stored = client
        .set_up(send_request(&Message::new(TOPIC, 0, "small", "body")))
        .await;
    let position = i64::from_str_radix(&stored.ext["msgId"][16..], 16);
    Frame::request(code::SEND_BACK)
        .with("group", GROUP)
        .with(
            "offset",
            position.expect("a message id ends with the position"),
        )
        .with("delayLevel", -1)
}

/// Pipelines megabytes of sends. The large sends name a missing topic, which saves the cost of
/// storing them. The small sends between them are part of the history.
pub(super) async fn flood(client: &Client, mut rng: Rng) {
    let large = large_send("missing");
    pause(&mut rng, 0..2000).await;
    while client.is_working() {
        let (connection, id) = (
            client.connect(rng.below(NODES)).await,
            client.next_connection(),
        );
        let pair = |_| async {
            tokio::join!(
                connection.request(large.clone()),
                client.send(&connection, id)
            )
        };
        unconstrained(join_all((0..BURST).map(pair))).await;
        client.history().counts.add("greedy_bursts");
        pause(&mut rng, 1500..3000).await;
    }
}

/// Pipelines a send-back, large pulls and commits at each node in turn, and reads no response.
pub(super) async fn stall(client: &Client, send_back: Frame, mut rng: Rng) {
    let pulls = repeat_n(Pull::new(GROUP, TOPIC, 0, 0).request(), PULLS);
    let commits = (0..32).map(|offset| objects::commit(GROUP, 0, offset));
    let frames = once(send_back).chain(pulls).chain(commits);
    let bytes: Vec<u8> = frames
        .flat_map(|frame| frame.encode(HeaderKind::Json))
        .collect();
    let nodes = (0..NODES).cycle().skip(rng.below(NODES));
    for node in nodes.take_while(|_| client.is_working()) {
        let mut socket = client.interface.dial(address(node)).await;
        if let Ok(socket) = &mut socket
            && socket.write_all(&bytes).await.is_ok()
        {
            client.history().counts.add("stalled_readers");
        }
        pause(&mut rng, 2700..2800).await;
    }
}

/// Checks that a run without faults has kept its leader, and that no write has waited for its
/// client.
pub(super) fn check(counts: &Counters, node: &NodeHandles) -> Verdict {
    if counts.get("leader_changes") > 0 {
        return violated(ISOLATION, "the leader has changed without a fault");
    }
    let (sent, (_, stored)) = (
        counts.get("stalled_readers"),
        node.queue_bounds(&format!("%DLQ%{GROUP}"), 0),
    );
    if stored as u64 != sent {
        let evidence =
            format!("{stored} of {sent} send-backs of a client that does not read are stored");
        return violated(ISOLATION, evidence);
    }
    Ok(())
}
