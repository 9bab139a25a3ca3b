//! Models of three applications that use RocketMQ's Java client 5.5 with its default settings: a
//! producer, an ordered producer and a push consumer.
//!
//! The models keep the behavior that decides how long a failover pauses an application. A route is
//! refreshed every 30 s, and not after an error. A send makes three attempts within 3 s, unless a
//! selector chose its queue. A failed pull is repeated after 1 s.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::clients::connect;
use super::ledger::{SendResult, Sent};
use crate::wire::{
    Connection, Consumer, FRONT, Message, Pull, Route, SendOptions, WireError, classify,
};
use crate::workload::payload::{body, key_of};

const SEND_ATTEMPTS: usize = 3;
/// `DefaultMQProducer.retryResponseCodes`.
const RETRIED_CODES: [i32; 8] = [1, 2, 14, 16, 17, 204, 205, 1500];
const LONG_POLL: Duration = Duration::from_secs(15);
/// `pullTimeDelayMillsWhenException`.
const PULL_RETRY_DELAY: Duration = Duration::from_secs(1);
const SEND_INTERVAL: Duration = Duration::from_millis(10);
/// Pause between two sends of one key.
const ORDERED_INTERVAL: Duration = Duration::from_millis(50);
/// Number of keys of the ordered producer. The keys cover the queues of a group and three fronts.
const KEYS: usize = 8;
const GROUP: &str = "applications";
const PERM_WRITE: i32 = 2;

/// A broker name and a queue id.
type Queue = (String, i32);

/// A sequence of operations that pauses as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stream {
    /// All sends of the unordered producer.
    Producer,
    /// The sends of one key by the ordered producer.
    Ordered(usize),
    /// The deliveries from one queue of the named broker group.
    Consumer(String, i32),
}

/// The observations of the applications.
#[derive(Default)]
pub struct Observations {
    /// The start and the end of every successful operation, in the order of completion.
    pub successes: BTreeMap<Stream, Vec<(Instant, Instant)>>,
    /// All attempts of both producers.
    pub attempts: Vec<(Stream, Sent)>,
    /// The start of each send for which the unordered producer returned an error.
    pub failed_sends: Vec<Instant>,
    /// The keys of the ordered producer that were stored in more than one queue.
    pub moved_keys: BTreeSet<usize>,
    /// The unique keys of the messages that the consumer received.
    pub received: HashSet<String>,
}

/// The running applications. Dropping the value stops them.
pub struct JavaClients {
    /// The time of the first periodic route refresh.
    pub refresh_at: Instant,
    seen: Arc<Mutex<Observations>>,
    producers: JoinSet<()>,
    _others: JoinSet<()>,
}

impl JavaClients {
    /// The interval between route refreshes (`pollNameServerInterval`).
    pub const ROUTE_INTERVAL: Duration = Duration::from_secs(30);
    /// The time for all attempts of one send (`sendMsgTimeout`).
    pub const SEND_TIMEOUT: Duration = Duration::from_secs(3);

    /// Starts the applications with the current `route` of `topic`. The consumer reads `queues`,
    /// which are pairs of a broker name and a queue id.
    pub fn start(
        name_server: SocketAddr,
        topic: &str,
        route: &Route,
        queues: &[(String, i32)],
        refresh_at: Instant,
    ) -> JavaClients {
        let seen = Arc::new(Mutex::new(Observations::default()));
        let (mut producers, mut others) = (JoinSet::new(), JoinSet::new());
        let [producer, ordered, consumer] = [false, false, true].map(|consumes| {
            let client = Arc::new(Client {
                name_server,
                topic: topic.to_owned(),
                consumes,
                route: Mutex::new(route.clone()),
                connections: tokio::sync::Mutex::default(),
                seen: Arc::clone(&seen),
            });
            others.spawn(Arc::clone(&client).refresh_periodically(refresh_at));
            client
        });
        let mut streams = vec![Stream::Producer];
        producers.spawn(producer.produce());
        for key in 0..KEYS {
            streams.push(Stream::Ordered(key));
            producers.spawn(Arc::clone(&ordered).produce_in_order(key));
        }
        for queue in queues {
            streams.push(Stream::Consumer(queue.0.clone(), queue.1));
            others.spawn(Arc::clone(&consumer).consume(queue.clone()));
        }
        // A stream that never succeeds must be visible too.
        for stream in streams {
            seen.lock().successes.entry(stream).or_default();
        }
        JavaClients {
            refresh_at,
            seen,
            producers,
            _others: others,
        }
    }

    /// Returns the observations so far. The clients block while the guard exists.
    pub fn seen(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock()
    }

    /// Stops both producers. The consumer keeps running.
    pub async fn stop_producers(&mut self) {
        self.producers.shutdown().await;
    }
}

/// The route and the connections of one application (`MQClientInstance`).
struct Client {
    name_server: SocketAddr,
    topic: String,
    consumes: bool,
    route: Mutex<Route>,
    connections: tokio::sync::Mutex<BTreeMap<SocketAddr, Arc<Connection>>>,
    seen: Arc<Mutex<Observations>>,
}

impl Client {
    async fn refresh_periodically(self: Arc<Self>, first: Instant) {
        let mut timer = tokio::time::interval_at(first.into(), JavaClients::ROUTE_INTERVAL);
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

    /// Returns a connection to the master of `broker`. A consumer also accepts a slave, and sends a
    /// heartbeat on every new connection. Only a missing address causes a route refresh.
    async fn connection(&self, broker: &str) -> Result<Arc<Connection>, WireError> {
        let address = || {
            let route = self.route.lock();
            let (id, address) = route.broker(broker)?.broker_addrs.first_key_value()?;
            (*id == 0 || self.consumes).then(|| address.parse::<SocketAddr>().ok())?
        };
        if address().is_none() {
            self.refresh().await;
        }
        let missing = || WireError::Closed(format!("the route has no address for {broker}"));
        let address = address().ok_or_else(missing)?;
        let mut connections = self.connections.lock().await;
        if let Some(open) = connections.get(&address).filter(|it| it.closed().is_none()) {
            return Ok(Arc::clone(open));
        }
        let open = Arc::new(connect(address).await?);
        if self.consumes {
            let subscription = [Consumer::new(GROUP, &self.topic, "*", 1)];
            open.heartbeat(GROUP, &[], &subscription).await?;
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
        let message = Message::new(&self.topic, queue.1, key, body(key, 128));
        let options = SendOptions {
            broker_name: Some(queue.0.clone()),
            timeout: Some(timeout),
            ..SendOptions::default()
        };
        let (to, outcome) = match self.connection(&queue.0).await {
            Ok(broker) => {
                let reply = broker.send_reply(&message, &options).await;
                (Some(broker.peer()), Some(classify(reply)))
            }
            Err(_) => (None, None),
        };
        let mut seen = self.seen.lock();
        let sent = Sent::new(key.to_owned(), to, begun, outcome);
        if sent.result == SendResult::Ok {
            let successes = seen.successes.entry(stream.clone()).or_default();
            successes.push((begun, sent.done));
        }
        seen.attempts.push((stream, sent.clone()));
        sent
    }

    async fn produce(self: Arc<Self>) {
        let mut turn = 0;
        for number in 0_u64.. {
            let begun = Instant::now();
            if !self.send(&format!("p-{number}"), &mut turn).await {
                self.seen.lock().failed_sends.push(begun);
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
            let left = JavaClients::SEND_TIMEOUT.checked_sub(begun.elapsed());
            let Some((queue, left)) = next_queue(&queues, turn, failed).zip(left) else {
                break;
            };
            let sent = self.attempt(Stream::Producer, key, queue, left).await;
            if sent.place.is_some() || sent.code.is_some_and(|it| !RETRIED_CODES.contains(&it)) {
                return sent.place.is_some();
            }
            failed = Some(queue.0.as_str());
        }
        false
    }

    /// Sends with the selector `key % size`. The application repeats a failed message, because the
    /// next message of the key must not overtake it.
    async fn produce_in_order(self: Arc<Self>, key: usize) {
        let (mut number, mut first) = (0_u64, None);
        loop {
            let queues = self.writable().await;
            if let Some(queue) = key.checked_rem(queues.len()).map(|at| &queues[at]) {
                let unique = format!("o{key}-{number}");
                let timeout = JavaClients::SEND_TIMEOUT;
                let attempt = self.attempt(Stream::Ordered(key), &unique, queue, timeout);
                if let Some((id, _)) = attempt.await.place {
                    number += 1;
                    let group = queue.0.split(FRONT).next().map(str::to_owned);
                    if *first.get_or_insert((group.clone(), id)) != (group, id) {
                        self.seen.lock().moved_keys.insert(key);
                    }
                }
            }
            sleep(ORDERED_INTERVAL).await;
        }
    }

    async fn consume(self: Arc<Self>, (broker, queue): Queue) {
        let mut pull = Pull {
            subscription: None,
            subscription_version: 1,
            suspend: Some(LONG_POLL),
            ..Pull::new(GROUP, &self.topic, queue, 0)
        };
        loop {
            let begun = Instant::now();
            let pulled = async { self.connection(&broker).await?.pull(&pull).await };
            let Ok(pulled) = pulled.await else {
                sleep(PULL_RETRY_DELAY).await;
                continue;
            };
            pull.offset = pulled.next;
            if !pulled.records.is_empty() {
                let mut seen = self.seen.lock();
                let keys = pulled.records.iter().flat_map(|it| key_of(&it.body));
                seen.received.extend(keys);
                let stream = Stream::Consumer(broker.clone(), queue);
                let successes = seen.successes.entry(stream).or_default();
                successes.push((begun, Instant::now()));
            }
        }
    }
}

/// Returns the writable queues of the brokers that have a master, sorted by broker name, as
/// `MQClientInstance.topicRouteData2TopicPublishInfo` does.
fn writable(route: &Route) -> Vec<Queue> {
    let has_master = |name| {
        route
            .broker(name)
            .is_some_and(|it| it.broker_addrs.contains_key(&0))
    };
    let mut queues = Vec::new();
    for data in &route.queue_datas {
        if data.perm & PERM_WRITE != 0 && has_master(data.broker_name.as_str()) {
            queues.extend((0..data.write_queue_nums).map(|id| (data.broker_name.clone(), id)));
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
    let other = round.find(|queue| Some(queue.0.as_str()) != failed);
    other.or_else(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_avoids_the_failed_broker_unless_it_is_the_only_broker() {
        let queues = [("a", 0), ("a", 1), ("a", 2), ("b", 0)].map(|(it, id)| (it.to_owned(), id));
        assert_eq!(next_queue(&queues, &mut 0, None), Some(&queues[1]));
        assert_eq!(next_queue(&queues, &mut 0, Some("a")), Some(&queues[3]));
        assert!(next_queue(&queues[..3], &mut 0, Some("a")).is_some());
        assert_eq!(next_queue(&[], &mut 0, None), None);
    }
}
