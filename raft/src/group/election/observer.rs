//! Collects the facts on which the election rules decide.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::lost_tail::LostTail;
use super::rules::{self, Candidate, Facts, MARKED_FOR, Objection};
use crate::group::config::RaftConfig;
use crate::group::leadership::contact::LeaderContact;
use crate::group::membership::lost_data::LostDataGuard;
use crate::log::Log;
use crate::peer::{Links, PeerStatus};
use crate::storage::entry::{VoteRequest, entry_id};
use crate::storage::forced_vote::is_forced;
use crate::types::{NodeId, NodeName, View};

/// The past events that matter for elections.
#[derive(Default)]
struct Events {
    /// The latest status of each voter, with its time. It changes together with `lost_tail`, or a
    /// voter's first status could meet a wait that has already expired.
    statuses: BTreeMap<NodeId, (Instant, PeerStatus)>,
    lost_tail: Option<LostTail>,
    disconnected: Option<Instant>,
    campaigned: Option<Instant>,
    election: Option<Instant>,
    resigned: Option<Instant>,
    /// The first pre-vote that this node has abandoned, with its term then.
    yielded: Option<(Instant, u64)>,
    /// The latest pre-vote that this node has granted to each node.
    supported: BTreeMap<NodeId, Instant>,
}

/// The source of a node's [`Facts`]. No method does I/O.
pub(crate) struct Observer {
    config: RaftConfig,
    links: Links,
    log: Log,
    lost_data: Arc<LostDataGuard>,
    leader_contact: Arc<LeaderContact>,
    view: watch::Receiver<View>,
    started: Instant,
    events: Mutex<Events>,
    /// Signals that the leader's last connection has closed.
    pub(super) disconnects: Notify,
}

impl Observer {
    pub fn new(
        config: RaftConfig,
        links: Links,
        log: Log,
        lost_data: Arc<LostDataGuard>,
        leader_contact: Arc<LeaderContact>,
        view: watch::Receiver<View>,
    ) -> Observer {
        Observer {
            events: Mutex::new(Events {
                lost_tail: LostTail::new(&config, &log),
                ..Events::default()
            }),
            config,
            links,
            log,
            lost_data,
            leader_contact,
            view,
            started: Instant::now(),
            disconnects: Notify::new(),
        }
    }

    pub(super) fn facts(&self) -> Facts {
        let view = self.view.borrow().clone();
        let resync = self.lost_data.resync();
        let ends = self.log.ends();
        let purged = self.log.purged();
        let lease = self.config.timers.election_max;
        let mut events = self.events.lock();
        events
            .lost_tail
            .take_if(|tail| tail.has_caught_up(ends.durable));
        let since_contact = self.leader_contact.silence();
        events.yielded.take_if(|(at, term)| {
            rules::may_yield_again(at.elapsed(), since_contact, *term < view.term, lease)
        });
        let recent = |node| {
            let (at, status) = events.statuses.get(node)?;
            (at.elapsed() <= lease).then_some(*status)
        };
        let configured = self.links.configured();
        let others = configured.keys().filter(|node| **node != view.node);
        let since = |event: Option<Instant>| event.map_or(Duration::MAX, |at| at.elapsed());
        let supported = events.supported.iter();
        Facts {
            peers: others.map(|node| (*node, recent(node))).collect(),
            view,
            is_witness: self.config.is_witness,
            lease,
            last: ends.appended,
            purged,
            resync,
            restart: events.lost_tail.as_ref().map(LostTail::facts),
            since_start: self.started.elapsed(),
            since_contact,
            since_disconnect: since(events.disconnected),
            since_campaign: since(events.campaigned),
            since_election: since(events.election),
            since_resignation: since(events.resigned),
            since_yield: since(events.yielded.map(|(at, _)| at)),
            since_support: supported.map(|(node, at)| (*node, at.elapsed())).collect(),
        }
    }

    /// Checks a vote request that this node has received, or a vote or pre-vote request that it is
    /// about to send. Records the election if the request is permitted.
    pub fn check_vote(&self, request: &VoteRequest) -> Result<(), Objection> {
        self.facts().may_support(Candidate {
            term: Some(request.vote.leader_id.term),
            is_successor: is_forced(request),
            ..pre_candidate(request)
        })?;
        self.events.lock().election = Some(Instant::now());
        Ok(())
    }

    pub fn check_pre_vote(&self, request: &VoteRequest) -> Result<(), Objection> {
        self.facts().may_support(pre_candidate(request))
    }

    /// Records that this node has granted a pre-vote to `candidate`.
    pub fn record_support(&self, candidate: NodeId) {
        let mut events = self.events.lock();
        events.supported.insert(candidate, Instant::now());
    }

    /// Returns whether this node abandons the pre-vote that it began at `since`.
    pub fn has_yielded(&self, since: Instant) -> bool {
        let facts = self.facts();
        let yields = facts.yields(since.elapsed());
        if yields {
            self.events
                .lock()
                .yielded
                .get_or_insert((Instant::now(), facts.view.term));
        }
        yields
    }

    /// Returns whether this node has the mark of `slow_leader`.
    pub fn has_given_way(&self) -> bool {
        let resigned = self.events.lock().resigned;
        !self.config.is_witness && resigned.is_some_and(|at| at.elapsed() < MARKED_FOR)
    }

    /// Checks that this node may take part in a transfer of the leadership.
    pub fn check_transfer(&self) -> Result<(), Objection> {
        let facts = self.facts();
        facts.may_support(Candidate {
            is_successor: true,
            ..facts.own_candidacy()
        })
    }

    /// Describes the rule by which this voter delays an election. The text follows the node's name.
    pub fn obstacle(&self) -> Option<String> {
        let facts = self.facts();
        let withheld = facts.best_peer().and_then(|peer| {
            let why = facts.may_support(peer).err()?;
            Some(format!("does not vote for {}: {why}", NodeName(peer.node)))
        });
        let objection = facts.next_campaign().err();
        withheld.or(objection.map(|why| format!("does not campaign: {why}")))
    }

    /// Returns the interval at which the rules need the statuses of the voters, if they need them.
    pub fn poll_interval(&self) -> Option<Duration> {
        let is_restricted = self.log.needs_resync() || self.events.lock().lost_tail.is_some();
        let is_needed = self.config.campaigns() && (self.config.is_witness || is_restricted);
        is_needed.then_some(self.config.timers.election_max / 4)
    }

    pub fn record_status(&self, node: NodeId, status: PeerStatus) {
        if !self.links.configured().contains_key(&node) {
            return;
        }
        let mut events = self.events.lock();
        events.statuses.insert(node, (Instant::now(), status));
        if let Some(lost_tail) = &mut events.lost_tail {
            lost_tail.record(node, status);
        }
    }

    /// Records that the last connection from `node` has closed.
    pub fn record_disconnect(&self, node: NodeId) {
        if self.view.borrow().leader == Some(node) {
            self.events.lock().disconnected = Some(Instant::now());
            self.disconnects.notify_one();
        }
    }

    pub(super) fn record_campaign(&self) {
        self.events.lock().campaigned = Some(Instant::now());
    }

    pub(super) fn record_resignation(&self) {
        self.events.lock().resigned = Some(Instant::now());
    }
}

fn pre_candidate(request: &VoteRequest) -> Candidate {
    Candidate {
        node: request.vote.leader_id.voted_for,
        term: None,
        last: request.last_log_id.as_ref().map(entry_id),
        is_successor: false,
    }
}
