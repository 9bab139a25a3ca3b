//! The requests and the observed states of a run, and the invariants that they must satisfy.
//!
//! All events get ascending ticks. The driver observes the committed state between two steps, so
//! each observation is a read without a duration.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use quorumlog_drills::wire::{Frame, Record};
use quorumlog_store::Store;
use todc_utils::{Action, WGLChecker};

use super::model::{ABSENT, Answer, Effect, Operation, Register, Value};
use super::objects::Object;
use super::pops::Pop;
use super::pulls::Pulls;
use super::transactions::End;
use crate::check::counts::Counters;
use crate::check::verdict::{Verdict, violated};
use crate::driver::Phase;
use crate::trace::Trace;

const ONCE: &str = "I-33 a write takes effect at most once and as its response says";
const ORDER: &str = "I-34 the writes of a connection take effect in order";
const NUMBER: &str = "I-35 no write is refused for its number";
const PAUSE: &str = "I-68 an admin write that has waited for a long pause does not succeed";
/// The length of a pause after which a node must refuse admin writes, in ms. It includes a margin
/// for the resolution of the node's measurement.
const LONG_PAUSE_MS: u64 = 2200;
/// A node may read a request long after its pause if more requests of the connection precede it.
const AHEAD_MAX: usize = 4;
/// The time after the loss of its connection by which the deadline of a request has passed, in ms.
const DEADLINE_MS: u64 = 3000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Subject {
    /// A send. Its key is the number of the request.
    Send,
    /// A change of an object, and whether it is ordered.
    Change(Object, Effect, bool),
}

struct Request {
    node: SocketAddr,
    connection: usize,
    subject: Subject,
    called: Moment,
    returned: Moment,
    answer: Answer,
    response: Option<Frame>,
    /// Whether the request was sent during a long pause of its node.
    has_waited: bool,
}

#[derive(Clone, Copy, Debug)]
struct Moment {
    tick: u64,
    ms: u64,
}

/// The observations of one object.
#[derive(Default)]
struct Observed {
    values: Vec<(u64, Value)>,
    /// Whether a request for the object has returned since the last observation.
    is_due: bool,
}

pub(super) struct History {
    pub phase: Phase,
    pub now_ms: u64,
    /// Number of connections so far.
    pub connections: usize,
    pub counts: Counters,
    pub pulls: Pulls,
    pub pops: Vec<Pop>,
    /// The requests that have tried to end each transaction.
    pub transactions: Vec<Vec<End>>,
    /// The first violation that an observation of `pulls` has found.
    pub pull_order: Verdict,
    /// The first failure or long delay of a well-behaved client in a run without faults.
    pub isolation: Verdict,
    /// The time at which a request has last ended without a response.
    pub unanswered_ms: Option<u64>,
    /// The time at which the current pause of each paused node began.
    paused_since_ms: BTreeMap<SocketAddr, u64>,
    ticks: u64,
    requests: Vec<Request>,
    observed: [Observed; Object::ALL.len()],
    /// The applied index of the latest observation.
    applied: u64,
    pub trace: Arc<Trace>,
}

impl Request {
    /// Returns whether `later` began when this request could no longer enter the log.
    fn precedes(&self, later: &Request) -> bool {
        match self.response {
            Some(_) => self.returned.tick < later.called.tick,
            None => self.returned.ms + DEADLINE_MS < later.called.ms,
        }
    }
}

impl History {
    pub fn new(trace: Arc<Trace>) -> History {
        History {
            phase: Phase::Setup,
            now_ms: 0,
            connections: 0,
            counts: Counters::default(),
            pulls: Pulls::default(),
            pops: Vec::new(),
            transactions: Vec::new(),
            pull_order: Ok(()),
            isolation: Ok(()),
            unanswered_ms: None,
            paused_since_ms: BTreeMap::new(),
            ticks: 0,
            requests: Vec::new(),
            observed: Default::default(),
            applied: 0,
            trace,
        }
    }

    fn now(&mut self) -> Moment {
        self.ticks += 1;
        Moment {
            tick: self.ticks,
            ms: self.now_ms,
        }
    }

    /// Returns the number that the next request gets.
    pub fn next_request(&self) -> usize {
        self.requests.len()
    }

    /// Records the start of a request, and returns its number.
    pub fn call(&mut self, node: SocketAddr, connection: usize, subject: Subject) -> usize {
        let (number, called) = (self.next_request(), self.now());
        self.trace
            .note(format_args!("#{number} on {connection}: {subject:?}"));
        self.requests.push(Request {
            node,
            connection,
            subject,
            called,
            returned: called,
            answer: Answer::Unknown,
            response: None,
            has_waited: false,
        });
        number
    }

    pub fn complete(&mut self, number: usize, answer: Answer, response: Option<Frame>) {
        self.trace.note(format_args!("#{number} {answer:?}"));
        self.counts.add(match answer {
            Answer::Done | Answer::Denied => "acknowledged",
            Answer::Refused => "refused",
            Answer::Unknown if response.as_ref().is_some_and(|frame| frame.code == 0) => {
                "unregistered"
            }
            Answer::Unknown => "unknown",
        });
        let returned = self.now();
        let request = &mut self.requests[number];
        (request.returned, request.answer, request.response) = (returned, answer, response);
        for (object, observed) in Object::ALL.iter().zip(&mut self.observed) {
            observed.is_due |= matches!(request.subject, Subject::Change(of, ..) if of == *object);
        }
    }

    /// Returns whether every request without a response is past its deadline.
    pub fn are_deadlines_past(&self) -> bool {
        self.unanswered_ms
            .is_none_or(|ms| ms + DEADLINE_MS < self.now_ms)
    }

    /// Reads the objects, unless an earlier observation has seen a later state.
    pub fn observe(&mut self, store: &Store) {
        if store.applied_index() >= self.applied && self.pull_order.is_ok() {
            self.pull_order = self.pulls.observe(store, &mut self.counts);
        }
        let is_due = self.observed.iter().any(|observed| observed.is_due);
        if store.applied_index() < self.applied + u64::from(!is_due) {
            return;
        }
        self.applied = store.applied_index();
        let tick = self.now().tick;
        for (object, observed) in Object::ALL.iter().zip(&mut self.observed) {
            let value = object.value_in(store);
            let before = observed.values.last().map_or(ABSENT, |(_, value)| *value);
            if std::mem::take(&mut observed.is_due) || value != before {
                self.trace.note(format_args!("{object:?} is {value}"));
                observed.values.push((tick, value));
            }
        }
    }

    /// Records whether a node was paused during the latest step.
    pub fn observe_pause(&mut self, node: SocketAddr, is_paused: bool) {
        if !is_paused {
            self.paused_since_ms.remove(&node);
            return;
        }
        let since_ms = *self.paused_since_ms.entry(node).or_insert(self.now_ms);
        if self.now_ms - since_ms >= LONG_PAUSE_MS {
            let newest = self.requests.iter_mut().rev();
            for request in newest.take_while(|request| request.called.ms >= since_ms) {
                request.has_waited |= request.node == node;
            }
        }
    }

    /// Checks that no change of a topic or a group has succeeded after it waited for a long pause.
    /// I-33 shows that the refused changes had no effect.
    pub fn check_pauses(&mut self) -> Verdict {
        for (number, request) in self.requests.iter().enumerate() {
            let is_admin = matches!(
                request.subject,
                Subject::Change(Object::Topic | Object::Group, ..)
            );
            let ahead = self.requests[..number].iter().filter(|earlier| {
                earlier.connection == request.connection
                    && earlier.returned.tick > request.called.tick
            });
            if is_admin && request.has_waited && ahead.count() <= AHEAD_MAX {
                self.counts.add("admin_writes_in_pauses");
                if request.answer == Answer::Done {
                    return violated(PAUSE, format!("#{number} at {}", request.node));
                }
            }
        }
        Ok(())
    }

    /// Checks I-33 to I-35, given the messages of the queue. The evidence names every violation.
    pub fn check(&self, records: &[Record]) -> Verdict {
        let mut verdicts = vec![self.check_sends(records)];
        verdicts.extend((0..Object::ALL.len()).map(|at| self.check_object(at)));
        verdicts.extend([self.check_send_order(records), self.check_refusals()]);
        let violations: Vec<_> = verdicts.into_iter().filter_map(Result::err).collect();
        let Some(first) = violations.first() else {
            return Ok(());
        };
        let lines = violations.iter();
        let lines =
            lines.map(|violation| format!("{}: {}", violation.invariant, violation.evidence));
        violated(&first.invariant, lines.collect::<Vec<_>>().join("\n"))
    }

    fn sends(&self) -> impl Iterator<Item = (usize, &Request)> {
        let requests = self.requests.iter().enumerate();
        requests.filter(|(_, request)| matches!(request.subject, Subject::Send))
    }

    fn check_sends(&self, records: &[Record]) -> Verdict {
        let mut stored: BTreeMap<usize, Vec<i64>> = BTreeMap::new();
        for record in records {
            stored
                .entry(number_of(record))
                .or_default()
                .push(record.offset);
        }
        for (number, send) in self.sends() {
            let offsets = stored.remove(&number).unwrap_or_default();
            let reported = send
                .response
                .as_ref()
                .and_then(|frame| frame.number("queueOffset"));
            let holds = match send.answer {
                Answer::Unknown => offsets.len() <= 1,
                _ => offsets == reported.as_slice(),
            };
            if !holds {
                let answer = send.answer;
                let evidence =
                    format!("send #{number}: {answer:?} {reported:?}, is at {offsets:?}");
                return violated(ONCE, evidence);
            }
        }
        Ok(())
    }

    /// Checks that no message is stored behind a later message of its connection, or behind a
    /// message whose send began after its response.
    fn check_send_order(&self, records: &[Record]) -> Verdict {
        let (mut of_connections, mut latest) = (BTreeMap::new(), 0);
        for number in records.iter().map(number_of) {
            let send = &self.requests[number];
            let of_connection = of_connections.insert(send.connection, number);
            let overtaker = of_connection
                .filter(|other| *other > number)
                .or(Some(latest).filter(|latest| send.precedes(&self.requests[*latest])));
            if let Some(overtaker) = overtaker {
                return violated(ORDER, format!("send #{number} is behind #{overtaker}"));
            }
            latest = latest.max(number);
        }
        Ok(())
    }

    fn check_refusals(&self) -> Verdict {
        let is_overtaken = |response: &Frame| response.remark_text().contains("overtaken");
        let mut responses = self.requests.iter().map(|request| &request.response);
        match responses.position(|response| response.as_ref().is_some_and(is_overtaken)) {
            Some(number) => violated(NUMBER, format!("#{number}")),
            None => Ok(()),
        }
    }

    /// Returns the tick by which a request has taken effect, if it ever does. An unknown outcome is
    /// decided when a later write is acknowledged.
    fn decided(&self, request: &Request) -> u64 {
        if request.answer != Answer::Unknown {
            return request.returned.tick;
        }
        let later = self
            .sends()
            .map(|(_, send)| send)
            .filter(|send| send.answer == Answer::Done && request.precedes(send));
        let ticks = later.map(|send| send.returned.tick);
        ticks.min().unwrap_or(u64::MAX)
    }

    /// Checks that the history of an object is linearizable in the order of each connection.
    fn check_object(&self, at: usize) -> Verdict {
        if self.is_linearizable(at) {
            return Ok(());
        }
        violated(ONCE, format!("{:?} is not linearizable", Object::ALL[at]))
    }

    fn is_linearizable(&self, at: usize) -> bool {
        let observation = |&(tick, value)| {
            let (effect, answer, place) = (Effect::Observe(value), Answer::Done, None);
            (
                tick..=tick,
                Operation {
                    effect,
                    answer,
                    place,
                },
            )
        };
        let mut operations: Vec<_> = self.observed[at].values.iter().map(observation).collect();
        let mut counts = BTreeMap::new();
        for request in &self.requests {
            if let Subject::Change(object, effect, is_ordered) = request.subject
                && object == Object::ALL[at]
                && request.answer != Answer::Refused
            {
                let place = is_ordered.then(|| {
                    let count = counts.entry(request.connection).or_default();
                    (request.connection, std::mem::replace(count, *count + 1))
                });
                let (ticks, answer) = (request.called.tick..=self.decided(request), request.answer);
                operations.push((
                    ticks,
                    Operation {
                        effect,
                        answer,
                        place,
                    },
                ));
            }
        }
        let mut actions = Vec::new();
        for (process, (ticks, operation)) in operations.into_iter().enumerate() {
            actions.push((*ticks.start(), (process, Action::Call(operation))));
            actions.push((*ticks.end(), (process, Action::Response(operation))));
        }
        actions.sort_by_key(|(tick, _)| *tick);
        let actions: Vec<_> = actions.into_iter().map(|(_, action)| action).collect();
        actions.is_empty()
            || WGLChecker::<Register>::is_linearizable(todc_utils::History::from_actions(actions))
    }
}

fn number_of(record: &Record) -> usize {
    let number = record.key().and_then(|key| key.parse().ok());
    number.expect("the key of a message is the number of its request")
}
