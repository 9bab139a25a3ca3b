//! Protects the order per key while a topic gains or loses write queues.
//!
//! A producer chooses a key's queue from the list of all write queues, so such a change moves keys.
//! The order survives if no message is unconsumed, and none is sent until all producers have the
//! new list. No broker sees an idle producer, so the operator must confirm that they are stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumlog_protocol::body::{MessageQueue, TopicSettings};
use tokio::time::{Instant, sleep};

use super::backlog::{Backlog, groups_of};
use super::census::Census;
use super::context::{Context, Event, hosts};
use super::differences::is_ordered;
use super::error::MoveError;
use super::pin::QueueList;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which the sends in flight are stored. Clients wait 3 s by default.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(10);

pub(super) fn names<'a>(topics: impl IntoIterator<Item = &'a TopicSettings>) -> Vec<String> {
    topics
        .into_iter()
        .map(|topic| topic.topic_name.clone())
        .collect()
}

/// Fails unless the write queues of all `changing` topics may change.
pub(super) async fn check(context: &Context, changing: &[TopicSettings]) -> Result<(), MoveError> {
    let decisions = &context.decisions;
    let mut ordered = names(changing.iter().filter(|topic| is_ordered(topic)));
    ordered.retain(|topic| !decisions.abandons_topic(topic));
    let routes = context.routes(&ordered).await?.into_iter();
    let pinned = routes.filter(|(_, route)| QueueList::pinned(route).is_some());
    MoveError::join(pinned.map(|(topic, _)| MoveError::Pinned(topic)))?;
    ordered.retain(|topic| {
        !decisions.stopped_topics.contains(topic) && !decisions.reorderable_topics.contains(topic)
    });
    if ordered.is_empty() {
        return Ok(());
    }
    Err(MoveError::WouldReorder {
        topics: ordered.join(","),
    })
}

/// The queue ends of the topics whose producers are stopped, at a time without lag.
pub(super) struct Standstill<'a> {
    context: &'a Context,
    /// The ends of the queues with messages. The queues of a re-created topic do not start at 0.
    ends: BTreeMap<MessageQueue, i64>,
}

impl<'a> Standstill<'a> {
    /// Waits until the topics are quiet and have no lag in any broker group.
    pub async fn begin(context: &'a Context) -> Result<Standstill<'a>, MoveError> {
        let (first, _) = Standstill::read(context).await?;
        if context.decisions.stopped_topics.is_empty() {
            return Ok(first);
        }
        context.step("Checking that the ordered topics are idle and consumed.");
        let started = Instant::now();
        sleep(QUIET_TIME.min(context.timing.route_wait)).await;
        loop {
            let (now, lag) = Standstill::read(context).await?;
            first.compare(&now, MoveError::StillProducing)?;
            if lag.is_empty() {
                return Ok(first);
            }
            context.report(Event::Waiting(lag.clone()));
            if started.elapsed() >= context.timing.max_lag {
                return Err(MoveError::Lag(groups_of(&lag)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if a topic has got a message. Call this directly before the change.
    pub async fn check(&self) -> Result<(), MoveError> {
        self.compare(
            &Standstill::read(self.context).await?.0,
            MoveError::StillProducing,
        )
    }

    /// Waits until idle producers have the new routes, and fails if a topic has got a message.
    pub async fn end(&self) -> Result<(), MoveError> {
        let topics = self.context.decisions.stopped_topics.join(", ");
        if topics.is_empty() {
            return Ok(());
        }
        self.context
            .wait_for_clients("The queues of the ordered topics have changed")
            .await;
        self.compare(
            &Standstill::read(self.context).await?.0,
            MoveError::ProducedDuringChange,
        )?;
        self.context
            .step(format!("You can start the producers of {topics}."));
        Ok(())
    }

    fn compare(
        &self,
        now: &Standstill<'_>,
        error: fn(String) -> MoveError,
    ) -> Result<(), MoveError> {
        let grown = now
            .ends
            .iter()
            .find(|(queue, end)| self.ends.get(queue) != Some(end));
        grown.map_or(Ok(()), |(queue, _)| Err(error(queue.topic.clone())))
    }

    async fn read(context: &'a Context) -> Result<(Standstill<'a>, Vec<Backlog>), MoveError> {
        let topics = &context.decisions.stopped_topics;
        let routes = context.routes(topics).await?;
        if let Some((topic, _)) = routes
            .iter()
            .find(|(_, route)| route.queue_datas.is_empty())
        {
            return Err(MoveError::UnknownTopic {
                topic: topic.clone(),
                broker: "any group".to_string(),
            });
        }
        let brokers = context.leaders(&hosts(routes.values())).await?;
        let census =
            Census::of_topics(context, &brokers.iter().collect::<Vec<_>>(), topics).await?;
        let mut ends = BTreeMap::new();
        let mut lag = Vec::new();
        for broker in &brokers {
            let progress = census.progress(broker, topics).await?;
            lag.extend(progress.backlog());
            for (topic, now) in progress.topics {
                for (queue_id, offsets) in now
                    .queues
                    .into_iter()
                    .filter(|(_, offsets)| !offsets.is_empty())
                {
                    let queue = MessageQueue {
                        broker_name: broker.name().to_string(),
                        queue_id,
                        topic: topic.clone(),
                    };
                    ends.insert(queue, offsets.end);
                }
            }
        }
        Ok((
            Standstill { context, ends },
            context.decisions.undecided(lag),
        ))
    }
}
