//! How the group reaches the router, which is made after it.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorumlog_raft::{NodeId, PeerService};

use super::Router;
use crate::cluster::forwarding::wire::PeerAnswer;

/// Stands for the router towards the group until there is one: a group starts before its broker.
pub struct PeerSlot<N: 'static>(Arc<OnceLock<Weak<Router<N>>>>);

impl<N> PeerSlot<N> {
    /// From now on the router answers. Only the first one counts.
    pub fn set(&self, router: &Arc<Router<N>>) {
        let _ = self.0.set(Arc::downgrade(router));
    }
}

impl<N> Clone for PeerSlot<N> {
    fn clone(&self) -> Self {
        PeerSlot(self.0.clone())
    }
}

impl<N> Default for PeerSlot<N> {
    fn default() -> Self {
        PeerSlot(Arc::default())
    }
}

impl<N: Send + Sync> PeerService for PeerSlot<N> {
    fn call(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
        let router = self.0.get().and_then(Weak::upgrade);
        Box::pin(async move {
            let answer = match router {
                Some(router) => router.serve_peer(from, request).await,
                None => PeerAnswer::NotServed,
            };
            answer.encode()
        })
    }
}
