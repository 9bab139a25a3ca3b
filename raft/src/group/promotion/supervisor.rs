//! The active side of the master/slave protocol: a task that polls the replicas, performs the steps
//! of a takeover, and compares this node's log with the log of each new master.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use openraft::vote::{RaftLeaderId, RaftVote as _};
use quorumlog_runtime::env::{Env, random};
use quorumlog_runtime::sabotage::{self, Sabotage};
use rand::Rng;
use tokio::time::{Instant, sleep, timeout};

use super::compare::{self, Comparison};
use super::contact::State;
use super::replica::{Replica, Standing};
use super::rules::{
    self, Blocker, PromotionStep, SKIP_AFTER, Situation, Takeover, TakeoverAttempt,
};
use crate::group::config::{EpochPayload, MasterClaim};
use crate::group::roster::Roster;
use crate::log::{Note, supersedes};
use crate::peer::{Link, Report};
use crate::storage::entry::{LogEntry, Payload, RaftVote, entry_id, membership, raft_log_id};
use crate::storage::forced_vote::promise_request;
use crate::types::{EntryId, NodeId, Peer, UNKNOWN_CANDIDATE, epoch_of, proxy_of};

/// Interval between the polls of a candidate that has just begun.
const FAST_POLL: Duration = Duration::from_millis(100);
/// Interval between the rounds of the supervisor at all other times.
const SLOW_POLL: Duration = Duration::from_millis(500);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const PROMISE_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the supervisor task.
pub(crate) struct Supervisor {
    replica: Arc<Replica>,
    env: Env,
    epoch_payload: EpochPayload,
    /// The takeover in progress, and the time at which it began or last lost a replica.
    attempt: Option<(TakeoverAttempt, Instant)>,
    /// The start of the process, and so of its takeover. Unlike the time in `attempt`, a flapping
    /// connection does not reset it.
    started: Instant,
    /// The replicas that responded to the takeover's previous poll.
    reporting: BTreeSet<NodeId>,
    /// Whether this node's log cannot be made compatible with its master's.
    is_incompatible: bool,
    /// The last warning, so that a lasting condition is logged once.
    warning: String,
}

impl Supervisor {
    /// Creates a supervisor that runs a takeover if it is given a `claim`.
    pub fn new(
        replica: Arc<Replica>,
        env: Env,
        epoch_payload: EpochPayload,
        claim: Option<MasterClaim>,
    ) -> Supervisor {
        // Only a takeover that has changed the log commits a vote for the proxy.
        let proxy = proxy_of(replica.us.node);
        let vote = replica.log.vote();
        let was_interrupted = vote.is_some_and(|vote| vote.committed && vote.voted_for == proxy);
        // A node that needs a resync may have lost the end of its log.
        let is_complete = !was_interrupted && !replica.log.needs_resync();
        let attempt = claim.map(|claim| TakeoverAttempt {
            claim,
            began_with: replica.log.appended().filter(|_| is_complete),
            ..TakeoverAttempt::default()
        });
        Supervisor {
            replica,
            env,
            epoch_payload,
            attempt: attempt.map(|attempt| (attempt, Instant::now())),
            started: Instant::now(),
            reporting: BTreeSet::new(),
            is_incompatible: false,
            warning: String::new(),
        }
    }

    /// Runs until the node must restart. A round that fails is repeated.
    pub async fn run(mut self) {
        let mut rosters = self.replica.roster.subscribe();
        let mut new_masters = self.replica.new_master.subscribe();
        while !*self.replica.has_diverged.borrow() {
            let roster = rosters.borrow_and_update().clone();
            let new_master = *new_masters.borrow_and_update();
            let pause = match self.round(roster, new_master).await {
                Ok(pause) => pause,
                Err(error) => {
                    self.warn_once(format!(
                        "a step of the master/slave protocol failed and is retried: {error}"
                    ));
                    sleep(FAST_POLL).await;
                    continue;
                }
            };
            tokio::select! {
                biased;
                _ = new_masters.changed() => {}
                _ = rosters.changed() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Does whatever is due, and returns the time until the next round.
    async fn round(
        &mut self,
        roster: Option<Roster>,
        (term, master): (u64, NodeId),
    ) -> io::Result<Duration> {
        let replica = self.replica.clone();
        // A takeover begins after the first lookup, which has a timeout.
        let is_looked_up = roster.is_some();
        let roster = roster.unwrap_or_default();
        if replica.leads() {
            let listed = roster.highest_term(&replica.us.group.get());
            if listed > replica.term() && !sabotage::on(Sabotage::LaterTermIgnored) {
                self.give_up(listed).await?;
            }
            self.publish(&roster, None);
            return Ok(SLOW_POLL);
        }
        self.update_links(&roster);
        let is_new = term > replica.compared.load(Ordering::Acquire) && term >= replica.term();
        if is_new && replica.contact() == State::Behind {
            self.publish(&roster, None);
            self.follow(term, master).await?;
        }
        let contact = replica.contact();
        if contact == State::InSync && !*replica.has_diverged.borrow() && replica.log.needs_resync()
        {
            replica.log.mark_resynced().await?;
            tracing::info!("resync complete: this slave has caught up with its master");
        }
        match (&self.attempt, contact) {
            _ if *replica.has_diverged.borrow() => {}
            (Some(_), _) if is_looked_up => return self.continue_takeover(&roster).await,
            (Some(_), _) | (None, State::InSync | State::Behind) => self.publish(&roster, None),
            (None, _) => {
                let blocker = self.forecast(&roster).await?;
                self.publish(&roster, blocker);
            }
        }
        Ok(SLOW_POLL)
    }

    /// Points each disconnected link at its node's current address. The name servers know that
    /// better than the log.
    fn update_links(&self, roster: &Roster) {
        let Replica {
            us, raft, links, ..
        } = &*self.replica;
        let stored = raft.metrics().borrow_watched().membership_config.clone();
        let recorded = stored.membership().nodes();
        let recorded = recorded.filter(|(node, _)| links.get(**node).is_none());
        let mut addresses =
            BTreeMap::from_iter(recorded.map(|(node, peer)| (*node, &peer.address)));
        // Of two processes with one node id, the one with the later term wins.
        let group = us.group.get();
        let mut listed: Vec<_> = roster
            .of_group(&group)
            .map(|(_, process)| process)
            .collect();
        listed.sort_by_key(|process| (process.term, process.leads));
        addresses.extend(
            listed
                .iter()
                .map(|process| (process.node, &process.peer_address)),
        );
        for (node, address) in addresses {
            if links.get(node).is_none_or(|link| link.current().is_none()) {
                links.set_peer_address(node, address);
            }
        }
    }

    /// Returns the reports of this node and of all replicas that respond.
    async fn poll(&self) -> io::Result<BTreeMap<NodeId, Report>> {
        let links = self.replica.links.all();
        let requests = links
            .iter()
            .map(|(node, link)| async move { Some((*node, link.report(REPORT_TIMEOUT).await?)) });
        let mut reports = BTreeMap::from_iter(join_all(requests).await.into_iter().flatten());
        let own = self.replica.report().await.map_err(io::Error::other)?;
        reports.insert(self.replica.us.node, own);
        Ok(reports)
    }

    /// Returns the reason why a promotion of this node would have to wait, if there is one.
    async fn forecast(&self, roster: &Roster) -> io::Result<Option<Blocker>> {
        let reports = self.poll().await?;
        // A promotion restarts the node, which may not start again with a lost segment.
        let own = &reports[&self.replica.us.node];
        if own.is_damaged {
            return Ok(Some(Blocker::Damaged(own.address.clone())));
        }
        let mut attempt = TakeoverAttempt::default();
        attempt.claim.is_promotion = true;
        let step = rules::next_step(Situation {
            group: &self.replica.us.group.get(),
            node: self.replica.us.node,
            reports: &reports,
            roster,
            attempt: &attempt,
            elapsed: SKIP_AFTER,
        });
        Ok(match step {
            PromotionStep::Wait(blocker) => Some(blocker),
            _ => None,
        })
    }

    /// Performs one step of the takeover, and returns the time until the next step.
    async fn continue_takeover(&mut self, roster: &Roster) -> io::Result<Duration> {
        let polled_at = Instant::now();
        let reports = self.poll().await?;
        let Some((attempt, since)) = &mut self.attempt else {
            return Ok(SLOW_POLL);
        };
        // A replica is skipped only after it has been unreachable for a full timeout.
        let before = std::mem::replace(&mut self.reporting, reports.keys().copied().collect());
        if !before.is_subset(&self.reporting) {
            *since = polled_at;
        }
        let elapsed = polled_at - *since;
        let age = polled_at - self.started;
        attempt.responded.extend(reports.keys());
        let node = self.replica.us.node;
        let step = rules::next_step(Situation {
            group: &self.replica.us.group.get(),
            node,
            reports: &reports,
            roster,
            attempt,
            elapsed,
        });
        if let PromotionStep::Wait(Blocker::ForeignMaster(address)) = &step {
            attempt.foreign_master = Some(address.clone());
        }
        let ballot = attempt.ballot.unwrap_or_default();
        let claim = attempt.claim;
        match step {
            PromotionStep::Yield(term) => self.give_up(term).await?,
            PromotionStep::Wait(_) if age < SKIP_AFTER + SLOW_POLL => return Ok(FAST_POLL),
            // The name servers have to respond for a few seconds before their lists count.
            PromotionStep::Wait(Blocker::NoNameServer) if age < 2 * SKIP_AFTER => {
                return Ok(FAST_POLL);
            }
            PromotionStep::Wait(blocker) => {
                self.warn_once(waiting_message(&blocker, &claim));
                self.publish(roster, Some(blocker));
                return Ok(SLOW_POLL);
            }
            PromotionStep::ChooseBallot(highest) => {
                let random = random::thread_rng().next_u64();
                attempt.ballot = Some(rules::ballot_above(highest, claim.is_promotion, random));
            }
            PromotionStep::RequestPromise(from) => self.request_promise(from, ballot).await?,
            PromotionStep::Fetch(from) => self.fetch(from, ballot).await?,
            PromotionStep::Lead(takeover) => {
                self.lead(ballot, &claim, &reports[&node], &takeover)
                    .await?
            }
        }
        self.publish(roster, None);
        Ok(Duration::ZERO)
    }

    /// Stops leading or trying to lead, because another node has begun `term`.
    async fn give_up(&mut self, term: u64) -> io::Result<()> {
        if term > self.replica.term() {
            let raised = self.replica.raise_vote(term, UNKNOWN_CANDIDATE).await;
            raised.map_err(io::Error::other)?;
        }
        self.attempt = None;
        Ok(())
    }

    fn link(&self, node: NodeId) -> io::Result<Arc<Link>> {
        let link = self.replica.links.get(node);
        link.ok_or_else(|| io::Error::other("the master's address is not known yet"))
    }

    async fn request_promise(&self, from: NodeId, ballot: u64) -> io::Result<()> {
        let node = self.replica.us.node;
        // The next poll shows whether the replica has promised this ballot or a later one.
        if from == node {
            let raised = self.replica.raise_vote(ballot, node).await;
            return raised.map(drop).map_err(io::Error::other);
        }
        let request = promise_request(ballot, node);
        let response = timeout(PROMISE_TIMEOUT, self.link(from)?.vote(&request)).await?;
        response.map(drop).map_err(io::Error::other)
    }

    /// Prepares this node to accept the entries of `master`, which leads in `term`.
    async fn follow(&mut self, term: u64, master: NodeId) -> io::Result<()> {
        // Reject all earlier masters first, so that the log does not change during the comparison.
        let raised = self.replica.raise_vote(term, master).await;
        raised.map_err(io::Error::other)?;
        if self.is_compatible_with(master, term).await? {
            self.replica.compared.store(term, Ordering::Release);
        }
        Ok(())
    }

    /// Compares this node's log with that of `other`, which must be in `term`. If entries must be
    /// truncated, requests a restart and returns false.
    async fn is_compatible_with(&mut self, other: NodeId, term: u64) -> io::Result<bool> {
        let log = &self.replica.log;
        if log.appended().is_none() {
            return Ok(true);
        }
        let link = self.link(other)?;
        let connection = timeout(REPORT_TIMEOUT, link.connected()).await?;
        // The link may lead to a process on a copy of the other node's directory.
        let report = link.report(REPORT_TIMEOUT).await;
        let report = report.ok_or_else(|| io::Error::other(link.down()))?;
        if report.term != term {
            self.replica.links.retain(|node| node != other);
            return Err(io::Error::other(format!(
                "the broker at {} is not in the expected term",
                link.address()
            )));
        }
        let comparison = compare::compare(log, &link).await?;
        if !connection
            .zip(link.current())
            .is_some_and(|(then, now)| Arc::ptr_eq(&then, &now))
        {
            return Err(io::Error::other(
                "the connection changed during a comparison of logs",
            ));
        }
        self.is_incompatible = comparison == Comparison::DivergedLongAgo;
        match comparison {
            Comparison::Compatible => Ok(true),
            Comparison::DivergesAfter(keep) => {
                log.set_note(Note::TruncateAfter, Some(vec![keep])).await?;
                self.replica.has_diverged.send_replace(true);
                Ok(false)
            }
            Comparison::DivergedLongAgo => {
                sleep(SLOW_POLL).await;
                Ok(false)
            }
        }
    }

    /// Appends the entries that the log of `from` has beyond this node's log.
    async fn fetch(&mut self, from: NodeId, ballot: u64) -> io::Result<()> {
        if !self.is_compatible_with(from, ballot).await? {
            return Ok(());
        }
        let link = self.link(from)?;
        loop {
            let last = self.replica.log.appended();
            let batch = compare::fetch(&link, last.map(|last| last.index), true).await?;
            if batch.prev_log_id.as_ref().map(entry_id) != last {
                return Err(io::Error::other("the other replica's log has changed"));
            }
            // Entries of a later term would come from the master of a later takeover.
            let end = batch.entries.last().map(|entry| entry_id(&entry.id));
            if end.is_none_or(|end| end.term > ballot) {
                return Ok(());
            }
            self.append(ballot, last, batch.entries).await?;
        }
    }

    /// Durably appends entries to this node's log, as a follower of its own proxy. Fails if the
    /// node has promised a later ballot.
    async fn append(
        &self,
        ballot: u64,
        after: Option<EntryId>,
        entries: Vec<LogEntry>,
    ) -> io::Result<()> {
        let proxy = RaftLeaderId::new(ballot, proxy_of(self.replica.us.node));
        let appended = self.replica.raft.append_entries(AppendEntriesRequest {
            vote: RaftVote::from_leader_id(proxy, true),
            prev_log_id: after.map(raft_log_id),
            entries,
            leader_commit: None,
        });
        match appended.await.map_err(io::Error::other)? {
            Ok(_) => Ok(()),
            Err(_) => Err(io::Error::other("another takeover has begun")),
        }
    }

    /// Makes this node, whose report is `own`, the sole voter, and elects it.
    async fn lead(
        &mut self,
        ballot: u64,
        claim: &MasterClaim,
        own: &Report,
        takeover: &Takeover,
    ) -> io::Result<()> {
        let replica = self.replica.clone();
        let Replica { raft, links, .. } = &*replica;
        let record = audit_record(ballot, claim, own, takeover);
        let mut contents = Vec::new();
        if takeover.may_lose && !sabotage::on(Sabotage::OffsetEpochSkipped) {
            let payload = (self.epoch_payload)(self.env.clock.wall_ms(), &record);
            // The epoch must open a segment, which a membership entry does. It must also precede
            // the new membership, so that no crash leaves a master without its epoch.
            contents.push(EntryPayload::Membership(membership(&own.members)?));
            contents.push(EntryPayload::Normal(Payload(payload.into())));
        }
        let mut members = own.members.clone();
        members.voters = vec![vec![replica.us.node]];
        // A replica that the operator has given up must not block later restarts. It can rejoin.
        let is_given_up = |node: &NodeId| claim.accepts_loss && takeover.skipped.contains(node);
        members.nodes.retain(|node, _| !is_given_up(node));
        if members != own.members || members.nodes.len() > 1 {
            let address = own.address.clone();
            members.nodes.insert(replica.us.node, Peer::at(address));
            members.set_level(own.members.level());
        }
        if members != own.members {
            contents.push(EntryPayload::Membership(membership(&members)?));
        }
        let indexes = own.last.map_or(0, |last| last.index + 1)..;
        let term = ballot;
        let ids = indexes.map(|index| raft_log_id(EntryId { term, index }));
        let entries = ids
            .zip(contents)
            .map(|(id, content)| LogEntry::new(id, content));

        let _voting = replica.voting.lock().await;
        self.append(ballot, own.last, entries.collect()).await?;
        self.attempt = None;
        let triggered = raft.trigger().elect(false).await;
        triggered.map_err(io::Error::other)?;
        let wait = raft.wait(None);
        let elected = wait.metrics(|now| now.state.is_leader(), "election").await;
        elected.map_err(io::Error::other)?;
        let _ = replica.log.mark_resynced().await;
        links.retain(|node| members.nodes.contains_key(&node));
        if takeover.may_lose {
            tracing::warn!("{record}");
        } else {
            tracing::info!("{record}");
        }
        Ok(())
    }

    fn publish(&self, roster: &Roster, blocker: Option<Blocker>) {
        let replica = &self.replica;
        let follows = matches!(replica.contact(), State::InSync | State::Behind);
        let standing = Standing {
            is_candidate: self.attempt.is_some(),
            has_master: follows || replica.leads(),
            blocker,
            conflicts: self.conflicts(roster),
        };
        replica.standing.send_if_modified(|known| {
            for conflict in standing
                .conflicts
                .iter()
                .filter(|new| !known.conflicts.contains(new))
            {
                tracing::error!("{conflict}");
            }
            std::mem::replace(known, standing.clone()) != standing
        });
    }

    fn conflicts(&self, roster: &Roster) -> Vec<String> {
        let Replica { us, links, .. } = &*self.replica;
        let group = us.group.get();
        let listed = roster.brokers.iter().filter_map(|broker| {
            let address = &broker.address;
            let other = broker.process.as_ref()?;
            let link = links
                .get(other.node)
                .filter(|link| link.current().is_some());
            if supersedes(&other.group, &group) {
                Some(format!(
                    "the group was recovered as {}, and this broker's data directory cannot \
                     rejoin. It may hold the only copy of some messages \
                     (docs/guides/runbooks.md#recover-from-the-last-surviving-node)",
                    other.group
                ))
            } else if other.group != group {
                Some(format!(
                    "the broker at {address} has a different log ({}) from this broker ({}), \
                     because a master was started on an empty or recovered directory. Each log \
                     may hold the only copy of some messages \
                     (docs/guides/runbooks.md#resolve-two-different-logs)",
                    other.group, group
                ))
            } else if other.node == us.node
                || link.is_some_and(|link| link.address() != other.peer_address)
            {
                Some(format!(
                    "the broker at {address} has the same identity as another running broker, \
                     because a data directory was copied. Stop the broker that runs on the copy, \
                     and start it with a new, empty directory"
                ))
            } else {
                None
            }
        });
        let incompatible = self.is_incompatible.then(|| {
            "this broker's log diverged from the master's before its oldest retained message. Move \
             its data directory to a safe place, and start it with an empty one"
                .to_string()
        });
        listed.chain(incompatible).collect()
    }

    fn warn_once(&mut self, warning: String) {
        if warning != self.warning {
            tracing::warn!("{warning}");
            self.warning = warning;
        }
    }
}

fn waiting_message(blocker: &Blocker, claim: &MasterClaim) -> String {
    let remedy = match claim.patience {
        _ if !blocker.can_be_accepted() => String::new(),
        Some(patience) => format!(". It proceeds anyway after {} s", patience.as_secs()),
        None => ". To proceed anyway and accept the loss of messages, run `quorumlog promote \
                 --alone` with this broker's configuration file"
            .to_string(),
    };
    format!("this broker serves only reads and is waiting to become the master: {blocker}{remedy}")
}

/// Describes a takeover for the node's log and for the replicated audit trail.
fn audit_record(ballot: u64, claim: &MasterClaim, own: &Report, takeover: &Takeover) -> String {
    let event = if claim.is_promotion {
        "was promoted to master"
    } else {
        "resumed as the master"
    };
    let skipped = takeover.skipped.iter();
    let skipped = skipped.filter_map(|node| own.members.nodes.get(node));
    let skipped: Vec<_> = skipped.map(|peer| peer.address.as_str()).collect();
    let loss = match (takeover.may_lose, &skipped[..]) {
        (false, _) => "this takeover lost no message".to_string(),
        (true, []) => "messages that only an earlier master had may be lost, so queue offsets jump"
            .to_string(),
        (true, _) => format!(
            "messages that only {} had may be lost, so queue offsets jump",
            skipped.join(" or ")
        ),
    };
    let accepted = if claim.accepts_loss {
        " with --alone"
    } else {
        ""
    };
    let address = &own.address;
    let epoch = epoch_of(ballot);
    format!("the broker at {address} {event}{accepted} in epoch {epoch}; {loss}")
}
