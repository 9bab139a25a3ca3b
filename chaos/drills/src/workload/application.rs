//! A model of an application that uses RocketMQ's clients: producers and consumers that find the
//! broker through a name server. It follows the group through changes of roles and addresses, so it
//! can run while an operator works on the group.
//!
//! The clients keep a ledger instead of a history, because the history checker assumes a Raft group
//! that never loses a message and never skips an offset. An [`Audit`] compares the ledger with the
//! stored messages.

mod java;
mod ledger;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;

use self::java::{Client, RESTARTING, RUNNING, Role, connect, connect_to_host};
use self::ledger::Placed;
pub use self::ledger::{Audit, Ledger, Queue, SendResult, Sent, Stream};
use crate::retry::retry;
use crate::wire::{FRONT, Pull, Route, Topic, WireError};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const FAST_ROUTE_INTERVAL: Duration = Duration::from_millis(500);
/// Number of keys of the ordered producer. The keys cover the queues of a group and three fronts.
const KEYS: usize = 8;

/// Running producers and consumers of one topic. Dropping the value stops them.
pub struct Application {
    /// At least one name server.
    name_servers: Vec<SocketAddr>,
    topic: String,
    /// The route with which the clients start.
    route: Route,
    ledger: Arc<Mutex<Ledger>>,
    producers: JoinSet<()>,
    /// The consumers and the route refreshes.
    others: JoinSet<()>,
}

impl Application {
    /// The topic that [`Application::start`] uses.
    pub const TOPIC: &str = "orders";
    /// Number of queues on each broker group.
    pub(crate) const QUEUES: i32 = 2;
    /// The default interval between route refreshes (`pollNameServerInterval`).
    pub(crate) const ROUTE_INTERVAL: Duration = Duration::from_secs(30);
    /// The time for all attempts of one send.
    pub(crate) const TIMEOUT: Duration = java::TIMEOUT;

    /// Creates an application without clients.
    pub(crate) fn new(name_servers: &[SocketAddr], topic: &str, route: Route) -> Application {
        Application {
            name_servers: name_servers.to_vec(),
            topic: topic.to_owned(),
            route,
            ledger: Arc::default(),
            producers: JoinSet::new(),
            others: JoinSet::new(),
        }
    }

    /// Creates the topic and two consumer groups at the broker `master`, and starts their consumers
    /// and one producer per queue. These clients refresh their routes twice per second and after
    /// every error, so their pauses are those of the brokers.
    ///
    /// # Errors
    ///
    /// Returns the last error if the broker has not accepted these requests after `within`.
    pub async fn start(
        name_server: SocketAddr,
        master: SocketAddr,
        within: Duration,
    ) -> Result<Application, WireError> {
        let topic = Topic::new(Self::TOPIC, Self::QUEUES);
        let prepare = async || {
            let broker = connect(master).await?;
            broker.create_topic(&topic).await?;
            for group in [RUNNING, RESTARTING] {
                java::join(&broker, group, Self::TOPIC).await?;
                for queue in 0..Self::QUEUES {
                    broker.commit_offset(group, Self::TOPIC, queue, 0).await?;
                }
            }
            connect(name_server).await?.route(Self::TOPIC).await
        };
        let route = retry(within, POLL_INTERVAL, prepare).await?;
        let mut application = Application::new(&[name_server], Self::TOPIC, route);
        for queue in application.queues() {
            let client = application.client(Role::Producer, Instant::now(), FAST_ROUTE_INTERVAL);
            application.producers.spawn(client.produce_to(queue));
        }
        for group in [RUNNING, RESTARTING] {
            let client =
                application.client(Role::Polling(group), Instant::now(), FAST_ROUTE_INTERVAL);
            application.others.spawn(client.poll(application.queues()));
        }
        Ok(application)
    }

    /// Connects to every master in the route, and returns the first error.
    pub(crate) async fn check_addresses(&self) -> Result<(), WireError> {
        for broker in &self.route.broker_datas {
            if let Some(address) = broker.broker_addrs.get(&0) {
                connect_to_host(address).await?;
            }
        }
        Ok(())
    }

    /// Starts a producer, an ordered producer and a push consumer with the Java client's default
    /// settings. They first refresh their routes at `refresh_at`.
    pub(crate) fn start_default_clients(&mut self, refresh_at: Instant) {
        let client = |role| self.client(role, refresh_at, Self::ROUTE_INTERVAL);
        let [producer, ordered, consumer] =
            [Role::Producer, Role::Producer, Role::Push].map(client);
        // A stream that never succeeds must be visible too.
        let streams = &mut self.ledger.lock().successes;
        streams.insert(Stream::Producer, Vec::new());
        self.producers.spawn(producer.produce());
        for key in 0..KEYS {
            streams.insert(Stream::Ordered(key), Vec::new());
            self.producers.spawn(ordered.clone().produce_in_order(key));
        }
        for queue in self.queues() {
            streams.insert(Stream::Consumer(queue.clone()), Vec::new());
            self.others.spawn(consumer.clone().consume(queue));
        }
    }

    /// Creates a client that refreshes its route at `first`, and then once per `interval`.
    fn client(&mut self, role: Role, first: Instant, interval: Duration) -> Arc<Client> {
        let client = Arc::new(Client {
            name_servers: self.name_servers.clone(),
            chosen_name_server: AtomicUsize::new(0),
            topic: self.topic.clone(),
            role,
            route: Mutex::new(self.route.clone()),
            connections: Mutex::default(),
            ledger: Arc::clone(&self.ledger),
        });
        if let Some(group) = client.group() {
            self.ledger().groups.entry(group.to_owned()).or_default();
        }
        self.others
            .spawn(Arc::clone(&client).refresh_periodically(first, interval));
        client
    }

    /// Returns the queues of all broker groups. A write front has the queues of its group.
    fn queues(&self) -> Vec<Queue> {
        let names = self.route.queue_datas.iter().map(|data| &data.broker_name);
        let groups: BTreeSet<_> = names.filter_map(|name| name.split(FRONT).next()).collect();
        let queues = |group| (0..Self::QUEUES).map(move |id| Queue::new(group, id));
        groups.into_iter().flat_map(queues).collect()
    }

    /// Returns the observations so far. The clients block while the guard exists.
    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Stops the producers. The consumers keep running.
    pub(crate) async fn stop_producers(&mut self) {
        self.producers.shutdown().await;
    }

    /// Returns the sends that completed at or after `since`, in the order of completion.
    pub fn sends_since(&self, since: Instant) -> Vec<Sent> {
        let sends = &self.ledger.lock().sends;
        sends[sends.partition_point(|sent| sent.done < since)..].to_vec()
    }

    /// Waits until `count` sends that begin after this call have the given `result`. Returns false
    /// if `within` elapses first.
    pub async fn wait_for(&self, count: usize, result: SendResult, within: Duration) -> bool {
        let since = Instant::now();
        let reached = async || (self.count(result, since) >= count).ok_or(());
        retry(within, POLL_INTERVAL, reached).await.is_ok()
    }

    /// Returns the number of sends that began at or after `since` and had the given `result`.
    pub fn count(&self, result: SendResult, since: Instant) -> usize {
        let sends = &self.ledger.lock().sends;
        let recent = sends.iter().rev().take_while(|sent| sent.done >= since);
        let matching = recent.filter(|sent| sent.begun >= since && sent.result == result);
        matching.count()
    }

    /// Reads the topic from the master, waits until the consumers have passed the end of that read,
    /// and audits all sends that completed before this call. The clients keep running.
    ///
    /// A consumer that has not reached the end after `catch_up` counts as having missed the rest.
    ///
    /// # Errors
    ///
    /// Returns the last error if the topic cannot be read within `within`.
    pub async fn audit(&self, within: Duration, catch_up: Duration) -> Result<Audit, WireError> {
        let sends = self.ledger.lock().sends.len();
        let stored = retry(within, POLL_INTERVAL, async || self.read_topic().await).await?;
        let passed = async || self.ledger().has_passed(&stored).ok_or(());
        // The audit reports a consumer that lags.
        let _passed = retry(catch_up, POLL_INTERVAL, passed).await;
        Ok(self.ledger().audit(sends, &stored))
    }

    async fn read_topic(&self) -> Result<Vec<Placed>, WireError> {
        // Unlike a route, this table never contains a group address.
        let cluster = connect(self.name_servers[0]).await?.cluster().await?;
        let no_master = || WireError::Closed("the route has no master".to_owned());
        let mut stored = Vec::new();
        for queue in self.queues() {
            let broker = cluster.broker_addr_table.get(&queue.broker);
            let address = broker.and_then(|broker| broker.broker_addrs.get(&0)?.parse().ok());
            let master = connect(address.ok_or_else(no_master)?).await?;
            let end = master.max_offset(&self.topic, queue.id).await?;
            let pull = Pull::new(RUNNING, &self.topic, queue.id, 0);
            stored.extend(Placed::all(&queue, &master.pull_up_to(pull, end).await?));
        }
        Ok(stored)
    }
}
