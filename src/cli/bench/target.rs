//! Where a bench sends to: the master of a topic, found through a name server or named, the topic made
//! when it is missing.

use std::time::{Duration, Instant};

use super::Common;
use crate::cli::CliError;
use crate::cli::client::{AskError, ask};
use quorumlog::client::{BrokerData, QueueData, TopicRoute};
use quorumlog::protocol::codes::response;

/// A broker that takes writes for the topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub address: String,
    /// Broker name, where a name server gave it.
    pub broker: String,
    pub queues: u32,
}

/// How targets are found, now and again after a connection broke.
#[derive(Clone, Debug)]
pub(super) struct Finder {
    namesrv: Option<String>,
    broker: Option<String>,
    topic: String,
    queues: u32,
}

const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a topic that was just made may take to appear in the route.
const ROUTE_WITHIN: Duration = Duration::from_secs(10);

impl Finder {
    pub fn new(common: &Common) -> Finder {
        let namesrv = match common.broker {
            Some(_) => None,
            None => Some(common.namesrv.clone()),
        };
        Finder {
            namesrv,
            broker: common.broker.clone(),
            topic: common.topic.clone(),
            queues: common.queues,
        }
    }

    /// The brokers of the topic as they are now. At least one.
    pub fn find_some(&self) -> Result<Vec<Target>, CliError> {
        match self.find().map_err(|e| self.explain(&e))? {
            Some(found) if !found.is_empty() => Ok(found),
            Some(_) => Err(CliError::new(format!(
                "topic {} has no broker now that can be read and written",
                self.topic
            ))),
            None => Err(CliError::new(format!("there is no topic {}", self.topic))),
        }
    }

    /// As [`Finder::find_some`], but makes the topic when there is none. What is there is never changed.
    pub fn find_or_make(&self) -> Result<Vec<Target>, CliError> {
        if self.find().map_err(|e| self.explain(&e))?.is_some() {
            return self.find_some();
        }
        self.make_topic().map_err(|e| self.explain(&e))?;
        let deadline = Instant::now() + ROUTE_WITHIN;
        loop {
            match self.find() {
                Ok(Some(found)) if !found.is_empty() => return Ok(found),
                Err(error) if Instant::now() > deadline => return Err(self.explain(&error)),
                Ok(_) if Instant::now() > deadline => {
                    return Err(CliError::new(format!(
                        "topic {} was made, but no broker that takes writes appeared in its route within {ROUTE_WITHIN:?}",
                        self.topic
                    )));
                }
                _ => std::thread::sleep(Duration::from_millis(100)),
            }
        }
    }

    /// The brokers of the topic as they are now, those with a master. `None`: there is no such topic.
    pub fn find(&self) -> Result<Option<Vec<Target>>, AskError> {
        let asked = self.namesrv.as_deref().or(self.broker.as_deref());
        let asked = asked.unwrap_or_default();
        let route = match ask(asked, TIMEOUT, async |server| {
            server.route(&self.topic).await
        }) {
            Ok(route) => route,
            // A broker that is no name server as well says nothing of its topics. It makes one at the first send;
            // to make it here would take queues from one that is there.
            Err(error) if self.broker.is_some() && not_a_name_server(&error) => {
                return Ok(Some(self.named_broker(self.queues)));
            }
            Err(error) if error.code() == Some(response::TOPIC_NOT_EXIST) => return Ok(None),
            Err(error) => return Err(error),
        };
        let targets = targets(route);
        if self.broker.is_some() {
            let queues = targets.first().map(|target| target.queues);
            return Ok(Some(
                queues.map_or_else(Vec::new, |queues| self.named_broker(queues)),
            ));
        }
        Ok(Some(targets))
    }

    fn named_broker(&self, queues: u32) -> Vec<Target> {
        let target = |address: &String| Target {
            address: address.clone(),
            broker: String::new(),
            queues,
        };
        self.broker.iter().map(target).collect()
    }

    fn make_topic(&self) -> Result<(), AskError> {
        let brokers: Vec<String> = match (&self.broker, &self.namesrv) {
            (Some(broker), _) => vec![broker.clone()],
            (None, Some(namesrv)) => {
                let cluster = ask(namesrv, TIMEOUT, async |server| server.cluster_info().await)?;
                let brokers = cluster.broker_addr_table.into_values();
                let master = |mut broker: BrokerData| broker.broker_addrs.remove(&0);
                brokers.filter_map(master).collect()
            }
            (None, None) => Vec::new(),
        };
        let queues = i32::try_from(self.queues).unwrap_or(i32::MAX);
        for broker in brokers {
            ask(&broker, TIMEOUT, async |broker| {
                // The name server of a node that is behind may not know a topic that its master has.
                match broker.route(&self.topic).await {
                    Ok(_) => Ok(()),
                    Err(_) => broker.create_topic(&self.topic, queues).await,
                }
            })?;
        }
        Ok(())
    }

    fn explain(&self, error: &AskError) -> CliError {
        CliError::new(match &self.namesrv {
            Some(_) => format!(
                "{error}. Is that a name server (--namesrv)? A single broker can be named with --broker"
            ),
            None => format!("{error}. Is that a broker's client port (--broker)?"),
        })
    }
}

/// The masters that take writes for a topic that can be read, too, sorted by their names.
fn targets(route: TopicRoute) -> Vec<Target> {
    let target = |queues: &QueueData| {
        let mut brokers = route.broker_datas.iter();
        let broker = brokers.find(|broker| broker.broker_name == queues.broker_name)?;
        Some(Target {
            address: broker.broker_addrs.get(&0)?.clone(),
            broker: queues.broker_name.clone(),
            queues: u32::try_from(queues.write_queue_nums).ok()?,
        })
    };
    let usable = |queues: &&QueueData| {
        queues.perm & READ_WRITE == READ_WRITE
            && queues.read_queue_nums > 0
            && queues.write_queue_nums > 0
    };
    let mut targets: Vec<Target> = (route.queue_datas.iter().filter(usable))
        .filter_map(target)
        .collect();
    targets.sort_by(|a, b| a.broker.cmp(&b.broker));
    targets
}

/// Permissions of a queue.
const READ_WRITE: u32 = 4 | 2;

fn not_a_name_server(error: &AskError) -> bool {
    error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED)
}
