//! The peer handshake: the first two frames of a connection, which identify both nodes.
//!
//! # Steps
//!
//! 1. The listener authenticates the caller or checks its IP address. It closes the connection
//!    without a response if the caller is not trusted.
//! 2. The dialing node sends `Hello`: a magic number, the protocol version, its group and node id,
//!    the id of the node that it wants to reach, its incarnation, and the summary of its log.
//! 3. The accepting node checks the version, the group, that it is the intended node, and that the
//!    caller is a different, known node. A node in master/slave mode also accepts unknown ids. A
//!    voter rejects a second process with the id of a peer that it is connected to.
//! 4. It responds with `Welcome`, which carries its lease duration, or with `Reject` and a reason.
//!    Data that is not a `Hello` gets no response. A caller of an earlier generation of the group,
//!    or with another history, gets this node's own `Hello`, from which it learns the difference.
//!
//! # Safety
//!
//! Raft counts votes and acknowledgements by node id, and assumes that each id is one server with
//! one log (Raft thesis section 3.3). The handshake binds a connection to a group and a pair of
//! ids, and `codec` rejects requests that carry another node's vote. A wrong address therefore
//! cannot make one node count twice, or mix the logs of two groups. Until the handshake completes,
//! a connection gets at most 64 KiB of buffer and 2 s.
//!
//! # Assumptions
//!
//! The handshake detects misconfiguration; it is not authentication. Callers that pass step 1 are
//! trusted. The magic number, the position of the version and the form of `Reject` never
//! change, so that different versions can report their mismatch.

use std::time::Duration;

use bincode::Options;
use bytes::{BufMut, Bytes};
use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use super::frame::{
    FirstBytes, Frame, FrameError, FrameReader, Kind, MAX_HANDSHAKE_BYTES, OutFrame,
};
use super::group_name::GroupName;
use crate::history::{Forked, History, Summary};
use crate::log::{base_name, is_rehearsal, supersedes};
use crate::types::{NodeId, NodeName};

/// Timeout for the whole handshake, on both sides.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Version of the peer protocol. Nodes with different versions reject each other, so a
/// release extends the protocol through a format level instead.
pub(crate) const FORMAT_VERSION: u16 = 1;
/// The sender of a fencing call. It is no node's id, because the new group may reuse the old ids,
/// and a node ignores a second process with the id of a connected peer.
pub(crate) const FENCING_CALLER: NodeId = 0;
const MAGIC: [u8; 8] = *b"qlograft";
const MAX_REASON_BYTES: usize = 512;

/// This node's identity and parameters for the handshake.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub group: GroupName,
    pub history: History,
    pub node: NodeId,
    /// This node's configured peer address (`host:port`), from which it connects to its peers.
    pub address: String,
    /// Random id of this process, which distinguishes a restarted node from a second connection.
    pub incarnation: u64,
    /// Time after a message from its leader during which this node refuses to vote
    /// (`raftElectionTimeoutMax`).
    pub lease: Duration,
    /// If set, node ids without a link are accepted too, because slaves can join a master at any
    /// time.
    pub accepts_unknown_nodes: bool,
    /// Networks that may connect, in addition to this machine and the members.
    pub whitelist: Vec<ipnet::IpNet>,
}

impl Identity {
    /// Returns the greeting for the node `to`, with this node's current group name.
    pub(crate) fn hello(&self, to: NodeId) -> Hello {
        Hello {
            group: self.group.get(),
            from: self.node,
            to,
            incarnation: self.incarnation,
            history: self.history.summary(),
        }
    }

    /// Compares this node with the member that sent `hello`. Records a fork, or a later generation.
    ///
    /// A recovery supersedes only the log from which it started. A volume that was recovered long
    /// ago must not stop a group that was created since, and neither must an empty node that has
    /// joined it.
    pub(crate) fn compare(&self, hello: &Hello) -> Result<(), Forked> {
        let own = self.history.summary();
        let group = self.group.get();
        // Even a recorded fork would affect the original, whose leader then starts an offset epoch.
        if hello.group != group && (is_rehearsal(&group) || is_rehearsal(&hello.group)) {
            return Ok(());
        }
        if hello.from == FENCING_CALLER && hello.group != group {
            if own.has_same_origin(&hello.history) {
                self.group.observe(&hello.group);
            }
            return Ok(());
        }
        if own.has_other_log_id(&hello.history) || hello.group == group {
            return self.history.receive(hello.from, &hello.history);
        }
        let origin = hello.history.terms.origin.map(|(stamp, _)| stamp);
        if own.log.is_none() || own.log == origin {
            self.group.observe(&hello.group);
        }
        Ok(())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub group: String,
    pub from: NodeId,
    pub to: NodeId,
    pub incarnation: u64,
    pub history: Summary,
}

impl Hello {
    /// Returns the greeting of a roll call, which names neither a group nor a node.
    pub(crate) fn roll_call() -> Hello {
        Hello {
            group: String::new(),
            from: 0,
            to: 0,
            incarnation: 0,
            history: Summary::default(),
        }
    }
}

/// The accepting node's response to a valid `Hello`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub history: Summary,
    /// Random id of the accepting process.
    pub incarnation: u64,
    /// The accepting node's lease duration: the time after a message from its leader during which
    /// it refuses to vote. If the dialing node is the leader, its lease depends on this value.
    pub lease: Duration,
}

/// Reason why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("no handshake within {HANDSHAKE_TIMEOUT:?}")]
    Slow,
    #[error(
        "the connection was closed during the handshake; the other node may need this node's \
         address in peerWhitelist"
    )]
    Closed,
    #[error("not a quorumlog peer (first bytes {0})")]
    Foreign(FirstBytes),
    /// The peer rejected this node.
    #[error("{0}")]
    Rejected(String),
    /// The peer has a later generation or another history, and has sent its own greeting.
    #[error(
        "the peer belongs to {}, and this node has an earlier generation or another history",
        .0.group
    )]
    Mismatch(Box<Hello>),
    #[error(transparent)]
    Forked(#[from] Forked),
    /// This node rejected the peer.
    #[error("refused: {0}")]
    Refused(String),
}

impl HandshakeError {
    /// Returns true if the connection was refused: the host is up, but nothing listens at the
    /// address.
    pub(crate) fn is_no_listener(&self) -> bool {
        let refused = std::io::ErrorKind::ConnectionRefused;
        matches!(self, HandshakeError::Frame(FrameError::Io(error)) if error.kind() == refused)
    }

    /// Returns true if the other side sent bytes that no quorumlog node sends.
    pub(crate) fn is_malformed(&self) -> bool {
        match self {
            HandshakeError::Frame(error) => error.is_malformed(),
            HandshakeError::Foreign(_) => true,
            _ => false,
        }
    }
}

/// A decoded `Hello` frame that has not been validated yet.
#[derive(Debug, PartialEq, Eq)]
enum Greeting {
    Hello(Hello),
    OtherVersion(u16),
}

/// Decides whether to accept a greeting. The error is sent to the peer, which logs it. `knows`
/// returns whether a node id is a known peer.
fn admit(greeting: &Greeting, us: &Identity, knows: impl Fn(NodeId) -> bool) -> Result<(), String> {
    let hello = match greeting {
        Greeting::OtherVersion(version) => {
            return Err(format!(
                "the peer protocol version {version} differs from version {FORMAT_VERSION} of \
                 node {}: run the same version of the program on all nodes",
                NodeName(us.node)
            ));
        }
        Greeting::Hello(hello) if *hello == Hello::roll_call() => return Ok(()),
        // Data must never be accepted from another group, or by a node other than the intended one.
        Greeting::Hello(_) if sabotage::on(Sabotage::HelloUnchecked) => return Ok(()),
        Greeting::Hello(hello) => hello,
    };
    let group = us.group.get();
    if supersedes(&hello.group, &group) || supersedes(&group, &hello.group) {
        return Err(format!(
            "this is node {} of {group}, and node {} belongs to {}: the group was recovered, and \
             only an empty node can change to the recovered group",
            NodeName(us.node),
            NodeName(hello.from),
            hello.group
        ));
    }
    if hello.group != group {
        return Err(format!(
            "this is node {} of group {:?}, not of {:?}: check dLegerGroup and dLegerPeers",
            NodeName(us.node),
            group,
            hello.group
        ));
    }
    if hello.to != us.node {
        return Err(format!(
            "this is node {}, not node {}: check dLegerPeers and dLegerSelfId",
            NodeName(us.node),
            NodeName(hello.to)
        ));
    }
    if hello.from == us.node {
        return Err(format!(
            "this is node {} too: two nodes have the same dLegerSelfId",
            NodeName(us.node)
        ));
    }
    if !us.accepts_unknown_nodes && !knows(hello.from) {
        return Err(format!(
            "node {} does not know node {}: check dLegerPeers",
            NodeName(us.node),
            NodeName(hello.from)
        ));
    }
    Ok(())
}

/// Returns the encoding of handshakes. A later version may append fields, which are ignored.
fn options() -> impl Options {
    bincode::DefaultOptions::new()
        .with_limit(MAX_HANDSHAKE_BYTES as u64)
        .allow_trailing_bytes()
}

fn hello_frame(hello: &Hello) -> Result<OutFrame, FrameError> {
    let mut payload = MAGIC.to_vec();
    payload.put_u16_le(FORMAT_VERSION);
    // A group name is far below the limit. If serialization failed, the peer would reject the empty
    // body.
    let body = options().serialize(hello).unwrap_or_default();
    payload.extend(body);
    OutFrame::new(Kind::Hello, 0, &payload, &[])
}

/// Encodes a summary for the peers that have received an earlier one in the handshake.
pub(crate) fn history_frame(summary: &Summary) -> OutFrame {
    let body = options()
        .serialize(summary)
        .expect("the number of terms is bounded");
    OutFrame::new(Kind::History, 0, &body, &[]).expect("a summary fits into a frame")
}

/// Decodes the payload of [`history_frame`].
pub(crate) fn read_history(payload: &[u8]) -> Option<Summary> {
    // Unlike `deserialize`, this function applies the size limit.
    options().deserialize_from(payload).ok()
}

fn read_hello(frame: &Frame) -> Result<Greeting, HandshakeError> {
    let payload: &Bytes = &frame.payload;
    let foreign = || HandshakeError::Foreign(FirstBytes::of(payload));
    if frame.kind != Kind::Hello || payload.len() < 10 || payload[..8] != MAGIC {
        return Err(foreign());
    }
    let version = u16::from_le_bytes([payload[8], payload[9]]);
    if version != FORMAT_VERSION {
        return Ok(Greeting::OtherVersion(version));
    }
    let hello = options()
        .deserialize(&payload[10..])
        .map_err(|_| foreign())?;
    Ok(Greeting::Hello(hello))
}

async fn send<W: AsyncWrite + Unpin>(to: &mut W, frame: &OutFrame) -> Result<(), HandshakeError> {
    for piece in &frame.pieces {
        to.write_all(piece).await.map_err(FrameError::Io)?;
    }
    to.flush().await.map_err(FrameError::Io)?;
    Ok(())
}

async fn receive<R: AsyncRead + Unpin>(from: &mut FrameReader<R>) -> Result<Frame, HandshakeError> {
    from.next().await?.ok_or(HandshakeError::Closed)
}

/// Returns a frame reader with the size limit and timeout for a connection that is not trusted yet.
pub(crate) fn reader<R: AsyncRead + Unpin>(from: R) -> FrameReader<R> {
    FrameReader::new(from, MAX_HANDSHAKE_BYTES, HANDSHAKE_TIMEOUT)
}

/// Performs the dialing side of the handshake, and returns the peer's `Welcome`.
pub(crate) async fn greet<R, W>(
    from: &mut FrameReader<R>,
    to: &mut W,
    hello: &Hello,
) -> Result<Welcome, HandshakeError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let exchange = async {
        send(to, &hello_frame(hello)?).await?;
        let answer = receive(from).await?;
        let foreign = || HandshakeError::Foreign(FirstBytes::of(&answer.payload));
        match answer.kind {
            Kind::Welcome => options()
                .deserialize(&answer.payload)
                .map_err(|_| foreign()),
            Kind::Reject => {
                let reason = &answer.payload[..answer.payload.len().min(MAX_REASON_BYTES)];
                let reason = String::from_utf8_lossy(reason).into_owned();
                Err(HandshakeError::Rejected(reason))
            }
            Kind::Hello => match read_hello(&answer)? {
                Greeting::Hello(theirs) => Err(HandshakeError::Mismatch(Box::new(theirs))),
                Greeting::OtherVersion(_) => Err(foreign()),
            },
            _ => Err(foreign()),
        }
    };
    tokio::time::timeout(HANDSHAKE_TIMEOUT, exchange)
        .await
        .unwrap_or(Err(HandshakeError::Slow))
}

/// A caller has the id of another running process.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {us} knows another process of node {caller} at {address}. Unless that process has just \
     ended, one of the two has a copied data directory or a wrong dLegerSelfId: stop it"
)]
pub(crate) struct DuplicateNode {
    pub us: NodeName,
    pub caller: NodeName,
    pub address: String,
}

/// Performs the accepting side of the handshake, and returns the peer's `Hello`. `check` can reject
/// a valid `Hello` with a reason.
pub(crate) async fn welcome<R, W>(
    from: &mut FrameReader<R>,
    to: &mut W,
    us: &Identity,
    knows: impl Fn(NodeId) -> bool,
    check: impl Fn(&Hello) -> Result<(), DuplicateNode>,
) -> Result<Hello, HandshakeError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let exchange = async {
        let greeting = read_hello(&receive(from).await?)?;
        let admitted = admit(&greeting, us, knows).and_then(|()| match &greeting {
            Greeting::Hello(hello) => check(hello).map_err(|error| error.to_string()),
            Greeting::OtherVersion(_) => Ok(()),
        });
        // A rejected caller counts only if it is of another generation of this group.
        let group = us.group.get();
        if let Greeting::Hello(hello) = &greeting
            && hello.to == us.node
            && base_name(&hello.group) == base_name(&group)
            && (admitted.is_ok() || (hello.group != group && check(hello).is_ok()))
            && let Err(forked) = us.compare(hello)
        {
            send(to, &hello_frame(&us.hello(hello.from))?).await?;
            return Err(forked.into());
        }
        match (admitted, greeting) {
            (Ok(()), Greeting::Hello(hello)) => {
                let body = Welcome {
                    history: us.history.summary(),
                    incarnation: us.incarnation,
                    lease: us.lease,
                };
                let body = options().serialize(&body).unwrap_or_default();
                send(to, &OutFrame::new(Kind::Welcome, 0, &body, &[])?).await?;
                Ok(hello)
            }
            (Err(reason), Greeting::Hello(hello))
                if hello.to == us.node && supersedes(&group, &hello.group) =>
            {
                send(to, &hello_frame(&us.hello(hello.from))?).await?;
                Err(HandshakeError::Refused(reason))
            }
            (admitted, _) => {
                let mut reason = admitted.err().unwrap_or_default();
                reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
                send(to, &OutFrame::new(Kind::Reject, 0, reason.as_bytes(), &[])?).await?;
                Err(HandshakeError::Refused(reason))
            }
        }
    };
    tokio::time::timeout(HANDSHAKE_TIMEOUT, exchange)
        .await
        .unwrap_or(Err(HandshakeError::Slow))
}

#[cfg(test)]
mod tests;
