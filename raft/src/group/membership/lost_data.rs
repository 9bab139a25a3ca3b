//! Guards a node that lost its data: asks the others for their status, blocks votes and entries that they do not allow,
//! and notices when the data has been copied back.
//!
//! What is allowed is decided by `lost_data_rules`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use super::lost_data_rules::{self as rules, Blocked, Others};
use crate::log::Log;
use crate::peer::{ConfigChecksum, Links, PeerStatus};
use crate::sabotage::{self, Sabotage};
use crate::storage::entry::{TypeConfig, entry_id};
use crate::types::{EntryId, NodeId, NodeName};

/// Pause between two rounds of questions.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// How long one round waits for answers.
const ANSWER_BOUND: Duration = Duration::from_millis(500);
/// How long the others may be silent before an operator is told; nodes are not started all at once.
const TELL_AFTER: Duration = Duration::from_secs(3);

/// Whether this node lost its data, and what that forbids.
pub(crate) struct LostDataGuard {
    node: NodeId,
    log: Log,
    links: Links,
    /// `None`: this node is a learner.
    peers: Option<ConfigChecksum>,
    /// What the others said last to this process.
    others: Mutex<Others>,
    needs_resync: watch::Sender<bool>,
}

impl LostDataGuard {
    pub fn new(
        node: NodeId,
        log: Log,
        links: Links,
        peers: Option<ConfigChecksum>,
    ) -> LostDataGuard {
        let others = links.all();
        let others = others.keys().map(|node| (*node, None)).collect();
        let (needs_resync, _) = watch::channel(log.needs_resync());
        LostDataGuard {
            node,
            log,
            links,
            peers,
            others: Mutex::new(others),
            needs_resync,
        }
    }

    /// May this node vote, follow and stand for election like any other?
    pub fn may_vote(&self) -> bool {
        // It may have voted or acknowledged entries before its data was lost (fault D14 in chaos/README.md).
        self.is_resynced() || sabotage::on(Sabotage::EmptiedVotes)
    }

    fn is_resynced(&self) -> bool {
        !*self.needs_resync.borrow()
    }

    /// Waits until [`LostDataGuard::may_vote`].
    pub async fn wait_until_may_vote(&self) {
        if !self.may_vote() {
            self.wait_until_resynced().await;
        }
    }

    /// Waits until the node is filled, or the group may be founded.
    pub async fn wait_until_resynced(&self) {
        let mut unfilled = self.needs_resync.subscribe();
        if unfilled.wait_for(|unfilled| !unfilled).await.is_err() {
            std::future::pending().await
        }
    }

    /// May openraft see this request for a vote? The text is for the candidate. Nobody needs that of a learner.
    pub fn check_vote(&self, request: &VoteRequest<TypeConfig>) -> Result<(), String> {
        if self.may_vote() || self.peers.is_none() {
            return Ok(());
        }
        let vote = request.vote.leader_id;
        let last = request.last_log_id.as_ref().map(entry_id);
        let others = self.others();
        rules::vote(&others, vote.voted_for, vote.term, last).map_err(|why| self.holds(&why))
    }

    /// May openraft see this request to append? What a learner has or had decides nothing.
    pub fn check_append(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), String> {
        if self.may_vote() || self.peers.is_none() {
            return Ok(());
        }
        let leader = request.vote.leader_id;
        let others = self.others();
        rules::follow(&others, leader.voted_for, leader.term).map_err(|why| self.holds(&why))
    }

    fn holds(&self, why: &Blocked) -> String {
        format!(
            "node {} was emptied and not filled since: {why}",
            NodeName(self.node)
        )
    }

    fn others(&self) -> Others {
        self.others.lock().clone()
    }

    /// Asks until the node is filled. Ends early only when the disk fails: the node then stays as careful as it is.
    pub async fn run(&self) {
        let mut target = None;
        let mut before: Option<Others> = None;
        let mut said = String::new();
        let begun = tokio::time::Instant::now();
        while !self.is_resynced() {
            let round = self.ask().await;
            let may_found = rules::without_data(self.log.appended())
                && before
                    .as_ref()
                    .zip(self.peers)
                    .is_some_and(|(before, peers)| rules::is_new_group(before, &round, peers));
            if may_found || self.has_caught_up(&mut target) {
                match self.log.mark_resynced().await {
                    Ok(()) => self.log_resynced(may_found),
                    Err(error) => {
                        tracing::error!(node = %NodeName(self.node), %error, "the mark of an emptied directory cannot be removed");
                        return;
                    }
                }
                return;
            }
            if begun.elapsed() >= TELL_AFTER {
                self.log_waiting(&round, &mut said);
            }
            before = Some(round);
            sleep(ASK_EVERY).await;
        }
    }

    /// Waits until every other node says that it has forgotten nothing. No node asks for votes before, so
    /// that none has voted while another still finds out that nothing was promised.
    pub async fn wait_all_resynced(&self) {
        loop {
            let round = self.ask().await;
            let filled = |said: &Option<PeerStatus>| said.is_some_and(|said| !said.needs_resync);
            if round.values().all(filled) {
                return;
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// One round: the answers of this round only. What they say is remembered as well.
    async fn ask(&self) -> Others {
        let links = self.links.all();
        // A voter asks the voters that it started with: a learner has no say.
        let known = self.others();
        let asked = links
            .iter()
            .filter(|(node, _)| self.peers.is_none() || known.contains_key(node));
        let asked = asked.map(|(node, link)| async move {
            let status = link.peer_status(ANSWER_BOUND).await;
            (*node, status)
        });
        let round: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
        let mut others = self.others.lock();
        for (node, status) in &round {
            if status.is_some() {
                others.insert(*node, *status);
            }
        }
        round
    }

    fn has_caught_up(&self, target: &mut Option<EntryId>) -> bool {
        let Some(vote) = self.log.vote() else {
            return false;
        };
        let others = self.others();
        let of_this_term = target.is_some_and(|target: EntryId| target.term == vote.term);
        if !of_this_term {
            *target = rules::target(&others, vote.term);
        }
        match self.peers {
            None => target.is_some() && self.log.durable() >= *target,
            Some(_) => rules::filled(&others, *target, self.log.durable(), vote.term),
        }
    }

    fn log_resynced(&self, bootstrapping: bool) {
        if bootstrapping {
            tracing::info!(
                node = %NodeName(self.node),
                "no node has data: the group can be bootstrapped"
            )
        } else {
            tracing::info!(
                node = %NodeName(self.node),
                "all data is here: this node counts as a replica now"
            )
        }
        self.needs_resync.send_replace(false);
    }

    /// Says once for each set of nodes who keeps this one waiting, and what an operator can do.
    fn log_waiting(&self, round: &Others, said: &mut String) {
        let silent = round.iter().filter(|(_, status)| status.is_none());
        let silent = self.places(silent.map(|(node, _)| *node));
        let emptied = self.places(rules::also_without_data(round));
        let text = match (silent.as_str(), emptied.as_str()) {
            ("", "") => String::new(),
            ("", emptied) => format!(
                "the data directory is empty, and so is that of {emptied}: too few nodes are left that have every \
                 acknowledged message, and none may vote. Restore a directory if you can. Only if they are lost for good, \
                 start this node once with --accept-empty, while all others are up: the group continues with what they have"
            ),
            (silent, _) => format!(
                "the data directory is empty and {silent} is unreachable. This node will not vote, bootstrap the group or \
                 accept log entries until every other node has answered: one of them may hold the only copy of \
                 acknowledged messages. Start that node. Only if its data is lost for good, or if no node of the group \
                 ever had data, start this one once with --accept-empty: it then joins at once"
            ),
        };
        if !text.is_empty() && text != *said {
            tracing::warn!(node = %NodeName(self.node), "{text}");
        }
        *said = text;
    }

    /// `node n1 at HOST:PORT, ...`
    fn places(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let place = |node| {
            let address = self.links.get(node)?.address();
            Some(format!("node {} at {address}", NodeName(node)))
        };
        let places: Vec<String> = nodes.into_iter().filter_map(place).collect();
        places.join(", ")
    }
}
