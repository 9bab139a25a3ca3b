//! Scenarios with misbehaving clients (R), which exhaust resources, send malformed data or connect
//! all at the same time. Well-behaved clients must remain unaffected.

pub mod admin;
pub mod descriptors;
pub mod fragments;
pub mod idle;
mod neighbour;
pub mod nonsense;
pub mod order;
pub mod pipelined;
pub mod reconnect;
pub mod sizes;

use bytes::BytesMut;
use quorumlog_drills::wire::split;
use quorumlog_drills::workload::{Node, body};
use tokio::io::AsyncRead;

use super::prelude::*;

/// Returns a message for the run's topic, with a body derived from `key`.
fn message(key: &str, number: usize, len: usize) -> Message {
    let queue = (number % QUEUES as usize) as i32;
    Message::new(TOPIC, queue, key, body(key, len))
}

/// Sends a message to `nodes` in turn until it is acknowledged.
async fn send_until_stored(client: &mut Client, message: &Message, nodes: &[Node]) -> Result {
    let mut number = 0;
    wait_until(PROGRESS_TIMEOUT, async || {
        client.visit(&nodes[number % nodes.len()]);
        number += 1;
        match client.attempt(message, number as u32).await {
            SendOutcome::Ok(_) => Ok(()),
            other => Err(format!("{}: {other:?}", message.key)),
        }
    })
    .await
}

/// Reads the next frame from a stream.
async fn next_frame(
    stream: &mut (impl AsyncRead + Unpin),
    input: &mut BytesMut,
) -> std::io::Result<Frame> {
    loop {
        if let Some(frame) = split(input).map_err(std::io::Error::other)? {
            return Ok(frame);
        }
        if stream.read_buf(input).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    }
}
