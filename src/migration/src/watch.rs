//! Waits until a broker group is safe to stop.
//!
//! The group must have nothing left, and its consumers must read the groups that now take the
//! sends. One observation consists of many requests, and a message can move between two of them,
//! for example from the timer wheel to its queue. The group has therefore drained only if two
//! observations, some time apart, both find it empty and have the same activity.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumlog_client::TopicRoute;
use quorumlog_client::rocketmq::is_internal;
use quorumlog_client::rocketmq::tables::TopicTable;
use quorumlog_protocol::names::{TRANSACTION_GIVEN_UP_TOPIC, is_system_topic};
use tokio::time::{Instant, sleep};

use super::backlog::Backlog;
use super::broker::{Broker, takes_sends};
use super::census::Census;
use super::consumers::Ask;
use super::context::{Context, Event, hosts};
use super::error::MoveError;
use super::evidence::{Offsets, Queues, Reader};
use super::observe;
use super::ordered::OrderedMove;
use super::pin::QueueList;
use super::timers::TimerScan;

/// The longest pause between two observations.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The last observation of a broker group.
#[derive(Debug, Default)]
pub struct DrainReport {
    /// The reasons to keep the group running. After [`watch`], it is safe to stop without any.
    pub backlog: Vec<Backlog>,
    /// Whether `brokerPermission` allows sends.
    pub is_writable: bool,
    /// The store time of the newest message in ms since the Unix epoch, or 0 if it is unknown.
    pub last_message_ms: i64,
    /// The consumer groups without an offset or a connection, about which nothing is known.
    pub invisible_groups: Vec<String>,
    /// The leader, and the values that change when it stores a message.
    activity: (String, Vec<i64>),
}

/// Observes the group `name` once. That cannot show that the group is safe to stop.
///
/// # Errors
///
/// Fails if a group with one of its topics does not respond.
pub async fn observe_once(context: &Context, name: &str) -> Result<DrainReport, MoveError> {
    Watch::new(context, name).observe().await
}

/// Observes the group `name` until it is safe to stop, or has a backlog after the timeout.
///
/// # Errors
///
/// Fails if the state is unknown after the timeout.
pub async fn watch(context: &Context, name: &str) -> Result<DrainReport, MoveError> {
    context.group(name).await?;
    context.check_abandoned(&[name.to_string()]).await?;
    Watch::new(context, name).run(None).await
}

pub(super) struct Watch<'a> {
    context: &'a Context,
    name: &'a str,
    timers: TimerScan,
    /// The first offsets that were seen, by destination, topic and reader.
    first_offsets: BTreeMap<(String, String, Reader), Offsets>,
    /// The queues when the group was first seen empty, by destination and topic. Among many queues,
    /// some always have a later message that is not committed yet.
    due: BTreeMap<(String, String), Queues>,
}

impl<'a> Watch<'a> {
    pub fn new(context: &'a Context, name: &'a str) -> Watch<'a> {
        Watch {
            context,
            name,
            timers: TimerScan::default(),
            first_offsets: BTreeMap::new(),
            due: BTreeMap::new(),
        }
    }

    /// Implements [`watch`]. The replicas stay closed for the topics of `ordered`.
    pub async fn run(
        mut self,
        ordered: Option<&OrderedMove<'_>>,
    ) -> Result<DrainReport, MoveError> {
        let timing = self.context.timing;
        let started = Instant::now();
        let mut quiet: Option<(Instant, _)> = None;
        loop {
            if let Some(ordered) = ordered {
                ordered.keep_closed().await?;
            }
            if quiet.is_none() {
                self.due.clear();
            }
            let asked = Instant::now();
            let is_last = timing.timeout.is_some_and(|limit| asked >= started + limit);
            match Box::pin(self.observe()).await {
                Ok(mut verdict) => {
                    let (since, before) = quiet
                        .take()
                        .unwrap_or_else(|| (Instant::now(), verdict.activity.clone()));
                    let mut is_idle = verdict.backlog.iter().all(|row| row.broker.is_some());
                    if is_idle && before != verdict.activity {
                        verdict.backlog.push(Backlog::new(
                            "new messages, or a new leader",
                            None,
                            None,
                        ));
                        is_idle = false;
                    }
                    let has_settled = asked > since + timing.settle;
                    // Consumers get the time to settle to show progress, even after the timeout.
                    if (has_settled && verdict.backlog.is_empty())
                        || (is_last && (has_settled || !is_idle))
                    {
                        return Ok(verdict);
                    }
                    quiet = is_idle.then_some((since, before));
                    self.context.report(Event::Waiting(verdict.backlog));
                }
                Err(error) if is_last => return Err(error),
                Err(error) => {
                    quiet = None;
                    self.context
                        .step(format!("The backlog is unknown: {error}"));
                }
            }
            // The observations of a large installation must leave time for its clients.
            sleep(POLL_INTERVAL.min(timing.settle).max(asked.elapsed())).await;
        }
    }

    async fn observe(&mut self) -> Result<DrainReport, MoveError> {
        let context = self.context;
        let decisions = &context.decisions;
        let source = context.leader(self.name).await?;
        let table = source.topics().await?;
        let all = || {
            table
                .topic_config_table
                .keys()
                .filter(|topic| !decisions.abandons_topic(topic))
        };
        let stored: Vec<_> = all()
            .filter(|topic| holds_user_messages(&source, topic))
            .cloned()
            .collect();
        let routed: Vec<_> = all()
            .filter(|topic| source.is_application_topic(topic))
            .cloned()
            .collect();
        let routes = context.routes(&routed).await?;
        let mut brokers = vec![source];
        brokers.extend(context.leaders(&self.others(&routes).await?).await?);
        let source = &brokers[0];

        let census = Census::of_all(context, &brokers, Ask::Everyone).await?;
        let mut pending = observe::pending(source, decisions, &mut self.timers).await?;
        let progress = census.progress(source, &stored).await?;
        let queues = progress
            .topics
            .values()
            .flat_map(|topic| topic.queues.values());
        // An empty topic that a heartbeat creates is no activity.
        pending
            .activity
            .extend(queues.map(|queue| queue.end).filter(|end| *end > 0));
        let mut rows = progress.backlog();
        rows.extend(pending.rows);
        if source.is_writable() {
            rows.push(Backlog::new("the broker accepts sends", None, None));
        } else {
            rows.extend(self.misrouted(&table, &routes));
            for destination in &brokers[1..] {
                rows.extend(self.doubts(&census, destination, &routes).await?);
            }
        }
        Ok(DrainReport {
            backlog: decisions.undecided(rows),
            is_writable: source.is_writable(),
            last_message_ms: progress.last_message_ms,
            invisible_groups: census.invisible_groups(),
            activity: (source.address.clone(), pending.activity),
        })
    }

    /// Returns the other groups that have, or may have, one of the topics.
    async fn others(
        &self,
        routes: &BTreeMap<String, TopicRoute>,
    ) -> Result<Vec<String>, MoveError> {
        let mut names = hosts(routes.values());
        names.retain(|name| name != self.name);
        // Only a lost group may know a stopped consumer group.
        let groups = self.context.groups().await?.into_iter();
        names.extend(
            groups
                .filter(|group| group.addresses.is_empty())
                .map(|group| group.name),
        );
        Ok(names)
    }

    /// Returns the topics whose producers would fail without this group.
    fn misrouted(&self, table: &TopicTable, routes: &BTreeMap<String, TopicRoute>) -> Vec<Backlog> {
        let mut rows = Vec::new();
        for (topic, route) in routes {
            let live = QueueList::live(route);
            let writers = QueueList::pinned(route).unwrap_or_else(|| live.clone());
            let is_served =
                !writers.is_empty() && writers.0.iter().all(|(name, _)| live.contains(name));
            let needs_writer = takes_sends(&table.topic_config_table[topic])
                && !self.context.decisions.excluded_topics.contains(topic);
            if writers.contains(self.name) {
                rows.push(Backlog::new(
                    "the route offers it for sends",
                    Some(topic),
                    None,
                ));
            } else if needs_writer && !is_served {
                rows.push(Backlog::new(
                    "no other group takes its sends",
                    Some(topic),
                    None,
                ));
            }
        }
        rows
    }

    /// Returns the readers without evidence at `destination`.
    async fn doubts(
        &mut self,
        census: &Census,
        destination: &Broker,
        routes: &BTreeMap<String, TopicRoute>,
    ) -> Result<Vec<Backlog>, MoveError> {
        let name = destination.name();
        let taken = routes
            .iter()
            .filter(|(_, route)| QueueList::live(route).contains(name));
        let topics: Vec<_> = taken.map(|(topic, _)| topic.clone()).collect();
        let mut rows = census.opaque_groups(name);
        for (topic, now) in census.progress(destination, &topics).await?.topics {
            if now.read_queues == 0 && !now.offsets.is_empty() {
                rows.push(Backlog::new("not readable", Some(&topic), None));
            }
            let due = self
                .due
                .entry((name.to_string(), topic.clone()))
                .or_insert_with(|| now.queues.clone());
            for reader in census.readers(&topic) {
                let key = (name.to_string(), topic.clone(), reader.clone());
                let first = self
                    .first_offsets
                    .entry(key)
                    .or_insert_with(|| now.own_offsets(reader).clone());
                let doubt = now.doubt(reader, census.presence(reader, name, &topic), first, due);
                rows.extend(doubt.map(|doubt| reader.row(doubt, &topic, None)));
            }
        }
        for row in &mut rows {
            row.broker = Some(name.to_string());
        }
        Ok(rows)
    }
}

fn holds_user_messages(broker: &Broker, topic: &str) -> bool {
    match broker.is_quorumlog() {
        true => !is_system_topic(topic) || topic == TRANSACTION_GIVEN_UP_TOPIC,
        false => !is_internal(topic),
    }
}
