//! A client that records each request before sending it, and each outcome when it is known. It uses
//! the recorder's clock and a pluggable connector, so it also runs in the simulation.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::{Node, body, got_of, hash};
use crate::history::{Call, Recorder, Reply, What};
use crate::wire::{
    Connection, Consumer, GroupOffset, Message, Pull, Pulled, SendOptions, SendOutcome, WireError,
    classify,
};

/// Opens a connection. The duration is the timeout for connecting and for each request.
pub type Dial = Arc<
    dyn Fn(SocketAddr, Duration) -> BoxFuture<'static, Result<Connection, WireError>> + Send + Sync,
>;

/// The recorder and the connector shared by all clients of a run.
#[derive(Clone)]
pub struct Environment {
    /// Records the history and provides the clock.
    pub recorder: Arc<Recorder>,
    /// Opens connections.
    pub dial: Dial,
}

/// Creates an environment that connects over TCP.
impl From<&Arc<Recorder>> for Environment {
    fn from(recorder: &Arc<Recorder>) -> Environment {
        Environment {
            recorder: Arc::clone(recorder),
            dial: Arc::new(|to, within| Box::pin(Connection::open(to, within))),
        }
    }
}

/// The consumer group used for all recorded pulls.
pub const READERS: &str = "chaos_readers";

/// A recording client of one node. It is one actor in the history, so its requests are sequential.
pub struct Client {
    actor: String,
    node: Node,
    topic: String,
    timeout: Duration,
    environment: Environment,
    link: Arc<Link>,
    /// Options for all sends.
    pub options: SendOptions,
    /// Whether offset queries are recorded as linearizable.
    pub linear: bool,
    /// Long-polling time of pulls.
    pub hold: Option<Duration>,
}

impl Client {
    /// Creates a client that connects on first use. `actor` must be unique in the history.
    /// `timeout` applies separately to connecting and to each request.
    pub fn new(
        actor: &str,
        node: Node,
        topic: &str,
        timeout: Duration,
        environment: impl Into<Environment>,
    ) -> Client {
        Client {
            actor: actor.to_owned(),
            node,
            topic: topic.to_owned(),
            timeout,
            environment: environment.into(),
            link: Arc::default(),
            options: SendOptions::default(),
            linear: true,
            hold: None,
        }
    }

    /// Makes the client share a connection with other clients of the same node.
    pub(super) fn over(mut self, link: &Arc<Link>) -> Client {
        self.link = Arc::clone(link);
        self
    }

    /// Switches to `node`. The connection is replaced if the node differs from the current node.
    pub fn visit(&mut self, node: &Node) {
        if self.node != *node {
            self.node = node.clone();
            self.link = Arc::default();
        }
    }

    /// Returns the current node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the connection to the node, connecting if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the connection cannot be established in time.
    pub async fn connect(&self) -> Result<Arc<Connection>, WireError> {
        let (to, within) = (self.node.address, self.timeout);
        self.link.open(&self.environment, to, within).await
    }

    /// Registers the client in a consumer group with a heartbeat, which is not recorded.
    ///
    /// # Errors
    ///
    /// Fails if connecting or the heartbeat fails.
    pub async fn join(&mut self, group: &str) -> Result<(), WireError> {
        let consumer = Consumer::new(group, &self.topic, "*", 1);
        let open = self.connect().await?;
        open.heartbeat(&self.actor, &[], &[consumer]).await
    }

    /// Sends one message with a 64-byte body derived from `key`.
    pub async fn send(&mut self, queue: i32, key: &str) -> SendOutcome {
        let message = Message::new(&self.topic, queue, key, body(key, 64));
        self.attempt(&message, 1).await
    }

    /// Makes attempt `number` (starting at 1) to send a message.
    pub async fn attempt(&mut self, message: &Message, number: u32) -> SendOutcome {
        let mut options = self.options.clone();
        let within = *options.timeout.get_or_insert(self.timeout);
        options.born_ms = Some((self.environment.recorder.now() / 1_000_000).cast_signed());
        let call = call_of(message, number, &self.node, within);
        let request = async |open: &Connection| open.send_reply(message, &options).await;
        self.exchange(call, request, |reply| {
            let outcome = classify(reply);
            (end_of_send(outcome.clone()), outcome)
        })
        .await
    }

    /// Returns the queue's maximum offset, which the next message will get.
    ///
    /// # Errors
    ///
    /// Fails if connecting or the request fails. The failure is recorded.
    pub async fn max_offset(&mut self, queue: i32) -> Result<i64, WireError> {
        let call = Call::MaxOffset {
            topic: self.topic.clone(),
            q: queue,
            node: self.node.name.clone(),
            linear: self.linear,
        };
        let request = async |open: &Connection| open.max_offset(&self.topic, queue).await;
        let reply = |off: &i64| Reply::Offset { off: Some(*off) };
        self.exchange(call, request, |result| ended(result, reply))
            .await
    }

    /// Returns the group's committed offset.
    ///
    /// # Errors
    ///
    /// Fails if connecting or the request fails. The failure is recorded.
    pub async fn consumer_offset(
        &mut self,
        group: &str,
        queue: i32,
    ) -> Result<GroupOffset, WireError> {
        let call = Call::QueryOffset {
            group: group.to_owned(),
            topic: self.topic.clone(),
            q: queue,
            node: self.node.name.clone(),
            linear: self.linear,
        };
        let request = async |open: &Connection| open.group_offset(group, &self.topic, queue).await;
        let reply = |known: &GroupOffset| {
            if known.may_be_old {
                Reply::OldOffset { off: known.offset }
            } else {
                Reply::Offset { off: known.offset }
            }
        };
        self.exchange(call, request, |result| ended(result, reply))
            .await
    }

    /// Commits a consumer offset.
    ///
    /// # Errors
    ///
    /// Fails if connecting or the request fails. The failure is recorded.
    pub async fn commit(&mut self, group: &str, queue: i32, offset: i64) -> Result<(), WireError> {
        let call = Call::CommitOffset {
            group: group.to_owned(),
            topic: self.topic.clone(),
            q: queue,
            off: offset,
            node: self.node.name.clone(),
        };
        let request =
            async |open: &Connection| open.commit_offset(group, &self.topic, queue, offset).await;
        self.exchange(call, request, |result| {
            ended(result, |()| Reply::CommitOffset)
        })
        .await
    }

    /// Pulls from `offset`. With `linear`, the checker requires the result to be up to date.
    ///
    /// # Errors
    ///
    /// Fails if connecting or the request fails. The failure is recorded.
    pub async fn pull(
        &mut self,
        queue: i32,
        offset: i64,
        linear: bool,
    ) -> Result<Pulled, WireError> {
        let call = Call::Pull {
            topic: self.topic.clone(),
            q: queue,
            from_off: offset,
            node: self.node.name.clone(),
            linear,
        };
        let mut pull = Pull::new(READERS, &self.topic, queue, offset);
        pull.suspend = self.hold;
        let request = async |open: &Connection| open.pull(&pull).await;
        let reply = |pulled: &Pulled| Reply::Pull {
            code: pulled.code,
            got: pulled
                .records
                .iter()
                .map(|record| got_of(record, &self.topic, queue))
                .collect(),
            next: pulled.next,
            min: pulled.min,
            max: pulled.max,
        };
        self.exchange(call, request, |result| ended(result, reply))
            .await
    }

    /// Sends one request and records its invocation and outcome.
    async fn exchange<A, T>(
        &self,
        call: Call,
        request: impl AsyncFnOnce(&Connection) -> Result<A, WireError>,
        judge: impl FnOnce(Result<A, WireError>) -> (What, T),
    ) -> T {
        let recorder = Arc::clone(&self.environment.recorder);
        let op = recorder.invoke(&self.actor, call);
        let result = match self.connect().await {
            Ok(open) => request(&open).await,
            Err(error) => Err(error),
        };
        self.link.note(result.as_ref().err(), recorder.now());
        let (end, answer) = judge(result);
        recorder.complete(&self.actor, op, end);
        answer
    }
}

/// A connection that is opened on demand and discarded when it fails.
#[derive(Default)]
pub(super) struct Link {
    slot: Mutex<Option<Arc<Connection>>>,
    /// Time of the last response, or else of connecting, in nanoseconds since the history began.
    last_response: AtomicU64,
}

/// A connection without a response for this long is replaced. After a partition heals, TCP may wait
/// for seconds before it retransmits.
const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(400);

impl Link {
    async fn open(
        &self,
        environment: &Environment,
        to: SocketAddr,
        within: Duration,
    ) -> Result<Arc<Connection>, WireError> {
        let opening = async {
            let mut slot = self.slot.lock().await;
            if let Some(open) = &*slot {
                return Ok(Arc::clone(open));
            }
            let open = Arc::new((environment.dial)(to, within).await?);
            let now = environment.recorder.now();
            self.last_response.store(now, Ordering::Relaxed);
            Ok(Arc::clone(slot.insert(open)))
        };
        timeout(within, opening).await.unwrap_or_else(|_| {
            let why = format!("no connection within {within:?}");
            Err(WireError::Connect { to, why })
        })
    }

    /// Updates the connection's state after a request completed at `now`.
    fn note(&self, error: Option<&WireError>, now: u64) {
        match error {
            None | Some(WireError::Code { .. } | WireError::Malformed(_)) => {
                self.last_response.fetch_max(now, Ordering::Relaxed);
            }
            Some(WireError::Closed(_) | WireError::Timeout(_)) => {
                let silence = now.saturating_sub(self.last_response.load(Ordering::Relaxed));
                // If the slot is locked, another client is already reconnecting.
                if let Ok(mut slot) = self.slot.try_lock() {
                    slot.take_if(|open| {
                        open.closed().is_some()
                            || Duration::from_nanos(silence) > UNRESPONSIVE_AFTER
                    });
                }
            }
            Some(WireError::Connect { .. }) => {}
        }
    }
}

/// Builds the history record of a send attempt.
pub(super) fn call_of(message: &Message, number: u32, node: &Node, within: Duration) -> Call {
    Call::Send {
        topic: message.topic.clone(),
        q: message.queue,
        key: message.key.clone(),
        attempt: number,
        hash: hash(&message.body),
        len: message.body.len(),
        to: node.name.clone(),
        timeout_ms: u64::try_from(within.as_millis()).unwrap_or(u64::MAX),
    }
}

pub(super) fn end_of_send(outcome: SendOutcome) -> What {
    match outcome {
        SendOutcome::Ok(stored) => What::Ok(Reply::Send {
            q: stored.queue,
            off: stored.offset,
            pos: stored.position,
            code: stored.code,
        }),
        SendOutcome::Fail { code, remark } => What::Fail { code, remark },
        SendOutcome::Info { code, why } => What::Info { code, why },
    }
}

/// Classifies the result of a read or a commit. An error is an unknown outcome, unless the request
/// was never sent or was explicitly refused.
fn ended<A>(
    result: Result<A, WireError>,
    reply: impl FnOnce(&A) -> Reply,
) -> (What, Result<A, WireError>) {
    let end = match &result {
        Ok(answer) => What::Ok(reply(answer)),
        Err(error @ WireError::Connect { .. }) => What::Fail {
            code: -1,
            remark: error.to_string(),
        },
        Err(WireError::Code { code, remark }) if remark.starts_with("[REFUSED]") => What::Fail {
            code: *code,
            remark: remark.clone(),
        },
        Err(WireError::Code { code, remark }) => What::Info {
            code: Some(*code),
            why: remark.clone(),
        },
        Err(error) => What::Info {
            code: None,
            why: error.to_string(),
        },
    };
    (end, result)
}
