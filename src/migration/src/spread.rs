//! Spreads topics to another broker group.
//!
//! 1. The accounts come first, because a topic's route leads clients to the group.
//! 2. The consumer groups and the topics are created. A new topic has only read queues.
//! 3. Each clustering group gets the offset 0 there, so it misses nothing, however late it starts.
//!    An abandoned group gets none.
//! 4. The connected consumers find the queues. A broadcasting consumer starts at the end of a
//!    queue that it finds, so the queues must still be empty.
//! 5. The topics get their write queues.
//!
//! A topic without write queues in the target is thus unfinished, and a repetition continues it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumlog_protocol::body::TopicSettings;
use tokio::time::{Instant, sleep};

use super::accounts::{AccountOptions, Accounts};
use super::backlog::{Backlog, groups_of};
use super::census::Census;
use super::consumers::Ask;
use super::context::{Context, Event};
use super::cutover::Awaited;
use super::error::MoveError;
use super::evidence::Presence;
use super::keys::{self, Standstill};
use super::plan::{Plan, start_at_zero};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A topic that appears during the wait for the consumers needs another wait. Clients may create
/// topics without end.
const WAITS_MAX: usize = 3;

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
    /// The consumer groups whose offsets this command has stored, by topic.
    started: BTreeMap<String, BTreeSet<String>>,
    /// The topics that have got read queues since the last wait for the consumers began.
    unawaited: BTreeSet<String>,
}

/// The state after steps 2 and 3.
pub(super) struct Copied {
    plan: Plan,
    /// The result of [`Spread::closed`].
    closed: Vec<TopicSettings>,
    census: Census,
}

impl<'a> Spread<'a> {
    pub fn new(context: &'a Context, sources: &[String], target: &str) -> Spread<'a> {
        Spread {
            context,
            brokers: [sources, &[target.to_string()]].concat(),
            only: None,
            handed_over: &[],
            started: BTreeMap::new(),
            unawaited: BTreeSet::new(),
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
        let sources = self.context.leaders(self.sources()).await?;
        let mut plan = Plan::read(&sources, &selected, self.context.supported_topics).await?;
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
        for warning in plan.dropped.warnings() {
            context.step(format!("WARNING: {warning}."));
        }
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
                    // No consumer reads a further queue. A write-only topic still needs one.
                    write_queue_nums: wanted.write_queue_nums.min(found.read_queue_nums.max(1)),
                    ..found.clone()
                }),
                Some(_) => {}
            }
        }
        closed
    }

    /// Takes steps 2 to 5.
    pub async fn run(
        &mut self,
        scope: Awaited,
        standstill: &Standstill<'_>,
    ) -> Result<(), MoveError> {
        let context = self.context;
        let mut copied = Box::pin(self.copy(Ask::Broadcasters)).await?;
        let mut awaited = keys::names(&copied.closed);
        if scope == Awaited::OpenedAndHandedOver {
            awaited.extend_from_slice(self.handed_over);
        }
        for _ in 0..WAITS_MAX {
            if awaited.is_empty() {
                break;
            }
            keys::check(context, &copied.closed).await?;
            context
                .wait_for_routes(&awaited, self.target(), false)
                .await?;
            self.unawaited.clear();
            copied = Box::pin(self.wait_for_consumers(&awaited, context.timing.route_wait)).await?;
            // The sources may have changed a setting after the copy.
            copied
                .plan
                .check(&context.leader(self.target()).await?)
                .await?;
            let found = &awaited.into_iter().collect::<BTreeSet<_>>() - &self.unawaited;
            let ready: Vec<_>;
            (ready, copied.closed) = copied
                .closed
                .into_iter()
                .partition(|topic| found.contains(&topic.topic_name));
            Box::pin(self.open(&ready, standstill)).await?;
            awaited = keys::names(&copied.closed);
        }
        if !awaited.is_empty() {
            context.step(format!(
                "WARNING: these new topics have no write queues in {} until you repeat the \
                 command: {}",
                self.target(),
                awaited.join(", ")
            ));
        }
        let mut open = keys::names(copied.plan.sendable());
        open.retain(|topic| !self.handed_over.contains(topic) && !awaited.contains(topic));
        context.wait_for_routes(&open, self.target(), true).await
    }

    /// Takes step 5.
    async fn open(
        &self,
        topics: &[TopicSettings],
        standstill: &Standstill<'_>,
    ) -> Result<(), MoveError> {
        keys::check(self.context, topics).await?;
        standstill.check().await?;
        let target = self.context.leader(self.target()).await?;
        for topic in topics {
            target.put_topic(topic, "").await?;
        }
        Ok(())
    }

    /// Takes steps 2 and 3.
    pub async fn copy(&mut self, ask: Ask) -> Result<Copied, MoveError> {
        let plan = self.plan().await?;
        let brokers = self.context.leaders(&self.brokers).await?;
        let target = &brokers[brokers.len() - 1];
        let on_new_queues = |topic: &str| {
            self.started.remove(topic);
            self.unawaited.insert(topic.to_string());
        };
        let copies = plan.copy_to(target, on_new_queues).await?;
        let census = Census::of_all(self.context, &brokers, ask).await?;
        for (name, topic) in &copies {
            let started = self.started.entry(name.clone()).or_default();
            for reader in census
                .readers(name)
                .filter(|reader| reader.client.is_none())
            {
                let group = &reader.group;
                // An offset would make an abandoned group a reader, which holds the target's log.
                if plan.groups.contains_key(group)
                    && !started.contains(group)
                    && !census
                        .is_abandoned(&brokers[..brokers.len() - 1], group, name)
                        .await?
                {
                    start_at_zero(target, &census, topic, group).await?;
                    started.insert(group.clone());
                }
            }
        }
        Ok(Copied {
            closed: self.closed(&plan, &copies),
            plan,
            census,
        })
    }

    /// Takes step 4. It lasts `at_least`, for the consumers that no broker lists: those behind a
    /// proxy, and those that have not sent a heartbeat since a restart.
    ///
    /// Each observation repeats steps 2 and 3, so the last one covers the changes during the wait.
    pub async fn wait_for_consumers(
        &mut self,
        topics: &[String],
        at_least: Duration,
    ) -> Result<Copied, MoveError> {
        let context = self.context;
        let broker = self.target().to_string();
        context.step(format!(
            "Waiting for the clients to find the queues of {broker}."
        ));
        let started = Instant::now();
        sleep(at_least).await;
        loop {
            let asked = Instant::now();
            let is_last = asked >= started + context.timing.consumer_wait;
            match Box::pin(self.copy(Ask::Everyone)).await {
                Ok(copied) => {
                    let rows = self.missing_consumers(&copied.census, topics);
                    if rows.is_empty() {
                        return Ok(copied);
                    }
                    let groups = groups_of(&rows).join(",");
                    context.report(Event::Waiting(rows));
                    if is_last {
                        return Err(MoveError::MissingConsumers { broker, groups });
                    }
                }
                Err(error) if is_last => return Err(error),
                Err(error) => context.step(format!("Retrying after an error: {error}")),
            }
            // The observations of a large installation must leave time for its clients.
            sleep(POLL_INTERVAL.max(asked.elapsed())).await;
        }
    }

    fn missing_consumers(&self, census: &Census, topics: &[String]) -> Vec<Backlog> {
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
                "These groups have no offset and no connection: {}. They are unused, or are \
                 stopped broadcasting consumers. They may start at the ends of the new queues.",
                invisible.join(", ")
            ));
        }
        rows
    }
}
