//! Attacks on the gRPC port.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use prost::Message;
use quorumlog_protocol::grpc::SendMessageRequest;
use tokio::time::timeout;

use super::MIB;
use crate::common::grpc::{Client, framed, message, poll};
use crate::common::prelude::*;

/// The call that an attack repeats.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Call {
    /// A send of 16 MiB that lacks its last byte.
    Stalled,
    LongPoll,
    LargeSend,
    /// A send of a million empty messages.
    ManyFields,
    /// A send that the client cancels after a millisecond.
    CancelledSend,
}

/// Keeps `calls` calls in progress until the server closes the connection.
pub(super) async fn misbehave(client: Client, calls: usize, call: Call, count: &AtomicUsize) {
    let send = |bytes: usize| {
        let mut message = message("many", "m", |_| {});
        message.body = vec![1; bytes].into();
        framed(
            &SendMessageRequest {
                messages: vec![message],
            }
            .encode_to_vec(),
        )
    };
    let (method, bytes): (_, Bytes) = match call {
        Call::Stalled => (
            "SendMessage",
            send(16 * MIB - 1024).slice(..16 * MIB - 2048),
        ),
        Call::LongPoll => ("ReceiveMessage", framed(&poll("g", "idle").encode_to_vec())),
        Call::LargeSend => ("SendMessage", send(MIB)),
        Call::ManyFields => ("SendMessage", framed(&[10, 0].repeat(MIB))),
        Call::CancelledSend => ("SendMessage", send(100)),
    };
    // The sends of a Rust client are not deduplicated.
    let client = client.with("x-mq-language", "RUST");
    let one = |()| async {
        count.fetch_add(1, Relaxed);
        let rest = stream::pending().take(usize::from(call == Call::Stalled));
        let opened = client.open(method, stream::iter([bytes.clone()]).chain(rest));
        let limit = Duration::from_millis(if call == Call::CancelledSend {
            1
        } else {
            600_000
        });
        timeout(limit, opened)
            .await
            .map_or(true, |call| call.is_some())
    };
    stream::repeat(())
        .map(one)
        .buffer_unordered(calls)
        .all(async |is_open| is_open)
        .await;
}
