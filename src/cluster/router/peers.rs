//! What other nodes pass to this one. From here on it takes the way of any request.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorumlog_raft::{NodeId, NodeName, WriteKind};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Router;
use crate::cluster::forwarding::WAY_BACK;
use crate::cluster::forwarding::wire::{PeerAnswer, PeerRequest};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::{Listener, PeerReply, REPLY_WITHIN, ReplyTo, Request};
use crate::protocol::frame::Frame;
use crate::store::Command;

impl<N: Send + Sync> Router<N> {
    /// Serves what another node asks for.
    pub(in crate::cluster) async fn serve_peer(
        self: Arc<Self>,
        from: NodeId,
        asked: Bytes,
    ) -> PeerAnswer {
        let (asked, frame) = match PeerRequest::decode(asked) {
            Ok(asked) => asked,
            Err(error) => {
                tracing::warn!(from = %NodeName(from), %error, "malformed forwarded request");
                return PeerAnswer::NotServed;
            }
        };
        match asked {
            PeerRequest::Write(command) => self.write_for_peer(from, command).await,
            PeerRequest::Time => PeerAnswer::Time(self.cluster.clock.peer_time()),
            PeerRequest::Client {
                client,
                write_front,
                id,
                is_retry,
                was_delayed,
                budget_ms,
            } => {
                let listener = if write_front {
                    Listener::WriteFront
                } else {
                    Listener::Broker
                };
                let frame = match Frame::decode_whole(frame) {
                    Ok(frame) => frame,
                    Err(error) => {
                        tracing::warn!(from = %NodeName(from), %error, "malformed forwarded frame");
                        return PeerAnswer::NotServed;
                    }
                };
                let budget = Duration::from_millis(u64::from(budget_ms));
                let endpoint = self.endpoints.find(listener, frame.header.code);
                let time_limit = endpoint.map_or(REPLY_WITHIN, |endpoint| endpoint.time_limit);
                let request = Request::new(frame, listener, client, Instant::now());
                let request = Request {
                    forwarded_by: Some(from),
                    deadline: request.arrived + budget.min(time_limit),
                    hold_max: budget.saturating_sub(time_limit),
                    was_delayed,
                    id,
                    is_retry,
                    ..request
                };
                self.serve_forwarded(request).await
            }
        }
    }

    async fn serve_forwarded(self: Arc<Self>, request: Request) -> PeerAnswer {
        let opaque = request.frame.header.opaque;
        let (back, replied) = oneshot::channel();
        self.handle(request, ReplyTo::Peer(back));
        let frame = match replied.await {
            Ok(PeerReply::NotServed) => return PeerAnswer::NotServed,
            Ok(PeerReply::Lost) => return PeerAnswer::Lost,
            Ok(PeerReply::Frame(frame)) => frame,
            // Dropped without a word: what was done is not known.
            Err(_) => {
                let refusal = Refusal::Unknown("the leader did not answer".to_string());
                let mut frame = BytesMut::new();
                refusal.of_write().answering(opaque).encode(&mut frame);
                frame.freeze()
            }
        };
        // Read after the reply was made, and from the state that made it, so that the reply shows nothing newer: the
        // log tells only after some more entries that they are applied.
        let applied = self.cluster.store.applied_index();
        PeerAnswer::Frame { applied, frame }
    }

    async fn write_for_peer(&self, from: NodeId, command: Command) -> PeerAnswer {
        if let Command::AnnounceNode(info) = &command
            && info.node != from
        {
            tracing::warn!(from = %NodeName(from), says = %NodeName(info.node), "a node announced another one");
            return PeerAnswer::NotServed;
        }
        if !self.cluster.accepts(WriteKind::State) {
            return PeerAnswer::NotServed;
        }
        let deadline = Instant::now() + REPLY_WITHIN - WAY_BACK;
        let written = self.cluster.proposer.command(deadline, &command).await;
        match written {
            Ok(_) => PeerAnswer::Written {
                applied: self.cluster.store.applied_index(),
            },
            Err(_) => PeerAnswer::NotServed,
        }
    }
}
