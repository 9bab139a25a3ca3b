//! The write stream: the one queue through which every write of this node's clients reaches the
//! log.
//!
//! 1. A write joins the lane of its connection, and leaves it when its share has room (`shares`).
//! 2. The node opens a *pass* at the leader, which may be the node itself. The leader confirms that
//!    it can propose, and that the node's session is open.
//! 3. The node gives each write a [`WriteId`], and sends the writes in the order of their numbers.
//!    Each transmission of a write is an *attempt*.
//! 4. After any doubt, the pass ends. The next pass starts again at the oldest open write.
//!
//! Apply makes the repetition safe: see `store::state::sessions`. This module decides only what the
//! client is told. A write is *in doubt* while an attempt is in flight, and for good once an
//! attempt is lost. A write in doubt is never refused. It ends with the outcome from apply, or as
//! unknown after its deadline.
//!
//! This module performs no I/O. `router::sender` drives it, and `router::writes` is the leader's
//! side.

mod shares;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use quorumlog_api::{ClientRequest, Failure, Outcome, RequestKind, Responder};
use quorumlog_limits::Permit;
use quorumlog_raft::group::Pauses;
use quorumlog_raft::thresholds::PAUSED_AFTER;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_runtime::timing::TimedMutex;
use quorumlog_store::{Deadline, OPEN_NUMBERS_MAX, WriteId};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

pub(super) use self::shares::Delays;
use self::shares::{
    Demand, LaneDecision, OUTCOME_BYTES_MAX, Path, ROUND_WRITES, Usage, WriteLanes,
};
use super::request::{RESPONSE_MARGIN, Request};

/// The size in bytes up to which only the length of the window bounds an outcome.
const SMALL_OUTCOME_BYTES: usize = 512;
/// The size in bytes with which a smaller request counts.
const REQUEST_BYTES_MIN: usize = 256;

/// Identifies a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PassId {
    pub session: u64,
    pub number: u64,
}

/// The reason why no write can enter the log now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stall {
    /// The refusal for the writes that have waited for too long.
    pub refusal: Failure,
    /// Whether the condition is unlikely to end before a client times out.
    pub is_lasting: bool,
}

/// The result of one attempt of a write.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum AttemptResult {
    /// Apply has decided. The outcome covers all attempts.
    Applied(Outcome),
    /// The leader responded without a log entry. The outcome covers only this attempt.
    NotProposed(Outcome),
    /// The attempt had no effect, and must be sent again. Without a reason, it only followed
    /// another such attempt.
    Returned(Option<Stall>),
    /// The attempt may take effect. Holds the reason why its outcome is unknown.
    Lost(String),
}

quorumlog_tagged::tagged!(AttemptResult {
    0 => Applied(outcome),
    1 => NotProposed(outcome),
    2 => Returned(stall),
    3 => Lost(text),
});

/// A write that has no response yet.
pub(super) struct OpenWrite {
    request: Arc<Request>,
    responder: Box<dyn Responder>,
    /// The time for which the write waits for a leader, unless it is in doubt. Without a limit, it
    /// waits until its deadline, even through a lasting stall.
    hold: Option<Duration>,
    /// The write's share of the write queue.
    _permit: Option<Permit>,
    /// The number of attempts without a result.
    in_flight: u32,
    /// The reason why an attempt was lost, or else why the latest attempt was returned.
    failure: Option<Box<Failure>>,
}

/// The writes that have ended, with their outcomes. Responders run after the lock is released.
type Ended = Vec<(OpenWrite, Outcome)>;

/// Names the cause of a refusal for load. The second argument is the arrival of the write.
type Diagnose = Box<dyn Fn(Failure, Instant) -> Failure + Send + Sync>;

pub(super) struct Stream {
    state: TimedMutex<State>,
    pauses: Arc<Pauses>,
    diagnose: Diagnose,
    /// Wakes the sender.
    pub changed: Notify,
    /// Whether the last attempt to open a pass has succeeded.
    pub has_pass: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The latest pass.
    pass: PassId,
    /// The number of the next write to send, or `None` while no pass is open.
    cursor: Option<u64>,
    path: Path,
    /// The number of the first slot of `window`, whose write is open.
    lowest: u64,
    window: VecDeque<Slot>,
    window_max: usize,
    lanes: WriteLanes<OpenWrite>,
    /// The time at which the stream last received an outcome from apply, or learned of a new
    /// leader.
    flowed: Option<Instant>,
    /// Whether an open write may need the clock to end.
    has_stuck_writes: bool,
}

struct Slot {
    write: Option<OpenWrite>,
    client: SocketAddr,
    holds: Usage,
    numbered: Instant,
    /// The bytes that were in flight with this write, or 0 if its time does not show the link's
    /// rate.
    bytes_ahead: usize,
}

impl Slot {
    /// Removes the write, which keeps only its place in the window.
    fn end(&mut self, lanes: &mut WriteLanes<OpenWrite>) -> Option<OpenWrite> {
        let ended = Usage {
            slots: 0,
            outcome_bytes: 0,
            ..self.holds
        };
        (
            self.holds.bytes,
            self.holds.command_bytes,
            self.holds.light_bytes,
        ) = (0, 0, 0);
        lanes.release(self.client, ended);
        self.write.take()
    }
}

impl Stall {
    pub fn new(refusal: Failure) -> Stall {
        Stall {
            refusal,
            is_lasting: false,
        }
    }
}

impl OpenWrite {
    pub fn new(
        request: Request,
        responder: Box<dyn Responder>,
        hold: Option<Duration>,
        permit: Option<Permit>,
    ) -> OpenWrite {
        OpenWrite {
            request: Arc::new(request),
            responder,
            hold,
            _permit: permit,
            in_flight: 0,
            failure: None,
        }
    }

    pub fn deadline(&self) -> Instant {
        self.request.deadline
    }

    pub fn respond(self, outcome: Outcome) {
        self.responder.respond(outcome);
    }

    fn is_lost(&self) -> bool {
        self.failure
            .as_ref()
            .is_some_and(|failure| !failure.is_definite())
    }

    fn is_in_doubt(&self) -> bool {
        self.in_flight > 0 || self.is_lost()
    }

    /// Returns whether another attempt could not get its result in time.
    fn is_expiring(&self, now: Instant) -> bool {
        now + RESPONSE_MARGIN >= self.request.deadline
    }

    /// Returns the failure with which the write ends at `now`, if it must not wait any longer.
    ///
    /// Every attempt in flight gets a result by the deadline. An unknown outcome waits for the
    /// deadline, or a late attempt could take effect behind the client's next write.
    ///
    /// Until `flowed`, the write has waited only for earlier writes. If that time counted, the
    /// shortest stall would refuse the whole backlog of a busy node.
    fn expiry(
        &self,
        now: Instant,
        stall: Option<&Stall>,
        flowed: Option<Instant>,
    ) -> Option<Failure> {
        let held_since = flowed.into_iter().fold(self.request.arrived, Instant::max);
        let ends_hold = |stall: &&Stall| match self.hold {
            Some(hold) => stall.is_lasting || now >= held_since + hold,
            None => now >= self.deadline(),
        };
        // A write in doubt may be in the log, so the stall's refusal could be false.
        if let Some(stall) = stall.filter(ends_hold).filter(|_| !self.is_in_doubt()) {
            return Some(stall.refusal.clone());
        }
        (self.in_flight == 0 && now >= self.request.deadline).then(|| {
            let late = || Failure::Busy("the write timed out before it was proposed".into());
            self.failure.as_deref().cloned().unwrap_or_else(late)
        })
    }

    /// Records the result of an attempt, and returns the outcome if the write ends.
    fn record(
        &mut self,
        result: AttemptResult,
        now: Instant,
        flowed: Option<Instant>,
    ) -> Option<Outcome> {
        assert!(
            self.in_flight > 0,
            "a result without an attempt: {result:?}"
        );
        self.in_flight -= 1;
        let mut stall = None;
        match result {
            AttemptResult::Applied(outcome) => return Some(outcome),
            AttemptResult::NotProposed(outcome) if !self.is_in_doubt() => return Some(outcome),
            // Another attempt may be in the log, so this refusal could be false.
            AttemptResult::NotProposed(_) => {}
            // After a lost attempt, a definite reason must not replace the unknown result.
            AttemptResult::Returned(reason) => stall = reason.filter(|_| !self.is_lost()),
            AttemptResult::Lost(why) => self.failure = Some(Box::new(Failure::Unknown(why))),
        }
        if let Some(stall) = &stall {
            self.failure = Some(Box::new(stall.refusal.clone()));
        }
        self.expiry(now, stall.as_ref(), flowed).map(Err)
    }

    /// Counts a new attempt, and returns its request.
    fn attempt(&mut self) -> Arc<Request> {
        assert!(self.request.id.is_some(), "only a numbered write is sent");
        // Without this mark, the leader could refuse a write that an earlier attempt has stored.
        let is_retry = self.is_in_doubt();
        if self.request.is_retry != is_retry {
            Arc::make_mut(&mut self.request).is_retry = is_retry;
        }
        self.in_flight += 1;
        self.request.clone()
    }

    fn is_send(&self) -> bool {
        self.request.body.kind() == RequestKind::Send
    }

    fn needs(&self) -> Usage {
        let bytes = self.request.wire_bytes.max(REQUEST_BYTES_MIN);
        let command_bytes = if self.is_send() { 0 } else { bytes };
        // The outcome of a command can be as large as its request.
        let outcome_bytes = self.request.outcome_bytes.max(command_bytes);
        Usage {
            slots: 1,
            outcome_bytes: if outcome_bytes > SMALL_OUTCOME_BYTES {
                outcome_bytes.min(OUTCOME_BYTES_MAX / 2)
            } else {
                0
            },
            bytes,
            command_bytes,
            ..Usage::default()
        }
    }
}

impl State {
    fn enqueue(&mut self, write: OpenWrite, push: fn(&mut VecDeque<OpenWrite>, OpenWrite)) {
        self.lanes.add(write.request.caller.address, write, push);
    }

    /// Numbers the next waiting writes that have room, and refuses those that cannot get it in
    /// time. `log_now` is the log time at `now`. Returns whether further writes may have room.
    fn number_waiting(&mut self, now: Instant, log_now: Deadline, ended: &mut Ended) -> bool {
        self.lanes.serve(|mut write, own, total| {
            assert!(!write.is_in_doubt(), "a write in doubt keeps its number");
            let demand = Demand {
                is_send: write.is_send(),
                is_ack: write.request.body.kind() == RequestKind::Ack,
                arrived: write.request.arrived,
                needs: write.needs(),
                own,
                total,
            };
            // The margin also covers differences between the nodes' estimates of log time.
            let left = write.deadline().duration_since(now + RESPONSE_MARGIN);
            let fits_window = demand.fits_window(self.window_max);
            let has_room = fits_window && self.path.has_room_for(&demand, now);
            if !has_room && left > self.path.transit_time(now) {
                return LaneDecision::Waits(write);
            }
            // If this write were sent, it would expire on the way, and its result would be unknown.
            if !has_room || self.path.is_too_slow_for(&demand, left, now) {
                self.path.record_refusal(now);
                ended.push((write, Err(lack_of_room(fits_window))));
                return LaneDecision::Left(Usage::default());
            }
            Arc::make_mut(&mut write.request).id = Some(WriteId {
                session: self.pass.session,
                number: self.lowest + self.window.len() as u64,
                lowest: self.lowest,
                deadline: Deadline {
                    ms: log_now.ms + left.as_millis() as i64,
                    ..log_now
                },
            });
            self.path.last_send = demand.is_send.then_some(now).or(self.path.last_send);
            let holds = Usage {
                light_bytes: if demand.is_light() {
                    demand.needs.bytes
                } else {
                    0
                },
                ..demand.needs
            };
            self.window.push_back(Slot {
                client: write.request.caller.address,
                write: Some(write),
                holds,
                numbered: now,
                bytes_ahead: demand.bytes_ahead(),
            });
            LaneDecision::Left(holds)
        })
    }

    /// Moves the start of the window to the oldest open write.
    fn advance(&mut self) {
        while let Some(slot) = self.window.pop_front_if(|slot| slot.write.is_none()) {
            self.lowest += 1;
            self.lanes.release(slot.client, slot.holds);
        }
        let slots = self.window.len() as u64;
        let held = self.lanes.slots() as u64;
        assert_eq!(slots, held, "every slot is held by a lane");
        assert!(slots <= OPEN_NUMBERS_MAX, "the window has {slots} slots");
        let cursor = self.cursor;
        let end = self.lowest + slots;
        assert!(cursor <= Some(end), "the cursor {cursor:?} is beyond {end}");
    }
}

impl Stream {
    /// Creates an empty stream. `session` must be random. `diagnose` runs without the lock.
    pub fn new(
        session: u64,
        pauses: Arc<Pauses>,
        diagnose: impl Fn(Failure, Instant) -> Failure + Send + Sync + 'static,
    ) -> Stream {
        let state = State {
            pass: PassId { session, number: 0 },
            lowest: 1,
            window_max: OPEN_NUMBERS_MAX as usize,
            ..State::default()
        };
        Stream {
            state: TimedMutex::new(state),
            pauses,
            diagnose: Box::new(diagnose),
            changed: Notify::new(),
            has_pass: AtomicBool::new(false),
        }
    }

    #[cfg(test)]
    pub fn set_window_max(&self, writes: usize) {
        self.state.lock().window_max = writes;
    }

    /// Returns whether a new write needs only room to reach this node's proposer.
    pub fn flows_locally(&self) -> bool {
        let state = self.state.lock();
        state.path.is_local && state.cursor.is_some() && !state.has_stuck_writes
    }

    /// Returns whether writes have recently failed because the way to the leader of `term` is narrow.
    pub fn sheds(&self, term: u64) -> bool {
        self.state.lock().path.sheds(term, Instant::now())
    }

    /// Sets the delays for which the bytes in flight must allow.
    pub fn set_delays(&self, delays: Delays) {
        self.state.lock().path.delays = delays;
    }

    /// Returns the total time for which threads have waited for the stream's lock.
    pub fn lock_waits(&self) -> Duration {
        self.state.waited()
    }

    /// Returns whether no write is open.
    pub fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.window.is_empty() && state.lanes.is_empty()
    }

    /// Returns whether [`Stream::expire`] and [`Stream::take`] must be called periodically during a
    /// pass.
    pub fn needs_ticks(&self) -> bool {
        let state = self.state.lock();
        state.has_stuck_writes || !state.lanes.is_empty()
    }

    /// Counts a call to the leader that begins (1) or ends (-1).
    pub fn count_call(&self, kind: RequestKind, change: isize) {
        let calls = &mut self.state.lock().path.calls[usize::from(kind == RequestKind::Send)];
        *calls = calls.checked_add_signed(change).expect("the call began");
    }

    pub fn push(&self, write: OpenWrite) {
        self.state.lock().enqueue(write, VecDeque::push_back);
        self.changed.notify_one();
    }

    /// Ends the current pass, and returns the id for the next one.
    pub fn next_pass(&self) -> PassId {
        let mut state = self.state.lock();
        state.cursor = None;
        state.pass.number += 1;
        state.pass
    }

    /// Lets the writes wait anew, because a new leader needs a few round trips to take over.
    pub fn restart_holds(&self) {
        self.state.lock().flowed = Some(Instant::now());
    }

    /// Starts the latest pass at the oldest open write, at the leader of `term`.
    pub fn begin_pass(&self, term: u64, is_local: bool) {
        let mut state = self.state.lock();
        state.path.follow(term, Instant::now());
        (state.cursor, state.path.is_local) = (Some(state.lowest), is_local);
        state
            .window
            .iter_mut()
            .for_each(|slot| slot.bytes_ahead = 0);
    }

    /// Appends the next attempts of the pass to `attempts`. Each must get one call of
    /// [`Stream::record`]. Returns false if the pass has ended.
    pub fn take(&self, now: Instant, log_now: Deadline, attempts: &mut Vec<Arc<Request>>) -> bool {
        let mut guard = self.state.lock();
        let mut ended = Ended::new();
        let state = &mut *guard;
        let Some(cursor) = state.cursor else {
            return false;
        };
        let has_more = state.number_waiting(now, log_now, &mut ended);
        let start = cursor.saturating_sub(state.lowest) as usize;
        let end = state.window.len().min(start + ROUND_WRITES);
        let slots = state.window.range_mut(start..end);
        for write in slots.filter_map(|slot| slot.write.as_mut()) {
            // A new attempt could get no result in time, and would put the write in doubt.
            if write.is_expiring(now) {
                state.has_stuck_writes = true;
            } else {
                attempts.push(write.attempt());
            }
        }
        // Fault injection: sends the open writes again in reverse order.
        if sabotage::on(Sabotage::OrderUnchecked) && attempts.iter().any(|attempt| attempt.is_retry)
        {
            attempts.reverse();
        }
        state.cursor = Some(state.lowest + end as u64);
        if has_more || end < state.window.len() {
            self.changed.notify_one();
        }
        drop(guard);
        self.give_up(ended);
        true
    }

    /// Records the result of the attempt of write `number` that was sent in `pass`.
    pub fn record(&self, pass: PassId, number: u64, result: AttemptResult) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        // Numbers belong to a session, so a late result could otherwise end an unrelated write.
        let at = number
            .checked_sub(state.lowest)
            .filter(|_| pass.session == state.pass.session);
        let slot = at.and_then(|at| state.window.get_mut(at as usize));
        // Another attempt may have ended the write.
        let Some(slot) = slot else { return };
        let Some(write) = &mut slot.write else { return };
        let now = Instant::now();
        if matches!(result, AttemptResult::Applied(_)) && !sabotage::on(Sabotage::HoldFromArrival) {
            state.flowed = Some(now);
        }
        state.path.last_send.take_if(|_| write.is_send());
        let needs_attempt = matches!(result, AttemptResult::Returned(_) | AttemptResult::Lost(_));
        // The attempt must be sent again before its successors, which takes a new pass. A result
        // from an earlier pass would end the pass that is already repeating the attempt.
        let ends_pass = needs_attempt && pass == state.pass && !write.is_expiring(now);
        match &result {
            // The time of a pause would pass for an overload, and refuse the next burst.
            _ if now - slot.numbered >= PAUSED_AFTER && self.pauses.has_just_resumed() => {}
            AttemptResult::Applied(Ok(_)) => {
                state.path.measure(slot.bytes_ahead, slot.numbered, now)
            }
            _ if write.is_expiring(now) => state.path.record_expiry(slot.numbered, now),
            _ => {}
        }
        let ended = write.record(result, now, state.flowed);
        let ended = ended.and_then(|outcome| Some((slot.end(&mut state.lanes)?, outcome)));
        state.cursor = state.cursor.filter(|_| !ends_pass);
        state.has_stuck_writes |= ended.is_none();
        state.advance();
        if ends_pass || state.has_stuck_writes || !state.lanes.is_empty() {
            self.changed.notify_one();
        }
        drop(guard);
        if let Some((write, outcome)) = ended {
            self.respond(write, outcome);
        }
    }

    /// Ends the writes that must not wait any longer. `stall` is the reason why no pass can open.
    pub fn expire(&self, now: Instant, stall: Option<&Stall>) {
        let mut guard = self.state.lock();
        let mut ended = Ended::new();
        let state = &mut *guard;
        state.lanes.retain(|write| {
            let Some(failure) = write.expiry(now, stall, state.flowed) else {
                return Some(write);
            };
            ended.push((write, Err(failure)));
            None
        });
        state.has_stuck_writes = false;
        for slot in &mut state.window {
            let Some(write) = &slot.write else { continue };
            match write.expiry(now, stall, state.flowed) {
                Some(failure) => ended.extend(
                    slot.end(&mut state.lanes)
                        .map(|write| (write, Err(failure))),
                ),
                None => state.has_stuck_writes |= write.in_flight == 0,
            }
        }
        state.advance();
        drop(guard);
        self.give_up(ended);
    }

    /// Continues in a new session, because the replicated state no longer has the old one. Returns
    /// the writes in doubt, whose outcomes will stay unknown. The other writes get new numbers.
    pub fn replace_session(&self) -> Vec<OpenWrite> {
        let state = &mut *self.state.lock();
        (state.pass.session, state.cursor) = (state.pass.session.wrapping_add(1), None);
        let open = state
            .window
            .iter_mut()
            .filter_map(|slot| slot.end(&mut state.lanes));
        let (in_doubt, others): (Vec<_>, Vec<_>) = open.partition(OpenWrite::is_in_doubt);
        state.advance();
        assert!(state.window.is_empty(), "no number outlives its session");
        // These writes are older than all waiting ones, and must keep their order.
        for write in others.into_iter().rev() {
            state.enqueue(write, VecDeque::push_front);
        }
        in_doubt
    }

    /// Responds to writes that have ended without a result from the leader.
    fn give_up(&self, ended: Ended) {
        for (write, outcome) in ended {
            let is_refused = outcome.as_ref().is_err_and(Failure::is_definite);
            assert!(
                !(is_refused && write.is_in_doubt()),
                "in doubt: {outcome:?}"
            );
            self.respond(write, outcome);
        }
    }

    fn respond(&self, write: OpenWrite, outcome: Outcome) {
        let outcome = match outcome {
            Err(vague @ (Failure::Busy(_) | Failure::NoQuorum(_))) => {
                Err((self.diagnose)(vague, write.request.arrived))
            }
            // The refusal of another write can become the response to a peer.
            Err(full @ (Failure::DiskFull { .. } | Failure::ReplicasFull))
                if matches!(write.request.body, ClientRequest::Send(_)) =>
            {
                Err((self.diagnose)(full, write.request.arrived))
            }
            outcome => outcome,
        };
        write.respond(outcome);
    }
}

/// Returns the refusal of a write that has not been sent.
fn lack_of_room(fits_window: bool) -> Failure {
    let why = match fits_window {
        true => "the write cannot reach the log in time",
        false => "an earlier write has no outcome yet",
    };
    Failure::Busy(format!("the write queue is full: {why}"))
}

#[cfg(test)]
mod tests;
