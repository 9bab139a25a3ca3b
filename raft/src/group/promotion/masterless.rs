//! Applies the end of a replica's log while its master is absent.
//!
//! A slave learns that an entry is committed only from a later request of its master. If the master
//! fails first, the slave holds the last acknowledged messages but could not serve them. In a group
//! with a sole voter, a replica without a master therefore treats its whole log as committed.
//!
//! # Safety
//!
//! A sole voter needs no other replica to commit, and never withdraws an entry while it runs. An
//! entry on a slave can therefore disappear only when a master starts without it. Such a master
//! has either fetched this replica's log, or it accepts the loss of messages and begins a new
//! offset epoch. In both cases no queue offset that this replica has served is assigned again.
//! Entries that the master did report as committed depend on the same two cases.
//!
//! The argument does not hold with several voters, where an election discards uncommitted entries.

use std::io;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::sleep;

use super::contact::State;
use super::replica::Replica;
use crate::log::Log;
use crate::storage::RaftNode;
use crate::storage::entry::{AppendEntriesRequest, raft_log_id};

/// Marks the whole log as committed if the group has a sole voter, so that Raft applies it at
/// startup. Must be called after any truncation of the log, and before Raft starts.
pub(crate) async fn commit_stored(log: &Log) -> io::Result<()> {
    let members = log.last_members().await?.unwrap_or_default();
    if members.voters.iter().flatten().count() == 1 {
        log.set_committed(log.appended());
    }
    Ok(())
}

/// Commits the whole log whenever the master is unreachable. Runs until the log or the Raft core
/// stops.
pub(crate) async fn commit_without_master(replica: Arc<Replica>) {
    let Replica { us, raft, log, .. } = &*replica;
    loop {
        sleep(us.lease / 2).await;
        let is_lost = matches!(replica.contact(), State::LostInSync(_) | State::LostBehind);
        let Some(request) = last_heartbeat(raft, log).filter(|_| is_lost) else {
            continue;
        };
        // The barrier ensures that this replica has stored what it is about to serve.
        if log.barrier().await.is_err() || raft.append_entries(request).await.is_err() {
            return;
        }
    }
}

/// Returns the heartbeat with which the master would report this whole log as committed, or `None`
/// if this node has no uncommitted entries from another node that is the sole voter.
fn last_heartbeat(raft: &RaftNode, log: &Log) -> Option<AppendEntriesRequest> {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let vote = metrics.vote;
    let last = log
        .appended()
        .filter(|last| log.committed() < Some(*last))?;
    let has_sole_voter = metrics.membership_config.membership().voter_ids().count() == 1;
    let follows = vote.committed && vote.leader_id.voted_for != metrics.id;
    // An entry of the master's term proves that this log is a prefix of the master's log.
    let is_prefix = last.term == vote.leader_id.term;
    (has_sole_voter && follows && is_prefix).then(|| AppendEntriesRequest {
        vote,
        prev_log_id: Some(raft_log_id(last)),
        entries: Vec::new(),
        leader_commit: Some(raft_log_id(last)),
    })
}
