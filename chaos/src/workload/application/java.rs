//! A model of RocketMQ's Java client 5.5, and the producers and consumers that use it.
//!
//! The model keeps the behavior that decides how long a failover pauses an application. A route is
//! refreshed periodically, and not after an error. A send makes three attempts within 3 s, unless a
//! selector chose its queue. A failed long poll is repeated after 1 s.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::ledger::{Ledger, Placed, Queue, SendResult, Sent, Stream};
use crate::wire::{
    Connection, Consumer, FRONT, Message, Pull, Pulled, Route, SendOptions, WireError, classify,
};
use crate::workload::payload::body;

/// The timeout of a request, and of all attempts of one send (`sendMsgTimeout`).
pub const TIMEOUT: Duration = Duration::from_secs(3);
/// The group of the push consumer.
pub const PUSH: &str = "applications";
/// The group of a polling consumer that keeps its offsets in memory.
pub const RUNNING: &str = "running";
/// The group of a polling consumer that continues from the committed offsets after every error.
pub const RESTARTING: &str = "restarting";

const SEND_ATTEMPTS: usize = 3;
/// `DefaultMQProducer.retryResponseCodes`.
const RETRIED_CODES: [i32; 8] = [1, 2, 14, 16, 17, 204, 205, 1500];
const LONG_POLL: Duration = Duration::from_secs(15);
/// `pullTimeDelayMillsWhenException`.
const PULL_RETRY_DELAY: Duration = Duration::from_secs(1);
const SEND_INTERVAL: Duration = Duration::from_millis(10);
/// Pause between two sends of one key.
const ORDERED_INTERVAL: Duration = Duration::from_millis(50);
/// Pause between two rounds of a polling consumer over the queues.
const PULL_INTERVAL: Duration = Duration::from_millis(50);
const PERM_WRITE: i32 = 2;

pub async fn connect(address: SocketAddr) -> Result<Connection, WireError> {
    Connection::open(address, TIMEOUT).await
}

/// Registers a consumer of `group` with a heartbeat.
pub async fn join(broker: &Connection, group: &str, topic: &str) -> Result<(), WireError> {
    let subscription = [Consumer::new(group, topic, "*", 1)];
    broker.heartbeat(group, &[], &subscription).await
}

/// The route and the connections of one producer or consumer (`MQClientInstance`).
pub struct Client {
    pub name_server: SocketAddr,
    pub topic: String,
    /// The consumer group, or `None` for a producer.
    pub group: Option<&'static str>,
    pub route: Mutex<Route>,
    pub connections: tokio::sync::Mutex<BTreeMap<SocketAddr, Arc<Connection>>>,
    pub ledger: Arc<Mutex<Ledger>>,
}

impl Client {
    pub async fn refresh_periodically(self: Arc<Self>, first: Instant, interval: Duration) {
        let mut timer = tokio::time::interval_at(first.into(), interval);
        loop {
            timer.tick().await;
            self.refresh().await;
        }
    }

    /// Replaces the route. After an error, the old route stays in use.
    async fn refresh(&self) {
        if let Ok(name_server) = connect(self.name_server).await
            && let Ok(route) = name_server.route(&self.topic).await
        {
            *self.route.lock() = route;
        }
    }

    /// Discards the route and the connections, as a restart of the client does.
    async fn reset(&self) {
        *self.route.lock() = Route::default();
        self.connections.lock().await.clear();
    }

    /// Returns a connection to the master of `broker`. A consumer also accepts a slave, and the
    /// push consumer sends a heartbeat on a new connection. A missing address causes a refresh.
    async fn connection(&self, broker: &str) -> Result<Arc<Connection>, WireError> {
        let address = || {
            let route = self.route.lock();
            let (id, address) = route.broker(broker)?.broker_addrs.first_key_value()?;
            (*id == 0 || self.group.is_some()).then(|| address.parse::<SocketAddr>().ok())?
        };
        if address().is_none() {
            self.refresh().await;
        }
        let missing = || WireError::Closed(format!("the route has no address for {broker}"));
        let address = address().ok_or_else(missing)?;
        let mut connections = self.connections.lock().await;
        connections.retain(|_, open| open.closed().is_none());
        if let Some(open) = connections.get(&address) {
            return Ok(Arc::clone(open));
        }
        let open = Arc::new(connect(address).await?);
        if self.group == Some(PUSH) {
            join(&open, PUSH, &self.topic).await?;
        }
        connections.insert(address, Arc::clone(&open));
        Ok(open)
    }

    /// Returns the writable queues. A route without any is refreshed first.
    async fn writable(&self) -> Vec<Queue> {
        if writable(&self.route.lock()).is_empty() {
            self.refresh().await;
        }
        writable(&self.route.lock())
    }

    /// Makes one attempt to send the message with the unique `key`, and records the attempt.
    async fn attempt(&self, stream: Stream, key: &str, queue: &Queue, timeout: Duration) -> Sent {
        let begun = Instant::now();
        let message = Message::new(&self.topic, queue.id, key, body(key, 128));
        let options = SendOptions {
            broker_name: Some(queue.broker.clone()),
            timeout: Some(timeout),
            ..SendOptions::default()
        };
        let (to, outcome) = match self.connection(&queue.broker).await {
            Ok(broker) => {
                let reply = broker.send_reply(&message, &options).await;
                (Some(broker.peer()), Some(classify(reply)))
            }
            Err(_) => (None, None),
        };
        // The completion time is taken under the lock, which keeps the sends sorted.
        let mut ledger = self.ledger.lock();
        let sent = Sent::new(stream.clone(), key, to, begun, outcome);
        if sent.result == SendResult::Ok {
            ledger.succeeded(stream, begun..sent.done);
        }
        ledger.sends.push(sent.clone());
        sent
    }

    /// Sends to `queue` without retries, and resets the client after each failure.
    pub async fn produce_to(self: Arc<Self>, queue: Queue) {
        for number in 0_u64.. {
            let key = format!("q{}-{number}", queue.id);
            let sent = self.attempt(Stream::Producer, &key, &queue, TIMEOUT).await;
            if sent.place.is_none() {
                self.reset().await;
                sleep(SEND_INTERVAL).await;
            }
            sleep(SEND_INTERVAL).await;
        }
    }

    /// Sends to all writable queues in turn.
    pub async fn produce(self: Arc<Self>) {
        let mut turn = 0;
        for number in 0_u64.. {
            let begun = Instant::now();
            if !self.send(&format!("p-{number}"), &mut turn).await {
                self.ledger.lock().failed_sends.push(begun);
            }
            sleep(SEND_INTERVAL).await;
        }
    }

    /// Sends as `DefaultMQProducerImpl.sendDefaultImpl` does, and returns whether a broker stored
    /// the message.
    async fn send(&self, key: &str, turn: &mut usize) -> bool {
        let (begun, queues) = (Instant::now(), self.writable().await);
        let mut failed = None;
        for _ in 0..SEND_ATTEMPTS {
            let left = TIMEOUT.checked_sub(begun.elapsed());
            let Some((queue, left)) = next_queue(&queues, turn, failed).zip(left) else {
                break;
            };
            let sent = self.attempt(Stream::Producer, key, queue, left).await;
            let is_final = sent.code.is_some_and(|code| !RETRIED_CODES.contains(&code));
            if sent.place.is_some() || is_final {
                return sent.place.is_some();
            }
            failed = Some(queue.broker.as_str());
        }
        false
    }

    /// Sends with the selector `key % size`. The application repeats a failed message, because the
    /// next message of the key must not overtake it.
    pub async fn produce_in_order(self: Arc<Self>, key: usize) {
        let (mut number, mut first) = (0_u64, None);
        loop {
            let queues = self.writable().await;
            if let Some(queue) = key.checked_rem(queues.len()).map(|at| &queues[at]) {
                let unique = format!("o{key}-{number}");
                let attempt = self.attempt(Stream::Ordered(key), &unique, queue, TIMEOUT);
                if let Some((id, _)) = attempt.await.place {
                    number += 1;
                    let group = queue.broker.split(FRONT).next().map(str::to_owned);
                    if *first.get_or_insert((group.clone(), id)) != (group, id) {
                        self.ledger.lock().moved_keys.insert(key);
                    }
                }
            }
            sleep(ORDERED_INTERVAL).await;
        }
    }

    /// Pulls once, records the deliveries, and advances `pull`. The Java client adopts the next
    /// offset of every response, including a correction.
    async fn pull(&self, queue: &Queue, pull: &mut Pull) -> Result<Pulled, WireError> {
        let begun = Instant::now();
        let pulled = self.connection(&queue.broker).await?.pull(pull).await?;
        pull.offset = pulled.next;
        let mut ledger = self.ledger.lock();
        let messages = Placed::all(queue, &pulled.records);
        ledger.consumed(&pull.group, queue, messages, pulled.next);
        if !pulled.records.is_empty() {
            ledger.succeeded(Stream::Consumer(queue.clone()), begun..Instant::now());
        }
        Ok(pulled)
    }

    /// Consumes `queue` with long polls, as a push consumer does.
    pub async fn consume(self: Arc<Self>, queue: Queue) {
        let mut pull = Pull {
            subscription: None,
            subscription_version: 1,
            suspend: Some(LONG_POLL),
            ..Pull::new(PUSH, &self.topic, queue.id, 0)
        };
        loop {
            if self.pull(&queue, &mut pull).await.is_err() {
                sleep(PULL_RETRY_DELAY).await;
            }
        }
    }

    /// Polls `queues` in turn, and resets the client after each error.
    pub async fn poll(self: Arc<Self>, queues: Vec<Queue>) {
        let mut offsets = vec![None; queues.len()];
        loop {
            for (at, queue) in queues.iter().enumerate() {
                if self.drain(queue, &mut offsets[at]).await.is_err() {
                    self.reset().await;
                    if self.group == Some(RESTARTING) {
                        offsets.fill(None);
                    }
                    break;
                }
            }
            sleep(PULL_INTERVAL).await;
        }
    }

    /// Pulls `queue` from `offset`, or from the committed offset, to its end, and commits.
    async fn drain(&self, queue: &Queue, offset: &mut Option<i64>) -> Result<(), WireError> {
        let (group, topic, id) = (self.group.unwrap_or_default(), &self.topic, queue.id);
        let broker = self.connection(&queue.broker).await?;
        if offset.is_none() {
            *offset = broker.consumer_offset(group, topic, id).await?;
        }
        let start = match *offset {
            Some(offset) => offset,
            // With `CONSUME_FROM_LAST_OFFSET`, a lost offset shows as missed messages.
            None => broker.max_offset(topic, id).await?,
        };
        let mut pull = Pull::new(group, topic, id, start);
        loop {
            let pulled = self.pull(queue, &mut pull).await?;
            *offset = Some(pulled.next);
            if pulled.records.is_empty() || pulled.next >= pulled.max {
                break;
            }
        }
        if pull.offset != start {
            // The Java client sends its commits one-way, so it ignores their errors.
            let _ignored = broker.commit_offset(group, topic, id, pull.offset).await;
        }
        Ok(())
    }
}

/// Returns the writable queues of the brokers that have a master, sorted by broker name, as
/// `MQClientInstance.topicRouteData2TopicPublishInfo` does.
fn writable(route: &Route) -> Vec<Queue> {
    let mut queues = Vec::new();
    for data in &route.queue_datas {
        if data.perm & PERM_WRITE != 0 && route.has_master(&data.broker_name) {
            queues.extend((0..data.write_queue_nums).map(|id| Queue::new(&data.broker_name, id)));
        }
    }
    queues.sort();
    queues
}

/// Selects the next queue in turn, and avoids the broker that `failed` last if there is another.
fn next_queue<'a>(
    queues: &'a [Queue],
    turn: &mut usize,
    failed: Option<&str>,
) -> Option<&'a Queue> {
    let mut next = || {
        *turn += 1;
        turn.checked_rem(queues.len()).map(|at| &queues[at])
    };
    let mut round = (0..queues.len()).filter_map(|_| next());
    let other = round.find(|queue| Some(queue.broker.as_str()) != failed);
    other.or_else(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_avoids_the_failed_broker_unless_it_is_the_only_broker() {
        let queues = [("a", 0), ("a", 1), ("a", 2), ("b", 0)];
        let queues = queues.map(|(broker, id)| Queue::new(broker, id));
        assert_eq!(next_queue(&queues, &mut 0, None), Some(&queues[1]));
        assert_eq!(next_queue(&queues, &mut 0, Some("a")), Some(&queues[3]));
        assert!(next_queue(&queues[..3], &mut 0, Some("a")).is_some());
        assert_eq!(next_queue(&[], &mut 0, None), None);
    }
}
