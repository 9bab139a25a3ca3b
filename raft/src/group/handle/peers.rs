//! Calls to other nodes, and the state of the links to them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use crate::group::Group;
use crate::group::leadership::connectivity::Connectivity;
use crate::peer::RequestError;
use crate::types::{NodeId, NodeName};

/// Reason why a call to another node has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was definitely not executed by the peer.
    #[error("not sent: {0}")]
    NotSent(String),
    /// No response arrived, so the peer may have executed the request.
    #[error("no response: {0}")]
    NoAnswer(String),
}

impl Group {
    /// Calls the [`PeerService`](crate::types::PeerService) of the node `to`, which may be this
    /// node, and waits up to `deadline` for the response. If the caller stops waiting, the peer
    /// drops its handler.
    ///
    /// # Errors
    ///
    /// The [`CallError`] states whether the request may have been executed.
    pub async fn call(
        &self,
        to: NodeId,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let inner = &self.inner;
        if to == inner.config.node {
            let answer = inner.service.call(to, request);
            return timeout(deadline, answer)
                .await
                .map_err(|_| CallError::NoAnswer(format!("no response within {deadline:?}")));
        }
        let link = inner.links.get(to).ok_or_else(|| {
            CallError::NotSent(format!("node {} is not in dLegerPeers", NodeName(to)))
        })?;
        link.call(request, deadline)
            .await
            .map_err(|error| match error {
                RequestError::NotSent(text) => CallError::NotSent(text),
                // The peer rejected the request without executing it.
                RequestError::Refused(text) => CallError::NotSent(text),
                RequestError::NoAnswer(text) => CallError::NoAnswer(text),
            })
    }

    /// Returns this node's knowledge of the links between the nodes.
    pub fn connectivity(&self) -> &Connectivity {
        &self.inner.connectivity
    }

    /// Returns the ids of all peers that this node has a link to, connected or not.
    pub fn others(&self) -> Vec<NodeId> {
        self.inner.links.all().keys().copied().collect()
    }

    /// Returns the peers that have been disconnected for at least `at_least`. Cheap.
    pub fn unreachable_peers(&self, at_least: Duration) -> BTreeSet<NodeId> {
        let links = self.inner.links.all();
        let down = links.iter().filter(|(_, link)| link.down_for() >= at_least);
        down.map(|(node, _)| *node).collect()
    }

    /// Returns the peers that are not connected now. Cheap.
    pub fn disconnected_peers(&self) -> BTreeSet<NodeId> {
        self.unreachable_peers(Duration::from_nanos(1))
    }

    /// Returns the unreachable peers whose hosts refuse connections, and whose processes have
    /// exited or were never reached. Cheap.
    pub fn stopped(&self, at_least: Duration) -> BTreeSet<NodeId> {
        let mut stopped = self.unreachable_peers(at_least);
        let links = self.inner.links.all();
        stopped.retain(|node| links.get(node).is_some_and(|link| link.is_stopped()));
        stopped
    }

    /// Returns the time since this node last accepted a request from a leader, or since its start
    /// if it has accepted none. Cheap.
    pub fn leader_silence(&self) -> Duration {
        self.inner.connectivity.leader_contact.silence()
    }

    /// Returns whether this node started, the leader changed, or a peer connected or disconnected
    /// within the last `span`. Remote replicas are ignored. Cheap.
    pub fn changed_within(&self, span: Duration) -> bool {
        let links = self.inner.links.all();
        let led_for = self.inner.view.borrow().led_since.elapsed();
        let mut local = links
            .values()
            .filter(|link| !crate::types::is_remote(link.target));
        led_for < span || local.any(|link| link.unchanged_for() < span)
    }
}
