//! The clients: each one pipelines bursts of writes on one connection, and then moves to another
//! node.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog::protocol::codes::{request, response};
use quorumlog_chaos::rng::Rng;
use quorumlog_chaos::wire::{Connection, Frame, Message, SendOptions};
use tokio::task::unconstrained;
use tokio::time::sleep;

use super::history::{History, Phase, Subject};
use super::model::Answer;
use super::objects::{self, Object, TOPIC};
use super::plan::PAUSE_MAX_MS;
use crate::clients::connect;
use crate::host::tcp::{Interface, Machine};
use crate::member::{NODES, address};
use crate::plan::{between, pick};

const CLIENTS: u64 = 5;
const PIPELINE_MAX: usize = 64;
/// A client outwaits every pause of its node. A client that gave up and continued at another node
/// could be overtaken by its own request (docs/limitations.md).
const TIMEOUT: Duration = Duration::from_millis(PAUSE_MAX_MS + 3000);
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
struct Client {
    interface: Interface,
    history: Rc<RefCell<History>>,
}

/// Creates the topic and the group, runs the workload until the driver ends the fault phase, and
/// then sends a last message through each node.
pub(super) async fn run(seed: u64, interface: Interface, history: Rc<RefCell<History>>) {
    let client = Client { interface, history };
    for request in objects::setup() {
        while client.connect(0).await.call(request.clone()).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }
    client.history.borrow_mut().phase = Phase::Faults;
    join_all((0..CLIENTS).map(|number| client.work(Rng::new(seed * CLIENTS + number)))).await;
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

/// Returns the meaning of the response to a request with `code`.
fn answer_of(code: i32, response: Option<&Frame>) -> Answer {
    let Some(response) = response else {
        return Answer::Unknown;
    };
    match (code, response.code) {
        // The response does not report whether the locks were released.
        (request::UNREGISTER_CLIENT, _) | (_, response::RPC_TIME_OUT) => Answer::Unknown,
        (request::LOCK_BATCH_MQ, response::SUCCESS) if response.body.ends_with(b"[]}") => {
            Answer::Denied
        }
        (request::AUTH_CREATE_USER, response::NO_PERMISSION) => Answer::Denied,
        (_, response::SUCCESS) => Answer::Done,
        _ => Answer::Refused,
    }
}

impl Client {
    async fn connect(&self, node: Machine) -> Connection {
        loop {
            match connect(&self.interface, address(node)).await {
                Ok(connection) => return connection.with_timeout(TIMEOUT),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    fn next_connection(&self) -> usize {
        let history = &mut *self.history.borrow_mut();
        history.connections += 1;
        history.connections
    }

    async fn work(&self, mut rng: Rng) {
        let is_working = || self.history.borrow().phase == Phase::Faults;
        while is_working() {
            let (connection, id) = (self.connect(rng.below(NODES)).await, self.next_connection());
            while is_working() && connection.closed().is_none() && !rng.percent(15) {
                self.burst(&connection, id, &mut rng).await;
                sleep(Duration::from_millis(between(&mut rng, 0..300))).await;
            }
        }
    }

    /// Pipelines some requests, and waits for all responses.
    async fn burst(&self, connection: &Connection, id: usize, rng: &mut Rng) {
        let length_max = *pick(&[2, 4, 8, 16, PIPELINE_MAX], rng);
        // The requests of a slow burst are in flight at different stages when a fault begins.
        let interval_ms = *pick(&[0, 0, 5], rng);
        let requests = (0..=rng.below(length_max) as u64).map(|position| {
            let change = rng.percent(50).then(|| {
                let object = *pick(&Object::ALL, rng);
                (object, object.random_change(rng))
            });
            async move {
                if interval_ms > 0 {
                    sleep(Duration::from_millis(position * interval_ms)).await;
                }
                let Some((object, change)) = change else {
                    return self.send(connection, id).await;
                };
                let subject = Subject::Change(object, change.effect, change.is_ordered);
                self.request(connection, id, subject, change.request).await
            }
        });
        // Without a cooperative budget, the requests are written in the order of their calls.
        unconstrained(join_all(requests)).await;
    }

    async fn send(&self, connection: &Connection, id: usize) -> Answer {
        let key = self.history.borrow().next_request().to_string();
        let options = SendOptions {
            // The default is the time of the real machine.
            born_ms: Some(1),
            ..SendOptions::default()
        };
        let request = options.request(&Message::new(TOPIC, 0, &key, "body"));
        self.request(connection, id, Subject::Send, request).await
    }

    async fn request(
        &self,
        connection: &Connection,
        id: usize,
        subject: Subject,
        request: Frame,
    ) -> Answer {
        let (code, number) = (request.code, self.history.borrow_mut().call(id, subject));
        let response = connection.request(request).await.ok();
        let answer = answer_of(code, response.as_ref());
        (self.history.borrow_mut()).complete(number, answer, response);
        answer
    }
}
