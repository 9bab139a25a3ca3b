//! The lasting link to one other node: dials, shakes hands, dials again when the connection ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult, VoteRequest, VoteResponse};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::conn::{self, Conn, RequestError};
use super::lease_grant::{LatestGrant, LeaseGrant};
use super::matched::Matched;
use crate::env::Net;
use crate::peer::wire::codec;
use crate::peer::wire::frame::Kind;
use crate::peer::wire::handshake::{self, HandshakeError, Hello, Identity};
use crate::peer::wire::peer_status::PeerStatus;
use crate::peer::wire::writer::Ticket;
use crate::storage::entry::TypeConfig;
use crate::types::{EntryId, NodeId, NodeName, Position};

/// Bound of one attempt to connect, before the handshake.
const CONNECT_BOUND: Duration = Duration::from_secs(2);
/// A machine where nobody listens says so at once.
const REFUSED_WITHIN: Duration = Duration::from_millis(100);
const FIRST_BACKOFF: Duration = Duration::from_millis(20);
const LAST_BACKOFF: Duration = Duration::from_millis(500);
/// A connection that lived this long was a good one: the next is tried at once.
const GOOD_AFTER: Duration = Duration::from_secs(1);
/// Calls to one node without an answer at a time; more wait for their turn.
pub const CALLS_PER_LINK: usize = 1024;
/// How long a call waits for a connection.
const CALL_CONNECT_WAIT: Duration = Duration::from_millis(200);
/// Bytes of requests of such calls.
const CALL_BYTES: usize = 32 << 20;

/// The link from this node to another.
pub(crate) struct Link {
    pub target: NodeId,
    address: watch::Sender<String>,
    conn: watch::Receiver<Option<Arc<Conn>>>,
    /// When the last connection began or ended; until there was one, when the link began.
    changed: watch::Receiver<Instant>,
    refused: Arc<AtomicBool>,
    latest_grant: LatestGrant,
    matched: watch::Sender<Matched>,
    /// Held by the call that is next to enter the connection's lane.
    turn: Mutex<()>,
    calls: Semaphore,
    call_bytes: Semaphore,
    task: AbortHandle,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Link {
    /// Starts dialing `target`. Must be called inside the runtime.
    pub(crate) fn start(us: &Identity, target: NodeId, address: String, net: Arc<dyn Net>) -> Link {
        let (conn, receiver) = watch::channel(None);
        let (change, changed) = watch::channel(Instant::now());
        let address = watch::Sender::new(address);
        let refused = Arc::<AtomicBool>::default();
        let dialer = Dialer {
            hello: Hello {
                group: us.group.clone(),
                from: us.node,
                to: target,
                incarnation: us.incarnation,
            },
            address: address.subscribe(),
            net,
            conn,
            change,
            refused: refused.clone(),
        };
        Link {
            target,
            address,
            conn: receiver,
            changed,
            refused,
            latest_grant: LatestGrant::default(),
            matched: watch::Sender::default(),
            turn: Mutex::default(),
            calls: Semaphore::new(CALLS_PER_LINK),
            call_bytes: Semaphore::new(CALL_BYTES),
            task: tokio::spawn(dialer.run()).abort_handle(),
        }
    }

    /// Where the other node listens for peers.
    pub(crate) fn address(&self) -> String {
        self.address.borrow().clone()
    }

    /// The other node is at this address from the next attempt to connect on.
    pub(crate) fn move_to(&self, address: &str) {
        self.address.send_if_modified(|now| {
            let moves = now != address;
            if moves {
                *now = address.to_string();
            }
            moves
        });
    }

    /// The connection, if there is one now.
    pub(crate) fn current(&self) -> Option<Arc<Conn>> {
        self.conn
            .borrow()
            .as_ref()
            .filter(|conn| !conn.ended())
            .cloned()
    }

    /// For how long there has been no connection; zero while there is one.
    pub(crate) fn down_for(&self) -> Duration {
        if self.conn.borrow().is_some() {
            Duration::ZERO
        } else {
            self.unchanged_for()
        }
    }

    /// Whether the other machine refused the last attempt to connect: it runs, and no node of the group does there.
    pub(crate) fn is_refused(&self) -> bool {
        self.refused.load(Ordering::Relaxed)
    }

    /// For how long it has been as it is now, with a connection or without.
    pub(crate) fn unchanged_for(&self) -> Duration {
        self.changed.borrow().elapsed()
    }

    /// The connection, as soon as there is one.
    pub(crate) async fn connected(&self) -> Option<Arc<Conn>> {
        let mut conn = self.conn.clone();
        let up = conn
            .wait_for(|conn| conn.as_ref().is_some_and(|conn| !conn.ended()))
            .await;
        up.ok()?.clone()
    }

    /// Stops dialing and ends the connection.
    pub(crate) fn stop(&self) {
        self.task.abort();
    }

    /// A small request of Raft's. Fails at once while there is no connection. The caller bounds the wait.
    pub(crate) async fn ask(&self, kind: Kind, head: &[u8]) -> Result<Bytes, RequestError> {
        let conn = self
            .current()
            .ok_or_else(|| RequestError::NotSent(self.down()))?;
        Ok(conn.ask(kind, head).await?.payload.into())
    }

    /// Asks the other node how it stands; `None` without an answer within `bound`.
    pub(crate) async fn peer_status(&self, bound: Duration) -> Option<PeerStatus> {
        let answer = tokio::time::timeout(bound, self.ask(Kind::Status, &[])).await;
        codec::decode_status(&answer.ok()?.ok()?).ok()
    }

    /// The other node's entries from a position on, as they stand in its files.
    pub(crate) async fn copies(&self, from: Position, bound: Duration) -> Result<Bytes, String> {
        // A new link has no connection yet.
        let wait = CALL_CONNECT_WAIT.saturating_sub(self.down_for());
        let _ = tokio::time::timeout(wait, self.connected()).await;
        let head = codec::encode_copies(from);
        match tokio::time::timeout(bound, self.ask(Kind::Copies, &head)).await {
            Ok(answer) => answer.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no answer within {bound:?}")),
        }
    }

    /// Asks the other node for its vote.
    pub(crate) async fn vote(
        &self,
        request: &VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, String> {
        let asked = self.ask(Kind::Vote, &codec::encode_vote(request)).await;
        let answer = asked.map_err(|error| error.to_string())?;
        codec::decode_vote_answer(&answer).map_err(|error| error.to_string())
    }

    /// The other node's entry at an index, and, if wanted, some that follow it.
    pub(crate) async fn entries(
        &self,
        after: Option<u64>,
        wanted: bool,
    ) -> Result<AppendEntriesRequest<TypeConfig>, String> {
        let conn = self.current().ok_or_else(|| self.down())?;
        let head = codec::encode_entries(after, wanted);
        let answer = conn.ask(Kind::Entries, &head).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let (entries, _) = codec::decode_append(&answer.payload, self.target)
            .map_err(|error| error.to_string())?;
        Ok(entries)
    }

    /// Takes note of the answer to a request that this node sent at `sent`, as the leader of `term`. `end`: of the last entry
    /// in it, 0 without one.
    pub(crate) fn answered(
        &self,
        term: u64,
        sent: Instant,
        end: Position,
        answer: &StreamAppendResult<TypeConfig>,
    ) {
        self.matched.send_if_modified(|matched| {
            let before = std::mem::replace(matched, matched.after(term, end, answer));
            before != *matched
        });
        // Without a connection it is late, and a newer one is soon there.
        let lease = self.conn.borrow().as_ref().map(|conn| conn.lease);
        if let Some(lease) = lease {
            let promise = LeaseGrant { term, sent, lease };
            self.latest_grant.hear(promise, answer);
        }
    }

    /// The newest promise of the other node to this one as the leader of `term`.
    pub(crate) fn lease_grant(&self, term: u64) -> Option<LeaseGrant> {
        self.latest_grant
            .newest()
            .filter(|promise| promise.term == term)
    }

    /// What the other node has confirmed to this one as the leader of `term`.
    pub(crate) fn matched(&self, term: u64) -> Option<Matched> {
        let matched = *self.matched.borrow();
        (matched.term == term).then_some(matched)
    }

    /// Waits until the other node has an entry of this one's, the leader of its term.
    pub(crate) async fn has(&self, entry: EntryId) {
        let mut matched = self.matched.subscribe();
        let has = |at: &Matched| at.term == entry.term && at.index >= entry.index;
        // The sender lives as long as this link.
        let _ = matched.wait_for(has).await.is_ok();
    }

    /// Text for "there is no connection".
    pub(crate) fn down(&self) -> String {
        format!("no connection to {}", self.address())
    }

    /// Calls the other node's service and waits for the answer, at most for `deadline` all in all. Calls reach a
    /// connection in the order in which they were first polled.
    pub(crate) async fn call(
        &self,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, RequestError> {
        let connect_until = Instant::now() + CALL_CONNECT_WAIT;
        let ticket = Arc::new(Ticket::default());
        let late = || {
            format!(
                "node {} did not answer within {deadline:?}",
                NodeName(self.target)
            )
        };
        let call = async {
            let closed = || RequestError::NotSent("this node is stopping".into());
            // Fair, as the semaphores are; but whoever has waited for one could be overtaken on the way to the next.
            let turn = self.turn.lock().await;
            let bytes = u32::try_from(request.len().min(CALL_BYTES)).unwrap_or(u32::MAX);
            let _bytes = self
                .call_bytes
                .acquire_many(bytes)
                .await
                .map_err(|_| closed())?;
            let _place = self.calls.acquire().await.map_err(|_| closed())?;
            // A connection that just broke is replaced within that time; a node that is down is better
            // known at once, by all that wait for their turn.
            let conn = tokio::time::timeout_at(connect_until, self.connected())
                .await
                .map_err(|_| RequestError::NotSent(self.down()))?
                .ok_or_else(closed)?;
            let answer = conn.begin_call(request, &ticket).await?;
            drop(turn);
            conn::answer_to_call(answer, &ticket).await
        };
        match tokio::time::timeout(deadline, call).await {
            Ok(answer) => Ok(answer?.payload.into()),
            // Without a connection, or still in our own queue: it never left.
            Err(_) if ticket.withdraw() => Err(RequestError::NotSent(match self.current() {
                Some(_) => late(),
                None => self.down(),
            })),
            Err(_) => Err(RequestError::NoAnswer(late())),
        }
    }
}

/// The task behind a link.
struct Dialer {
    hello: Hello,
    address: watch::Receiver<String>,
    net: Arc<dyn Net>,
    conn: watch::Sender<Option<Arc<Conn>>>,
    change: watch::Sender<Instant>,
    refused: Arc<AtomicBool>,
}

impl Dialer {
    async fn run(self) {
        let mut backoff = Duration::ZERO;
        let mut said = String::new();
        loop {
            tokio::time::sleep(backoff).await;
            let mut attempt = std::pin::pin!(self.connect());
            let connected = match tokio::time::timeout(REFUSED_WITHIN, &mut attempt).await {
                Ok(connected) => connected,
                Err(_) => {
                    // The network may be cut since: nobody can tell what runs there.
                    self.refused.store(false, Ordering::Relaxed);
                    attempt.await
                }
            };
            let refused = connected
                .as_ref()
                .is_err_and(HandshakeError::is_no_listener);
            self.refused.store(refused, Ordering::Relaxed);
            let failure = match connected {
                Ok((conn, work)) => {
                    if !said.is_empty() {
                        tracing::info!(node = %NodeName(self.hello.to), address = %*self.address.borrow(), "peer connected");
                        said.clear();
                    }
                    let since = Instant::now();
                    self.change.send_replace(since);
                    self.conn.send_replace(Some(conn));
                    let reason = work.await;
                    self.change.send_replace(Instant::now());
                    self.conn.send_replace(None);
                    // A good connection that broke is replaced at once; one that breaks as soon as it
                    // stands is not.
                    if since.elapsed() >= GOOD_AFTER {
                        backoff = Duration::ZERO;
                        said = self.log_failure_once(said, format!("connection ended: {reason}"));
                        continue;
                    }
                    format!("connection ended: {reason}")
                }
                Err(error) => error.to_string(),
            };
            said = self.log_failure_once(said, failure);
            backoff = next_backoff(backoff);
        }
    }

    /// The same failure comes with every attempt; it is said once.
    fn log_failure_once(&self, said: String, failure: String) -> String {
        if failure != said {
            tracing::warn!(
                node = %NodeName(self.hello.to), address = %*self.address.borrow(), reason = %failure,
                "peer not connected"
            );
        }
        failure
    }

    async fn connect(
        &self,
    ) -> Result<(Arc<Conn>, impl Future<Output = String> + Send + use<>), HandshakeError> {
        let address = self.address.borrow().clone();
        let connect = self.net.connect(&address);
        let stream = tokio::time::timeout(CONNECT_BOUND, connect)
            .await
            .map_err(|_| HandshakeError::Slow)?
            .map_err(crate::peer::wire::frame::FrameError::Io)?;
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = handshake::reader(reader);
        let welcome = handshake::greet(&mut reader, &mut writer, &self.hello).await?;
        Ok(Conn::start(reader, writer, welcome.lease))
    }
}

/// The first attempt after a good connection is immediate; then 20 ms, doubling up to 500 ms.
fn next_backoff(last: Duration) -> Duration {
    (last * 2).clamp(FIRST_BACKOFF, LAST_BACKOFF)
}
