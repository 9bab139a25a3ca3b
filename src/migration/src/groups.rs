//! Adds a broker group to the topics of a cluster, drains a group, and resumes it.

use quorumlog_protocol::body::TopicSettings;
use quorumlog_protocol::permission::{PERM_READ, PERM_READ_WRITE};

use super::accounts::AccountOptions;
use super::broker::takes_sends;
use super::context::Context;
use super::cutover::Awaited;
use super::error::MoveError;
use super::keys::{self, Standstill};
use super::pin::QueueList;
use super::spread::{Preview, Spread};

/// The extension of topics to one more broker group.
#[derive(Default)]
pub struct Addition {
    /// The `brokerName` of the group that gets the topics.
    pub target: String,
    /// The groups to copy from. If this is empty, they are the others of the target's cluster.
    pub sources: Vec<String>,
    /// The topics to extend. If this is empty, all topics are extended.
    pub topics: Vec<String>,
    /// The treatment of the accounts.
    pub accounts: AccountOptions,
}

impl Addition {
    async fn spread<'a>(&self, context: &'a Context) -> Result<Spread<'a>, MoveError> {
        let mut sources = self.sources.clone();
        if sources.is_empty() {
            let cluster = context.group(&self.target).await?.cluster;
            let all = context.groups().await?.into_iter();
            sources.extend(
                all.filter(|group| group.cluster == cluster)
                    .map(|group| group.name),
            );
        }
        sources.retain(|name| *name != self.target);
        if sources.is_empty() {
            return Err(MoveError::NoSource(self.target.clone()));
        }
        let mut spread = Spread::new(context, &sources, &self.target);
        spread.only = (!self.topics.is_empty()).then(|| self.topics.iter().cloned().collect());
        Ok(spread)
    }

    /// Returns the plan. Changes nothing.
    ///
    /// # Errors
    ///
    /// Fails if a server does not respond, or if a topic cannot be extended safely.
    pub async fn preview(&self, context: &Context) -> Result<Preview, MoveError> {
        let spread = self.spread(context).await?;
        let plan = spread.plan().await?;
        spread.require_topics(&plan, &self.topics)?;
        spread.preview(&plan, &self.accounts).await
    }

    /// Extends the topics. It can be cancelled at any time, and repeated.
    ///
    /// # Errors
    ///
    /// Fails if a request fails, a connected consumer does not find the new queues, or an ordered
    /// topic has lag or gets messages.
    pub async fn run(&self, context: &Context, preview: &Preview) -> Result<(), MoveError> {
        preview.accounts.check()?;
        let standstill = Standstill::begin(context).await?;
        preview
            .accounts
            .copy_to(&context.leader(&self.target).await?)
            .await?;
        let mut spread = self.spread(context).await?;
        spread.run(Awaited::Opened, &standstill).await?;
        standstill.end().await
    }
}

/// A topic that applications send to.
pub(super) struct Routed {
    pub settings: TopicSettings,
    /// The groups that have write queues in its route.
    pub writers: QueueList,
}

/// Returns the topics that take sends at the group `name` while the group is writable.
pub(super) async fn routed_topics(context: &Context, name: &str) -> Result<Vec<Routed>, MoveError> {
    let broker = context.leader(name).await?;
    let mut topics = broker.topics().await?.topic_config_table;
    topics.retain(|name, topic| broker.is_application_topic(name) && takes_sends(topic));
    let routes = context.routes(&keys::names(topics.values())).await?;
    let routed = topics.into_iter().map(|(name, settings)| Routed {
        settings,
        writers: QueueList::live(&routes[&name]),
    });
    Ok(routed.collect())
}

/// Removes the write queues of the group `name` from all routes.
///
/// # Errors
///
/// Fails without a change if no other group takes a topic's sends, or if keys would be reordered.
pub async fn drain(context: &Context, name: &str) -> Result<(), MoveError> {
    let topics = routed_topics(context, name).await?;
    let alone = topics
        .iter()
        .filter(|topic| topic.writers.without(&[name]).is_empty());
    let mut stranded = keys::names(alone.map(|topic| &topic.settings));
    stranded.retain(|topic| !context.decisions.abandons_topic(topic));
    if !stranded.is_empty() {
        return Err(MoveError::OnlyHere {
            broker: name.to_string(),
            topics: stranded.join(","),
        });
    }
    set_writable(context, name, topics, false).await
}

/// Restores the write queues of the group `name`.
///
/// # Errors
///
/// Fails without a change if keys would be reordered.
pub async fn resume(context: &Context, name: &str) -> Result<(), MoveError> {
    set_writable(context, name, routed_topics(context, name).await?, true).await
}

async fn set_writable(
    context: &Context,
    name: &str,
    topics: Vec<Routed>,
    is_writable: bool,
) -> Result<(), MoveError> {
    context.check_abandoned(&[name.to_string()]).await?;
    let names = keys::names(topics.iter().map(|topic| &topic.settings));
    let changing: Vec<_> = topics
        .into_iter()
        .filter(|topic| topic.writers.contains(name) != is_writable && !topic.writers.is_empty())
        .map(|topic| topic.settings)
        .collect();
    keys::check(context, &changing).await?;
    let standstill = Standstill::begin(context).await?;
    context
        .permit(
            name,
            if is_writable {
                PERM_READ_WRITE
            } else {
                PERM_READ
            },
        )
        .await?;
    match context.wait_for_routes(&names, name, is_writable).await {
        // Only the order depends on every name server. A dead machine must not fail a drain.
        Err(error) if context.decisions.stopped_topics.is_empty() => {
            context.step(format!(
                "WARNING: the new routes are not confirmed: {error}"
            ));
        }
        result => result?,
    }
    standstill.end().await
}
