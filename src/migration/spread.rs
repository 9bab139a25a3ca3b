//! Spreads topics to another broker group.
//!
//! 1. The accounts come first, because a topic's route leads clients to the group.
//! 2. The consumer groups and the topics are created. A new topic has only read queues.
//! 3. Each clustering group gets the offset 0 there, so it misses nothing, however late it starts.
//! 4. The connected consumers find the queues. A broadcasting consumer starts at the end of a
//!    queue that it finds, so the queues must still be empty.
//! 5. The topics get their write queues.
//!
//! A topic without write queues in the target is thus unfinished, and a repetition continues it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::accounts::{AccountOptions, Accounts};
use super::backlog::{Backlog, groups_of};
use super::census::Census;
use super::consumers::Ask;
use super::context::{Context, Event};
use super::error::MoveError;
use super::evidence::Presence;
use super::keys::{self, Standstill};
use super::plan::{Plan, start_at_zero};
use crate::protocol::body::TopicSettings;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The changes that a procedure would make, for the operator's confirmation.
pub struct Preview {
    /// The number of topics to copy or to keep.
    pub topics: usize,
    /// The number of consumer groups to copy or to keep.
    pub groups: usize,
    /// The plan for the accounts.
    pub accounts: Accounts,
    /// Whether an earlier command has already closed the source.
    pub has_begun: bool,
}

pub(super) struct Spread<'a> {
    context: &'a Context,
    /// The sources, and then the target.
    brokers: Vec<String>,
    /// The topics to spread, or `None` for all topics that are not excluded.
    pub only: Option<BTreeSet<String>>,
    /// The topics that an ordered move opens later.
    pub handed_over: &'a [String],
    /// The topics and consumer groups whose offsets this command has stored.
    started: BTreeSet<(String, String)>,
}

impl<'a> Spread<'a> {
    pub fn new(context: &'a Context, sources: &[String], target: &str) -> Spread<'a> {
        Spread {
            context,
            brokers: [sources, &[target.to_string()]].concat(),
            only: None,
            handed_over: &[],
            started: BTreeSet::new(),
        }
    }

    fn target(&self) -> &str {
        &self.brokers[self.brokers.len() - 1]
    }

    fn sources(&self) -> &[String] {
        &self.brokers[..self.brokers.len() - 1]
    }

    pub async fn plan(&self) -> Result<Plan, MoveError> {
        let selected = |topic: &str| {
            self.only.as_ref().is_none_or(|only| only.contains(topic))
                && !self
                    .context
                    .decisions
                    .excluded_topics
                    .iter()
                    .any(|name| name == topic)
        };
        let mut plan = Plan::read(&self.context.leaders(self.sources()).await?, &selected).await?;
        self.require_topics(&plan, self.handed_over)?;
        for topic in plan.topics.values_mut() {
            // The flag also rules out write fronts.
            topic.order |= self.handed_over.contains(&topic.topic_name);
        }
        Ok(plan)
    }

    pub fn require_topics(&self, plan: &Plan, names: &[String]) -> Result<(), MoveError> {
        let known: BTreeSet<_> = plan.sendable().map(|topic| &topic.topic_name).collect();
        let unknown = names.iter().filter(|name| !known.contains(name));
        MoveError::join(unknown.map(|name| MoveError::UnknownTopic {
            topic: name.clone(),
            broker: self.sources().join(", "),
        }))
    }

    /// Makes the checks that precede the first change, except for [`Accounts::check`].
    pub async fn preview(
        &self,
        plan: &Plan,
        options: &AccountOptions,
    ) -> Result<Preview, MoveError> {
        let context = self.context;
        context.check_abandoned(&self.brokers).await?;
        let target = context.leader(self.target()).await?;
        if !target.is_writable() {
            return Err(MoveError::ReadOnly(target.group.name));
        }
        plan.check(&target).await?;
        let present = target.topics().await?.topic_config_table;
        keys::check(context, &self.closed(plan, &present)).await?;
        Ok(Preview {
            topics: plan.topics.len(),
            groups: plan.groups.len(),
            accounts: Accounts::read(context, options, self.sources(), &target).await?,
            has_begun: false,
        })
    }

    /// Returns the topics that this routine has yet to open, with their final settings.
    fn closed(&self, plan: &Plan, present: &BTreeMap<String, TopicSettings>) -> Vec<TopicSettings> {
        let mut closed = Vec::new();
        for wanted in plan
            .sendable()
            .filter(|topic| !self.handed_over.contains(&topic.topic_name))
        {
            match present.get(&wanted.topic_name) {
                None => closed.push(wanted.clone()),
                Some(found) if found.write_queue_nums == 0 => closed.push(TopicSettings {
                    // No consumer reads a further queue.
                    write_queue_nums: wanted.write_queue_nums.min(found.read_queue_nums),
                    ..found.clone()
                }),
                Some(_) => {}
            }
        }
        closed
    }

    /// Takes steps 2 to 5. The consumers must also find the queues of `also`.
    pub async fn run(
        &mut self,
        also: &[String],
        standstill: &Standstill<'_>,
    ) -> Result<(), MoveError> {
        let context = self.context;
        let (plan, copies) = Box::pin(self.copy()).await?;
        let closed = self.closed(&plan, &copies);
        keys::check(context, &closed).await?;
        let mut awaited = keys::names(&closed);
        awaited.extend_from_slice(also);
        if !awaited.is_empty() {
            context
                .wait_for_routes(&awaited, self.target(), false)
                .await?;
            Box::pin(self.wait_for_consumers(&awaited, context.timing.route_wait)).await?;
            // Further consumer groups may have started in the meantime.
            Box::pin(self.copy()).await?;
            standstill.check().await?;
        }
        let target = context.leader(self.target()).await?;
        for topic in &closed {
            target.put_topic(topic, "").await?;
        }
        let mut open = keys::names(plan.sendable());
        open.retain(|topic| !self.handed_over.contains(topic));
        context.wait_for_routes(&open, self.target(), true).await
    }

    /// Takes steps 2 and 3. Returns the plan, and the target's settings of its topics.
    pub async fn copy(&mut self) -> Result<(Plan, BTreeMap<String, TopicSettings>), MoveError> {
        let plan = self.plan().await?;
        let brokers = self.context.leaders(&self.brokers).await?;
        let target = &brokers[brokers.len() - 1];
        let copies = plan.copy_to(target).await?;
        let census = Census::of_all(self.context, &brokers, Ask::Broadcasters).await?;
        for (name, topic) in &copies {
            for reader in census
                .readers(name)
                .filter(|reader| reader.client.is_none())
            {
                let group = &reader.group;
                if plan.groups.contains_key(group)
                    && self.started.insert((name.clone(), group.clone()))
                {
                    start_at_zero(target, &census, topic, group).await?;
                }
            }
        }
        Ok((plan, copies))
    }

    /// Takes step 4. It lasts `at_least`, for the consumers that no broker lists: those behind a
    /// proxy, and those that have not sent a heartbeat since a restart.
    pub async fn wait_for_consumers(
        &self,
        topics: &[String],
        at_least: Duration,
    ) -> Result<(), MoveError> {
        let context = self.context;
        let target = self.target();
        context.step(format!(
            "{target} has the topics and groups. Waiting for the clients to find its queues."
        ));
        let started = Instant::now();
        sleep(at_least).await;
        loop {
            let is_last = started.elapsed() >= context.timing.consumer_wait;
            match self.missing_consumers(topics).await {
                Ok(rows) if rows.is_empty() => return Ok(()),
                Ok(rows) => {
                    let groups = groups_of(&rows).join(",");
                    context.report(Event::Waiting(rows));
                    if is_last {
                        return Err(MoveError::MissingConsumers {
                            broker: target.to_string(),
                            groups,
                        });
                    }
                }
                Err(error) if is_last => return Err(error),
                Err(error) => context.step(format!("Retrying after an error: {error}")),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn missing_consumers(&self, topics: &[String]) -> Result<Vec<Backlog>, MoveError> {
        let brokers = self.context.leaders(&self.brokers).await?;
        let census = Census::of_all(self.context, &brokers, Ask::Everyone).await?;
        let mut rows = census.opaque_groups(self.target());
        for topic in topics {
            for reader in census.readers(topic) {
                if let Presence::Missing(doubt) = census.presence(reader, self.target(), topic) {
                    rows.push(Backlog {
                        broker: Some(self.target().to_string()),
                        ..reader.row(doubt, topic, None)
                    });
                }
            }
        }
        let rows = self.context.decisions.undecided(rows);
        let invisible = census.invisible_groups();
        if rows.is_empty() && !invisible.is_empty() {
            self.context.step(format!(
                "These groups have no offset and no connection: {}. A stopped broadcasting \
                 consumer looks the same, and will start at the ends of the new queues.",
                invisible.join(", ")
            ));
        }
        Ok(rows)
    }
}
