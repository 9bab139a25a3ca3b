//! The producer. It sends plain, delayed, timer and half messages, recalls timers, ends
//! transactions, and answers transaction checks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use quorumlog_drills::wire::{Frame, Message, SendOutcome, classify, code, decode_records};
use quorumlog_protocol::codes::{request, response};
use serde_json::json;
use tokio::task::spawn_local;

use super::client::{Client, RETRY_DELAY_MS, sleep_ms};
use crate::clients::send_request;
use crate::plan::pick;
use crate::worlds::delivery::ledger::{MessageId, id_of};
use crate::worlds::delivery::message::{Expectation, Kind};
use crate::worlds::delivery::plan::{LEVELS_MS, TOPIC};

const GROUP: &str = "producers";
/// Longest delay of a timer, and longest time for which a transaction stays undecided, in
/// milliseconds.
pub(super) const WAIT_MAX_MS: u64 = 12_000;
/// A delay in milliseconds that no clock step of a run can bridge.
const DISTANT_MS: i64 = 48 * 3_600_000;
const HEARTBEAT_INTERVAL_MS: u64 = 4000;

/// A pending message with the response to its send, which holds the message's handle.
pub(super) struct Handle {
    id: MessageId,
    response: Frame,
}

/// The transactions whose checks the producer answers: `true` to commit, `false` to roll back.
type Decisions = Rc<RefCell<BTreeMap<MessageId, bool>>>;

/// Sends messages until the faults end.
pub(super) async fn run(mut client: Client) {
    let decisions = Decisions::default();
    spawn_local(answer_checks(client.fork(), decisions.clone()));
    while !client.is_draining() {
        let kind = choose_kind(&mut client);
        let (id, handle) = send(&mut client, kind).await;
        match (kind, handle) {
            (Kind::Half, handle) => {
                spawn_local(decide(client.fork(), id, handle, decisions.clone()));
            }
            (Kind::TimerAfter(_) | Kind::TimerAt(_), Some(handle)) if client.rng.percent(25) => {
                let (mut client, wait_ms) = (client.fork(), client.between(0..WAIT_MAX_MS));
                spawn_local(async move {
                    sleep_ms(wait_ms).await;
                    recall(&mut client, &handle).await;
                });
            }
            (Kind::TimerAt(due_ms), Some(_)) if client.rng.percent(30) => {
                let mut client = client.fork();
                spawn_local(async move {
                    sleep_ms(client.between(0..WAIT_MAX_MS / 2)).await;
                    query(&mut client, id).await;
                    cancel(&mut client, id, due_ms).await;
                });
            }
            _ => {}
        }
        // Bursts give the consumers batches of several messages.
        if client.rng.percent(60) {
            sleep_ms(client.between(200..2000)).await;
        }
    }
}

fn choose_kind(client: &mut Client) -> Kind {
    let now_ms = client.now_ms();
    let wall_ms = client.ledger().clocks.wall_ms(now_ms);
    let delay_ms = client.between(1..WAIT_MAX_MS);
    let kinds = [
        Kind::Plain,
        Kind::Plain,
        Kind::Delayed(1 + client.rng.below(LEVELS_MS.len())),
        Kind::TimerAfter(delay_ms),
        Kind::TimerAt(wall_ms + delay_ms as i64),
        Kind::Half,
        Kind::Half,
    ];
    *pick(&kinds, &mut client.rng)
}

/// Sends a new message once. Returns its number, and its handle if it was stored.
async fn send(client: &mut Client, kind: Kind) -> (MessageId, Option<Handle>) {
    let id = client.ledger().send(kind);
    let queues = client.ledger().queues;
    let (queue, width) = (client.rng.below(queues as usize), client.rng.below(300));
    let message = Message::new(
        TOPIC,
        queue as i32,
        &format!("m{id}"),
        format!("{id:<width$}"),
    );
    let message = match kind {
        Kind::Plain => message,
        Kind::Delayed(level) => message.with_property("DELAY", &level.to_string()),
        Kind::TimerAfter(ms) => message.with_property("TIMER_DELAY_MS", &ms.to_string()),
        Kind::TimerAt(ms) => message.with_property("TIMER_DELIVER_MS", &ms.to_string()),
        Kind::Half => message.half(GROUP),
    };
    let Some(response) = client.request(send_request(&message)).await else {
        return (id, None);
    };
    match classify(Ok(response.clone())) {
        SendOutcome::Ok(_) if kind == Kind::Half => {}
        SendOutcome::Ok(_) => client.ledger().expect(id, Expectation::Required),
        SendOutcome::Fail { .. } => client.ledger().expect(id, Expectation::Forbidden),
        SendOutcome::Info { .. } => {}
    }
    let is_stored = response.code == code::SUCCESS;
    (id, is_stored.then_some(Handle { id, response }))
}

/// Sends a timer that stays pending for the whole run, so that retention must copy it forward.
pub(super) async fn send_distant_timer(client: &mut Client) -> Handle {
    let due_ms = client.ledger().clocks.wall_ms(0) + DISTANT_MS;
    let (id, handle) = send(client, Kind::TimerAt(due_ms)).await;
    client.ledger().expect(id, Expectation::Forbidden);
    handle.expect("a send succeeds before the first fault")
}

/// Recalls a timer, and repeats the request until its outcome is known.
pub(super) async fn recall(client: &mut Client, Handle { id, response }: &Handle) {
    // A timer whose due time has passed is stored as a plain message.
    if !response.ext.contains_key("recallHandle") {
        return;
    }
    client.ledger().expect(*id, Expectation::Possible);
    for attempt in 0.. {
        match client.request(response.recall(TOPIC)).await {
            Some(reply) if reply.code == code::SUCCESS => {
                client.ledger().counts.add("recalls");
                return client.ledger().expect(*id, Expectation::Forbidden);
            }
            Some(reply) if reply.code == response::ILLEGAL_OPERATION => {
                if attempt == 0 {
                    client.ledger().reported_ended(*id, reply.remark_text());
                }
                return;
            }
            _ => sleep_ms(RETRY_DELAY_MS).await,
        }
    }
}

/// Queries a stored timer by its key. The query must find the timer while it is pending.
async fn query(client: &mut Client, id: MessageId) {
    let request = Frame::request(code::QUERY_MESSAGE)
        .with("topic", TOPIC)
        .with("key", format!("m{id}"))
        .with("maxNum", 64)
        .with("beginTimestamp", 0)
        .with("endTimestamp", i64::MAX);
    match client.request(request).await {
        Some(reply) if reply.code == code::SUCCESS => client.ledger().counts.add("key_queries"),
        Some(reply) if reply.code == code::QUERY_NOT_FOUND => {
            client.ledger().reported_ended(id, reply.remark_text());
        }
        _ => {}
    }
}

/// Sends a cancellation once. If it is acknowledged before the due time, the timer must not arrive.
async fn cancel(client: &mut Client, id: MessageId, due_ms: i64) {
    let message = Message::new(TOPIC, 0, &format!("c{id}"), id.to_string())
        .with_property("TIMER_DELIVER_MS", &due_ms.to_string())
        .with_property("TIMER_DEL_UNIQKEY", &format!("m{id}"));
    client.ledger().expect(id, Expectation::Possible);
    let is_stored = client.call(send_request(&message)).await.is_some();
    let mut ledger = client.ledger();
    let (_, latest_ms) = ledger.clocks.limits_ms(ledger.now_ms);
    // The timer may have been due before a clock stepped backward.
    if is_stored && latest_ms < due_ms && !ledger.clocks.has_stepped {
        ledger.counts.add("cancellations");
        ledger.expect(id, Expectation::Forbidden);
    }
}

/// Decides a transaction after a while. The producer either ends the transaction with its original
/// handle, or leaves it to the checks.
async fn decide(mut client: Client, id: MessageId, handle: Option<Handle>, decisions: Decisions) {
    if client.rng.percent(60) {
        sleep_ms(client.between(0..WAIT_MAX_MS)).await;
    }
    let commits = client.rng.percent(75);
    if commits {
        let expectation = match handle {
            Some(_) => Expectation::Required,
            None => Expectation::Possible,
        };
        client.ledger().expect(id, expectation);
    }
    let Some(handle) = handle.filter(|_| client.rng.percent(70)) else {
        decisions.borrow_mut().insert(id, commits);
        return;
    };
    // No check ends this transaction, so a handle that has become invalid loses the message.
    loop {
        let request = handle.response.end_transaction(GROUP, commits);
        let has_ended = |reply: Frame| {
            matches!(reply.code, code::SUCCESS | response::ILLEGAL_OPERATION)
                || reply.remark_text().contains("no longer known")
        };
        if client.request(request).await.is_some_and(has_ended) {
            return;
        }
        if !client.ledger().is_awaited(id) {
            decisions.borrow_mut().insert(id, commits);
            return;
        }
        sleep_ms(RETRY_DELAY_MS).await;
    }
}

/// Stays registered with one node, and answers its checks of decided transactions.
async fn answer_checks(mut client: Client, decisions: Decisions) {
    let body = json!({"clientID": "producer", "producerDataSet": [{"groupName": GROUP}]});
    let heartbeat = Frame::request(code::HEARTBEAT).with_body(body.to_string());
    loop {
        sleep_ms(RETRY_DELAY_MS).await;
        client.call(heartbeat.clone()).await;
        while let Some(check) = client.server_request(HEARTBEAT_INTERVAL_MS).await {
            assert_eq!(check.code, request::CHECK_TRANSACTION_STATE);
            client.ledger().counts.add("transaction_checks");
            let half = decode_records(check.body.clone()).expect("a check holds a record");
            let decision = decisions.borrow().get(&id_of(&half[0])).copied();
            if let Some(commits) = decision
                && client
                    .call(check.end_transaction(GROUP, commits))
                    .await
                    .is_none()
            {
                break;
            }
        }
    }
}
