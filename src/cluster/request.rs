//! A request on its way through the node, and where its reply goes.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorumlog_raft::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::client::Client;
use crate::protocol::frame::{Frame, Reply};
use crate::store::SendId;

/// Every reply leaves before this long after a request's arrival: below the clients' own 3 s.
pub const REPLY_WITHIN: Duration = Duration::from_millis(2600);
/// Longest time that a request is held, whatever it asks for: clients give up after 30 s.
pub const HOLD_MAX: Duration = Duration::from_secs(30);

/// The client's address of what nodes ask of one another for themselves.
pub const NO_CLIENT: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);

/// The port that a request came in at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// `listenPort`.
    Broker,
    /// `writeFrontPort`: its single queue stands for a fixed queue of the topic.
    WriteFront,
    /// `namesrvListenPort`.
    NameServer,
}

/// One request, decoded. The client's language and version are in the frame's header.
pub struct Request {
    pub frame: Frame,
    pub listener: Listener,
    /// The client's address as stored in messages (IPv4-mapped; 0.0.0.0 for a v6 client).
    pub client_address: SocketAddrV4,
    /// The client, when it is connected here.
    pub client: Option<Arc<Client>>,
    /// Passed on by another node: must not be passed on again.
    pub forwarded_by: Option<NodeId>,
    pub arrived: Instant,
    /// When the reply must have left, if the request is not held.
    pub deadline: Instant,
    /// How long it may be held at most: less than [`HOLD_MAX`] when another node waits for the answer.
    pub hold_max: Duration,
    /// It waited for a leader, a lease, or for this node to catch up. What its client sent after it may have been
    /// answered since.
    pub was_delayed: bool,
    /// Of a send: tells its copies from other sends.
    pub id: Option<SendId>,
    /// A leader that was lost may have taken it already.
    pub is_retry: bool,
}

impl Request {
    pub fn new(
        frame: Frame,
        listener: Listener,
        client_address: SocketAddrV4,
        arrived: Instant,
    ) -> Request {
        Request {
            frame,
            listener,
            client_address,
            client: None,
            forwarded_by: None,
            arrived,
            deadline: arrived + REPLY_WITHIN,
            hold_max: HOLD_MAX,
            was_delayed: false,
            id: None,
            is_retry: false,
        }
    }

    pub fn code(&self) -> i32 {
        self.frame.header.code
    }
}

/// What another node gets for a request that it passed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerReply {
    /// The encoded reply.
    Frame(Bytes),
    /// This node cannot serve it now, and has done nothing.
    NotServed,
    /// This node lost the leadership before it knew what became of it.
    Lost,
}

/// Where a reply goes.
pub enum ReplyTo {
    Client(Arc<Client>),
    /// To the node that passed the request on.
    Peer(oneshot::Sender<PeerReply>),
    /// One-way: nobody waits.
    Nobody(OneWay),
}

/// A one-way request under way. Until it is dropped it counts as one in flight, so that a client that wants no replies
/// cannot have more under way than others.
pub struct OneWay(Arc<Client>);

impl OneWay {
    /// A one-way request was read.
    pub(crate) fn read(client: &Arc<Client>) -> OneWay {
        client.request_read();
        OneWay(client.clone())
    }
}

impl Drop for OneWay {
    fn drop(&mut self) {
        self.0.ended_without_reply();
    }
}

impl ReplyTo {
    pub fn send(self, reply: Reply) {
        match self {
            ReplyTo::Client(client) => client.send(reply),
            ReplyTo::Peer(back) => {
                let mut frame = BytesMut::new();
                reply.encode(&mut frame);
                // A peer that stopped waiting has answered its client already.
                let _ = back.send(PeerReply::Frame(frame.freeze()));
            }
            ReplyTo::Nobody(_) => {}
        }
    }

    /// Sends a reply that another node has encoded.
    pub fn send_frame(self, frame: Bytes) {
        match self {
            ReplyTo::Client(client) => client.send_reply_frame(frame),
            ReplyTo::Peer(back) => {
                let _ = back.send(PeerReply::Frame(frame));
            }
            ReplyTo::Nobody(_) => {}
        }
    }

    /// Tells the node that passed the request on that it must look for another leader.
    pub(super) fn reject_forwarded(self, why: PeerReply) {
        match self {
            ReplyTo::Peer(back) => {
                let _ = back.send(why);
            }
            ReplyTo::Client(_) | ReplyTo::Nobody(_) => {
                unreachable!("only forwarded requests are handed back")
            }
        }
    }

    /// Sends nothing, on purpose: the client gives up by itself.
    pub fn drop_without_reply(self) {
        if let ReplyTo::Client(client) = self {
            client.ended_without_reply();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::cluster::client::{self, Outgoing};

    #[test]
    fn one_way_requests_count_as_in_flight_until_they_are_done() {
        let client = Arc::new(Client::new(1, "127.0.0.1:4000".parse().unwrap()));
        let mut under_way: Vec<ReplyTo> = (0..client::IN_FLIGHT_MAX)
            .map(|_| ReplyTo::Nobody(OneWay::read(&client)))
            .collect();
        let mut paused = Box::pin(client.may_read());
        assert!((&mut paused).now_or_never().is_none());
        under_way.pop().unwrap().send(Reply::new(0).answering(1));
        assert!(paused.now_or_never().is_some());
        assert!(
            matches!(client.take(), Outgoing::Nothing),
            "nothing is sent"
        );
    }

    #[test]
    fn a_reply_for_a_peer_is_a_whole_frame() {
        let (back, mut answered) = oneshot::channel();
        ReplyTo::Peer(back).send(Reply::new(17).answering(9).with_body("body"));
        let mut wanted = BytesMut::new();
        Reply::new(17)
            .answering(9)
            .with_body("body")
            .encode(&mut wanted);
        assert_eq!(answered.try_recv(), Ok(PeerReply::Frame(wanted.freeze())));
    }
}
