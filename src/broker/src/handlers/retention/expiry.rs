//! Proposes the deletions of format level 2, and admits the limits of topics.

use quorumlog_api::{Cause, Failure, REPLY_WITHIN};
use quorumlog_protocol::attributes::{RESERVE_TIME, TopicLimits};
use quorumlog_protocol::names::group_of;
use quorumlog_raft::{Level, WriteKind};
use quorumlog_store::format::command::merge_topic_attributes;
use quorumlog_store::format::expiry::{ExpiryCause, TopicExpiry};
use quorumlog_store::{ExpiryGoal, ExpiryRule, Store, TopicConfig, expiry_commands};
use tokio::time::Instant;

use super::fence::Ticket;
use super::hindrance::Hindrance;
use super::{Retention, new_topics};
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::{Context, Proposing};

pub(super) fn is_enabled(node: &Context) -> bool {
    node.store.format_level() >= Level::SECOND
}

/// Checks that the group has the format level for `feature`.
///
/// # Errors
///
/// Fails at level 1.
pub(crate) fn require_level(node: &Context, feature: &str) -> Result<(), Failure> {
    is_enabled(node).ok_or_else(|| {
        Cause::Malformed.refusal(format!(
            "{feature} needs format level 2: run `quorumlog upgrade finalize` first"
        ))
    })
}

/// Checks the limits that the attribute changes of `asked` give to a topic.
///
/// # Errors
///
/// Fails if a new limit cannot take effect.
pub(crate) fn admit_limits(node: &Retention, asked: &TopicConfig) -> Result<(), Failure> {
    let stored = node.store.topic(&asked.name).map(|topic| topic.attributes);
    let stored = stored.unwrap_or_default();
    let before = TopicLimits::of(&stored);
    let after = TopicLimits::of(&merge_topic_attributes(&stored, &asked.attributes));
    if after == before || after == TopicLimits::default() {
        return Ok(());
    }
    let feature = "fileReservedTime applies to all topics. A retention for one topic";
    require_level(node, feature)?;
    if group_of(&asked.name).is_some() {
        let why = "the retries and the dead letters of a group cannot have their own retention";
        return Err(Cause::Malformed.refusal(why));
    }
    let default = node.voter_limits.common(node).keys.hours;
    if after.hours != before.hours && after.hours > Some(default) {
        return Err(Cause::Malformed.refusal(format!(
            "{RESERVE_TIME} can be at most fileReservedTime, which is {default} hours. Raise that \
             key, and give the other topics a shorter {RESERVE_TIME}"
        )));
    }
    Ok(())
}

pub(super) async fn plan(
    node: &Retention,
    rule: &ExpiryRule,
    goal: ExpiryGoal,
) -> Result<Vec<TopicExpiry>, Failure> {
    let rule = rule.clone();
    let planned = node.blocking(move |store| store.plan_expiry(&rule, goal));
    planned.await?.map_err(unreadable)
}

/// Proposes a plan, and frees the segments without a message. `ticket` must precede the plan.
pub(super) async fn execute(
    node: &Proposing<Retention>,
    planned: Vec<TopicExpiry>,
    ticket: Ticket,
) -> Result<(), Failure> {
    let deadline = || Instant::now() + REPLY_WITHIN;
    for command in expiry_commands(planned) {
        let Some(guard) = node.fence.admit_trim(ticket, node.term()) else {
            break;
        };
        let queued = node.proposer.command(deadline(), &command);
        drop(guard);
        queued.await?;
    }
    if let Some(command) = node.blocking(Store::plan_free).await? {
        node.proposer.command(deadline(), &command).await?;
    }
    Ok(())
}

/// Deletes the messages that are due in each topic, also if another topic holds their segments.
/// Returns the reason for which the messages of a topic with its own time stay, if there is one.
pub(super) async fn expire_topics(
    node: &Proposing<Retention>,
    rule: &ExpiryRule,
) -> Result<Option<Hindrance>, Failure> {
    let ticket = node.fence.ticket(node.term());
    let may_evict = node.routing.accepts(WriteKind::Messages);
    let mut planned = plan(node, rule, ExpiryGoal::Topics { may_evict }).await?;
    // `new_topics::before_trim` covers only the default time. Apply spares the readers that the
    // answers add.
    let may_lack_readers = |expiry: &TopicExpiry| {
        expiry.cause == ExpiryCause::Age
            && TopicLimits::of(&expiry.attributes).hours.is_some()
            && !node.store.is_trimmed(&expiry.topic)
    };
    let first_due = planned.iter().filter(|expiry| may_lack_readers(expiry));
    let first_due = first_due.map(|expiry| expiry.topic.clone()).collect();
    let hindrance = new_topics::ask_all(node, Some(node), first_due).await?;
    if hindrance.is_some() {
        planned.retain(|expiry| !may_lack_readers(expiry));
    }
    execute(node, planned, ticket).await?;
    Ok(hindrance)
}
