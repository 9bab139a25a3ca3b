//! A persistent link to one peer. It connects, performs the handshake, and reconnects with backoff.
//!
//! One large entry can occupy the connection for longer than a lease. While the link is connected,
//! it therefore keeps a *spare* connection to the same process. A heartbeat without a prompt
//! response is repeated on the spare connection, and the first response counts. Dean and Barroso
//! call this a hedged request ("The Tail at Scale").
//!
//! The spare connection must not hide a path that drops only large packets, or a leader that cannot
//! replicate would stay forever. The heartbeats of a stalled replica therefore wait behind its
//! entries. If they do not arrive either, Raft's pre-vote decides whether the leader stays.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use quorumlog_runtime::env::Net;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::{Mutex, Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::activity::{Activity, Heartbeat, Recipient};
use super::conn::{Conn, RequestError};
use super::lease_grant::{LatestGrant, LeaseGrant};
use super::matched::Matched;
use crate::log::Wanted;
use crate::peer::roll_call::watch_exit;
use crate::peer::wire::codec;
use crate::peer::wire::frame::{Frame, Kind};
use crate::peer::wire::handshake::{self, HandshakeError, Identity};
use crate::peer::wire::peer_status::{PeerStatus, Report};
use crate::peer::wire::writer::Ticket;
use crate::storage::entry::{AppendEntriesRequest, StreamAppendResult, VoteRequest, VoteResponse};
use crate::thresholds::{CONGESTED_AFTER, RECEIVES_WITHIN};
use crate::types::{EntryId, NodeId, NodeName, Position};

/// Timeout of one TCP connection attempt, not including the first lookup and the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A reachable host without a listener refuses a connection within this time.
const REFUSED_WITHIN: Duration = Duration::from_millis(100);
const FIRST_BACKOFF: Duration = Duration::from_millis(20);
const LAST_BACKOFF: Duration = Duration::from_millis(500);
/// After a connection that lasted this long, the link reconnects without backoff.
const GOOD_AFTER: Duration = Duration::from_secs(1);
/// The pause before the spare connection is opened again. A peer accepts four connections, and
/// closes a dead one after 5 s. With a shorter pause, it could close the main connection instead.
const SPARE_BACKOFF: Duration = Duration::from_secs(2);
/// The time without a response after which a heartbeat is repeated on the spare connection.
const HEDGE_AFTER: Duration = Duration::from_millis(10);
/// Maximum number of calls in flight to one peer. Further calls wait.
pub const CALLS_PER_LINK: usize = 1024;
/// How long a call to a peer waits for a connection to that peer.
const CALL_CONNECT_WAIT: Duration = Duration::from_millis(200);
/// Maximum total size in bytes of the requests in flight to one peer.
const CALL_BYTES: usize = 32 << 20;

/// Reason why an exchange with a peer has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error("no connection to {0}")]
    Down(String),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Codec(#[from] codec::CodecError),
}

/// The state that a link shares with its dialer.
#[derive(Default)]
struct Signals {
    /// Whether the last connection attempt was refused.
    is_refused: AtomicBool,
    /// Whether this node has reached the peer's process, and has not observed its exit.
    may_run: AtomicBool,
    /// Ends the dialer's backoff.
    has_called: Notify,
    /// The latest spare connection. It may have ended, or lead to another process.
    spare: parking_lot::Mutex<Option<Arc<Conn>>>,
}

/// The link from this node to another.
pub(crate) struct Link {
    pub target: NodeId,
    address: watch::Sender<String>,
    conn: watch::Receiver<Option<Arc<Conn>>>,
    /// Time of the last connect or disconnect; initially, the time the link was created.
    changed: watch::Receiver<Instant>,
    signals: Arc<Signals>,
    /// Each connection that this node has accepted from the peer holds a reference.
    accepted: Arc<()>,
    /// The peer's latest status, and the time of its arrival.
    status: parking_lot::Mutex<Option<(Instant, PeerStatus)>>,
    pub activity: parking_lot::Mutex<Activity>,
    latest_grant: LatestGrant,
    matched: watch::Sender<Matched>,
    /// A lock held by the next call to enter the call lane, which preserves the order of calls.
    turn: Mutex<()>,
    calls: Arc<Semaphore>,
    call_bytes: Semaphore,
    dialer: parking_lot::Mutex<JoinSet<()>>,
}

impl Link {
    /// Starts connecting to `target`. Must be called within a runtime.
    pub(crate) fn start(us: &Identity, target: NodeId, address: String, net: Arc<dyn Net>) -> Link {
        let (conn, receiver) = watch::channel(None);
        let (change, changed) = watch::channel(Instant::now());
        let address = watch::Sender::new(address);
        let signals = Arc::<Signals>::default();
        let dialer = Dialer {
            us: us.clone(),
            target,
            address: address.subscribe(),
            net,
            conn,
            change,
            signals: signals.clone(),
        };
        Link {
            target,
            address,
            conn: receiver,
            changed,
            signals,
            status: Default::default(),
            accepted: Arc::default(),
            activity: Default::default(),
            latest_grant: LatestGrant::default(),
            matched: watch::Sender::default(),
            turn: Mutex::default(),
            calls: Arc::new(Semaphore::new(CALLS_PER_LINK)),
            call_bytes: Semaphore::new(CALL_BYTES),
            dialer: JoinSet::from_iter([dialer.run()]).into(),
        }
    }

    /// Returns the address of the peer's listener.
    pub(crate) fn address(&self) -> String {
        self.address.borrow().clone()
    }

    /// Sets the peer's address for future connection attempts.
    pub(crate) fn move_to(&self, address: &str) {
        self.address.send_if_modified(|now| {
            let moves = now != address;
            if moves {
                *now = address.to_string();
            }
            moves
        });
    }

    /// Returns the current connection, if there is one.
    pub(crate) fn current(&self) -> Option<Arc<Conn>> {
        self.conn
            .borrow()
            .as_ref()
            .filter(|conn| !conn.ended())
            .cloned()
    }

    /// Returns the time since the current connection has received anything, if there is one.
    pub(crate) fn since_received(&self) -> Option<Duration> {
        self.current().map(|conn| conn.progress.since_received())
    }

    /// Returns the latency of the current connection without any queue, if there is one.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.current().map(|conn| conn.round_trip())
    }

    /// See [`Conn::renew_round_trip`].
    pub(crate) fn renew_round_trip(&self) {
        if let Some(conn) = self.current() {
            conn.renew_round_trip();
        }
    }

    /// Returns the number of bytes that the current connection has sent.
    pub(crate) fn written_bytes(&self) -> u64 {
        let written = |conn: Arc<Conn>| conn.progress.written_bytes.load(Ordering::Relaxed);
        self.current().map_or(0, written)
    }

    /// Returns whether a status request was overdue `within` the given time.
    pub(crate) fn was_congested(&self, within: Duration) -> bool {
        let congested = self.activity.lock().congested;
        congested.is_some_and(|at| at.elapsed() <= within)
    }

    /// Returns the time for which the latest heartbeat has waited in the queues of the path. Half
    /// a round trip does not count, because a long path varies that much without a standing queue.
    pub(crate) fn queueing(&self) -> Duration {
        let heartbeat = self.activity.lock().heartbeat;
        let times = heartbeat.zip(self.round_trip());
        times.map_or(Duration::ZERO, |(beat, least)| {
            beat.took.saturating_sub(least * 3 / 2)
        })
    }

    /// Returns whether this node's connection to the peer has recently carried a response.
    pub(crate) fn responds(&self) -> bool {
        self.current()
            .is_some_and(|conn| conn.progress.since_received() < RECEIVES_WITHIN)
    }

    /// Counts a connection from the peer until the result is dropped. The peer is running, so a
    /// disconnected link dials it now.
    pub(crate) fn count_accepted(&self) -> Arc<()> {
        self.signals.has_called.notify_one();
        self.accepted.clone()
    }

    /// Returns whether the peer has a connection to this node.
    pub(crate) fn is_calling(&self) -> bool {
        Arc::strong_count(&self.accepted) > 1
    }

    /// Returns how long the link has been disconnected; zero while it is connected.
    pub(crate) fn down_for(&self) -> Duration {
        if self.conn.borrow().is_some() {
            Duration::ZERO
        } else {
            self.unchanged_for()
        }
    }

    /// Returns whether the peer's host refuses connections, and nothing suggests that a firewall
    /// does so for a running process.
    pub(crate) fn is_stopped(&self) -> bool {
        let may_run = self.signals.may_run.load(Ordering::Relaxed) || self.is_calling();
        self.signals.is_refused.load(Ordering::Relaxed)
            && (!may_run || sabotage::on(Sabotage::RejectedIsStopped))
    }

    /// Returns the start of the current connection, if there is one.
    pub(crate) fn connected_at(&self) -> Option<Instant> {
        let is_connected = self.conn.borrow().is_some();
        is_connected.then(|| *self.changed.borrow())
    }

    /// Returns the time since the last connect or disconnect.
    pub(crate) fn unchanged_for(&self) -> Duration {
        self.changed.borrow().elapsed()
    }

    /// Waits for a connection. Returns `None` if the link has been stopped.
    pub(crate) async fn connected(&self) -> Option<Arc<Conn>> {
        let mut conn = self.conn.clone();
        let up = conn
            .wait_for(|conn| conn.as_ref().is_some_and(|conn| !conn.ended()))
            .await;
        up.ok()?.clone()
    }

    /// Closes the connection and stops reconnecting.
    pub(crate) fn stop(&self) {
        self.dialer.lock().abort_all();
    }

    /// Sends a small control request. Fails immediately if the link is disconnected. The caller
    /// must apply a timeout.
    pub(crate) async fn ask(&self, kind: Kind, head: &[u8]) -> Result<Bytes, RequestError> {
        let conn = self
            .current()
            .ok_or_else(|| RequestError::NotSent(self.down().to_string()))?;
        Ok(conn.ask(kind, head).await?.payload.into())
    }

    /// Sends an AppendEntries request without entries as the leader of `term`. Returns the first
    /// response, with the lease of the process that sent it. The caller must apply a timeout.
    pub(crate) async fn heartbeat(
        &self,
        term: u64,
        head: &[u8],
    ) -> Result<(Frame, Duration), RequestError> {
        let down = || RequestError::NotSent(self.down().to_string());
        let main = self.current().ok_or_else(down)?;
        let sent = Instant::now();
        let hedged = async {
            tokio::time::sleep(HEDGE_AFTER).await;
            self.spare(&main, term)?.ask(Kind::Append, head).await.ok()
        };
        let (frame, has_followed_entries) = tokio::select! {
            biased;
            frame = main.ask(Kind::Append, head) => (frame?, true),
            Some(frame) = hedged => (frame, false),
        };
        self.activity.lock().heartbeat = Some(Heartbeat {
            sent,
            took: sent.elapsed(),
            has_followed_entries,
        });
        Ok((frame, main.lease))
    }

    /// Returns the connection on which a heartbeat of `term` may bypass the connection `main`.
    fn spare(&self, main: &Conn, term: u64) -> Option<Arc<Conn>> {
        let is_stalled = self.is_stalled(term) && !sabotage::on(Sabotage::SpareHidesStall);
        if is_stalled || sabotage::on(Sabotage::HeartbeatsBehindEntries) {
            return None;
        }
        self.spare_of(main)
    }

    fn spare_of(&self, main: &Conn) -> Option<Arc<Conn>> {
        // The response of another process, such as a copy of the peer, is no grant of this voter.
        let spare = self.signals.spare.lock().clone();
        spare.filter(|spare| {
            spare.incarnation == main.incarnation || sabotage::on(Sabotage::SpareOfTwin)
        })
    }

    /// Returns whether the connected process stores none of the entries that this node sends as the
    /// leader of `term`. See [`Activity::is_stalled`].
    pub(crate) fn is_stalled(&self, term: u64) -> bool {
        let incarnation = self.conn.borrow().as_ref().map(|conn| conn.incarnation);
        incarnation.is_some_and(|incarnation| {
            let recipient = Recipient { term, incarnation };
            self.activity.lock().is_stalled(recipient, Instant::now())
        })
    }

    /// Requests the peer's status. Returns `None` on any failure or after the timeout `bound`.
    pub(crate) async fn peer_status(&self, bound: Duration) -> Option<PeerStatus> {
        self.ask_status(bound, false).await
    }

    /// Like [`Link::peer_status`], but repeats an overdue request on the spare connection. A leader
    /// needs the statuses most when its entries block the main connection.
    pub(crate) async fn hedged_status(&self, bound: Duration) -> Option<PeerStatus> {
        self.ask_status(bound, true).await
    }

    async fn ask_status(&self, bound: Duration, hedges: bool) -> Option<PeerStatus> {
        let main = self.current()?;
        let hedged = async {
            tokio::time::sleep(main.round_trip() + CONGESTED_AFTER).await;
            self.activity.lock().congested = Some(Instant::now());
            let spare = self.spare_of(&main).filter(|_| hedges)?;
            spare.ask(Kind::Status, &[]).await.ok()
        };
        let first = async {
            tokio::select! {
                biased;
                frame = main.ask(Kind::Status, &[]) => frame.ok(),
                Some(frame) = hedged => Some(frame),
            }
        };
        let sent = Instant::now();
        let frame = tokio::time::timeout(bound, first).await.ok()??;
        self.activity.lock().status_time = sent.elapsed();
        let status = codec::decode_status(&frame.payload).ok()?;
        *self.status.lock() = Some((Instant::now(), status));
        Some(status)
    }

    /// Returns the peer's latest status, unless it is older than `age_max`.
    pub(crate) fn recent_status(&self, age_max: Duration) -> Option<PeerStatus> {
        let (at, status) = (*self.status.lock())?;
        (at.elapsed() <= age_max).then_some(status)
    }

    /// Requests the peer's report. Returns `None` on any failure or after the timeout `bound`.
    pub(crate) async fn report(&self, bound: Duration) -> Option<Report> {
        let answer = tokio::time::timeout(bound, self.ask(Kind::Report, &[])).await;
        codec::decode_report(&answer.ok()?.ok()?)
    }

    /// Requests the peer's encoded entries or a chunk of its snapshot, for repair.
    pub(crate) async fn copies(&self, wanted: Wanted, bound: Duration) -> Result<Bytes, LinkError> {
        // A new link may not be connected yet.
        let wait = CALL_CONNECT_WAIT.saturating_sub(self.down_for());
        let _ = tokio::time::timeout(wait, self.connected()).await;
        let head = codec::encode_copies(wanted);
        let answer = tokio::time::timeout(bound, self.ask(Kind::Copies, &head)).await;
        Ok(answer.map_err(|_| LinkError::Timeout(bound))??)
    }

    /// Requests the peer's vote.
    pub(crate) async fn vote(&self, request: &VoteRequest) -> Result<VoteResponse, LinkError> {
        let answer = self.ask(Kind::Vote, &codec::encode_vote(request)).await?;
        Ok(codec::decode_vote_answer(&answer)?)
    }

    /// Requests the id of the peer's entry at index `after` and, if `wanted`, a batch of the
    /// entries that follow it.
    pub(crate) async fn entries(
        &self,
        after: Option<u64>,
        wanted: bool,
    ) -> Result<AppendEntriesRequest, LinkError> {
        let conn = self.current().ok_or_else(|| self.down())?;
        let head = codec::encode_entries(after, wanted);
        let answer = conn.ask(Kind::Entries, &head).await?;
        let (entries, _) = codec::decode_append(&answer.payload, self.target)?;
        Ok(entries)
    }

    /// Returns the id of a new replication stream, which replaces all earlier streams.
    pub(crate) fn begin_stream(&self) -> u64 {
        let mut activity = self.activity.lock();
        activity.stream += 1;
        activity.oldest_sent = None;
        activity.stream
    }

    /// Updates the match index and the lease grant from an AppendEntries response.
    ///
    /// `grant` describes the request and the process that has responded. `end` is the end position
    /// of the request's last entry, or 0 if it had none.
    pub(crate) fn answered(&self, grant: LeaseGrant, end: Position, answer: &StreamAppendResult) {
        let has_moved = self.matched.send_if_modified(|matched| {
            let before = std::mem::replace(matched, matched.after(grant.term, end, answer));
            before != *matched
        });
        if has_moved || end > 0 {
            self.activity.lock().unanswered = None;
        }
        self.latest_grant.record(grant, answer);
    }

    /// Records that the peer rejected entries up to `index` from this node, the leader of `term`.
    pub(crate) fn rejected(&self, term: u64, index: u64) {
        self.matched
            .send_modify(|matched| *matched = matched.after_rejection(term, index));
    }

    /// Returns whether the peer has rejected an entry from the leader of `term`, for example
    /// because its disk is full, and has not stored that entry since.
    pub(crate) fn is_rejecting(&self, term: u64) -> bool {
        self.matched(term)
            .is_some_and(|matched| matched.index < matched.rejected)
    }

    /// Returns the peer's newest lease grant to this node as the leader of `term`.
    pub(crate) fn lease_grant(&self, term: u64) -> Option<LeaseGrant> {
        self.latest_grant
            .newest()
            .filter(|grant| grant.term == term)
    }

    /// Returns whether the peer has answered a request of `term` that is younger than `age_max`.
    pub(crate) fn has_granted_within(&self, term: u64, age_max: Duration) -> bool {
        let grant = self.lease_grant(term);
        grant.is_some_and(|grant| grant.sent.elapsed() < age_max)
    }

    /// Returns how much of the log the peer has acknowledged to this node as the leader of `term`.
    pub(crate) fn matched(&self, term: u64) -> Option<Matched> {
        let matched = *self.matched.borrow();
        (matched.term == term).then_some(matched)
    }

    /// Waits until the peer has acknowledged `entry`, which this node must have created as leader.
    pub(crate) async fn has(&self, entry: EntryId) {
        let mut matched = self.matched.subscribe();
        let has = |at: &Matched| at.term == entry.term && at.index >= entry.index;
        // Cannot fail: the sender lives as long as this link.
        let _ = matched.wait_for(has).await.is_ok();
    }

    /// Returns the error for a disconnected link.
    pub(crate) fn down(&self) -> LinkError {
        LinkError::Down(self.address())
    }

    /// Calls the peer's `PeerService` and waits for the response, for at most `deadline` in total.
    /// Calls are sent in the order in which they were first polled. Dropping the future cancels the
    /// call.
    pub(crate) async fn call(
        &self,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, RequestError> {
        let connect_until = Instant::now() + CALL_CONNECT_WAIT;
        let ticket = Arc::new(Ticket::default());
        let name = NodeName(self.target);
        let late = || format!("node {name} did not respond within {deadline:?}");
        let call = async {
            let closed = || RequestError::NotSent("this node is stopping".into());
            // Each semaphore is FIFO, but without this lock a call could be overtaken between two
            // of them.
            let turn = self.turn.lock().await;
            let bytes = u32::try_from(request.len().min(CALL_BYTES)).unwrap_or(u32::MAX);
            let _bytes = self
                .call_bytes
                .acquire_many(bytes)
                .await
                .map_err(|_| closed())?;
            let place = self.calls.clone().acquire_owned().await;
            let place = place.map_err(|_| closed())?;
            // A broken connection is usually replaced before `connect_until`. That deadline started
            // with the call, so all queued calls to a dead peer fail together.
            let conn = tokio::time::timeout_at(connect_until, self.connected())
                .await
                .map_err(|_| RequestError::NotSent(self.down().to_string()))?
                .ok_or_else(closed)?;
            let call = conn.begin_call(request, &ticket, place).await?;
            drop(turn);
            call.response().await
        };
        match tokio::time::timeout(deadline, call).await {
            Ok(answer) => Ok(answer?.payload.into()),
            // The request never left this node: the link was down, or the request was still queued.
            Err(_) if ticket.withdraw() => Err(RequestError::NotSent(match self.current() {
                Some(_) => late(),
                None => self.down().to_string(),
            })),
            Err(_) => Err(RequestError::NoAnswer(late())),
        }
    }
}

/// The background task that connects and reconnects a link.
struct Dialer {
    us: Identity,
    target: NodeId,
    address: watch::Receiver<String>,
    net: Arc<dyn Net>,
    conn: watch::Sender<Option<Arc<Conn>>>,
    change: watch::Sender<Instant>,
    signals: Arc<Signals>,
}

impl Dialer {
    async fn run(self) {
        let mut backoff = Duration::ZERO;
        let mut logged = String::new();
        let mut _exit_watch;
        loop {
            tokio::time::sleep(backoff.min(FIRST_BACKOFF)).await;
            let rest = backoff.saturating_sub(FIRST_BACKOFF);
            let _ = tokio::time::timeout(rest, self.signals.has_called.notified()).await;
            let address = self.address.borrow().clone();
            let own = self.net.resolve(&self.us.address);
            let _ = join(own, self.net.resolve(&address)).await;
            let mut attempt = std::pin::pin!(connect(&self.us, self.target, &*self.net, &address));
            let connected = match tokio::time::timeout(REFUSED_WITHIN, &mut attempt).await {
                Ok(connected) => connected,
                Err(_) => {
                    // A slow attempt may mean a network partition, so an earlier refusal is no
                    // longer evidence.
                    self.signals.is_refused.store(false, Ordering::Relaxed);
                    attempt.await
                }
            };
            let refused = connected
                .as_ref()
                .is_err_and(HandshakeError::is_no_listener);
            self.signals.is_refused.store(refused, Ordering::Relaxed);
            let failure = match connected {
                Ok((conn, work)) => {
                    if !logged.is_empty() {
                        tracing::info!(
                            node = %NodeName(self.target), address = %*self.address.borrow(),
                            "peer connected"
                        );
                        logged.clear();
                    }
                    _exit_watch = self.watch_exit();
                    let since = Instant::now();
                    self.change.send_replace(since);
                    self.conn.send_replace(Some(conn));
                    let spare = self.keep_spare(address.clone());
                    let reason = work.await;
                    // The peer notices a lost leader only when its last connection closes.
                    drop(spare);
                    self.change.send_replace(Instant::now());
                    self.conn.send_replace(None);
                    // Reconnect immediately after a stable connection, but back off after a
                    // short-lived one.
                    if since.elapsed() >= GOOD_AFTER {
                        backoff = Duration::ZERO;
                        logged =
                            self.log_failure_once(logged, format!("connection ended: {reason}"));
                        continue;
                    }
                    format!("connection ended: {reason}")
                }
                Err(error) => {
                    self.net.avoid_last(&address);
                    error.to_string()
                }
            };
            logged = self.log_failure_once(logged, failure);
            backoff = next_backoff(backoff);
        }
    }

    /// Keeps a spare connection to `address` until the result is dropped. The link also works
    /// without one.
    fn keep_spare(&self, address: String) -> JoinSet<()> {
        let (us, target) = (self.us.clone(), self.target);
        let (net, signals) = (self.net.clone(), self.signals.clone());
        JoinSet::from_iter([async move {
            loop {
                let reason = match connect(&us, target, &*net, &address).await {
                    Ok((conn, work)) => {
                        *signals.spare.lock() = Some(conn);
                        work.await
                    }
                    Err(error) => error.to_string(),
                };
                tracing::debug!(node = %NodeName(target), %reason, "no spare connection");
                tokio::time::sleep(SPARE_BACKOFF).await;
            }
        }])
    }

    /// Watches for the exit of the peer's process until the result is dropped.
    fn watch_exit(&self) -> JoinSet<()> {
        let (net, signals) = (self.net.clone(), self.signals.clone());
        let (own, address) = (self.us.address.clone(), self.address.borrow().clone());
        JoinSet::from_iter([
            async move { watch_exit(&*net, &own, &address, &signals.may_run).await },
        ])
    }

    /// Logs `failure` unless it repeats the previous one, and returns it.
    fn log_failure_once(&self, logged: String, failure: String) -> String {
        if failure != logged {
            tracing::warn!(
                node = %NodeName(self.target), address = %*self.address.borrow(), reason = %failure,
                "peer not connected; retrying"
            );
        }
        failure
    }
}

/// Opens a connection. The returned future drives it, and resolves to the reason why it ended.
async fn connect(
    us: &Identity,
    target: NodeId,
    net: &dyn Net,
    address: &str,
) -> Result<(Arc<Conn>, impl Future<Output = String> + Send + use<>), HandshakeError> {
    let connect = net.connect_from(&us.address, address);
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect)
        .await
        .map_err(|_| HandshakeError::Slow)?
        .map_err(crate::peer::wire::frame::FrameError::Io)?;
    let (reader, mut writer) = tokio::io::split(stream);
    let mut reader = handshake::reader(reader);
    let (name, hello) = (us.group.clone(), us.hello(target));
    let welcome = handshake::greet(&mut reader, &mut writer, &hello).await;
    if let Err(HandshakeError::Mismatch(theirs)) = &welcome {
        us.compare(theirs)?;
    }
    let (welcome, history) = (welcome?, us.history.clone());
    history.receive(target, &welcome.history)?;
    let (conn, work) = Conn::start(reader, writer, welcome, history.clone());
    Ok((conn, async move {
        tokio::select! {
            biased;
            forked = history.forked(hello.to) => forked.to_string(),
            reason = work => reason,
            () = name.changed_from(&hello.group) => "this node joined a recovered group".into(),
        }
    }))
}

/// Returns the next reconnect delay: 20 ms, doubling up to 500 ms.
fn next_backoff(last: Duration) -> Duration {
    (last * 2).clamp(FIRST_BACKOFF, LAST_BACKOFF)
}
