//! A late-bound reference from the Raft group to the router, which is created after the group.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorumlog_raft::{NodeId, PeerService};

use super::Router;
use crate::routing::forwarding::wire::PeerAnswer;

/// The Raft group's handler for peer calls. It rejects calls as not served until a router is set.
pub(crate) struct PeerSlot<N: 'static>(Arc<OnceLock<Weak<Router<N>>>>);

impl<N> PeerSlot<N> {
    /// Directs peer calls to `router`. Only the first call has an effect.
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
            let Some(router) = router else {
                return PeerAnswer::NotServed.encode();
            };
            router.serve_peer(from, request).await.encode()
        })
    }
}
