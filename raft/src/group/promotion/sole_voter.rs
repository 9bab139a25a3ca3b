//! Startup role check in master/slave mode: detects or performs a promotion. Also expands a master
//! and its slaves into a group of voters.
//!
//! Everything here runs before the Raft core starts. The parent module describes the protocol.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::raft::VoteRequest;
use openraft::vote::{RaftLeaderId, RaftVote as _};
use tokio::time::{Instant, sleep};

use super::rules::{CannotExpand, Step, is_sole_voter, may_expand, next_epoch, next_step};
use crate::env::Env;
use crate::group::before_start::{RESPONSE_TIMEOUT, StartupPeers};
use crate::group::config::{LearnerWait, RaftConfig, StartError, StartRole};
use crate::group::membership::lost_data_rules::Others;
use crate::log::format::codec::{Kind, encode_members};
use crate::log::{Log, NewEntry, Vote};
use crate::peer::{ConfigChecksum, Identity};
use crate::storage::entry::{RaftVote, entry_id, raft_log_id};
use crate::storage::new_entry;
use crate::types::{EntryId, Members, NodeId, NodeName, Peer, epoch_of, first_term_of};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time that a starting slave spends looking for a later epoch. It can be short, because a running
/// slave detects a later epoch too.
const LEARNER_EPOCH_WAIT: Duration = Duration::from_secs(1);

fn core(error: std::io::Error) -> StartError {
    StartError::Core(error.to_string())
}

/// Determines this node's role in master/slave mode, and performs a requested promotion. A node
/// that is configured as master can turn out to be a learner.
///
/// Returns the epoch of the master whose log was compared with this one, or 0 if there was no
/// comparison. Does nothing in a group with several voters.
pub(crate) async fn resolve_role(
    config: &mut RaftConfig,
    log: &Log,
    us: &Identity,
    env: &Env,
) -> Result<u64, StartError> {
    if config.peers.len() != 1 {
        return Ok(0);
    }
    let members = log.last_members().await.map_err(core)?.unwrap_or_default();
    let is_voter = is_sole_voter(config.node, &members, log.vote(), log.appended());
    let promoted = config.requests_promotion() && !is_voter;
    let wait = match &config.role {
        StartRole::SoleVoter(wait) | StartRole::Promote(wait) => wait.clone(),
        _ => LearnerWait::default(),
    };
    let learner = StartRole::Learner {
        leaders: config.leaders(),
    };
    // A replaced master may still be configured as the master. Its log then names another voter,
    // or was truncated and still ends with the old membership.
    let is_replaced = (!members.voters.is_empty() && !is_voter)
        || (log.needs_resync() && log.appended().is_some());
    if is_replaced && !promoted {
        config.role = learner.clone();
    }
    let others: BTreeMap<NodeId, String> = members
        .nodes
        .iter()
        .filter(|(node, peer)| **node != config.node && !peer.address.is_empty())
        .map(|(node, peer)| (*node, peer.address.clone()))
        .chain(config.leaders())
        .collect();
    let mut old_voters = Vec::new();
    if promoted {
        old_voters.extend(members.voters.iter().flatten());
        check_promotion(config, log, &old_voters)?;
    } else if others.is_empty() {
        return Ok(0);
    }
    let startup_peers = StartupPeers::open(config, log, us, env, &others).await?;
    let resolver = RoleResolver {
        config,
        log,
        startup_peers: &startup_peers,
        old_voters,
        wait,
    };
    let outcome = resolver.run().await;
    startup_peers.close().await;
    match outcome.map_err(core)? {
        Outcome::Follows { epoch } => {
            config.role = learner;
            Ok(epoch)
        }
        Outcome::Leads => {
            if promoted {
                take_vote(config.node, log).await.map_err(core)?;
            }
            Ok(0)
        }
    }
}

fn check_promotion(config: &RaftConfig, log: &Log, voters: &[NodeId]) -> Result<(), StartError> {
    let why = match (log.needs_resync(), voters.len()) {
        (true, _) => {
            "has not received all messages from its master yet and cannot be promoted: start \
             this node as a slave again, or promote another slave"
        }
        (false, 2..) => {
            "belongs to a group that elects its leader: start this node with that group's \
             configuration"
        }
        (false, _) => return Ok(()),
    };
    Err(StartError::State(format!("{} {why}", config.dir.display())))
}

/// Makes all configured peers voters, if this node is the sole voter.
///
/// No joint consensus is needed: no other node can be leader under the old membership, and no node
/// campaigns without the new one.
pub(crate) async fn expand_to_voters(
    config: &RaftConfig,
    log: &Log,
    us: &Identity,
    env: &Env,
) -> Result<(), StartError> {
    let members = log.last_members().await.map_err(core)?.unwrap_or_default();
    if log.needs_resync() || !is_sole_voter(config.node, &members, log.vote(), log.appended()) {
        return Ok(());
    }
    let slaves = members.nodes.into_keys();
    let slaves = slaves.filter(|node| *node != config.node).collect();
    let tag = ConfigChecksum::of(&config.peers, &config.must_match);
    let startup_peers = StartupPeers::open(config, log, us, env, &config.peers).await?;
    let mut named = None;
    let allowed = loop {
        match may_expand(log.appended(), &slaves, &startup_peers.ask().await, tag) {
            Err(why @ CannotExpand::Absent(node)) => {
                if named.replace(node) != Some(node) {
                    tracing::warn!("this master is waiting to form a group with its slaves: {why}");
                }
                sleep(POLL_INTERVAL).await;
            }
            allowed => break allowed,
        }
    };
    startup_peers.close().await;
    allowed.map_err(|why| {
        StartError::State(format!(
            "this master cannot form a group with its slaves: {why} \
             (docs/runbooks.md#grow-a-pair-into-a-group)"
        ))
    })?;
    let term = log.vote().map_or(0, |vote| vote.term) + 1;
    raise_vote(log, term, config.node).await.map_err(core)?;
    let voters = || config.peers.keys().copied();
    let members = Members {
        voters: vec![voters().collect()],
        nodes: voters().map(|node| (node, Peer::default())).collect(),
    };
    append_members(log, &members).await.map_err(core)?;
    tracing::info!(
        voters = config.peers.len(),
        "the master and its slaves now form a group that elects its leader"
    );
    Ok(())
}

enum Outcome {
    Leads,
    /// The node is a learner. Its log was compared with a log from `epoch`, which is 0 if there was
    /// no comparison.
    Follows {
        epoch: u64,
    },
}

struct RoleResolver<'a> {
    config: &'a RaftConfig,
    log: &'a Log,
    startup_peers: &'a StartupPeers,
    /// The voters that a promotion replaces; empty if this is not a promotion. They are asked to
    /// hand over if they respond, but are not waited for.
    old_voters: Vec<NodeId>,
    wait: LearnerWait,
}

impl RoleResolver<'_> {
    async fn run(&self) -> std::io::Result<Outcome> {
        let mut begun = Instant::now();
        let mut logged = String::new();
        let links = self.startup_peers.links.all();
        let mut others: Others = links.keys().map(|node| (*node, None)).collect();
        self.ask(&mut others).await;
        loop {
            let limit = self.wait.timeout;
            let timed_out = limit.is_some_and(|limit| begun.elapsed() >= limit);
            let waits_for = match next_step(self.config.node, self.log.appended(), &others) {
                Step::Follow(node) => match self.follow(node, &others).await? {
                    Some(outcome) => return Ok(outcome),
                    None => format!(
                        "the master, because {} has deleted the entries needed to compare the \
                         logs",
                        self.describe(node)
                    ),
                },
                Step::Find(_) | Step::Wait(_)
                    if self.config.is_learner() && begun.elapsed() < LEARNER_EPOCH_WAIT =>
                {
                    String::new()
                }
                // A learner receives missing entries by normal replication.
                _ if self.config.is_learner() => return Ok(Outcome::Follows { epoch: 0 }),
                // Do not poll again first: a running master would always be ahead again.
                Step::Fetch(node) => {
                    let fetching = Instant::now();
                    let voted = others[&node].and_then(|status| status.voted);
                    self.fetch(node, voted).await?;
                    begun += fetching.elapsed();
                    continue;
                }
                Step::Find(master) => {
                    format!("{}, which has become the master", self.describe(master))
                }
                Step::Wait(unreachable) if !timed_out => self.wait_reason(&unreachable),
                step @ (Step::Lead | Step::Wait(_)) => {
                    if self.old_voters.is_empty() || self.request_promotion_votes(&others).await? {
                        if let Step::Wait(unreachable) = step {
                            let names = self.describe_all(&unreachable);
                            tracing::warn!(
                                "becoming master without a response from {names}: messages that \
                                 only they have are lost"
                            );
                        }
                        return Ok(Outcome::Leads);
                    }
                    "the last messages of the old master".to_string()
                }
            };
            if waits_for != logged && begun.elapsed() >= RESPONSE_TIMEOUT {
                tracing::warn!("waiting for {waits_for}");
                logged = waits_for;
            }
            sleep(POLL_INTERVAL).await;
            self.ask(&mut others).await;
        }
    }

    fn wait_reason(&self, unreachable: &[NodeId]) -> String {
        let until = match self.wait.timeout {
            Some(limit) => format!(
                "after {} s this node becomes master without them",
                limit.as_secs()
            ),
            None => "if they are permanently lost, start this node with --alone".to_string(),
        };
        let names = self.describe_all(unreachable);
        format!(
            "{names}: one of them may have become the master, or may have messages that this \
             node lacks; {until}"
        )
    }

    /// Truncates this log to a prefix of the log of `node`, which is in a later epoch, and adopts
    /// that node's vote. Returns `None` if the logs cannot be compared yet.
    async fn follow(&self, node: NodeId, others: &Others) -> std::io::Result<Option<Outcome>> {
        let voted = others[&node].and_then(|status| status.voted);
        let (term, leader) = voted.unwrap_or_default();
        if !self.rejoin(node, node == leader).await? {
            return Ok(None);
        }
        // Raise the vote, so that an old master that is still running cannot append to the compared
        // log.
        raise_vote(self.log, term, leader).await?;
        Ok(Some(Outcome::Follows {
            epoch: epoch_of(term),
        }))
    }

    /// Requests votes for a new epoch from the peers that responded, which fences the old master,
    /// then saves this node's own vote.
    ///
    /// Returns false if a peer denies its vote because it has a longer log, or if a running master
    /// has not handed over yet.
    async fn request_promotion_votes(&self, others: &Others) -> std::io::Result<bool> {
        let own = self.log.vote().map_or(0, |vote| vote.term);
        let known = others.values().flatten().filter_map(|status| status.voted);
        let newest = known.map(|(term, _)| term).chain([own]).max();
        let epoch = next_epoch(epoch_of(newest.unwrap_or_default()), self.config.node);
        let request = VoteRequest {
            vote: RaftVote::from_leader_id(
                RaftLeaderId::new(first_term_of(epoch), self.config.node),
                false,
            ),
            last_log_id: self.log.appended().map(raft_log_id),
            // Marked as a transfer, so that peers ignore the old master's lease.
            leadership_transfer: true,
        };
        let there = others
            .iter()
            .filter_map(|(node, status)| Some((*node, (*status)?.leads.is_some())));
        // Ask the master first. If it learned of the new epoch from a slave, it would stop before
        // its last entries were fetched.
        let (masters, slaves): (Vec<_>, Vec<_>) = there.partition(|(_, leads)| *leads);
        for (node, leads) in masters.into_iter().chain(slaves) {
            let Some(link) = self.startup_peers.links.get(node) else {
                continue;
            };
            let agrees = match tokio::time::timeout(RESPONSE_TIMEOUT, link.vote(&request)).await {
                Ok(Ok(answer)) => answer.vote_granted,
                // A slave that has stopped or is still starting acknowledges nothing, so it does
                // not block the promotion.
                _ => !leads,
            };
            if !agrees {
                return Ok(false);
            }
        }
        raise_vote(self.log, first_term_of(epoch), self.config.node).await?;
        Ok(true)
    }

    fn describe(&self, node: NodeId) -> String {
        let address = self
            .startup_peers
            .links
            .get(node)
            .map(|link| link.address());
        format!("{} at {}", NodeName(node), address.unwrap_or_default())
    }

    fn describe_all(&self, nodes: &[NodeId]) -> String {
        let describe_all: Vec<_> = nodes.iter().map(|node| self.describe(*node)).collect();
        describe_all.join(", ")
    }

    /// Polls all peers and updates `others`. A peer that does not respond keeps its last status,
    /// unless it is an old voter or declared lost, in which case it is removed.
    async fn ask(&self, others: &mut Others) {
        for (node, status) in self.startup_peers.ask().await {
            if status.is_some() {
                others.insert(node, status);
            } else if self.old_voters.contains(&node) || self.wait.lost.contains(&node) {
                others.remove(&node);
            }
        }
    }

    /// Fetches and appends one batch of the entries that `node` has beyond this log. Both logs are
    /// from the same epoch, so this log is a prefix of the other.
    async fn fetch(&self, node: NodeId, voted: Option<(u64, NodeId)>) -> std::io::Result<()> {
        let last = self.log.appended();
        let (at, entries) = self
            .entries(node, last.map(|last| last.index), true)
            .await?;
        if at.map(|id| id.index) > last.map(|id| id.index) {
            let other = self.describe(node);
            let text = format!(
                "{other} has deleted messages that this node never received: promote that node \
                 instead, and run this node as its slave"
            );
            return Err(std::io::Error::other(text));
        }
        if at != last || entries.is_empty() {
            let text = format!(
                "the log of {} has diverged from this node's log: it has {at:?} where this node \
                 has {last:?}",
                self.describe(node)
            );
            return Err(std::io::Error::other(text));
        }
        // The saved vote must be at least as new as every entry.
        let (term, voted_for) = voted.unwrap_or_default();
        raise_vote(self.log, term, voted_for).await?;
        tracing::info!(from = %NodeName(node), entries = entries.len(), "fetched missing log entries");
        self.log.append(entries, Box::new(|_| {}))?;
        self.log.barrier().await
    }

    /// Truncates this log to the prefix that it shares with `leader`, which is in a later epoch,
    /// and saves a copy of the truncated entries. Returns false if the logs cannot be compared yet.
    async fn rejoin(&self, leader: NodeId, is_master: bool) -> std::io::Result<bool> {
        let (mut same, mut other) = (None, self.log.appended().map_or(0, |last| last.index + 1));
        // Binary search: by Log Matching, two logs that share an entry are identical up to that
        // entry.
        let purged = self.log.purged();
        let their_first = self
            .entries(leader, Some(0), false)
            .await?
            .0
            .map_or(0, |id| id.index);
        let mut low = purged.map_or(0, |purged| purged.index).max(their_first);
        while low < other {
            let middle = low + (other - low) / 2;
            let own = self.log.read_entries(middle..middle + 1, 0).await?;
            let own = own.first().map(|record| record.id);
            let own = own.or(purged).filter(|own| own.index == middle);
            let (theirs, _) = self.entries(leader, Some(middle), false).await?;
            if theirs.is_some_and(|purged| purged.index > middle) {
                return Ok(false);
            }
            if own.is_some() && own == theirs {
                (same, low) = (own, middle + 1)
            } else {
                other = middle
            }
        }
        // Entries that the peer has purged cannot be compared. Discard the log only if the master
        // has purged them, because its snapshot will then replace this log.
        if same.is_none() && other > 0 {
            if !is_master {
                return Ok(false);
            }
            tracing::warn!(
                "this log ends before the oldest entry that the new master retains: it will be \
                 deleted, including messages that only this node has"
            );
            self.log.mark_needs_resync().await?;
        }
        let keep = other.checked_sub(1);
        if keep < purged.map(|purged| purged.index) {
            let text = format!(
                "this log diverged from that of {} before its oldest retained message: move \
                 this data directory away, and start with an empty one",
                self.describe(leader)
            );
            return Err(std::io::Error::other(text));
        }
        if keep == self.log.appended().map(|last| last.index) {
            return Ok(true);
        }
        let copy = self.log.copy_tail(keep).await?;
        self.log.mark_needs_resync().await?;
        self.log.set_committed(same);
        self.log.truncate_after(keep).await?;
        let copy = copy.unwrap_or_default();
        tracing::warn!(
            leader = %self.describe(leader),
            copy = %copy.display(),
            "another node has become the master: entries that only this node had were truncated \
             from its log and saved in a copy (read it with quorumlog log dump)"
        );
        Ok(true)
    }

    /// Fetches the id of the peer's entry at index `after` and, if `wanted`, a batch of the entries
    /// that follow it.
    async fn entries(
        &self,
        node: NodeId,
        after: Option<u64>,
        wanted: bool,
    ) -> std::io::Result<(Option<EntryId>, Vec<NewEntry>)> {
        let link = self
            .startup_peers
            .links
            .get(node)
            .ok_or_else(|| std::io::Error::other("no link to the peer"))?;
        let asked = tokio::time::timeout(10 * RESPONSE_TIMEOUT, link.entries(after, wanted)).await;
        let answer = asked.map_err(|_| format!("{} did not respond in time", self.describe(node)));
        let answer = answer
            .and_then(|answer| answer)
            .map_err(std::io::Error::other)?;
        let entries = answer.entries.into_iter().map(new_entry).collect();
        Ok((answer.prev_log_id.as_ref().map(entry_id), entries))
    }
}

/// Appends a membership with this node as the sole voter. The node's first entry as leader then
/// commits its whole log.
async fn take_vote(node: NodeId, log: &Log) -> std::io::Result<()> {
    let members = Members {
        voters: vec![vec![node]],
        // Read the membership again, because the fetched entries may have added nodes.
        nodes: log.last_members().await?.unwrap_or_default().nodes,
    };
    append_members(log, &members).await?;
    tracing::warn!(node = %NodeName(node), "this slave has been promoted to master");
    Ok(())
}

/// Durably appends a membership entry in the term of this node's vote.
async fn append_members(log: &Log, members: &Members) -> std::io::Result<()> {
    let entry = NewEntry {
        kind: Kind::Membership,
        id: EntryId {
            term: log.vote().map_or(0, |vote| vote.term),
            index: log.appended().map_or(0, |last| last.index + 1),
        },
        payload: encode_members(members).into(),
    };
    log.append(vec![entry], Box::new(|_| {}))?;
    log.barrier().await
}

/// Saves a vote if its term is higher than that of the stored vote.
async fn raise_vote(log: &Log, term: u64, voted_for: NodeId) -> std::io::Result<()> {
    if term <= log.vote().map_or(0, |vote| vote.term) {
        return Ok(());
    }
    log.save_vote(Vote {
        term,
        voted_for,
        committed: false,
    })
    .await
}
