//! The producers and consumers of the application. They act like RocketMQ's Java clients, except
//! that they refresh their route twice per second instead of every 30 s.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::ledger::{Ledger, Placed, RESTARTING, RUNNING, Sent};
use crate::wire::{Connection, Consumer, Message, Pull, SendOptions, WireError, classify};
use crate::workload::payload::body;

pub const TOPIC: &str = "orders";
pub const QUEUES: i32 = 2;

/// The default request timeout of RocketMQ's clients.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const ROUTE_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two sends of one producer.
const SEND_INTERVAL: Duration = Duration::from_millis(10);
/// Pause between two rounds of a consumer over the queues.
const PULL_INTERVAL: Duration = Duration::from_millis(50);
const BODY_BYTES: usize = 128;
const PERM_READ: i32 = 4;

pub async fn connect(address: SocketAddr) -> Result<Connection, WireError> {
    Connection::open(address, REQUEST_TIMEOUT).await
}

/// A connection to the broker that the topic's route names.
pub struct Locator {
    name_server: SocketAddr,
    /// Whether to use another broker of the route while it has no master.
    accepts_slave: bool,
    /// The connection, and the time at which the route last confirmed its address.
    current: Option<(Arc<Connection>, Instant)>,
}

impl Locator {
    pub fn of_master(name_server: SocketAddr) -> Locator {
        Locator {
            name_server,
            accepts_slave: false,
            current: None,
        }
    }

    /// Returns the connection, after refreshing the route if that is due.
    pub async fn connection(&mut self) -> Result<Arc<Connection>, WireError> {
        let known = match self.current.take() {
            Some((open, since)) if since.elapsed() < ROUTE_INTERVAL => {
                return Ok(Arc::clone(&self.current.insert((open, since)).0));
            }
            expired => expired.map(|(open, _)| open),
        };
        let route = connect(self.name_server).await?.route(TOPIC).await?;
        // The other names in the route are write fronts.
        let readable = route
            .queue_datas
            .iter()
            .find(|queues| queues.perm & PERM_READ != 0);
        let address = readable
            .and_then(|queues| route.broker(&queues.broker_name))
            .and_then(|broker| broker.broker_addrs.first_key_value())
            .filter(|(id, _)| **id == 0 || self.accepts_slave)
            .and_then(|(_, address)| address.parse().ok())
            .ok_or_else(|| WireError::Closed("the route has no master".to_owned()))?;
        let open = match known.filter(|open| open.peer() == address) {
            Some(open) => open,
            None => Arc::new(connect(address).await?),
        };
        self.current = Some((Arc::clone(&open), Instant::now()));
        Ok(open)
    }
}

/// Sends one message at a time to `queue`. A failed send is not retried.
pub async fn produce(name_server: SocketAddr, queue: i32, ledger: Arc<Mutex<Ledger>>) {
    let mut locator = Locator::of_master(name_server);
    for number in 0_u64.. {
        let (key, begun) = (format!("q{queue}-{number}"), Instant::now());
        let (to, outcome) = match locator.connection().await {
            Ok(broker) => {
                let message = Message::new(TOPIC, queue, &key, body(&key, BODY_BYTES));
                let reply = broker.send_reply(&message, &SendOptions::default()).await;
                (Some(broker.peer()), Some(classify(reply)))
            }
            Err(_) => (None, None),
        };
        let is_stored = outcome.as_ref().is_some_and(|sent| sent.stored().is_some());
        {
            // The completion time is taken under the lock, which keeps the sends sorted.
            let mut ledger = ledger.lock();
            ledger.sends.push(Sent::new(key, to, begun, outcome));
        }
        if !is_stored {
            locator.current = None;
            sleep(SEND_INTERVAL).await;
        }
        sleep(SEND_INTERVAL).await;
    }
}

/// A consumer group with one consumer.
#[derive(Clone, Copy)]
pub struct Group {
    pub name: &'static str,
    /// Whether the consumer restarts after every error, and then continues from the committed
    /// offsets. Otherwise it keeps its offsets in memory for the whole run.
    restarts: bool,
}

pub const GROUPS: [Group; 2] = [
    Group {
        name: RUNNING,
        restarts: false,
    },
    Group {
        name: RESTARTING,
        restarts: true,
    },
];

impl Group {
    /// Registers the consumer with a heartbeat.
    pub async fn join(self, broker: &Connection) -> Result<(), WireError> {
        let subscription = [Consumer::new(self.name, TOPIC, "*", 1)];
        broker.heartbeat(self.name, &[], &subscription).await
    }

    pub async fn consume(self, name_server: SocketAddr, ledger: Arc<Mutex<Ledger>>) {
        let mut locator = Locator {
            accepts_slave: true,
            ..Locator::of_master(name_server)
        };
        let mut offsets = BTreeMap::new();
        loop {
            if self
                .poll(&mut locator, &mut offsets, &ledger)
                .await
                .is_err()
            {
                locator.current = None;
                if self.restarts {
                    offsets.clear();
                }
            }
            sleep(PULL_INTERVAL).await;
        }
    }

    /// Pulls each queue to its end, and commits the new offsets.
    async fn poll(
        self,
        locator: &mut Locator,
        offsets: &mut BTreeMap<i32, i64>,
        ledger: &Mutex<Ledger>,
    ) -> Result<(), WireError> {
        let broker = locator.connection().await?;
        for queue in 0..QUEUES {
            let start = match offsets.get(&queue) {
                Some(offset) => *offset,
                None => self.initial_offset(&broker, queue).await?,
            };
            let mut pull = Pull::new(self.name, TOPIC, queue, start);
            loop {
                let pulled = broker.pull(&pull).await?;
                // The Java client adopts the next offset of every response, including a correction.
                pull.offset = pulled.next;
                offsets.insert(queue, pulled.next);
                let records = pulled.records.iter().map(Placed::of);
                ledger
                    .lock()
                    .consumed(self.name, queue, records, pulled.next);
                if pulled.records.is_empty() || pulled.next >= pulled.max {
                    break;
                }
            }
            if pull.offset != start {
                // The Java client sends its commits one-way, so it ignores their errors.
                let _ignored = broker
                    .commit_offset(self.name, TOPIC, queue, pull.offset)
                    .await;
            }
        }
        Ok(())
    }

    /// Returns the committed offset. Without one, the consumer starts at the end of the queue
    /// (`CONSUME_FROM_LAST_OFFSET`), so a lost offset shows as missed messages.
    async fn initial_offset(self, broker: &Connection, queue: i32) -> Result<i64, WireError> {
        match broker.consumer_offset(self.name, TOPIC, queue).await? {
            Some(offset) => Ok(offset),
            None => broker.max_offset(TOPIC, queue).await,
        }
    }
}
