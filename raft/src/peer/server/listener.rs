//! The peer listener, which accepts connections, runs the handshake and limits the connections per
//! peer.
//!
//! `session` serves the requests on an accepted connection.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_runtime::env::{PeerListener, PeerStream, SERVED_ELSEWHERE, Trust};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};

use super::copies::{Copies, Original, Process};
use super::inbound::Inbound;
use super::session;
use crate::peer::address_filter::AddressFilter;
use crate::peer::client::links::Links;
use crate::peer::roll_call;
use crate::peer::wire::handshake::{self, Hello, Identity};
use crate::types::{NodeId, NodeName};

/// Maximum number of concurrent handshakes. A further connection closes the oldest one of the
/// address that has most, so a flood from a stranger does not affect a real peer.
const IN_HANDSHAKE: usize = 64;
/// Maximum number of connections per peer. A peer uses two; the others are dead connections that
/// have not been detected yet.
const PER_NODE: usize = 4;
/// Delay after a failed accept, for example when file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepted connections by node, oldest first.
#[derive(Default)]
struct Accepted {
    next: u64,
    by_node: BTreeMap<NodeId, VecDeque<Open>>,
    runs: BTreeMap<NodeId, DuplicateNodeDetector>,
}

/// Detects two processes that use the same node id, from the incarnations that replace each other's
/// connections.
#[derive(Default)]
struct DuplicateNodeDetector {
    replaced: VecDeque<u64>,
    /// Number of times that a process with this node id has reconnected after another process with
    /// the same id replaced it.
    returns: u32,
}

impl DuplicateNodeDetector {
    /// Records that incarnation `by` replaced `ended`, and returns true if two processes share the
    /// node id. After a normal restart the old incarnation never reconnects, although its last
    /// connection can be accepted late once.
    fn replace(&mut self, ended: u64, by: u64) -> bool {
        const REMEMBERED: usize = 8;
        const RETURNS: u32 = 3;
        if self.replaced.len() >= REMEMBERED {
            self.replaced.pop_front();
        }
        self.returns += u32::from(self.replaced.contains(&by));
        self.replaced.push_back(ended);
        self.returns >= RETURNS
    }
}

struct Open {
    number: u64,
    incarnation: u64,
    task: AbortHandle,
}

/// State shared by all connections of a listener.
pub(crate) struct PeerAcceptor {
    filter: Arc<AddressFilter>,
    us: Identity,
    links: Links,
    inbound: Arc<dyn Inbound>,
    accepted: Mutex<Accepted>,
    copies: Mutex<Copies>,
    /// Recently logged warnings. A rejected peer retries continually, and each warning is logged
    /// once.
    logged: Mutex<VecDeque<String>>,
}

/// Accepts and serves connections. Dropping the future closes all of them.
pub(crate) async fn serve(
    listener: Box<dyn PeerListener>,
    us: Identity,
    links: Links,
    inbound: Arc<dyn Inbound>,
) {
    let acceptor = Arc::new(PeerAcceptor {
        filter: links.filter(),
        us,
        links,
        inbound,
        accepted: Mutex::new(Accepted::default()),
        copies: Mutex::default(),
        logged: Mutex::new(VecDeque::new()),
    });
    let mut tasks = JoinSet::new();
    let mut handshakes: VecDeque<(AbortHandle, Arc<()>, IpAddr)> = VecDeque::new();
    loop {
        let (stream, ip) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                acceptor.warn_once(format!("cannot accept a peer connection: {error}"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while tasks.try_join_next().is_some() {}
        // A connection task drops its token when its handshake has completed.
        handshakes.retain(|(_, token, _)| Arc::strong_count(token) > 1);
        if handshakes.len() >= IN_HANDSHAKE {
            let count = |ip| handshakes.iter().filter(|(.., from)| *from == ip).count();
            let places = (0..handshakes.len()).rev();
            let busiest = places.max_by_key(|at| count(handshakes[*at].2));
            if let Some((oldest, ..)) = busiest.and_then(|at| handshakes.remove(at)) {
                oldest.abort();
            }
        }
        let token = Arc::new(());
        let task = tasks.spawn(connection(acceptor.clone(), stream, ip, token.clone()));
        handshakes.push_back((task, token, ip));
    }
}

async fn connection(
    acceptor: Arc<PeerAcceptor>,
    stream: Box<dyn PeerStream>,
    ip: IpAddr,
    token: Arc<()>,
) {
    // Close without a byte: even a rejection would reveal the version, group and node id.
    let Some(stream) = acceptor.trusted(stream, ip).await else {
        return;
    };
    let (reader, mut writer) = tokio::io::split(stream);
    let mut reader = handshake::reader(reader);
    let knows = |node| acceptor.links.get(node).is_some();
    let group = acceptor.us.group.get();
    let check = |hello: &Hello| acceptor.check_unique(hello);
    let hello = match handshake::welcome(&mut reader, &mut writer, &acceptor.us, knows, check).await
    {
        Ok(hello) if hello == Hello::roll_call() => {
            // The caller repeats a roll call that fails.
            let _ = roll_call::answer(writer, &acceptor.us, acceptor.inbound.peer_status()).await;
            // A close would signal an exit. The token stays, so the limit of handshakes evicts the
            // connections that their callers have abandoned.
            reader.set_bounds(0, Duration::MAX);
            let _ = reader.next().await;
            return;
        }
        Ok(hello) => hello,
        Err(error) if error.is_malformed() => {
            tracing::warn!(
                reason = %error,
                "rejected a connection on the peer port: not a quorumlog node"
            );
            return;
        }
        Err(error) => return acceptor.warn_once(format!("peer connection not accepted: {error}")),
    };
    drop(token);
    let from = hello.from;
    let _counted = acceptor.links.get(from).map(|link| link.count_accepted());
    let (history, inbound) = (acceptor.us.history.clone(), acceptor.inbound.clone());
    let session = session::run(reader, writer, hello.clone(), history, inbound);
    // Run the session as a separate task, so that a newer connection can abort it. Dropping the set
    // aborts it too.
    let mut task = JoinSet::new();
    let handle = task.spawn(session);
    let number = acceptor.admit(&hello, handle);
    let reason = tokio::select! {
        biased;
        ended = task.join_next() => match ended {
            Some(Ok(reason)) => reason,
            _ => "replaced by a newer connection".into(),
        },
        () = acceptor.us.group.changed_from(&group) => "this node joined a recovered group".into(),
        () = acceptor.links.unlisted(from), if !acceptor.us.accepts_unknown_nodes => {
            "the peer was removed from dLegerPeers".into()
        }
    };
    let last = acceptor.leave(from, number);
    tracing::debug!(node = %NodeName(from), %reason, last, "peer connection ended");
    if last {
        acceptor.inbound.lost(from);
    }
}

impl PeerAcceptor {
    /// Returns the stream of a caller that proves its membership or has a trusted address.
    async fn trusted(
        &self,
        stream: Box<dyn PeerStream>,
        ip: IpAddr,
    ) -> Option<Box<dyn PeerStream>> {
        let net = self.links.net();
        let authenticated =
            timeout(handshake::HANDSHAKE_TIMEOUT, net.authenticate(stream, ip)).await;
        let (stream, trust) = match authenticated.unwrap_or_else(|late| Err(late.into())) {
            Ok(authenticated) => authenticated,
            Err(error) if error.kind() == SERVED_ELSEWHERE => return None,
            Err(error) => {
                if self.filter.should_log(ip) {
                    tracing::warn!(
                        "rejected a connection from {} on the peer port: {error}. If the caller \
                         is a node, check its clusterSecretFile",
                        ip.to_canonical()
                    );
                }
                return None;
            }
        };
        let mut members = self.inbound.member_addresses();
        members.extend(self.links.all().values().map(|link| link.address()));
        (trust == Trust::Proved || self.filter.accepts(ip, &members).await).then_some(stream)
    }

    /// Rejects a caller that may be a [copy](super::copies) of a voter. Two processes with one id
    /// could both win the same term.
    fn check_unique(&self, hello: &Hello) -> Result<(), handshake::DuplicateNode> {
        let Some(link) = self.links.get(hello.from) else {
            return Ok(());
        };
        let caller = Process {
            node: hello.from,
            incarnation: hello.incarnation,
        };
        let original = link.current().map(|conn| Original {
            incarnation: conn.incarnation,
            silent_for: conn.progress.since_received(),
        });
        if self.us.accepts_unknown_nodes
            || !self.copies.lock().rejects(caller, original, Instant::now())
        {
            return Ok(());
        }
        Err(handshake::DuplicateNode {
            us: NodeName(self.us.node),
            caller: NodeName(hello.from),
            address: link.address(),
        })
    }

    /// Registers a connection. Closes all connections from an earlier incarnation of the peer, and
    /// the oldest ones above the limit.
    fn admit(&self, hello: &Hello, task: AbortHandle) -> u64 {
        let mut accepted = self.accepted.lock();
        accepted.next += 1;
        let number = accepted.next;
        let Accepted { by_node, runs, .. } = &mut *accepted;
        let open = by_node.entry(hello.from).or_default();
        let mut ended = None;
        while open
            .front()
            .is_some_and(|oldest| open.len() >= PER_NODE || oldest.incarnation != hello.incarnation)
        {
            if let Some(oldest) = open.pop_front() {
                if oldest.incarnation != hello.incarnation {
                    ended = Some(oldest.incarnation);
                }
                oldest.task.abort();
            }
        }
        let runs = runs.entry(hello.from).or_default();
        if ended.is_some_and(|ended| runs.replace(ended, hello.incarnation)) {
            self.warn_once(format!(
                "duplicate node id {}: two processes are running with the same dLegerSelfId, or \
                 with a copied data directory. Stop one of them",
                NodeName(hello.from)
            ));
        }
        open.push_back(Open {
            number,
            incarnation: hello.incarnation,
            task,
        });
        number
    }

    /// Unregisters a connection. Returns true if it was the peer's last one.
    fn leave(&self, from: NodeId, number: u64) -> bool {
        let mut accepted = self.accepted.lock();
        let Some(open) = accepted.by_node.get_mut(&from) else {
            return false;
        };
        let before = open.len();
        open.retain(|open| open.number != number);
        before > 0 && open.is_empty()
    }

    /// Logs a warning, unless the same text was logged recently.
    fn warn_once(&self, text: String) {
        const REMEMBERED: usize = 16;
        let mut logged = self.logged.lock();
        if logged.contains(&text) {
            return;
        }
        tracing::warn!("{text}");
        if logged.len() >= REMEMBERED {
            logged.pop_front();
        }
        logged.push_back(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_node_id_is_distinguished_from_restarts() {
        let mut restarts = DuplicateNodeDetector::default();
        assert!((1..100).all(|run| !restarts.replace(run, run + 1)));
        let mut late = DuplicateNodeDetector::default();
        assert!(
            ![(1, 2), (2, 1), (1, 2), (2, 3)]
                .iter()
                .any(|(before, now)| late.replace(*before, *now))
        );
        let mut two = DuplicateNodeDetector::default();
        let logged = (0..6).map(|turn| two.replace(turn % 2, (turn + 1) % 2));
        assert_eq!(
            logged.collect::<Vec<_>>(),
            [false, false, false, true, true, true]
        );
    }
}
