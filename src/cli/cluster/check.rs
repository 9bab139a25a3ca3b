//! Self-test of a local cluster. Producers send messages, a reader fetches them from every node,
//! and the checker of `quorumlog_drills` compares the sent messages with the messages read back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumlog_client::{ClientError, Connection, admin};
use quorumlog_drills::checker::{self, Options, Report};
use quorumlog_drills::cluster::{View, agreed_leader};
use quorumlog_drills::history::{Call, Event, Recorder, Reply, What};
use quorumlog_drills::wire::Topic;
use quorumlog_drills::workload::{self, Drainer, Producers, create_topic};
use tokio::time::sleep;

use super::plan::Node;
use crate::CliError;
use crate::client::{self, groups_of};

const MESSAGES: u64 = 1000;
const CONNECTIONS: u64 = 8;
const QUEUES: i32 = 4;
const PAUSE: Duration = Duration::from_millis(50);
/// The time limit for the cluster to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for sending all messages. It allows for slow disks.
const SEND_TIMEOUT: Duration = Duration::from_secs(120);
/// The key prefix of the test messages.
const PREFIX: &str = "check";
const TOPIC_PREFIX: &str = "ClusterCheck-";

/// The result of the self-test.
pub(super) struct Checked {
    pub report: Report,
    pub sent: u64,
    /// For each node: its Raft status, and the number of test messages that were read from it.
    /// A witness has no such number.
    pub nodes: Vec<(View, Option<u64>)>,
}

impl Checked {
    pub fn passed(&self) -> bool {
        let mut counts = self.nodes.iter().filter_map(|(_, read)| *read);
        self.report.is_green() && counts.all(|read| read == self.sent)
    }
}

/// Tests each broker group, and then waits until every name server lists all groups. If the test
/// passes, its topic and its consumer group are deleted.
pub(super) async fn check(nodes: &[Node]) -> Result<Vec<Checked>, CliError> {
    // The name is unique, so that a reused data directory does not affect the test.
    let now = jiff::Timestamp::now().as_millisecond();
    let topic = format!("{TOPIC_PREFIX}{}-{now}", std::process::id());
    let mut results = Vec::new();
    for group in nodes.chunk_by(|a, b| a.group == b.group) {
        results.push(check_group(group, &topic).await?);
    }
    if results.len() > 1 {
        for node in nodes {
            wait_registered(node, results.len()).await?;
        }
    }
    if results.iter().all(Checked::passed) {
        let connector = client::connector(READY_TIMEOUT);
        for group in nodes.chunk_by(|a, b| a.group == b.group) {
            let address = group[0].address();
            let started = Instant::now();
            // A request fails during an election.
            while let Err(error) = connector.first_response([&*address], clean_up).await {
                if started.elapsed() > READY_TIMEOUT {
                    return Err(CliError::new(format!(
                        "cannot delete topic {topic}: {error}"
                    )));
                }
                sleep(PAUSE).await;
            }
        }
    }
    Ok(results)
}

/// Deletes the consumer group of the test, and the topics of this run and of interrupted runs.
async fn clean_up(broker: &Connection) -> Result<(), ClientError> {
    let topics = broker.ask(&admin::topics()).await?.topic_config_table;
    for topic in topics.keys().filter(|topic| is_test_topic(topic)) {
        broker.ask(&admin::delete_topic(topic)).await?;
    }
    broker.ask(&admin::delete_group(Drainer::GROUP)).await
}

fn is_test_topic(topic: &str) -> bool {
    let numbers = topic
        .strip_prefix(TOPIC_PREFIX)
        .and_then(|rest| rest.split_once('-'));
    numbers.is_some_and(|(pid, time)| pid.parse::<u32>().is_ok() && time.parse::<u64>().is_ok())
}

/// Waits until the name server of `node`, if it has one, lists the leaders of `count` groups.
async fn wait_registered(node: &Node, count: usize) -> Result<(), CliError> {
    let Some(server) = node.namesrv() else {
        return Ok(());
    };
    let (started, connector) = (Instant::now(), client::connector(Duration::from_secs(1)));
    loop {
        let listed = async { connector.connect(&server).await?.cluster_info().await };
        let groups = listed.await.map(groups_of).unwrap_or_default();
        let listed = groups.iter().filter(|group| group.has_leader).count();
        if listed >= count {
            return Ok(());
        }
        if started.elapsed() > READY_TIMEOUT {
            return Err(CliError::new(format!(
                "the name server {server} lists {listed} of {count} broker groups after \
                 {READY_TIMEOUT:?}. Check its log: {}",
                node.log_file().display()
            )));
        }
        sleep(PAUSE).await;
    }
}

/// Waits until a group is ready, sends messages, and reads them back from every node.
async fn check_group(nodes: &[Node], topic: &str) -> Result<Checked, CliError> {
    wait_serving(nodes).await?;
    let data_nodes = nodes.iter().filter(|node| !node.is_witness);
    let servers: Vec<workload::Node> = data_nodes.map(Node::server).collect();
    let made = create_topic(&servers, &Topic::new(topic, QUEUES), READY_TIMEOUT).await;
    made.map_err(|error| CliError::new(format!("cannot create topic {topic}: {error}")))?;
    let started = Instant::now();
    let clock = move || u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
    let recorder = Arc::new(Recorder::in_memory(clock));
    let producers = Producers {
        connections: CONNECTIONS as usize,
        messages: MESSAGES / CONNECTIONS,
        attempts: u32::MAX,
        prefix: PREFIX.to_owned(),
        ..Producers::new(servers.clone(), topic, QUEUES)
    };
    let sending = producers.start(&recorder);
    sending.progress(MESSAGES, SEND_TIMEOUT).await;
    let sent = sending.stop().await;
    if sent < MESSAGES {
        return Err(CliError::new(format!(
            "only {sent} of {MESSAGES} messages were acknowledged within {SEND_TIMEOUT:?}"
        )));
    }
    let drainer = Drainer::new(servers, topic, QUEUES);
    let drained = drainer.drain_all(&recorder).await;
    drained.map_err(|error| CliError::new(format!("cannot read the messages back: {error}")))?;
    let events = recorder.events().map_err(CliError::of)?;
    let options = Options {
        deduplication: false,
        ..Options::default()
    };
    let read = read_back(&events);
    let count = |node: &Node| read.get(node.name.as_str()).copied().unwrap_or(0);
    let views = wait_serving(nodes).await?.into_iter().zip(nodes);
    Ok(Checked {
        report: checker::check(&events, &options),
        sent,
        nodes: views
            .map(|(view, node)| (view, (!node.is_witness).then(|| count(node))))
            .collect(),
    })
}

/// Counts the distinct test messages that were read from each node.
fn read_back(events: &[Event]) -> BTreeMap<&str, u64> {
    let mut asked = BTreeMap::new();
    let mut found: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for event in events {
        match &event.what {
            What::Invoke(Call::Drain { node, .. }) => drop(asked.insert(event.op, node.as_str())),
            What::Ok(Reply::Drain { got, .. }) => {
                let keys = got.iter().map(|got| got.key.as_str());
                let node = asked.get(&event.op).copied().unwrap_or_default();
                let found = found.entry(node).or_default();
                found.extend(keys.filter(|key| key.starts_with(PREFIX)));
            }
            _ => {}
        }
    }
    let counts = found.into_iter();
    counts
        .map(|(node, keys)| (node, keys.len() as u64))
        .collect()
}

/// Waits until all nodes respond, agree on the leader and have caught up. Returns their status.
async fn wait_serving(nodes: &[Node]) -> Result<Vec<View>, CliError> {
    let started = Instant::now();
    loop {
        let mut views = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            let view = View::of(node.server().address, Duration::from_secs(1)).await;
            views.push((at, view.ok()));
        }
        let agreed = agreed_leader(&views).is_some();
        let views: Vec<View> = views.into_iter().filter_map(|(_, view)| view).collect();
        if agreed && views.iter().all(|view| view.ready) {
            return Ok(views);
        }
        if started.elapsed() > READY_TIMEOUT {
            let logs = nodes.iter().map(|node| node.log_file());
            let logs: Vec<String> = logs.map(|log| log.display().to_string()).collect();
            return Err(CliError::new(format!(
                "the cluster is not ready after {READY_TIMEOUT:?}: {} of {} nodes respond. Check \
                 their logs: {}",
                views.len(),
                nodes.len(),
                logs.join(", ")
            )));
        }
        sleep(PAUSE).await;
    }
}
