//! The clients: each one pipelines bursts of writes on one connection, and then moves to another
//! node.

use std::cell::{RefCell, RefMut};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{Connection, Frame, Message};
use quorumlog_protocol::codes::{request, response};
use tokio::task::unconstrained;
use tokio::time::sleep;

use super::history::{History, Subject};
use super::model::Answer;
use super::objects::{Object, TOPIC};
use super::plan::PAUSE_MAX_MS;
use crate::check::verdict::violated;
use crate::clients::{connect, send_request};
use crate::driver::Phase;
use crate::host::tcp::{Interface, Machine};
use crate::member::{NODES, address};
use crate::plan::{between, pick};

pub(super) const ISOLATION: &str = "I-47 a hostile client delays only itself";
/// The longest time in milliseconds for which another client waits in a run without faults.
const LATENCY_MAX_MS: u64 = 500;
const PIPELINE_MAX: usize = 64;
/// A client outwaits every pause of its node. A client that gave up and continued at another node
/// could be overtaken by its own request (docs/reference/durability.md#clients-that-give-up).
const TIMEOUT: Duration = Duration::from_millis(PAUSE_MAX_MS + 3000);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct Client {
    pub interface: Interface,
    pub history: Rc<RefCell<History>>,
    /// Whether every request must be served promptly, because the run has no faults.
    pub expects_service: bool,
}

/// The result of a request.
pub(super) struct Reply {
    pub answer: Answer,
    pub response: Option<Frame>,
}

/// Sleeps for a random number of milliseconds.
pub(super) async fn pause(rng: &mut Rng, range_ms: Range<u64>) {
    sleep(Duration::from_millis(between(rng, range_ms))).await;
}

/// Returns the meaning of the response to a request with `code`.
fn answer_of(code: i32, response: Option<&Frame>, has_leader: bool) -> Answer {
    let Some(response) = response else {
        return Answer::Unknown;
    };
    match (code, response.code) {
        // A node without a leader returns success if it knows of no lock.
        (request::UNREGISTER_CLIENT, response::SUCCESS) if !has_leader => Answer::Unknown,
        (_, response::RPC_TIME_OUT) => Answer::Unknown,
        (request::LOCK_BATCH_MQ, response::SUCCESS) if response.body.ends_with(b"[]}") => {
            Answer::Denied
        }
        (request::AUTH_CREATE_USER, response::NO_PERMISSION)
        | (request::END_TRANSACTION, response::ILLEGAL_OPERATION)
        | (_, response::POLLING_TIMEOUT) => Answer::Denied,
        (_, response::SUCCESS) => Answer::Done,
        _ => Answer::Refused,
    }
}

impl Client {
    /// Borrows the history. The borrow must end before the next `await`.
    pub fn history(&self) -> RefMut<'_, History> {
        self.history.borrow_mut()
    }

    pub fn is_working(&self) -> bool {
        self.history().phase == Phase::Faults
    }

    /// Repeats a request until it succeeds, and returns the response.
    pub async fn set_up(&self, request: Frame) -> Frame {
        loop {
            match self.connect(0).await.call(request.clone()).await {
                Ok(response) => return response,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    pub async fn connect(&self, node: Machine) -> Connection {
        loop {
            match connect(&self.interface, address(node)).await {
                Ok(connection) => return connection.with_timeout(TIMEOUT),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    pub fn next_connection(&self) -> usize {
        let history = &mut *self.history.borrow_mut();
        history.connections += 1;
        history.connections
    }

    pub async fn work(&self, mut rng: Rng) {
        while self.is_working() {
            let (connection, id) = (self.connect(rng.below(NODES)).await, self.next_connection());
            while self.is_working() && connection.closed().is_none() && !rng.percent(15) {
                self.burst(&connection, id, &mut rng).await;
                pause(&mut rng, 0..300).await;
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

    pub async fn send(&self, connection: &Connection, id: usize) -> Answer {
        let key = self.history.borrow().next_request().to_string();
        let request = send_request(&Message::new(TOPIC, 0, &key, "body"));
        self.request(connection, id, Subject::Send, request).await
    }

    async fn request(
        &self,
        connection: &Connection,
        id: usize,
        subject: Subject,
        request: Frame,
    ) -> Answer {
        let number = self.history().call(connection.peer(), id, subject);
        let Reply { answer, response } = self.exchange(connection, request).await;
        self.history().complete(number, answer, response);
        answer
    }

    /// Sends a request once, and records a failure or a long delay if the client expects service.
    pub async fn exchange(&self, connection: &Connection, request: Frame) -> Reply {
        let (code, begun_ms) = (request.code, self.history().now_ms);
        let response = connection.request(request).await.ok();
        let answer = answer_of(code, response.as_ref(), self.expects_service);
        let history = &mut *self.history();
        let (node, took_ms) = (connection.peer(), history.now_ms - begun_ms);
        let result = response
            .as_ref()
            .map(|frame| (frame.code, frame.remark_text()));
        let line = format!("request {code} at {node} took {took_ms} ms: {result:?}");
        history.trace.note(&line);
        if response.is_none() {
            history.unanswered_ms = Some(history.now_ms);
        }
        if self.expects_service && history.isolation.is_ok() {
            history.counts.add("requests_without_faults");
            let is_refused = result.is_some_and(|(code, remark)| {
                code == response::SYSTEM_BUSY || remark.contains("[REFUSED]")
            });
            if is_refused || answer == Answer::Unknown || took_ms > LATENCY_MAX_MS {
                history.isolation = violated(ISOLATION, line);
            }
        }
        Reply { answer, response }
    }
}
