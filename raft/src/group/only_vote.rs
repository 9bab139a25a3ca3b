//! What a node with the only vote, or one that is to get it, does before it starts: it finds out whether another one was given
//! the vote meanwhile, and fetches what others have more.
//!
//! An operator who gives the vote to a learner begins a new *epoch*: the upper bits of the term. Whoever meets a later one
//! than its own cuts off what only it has, keeps a copy of that, and follows.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use openraft::raft::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::vote::{RaftLeaderId, RaftVote as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::config::{GroupConfig, StartError};
use crate::env::Env;
use crate::log::codec::{Kind, encode_members};
use crate::log::{Log, NewEntry, Vote};
use crate::peer::{self, ConfigChecksum, Identity, Inbound, Links, PeerStatus};
use crate::storage::entry::{RaftVote, TypeConfig, entry_id, raft_log_id};
use crate::storage::{log_entry, new_entry};
use crate::types::{EntryId, Members, NodeId, NodeName, epoch_of, first_term_of};

const ASK_EVERY: Duration = Duration::from_millis(100);
const ANSWER_BOUND: Duration = Duration::from_secs(1);
/// How long a learner looks for a later epoch before it starts: it is told of one afterwards, too.
const LEARNER_LOOKS_FOR: Duration = Duration::from_secs(1);
/// Bytes of entries in one answer.
const FETCHED_BYTES: u64 = 1 << 20;

/// What others said last; `None`: nothing yet.
type Others = BTreeMap<NodeId, Option<PeerStatus>>;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Lead,
    /// That node has entries that this one lacks.
    Fetch(NodeId),
    /// Another node got the vote in a later epoch, and this one has entries of it.
    Follow(NodeId),
    /// Another node got the vote in a later epoch, and nobody who answers has entries of it.
    Find(NodeId),
    /// These have not answered.
    Wait(Vec<NodeId>),
}

/// The next step of a node whose log ends with `last`.
fn next_step(last: Option<EntryId>, others: &Others) -> Step {
    let said = || {
        others
            .iter()
            .filter_map(|(node, said)| Some((*node, (*said)?)))
    };
    let epoch = last.map_or(0, |last| epoch_of(last.term));
    let newest = said().filter_map(|(_, said)| said.voted).max();
    if let Some((newest, of)) = newest.filter(|(newest, _)| epoch_of(*newest) > epoch) {
        let has_entries = |said: &PeerStatus| {
            let last = said.last.map_or(0, |last| epoch_of(last.term));
            last == epoch_of(newest)
        };
        return match said().find(|(_, said)| has_entries(said)) {
            Some((node, _)) => Step::Follow(node),
            None => Step::Find(of),
        };
    }
    let furthest = said().max_by_key(|(_, said)| said.last);
    if let Some((node, _)) = furthest.filter(|(_, said)| said.last > last) {
        return Step::Fetch(node);
    }
    let silent = others.iter().filter(|(_, said)| said.is_none());
    let silent: Vec<NodeId> = silent.map(|(node, _)| *node).collect();
    match silent.is_empty() {
        true => Step::Lead,
        false => Step::Wait(silent),
    }
}

/// Settles who has the vote before the node starts; it may come out as a learner. Groups of several voters elect. The epoch up to
/// which this log is known to be the beginning of its leader's.
pub(super) async fn settle(
    config: &mut GroupConfig,
    log: &Log,
    us: &Identity,
    env: &Env,
    tag: ConfigChecksum,
) -> Result<u64, StartError> {
    if config.peers.len() != 1 {
        return Ok(0);
    }
    let core = |error: std::io::Error| StartError::Core(error.to_string());
    let members = log.last_members().await.map_err(core)?.unwrap_or_default();
    let is_voter = members.voters.iter().flatten().eq([&config.node]);
    let promoted = config.promote && !is_voter;
    // It was the master once, and its configuration still says so.
    config.is_learner |= !members.voters.is_empty() && !is_voter && !promoted;
    // Or its log was cut back, and still ends with the old membership.
    config.is_learner |= log.needs_resync() && log.appended().is_some() && !promoted;
    let others: BTreeMap<NodeId, String> = members
        .nodes
        .iter()
        .filter(|(node, peer)| **node != config.node && !peer.address.is_empty())
        .map(|(node, peer)| (*node, peer.address.clone()))
        .chain(config.leaders.clone())
        .collect();
    if promoted && log.needs_resync() {
        return Err(StartError::State(format!(
            "{} has not got all messages of its master yet, and cannot take its place: start it as a slave again, or make \
             another slave the master",
            config.dir.display()
        )));
    }
    if others.is_empty() && !promoted {
        return Ok(0);
    }
    let links = Links::start(us, &others, env.net.clone());
    let inbound = BeforeStart {
        node: config.node,
        incarnation: us.incarnation,
        log: log.clone(),
        config: tag,
    };
    let listener = env.net.listen(&config.listen).await;
    let listener = listener.map_err(|source| StartError::Listen {
        address: config.listen.clone(),
        source,
    })?;
    let mut serving = JoinSet::new();
    serving.spawn(peer::serve(
        listener,
        us.clone(),
        links.clone(),
        std::sync::Arc::new(inbound),
    ));
    let settling = Settling {
        config,
        log,
        links: &links,
        old_voters: match promoted {
            true => members.voters.iter().flatten().copied().collect(),
            false => Vec::new(),
        },
    };
    let outcome = settling.run().await;
    links.all().values().for_each(|link| link.stop());
    serving.shutdown().await;
    match outcome? {
        Outcome::Follows { epoch } => {
            config.is_learner = true;
            Ok(epoch)
        }
        Outcome::Leads => {
            if promoted {
                take_vote(config.node, log, members).await.map_err(core)?;
            }
            Ok(0)
        }
    }
}

enum Outcome {
    Leads,
    /// Its log was compared with one that has entries of this epoch; 0: with none.
    Follows {
        epoch: u64,
    },
}

struct Settling<'a> {
    config: &'a GroupConfig,
    log: &'a Log,
    links: &'a Links,
    /// Those whose place this node takes: they are dead, or it would not be asked to.
    old_voters: Vec<NodeId>,
}

impl Settling<'_> {
    async fn run(&self) -> Result<Outcome, StartError> {
        let core = |error: std::io::Error| StartError::Core(error.to_string());
        let mut begun = Instant::now();
        let mut said = String::new();
        let links = self.links.all();
        let mut others: Others = links.keys().map(|node| (*node, None)).collect();
        loop {
            self.ask(&mut others).await?;
            let step = next_step(self.log.appended(), &others);
            let waits_for = match step {
                // A learner is sent them.
                Step::Lead | Step::Fetch(_) if self.config.is_learner => {
                    return Ok(Outcome::Follows { epoch: 0 });
                }
                Step::Lead if self.old_voters.is_empty() => return Ok(Outcome::Leads),
                Step::Lead => match self.win(&others).await.map_err(core)? {
                    true => return Ok(Outcome::Leads),
                    // Somebody has got more meanwhile.
                    false => continue,
                },
                Step::Follow(node) => {
                    self.rejoin(node).await.map_err(core)?;
                    let last = others[&node].and_then(|said| said.last);
                    let epoch = last.map_or(0, |last| epoch_of(last.term));
                    return Ok(Outcome::Follows { epoch });
                }
                Step::Fetch(node) => {
                    let voted = others[&node].and_then(|said| said.voted);
                    self.fetch(node, voted).await.map_err(core)?;
                    begun = Instant::now();
                    continue;
                }
                Step::Find(_) | Step::Wait(_) if self.config.is_learner => {
                    if begun.elapsed() >= LEARNER_LOOKS_FOR {
                        return Ok(Outcome::Follows { epoch: 0 });
                    }
                    String::new()
                }
                Step::Find(master) => {
                    format!("{}, which became the master meanwhile", self.place(master))
                }
                Step::Wait(silent) => {
                    let names: Vec<_> = silent.iter().map(|node| self.place(*node)).collect();
                    let names = names.join(", ");
                    let limit = self.config.alone_after;
                    if limit.is_some_and(|limit| begun.elapsed() >= limit) {
                        tracing::warn!(
                            "leading without a word of {names}: what only they have is lost"
                        );
                        match self.old_voters.is_empty() || self.win(&others).await.map_err(core)? {
                            true => return Ok(Outcome::Leads),
                            false => continue,
                        }
                    }
                    let until = match limit {
                        Some(limit) => format!("after {} s it leads without them", limit.as_secs()),
                        None => "if they are lost for good, start it with --alone".to_string(),
                    };
                    format!(
                        "{names}: one of them may have become the master, or have messages that are not here; {until}"
                    )
                }
            };
            if waits_for != said && begun.elapsed() >= ANSWER_BOUND {
                tracing::warn!("waiting for {waits_for}");
                said = waits_for;
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// Takes the vote, and has the others that answer confirm nothing to the old master from here on. False: one of them has more
    /// of the log than this node, which is to be fetched first.
    async fn win(&self, others: &Others) -> std::io::Result<bool> {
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
        let there = others.iter().filter(|(_, said)| said.is_some());
        for (node, _) in there {
            let Some(link) = self.links.get(*node) else {
                continue;
            };
            let answer = tokio::time::timeout(ANSWER_BOUND, link.vote(&request)).await;
            match answer {
                Ok(Ok(answer)) if !answer.vote_granted => return Ok(false),
                // One that is gone again, or has not started either, confirms nothing.
                _ => {}
            }
        }
        self.log
            .save_vote(Vote {
                term: first_term_of(epoch),
                voted_for: self.config.node,
                committed: false,
            })
            .await?;
        Ok(true)
    }

    fn place(&self, node: NodeId) -> String {
        let address = self.links.get(node).map(|link| link.address());
        format!("{} at {}", NodeName(node), address.unwrap_or_default())
    }

    /// Asks all once more. What somebody said before counts until it says something else.
    async fn ask(&self, others: &mut Others) -> Result<(), StartError> {
        let links = self.links.all();
        let asked = links.iter().map(|(node, link)| async move {
            // The first question finds no connection yet.
            let _ = tokio::time::timeout(ANSWER_BOUND / 2, link.connected()).await;
            (*node, link.peer_status(ANSWER_BOUND).await)
        });
        for (node, said) in join_all(asked).await {
            let is_waited_for =
                !self.old_voters.contains(&node) && !self.config.lost.contains(&node);
            if said.is_none() && !is_waited_for {
                others.remove(&node);
            } else if said.is_some() {
                others.insert(node, said);
            }
            if self.old_voters.contains(&node) && said.is_some_and(|said| said.leads.is_some()) {
                return Err(StartError::State(format!(
                    "{} is the master and runs: stop it before this slave takes its place",
                    self.place(node)
                )));
            }
        }
        Ok(())
    }

    /// Appends what the other node has more. Both logs are of one epoch: the shorter one is the beginning of the longer.
    async fn fetch(&self, node: NodeId, voted: Option<(u64, NodeId)>) -> std::io::Result<()> {
        let last = self.log.appended();
        let (at, entries) = self
            .entries(node, last.map(|last| last.index), true)
            .await?;
        if at != last || entries.is_empty() {
            let text = format!(
                "the log of {} is another one: {at:?} at {last:?}",
                self.place(node)
            );
            return Err(std::io::Error::other(text));
        }
        // No entry may be newer than the vote.
        let own = self.log.vote().map_or(0, |vote| vote.term);
        if let Some((term, voted_for)) = voted.filter(|(term, _)| *term > own) {
            let vote = Vote {
                term,
                voted_for,
                committed: false,
            };
            self.log.save_vote(vote).await?;
        }
        tracing::info!(from = %NodeName(node), entries = entries.len(), "messages fetched that were not here");
        self.log.append(entries, Box::new(|_| {}))?;
        self.log.barrier().await
    }

    /// Cuts the log back to what it has in common with that of a node of a later epoch.
    async fn rejoin(&self, leader: NodeId) -> std::io::Result<()> {
        let (mut same, mut other) = (None, self.log.appended().map_or(0, |last| last.index + 1));
        // Two logs that have one entry in common are the same up to it.
        let mut low = self.log.purged().map_or(0, |purged| purged.index);
        while low < other {
            let middle = low + (other - low) / 2;
            let own = self.log.read_entries(middle..middle + 1, 0).await?;
            let own = own.first().map(|record| record.id);
            let own = own.filter(|own| own.index == middle);
            let (theirs, _) = self.entries(leader, Some(middle), false).await?;
            match own.is_some() && own == theirs {
                true => (same, low) = (own, middle + 1),
                false => other = middle,
            }
        }
        let keep = same.map(|same| same.index);
        if keep == self.log.appended().map(|last| last.index) {
            return Ok(());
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
        Ok(())
    }

    /// The entry of another node at an index, and, if wanted, what follows it.
    async fn entries(
        &self,
        node: NodeId,
        after: Option<u64>,
        wanted: bool,
    ) -> std::io::Result<(Option<EntryId>, Vec<NewEntry>)> {
        let link = self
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

/// The next epoch that is this node's: no two nodes begin the same.
fn next_epoch(epoch: u64, node: NodeId) -> u64 {
    const NODES: u64 = 16;
    let next = epoch + 1;
    next + (node % NODES + NODES - next % NODES) % NODES
}

/// Makes this node the only voter, in the epoch of its vote. Its first entry as the leader commits all that it has.
async fn take_vote(node: NodeId, log: &Log, members: Members) -> std::io::Result<()> {
    let term = log.vote().map_or(0, |vote| vote.term);
    let members = Members {
        voters: vec![vec![node]],
        nodes: members.nodes,
    };
    let entry = NewEntry {
        kind: Kind::Membership,
        id: EntryId {
            term,
            index: log.appended().map_or(0, |last| last.index + 1),
        },
        payload: encode_members(&members).into(),
    };
    log.append(vec![entry], Box::new(|_| {}))?;
    log.barrier().await?;
    tracing::warn!(node = %NodeName(node), term, "this slave is the master now");
    Ok(())
}

/// A node that has not started yet: it tells of its log, and nothing else.
struct BeforeStart {
    node: NodeId,
    incarnation: u64,
    log: Log,
    config: ConfigChecksum,
}

const NOT_STARTED: &str = "this node finds out whether it is still the master";

fn not_started<T: Send + 'static>() -> BoxFuture<'static, Result<T, String>> {
    Box::pin(async { Err(NOT_STARTED.to_string()) })
}

impl Inbound for BeforeStart {
    fn vote(
        &self,
        _: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<TypeConfig>, String>> {
        not_started()
    }

    fn pre_vote(
        &self,
        _: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<TypeConfig>, String>> {
        not_started()
    }

    fn append(
        &self,
        _: AppendEntriesRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<StreamAppendResult<TypeConfig>, String>> {
        not_started()
    }

    fn stream(
        &self,
        _: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
    ) -> BoxStream<'static, Result<StreamAppendResult<TypeConfig>, String>> {
        stream::once(async { Err(NOT_STARTED.to_string()) }).boxed()
    }

    fn transfer(
        &self,
        _: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<TransferLeaderResponse<TypeConfig>, String>> {
        not_started()
    }

    fn peer_status(&self) -> PeerStatus {
        status(&self.log, self.incarnation, self.config)
    }

    fn entries(
        &self,
        after: Option<u64>,
        wanted: bool,
    ) -> BoxFuture<'static, Result<AppendEntriesRequest<TypeConfig>, String>> {
        entries(self.log.clone(), self.node, after, wanted)
    }

    /// Whoever asks has other ways to hear that nobody leads.
    fn call(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::pending().boxed()
    }

    fn lost(&self, _: NodeId) {}
}

/// What a node says of itself that leads nobody.
pub(super) fn status(log: &Log, incarnation: u64, config: ConfigChecksum) -> PeerStatus {
    PeerStatus {
        incarnation,
        needs_resync: log.needs_resync(),
        voted: log
            .vote()
            .filter(|vote| vote.term > 0)
            .map(|vote| (vote.term, vote.voted_for)),
        last: log.appended(),
        leads: None,
        accepts: None,
        config,
    }
}

/// The entry at an index, and if wanted those behind it, in the form in which a leader sends them.
pub(super) fn entries(
    log: Log,
    node: NodeId,
    after: Option<u64>,
    wanted: bool,
) -> BoxFuture<'static, Result<AppendEntriesRequest<TypeConfig>, String>> {
    Box::pin(async move {
        let from = after.unwrap_or(0);
        let upto = if wanted { u64::MAX } else { from + 1 };
        let limit = if wanted { FETCHED_BYTES } else { 0 };
        let found = log.read_entries(from..upto, limit).await;
        let mut found = found.map_err(|error| error.to_string())?;
        // The log may begin behind it.
        found.retain(|record| record.id.index >= from);
        let previous = match after {
            Some(after) if found.first().is_some_and(|first| first.id.index == after) => {
                Some(found.remove(0).id)
            }
            Some(_) => {
                found.clear();
                None
            }
            None => None,
        };
        let entries = found.into_iter().map(log_entry);
        Ok(AppendEntriesRequest {
            vote: RaftVote::from_leader_id(RaftLeaderId::new(0, node), false),
            prev_log_id: previous.map(raft_log_id),
            entries: entries
                .collect::<Result<_, _>>()
                .map_err(|error| error.to_string())?,
            leader_commit: None,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> Option<EntryId> {
        Some(EntryId { term, index })
    }

    fn said(voted: (u64, NodeId), last: Option<EntryId>) -> Option<PeerStatus> {
        Some(PeerStatus {
            incarnation: 1,
            needs_resync: false,
            voted: Some(voted),
            last,
            leads: None,
            accepts: None,
            config: ConfigChecksum::of(&BTreeMap::new(), &[]),
        })
    }

    #[test]
    fn the_vote_is_used_only_where_nobody_else_got_it() {
        let second = first_term_of(1);
        // The log of node 1 ends with 5/90.
        type Said = (NodeId, Option<PeerStatus>);
        let table: [(&[Said], Step); 9] = [
            (&[], Step::Lead),
            (&[(2, None)], Step::Wait(vec![2])),
            (&[(2, said((5, 1), id(5, 90)))], Step::Lead),
            (
                &[(2, said((5, 1), id(5, 80))), (3, None)],
                Step::Wait(vec![3]),
            ),
            // What others have more may have been acknowledged.
            (&[(2, said((5, 1), id(5, 91))), (3, None)], Step::Fetch(2)),
            (
                &[(2, said((5, 1), id(5, 91))), (3, said((5, 1), id(5, 92)))],
                Step::Fetch(3),
            ),
            (&[(2, said((second, 2), id(second, 70)))], Step::Follow(2)),
            // Whoever has entries of the new epoch will do.
            (
                &[(2, None), (3, said((second, 2), id(second, 70)))],
                Step::Follow(3),
            ),
            (
                &[(2, None), (3, said((second, 2), id(5, 95)))],
                Step::Find(2),
            ),
        ];
        for (others, expected) in table {
            let others = others.iter().copied().collect();
            assert_eq!(next_step(id(5, 90), &others), expected, "{others:?}");
        }
    }

    #[test]
    fn no_two_nodes_begin_the_same_epoch() {
        for epoch in 0..40 {
            let next: Vec<u64> = (1..=16).map(|node| next_epoch(epoch, node)).collect();
            assert!(next.iter().all(|next| *next > epoch && *next <= epoch + 16));
            assert_eq!(std::collections::BTreeSet::from_iter(next).len(), 16);
        }
    }
}
