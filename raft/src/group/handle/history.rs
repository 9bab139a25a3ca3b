//! The identity of this node's log, its terms, and its conflicts with the logs of other nodes.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::group::Group;
use crate::group::membership::fencing::Fencing;
use crate::history::Fork;
use crate::types::{NodeId, Position};

/// Maximum number of terms that [`Group::terms`] returns.
const MAX_TERMS: usize = 100;

impl Group {
    /// Returns the name of the group. After a recovery it differs from the configured name.
    pub fn name(&self) -> String {
        self.inner.log.group_name()
    }

    /// Waits until this node must be restarted, to truncate its log or to install a snapshot, and
    /// returns the reason.
    pub async fn must_restart(&self) -> &'static str {
        let diverged = async {
            match &self.inner.replica {
                Some(replica) => drop(replica.has_diverged.subscribe().wait_for(|is| *is).await),
                None => std::future::pending().await,
            }
        };
        let mut outvoted = self.inner.is_outvoted.subscribe();
        let mut received = self.inner.install.saved.subscribe();
        // Cannot fail: the senders live as long as this node.
        tokio::select! {
            biased;
            () = diverged => "this broker has entries that a later master lacks: restarting to \
                 truncate them",
            _ = outvoted.wait_for(|is| *is) => "a majority has lost entries under ASYNC_FLUSH that \
                 this node has: restarting to truncate them",
            _ = received.wait_for(|is| *is) => "the leader has deleted entries that this node \
                 lacks or has no space for: restarting to install the leader's snapshot",
        }
    }

    /// Subscribes to the peers whose logs have another history than this node's log. A peer stays
    /// listed while it is down.
    pub fn forks(&self) -> watch::Receiver<BTreeMap<NodeId, Fork>> {
        self.inner.links.history().forks.subscribe()
    }

    /// Returns whether this group is the rehearsal of a recovery.
    pub fn is_rehearsal(&self) -> bool {
        crate::log::is_rehearsal(&self.name())
    }

    /// Returns the results of this node's latest fencing calls.
    pub fn fencing(&self) -> Fencing {
        self.inner.fencing.borrow().clone()
    }

    /// Returns the random id that all replicas of this log share, if this node knows it.
    pub fn log_id(&self) -> Option<u64> {
        self.inner.links.history().summary().log.map(|log| log.id)
    }

    /// Returns whether a voter has another history, and the connected voters with this node's
    /// history are no majority. Such a node must not serve clients from its own state.
    pub fn is_forked_off(&self) -> bool {
        let links = &self.inner.links;
        let forked: Vec<NodeId> = links.history().forks.borrow().keys().copied().collect();
        if forked.is_empty() {
            return false;
        }
        let voters = self.inner.view.borrow().voters.clone();
        let agrees = |voter: &&NodeId| {
            **voter == self.node()
                || links
                    .get(**voter)
                    .is_some_and(|link| link.current().is_some())
        };
        forked.iter().any(|node| voters.contains(node))
            && voters.iter().filter(agrees).count() <= voters.len() / 2
    }

    /// Returns the newest 100 terms in the log, oldest first, each with the position of its first
    /// entry.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be read.
    pub async fn terms(&self) -> std::io::Result<Vec<(u64, Position)>> {
        let log = &self.inner.log;
        let Some(last) = log.appended() else {
            return Ok(Vec::new());
        };
        let first = log.purged().map_or(0, |purged| purged.index + 1);
        let reading = log.clone();
        let upto = last.index;
        let ends = log
            .blocking(move || reading.last_of_terms(first, upto))
            .await?;
        let mut terms = Vec::new();
        let mut from = log.reader().first_position();
        // The oldest returned term begins where the term before it ends.
        for end in &ends[ends.len().saturating_sub(MAX_TERMS + 1)..] {
            terms.push((end.term, from));
            let entry = log.read_entries(end.index..end.index + 1, 0).await?;
            from = entry.first().map_or(from, |entry| entry.end());
        }
        Ok(terms.split_off(terms.len().saturating_sub(MAX_TERMS)))
    }
}
