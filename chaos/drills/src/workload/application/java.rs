//! A model of RocketMQ's Java client 5.5, and the producers and consumers that use it.
//!
//! The model keeps the behavior that decides how long a failover pauses an application. A route is
//! refreshed periodically, and not after an error. A send makes three attempts within 3 s, unless a
//! selector chose its queue. A failed long poll is repeated after 1 s.
//!
//! A silent broker closes no connection. The client closes it when a synchronous request times out
//! (`NettyRemotingClient.invokeSync`). A push consumer notices that a group address has moved only
//! when it writes to the old connection, so the model also has its periodic requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::ledger::{Ledger, Placed, Queue, SendResult, Sent, Stream};
use crate::wire::{
    Connection, Consumer, FRONT, Frame, Message, Pull, Pulled, Route, SendOptions, WireError,
    classify, code, resolve,
};
use crate::workload::payload::body;

/// The timeout of a request, and of all attempts of one send (`sendMsgTimeout`).
pub const TIMEOUT: Duration = Duration::from_secs(3);
/// The group of a polling consumer that keeps its offsets in memory.
pub const RUNNING: &str = "running";
/// The group of a polling consumer that continues from the committed offsets after every error.
pub const RESTARTING: &str = "restarting";

const SEND_ATTEMPTS: usize = 3;
/// `DefaultMQProducer.retryResponseCodes`.
const RETRIED_CODES: [i32; 8] = [1, 2, 14, 16, 17, 204, 205, 1500];
const LONG_POLL: Duration = Duration::from_secs(15);
/// The time by which the timeout of a pull exceeds its long poll.
const LONG_POLL_MARGIN: Duration = Duration::from_secs(15);
/// `persistConsumerOffsetInterval`.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// `RebalanceService.waitInterval`.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(20);
const MASTER_ID: i64 = 0;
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

/// Connects to an address from a route, which may contain a host name.
pub async fn connect_to_host(address: &str) -> Result<Connection, WireError> {
    if let Ok(address) = address.parse() {
        return connect(address).await;
    }
    let host = address.to_owned();
    match spawn_blocking(move || resolve(&host)).await {
        Ok(Ok(found)) => connect(found[0]).await,
        _ => Err(WireError::Closed(format!("cannot resolve {address}"))),
    }
}

/// Registers a consumer of `group` with a heartbeat.
pub async fn join(broker: &Connection, group: &str, topic: &str) -> Result<(), WireError> {
    let subscription = [Consumer::new(group, topic, "*", 1)];
    broker.heartbeat(group, &[], &subscription).await
}

/// The purpose of a client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Producer,
    /// A polling consumer of the named group.
    Polling(&'static str),
    /// A push consumer. Its group has the name of the topic.
    Push,
}

/// The connection to one address. Each address has its own lock, so that a silent node does not
/// delay the requests to other nodes.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<Connection>>>>;

/// The route and the connections of one producer or consumer (`MQClientInstance`).
pub struct Client {
    pub name_servers: Vec<SocketAddr>,
    /// The index of the name server that the next refresh queries first (`namesrvAddrChoosed`).
    pub chosen_name_server: AtomicUsize,
    pub topic: String,
    pub role: Role,
    pub route: Mutex<Route>,
    pub connections: Mutex<BTreeMap<String, Slot>>,
    pub ledger: Arc<Mutex<Ledger>>,
}

impl Client {
    /// Returns the consumer group, or `None` for a producer.
    pub fn group(&self) -> Option<&str> {
        match self.role {
            Role::Producer => None,
            Role::Polling(group) => Some(group),
            Role::Push => Some(self.topic.as_str()),
        }
    }

    pub async fn refresh_periodically(self: Arc<Self>, first: Instant, interval: Duration) {
        let mut timer = tokio::time::interval_at(first.into(), interval);
        loop {
            timer.tick().await;
            self.refresh().await;
        }
    }

    /// Replaces the route. If no name server returns a route, the old route stays in use.
    ///
    /// The Java client keeps its name server until that connection closes. It skips a dead name
    /// server, but leaves a silent name server only after a refresh has timed out.
    async fn refresh(&self) {
        let begun = Instant::now();
        let mut chosen = self.chosen_name_server.load(Ordering::Relaxed);
        for _ in 0..self.name_servers.len() {
            if let Ok(name_server) = connect(self.name_servers[chosen]).await
                && let Ok(route) = name_server.route(&self.topic).await
            {
                *self.route.lock() = route;
                return;
            }
            chosen = (chosen + 1) % self.name_servers.len();
            self.chosen_name_server.store(chosen, Ordering::Relaxed);
            if begun.elapsed() >= TIMEOUT {
                return;
            }
        }
    }

    /// Discards the route and the connections, as a restart of the client does.
    fn reset(&self) {
        *self.route.lock() = Route::default();
        self.connections.lock().clear();
    }

    /// Returns a connection to the node `id` of `broker`. A missing address causes a refresh.
    async fn connection(&self, broker: &str, id: i64) -> Result<Arc<Connection>, WireError> {
        let address = || {
            let route = self.route.lock();
            select_address(&route.broker(broker)?.broker_addrs, id, self.role).cloned()
        };
        if address().is_none() {
            self.refresh().await;
        }
        let missing = || WireError::Closed(format!("the route has no address for {broker}"));
        let address = address().ok_or_else(missing)?;
        let opened = tokio::time::timeout(TIMEOUT, self.open(&address)).await;
        opened.unwrap_or(Err(WireError::Timeout(TIMEOUT)))
    }

    /// Returns the connection to `address`. A push consumer sends a heartbeat on a new connection.
    async fn open(&self, address: &str) -> Result<Arc<Connection>, WireError> {
        let slot: Slot = self
            .connections
            .lock()
            .entry(address.to_owned())
            .or_default()
            .clone();
        let mut current = slot.lock().await;
        if let Some(open) = current.as_ref().filter(|open| open.is_open()) {
            return Ok(Arc::clone(open));
        }
        let mut open = connect_to_host(address).await?;
        if self.role == Role::Push {
            join(&open, &self.topic, &self.topic).await?;
            open = open.with_timeout(LONG_POLL_MARGIN);
        }
        let open = Arc::new(open);
        *current = Some(Arc::clone(&open));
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
        let (to, outcome) = match self.connection(&queue.broker, MASTER_ID).await {
            Ok(broker) => {
                let reply = broker.send_reply(&message, &options).await;
                close_after_timeout(&broker, &reply);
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
        for number in 0..u64::MAX {
            let key = format!("q{}-{number}", queue.id);
            let sent = self.attempt(Stream::Producer, &key, &queue, TIMEOUT).await;
            if sent.place.is_none() {
                self.reset();
                sleep(SEND_INTERVAL).await;
            }
            sleep(SEND_INTERVAL).await;
        }
    }

    /// Sends to all writable queues in turn.
    pub async fn produce(self: Arc<Self>) {
        let mut turn = 0;
        for number in 0..u64::MAX {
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

    /// Pulls once from the node `id`, records the deliveries, and advances `pull`. The Java client
    /// adopts the next offset of every response, including a correction.
    async fn pull(&self, queue: &Queue, id: i64, pull: &mut Pull) -> Result<Pulled, WireError> {
        let begun = Instant::now();
        let pulled = self.connection(&queue.broker, id).await?.pull(pull).await?;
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
        let offset = AtomicI64::new(0);
        tokio::join!(
            self.long_poll(&queue, &offset),
            self.commit_periodically(&queue, &offset),
            self.rebalance_periodically(&queue),
        );
    }

    /// Pulls from the node that the last response suggested, and publishes the next `offset`.
    async fn long_poll(&self, queue: &Queue, offset: &AtomicI64) {
        let mut id = MASTER_ID;
        let mut pull = Pull {
            subscription: None,
            subscription_version: 1,
            suspend: Some(LONG_POLL),
            ..Pull::new(&self.topic, &self.topic, queue.id, 0)
        };
        loop {
            match self.pull(queue, id, &mut pull).await {
                Ok(pulled) => id = pulled.suggested,
                Err(_) => sleep(PULL_RETRY_DELAY).await,
            }
            offset.store(pull.offset, Ordering::Relaxed);
        }
    }

    async fn commit_periodically(&self, queue: &Queue, offset: &AtomicI64) {
        loop {
            sleep(COMMIT_INTERVAL).await;
            let commit = Frame::request(code::UPDATE_OFFSET)
                .with("consumerGroup", &self.topic)
                .with("topic", &self.topic)
                .with("queueId", queue.id)
                .with("commitOffset", offset.load(Ordering::Relaxed));
            if let Ok(broker) = self.connection(&queue.broker, MASTER_ID).await {
                // The next commit replaces a lost commit.
                let _ignored = broker.one_way(commit).await;
            }
        }
    }

    /// Requests the members of the group. The consumer is the only member, so it keeps `queue`.
    async fn rebalance_periodically(&self, queue: &Queue) {
        loop {
            sleep(REBALANCE_INTERVAL).await;
            let members = Frame::request(code::CONSUMER_LIST).with("consumerGroup", &self.topic);
            if let Ok(broker) = self.connection(&queue.broker, MASTER_ID).await {
                let reply = broker.request_within(members, TIMEOUT).await;
                close_after_timeout(&broker, &reply);
            }
        }
    }

    /// Polls `queues` in turn, and resets the client after each error.
    pub async fn poll(self: Arc<Self>, queues: Vec<Queue>) {
        let mut offsets = vec![None; queues.len()];
        loop {
            for (at, queue) in queues.iter().enumerate() {
                if self.drain(queue, &mut offsets[at]).await.is_err() {
                    self.reset();
                    if self.role == Role::Polling(RESTARTING) {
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
        let (group, topic, id) = (self.group().unwrap_or_default(), &self.topic, queue.id);
        let broker = self.connection(&queue.broker, MASTER_ID).await?;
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
            let pulled = self.pull(queue, MASTER_ID, &mut pull).await?;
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

/// Applies `clientCloseSocketIfTimeout` to the result of a synchronous request.
fn close_after_timeout(broker: &Connection, reply: &Result<Frame, WireError>) {
    if matches!(reply, Err(WireError::Timeout(_))) {
        broker.close();
    }
}

/// Selects the address of the node `id`. A consumer falls back to the next id and then to any node,
/// as `MQClientInstance.findBrokerAddressInSubscribe` does.
fn select_address(addresses: &BTreeMap<i64, String>, id: i64, role: Role) -> Option<&String> {
    let wanted = addresses.get(&id);
    if role == Role::Producer {
        return wanted;
    }
    let next = addresses.get(&id.saturating_add(1));
    wanted.or(next).or(addresses.values().next())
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
    fn only_a_consumer_falls_back_to_another_node() {
        let addresses = BTreeMap::from([(1, "a".to_owned()), (3, "b".to_owned())]);
        for (role, id, expected) in [
            (Role::Producer, MASTER_ID, None),
            (Role::Push, MASTER_ID, Some("a")),
            (Role::Push, 2, Some("b")),
            (Role::Push, 3, Some("b")),
            (Role::Push, 4, Some("a")),
        ] {
            let selected = select_address(&addresses, id, role);
            assert_eq!(selected.map(String::as_str), expected, "{id}");
        }
    }

    #[tokio::test]
    async fn the_timeout_of_a_request_ends_the_long_polls_of_its_connection() {
        let (socket, _silent) = tokio::io::duplex(4096);
        let (read, write) = tokio::io::split(socket);
        let address = SocketAddr::from(([192, 0, 2, 1], 10911));
        let broker = Connection::over(read, write, address, Duration::ZERO);
        let poll = broker.request_within(Frame::request(code::PULL), LONG_POLL);
        let rebalance = async {
            let reply = broker.request(Frame::request(code::CONSUMER_LIST)).await;
            close_after_timeout(&broker, &reply);
        };
        let (polled, ()) = tokio::join!(poll, rebalance);
        assert!(matches!(polled, Err(WireError::Closed(_))));
        assert!(!broker.is_open());
    }

    #[tokio::test]
    async fn a_dead_name_server_is_skipped_but_a_silent_name_server_costs_the_refresh() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = listener.local_addr().unwrap();
        let dead = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Client {
            name_servers: vec![dead, silent, dead],
            chosen_name_server: AtomicUsize::new(0),
            topic: "orders".to_owned(),
            role: Role::Producer,
            route: Mutex::default(),
            connections: Mutex::default(),
            ledger: Arc::default(),
        };
        client.refresh().await;
        assert_eq!(client.chosen_name_server.load(Ordering::Relaxed), 2);
    }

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
