//! The task that opens the passes of this node's write stream and sends its writes to the leader.
//! `stream` describes the protocol.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumlog_api::Failure;
use quorumlog_limits::Pacer;
use quorumlog_raft::{CallError, NodeId, View};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_runtime::tasks::detach;
use tokio::task::{coop, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

use super::pass::Pass;
use super::shape::Shape;
use super::state::{Router, begin};
use super::writes::AttemptOrigin;
use crate::routing::forwarding::wire::{self, OpenPass};
use crate::routing::request::Request;
use crate::routing::stream::{AttemptResult, PassId, Stall};
use crate::routing::{Routing, wait_for_change};

/// The interval at which open writes expire, and at which a pass is tried again while writes wait.
const TICK: Duration = Duration::from_millis(10);
/// The interval at which a pass is tried again while no write waits.
const IDLE_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The time without a response after which the opening of a pass can count as a stall.
const OPENS_WITHIN: Duration = Duration::from_millis(200);

pub(super) struct Sender<N: 'static> {
    router: Arc<Router<N>>,
    /// This node's session in the replicated state, as last reported.
    replaces: Option<u64>,
}

impl<N: Send + Sync> Sender<N> {
    /// Runs passes until the task is stopped.
    pub async fn run(router: Arc<Router<N>>) {
        let routing = router.routing.clone();
        let replaces = routing.store.session_of(routing.node());
        let mut sender = Sender { router, replaces };
        let mut view = routing.group.view();
        let mut led_term = None;
        loop {
            let (leader, term) = leadership_of(&view.borrow_and_update());
            // A refusal during the takeover would report missing replicas while a majority works.
            if leader.is_some()
                && led_term.replace(term) != Some(term)
                && !sabotage::on(Sabotage::TakeoverRefuses)
            {
                routing.stream.restart_holds();
            }
            // Without a leader, this node's own gate supplies the reason.
            let target = leader.unwrap_or(routing.node());
            let is_replaced = async {
                let is_other = |view: &View| leadership_of(view) != (leader, term);
                if view.wait_for(is_other).await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                () = is_replaced => continue,
                () = sender.pass(target) => {}
            }
            if routing.stream.is_empty() {
                tokio::select! {
                    biased;
                    () = routing.stream.changed.notified() => {}
                    () = wait_for_change(&mut view, IDLE_RETRY_INTERVAL) => {}
                }
            } else {
                wait_for_change(&mut view, TICK).await;
            }
        }
    }

    /// Opens a pass at `leader`, and sends writes until a doubt ends the pass.
    async fn pass(&mut self, leader: NodeId) {
        let router = self.router.clone();
        let stream = &router.routing.stream;
        let id = stream.next_pass();
        let stall_while_opening = async {
            // A call to a dead leader first waits for a connection, which would delay each refusal.
            let begun = Instant::now();
            while begun.elapsed() < OPENS_WITHIN && !router.routing.has_lost_majority() {
                sleep(TICK).await;
            }
            let why = format!("{} does not respond", router.routing.names.of(leader));
            loop {
                let slow = Failure::Busy(why.clone());
                match router.routing.diagnose(slow, Instant::now()) {
                    // The leader works, so the writes may wait until their deadlines.
                    Failure::Busy(_) => stream.expire(Instant::now(), None),
                    shortage => router.expire_writes(Stall::new(shortage)),
                }
                sleep(TICK).await;
            }
        };
        let opened = tokio::select! {
            biased;
            opened = self.open(leader, id) => opened,
            never = stall_while_opening => never,
        };
        stream.has_pass.store(opened.is_ok(), Ordering::Relaxed);
        match opened {
            Ok(()) => self.send_all(leader, id).await,
            Err(stall) => router.expire_writes(stall),
        }
    }

    /// Asks `leader` to open a pass, and this node's session if that is necessary.
    #[expect(clippy::disallowed_methods, reason = "ends with one timer")]
    async fn open(&mut self, leader: NodeId, pass: PassId) -> Result<(), Stall> {
        let routing = &self.router.routing;
        let replaces = self.replaces;
        let open = OpenPass { pass, replaces };
        let asked_ms = routing.group.env().clock.boot_ms();
        let is_local = leader == routing.node();
        let opened = if is_local {
            self.router.open_pass(leader, open).await?
        } else {
            let opened = routing.forwarding.open_pass(leader, open).await;
            opened.map_err(|error| unsent(&routing.names.of(leader), &error))??
        };
        self.replaces = opened.session;
        if replaces == Some(pass.session) && opened.session != replaces {
            for write in routing.stream.replace_session() {
                detach(async move {
                    sleep_until(write.deadline()).await;
                    let why = "the group no longer has this node's session";
                    write.respond(Err(Failure::Unknown(why.into())));
                });
            }
        }
        // The deadlines of the pass must be in the leader's log time.
        let has_time = opened
            .log_time
            .is_some_and(|time| is_local || routing.clock.adopt(time, asked_ms));
        if opened.session == Some(pass.session) && has_time {
            Ok(())
        } else {
            Err(Stall::new(self.router.no_leader()))
        }
    }

    async fn send_all(&self, leader: NodeId, id: PassId) {
        let router = &self.router;
        let routing = &self.router.routing;
        let stream = &routing.stream;
        let is_local = leader == routing.node();
        let mut pass = Pass::new(id);
        let mut attempts = Vec::new();
        let mut tick = pin!(sleep(Duration::ZERO));
        let mut busy = Duration::ZERO;
        stream.begin_pass(routing.group.view().borrow().term, is_local);
        loop {
            let woken = Instant::now();
            if !stream.take(woken, routing.clock.now(), &mut attempts) {
                break;
            }
            let begun = Instant::now();
            if is_local {
                for request in attempts.drain(..) {
                    router.start_attempt(&mut pass, request, AttemptOrigin::ThisNode(id));
                }
            } else {
                self.forward(leader, &mut pass, &mut attempts);
            }
            let ended = Instant::now();
            busy += ended - begun;
            routing.stats.stream_time.add(ended - woken);
            tokio::select! {
                biased;
                () = &mut tick, if stream.needs_ticks() => {
                    stream.expire(Instant::now(), None);
                    tick.as_mut().reset(Instant::now() + TICK);
                }
                () = stream.changed.notified() => {}
            }
            if is_local && busy < Pacer::SLICE {
                coop::consume_budget().await;
            } else {
                // Raft runs first, and the connections that are ready add their writes to the
                // batch.
                routing.limits.pacer.spend(std::mem::take(&mut busy));
                yield_now().await;
            }
        }
        stream.expire(Instant::now(), None);
    }

    /// Starts one call for each batch of `attempts`, in order.
    fn forward(&self, leader: NodeId, pass: &mut Pass, attempts: &mut Vec<Arc<Request>>) {
        let shape_of =
            |attempt: &Arc<Request>| Shape::of(attempt, self.router.endpoint_of(attempt));
        while let Some(length) = Shape::first_batch(attempts.iter().map(shape_of)) {
            let router = self.router.clone();
            let id = pass.id;
            let batch: Vec<_> = attempts.drain(..length).collect();
            match wire::encode_batch(id, pass.batches, &batch) {
                Ok(call) => {
                    pass.batches += 1;
                    router.routing.stream.count_call(batch[0].body.kind(), 1);
                    begin(async move {
                        let routing = &router.routing;
                        let results = routing.forwarding.ask_batch(leader, call, &batch).await;
                        routing.stream.count_call(batch[0].body.kind(), -1);
                        let failed = |error| {
                            vec![failure(routing, leader, &error, batch[0].arrived); batch.len()]
                        };
                        router.record_all(id, &batch, results.unwrap_or_else(failed));
                    });
                }
                Err(too_large) => {
                    let results = vec![AttemptResult::NotProposed(Err(too_large)); length];
                    router.record_all(id, &batch, results);
                }
            }
        }
    }
}

impl<N: Send + Sync> Router<N> {
    fn record_all(&self, pass: PassId, batch: &[Arc<Request>], mut results: Vec<AttemptResult>) {
        if sabotage::on(Sabotage::BatchResultsShifted) {
            // Fault injection: gives each write the result of its neighbour.
            results.rotate_left(1);
        }
        for (request, result) in batch.iter().zip(results) {
            self.routing
                .stream
                .record(pass, request.write_id().number, result);
        }
    }

    /// Ends the writes that must not wait any longer for the end of `stall`.
    fn expire_writes(&self, mut stall: Stall) {
        let group = &self.routing.group;
        // A leader's gate decides how long writes wait for its lease. A leader that lost its
        // majority right after the election never gets that far.
        let leads = {
            let view = group.view();
            let view = view.borrow();
            view.ready && view.leader == Some(view.node)
        };
        stall.is_lasting |=
            !leads && self.routing.has_lost_majority() && !group.pauses().has_just_resumed();
        self.routing.stream.expire(Instant::now(), Some(&stall));
    }
}

fn leadership_of(view: &View) -> (Option<NodeId>, u64) {
    (view.leader, view.term)
}

fn unsent(leader: &str, error: &CallError) -> Stall {
    let (CallError::NotSent(why) | CallError::NoAnswer(why)) = error;
    Stall::new(Failure::Busy(format!("{leader}: {why}")))
}

/// Returns the result of the attempts of a failed call, whose first write has `arrived` at this
/// node.
fn failure(
    routing: &Routing,
    leader: NodeId,
    error: &CallError,
    arrived: Instant,
) -> AttemptResult {
    let leader = &routing.names.of(leader);
    match error {
        // Fault injection: refuses a write that the leader may have committed.
        CallError::NoAnswer(_) if sabotage::on(Sabotage::UnansweredRefused) => {
            AttemptResult::NotProposed(Err(Failure::NotLeader { leader: None }))
        }
        CallError::NoAnswer(why) => {
            let unknown = Failure::Unknown(format!("{leader} did not answer: {why}"));
            AttemptResult::Lost(routing.diagnose(unknown, arrived).to_string())
        }
        CallError::NotSent(_) => AttemptResult::Returned(Some(unsent(leader, error))),
    }
}
