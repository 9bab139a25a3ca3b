//! The read path: serves a request locally, on the leader or on all nodes, as its placement
//! requires.
//!
//! # Monotonic reads
//!
//! A node serves some reads from its own state and forwards others to the leader. A client of that
//! node must not see older state after it has seen newer state:
//!
//! 1. A peer returns its applied index with each forwarded response. It reads the index after
//!    producing the response, so the response reflects no later entry.
//! 2. Before this node relays a response from the leader, it raises its monotonic read index to
//!    that applied index.
//! 3. This node serves a possibly stale read only if it has applied the monotonic read index.
//!    Otherwise it waits briefly to catch up, and then forwards the read.
//! 4. A response from the leader with a lower index than the monotonic read index at the time of
//!    forwarding is discarded, and the read is retried.
//!
//! Each of these reads therefore reflects every entry that an earlier read through this node
//! reflected. The index is kept in memory for each node, so the guarantee does not extend to a
//! client that switches nodes. A read that requires the lease checks it both before and after the
//! handler runs.
//!
//! # Reads without a master
//!
//! In master/slave mode no election replaces a failed master, so a slave that has lost its master
//! serves reads from its own state and gives up monotonic reads. Its state is a prefix of the
//! master's, so a stale response can cause redelivery but never skips a message. A read that only
//! the master can decide, such as "this topic does not exist", is refused without a wait.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::decision::Decision;
use super::{Pending, Router, Served, Step};
use crate::access::Users;
use crate::api::{ClientChannel, ClientResponse, Outcome, Refusal};
use crate::cluster::endpoint::{Endpoint, Handler, Merge, Placement, Read};
use crate::cluster::request::{ReplyTo, Request};
use crate::cluster::{PEER_QUERY_TIMEOUT, wait_for_change};

/// The interval at which a read that waits for a leader is retried if the Raft view does not
/// change.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl<N: Send + Sync> Pending<N> {
    pub(super) async fn serve_read(mut self: Box<Self>) {
        let request = &self.request;
        let ignores_close = request.caller.sdk.ignores_closed_connections()
            && request.channel.is_some()
            && !request.long_poll().is_zero();
        let served = if ignores_close {
            // The future is boxed to keep the future of other reads small.
            Box::pin(self.read_until_shutdown()).await
        } else {
            self.read().await
        };
        self.end(served);
    }

    /// Serves a read, but fails it when this node stops. The client would otherwise wait for 30 s, and
    /// after an error it waits for 3 s.
    async fn read_until_shutdown(&mut self) -> Served {
        let router = self.router.clone();
        tokio::select! {
        biased;
        () = router.cluster.stopping() => Served::Here(Err(Refusal::Busy("this node is stopping".into()))),
        served = self.read() => served,
        }
    }

    async fn read(&mut self) -> Served {
        let Handler::Read(read) = self.endpoint.handler else {
            unreachable!("{:?} is not a read", self.endpoint.kind);
        };
        let router = self.router.clone();
        let forwarded = self.request.forwarded_by.is_some();
        let mut may_be_stale = true;
        loop {
            let fresh = router.decide(self.endpoint.placement, &self.request) == Decision::Local;
            let served_here = match self.endpoint.placement {
                Placement::ThisNode | Placement::EachNode(_) | Placement::NodeOfClient => true,
                _ => fresh || (may_be_stale && self.may_serve_stale().await),
            };
            if !served_here {
                match self.try_forward().await {
                    Some(Served::Here(Err(refusal))) if self.may_return_last_known(&refusal) => {
                        let known = run(&router, self.endpoint, read, &self.request).await.ok();
                        return Served::Here(
                            known.and_then(ClientResponse::unconfirmed).ok_or(refusal),
                        );
                    }
                    Some(Served::Here(Err(_))) if may_be_stale && self.serves_without_master() => {
                        continue;
                    }
                    Some(served) => return served,
                    None => continue,
                }
            }
            let reply = tokio::select! {
                biased;
                refusal = revoked(&router, self.endpoint, &self.request, &mut self.user_changes) => {
                    return Served::Here(Err(refusal));
                }
                reply = run(&router, self.endpoint, read, &self.request) => reply,
                () = caller_gone(&self.request, &mut self.reply_to) => return Served::ClientGone,
            };
            // Check the lease again: a new leader may have acknowledged writes while the read
            // waited.
            let fresh = || {
                fresh && router.decide(self.endpoint.placement, &self.request) == Decision::Local
            };
            match (self.endpoint.placement, reply) {
                (
                    Placement::FreshRead | Placement::FreshOrSlave | Placement::FreshOrLastKnown,
                    _,
                ) if !fresh() => self.request.was_delayed = true,
                (
                    Placement::ThisNode | Placement::StaleRead | Placement::SlaveRead,
                    Err(Refusal::NotHere(_)),
                ) if forwarded && !fresh() => {
                    return Served::ReturnedToPeer;
                }
                (Placement::NodeOfClient, Err(Refusal::NotHere(_))) if forwarded => {
                    return Served::ReturnedToPeer;
                }
                (Placement::NodeOfClient, Err(nowhere @ Refusal::NotHere(_))) => {
                    return match router
                        .cluster
                        .forwarding
                        .ask_sequentially(&self.request)
                        .await
                    {
                        Ok(Some(outcome)) => Served::Elsewhere(outcome),
                        other => Served::Here(Err(other.err().unwrap_or(nowhere))),
                    };
                }
                (_, reply) if forwarded => return Served::Here(reply),
                (Placement::EachNode(merge), reply) => return self.merge(merge, reply).await,
                (Placement::ThisNode, Err(Refusal::NotHere(_))) if !fresh() => {
                    if let Some(served) = self.look_up_on_peers().await {
                        return served;
                    }
                }
                // A follower may lag, so only the leader can confirm that something does not exist.
                (_, Err(Refusal::NotHere(_))) if !fresh() => may_be_stale = false,
                (_, reply) => return Served::Here(reply),
            }
        }
    }

    fn may_return_last_known(&self, refusal: &Refusal) -> bool {
        let cluster = &self.router.cluster;
        let allowed = match self.endpoint.placement {
            Placement::FreshOrSlave => cluster.has_no_master(),
            Placement::FreshOrLastKnown => cluster.may_serve_last_known(),
            _ => false,
        };
        allowed && refusal.is_retryable() && self.request.forwarded_by.is_none()
    }

    /// Returns whether this node serves a possibly stale read because it has no master.
    fn serves_without_master(&self) -> bool {
        matches!(
            self.endpoint.placement,
            Placement::StaleRead | Placement::SlaveRead
        ) && self.request.forwarded_by.is_none()
            && self.router.cluster.has_no_master()
    }

    /// Returns whether this node may serve the read from its own state.
    ///
    /// A node that is behind the monotonic read index first tries to catch up. Forwarding
    /// immediately would raise the index further, and a busy follower would never serve reads
    /// again.
    async fn may_serve_stale(&mut self) -> bool {
        if self.serves_without_master() {
            return true;
        }
        let cluster = &self.router.cluster;
        let serves = match self.endpoint.placement {
            Placement::StaleRead => cluster.has_replayed(),
            Placement::SlaveRead => cluster.follower_serves(),
            _ => false,
        };
        if !serves || cluster.forwarding.has_reached_monotonic_read_index() {
            return serves;
        }
        self.request.was_delayed = true;
        cluster.catches_up().await
    }

    /// Merges the responses of all nodes. If every node refuses, returns this node's refusal.
    async fn merge(&self, merge: Merge, own: Outcome) -> Served {
        let mut responses = self.router.cluster.ask_others(&self.request).await;
        match own {
            Ok(response) => responses.insert(0, response),
            Err(refusal) if responses.is_empty() => return Served::Here(Err(refusal)),
            Err(_) => {}
        }
        Served::Here(Ok(merge(responses)))
    }

    /// Asks the leader and then all peers for something that this node's state lacks. Any node can
    /// return it, but only the leader can confirm its absence. Returns `None` if this node has
    /// become the leader.
    async fn look_up_on_peers(&self) -> Option<Served> {
        let cluster = &self.router.cluster;
        let mut view = cluster.group.view();
        loop {
            let leader = view.borrow_and_update().leader;
            let give_up = Instant::now() + PEER_QUERY_TIMEOUT;
            let leader = leader.filter(|_| !cluster.has_no_master());
            if let Some(leader) = leader.filter(|leader| *leader != cluster.node()) {
                let call = cluster.forwarding.ask(leader, &self.request, give_up);
                if let Ok(Some((outcome, _))) = call.await {
                    return Some(Served::Elsewhere(outcome));
                }
            }
            let others = cluster.forwarding.ask_others(&self.request, give_up).await;
            if let Some(outcome) = others.into_iter().next() {
                return Some(Served::Elsewhere(outcome));
            }
            // A node outside the group expects no leader, and the client needs time to ask elsewhere.
            let is_member = view.borrow().members.contains(&cluster.node());
            if Instant::now() >= self.request.deadline || cluster.has_no_leader() || !is_member {
                return Some(Served::Here(Err(self.router.no_leader())));
            }
            wait_for_change(&mut view, RETRY_INTERVAL).await;
            if self.router.decide(self.endpoint.placement, &self.request) == Decision::Local {
                return None;
            }
        }
    }

    /// Makes one attempt to forward a read. Returns `None` if this node can serve the read itself,
    /// and an error if the attempt may be repeated.
    async fn forward_once(&mut self) -> Result<Option<Served>, Refusal> {
        match self.next_step() {
            Step::ServeHere => Ok(None),
            Step::End(served) => Ok(Some(served)),
            Step::Wait(refusal) => Err(refusal),
            Step::Forward(leader) => match self.forward_read(leader).await {
                Ok(outcome) => Ok(Some(Served::Elsewhere(outcome))),
                Err(refusal @ Refusal::NoQuorum(_)) => Err(refusal),
                Err(refusal) => Ok(Some(Served::Here(Err(refusal)))),
            },
        }
    }

    /// Forwards a read to the leader, waiting for an election if necessary. Returns `None` if this
    /// node can serve the read itself.
    async fn try_forward(&mut self) -> Option<Served> {
        let router = self.router.clone();
        let mut view = router.cluster.group.view();
        let is_long_poll = !self.request.body.long_poll().is_zero();
        let client = self.request.channel.clone();
        loop {
            view.borrow_and_update();
            // A call to a powered-off master would fail only when its connection times out.
            let attempt = tokio::select! {
                biased;
                () = router.cluster.loses_master() => {
                    return Some(Served::Here(Err(router.no_leader())));
                }
                // A forwarded pop would otherwise take messages for a client that is gone.
                () = closed(client.as_deref()), if is_long_poll => return Some(Served::ClientGone),
                attempt = self.forward_once() => attempt,
            };
            let refusal = match attempt {
                Ok(served) => return served,
                Err(refusal) => refusal,
            };
            if Instant::now() >= self.request.deadline || router.cluster.has_no_leader() {
                return Some(Served::Here(Err(refusal)));
            }
            if let Err(refusal) = self.admit() {
                return Some(Served::Here(Err(refusal)));
            }
            wait_for_change(&mut view, RETRY_INTERVAL).await;
            self.request.was_delayed = true;
        }
    }
}

/// Runs the handler of a read.
async fn run<N>(
    router: &Router<N>,
    endpoint: &Endpoint<N>,
    read: Read<N>,
    request: &Request,
) -> Outcome {
    let handler = read(&router.node, request);
    if !endpoint.is_expensive {
        return handler.await;
    }
    let cluster = &router.cluster;
    let _waits =
        (cluster.limits.queued_reads).acquire(request.caller.owner(), request.read_weight())?;
    Box::pin(cluster.limits.pacer.large_response(handler)).await
}

/// Resolves when a change of the users has taken away the right to a request.
async fn revoked<N>(
    router: &Router<N>,
    endpoint: &Endpoint<N>,
    request: &Request,
    user_changes: &mut Option<watch::Receiver<Arc<Users>>>,
) -> Refusal {
    while let Some(changes) = user_changes
        && changes.changed().await.is_ok()
    {
        if let Err(refusal) = endpoint.audience.admit(request, &router.cluster.authorizer) {
            return refusal;
        }
    }
    std::future::pending().await
}

/// Resolves when the client has disconnected, or when the forwarding peer has stopped waiting.
async fn caller_gone(request: &Request, reply_to: &mut ReplyTo) {
    match reply_to {
        ReplyTo::Client(_) => closed(request.channel.as_deref()).await,
        ReplyTo::Peer(peer) => peer.closed().await,
    }
}

async fn closed(channel: Option<&dyn ClientChannel>) {
    match channel {
        Some(channel) => channel.closed().await,
        None => std::future::pending().await,
    }
}
