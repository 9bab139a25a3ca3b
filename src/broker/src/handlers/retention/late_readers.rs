//! Asks the other broker groups before a consumer group chooses its start in a topic here.
//!
//! The group may have begun there since the latest question, and would skip the messages in between.
//! Only readers with a known beginning get their offsets now. Any other one would start at the first
//! message, although it may be new, and only a moment ahead in the other broker group.

use std::collections::BTreeMap;

use tokio::time::{Instant, timeout_at};

use super::Retention;
use super::new_topics::{self, Readers, WAIT_MAX};
use super::questions::{INTERVAL, Round, is_shared};
use crate::handlers::context::Proposing;
use crate::handlers::naming::Inquiry;

/// Waits for a recent answer about `topic`, if `group` has no offset in it.
pub(crate) async fn wait(node: &Retention, group: &str, topic: &str) {
    if node.store.has_offsets(group, topic)
        || !is_shared(topic)
        || !new_topics::is_writable(node, topic)
    {
        return;
    }
    // A client asks for one queue after the other, so all its queries share one deadline.
    let mut began = Instant::now();
    node.rounds.send_if_modified(|rounds| {
        if let Some(round) = rounds.get(topic).filter(|round| is_recent(round)) {
            began = round.began;
            return false;
        }
        rounds.insert(topic.into(), Round { began, ended: None });
        true
    });
    let has_ended = |all: &BTreeMap<_, Round>| all.get(topic).is_none_or(|it| it.ended.is_some());
    _ = timeout_at(
        began + WAIT_MAX,
        node.rounds.subscribe().wait_for(has_ended),
    )
    .await;
}

/// Asks about the topics for which consumers wait. Never returns.
pub(super) async fn run(node: Proposing<Retention>) {
    let mut changes = node.rounds.subscribe();
    loop {
        let mut topics = Vec::new();
        for (topic, round) in changes.borrow_and_update().iter() {
            topics.extend(round.ended.is_none().then(|| topic.clone()));
        }
        let mut inquiry = Inquiry::default();
        for topic in topics {
            if !inquiry.groups(&node.naming).await.is_empty() {
                let readers = Readers::WithBeginning;
                let started = new_topics::start(&node, Some(&node), &topic, readers, &mut inquiry);
                if let Err(error) = started.await {
                    tracing::debug!(topic, %error, "cannot start the readers of other broker groups");
                }
            }
            node.rounds.send_modify(|rounds| {
                rounds.retain(|_, round| is_recent(round));
                let round = rounds.entry(topic);
                round.and_modify(|round| round.ended = Some(Instant::now()));
            });
        }
        _ = changes.changed().await;
    }
}

fn is_recent(round: &Round) -> bool {
    round.ended.is_none_or(|ended| ended.elapsed() < INTERVAL)
}
