//! The responder through which openraft delivers the result of a proposal.

use openraft::raft::responder::Responder;
use openraft::{OptionalSend, RaftTypeConfig};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Delivers a proposal's result and holds its share of the proposal budget. The share is released
/// only when openraft has finished with the entry, even if the caller stopped waiting earlier.
pub(crate) struct Reply<T> {
    sender: oneshot::Sender<T>,
    _share: OwnedSemaphorePermit,
}

impl<T> Reply<T> {
    pub(crate) fn new(share: OwnedSemaphorePermit) -> (Reply<T>, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        let reply = Reply {
            sender,
            _share: share,
        };
        (reply, receiver)
    }
}

impl<C: RaftTypeConfig, T: OptionalSend + 'static> Responder<C, T> for Reply<T> {
    fn on_complete(self, result: T) {
        // The caller may have timed out, in which case it treats the outcome as unknown.
        let _ = self.sender.send(result);
    }
}
