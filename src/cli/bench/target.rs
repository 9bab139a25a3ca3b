//! Finds the brokers that host the benchmark topic, and creates the topic if necessary.

use std::time::{Duration, Instant};

use quorumlog_client::{QueueData, TopicRoute, admin};
use quorumlog_config::PROFILE;
use quorumlog_protocol::codes::response;
use quorumlog_protocol::permission::PERM_READ_WRITE;

use super::args::Common;
use crate::CliError;
use crate::client::{BrokerGroup, RequestError, ServerArgs, call_first, concurrently};

/// A master or leader that accepts writes for the topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub address: String,
    /// The broker name from the route; empty with `--broker`.
    pub broker: String,
    pub queues: u32,
}

/// Looks up the targets, at the start of a run and after each connection failure.
#[derive(Clone, Debug)]
pub(super) struct Finder {
    namesrv: Option<String>,
    broker: Option<String>,
    /// The selected broker groups at the start of the run. The list is empty with `--broker`.
    groups: Vec<BrokerGroup>,
    topic: String,
    queues: u32,
}

const TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for a new topic to appear in the route.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of connections to each broker group over which many topics are created.
const CREATING_CONNECTIONS: usize = 16;

/// Describes the build profiles of this program and of the `targets` that report theirs. Blocks.
pub(super) fn profiles(targets: &[Target]) -> String {
    let mut profiles = vec![("bench", PROFILE.to_owned())];
    profiles.extend(targets.iter().filter_map(|Target { address, .. }| {
        let info = call_first(address, TIMEOUT, async |broker| broker.runtime_info().await);
        Some(("broker", info.ok()?.remove("quorumlogProfile")?))
    }));
    profiles.dedup();
    let names: Vec<String> = profiles
        .iter()
        .map(|(program, profile)| format!("{program}: {profile} profile"))
        .collect();
    let mut text = names.join(", ");
    if profiles.iter().any(|(_, profile)| profile == "dev") {
        text += ". A dev build is not optimized: measure with `cargo build --profile dist`";
    }
    text
}

impl Finder {
    /// Lists the selected broker groups. Blocks.
    pub fn new(common: &Common) -> Result<Finder, CliError> {
        let namesrv = common.broker.is_none().then(|| common.namesrv.clone());
        let servers = namesrv.as_deref().map(|namesrv| ServerArgs {
            broker_name: common.broker_name.clone(),
            ..ServerArgs::all_of(namesrv)
        });
        let groups = servers.map(|servers| servers.groups(TIMEOUT)).transpose()?;
        let finder = Finder {
            namesrv,
            broker: common.broker.clone(),
            groups: groups.unwrap_or_default(),
            topic: common.topic.clone(),
            queues: common.queues,
        };
        if finder.leaders().next().is_none() {
            finder.check_complete()?;
        }
        Ok(finder)
    }

    /// Fails if a selected group had no leader at the start, so that the result does not cover it.
    pub fn check_complete(&self) -> Result<(), CliError> {
        let why = "the broker group has no leader or master, and was not measured. Check it with \
                   `quorumlog status`";
        let skipped = self.groups.iter().filter(|group| !group.has_leader);
        CliError::join(skipped.map(|group| CliError::unknown(group.label(why)))).map_or(Ok(()), Err)
    }

    fn leaders(&self) -> impl Iterator<Item = &String> {
        let led = self.groups.iter().filter(|group| group.has_leader);
        let listed = led.filter_map(|group| group.addresses.first());
        self.broker.iter().chain(listed)
    }

    /// Returns the topic's current targets. Fails if the topic does not exist or has no target.
    pub fn find_some(&self) -> Result<Vec<Target>, CliError> {
        match self.find().map_err(|e| self.explain(&e))? {
            Some(found) if !found.is_empty() => Ok(found),
            Some(_) => Err(CliError::new(format!(
                "topic {} is not readable and writable on any master. Check the cluster with \
                 `quorumlog status`",
                self.topic
            ))),
            None => Err(CliError::new(format!(
                "topic {} does not exist. Run `quorumlog bench produce` first",
                self.topic
            ))),
        }
    }

    /// Like [`Finder::find_some`], but creates a missing topic. An existing topic is never changed.
    pub fn find_or_create(&self) -> Result<Vec<Target>, CliError> {
        if self.find().map_err(|e| self.explain(&e))?.is_some() {
            return self.find_some();
        }
        let created = self.create_topics(std::slice::from_ref(&self.topic));
        created.map_err(|e| self.explain(&e))?;
        let deadline = Instant::now() + ROUTE_TIMEOUT;
        loop {
            match self.find() {
                Ok(Some(found)) if found.len() >= self.leaders().count() => return Ok(found),
                Err(error) if Instant::now() > deadline => return Err(self.explain(&error)),
                Ok(_) if Instant::now() > deadline => {
                    return Err(CliError::new(format!(
                        "topic {} was created, but its route did not list every broker group as \
                         writable within {ROUTE_TIMEOUT:?}. Select a group with --broker-name",
                        self.topic
                    )));
                }
                _ => std::thread::sleep(Duration::from_millis(100)),
            }
        }
    }

    /// Returns the topic's current targets, or `None` if the topic does not exist. Blocks.
    pub fn find(&self) -> Result<Option<Vec<Target>>, RequestError> {
        let asked = self.namesrv.as_deref().or(self.broker.as_deref());
        let asked = asked.unwrap_or_default();
        let route = match call_first(asked, TIMEOUT, async |server| {
            server.route(&self.topic).await
        }) {
            Ok(route) => route,
            // A RocketMQ broker does not serve routes, so the topic may or may not exist. Rely on
            // automatic creation: creating it here could shrink an existing topic.
            Err(error) if self.broker.is_some() && not_a_name_server(&error) => {
                return Ok(Some(self.named_broker(self.queues)));
            }
            Err(error) if error.code() == Some(response::TOPIC_NOT_EXIST) => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut targets = targets(route);
        if self.broker.is_some() {
            let queues = targets.first().map(|target| target.queues);
            return Ok(Some(
                queues.map_or_else(Vec::new, |queues| self.named_broker(queues)),
            ));
        }
        let led = |name| {
            self.groups
                .iter()
                .any(|group| group.has_leader && group.name == name)
        };
        targets.retain(|target| led(target.broker.clone()));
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

    /// Creates the missing topics among `TOPIC-0`, `TOPIC-1`, ..., except for the last one, and
    /// returns a finder for the last topic. A node that routes that topic also has the others.
    pub fn with_numbered_topics(mut self, count: u32) -> Result<Finder, CliError> {
        let mut topics = Vec::from_iter((0..count).map(|at| format!("{}-{at}", self.topic)));
        self.topic = topics.pop().unwrap_or(self.topic);
        let parts = topics.chunks(topics.len().div_ceil(CREATING_CONNECTIONS).max(1));
        for created in concurrently(parts, |part| self.create_topics(part)) {
            created.map_err(|e| self.explain(&e))?;
        }
        Ok(self)
    }

    /// Creates those of `topics` that do not exist, on every selected broker group.
    fn create_topics(&self, topics: &[String]) -> Result<(), RequestError> {
        let queues = i32::try_from(self.queues).unwrap_or(i32::MAX);
        let create = |leader: &String| {
            call_first(leader, TIMEOUT, async |broker| {
                for topic in topics {
                    // The name server of a lagging node may not know the topic, so ask the master.
                    if !matches!(broker.ask(&admin::topic(topic)).await, Ok(Some(_))) {
                        broker.create_topic(topic, queues).await?;
                    }
                }
                Ok(())
            })
        };
        concurrently(self.leaders(), create).into_iter().collect()
    }

    fn explain(&self, error: &RequestError) -> CliError {
        CliError::new(match &self.namesrv {
            Some(_) => format!(
                "{error}. Check that --namesrv is a name server, or specify a broker with --broker"
            ),
            None => format!("{error}. Check that --broker uses the broker's listenPort"),
        })
    }
}

/// Returns the masters on which the topic is readable and writable, sorted by broker name.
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
        queues.perm & PERM_READ_WRITE == PERM_READ_WRITE
            && queues.read_queue_nums > 0
            && queues.write_queue_nums > 0
    };
    let mut targets: Vec<Target> = route
        .queue_datas
        .iter()
        .filter(usable)
        .filter_map(target)
        .collect();
    targets.sort_by(|a, b| a.broker.cmp(&b.broker));
    targets
}

fn not_a_name_server(error: &RequestError) -> bool {
    error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED)
}
