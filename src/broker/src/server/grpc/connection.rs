//! The state that calls share: that of the whole port, and that of one connection.

mod cancellations;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashSet;
use parking_lot::Mutex;
use quorumlog_api::{ClientChannel, Owner, Principal, next_id};
use quorumlog_limits::Admission;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep_until};

pub(super) use self::cancellations::{Cancellations, StreamId, WatchedStream};
use super::framing::Memory;
use super::session::Session;
use crate::handlers::{Node, connection_closed};
use crate::routing::router::Router;
use crate::server::handshake::Identity;

/// The number of sends with an unknown result that a node remembers.
const UNKNOWN_SENDS_MAX: usize = 65_536;

/// The gRPC service of one node.
pub struct Service {
    pub(super) router: Arc<Router<Node>>,
    pub(super) unknown_sends: Mutex<UnknownSends>,
}

impl Service {
    /// Creates the service.
    pub fn new(router: Arc<Router<Node>>) -> Arc<Service> {
        Arc::new(Service {
            router,
            unknown_sends: Mutex::default(),
        })
    }
}

/// The idempotency keys of the latest sends whose result was unknown. Clients report only their
/// last attempt, so the refusal of a later attempt must not look definite.
#[derive(Default)]
pub(super) struct UnknownSends {
    order: VecDeque<[u8; 16]>,
    pub keys: HashSet<[u8; 16], foldhash::fast::FixedState>,
}

impl UnknownSends {
    pub fn insert(&mut self, key: [u8; 16]) {
        if self.keys.insert(key) {
            self.order.push_back(key);
        }
        if self.order.len() > UNKNOWN_SENDS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.keys.remove(&oldest);
        }
    }
}

/// One HTTP/2 connection. Several clients of one process can share it.
pub struct Connection {
    pub(super) service: Arc<Service>,
    pub(super) identity: Identity,
    pub(super) memory: Arc<Memory>,
    pub(super) admission: Admission,
    pub(super) cancellations: Cancellations,
    /// The clients by their ids, or `None` once the connection is closed.
    sessions: Mutex<Option<BTreeMap<String, Arc<Session>>>>,
    last_call: Mutex<Instant>,
    draining: SetOnce<()>,
}

impl Connection {
    /// Creates a connection without a socket, for a client at `peer` that has no admin rights.
    pub fn new(service: Arc<Service>, peer: SocketAddr) -> Arc<Connection> {
        let identity = Identity {
            id: next_id(),
            peer,
            principal: Principal::Anonymous(peer.ip()),
            is_peer: false,
            refusal: None,
        };
        let strangers = &service.router.node.routing.limits.strangers;
        let admission = strangers.arrive(peer.ip(), false);
        Connection::of(service, identity, admission)
    }

    pub(super) fn of(
        service: Arc<Service>,
        identity: Identity,
        admission: Admission,
    ) -> Arc<Connection> {
        let buffers = &service.router.node.routing.limits.buffers;
        let account = buffers.open(identity.id, Owner::of_address(identity.peer.ip()));
        account.set_stranger(admission.is_stranger());
        Arc::new(Connection {
            service,
            identity,
            memory: Memory::new(account),
            admission,
            cancellations: Cancellations::default(),
            sessions: Mutex::new(Some(BTreeMap::new())),
            last_call: Mutex::new(Instant::now()),
            draining: SetOnce::new(),
        })
    }

    /// Returns the session of a client, which is created if necessary.
    pub(super) fn session(&self, client_id: &str) -> Arc<Session> {
        let mut sessions = self.sessions.lock();
        if let Some(known) = sessions.as_ref().and_then(|all| all.get(client_id)) {
            return known.clone();
        }
        let session = Session::new(self.identity.peer, &self.memory);
        match &mut *sessions {
            Some(all) => drop(all.insert(client_id.to_string(), session.clone())),
            None => session.close(),
        }
        session
    }

    /// Unregisters a client.
    pub(super) fn end_session(&self, client_id: &str) {
        let removed = self
            .sessions
            .lock()
            .as_mut()
            .and_then(|all| all.remove(client_id));
        removed.inspect(|session| self.unregister(session));
    }

    pub(super) fn unregister(&self, session: &Session) {
        session.close();
        connection_closed(&self.service.router.node, session.id());
    }

    /// Unregisters all clients, and ends their long polls and streams.
    pub fn close(&self) {
        self.drain();
        let sessions = self.sessions.lock().take().unwrap_or_default();
        sessions
            .values()
            .for_each(|session| self.unregister(session));
    }

    /// Ends the long polls and streams, because the connection is about to be closed.
    pub(super) fn drain(&self) {
        let _is_first = self.draining.set(());
    }

    /// Resolves when [`Connection::drain`] has been called.
    pub(super) async fn draining(&self) {
        self.draining.wait().await;
    }

    pub(super) fn note_call(&self, now: Instant) {
        *self.last_call.lock() = now;
    }

    /// Returns the start of the latest call.
    pub(super) fn last_call(&self) -> Instant {
        *self.last_call.lock()
    }

    /// Resolves when no call has started for `limit`. Clients send heartbeats far more often.
    pub(super) async fn becomes_idle(&self, limit: Duration) {
        loop {
            let due = self.last_call() + limit;
            if due <= Instant::now() {
                return;
            }
            sleep_until(due).await;
        }
    }
}
