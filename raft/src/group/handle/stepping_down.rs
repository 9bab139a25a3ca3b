//! Leadership transfers, and the shutdown of the node.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use crate::group::leadership::transfer::{Reason, TransferError};
use crate::group::membership::roles;
use crate::group::{Group, TRANSFER_LAG_MAX};
use crate::types::{NodeId, NodeName, Role};

/// Shortest timeout of a leaving leader for its transfer and for the proposals in flight.
const HANDOVER: Duration = Duration::from_millis(500);
/// Timeout for each later step of a shutdown, so that a hanging disk cannot keep the process alive.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

impl Group {
    /// If this node is the leader, transfers leadership to the best voter that reaches a majority.
    ///
    /// Waits for the new leader and for the proposals in flight, for two leases and at most 2 s.
    /// New proposals are refused during the transfer.
    pub async fn transfer(&self) {
        let transfer = async {
            if self.inner.transfers.run(Reason::Leaving).await != Err(TransferError::NotLeader) {
                self.inner.budget.all_done().await;
            }
        };
        let limit = (2 * self.inner.config.timers.election_max).clamp(HANDOVER, 4 * HANDOVER);
        let _ = timeout(limit, transfer).await;
    }

    /// Sets the voters that this node avoids as its successor when it stops or has a full disk.
    /// They can still win an election.
    pub fn avoid_successors(&self, nodes: BTreeSet<NodeId>) {
        self.inner.transfers.avoided.send_replace(nodes);
    }

    /// Transfers leadership to the voter `node`.
    ///
    /// # Errors
    ///
    /// Fails without an effect if `node` could not lead, or lags by more than 1 MiB. If it is not
    /// elected within two leases, this node campaigns again and returns an error.
    pub async fn transfer_to(&self, node: NodeId) -> Result<(), TransferError> {
        if !self.inner.view.borrow().voters.contains(&node) {
            return Err(TransferError::NotVoter);
        }
        if roles::is_witness(node, &self.inner.view.borrow(), &self.inner.links) {
            return Err(TransferError::Witness);
        }
        match self.lag(node) {
            ..=TRANSFER_LAG_MAX => self.inner.transfers.run(Reason::Requested(node)).await,
            lag => Err(TransferError::Behind(lag)),
        }
    }

    /// Like [`Group::transfer_to`], but resigns if this leader's links are too slow for a transfer.
    /// Returns the next leader, which can then be another voter than `node`.
    ///
    /// # Errors
    ///
    /// Returns the error of the transfer, unless this node has resigned and another one leads.
    pub async fn transfer_or_resign(&self, node: NodeId) -> Result<NodeId, TransferError> {
        match self.transfer_to(node).await {
            Ok(()) => Ok(node),
            Err(error) => self.inner.slow_leader().replace_transfer(node, error).await,
        }
    }

    /// Returns whether this node has resigned because of slow links within the last 30 minutes.
    pub fn has_given_way(&self) -> bool {
        self.inner.election.has_given_way()
    }

    /// Transfers leadership if this node is the leader, then stops the node and closes its log. The
    /// node sends no response after this returns.
    pub async fn shutdown(&self) {
        let inner = &self.inner;
        if inner.stopping.swap(true, Ordering::AcqRel) {
            return;
        }
        self.transfer().await;
        if let Some(master) = inner.replica.as_ref().filter(|replica| replica.leads()) {
            master.drain().await;
        }
        let _ = timeout(STOP_TIMEOUT, inner.raft.shutdown()).await;
        let mut view = inner.view.clone();
        let stopped = view.wait_for(|view| view.role == Role::Stopped);
        let _ = timeout(HANDOVER, stopped).await.map(|view| view.is_ok());
        inner.links.all().values().for_each(|link| link.stop());
        let _ = timeout(STOP_TIMEOUT, inner.tasks.stop()).await;
        let node = NodeName(inner.config.node);
        match timeout(STOP_TIMEOUT, inner.log.close()).await {
            Ok(Ok(())) => tracing::info!(%node, "stopped"),
            Ok(Err(error)) => {
                tracing::warn!(
                    %node, %error,
                    "cannot close the log cleanly during shutdown; the next start will recover \
                     it"
                )
            }
            Err(_) => tracing::warn!(
                %node,
                "closing the log timed out: the disk is too slow. The next start will recover \
                 the log"
            ),
        }
    }
}
