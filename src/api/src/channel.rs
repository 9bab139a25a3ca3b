//! The interfaces that a transport implements for the broker.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorumlog_protocol::header::SentExt;

use super::failure::Outcome;
use super::produce::SendRequest;

/// Delivers the outcome of one request to its client.
///
/// Dropping a responder ends the request without a response.
pub trait Responder: Send + Sync {
    /// Encodes and queues the outcome of a request as the response to its client. Must not block.
    fn respond(self: Box<Self>, outcome: Outcome);
}

impl Responder for tokio::sync::oneshot::Sender<Outcome> {
    fn respond(self: Box<Self>, outcome: Outcome) {
        // The caller may have stopped waiting.
        let _ = self.send(outcome);
    }
}

/// Returns a number that is unique within this process. All transports must take the ids of their
/// connections from here, because they share one registry of clients.
pub fn next_id() -> u64 {
    static NEXT_ID: AtomicU64 = AtomicU64::new(1);
    NEXT_ID.fetch_add(1, Ordering::Relaxed)
}

/// An open connection to a client.
pub trait ClientChannel: Send + Sync {
    /// Returns the identifier of the connection, which comes from `next_id`.
    fn id(&self) -> u64;

    /// Returns the client's address.
    fn address(&self) -> SocketAddr;

    /// Closes the connection and discards the responses that have not been written.
    fn close(&self);

    /// Returns whether either side has closed the connection.
    fn is_closed(&self) -> bool;

    /// Resolves when either side has closed the connection.
    fn closed(&self) -> BoxFuture<'_, ()>;

    /// Returns whether so many responses are unwritten that handlers should produce no more.
    fn is_backlogged(&self) -> bool;

    /// Resolves when the connection is no longer backlogged, or is closed.
    fn drained(&self) -> BoxFuture<'_, ()>;

    /// Starts no further request of the connection for `time`, if the transport can do that.
    fn pause(&self, _time: Duration) {}

    /// Returns `false` if the client is known to have no transactions in a producer group.
    fn answers_checks(&self, _producer_group: &str) -> bool {
        true
    }

    /// Queues a command that the client does not answer. Does not block.
    fn push(&self, command: ServerCommand);

    /// Sends a command and returns the client's answer, or `None` if the connection closes first.
    /// There is no timeout: drop the future to stop waiting.
    fn call(&self, command: ServerCommand) -> BoxFuture<'_, Option<Outcome>>;
}

/// A request from the broker to a client.
#[derive(Clone, Debug)]
pub enum ServerCommand {
    /// The members of a consumer group changed, so the client must rebalance.
    ConsumersChanged {
        /// The consumer group.
        group: String,
    },
    /// Asks a producer for the outcome of an open transaction. The producer answers with a
    /// separate end-transaction request.
    CheckTransaction {
        /// The `brokerName` of the group that stores the half message.
        broker_name: String,
        /// The half message as a stored record, with its real topic and its offset in the queue
        /// of half messages.
        record: Bytes,
    },
    /// Delivers a consumer's reply to the producer that waits for it (request-reply).
    DeliverReply {
        /// The reply message, with the broker's properties added.
        message: Box<SendRequest>,
        /// The address of the consumer that replied.
        born_host: SocketAddrV4,
        /// The address of this node.
        store_host: SocketAddrV4,
        /// The time of the delivery, in ms since the Unix epoch.
        store_ms: i64,
    },
    /// Asks a consumer for its settings and its queues. The answer is the client's reply.
    RunningInfo {
        /// The consumer group.
        group: String,
        /// The id of the client.
        client_id: String,
    },
    /// A remoting request that the broker sends on behalf of an admin tool.
    Admin {
        /// The remoting request code.
        code: i32,
        /// The header fields.
        ext: SentExt,
        /// The frame body.
        body: Bytes,
    },
}
