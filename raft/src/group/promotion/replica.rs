//! The passive side of the master/slave protocol: promises, reports, and the admission of a
//! master's entries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use quorumlog_runtime::env::Clock;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::contact::{Contact, LossRecord, State, Suspension};
use super::rules::{Blocker, master_of};
use crate::group::gate::disk_space::DiskSpace;
use crate::group::roster::Roster;
use crate::log::{Log, Note};
use crate::peer::{Identity, InboundError, Links, Report};
use crate::storage::RaftNode;
use crate::storage::entry::{AppendEntriesRequest, VoteRequest, VoteResponse, entry_id, members};
use crate::storage::forced_vote::{promise_request, vote_despite_lease};
use crate::types::{NodeId, candidate_of, proxy_of};

/// Time limit for the writes in flight to reach the slaves before a master steps down.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(400);
/// Time that proposals which have passed the gate get to reach the log.
const DRAIN_DELAY: Duration = Duration::from_millis(20);

/// A node's position in the master/slave protocol, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Whether the node is trying to become the master.
    pub is_candidate: bool,
    /// Whether the node is the master, or has recently received a request from the master.
    pub has_master: bool,
    /// The reason why the node cannot become the master. For a node that is not a candidate and has
    /// no master, the reason that a promotion would meet.
    pub blocker: Option<Blocker>,
    /// Problems that only an operator can resolve, each with its cause and remedy.
    pub conflicts: Vec<String>,
}

/// The state that a master or a slave shares between its supervisor and its peer connections.
pub(crate) struct Replica {
    pub(super) us: Identity,
    pub(super) raft: RaftNode,
    pub(super) log: Log,
    pub(super) links: Links,
    disk_space: Arc<DiskSpace>,
    /// The latest lookup at the name servers, or `None` before the first one has finished.
    pub roster: watch::Sender<Option<Roster>>,
    pub standing: watch::Sender<Standing>,
    /// Becomes true when the node must restart to truncate its log.
    pub has_diverged: watch::Sender<bool>,
    /// Serializes changes of the vote. An election that followed a promise would break it.
    pub(super) voting: tokio::sync::Mutex<()>,
    /// The latest term whose master's log was found to be compatible with this log.
    pub(super) compared: AtomicU64,
    /// The term and id of the latest master whose entries were rejected for lack of a comparison.
    pub(super) new_master: watch::Sender<(u64, NodeId)>,
    holds_writes: AtomicBool,
    contact: Mutex<Contact>,
    contact_changed: Notify,
    /// The content of the file `lost-master`.
    loss_record: Mutex<Option<LossRecord>>,
    clock: Arc<dyn Clock>,
}

impl Replica {
    pub async fn open(
        us: Identity,
        raft: RaftNode,
        log: Log,
        links: Links,
        disk_space: Arc<DiskSpace>,
        clock: Arc<dyn Clock>,
        is_candidate: bool,
    ) -> Arc<Replica> {
        // Without the record, a takeover only becomes more cautious.
        let note = log.note(Note::LostMaster).await.unwrap_or_default();
        let loss_record = note.map(|[term, wall_ms, boot_ms]| LossRecord {
            term,
            wall_ms,
            boot_ms,
        });
        Arc::new(Replica {
            us,
            raft,
            log,
            links,
            disk_space,
            roster: watch::Sender::default(),
            standing: watch::Sender::new(Standing {
                is_candidate,
                ..Standing::default()
            }),
            has_diverged: watch::Sender::default(),
            voting: tokio::sync::Mutex::default(),
            compared: AtomicU64::new(0),
            new_master: watch::Sender::default(),
            holds_writes: AtomicBool::new(false),
            contact: Mutex::default(),
            contact_changed: Notify::new(),
            loss_record: Mutex::new(loss_record),
            clock,
        })
    }

    /// Returns whether this master rejects writes because it is about to step down.
    pub fn holds_writes(&self) -> bool {
        self.holds_writes.load(Ordering::Relaxed)
    }

    pub fn leads(&self) -> bool {
        self.raft.metrics().borrow_watched().state.is_leader()
    }

    pub(super) fn term(&self) -> u64 {
        self.log.vote().map_or(0, |vote| vote.term)
    }

    pub(super) fn contact(&self) -> State {
        let last = self.log.appended();
        self.contact
            .lock()
            .state(last, self.us.lease, Instant::now())
    }

    /// Checks an append request before openraft sees it. A request from an outdated master passes,
    /// because openraft's rejection returns the current term to that master.
    pub fn admit(&self, request: &AppendEntriesRequest) -> Result<(), InboundError> {
        let leader = request.vote.leader_id;
        let term = leader.term;
        let master = leader.voted_for;
        if term < self.term() {
            return Ok(());
        }
        let committed = request.leader_commit.as_ref().map(|id| id.index());
        self.record_contact(term, committed);
        let has_term = self.log.appended().is_some_and(|last| last.term == term);
        if has_term || self.compared.load(Ordering::Acquire) == term {
            return Ok(());
        }
        self.new_master
            .send_modify(|latest| *latest = (term, master).max(*latest));
        Err(InboundError::Comparing)
    }

    fn record_contact(&self, term: u64, committed: Option<u64>) {
        self.contact.lock().record(term, committed, Instant::now());
        if self.loss_record.lock().is_some() {
            self.contact_changed.notify_one();
        }
    }

    /// Handles the end of the last connection from the node `from`.
    pub fn disconnected(&self, from: NodeId) {
        if self.log.vote().is_some_and(|vote| vote.voted_for == from) {
            self.contact.lock().disconnected();
            self.contact_changed.notify_one();
        }
    }

    fn valid_loss_record(&self) -> Option<LossRecord> {
        let recorded = (*self.loss_record.lock())?;
        recorded.renewed(LossRecord::now(recorded.term, &*self.clock))
    }

    /// Keeps the file `lost-master` up to date until `stopping` is set.
    pub async fn record_lost_master(self: Arc<Self>, stopping: Arc<AtomicBool>) {
        let mut has_failed = false;
        let mut suspension = Suspension::default();
        while !stopping.load(Ordering::Acquire) {
            let recorded = *self.loss_record.lock();
            let wanted = match suspension
                .correct(self.contact(), self.clock.boot_ms().cast_unsigned())
            {
                State::Unknown => self.valid_loss_record(),
                State::LostInSync(term) if recorded.is_some_and(|record| record.term == term) => {
                    // An expired record stays in the file, so that this process does not rewrite
                    // it.
                    self.valid_loss_record().or(recorded)
                }
                State::LostInSync(term) if term == self.term() => {
                    Some(LossRecord::now(term, &*self.clock))
                }
                _ => None,
            };
            if wanted != recorded {
                let values = wanted.map(|record| vec![record.term, record.wall_ms, record.boot_ms]);
                let written = self.log.set_note(Note::LostMaster, values).await;
                if let Err(error) = &written
                    && !has_failed
                {
                    tracing::warn!(
                        %error,
                        "cannot record the state of the connection to the master; check the disk"
                    );
                }
                has_failed = written.is_err();
                // A promotion restarts the process, so only a durable record counts.
                *self.loss_record.lock() = wanted.filter(|_| !has_failed);
            }
            let _ = timeout(self.us.lease / 2, self.contact_changed.notified()).await;
        }
    }

    /// Returns this node's report. The log in it is at least as recent as the vote.
    pub async fn report(&self) -> Result<Report, InboundError> {
        let vote = self.log.vote();
        let state = self.raft.with_raft_state(|state| {
            let last = state.log_ids.last().map(entry_id);
            let members = members(state.membership_state.effective().membership());
            (last, members, state.server_state.is_leader())
        });
        let (last, members, leads) = state.await?;
        Ok(Report {
            incarnation: self.us.incarnation,
            address: self.us.address.clone(),
            term: vote.map_or(0, |vote| vote.term),
            voted_for: vote.map_or(0, |vote| candidate_of(vote.voted_for)),
            leads,
            last,
            purged: self.log.purged(),
            members,
            is_in_sync: self.contact() == State::InSync,
            lost_master_of: self.valid_loss_record().map(|record| record.term),
            is_damaged: !self.log.damaged_segments().watch().borrow().is_empty(),
            is_full: self.disk_space.shortage().is_some(),
        })
    }

    /// Promises a candidate's ballot, unless this node has promised a later one. A master first
    /// finishes its writes. Completes even if the caller stops waiting.
    #[expect(clippy::disallowed_methods, reason = "ends with one request")]
    pub async fn promise(
        self: Arc<Self>,
        request: VoteRequest,
    ) -> Result<VoteResponse, InboundError> {
        let leader = request.vote.leader_id;
        let term = leader.term;
        let candidate = leader.voted_for;
        let promised = quorumlog_runtime::tasks::detach(async move {
            if term > self.term() && self.leads() {
                tracing::info!("handing over the master role to a promoted slave");
                self.drain().await;
            }
            let response = self.raise_vote(term, candidate).await;
            self.holds_writes.store(false, Ordering::Relaxed);
            // A master that has restarted may continue without this slave.
            let own = self.report().await?;
            if own.term == term && master_of(&own.members) == Some(candidate) {
                self.record_contact(term, None);
            }
            response
        });
        promised.await?
    }

    /// Rejects further writes, and briefly waits until the connected slaves have the whole log.
    pub async fn drain(&self) {
        self.holds_writes.store(true, Ordering::Relaxed);
        sleep(DRAIN_DELAY).await;
        let Some(last) = self.log.appended() else {
            return;
        };
        let stored = self
            .raft
            .metrics()
            .borrow_watched()
            .membership_config
            .clone();
        let slaves = BTreeSet::from_iter(stored.membership().non_write_voter_ids());
        let links = self.links.all();
        let connected = links.values().filter(|link| link.current().is_some());
        let connected = connected.filter(|link| slaves.contains(&link.target));
        let copies = join_all(connected.map(|link| link.has(last)));
        let _ = timeout(DRAIN_TIMEOUT, async {
            tokio::join!(copies, self.log.barrier())
        })
        .await;
    }

    /// Durably promises `term` to `candidate` if it is later than this node's vote, whatever the
    /// two logs are. A master steps down.
    pub(super) async fn raise_vote(
        &self,
        term: u64,
        candidate: NodeId,
    ) -> Result<VoteResponse, InboundError> {
        // openraft would take a vote for this node as the start of its campaign.
        let own = candidate == self.us.node;
        let candidate = if own { proxy_of(candidate) } else { candidate };
        let _voting = self.voting.lock().await;
        Ok(vote_despite_lease(&self.raft, promise_request(term, candidate)).await?)
    }
}
