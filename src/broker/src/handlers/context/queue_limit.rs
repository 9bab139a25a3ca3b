//! The leader's check of `maxQueues`.
//!
//! A `Trim` command lists every queue that has messages, and must fit into one write. The limit
//! counts a queue from its creation, so it never refuses a send to an existing queue.

use quorumlog_api::Owner;
use quorumlog_limits::{Charge, Exceeded, Resource};
use quorumlog_protocol::names;
use quorumlog_store::{Command, TopicConfig};

use crate::routing::Routing;

/// Admits the queues that `commands` add. The write must hold the result until its outcome is
/// known. Commands that add no queue pass even above the limit.
pub(crate) fn charge(
    routing: &Routing,
    owner: Owner,
    commands: &[Command],
) -> Result<Vec<Charge>, Exceeded> {
    let quota = routing.limits.stored(Resource::Queues);
    let mut charges = Vec::new();
    for topic in commands.iter().flat_map(limited_topics) {
        let growth = routing.store.queue_growth(topic);
        if growth > 0 {
            charges.push(match owner {
                Owner::Node => quota.charge_unowned(&topic.name, growth)?,
                _ => quota.charge(owner, &topic.name, growth)?,
            });
        }
    }
    Ok(charges)
}

/// Returns the topics of `command` whose queues the limit may refuse.
fn limited_topics(command: &Command) -> &[TopicConfig] {
    match command {
        Command::EnsureTopic(topic) if is_essential(topic) => &[],
        Command::EnsureTopic(topic) | Command::PutTopic(topic) => std::slice::from_ref(topic),
        #[cfg(feature = "testing")]
        Command::PutLabeledTopic(topic, _) => std::slice::from_ref(topic),
        Command::PutTopics(topics) => topics,
        _ => &[],
    }
}

/// Returns whether the clients of existing topics need `topic`. A refusal would block their
/// retries, dead letters or timers. Other limits bound the number of such topics.
fn is_essential(topic: &TopicConfig) -> bool {
    let has_one_queue = topic.read_queues.max(topic.write_queues) == 1;
    names::is_pending_topic(&topic.name)
        || (has_one_queue && names::group_of(&topic.name).is_some())
}

#[cfg(test)]
mod tests {
    use quorumlog_config::Config;
    use quorumlog_store::format::codec;

    use super::*;
    use crate::routing::proposer::WRITE_BYTES_MAX;

    #[test]
    fn only_the_automatic_creation_of_an_essential_topic_is_exempt() {
        for (name, queues, is_exempt) in [
            ("t", 1, false),
            ("%RETRY%g", 1, true),
            ("%RETRY%g", 2, false),
            ("%DLQ%g", 1, true),
            ("%DLQ%g", 8, false),
            (names::SCHEDULE_TOPIC, 18, true),
        ] {
            let topic = TopicConfig::plain(name, queues, 6);
            let automatic = Command::EnsureTopic(topic.clone());
            assert_eq!(limited_topics(&automatic).is_empty(), is_exempt, "{name}");
            assert_eq!(limited_topics(&Command::PutTopic(topic)).len(), 1);
        }
    }

    #[test]
    fn the_largest_trim_within_the_default_limits_fits_into_one_write() {
        let limits = Config::parse("", "test").unwrap().limits.values();
        let exempt = 2 * limits[&Resource::Groups]
            + limits[&Resource::ConsumedTopics]
            + limits[&Resource::AutoCreatedTopics];
        let longest_row = ((u32::MAX.into(), names::QUEUES_MAX), i64::MAX);
        let trim = Command::Trim {
            position: u64::MAX,
            mins: vec![longest_row; (limits[&Resource::Queues] + exempt) as usize],
        };
        assert!(codec::encode(&trim).len() <= WRITE_BYTES_MAX);
    }
}
