//! The ledger: the life of every message, and the invariants I-28 to I-32.
//!
//! `arrivals` follows a message from its send to its queue, and `groups` from there to each
//! consumer group. The observer reports a log entry at least one step before a client can receive a
//! response that depends on the entry. The checks rely on this order.

mod arrivals;
mod dead_letters;
mod groups;
mod grpc;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use quorumlog_drills::wire::Record;

use super::clocks::Clocks;
use super::grpc_messages::GrpcMessages;
use super::message::Message;
use super::obligation::Obligation;
use super::plan::{Action, Group, QUEUES, Retention};
use crate::check::counts::Counters;
use crate::check::verdict::{Violation, violated};
use crate::driver::Phase;
use crate::trace::Trace;

pub(super) const DROPPED: &str = "I-28 no message is dropped";
const UNWANTED: &str = "I-28 no message is delivered after its end";
const EARLY: &str = "I-29 no message is delivered early";
pub(super) const LAG: &str = "I-30 the lag equals the number of unconsumed messages";
pub(super) const UNBOUNDED: &str = "I-31 the state and the log stay within their bounds";

/// Permitted difference in milliseconds between two nodes' estimates of log time. A node learns log
/// time from a peer's message, which takes up to two steps.
const LOG_TOLERANCE_MS: u64 = 250;

/// A message's number, which is also its body.
pub(super) type MessageId = usize;

/// Returns the number of the message in a record of the topic, or in a copy of such a record.
pub(super) fn id_of(record: &Record) -> MessageId {
    let id = str::from_utf8(&record.body).ok();
    id.and_then(|id| id.trim_end().parse().ok())
        .expect("a message's body is its number")
}

/// The offsets of the queues of the topic that [`Group::Pull`] has not consumed.
#[derive(Default)]
pub(super) struct PullBacklog {
    pub offsets: Vec<(i64, i64)>,
    /// The time of the last change of `offsets`.
    pub changed_ms: u64,
}

/// A waiting dead letter, and the requests that have named it.
#[derive(Debug)]
struct DeadLetter {
    id: MessageId,
    /// Position in the commit log.
    position: i64,
    may_be_resent: bool,
    may_be_purged: bool,
}

/// State that the driver, the observer and the clients share.
pub(super) struct Ledger {
    /// Simulated time in milliseconds.
    pub now_ms: u64,
    pub phase: Phase,
    pub clocks: Clocks,
    pub counts: Counters,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The log positions between which messages are retained.
    pub log: (u64, u64),
    /// The log position below which retention has deleted the messages, or is about to.
    pub expired: u64,
    pub pull_backlog: PullBacklog,
    pub grpc: GrpcMessages,
    /// The number of queues that producers use.
    pub queues: i32,
    /// Whether [`Group::Pop`] has been switched to pull.
    pub has_switched: bool,
    retention: Retention,
    messages: Vec<Message>,
    obligations: BTreeMap<(Group, MessageId), Obligation>,
    /// The waiting dead letters, by group and queue offset.
    dead_letters: BTreeMap<(Group, i64), DeadLetter>,
    /// The operator actions that have begun.
    actions: Vec<Action>,
    /// The action that may take effect at any moment.
    running: Option<Action>,
    trace: Arc<Trace>,
}

impl Ledger {
    pub fn new(retention: Retention, trace: Arc<Trace>) -> Ledger {
        Ledger {
            now_ms: 0,
            phase: Phase::Setup,
            clocks: Clocks::default(),
            counts: Counters::default(),
            violation: None,
            log: (0, 0),
            expired: 0,
            pull_backlog: PullBacklog::default(),
            grpc: Default::default(),
            queues: QUEUES,
            has_switched: false,
            retention,
            messages: Vec::new(),
            obligations: BTreeMap::new(),
            dead_letters: BTreeMap::new(),
            actions: Vec::new(),
            running: None,
            trace,
        }
    }

    /// Appends a line to the trace.
    pub fn note(&self, line: impl Display) {
        self.trace.note(line);
    }

    /// Records a violation, unless there is an earlier one.
    pub fn violate(&mut self, invariant: &str, evidence: impl Display) {
        let evidence = format!("at {} ms: {evidence}", self.now_ms);
        self.violation = self
            .violation
            .take()
            .or(violated(invariant, evidence).err());
    }

    /// Records that the operator is about to send the requests of an action.
    pub fn begin(&mut self, action: Action) {
        self.note(format_args!("operator begins {action:?}"));
        self.actions.push(action);
        self.running = Some(action);
        self.apply_action();
    }

    /// Records that the running action has taken effect, and cannot take effect again.
    pub fn end(&mut self) {
        self.note("operator is done");
        match self.running.take() {
            Some(Action::Resize(queues)) => self.queues = queues,
            Some(Action::Recreate) => self.queues = QUEUES,
            Some(Action::SwitchToPull) => self.has_switched = true,
            _ => {}
        }
    }

    /// Waives what the running action may do to the messages that exist now.
    pub fn apply_action(&mut self) {
        let Some(action) = self.running else { return };
        for ((group, _), obligation) in &mut self.obligations {
            let skips = action == Action::Recreate || action == Action::Skip(*group);
            obligation.may_repeat |= skips || action == Action::Rewind(*group);
            // A reset does not rewind a group to a message that retention has deleted.
            let is_deleted = (obligation.original.position as u64) < self.expired;
            if skips || (obligation.may_repeat && is_deleted) {
                obligation.release(self.now_ms);
            }
        }
        if action == Action::Recreate {
            self.waive_due_messages();
        }
    }

    /// Describes a message that has not reached its queue or one of its groups, if there is one.
    pub fn undelivered(&self) -> Option<String> {
        let mut obligations = self.obligations.iter();
        let open = obligations.find(|(_, obligation)| obligation.is_open());
        let open = open.map(|((group, id), owed)| format!("m{id} is owed to {group:?}: {owed:?}"));
        open.or_else(|| self.grpc.undelivered()).or_else(|| {
            let id = (0..self.messages.len()).find(|id| self.is_awaited(*id))?;
            Some(format!("m{id} has not arrived: {:?}", self.messages[id]))
        })
    }
}
