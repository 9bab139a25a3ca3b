//! The tasks of all clients, from the setup to the last message.

use std::cell::RefCell;
use std::rc::Rc;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{Connection, Frame, Message, Pull, decode_records};
use quorumlog_protocol::codes::request as code;
use tokio::time::sleep;

use super::clients::{Client, RETRY_DELAY, pause};
use super::history::History;
use super::hostile;
use super::model::Answer;
use super::objects::{self, POPPING, PULLING, TOPIC};
use super::plan::Plan;
use super::pops::{self, Pop};
use super::pulls::{self, AnsweredPull};
use super::transactions::{self, End};
use crate::clients::send_request;
use crate::driver::Phase;
use crate::host::tcp::{Interface, Machine};
use crate::member::NODES;
use crate::plan::between;

const CLIENTS: u64 = 4;

/// Creates the topics and the groups, runs the workload until the driver ends the fault phase, and
/// then sends a last message through each node.
pub(super) async fn run(plan: Plan, interface: Interface, history: Rc<RefCell<History>>) {
    let client = Client {
        interface,
        history,
        expects_service: plan.faults.is_empty(),
    };
    join_all(objects::setup().map(|request| client.set_up(request))).await;
    run_workload(&plan, &client).await;
    while !client.history.borrow().are_deadlines_past() {
        sleep(RETRY_DELAY).await;
    }
    for node in 0..NODES {
        loop {
            let (connection, id) = (client.connect(node).await, client.next_connection());
            if client.send(&connection, id).await == Answer::Done {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
    }
    client.history.borrow_mut().phase = Phase::Done;
}

async fn run_workload(plan: &Plan, client: &Client) {
    let attacker = Client {
        expects_service: false,
        ..client.clone()
    };
    let mut seeds = Rng::new(plan.seed);
    let mut rng = || Rng::new(between(&mut seeds, 0..1 << 48));
    let mut tasks = vec![
        pull(client, rng()).boxed_local(),
        transact(client, rng()).boxed_local(),
    ];
    tasks.extend((0..CLIENTS).map(|_| client.work(rng()).boxed_local()));
    tasks.extend((0..NODES).map(|node| pop(client, node, rng()).boxed_local()));
    if plan.has_hostile_clients {
        let send_back = hostile::setup(client).await;
        tasks.push(hostile::stall(&attacker, send_back, rng()).boxed_local());
        tasks.push(hostile::flood(&attacker, rng()).boxed_local());
    }
    client.history().phase = Phase::Faults;
    let tasks: FuturesUnordered<_> = tasks.into_iter().collect();
    tasks.collect::<()>().await;
}

/// Pops at `node` until the faults end.
async fn pop(client: &Client, node: Machine, mut rng: Rng) {
    while client.is_working() {
        let connection = client.connect(node).await;
        while client.is_working() && connection.closed().is_none() {
            let number = client.history().pops.len();
            client.history().pops.push(Pop {
                answer: Answer::Unknown,
                offsets: Vec::new(),
            });
            let request = Frame::pop(
                POPPING,
                TOPIC,
                pops::MESSAGES_MAX,
                pops::INVISIBLE_STEP * (number as u32 + 1),
            );
            let reply = client.exchange(&connection, request).await;
            let body = reply.response.map(|frame| frame.body).unwrap_or_default();
            let records = decode_records(body).expect("a pop returns valid records");
            let offsets = records.iter().map(|record| record.offset).collect();
            client.history().pops[number] = Pop {
                answer: reply.answer,
                offsets,
            };
            client.history().counts.add(match reply.answer {
                Answer::Done => "pops",
                Answer::Denied => "empty_pops",
                Answer::Refused => "refused_pops",
                Answer::Unknown => "unknown_pops",
            });
            pause(&mut rng, 200..1000).await;
        }
    }
}

/// Pulls a few times at one node, and then changes the offset at any node, until the faults end.
async fn pull(client: &Client, mut rng: Rng) {
    let mut offsets = pulls::FIRST_PULLED..;
    while client.is_working() {
        let (puller, other) = tokio::join!(
            client.connect(rng.below(NODES)),
            client.connect(rng.below(NODES))
        );
        let connection = client.next_connection();
        for offset in offsets.by_ref().take(1 + rng.below(3)) {
            let pull = Pull {
                commit: Some(offset),
                ..Pull::new(PULLING, TOPIC, pulls::QUEUE, 0)
            };
            if client
                .exchange(&puller, pull.request())
                .await
                .response
                .is_some()
            {
                let pull = AnsweredPull {
                    connection,
                    superseded_by: None,
                };
                client.history().pulls.answered.insert(offset, pull);
            }
        }
        change_offset(
            client,
            if rng.percent(25) { &puller } else { &other },
            &mut rng,
        )
        .await;
        pause(&mut rng, 100..600).await;
    }
}

async fn change_offset(client: &Client, connection: &Connection, rng: &mut Rng) {
    let (kind, request) = match rng.below(5) {
        0 => {
            let request = Frame::request(code::DELETE_SUBSCRIPTIONGROUP).with("groupName", PULLING);
            ("deletion", request.with("cleanOffset", true))
        }
        1 => ("reset", objects::reset(PULLING, pulls::QUEUE)),
        _ => (
            "commit",
            objects::commit(
                PULLING,
                pulls::QUEUE,
                rng.below(pulls::FIRST_PULLED as usize),
            ),
        ),
    };
    if client.exchange(connection, request).await.answer == Answer::Done {
        let history = &mut *client.history();
        history.counts.add(&format!("{kind}s_after_pulls"));
        for pull in history.pulls.answered.values_mut() {
            pull.superseded_by.get_or_insert(kind);
        }
    }
    if kind == "deletion" {
        client
            .exchange(connection, objects::put_group(PULLING, 16))
            .await;
    }
}

/// Runs transactions until the faults end. The key of a message is the number of its transaction.
async fn transact(client: &Client, mut rng: Rng) {
    while client.is_working() {
        let key = client.history().transactions.len().to_string();
        let request = send_request(
            &Message::new(transactions::TOPIC, 0, &key, "body").half(transactions::GROUP),
        );
        let reply = client
            .exchange(&client.connect(rng.below(NODES)).await, request)
            .await;
        let mut ends = Vec::new();
        if let (Answer::Done, Some(half)) = (reply.answer, reply.response) {
            ends = join_all((0..2).map(|_| end(client, rng.below(NODES), &half, rng.percent(65))))
                .await;
            ends.push(end(client, rng.below(NODES), &half, rng.percent(50)).await);
        }
        client.history().transactions.push(ends);
        pause(&mut rng, 100..1000).await;
    }
}

async fn end(client: &Client, node: Machine, half: &Frame, commits: bool) -> End {
    let request = half.end_transaction(transactions::GROUP, commits);
    let answer = client
        .exchange(&client.connect(node).await, request)
        .await
        .answer;
    if answer == Answer::Done {
        client.history().counts.add(if commits {
            "transaction_commits"
        } else {
            "transaction_rollbacks"
        });
    }
    End { commits, answer }
}
