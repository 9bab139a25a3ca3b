//! The servers, the options and the output of one command.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use quorumlog_client::rocketmq::BrokerConf;
use quorumlog_client::rocketmq::tables::Tables;
use quorumlog_client::{
    BrokerGroup, ClientError, Connector, TopicRoute, groups_of, merge_groups, split_addresses,
};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::backlog::{Backlog, Decisions};
use super::broker::{Broker, Kind};
use super::consumers::Consumers;
use super::error::MoveError;
use super::name_servers::NameServer;
use super::pin::QueueList;

/// The time in which a name server must list its groups, once another name server has done so.
const GRACE: Duration = Duration::from_secs(2);
/// The time in which the name servers must route a change of a topic.
const ROUTED_WITHIN: Duration = Duration::from_secs(60);
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The waits of a procedure.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time in which all clients refresh their routes.
    pub route_wait: Duration,
    /// The longest wait for consumers to find new queues.
    pub consumer_wait: Duration,
    /// The longest wait for the consumers of an ordered topic to catch up.
    pub max_lag: Duration,
    /// The time for which a drained group must stay empty and idle.
    pub settle: Duration,
    /// The longest wait for a backlog. `None` is no limit.
    pub timeout: Option<Duration>,
}

impl Default for Timing {
    /// Returns waits that suit the default timers of the Java client.
    fn default() -> Timing {
        Timing {
            route_wait: Duration::from_secs(60),
            consumer_wait: Duration::from_secs(180),
            max_lag: Duration::from_secs(30),
            settle: Duration::from_secs(60),
            timeout: None,
        }
    }
}

/// A report for the operator. The same report is not repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A step has begun or ended.
    Step(String),
    /// The procedure waits for these findings.
    Waiting(Vec<Backlog>),
}

/// Returns quorumlog's names for the topics of a RocketMQ broker, except the excluded ones, or else
/// the reasons why quorumlog cannot have them. The import applies the same rules.
pub type SupportedTopics = fn(&Tables, &BrokerConf, &[String]) -> Result<Vec<String>, Vec<String>>;

/// The environment of a procedure.
pub struct Context {
    /// The operator's decisions.
    pub decisions: Decisions,
    /// The waits.
    pub timing: Timing,
    pub(super) connector: Connector,
    pub(super) name_servers: Vec<String>,
    pub(super) supported_topics: SupportedTopics,
    /// The consumers that this command has seen.
    pub(super) consumers: Mutex<Consumers>,
    /// The implementation of each broker group that this command has reached.
    kinds: RefCell<BTreeMap<String, Kind>>,
    report: Box<dyn Fn(&Event)>,
    last_event: Cell<Option<Event>>,
}

impl Context {
    /// Creates a context with no decisions and the default waits. `name_servers` lists all name
    /// servers, such as `a:9876;b:9876`.
    pub fn new(
        connector: Connector,
        name_servers: &str,
        supported_topics: SupportedTopics,
        report: Box<dyn Fn(&Event)>,
    ) -> Context {
        let mut name_servers: Vec<_> = split_addresses(name_servers).map(String::from).collect();
        // An empty list fails like any other invalid address.
        name_servers.resize(name_servers.len().max(1), String::new());
        Context {
            decisions: Decisions::default(),
            timing: Timing::default(),
            connector,
            name_servers,
            supported_topics,
            consumers: Mutex::default(),
            kinds: RefCell::default(),
            report,
            last_event: None.into(),
        }
    }

    pub(super) fn report(&self, event: Event) {
        if self.last_event.take().as_ref() != Some(&event) {
            (self.report)(&event);
        }
        self.last_event.set(Some(event));
    }

    pub(super) fn step(&self, text: impl Into<String>) {
        self.report(Event::Step(text.into()));
    }

    /// Waits until the clients have refreshed their routes after the change `what`.
    pub(super) async fn wait_for_clients(&self, what: &str) {
        let wait = self.timing.route_wait;
        self.step(format!("{what}. Waiting {wait:?} for the clients."));
        sleep(self.timing.route_wait).await;
    }

    async fn list_groups(
        &self,
        address: &str,
    ) -> Result<(NameServer, Vec<BrokerGroup>), MoveError> {
        let server = NameServer::connect(&self.connector, address).await?;
        let listed = server
            .0
            .cluster_info()
            .await
            .map_err(MoveError::at(address))?;
        Ok((server, groups_of(listed)))
    }

    /// Returns the first name server that responds, and its groups.
    async fn first_name_server(&self) -> Result<(NameServer, Vec<BrokerGroup>), MoveError> {
        let attempts = self
            .name_servers
            .iter()
            .map(|address| Box::pin(self.list_groups(address)));
        Ok(select_ok(attempts).await?.0)
    }

    /// Connects to every name server.
    pub(super) async fn all_name_servers(&self) -> Result<Vec<NameServer>, MoveError> {
        let attempts = self
            .name_servers
            .iter()
            .map(|address| NameServer::connect(&self.connector, address));
        join_all(attempts).await.into_iter().collect()
    }

    /// Returns the groups that any name server lists, including the lost groups.
    pub(super) async fn groups(&self) -> Result<Vec<BrokerGroup>, MoveError> {
        let (first, mut listed) = self.first_name_server().await?;
        let others = self
            .name_servers
            .iter()
            .filter(|address| *address != first.address());
        let others =
            join_all(others.map(|address| timeout(GRACE, self.list_groups(address)))).await;
        listed.extend(
            others
                .into_iter()
                .flatten()
                .flatten()
                .flat_map(|(_, groups)| groups),
        );
        Ok(merge_groups(listed.into_iter()))
    }

    pub(super) async fn group(&self, name: &str) -> Result<BrokerGroup, MoveError> {
        let groups = self.groups().await?;
        let found = groups.iter().find(|group| group.name == name).cloned();
        found.ok_or_else(|| MoveError::UnknownGroup {
            name: name.to_string(),
            known: groups.into_iter().map(|group| group.name).collect(),
        })
    }

    /// Connects to the leader or master of a group. The offsets of other replicas may be stale.
    pub(super) async fn leader(&self, name: &str) -> Result<Broker, MoveError> {
        let group = Box::pin(self.group(name)).await?;
        let lost = |source| MoveError::LostGroup {
            name: name.to_string(),
            source,
        };
        let first = &group.reachable_at().map_err(lost)?[0];
        let kind = self.kinds.borrow().get(name).copied();
        let broker = Box::pin(Broker::connect(&self.connector, &group, first, kind)).await?;
        self.kinds
            .borrow_mut()
            .insert(name.to_string(), broker.kind);
        // A former leader can lack the last messages, and would appear to have drained.
        let has_stepped_down =
            !broker.is_quorumlog() && broker.conf.value("brokerRole") == Some("SLAVE");
        if has_stepped_down || !group.has_leader {
            return Err(MoveError::NoLeader(name.to_string()));
        }
        Ok(broker)
    }

    pub(super) async fn leaders(&self, names: &[String]) -> Result<Vec<Broker>, MoveError> {
        join_all(names.iter().map(|name| self.leader(name)))
            .await
            .into_iter()
            .collect()
    }

    /// Connects to the brokers of a group that have settings of their own, with the leader first.
    /// RocketMQ does not replicate a broker's configuration or accounts.
    pub(super) async fn replicas(&self, name: &str) -> Result<Vec<Broker>, MoveError> {
        let leader = self.leader(name).await?;
        let group = leader.group.clone();
        let kind = Some(leader.kind);
        let mut replicas = vec![leader];
        if !replicas[0].is_quorumlog() {
            for address in group.addresses[1..].iter().chain(&group.listed_elsewhere) {
                replicas.push(Broker::connect(&self.connector, &group, address, kind).await?);
            }
        }
        Ok(replicas)
    }

    /// Sets `brokerPermission` in a whole group, because any replica can lead.
    pub(super) async fn permit(&self, name: &str, permission: u32) -> Result<(), MoveError> {
        for replica in self.replicas(name).await? {
            replica.permit(permission).await?;
        }
        Ok(())
    }

    /// Returns the routes of `topics` at one name server.
    pub(super) async fn routes(
        &self,
        topics: &[String],
    ) -> Result<BTreeMap<String, TopicRoute>, MoveError> {
        let (server, _) = self.first_name_server().await?;
        let mut routes = BTreeMap::new();
        for topic in topics {
            routes.insert(topic.clone(), server.route(topic).await?);
        }
        Ok(routes)
    }

    /// Waits until each running name server routes `topics` to `broker`, with or without sends.
    pub(super) async fn wait_for_routes(
        &self,
        topics: &[String],
        broker: &str,
        takes_sends: bool,
    ) -> Result<(), MoveError> {
        let is_routed = |route: &TopicRoute| {
            hosts([route]).iter().any(|host| host == broker)
                && QueueList::live(route).contains(broker) == takes_sends
        };
        for address in self.name_servers.iter().filter(|_| !topics.is_empty()) {
            let connection = self.connector.connect(address).await;
            // A name server that starts later gets the current settings.
            if connection.as_ref().is_err_and(ClientError::is_closed_port) {
                continue;
            }
            let server = NameServer(connection.map_err(MoveError::at(address))?);
            for topic in topics {
                let deadline = Instant::now() + ROUTED_WITHIN;
                while !is_routed(&server.route(topic).await?) {
                    if Instant::now() > deadline {
                        return Err(MoveError::NotRouted {
                            server: address.clone(),
                            topic: topic.clone(),
                            broker: broker.to_string(),
                        });
                    }
                    sleep(ROUTE_POLL_INTERVAL).await;
                }
            }
        }
        Ok(())
    }

    /// Fails if a plain name among the abandoned names is both a topic and a consumer group in the
    /// broker groups `names`. A deleted consumer group can still have offsets.
    pub(super) async fn check_abandoned(&self, names: &[String]) -> Result<(), MoveError> {
        if self.decisions.abandoned.is_empty() {
            return Ok(());
        }
        let mut topics = BTreeSet::new();
        let mut groups = BTreeSet::new();
        for broker in self.leaders(names).await? {
            topics.extend(broker.topics().await?.topic_config_table.into_keys());
            groups.extend(broker.groups().await?.subscription_group_table.into_keys());
            let offsets = broker.offsets(&BTreeSet::new()).await?;
            groups.extend(offsets.rows().map(|(_, group, _)| group.to_string()));
        }
        let both = topics.intersection(&groups);
        let ambiguous = both.filter(|name| self.decisions.abandoned.contains(name));
        MoveError::join(ambiguous.cloned().map(MoveError::Ambiguous))
    }
}

/// Returns the sorted names of the broker groups in `routes`.
pub(super) fn hosts<'a>(routes: impl IntoIterator<Item = &'a TopicRoute>) -> Vec<String> {
    let entries = routes.into_iter().flat_map(|route| &route.queue_datas);
    let names: BTreeSet<_> = entries.map(|data| data.group()).collect();
    names.into_iter().map(String::from).collect()
}
