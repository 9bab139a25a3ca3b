//! Clients of the master/slave simulation. They find the brokers through the name servers, and
//! keep their route while no name server has a better one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::join;
use quorumlog_drills::wire::{Connection, Message, Pull, SendOptions, Topic, WireError, code};
use tokio::time::{Instant, sleep};

use super::plan::Machine;
use crate::clients::{TOPIC, connect};
use crate::host::tcp::Interface;

/// A message's number, which is unique within a run.
pub(super) type MessageId = u64;

/// Start of every message body. The message's number follows it.
const BODY_PREFIX: &str = "sim-message-";
const ID_DIGITS: usize = 6;
const MASTER_ID: i64 = 0;

/// Returns the messages whose bodies occur in `bytes`.
pub(super) fn messages_in(bytes: &[u8]) -> impl Iterator<Item = MessageId> {
    let bodies = bytes.windows(BODY_PREFIX.len() + ID_DIGITS);
    let digits = bodies.filter_map(|body| body.strip_prefix(BODY_PREFIX.as_bytes()));
    digits.filter_map(|digits| str::from_utf8(digits).ok()?.parse().ok())
}

/// An event in the life of a message.
#[derive(Clone, Copy, Debug)]
pub(super) enum Observation {
    /// A broker applied the log entry that contains the message.
    Applied {
        broker: Machine,
        term: u64,
        message: MessageId,
    },
    /// A producer received the message's queue offset. `is_ok` is true for `SEND_OK`.
    Sent {
        message: MessageId,
        offset: i64,
        is_ok: bool,
    },
    /// The consumer received the message.
    Pulled { message: MessageId, offset: i64 },
}

/// The observations of the current step, in order. Clones share the same list.
#[derive(Clone, Default)]
pub(super) struct Observations(Arc<Mutex<Vec<Observation>>>);

impl Observations {
    fn list(&self) -> MutexGuard<'_, Vec<Observation>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn push(&self, observation: Observation) {
        self.list().push(observation);
    }

    pub fn take(&self) -> Vec<Observation> {
        std::mem::take(&mut self.list())
    }
}

/// Runs two producers and a consumer for ever.
///
/// One producer follows the name servers closely, and so finds a new master early. The other keeps
/// its route for as long as RocketMQ's clients do, and so keeps sending to a replaced master.
pub(super) async fn run(
    interface: Interface,
    name_servers: Vec<SocketAddr>,
    observations: Observations,
) {
    let client = |first_name_server, route_lifetime| Client {
        interface: interface.clone(),
        name_servers: name_servers.clone(),
        next_name_server: first_name_server,
        route: BTreeMap::new(),
        route_lifetime: Duration::from_secs(route_lifetime),
        route_expires: Instant::now(),
        connections: BTreeMap::new(),
        observations: observations.clone(),
    };
    let ids = AtomicU64::new(0);
    join!(
        client(1, 1).produce(&ids, Duration::from_millis(450)),
        client(0, 30).produce(&ids, Duration::from_millis(650)),
        client(0, 5).consume(Duration::from_millis(700)),
    );
}

struct Client {
    interface: Interface,
    name_servers: Vec<SocketAddr>,
    /// Index of the name server to query, modulo their number.
    next_name_server: usize,
    /// The brokers' addresses by `brokerId`.
    route: BTreeMap<i64, SocketAddr>,
    route_lifetime: Duration,
    route_expires: Instant,
    connections: BTreeMap<SocketAddr, Connection>,
    observations: Observations,
}

impl Client {
    async fn produce(mut self, ids: &AtomicU64, pause: Duration) {
        let options = SendOptions::default();
        loop {
            sleep(pause).await;
            self.refresh_route().await;
            let message = ids.fetch_add(1, Ordering::Relaxed);
            let body = format!("{BODY_PREFIX}{message:0ID_DIGITS$}");
            let request = Message::new(TOPIC, 0, &format!("k{message}"), body);
            let send = async |broker: &Connection| {
                let outcome = broker.send(&request, &options).await;
                outcome.stored().cloned()
            };
            let master = self.route.get(&MASTER_ID).copied();
            let stored = self.call(master, send).await;
            let is_ok = stored
                .as_ref()
                .is_some_and(|reply| reply.code == code::SUCCESS);
            if let Some(stored) = stored {
                let offset = stored.offset;
                self.observations.push(Observation::Sent {
                    message,
                    offset,
                    is_ok,
                });
            }
            if !is_ok {
                self.distrust_route();
            }
        }
    }

    /// Pulls from the master, or from a slave after a failure. Only the consumer knows its offset.
    async fn consume(mut self, pause: Duration) {
        let (mut offset, mut failures) = (0, 0);
        loop {
            sleep(pause).await;
            self.refresh_route().await;
            let broker = self.route.values().cycle().nth(failures).copied();
            let pull = Pull::new("consumers", TOPIC, 0, offset);
            let pull = async |broker: &Connection| broker.pull(&pull).await.ok();
            let Some(pulled) = self.call(broker, pull).await else {
                failures += 1;
                self.distrust_route();
                continue;
            };
            for record in &pulled.records {
                for message in messages_in(&record.body) {
                    let offset = record.offset;
                    self.observations
                        .push(Observation::Pulled { message, offset });
                }
            }
            offset = pulled.next;
            if pulled.records.is_empty() {
                failures = 0;
            }
        }
    }

    /// Makes the next request query another name server first.
    fn distrust_route(&mut self) {
        self.route_expires = Instant::now();
        self.next_name_server += 1;
    }

    /// Queries a name server if the route has expired. Creates the topic if it has no route.
    async fn refresh_route(&mut self) {
        if Instant::now() < self.route_expires {
            return;
        }
        let server = self.name_servers[self.next_name_server % self.name_servers.len()];
        let query = async |server: &Connection| match server.route(TOPIC).await {
            Ok(mut route) => Some((route.broker_datas.pop(), true)),
            Err(WireError::Code { .. }) => {
                let brokers = server.cluster().await.ok()?.broker_addr_table;
                Some((brokers.into_values().next(), false))
            }
            Err(_) => None,
        };
        let Some((Some(broker), has_topic)) = self.call(Some(server), query).await else {
            return self.distrust_route();
        };
        let addresses = broker.broker_addrs.into_iter();
        let addresses = addresses.filter_map(|(id, address)| Some((id, address.parse().ok()?)));
        self.route = addresses.collect();
        self.route_expires = Instant::now() + self.route_lifetime;
        if !has_topic {
            let topic = Topic::new(TOPIC, 1);
            let create = async |broker: &Connection| broker.create_topic(&topic).await.ok();
            self.call(self.route.get(&MASTER_ID).copied(), create).await;
        }
    }

    /// Runs `request` on a connection to `server`. The connection is kept only if that succeeds.
    async fn call<T>(
        &mut self,
        server: Option<SocketAddr>,
        request: impl AsyncFnOnce(&Connection) -> Option<T>,
    ) -> Option<T> {
        let server = server?;
        let open = self.connections.remove(&server);
        let connection = match open.filter(|connection| connection.closed().is_none()) {
            Some(connection) => connection,
            None => connect(&self.interface, server).await.ok()?,
        };
        let response = request(&connection).await?;
        self.connections.insert(server, connection);
        Some(response)
    }
}
