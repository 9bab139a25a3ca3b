//! The topics whose readers in other broker groups are not known yet. Pure state, without I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumlog_protocol::names::{group_of, is_system_topic};
use quorumlog_raft::Position;
use tokio::time::Instant;

use crate::handlers::naming::BrokerGroups;

/// The shortest time between two questions about a new topic.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A question for which consumers wait.
pub(super) struct Round {
    pub began: Instant,
    pub ended: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Questions {
    /// The new topics, each with the time of its first and of its next question.
    new: BTreeMap<String, (Instant, Instant)>,
    /// The topics whose first message has been due for deletion.
    due: BTreeSet<String>,
    /// The term in which the segments up to the position were searched for such topics.
    listed: (u64, Position),
    /// The topics with a closed question, each with the broker groups that were listed at that time.
    answered: BTreeMap<String, (BrokerGroups, Instant)>,
    /// The time at which this node first saw a leader after its start or the latest outage.
    pub returned: Option<Instant>,
}

impl Questions {
    pub(super) fn open_new(&mut self, topic: String, now: Instant) {
        self.new.insert(topic, (now, now));
    }

    pub(super) fn is_new(&self, topic: &str) -> bool {
        self.new.contains_key(topic)
    }

    /// Returns the new topics whose time has come. The pauses grow with the age of a question.
    pub(super) fn take_turns(&mut self, now: Instant) -> Vec<String> {
        let ready = self.new.iter_mut().filter(|(_, (_, next))| *next <= now);
        let turns = ready.map(|(topic, (first, next))| {
            *next = now + ((now - *first) / 8).min(PAUSE_MAX);
            topic.clone()
        });
        turns.collect()
    }

    /// Returns the end of the segments whose topics this leader has listed.
    pub(super) fn listed(&self, term: u64) -> Position {
        let (then, end) = self.listed;
        if then == term { end } else { 0 }
    }

    /// Adds the `topics` that begin in the segments up to `end`.
    pub(super) fn open_due(&mut self, topics: Vec<String>, term: u64, end: Position) {
        self.due.extend(topics);
        self.listed = (term, self.listed(term).max(end));
    }

    pub(super) fn due(&self) -> BTreeSet<String> {
        self.due.clone()
    }

    pub(super) fn close(&mut self, topic: &str, groups: BrokerGroups, now: Instant) {
        self.new.remove(topic);
        self.due.remove(topic);
        self.answered.insert(topic.into(), (groups, now));
    }

    /// Returns whether there are `groups` to ask about `topic`, and the last answer is older than
    /// `lifetime`, or has come from other broker groups.
    pub(super) fn is_outdated(
        &self,
        topic: &str,
        groups: &BrokerGroups,
        lifetime: Duration,
    ) -> bool {
        match self.answered.get(topic) {
            Some((asked, _)) if asked != groups => true,
            Some((_, at)) if at.elapsed() < lifetime => false,
            _ => !groups.is_empty(),
        }
    }

    pub(super) fn note_outage(&mut self) {
        self.answered.clear();
        self.returned = None;
    }

    /// Drops the answers about all but the given topics, which are sorted.
    pub(super) fn retain_answers(&mut self, topics: &[String]) {
        self.answered
            .retain(|topic, _| topics.binary_search(topic).is_ok());
    }
}

/// Returns whether a reader of `topic` in one broker group must read it in all of them.
pub(super) fn is_shared(topic: &str) -> bool {
    group_of(topic).is_none() && !is_system_topic(topic)
}
