//! What a node with the only vote, or one that is to get it, does before it starts: it finds out whether another one was given
//! the vote meanwhile, fetches what others have more, and shares the vote where its configuration names a group now.
//!
//! An operator who gives the vote to a learner begins a new *epoch*: the upper bits of the term. Whoever meets a later one
//! than its own cuts off what only it has, keeps a copy of that, and follows.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::raft::VoteRequest;
use openraft::vote::{RaftLeaderId, RaftVote as _};
use tokio::time::{Instant, sleep};

use super::rules::{CannotExpand, Step, is_sole_voter, may_expand, next_epoch, next_step};
use crate::env::Env;
use crate::group::before_start::{ANSWER_BOUND, StartupPeers};
use crate::group::config::{LearnerWait, RaftConfig, StartError, StartRole};
use crate::group::membership::lost_data_rules::Others;
use crate::log::format::codec::{Kind, encode_members};
use crate::log::{Log, NewEntry, Vote};
use crate::peer::{ConfigChecksum, Identity};
use crate::storage::entry::{RaftVote, entry_id, raft_log_id};
use crate::storage::new_entry;
use crate::types::{EntryId, Members, NodeId, NodeName, Peer, epoch_of, first_term_of};

const ASK_EVERY: Duration = Duration::from_millis(100);
/// How long a learner looks for a later epoch before it starts: it is told of one afterwards, too.
const LEARNER_LOOKS_FOR: Duration = Duration::from_secs(1);

fn core(error: std::io::Error) -> StartError {
    StartError::Core(error.to_string())
}

/// Settles who has the vote before the node starts; it may come out as a learner. Groups of several voters elect. The epoch up to
/// which this log is known to be the beginning of its leader's.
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
    let settling = Settling {
        config,
        log,
        startup_peers: &startup_peers,
        old_voters,
        wait,
    };
    let outcome = settling.run().await;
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
            "has not got all messages of its master yet, and cannot take its place: start it as a slave again, or make \
             another slave the master"
        }
        (false, 2..) => {
            "belongs to a group that elects its leader: start it with the keys of that group"
        }
        (false, _) => return Ok(()),
    };
    Err(StartError::State(format!("{} {why}", config.dir.display())))
}

/// Makes all peers voters, if this node has the only vote. One entry is enough: nobody else could lead before it, and nobody
/// campaigns without it.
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
                    tracing::warn!("this master waits to make a group: {why}");
                }
                sleep(ASK_EVERY).await;
            }
            allowed => break allowed,
        }
    };
    startup_peers.close().await;
    allowed.map_err(|why| {
        StartError::State(format!(
            "this master makes no group: {why} (docs/modes.md, Growing)"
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
        "master and slaves are a group now that elects its leader"
    );
    Ok(())
}

enum Outcome {
    Leads,
    /// Its log was compared with one that has entries of this epoch; 0: with none.
    Follows {
        epoch: u64,
    },
}

struct Settling<'a> {
    config: &'a RaftConfig,
    log: &'a Log,
    startup_peers: &'a StartupPeers,
    /// Those whose place this node takes: one that answers hands over, and none is waited for.
    old_voters: Vec<NodeId>,
    wait: LearnerWait,
}

impl Settling<'_> {
    async fn run(&self) -> std::io::Result<Outcome> {
        let mut begun = Instant::now();
        let mut said = String::new();
        let links = self.startup_peers.links.all();
        let mut others: Others = links.keys().map(|node| (*node, None)).collect();
        self.ask(&mut others).await;
        loop {
            let limit = self.wait.timeout;
            let goes_alone = limit.is_some_and(|limit| begun.elapsed() >= limit);
            let waits_for = match next_step(self.config.node, self.log.appended(), &others) {
                Step::Follow(node) => match self.follow(node, &others).await? {
                    Some(outcome) => return Ok(outcome),
                    None => format!(
                        "the master: {} has deleted what this log could be compared with",
                        self.place(node)
                    ),
                },
                Step::Find(_) | Step::Wait(_)
                    if self.config.is_learner() && begun.elapsed() < LEARNER_LOOKS_FOR =>
                {
                    String::new()
                }
                // A learner is sent what it lacks.
                _ if self.config.is_learner() => return Ok(Outcome::Follows { epoch: 0 }),
                // Without asking again: a master that runs always has more.
                Step::Fetch(node) => {
                    let fetching = Instant::now();
                    let voted = others[&node].and_then(|said| said.voted);
                    self.fetch(node, voted).await?;
                    begun += fetching.elapsed();
                    continue;
                }
                Step::Find(master) => {
                    format!("{}, which became the master meanwhile", self.place(master))
                }
                Step::Wait(silent) if !goes_alone => self.why_it_waits(&silent),
                step @ (Step::Lead | Step::Wait(_)) => {
                    if self.old_voters.is_empty() || self.request_promotion_votes(&others).await? {
                        if let Step::Wait(silent) = step {
                            let names = self.places(&silent);
                            tracing::warn!(
                                "leading without a word of {names}: what only they have is lost"
                            );
                        }
                        return Ok(Outcome::Leads);
                    }
                    "the last messages of the old master".to_string()
                }
            };
            if waits_for != said && begun.elapsed() >= ANSWER_BOUND {
                tracing::warn!("waiting for {waits_for}");
                said = waits_for;
            }
            sleep(ASK_EVERY).await;
            self.ask(&mut others).await;
        }
    }

    fn why_it_waits(&self, silent: &[NodeId]) -> String {
        let until = match self.wait.timeout {
            Some(limit) => format!("after {} s it leads without them", limit.as_secs()),
            None => "if they are lost for good, start it with --alone".to_string(),
        };
        let names = self.places(silent);
        format!(
            "{names}: one of them may have become the master, or have messages that are not here; {until}"
        )
    }

    /// Makes this log the beginning of that of a node of a later epoch. `None`: not now.
    async fn follow(&self, node: NodeId, others: &Others) -> std::io::Result<Option<Outcome>> {
        let voted = others[&node].and_then(|said| said.voted);
        let (term, leader) = voted.unwrap_or_default();
        if !self.rejoin(node, node == leader).await? {
            return Ok(None);
        }
        // An old master that still runs must add nothing to what was compared.
        raise_vote(self.log, term, leader).await?;
        Ok(Some(Outcome::Follows {
            epoch: epoch_of(term),
        }))
    }

    /// Takes the vote, and has the others that answer confirm nothing to the old master from here on. False: one of them has more
    /// of the log than this node, which is to be fetched first, or the old master has not handed over yet.
    async fn request_promotion_votes(&self, others: &Others) -> std::io::Result<bool> {
        let own = self.log.vote().map_or(0, |vote| vote.term);
        let known = others.values().flatten().filter_map(|said| said.voted);
        let newest = known.map(|(term, _)| term).chain([own]).max();
        let epoch = next_epoch(epoch_of(newest.unwrap_or_default()), self.config.node);
        let request = VoteRequest {
            vote: RaftVote::from_leader_id(
                RaftLeaderId::new(first_term_of(epoch), self.config.node),
                false,
            ),
            last_log_id: self.log.appended().map(raft_log_id),
            // The old master's lease counts no more.
            leadership_transfer: true,
        };
        let there = others
            .iter()
            .filter_map(|(node, said)| Some((*node, (*said)?.leads.is_some())));
        // The master first: one that hears of the new epoch from a slave stops with what only it has.
        let (masters, slaves): (Vec<_>, Vec<_>) = there.partition(|(_, leads)| *leads);
        for (node, leads) in masters.into_iter().chain(slaves) {
            let Some(link) = self.startup_peers.links.get(node) else {
                continue;
            };
            let agrees = match tokio::time::timeout(ANSWER_BOUND, link.vote(&request)).await {
                Ok(Ok(answer)) => answer.vote_granted,
                // A slave that is gone again, or has not started either, confirms nothing.
                _ => !leads,
            };
            if !agrees {
                return Ok(false);
            }
        }
        raise_vote(self.log, first_term_of(epoch), self.config.node).await?;
        Ok(true)
    }

    fn place(&self, node: NodeId) -> String {
        let address = self
            .startup_peers
            .links
            .get(node)
            .map(|link| link.address());
        format!("{} at {}", NodeName(node), address.unwrap_or_default())
    }

    fn places(&self, nodes: &[NodeId]) -> String {
        let places: Vec<_> = nodes.iter().map(|node| self.place(*node)).collect();
        places.join(", ")
    }

    /// Asks all once more. What somebody said before counts until it says something else.
    async fn ask(&self, others: &mut Others) {
        for (node, said) in self.startup_peers.ask().await {
            if said.is_some() {
                others.insert(node, said);
            } else if self.old_voters.contains(&node) || self.wait.lost.contains(&node) {
                others.remove(&node);
            }
        }
    }

    /// Appends what the other node has more. Both logs are of one epoch: the shorter one is the beginning of the longer.
    async fn fetch(&self, node: NodeId, voted: Option<(u64, NodeId)>) -> std::io::Result<()> {
        let last = self.log.appended();
        let (at, entries) = self
            .entries(node, last.map(|last| last.index), true)
            .await?;
        if at.map(|id| id.index) > last.map(|id| id.index) {
            let other = self.place(node);
            let text = format!(
                "{other} has deleted messages that this node never got: make that one the master, and this one its slave"
            );
            return Err(std::io::Error::other(text));
        }
        if at != last || entries.is_empty() {
            let text = format!(
                "the log of {} is another one: {at:?} at {last:?}",
                self.place(node)
            );
            return Err(std::io::Error::other(text));
        }
        // No entry may be newer than the vote.
        let (term, voted_for) = voted.unwrap_or_default();
        raise_vote(self.log, term, voted_for).await?;
        tracing::info!(from = %NodeName(node), entries = entries.len(), "messages fetched that were not here");
        self.log.append(entries, Box::new(|_| {}))?;
        self.log.barrier().await
    }

    /// Cuts the log back to what it has in common with that of a node of a later epoch. False: they cannot be compared now.
    async fn rejoin(&self, leader: NodeId, is_master: bool) -> std::io::Result<bool> {
        let (mut same, mut other) = (None, self.log.appended().map_or(0, |last| last.index + 1));
        // Two logs that have one entry in common are the same up to it.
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
        // What the other node has purged cannot be compared. Only if the master has purged it will a snapshot replace it.
        if same.is_none() && other > 0 {
            if !is_master {
                return Ok(false);
            }
            tracing::warn!(
                "this log is older than what the new master keeps: it will be deleted, with what only this node had"
            );
            self.log.mark_lost().await?;
        }
        let keep = other.checked_sub(1);
        if keep < purged.map(|purged| purged.index) {
            let text = format!(
                "{} became the master before the oldest message here: move this directory away, and start with an empty one",
                self.place(leader)
            );
            return Err(std::io::Error::other(text));
        }
        if keep == self.log.appended().map(|last| last.index) {
            return Ok(true);
        }
        let copy = self.log.copy_tail(keep).await?;
        self.log.mark_lost().await?;
        self.log.set_committed(same);
        self.log.truncate_after(keep).await?;
        let copy = copy.unwrap_or_default();
        tracing::warn!(
            leader = %self.place(leader),
            copy = %copy.display(),
            "another node became the master: what only this one had is cut from its log, and kept in a copy (quorumlog log dump)"
        );
        Ok(true)
    }

    /// The entry of another node at an index, and, if wanted, what follows it.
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
            .ok_or_else(|| std::io::Error::other("no link"))?;
        let asked = tokio::time::timeout(10 * ANSWER_BOUND, link.entries(after, wanted)).await;
        let answer = asked.map_err(|_| format!("{} is too slow", self.place(node)));
        let answer = answer
            .and_then(|answer| answer)
            .map_err(std::io::Error::other)?;
        let entries = answer.entries.into_iter().map(new_entry).collect();
        Ok((answer.prev_log_id.as_ref().map(entry_id), entries))
    }
}

/// Makes this node the only voter, in the epoch of its vote. Its first entry as the leader commits all that it has.
async fn take_vote(node: NodeId, log: &Log) -> std::io::Result<()> {
    let members = Members {
        voters: vec![vec![node]],
        // What was fetched may name more of them.
        nodes: log.last_members().await?.unwrap_or_default().nodes,
    };
    append_members(log, &members).await?;
    tracing::warn!(node = %NodeName(node), "this slave is the master now");
    Ok(())
}

/// Appends a membership in the term of this node's vote; durable when this returns.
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

/// Saves a vote, if it is of a later term than the last one.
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
