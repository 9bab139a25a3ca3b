//! Admits the writes that change which unread messages a consumer group holds.

use std::collections::BTreeSet;

use quorumlog_api::{Cause, Failure};
use quorumlog_protocol::attributes::{ALL_TOPICS, KEEP_UNREAD, RELEASE_UNREAD};
use quorumlog_raft::WriteKind;
use quorumlog_store::{Overtaken, SubscriptionGroupConfig};

use super::Retention;
use super::fence::deletion_in_progress;
use crate::routing::write::{Guard, Write};

/// The topics that the attributes of a group name.
#[derive(Debug, Default, PartialEq, Eq)]
struct Named<'a> {
    kept: BTreeSet<&'a str>,
    released: BTreeSet<&'a str>,
}

impl<'a> Named<'a> {
    fn by(config: Option<&'a SubscriptionGroupConfig>) -> Named<'a> {
        config.map_or_else(Named::default, |config| Named {
            kept: config.kept_topics().collect(),
            released: config.released_topics().collect(),
        })
    }

    /// Returns whether a group with these attributes can hold a message that it did not `before`.
    fn holds_more(&self, before: &Named<'_>) -> bool {
        !self.kept.is_subset(&before.kept)
            || !(self.released.contains(ALL_TOPICS) || before.released.is_subset(&self.released))
    }

    fn releases(&self, topic: &str) -> bool {
        self.released.contains(ALL_TOPICS) || self.released.contains(topic)
    }

    fn is_release(&self, before: &Named<'_>) -> bool {
        self != before && !self.holds_more(before)
    }
}

/// Returns the guard of a write after which a group holds more messages.
///
/// # Errors
///
/// Fails if a trim that was planned without those messages could still follow the write.
pub(crate) fn admit_hold(node: &Retention) -> Result<Guard, Failure> {
    let guard = node.fence.admit_protection();
    guard.ok_or_else(deletion_in_progress)
}

/// Admits the `write` that replaces the settings of the group `name` with `after`, or deletes that
/// group. Only a release or a deletion is accepted on a disk that refuses metadata.
///
/// # Errors
///
/// Fails if the attributes cannot work, or if the disk is too full.
pub(crate) fn admit(
    node: &Retention,
    name: &str,
    after: Option<&SubscriptionGroupConfig>,
    mut write: Write,
) -> Result<Write, Failure> {
    let before = node.store.group(name);
    let [present, wanted] = [before.as_ref(), after].map(Named::by);
    if !wanted.kept.is_empty() && after.is_some_and(|config| config.broadcast_enable) {
        return Err(Cause::InvalidParameter.refusal(format!(
            "{KEEP_UNREAD} needs consumeBroadcastEnable=false, because broadcasting consumers \
             store their own offsets. Set both, or remove {KEEP_UNREAD}"
        )));
    }
    if let Some(topic) = wanted.kept.intersection(&wanted.released).next() {
        return Err(Cause::InvalidParameter.refusal(format!(
            "both {KEEP_UNREAD} and {RELEASE_UNREAD} name {topic}. Remove it from one of them"
        )));
    }
    // A queued release can turn any other write of a protected group into an extension.
    if !wanted.kept.is_empty() || (after.is_some() && wanted.holds_more(&present)) {
        write.guards.push(admit_hold(node)?);
    }
    // Trims have passed the offsets of a released group, so it would count as abandoned.
    let may_end_release = after.is_some() && !present.released.is_empty();
    let topics = may_end_release.then(|| node.store.topics_of(name));
    for topic in topics.unwrap_or_default() {
        if present.releases(&topic) && !wanted.releases(&topic) {
            let queues = node.store.lag(name, &topic).into_iter();
            let passed = Overtaken {
                group: name.into(),
                queues: queues.map(|queue| queue.queue).collect(),
                topic,
            };
            write.first.push(passed.raise());
        }
    }
    // A deletion also ends the POP messages in flight, which can hold the log.
    if before.is_some() && (after.is_none() || wanted.is_release(&present)) {
        write.kind = WriteKind::Reclaim;
    }
    node.routing.check_space(write.kind)?;
    Ok(write)
}

/// Checks that an applied protection of `group` is in effect.
///
/// # Errors
///
/// Returns an unknown outcome if an earlier trim will still delete unread messages of the group.
pub(crate) fn confirm(node: &Retention, group: &str) -> Result<(), Failure> {
    if node.store.is_protected(group) {
        node.has_protected.notify_one();
    }
    if node.store.deferred_trim_deletes_unread(group) {
        return Err(Failure::Unknown(format!(
            "the settings of {group} are stored, but an earlier deletion of its unread messages \
             has not ended. Repeat the request until it succeeds"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_a_release_only_if_the_group_holds_nothing_new() {
        // The kept topics precede the slash, and the released topics follow it.
        for (before, after, expected) in [
            ("/", "/", false),
            ("/", "a/", false),
            ("a b/", "b c/", false),
            ("a b/", "b a/", false),
            ("a b/", "a/", true),
            ("a/", "/a", true),
            ("/a", "/a b", true),
            ("/a", "/b", false),
            ("/a", "/*", true),
            ("/*", "/a", false),
        ] {
            let [present, wanted] = [before, after].map(|lists| {
                let (kept, released) = lists.split_once('/').unwrap();
                Named {
                    kept: kept.split_whitespace().collect(),
                    released: released.split_whitespace().collect(),
                }
            });
            assert_eq!(wanted.is_release(&present), expected, "{before} to {after}");
        }
    }
}
