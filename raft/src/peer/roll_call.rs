//! The roll call: asks the process at a peer address which node it is.
//!
//! A configuration that lists addresses without node ids uses it to find the node at each address.
//! The caller sends a `Hello` from and to node 0, which is no node's id. The listener responds with
//! `Welcome` and one [`RollCallAnswer`]. The answer only selects the address to dial: the handshake
//! of each link still checks the ids.
//!
//! The listener then keeps the connection open, so that the caller can observe the exit of the
//! process. A refused or reset connection does not prove an exit, because a firewall causes
//! both. An idle connection has no unread data, so the peer's kernel closes it with a FIN.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join;
use quorumlog_runtime::env::{HANDSHAKE_FAILED, Net, PeerStream};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::wire::frame::{Kind, OutFrame};
use super::wire::handshake::{self, Hello, Identity};
use super::wire::peer_status::PeerStatus;
use crate::history::Summary;
use crate::types::{EntryId, NodeId};

/// Interval at which a caller replaces its idle connection, before a firewall drops it.
const RENEW_AFTER: Duration = Duration::from_secs(60);
/// Pause before the next attempt while a caller has no such connection.
const REOPEN_AFTER: Duration = Duration::from_secs(2);

/// The identity of the process at a peer address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollCallAnswer {
    /// Name of the node's group, including its generation.
    pub group: String,
    /// The node's id.
    pub node: NodeId,
    /// True if the node has no log entry and no vote, so that nothing depends on its id yet.
    pub is_blank: bool,
    /// The last entry in the log, or `None` if the log is empty or under repair.
    pub last: Option<EntryId>,
    /// True if the node is a witness that knows no working leader.
    pub is_idle_witness: bool,
}

/// The reason why a roll call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// The connection failed, or the process did not react.
    Unreachable,
    /// A running process did not accept this caller.
    Rejected,
}

/// Asks the process at `address` for its identity, connecting from this node's address `own`.
///
/// # Errors
///
/// Fails if no answer arrives `within` the time limit, which begins after the name lookups.
pub async fn roll_call(
    net: &dyn Net,
    own: &str,
    address: &str,
    within: Duration,
) -> Result<RollCallAnswer, NoAnswer> {
    Ok(open(net, own, address, within).await?.answer)
}

/// Like [`roll_call`], but also returns the id of the answering node's log, if it is known.
///
/// # Errors
///
/// Fails as [`roll_call`] does.
pub async fn roll_call_with_log_id(
    net: &dyn Net,
    own: &str,
    address: &str,
    within: Duration,
) -> Result<(RollCallAnswer, Option<u64>), NoAnswer> {
    let opened = open(net, own, address, within).await?;
    Ok((opened.answer, opened.history.log.map(|stamp| stamp.id)))
}

/// Sets `may_run` when the process at `address` responds, and clears it when that process closes
/// the idle connection. The value stays set if the connection fails in any other way. Never
/// returns.
pub(super) async fn watch_exit(net: &dyn Net, own: &str, address: &str, may_run: &AtomicBool) {
    may_run.store(false, Ordering::Relaxed);
    let mut idle = None;
    loop {
        if let Ok(opened) = open(net, own, address, handshake::HANDSHAKE_TIMEOUT).await {
            may_run.store(true, Ordering::Relaxed);
            idle = Some(opened.stream);
        }
        let Some(stream) = &mut idle else {
            sleep(REOPEN_AFTER).await;
            continue;
        };
        if let Ok(read) = timeout(RENEW_AFTER, stream.read_u8()).await {
            let is_closed = read.is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof);
            may_run.store(!is_closed, Ordering::Relaxed);
            idle = None;
            sleep(REOPEN_AFTER).await;
        }
    }
}

/// A roll call that has been answered.
pub(super) struct Opened {
    pub answer: RollCallAnswer,
    /// The summary of the answering node's log.
    pub history: Summary,
    stream: Box<dyn PeerStream>,
}

pub(super) async fn open(
    net: &dyn Net,
    own: &str,
    address: &str,
    within: Duration,
) -> Result<Opened, NoAnswer> {
    let _ = join(net.resolve(own), net.resolve(address)).await;
    let exchange = async {
        let stream = net
            .connect_from(own, address)
            .await
            .map_err(|error| match error.kind() {
                HANDSHAKE_FAILED => NoAnswer::Rejected,
                _ => NoAnswer::Unreachable,
            })?;
        ask(stream).await.ok_or(NoAnswer::Rejected)
    };
    let answer = timeout(within, exchange).await;
    answer.unwrap_or(Err(NoAnswer::Unreachable))
}

async fn ask(mut stream: Box<dyn PeerStream>) -> Option<Opened> {
    let (reader, mut writer) = tokio::io::split(&mut stream);
    let (mut reader, hello) = (handshake::reader(reader), Hello::roll_call());
    let welcome = handshake::greet(&mut reader, &mut writer, &hello)
        .await
        .ok()?;
    let frame = reader.next().await.ok()??;
    drop((reader, writer));
    Some(Opened {
        answer: bincode::deserialize(&frame.payload).ok()?,
        history: welcome.history,
        stream,
    })
}

/// Sends this node's answer to a roll call. `status` is `None` while the log is under repair.
pub(super) async fn answer(
    mut to: impl AsyncWrite + Unpin,
    us: &Identity,
    status: Option<PeerStatus>,
) -> Option<()> {
    let answer = RollCallAnswer {
        group: us.group.get(),
        node: us.node,
        is_idle_witness: status
            .is_some_and(|status| status.is_witness && status.contacts.active_leader.is_none()),
        last: status.and_then(|status| status.last),
        is_blank: status.is_some_and(|status| status.last.is_none() && status.voted.is_none()),
    };
    let body = bincode::serialize(&answer).ok()?;
    let frame = OutFrame::new(Kind::StatusAnswer, 0, &body, &[]).ok()?;
    to.write_all(&frame.pieces.concat()).await.ok()?;
    to.flush().await.ok()
}
