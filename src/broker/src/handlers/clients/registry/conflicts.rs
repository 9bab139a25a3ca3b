//! Queries about the members of one group that have different filters for a topic.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorumlog_protocol::body::ConsumeType;
use quorumlog_protocol::names::retry_topic;

use super::Registry;
use super::group::{Consumers, Location, Member};
use crate::handlers::clients::subscription::SubscriptionData;
use crate::routing::request::Request;

/// The different subscriptions to a topic, as one reading member sees them.
#[derive(Default)]
pub(crate) struct Sides {
    /// The subscription of the reader. If the reader is unknown, all its possible subscriptions.
    pub own: Vec<Arc<SubscriptionData>>,
    /// The other subscriptions of the members that share their offsets with the reader.
    pub others: Vec<Arc<SubscriptionData>>,
    /// Whether the reader keeps offsets of its own.
    pub is_broadcasting: bool,
}

impl Consumers {
    /// Returns the subscriptions to `topic` whose filter hash `selects` accepts.
    fn subscriptions(
        &self,
        topic: &str,
        selects: impl Fn(u64) -> bool,
    ) -> Vec<Arc<SubscriptionData>> {
        let all = self
            .topics
            .get(topic)
            .into_iter()
            .flat_map(|topic| &topic.filters);
        let selected = all.filter(|(hash, _)| selects(**hash));
        selected
            .map(|(_, (known, _))| known.subscription.clone())
            .collect()
    }

    /// Returns the filter hashes that the members which `selects` accepts have for `topic`.
    fn hashes(&self, topic: &str, selects: impl Fn(&Member) -> bool) -> BTreeSet<u64> {
        let members = self.members.values().filter(|member| selects(member));
        members
            .filter_map(|member| member.topics.get(topic).copied())
            .collect()
    }
}

impl Member {
    /// Returns whether a request has arrived on a connection of the member. A forwarded request
    /// matches only a shared record, because a client port can recur in a connection to this node.
    fn has_sent(&self, request: &Request) -> bool {
        match &request.channel {
            Some(channel) => {
                let known = self.connections.get(&Location::Local(channel.id()));
                known.is_some_and(|connection| !connection.is_guessed)
            }
            None => self.connections.values().any(|connection| {
                connection.channel.is_none() && connection.caller.address == request.caller.address
            }),
        }
    }
}

impl Registry {
    /// Records that a connection may belong to another member, whose filter can be narrower. Its next
    /// heartbeat ends that doubt.
    pub(super) fn mark_guessed(&self, connection: u64, group: &str, client: &str) {
        let mut state = self.state.write();
        let member = state
            .consumers
            .get_mut(group)
            .and_then(|group| group.members.get_mut(client));
        if let Some(known) =
            member.and_then(|member| member.connections.get_mut(&Location::Local(connection)))
        {
            known.is_guessed = true;
        }
    }

    /// Returns the subscriptions of the sender of a pull, whose subscription has `version`, and of
    /// the other members. Examines each member of the group.
    pub fn sides_of_pull(&self, name: &str, topic: &str, request: &Request, version: i64) -> Sides {
        let state = self.state.read();
        let Some(group) = state.consumers.get(name) else {
            return Sides::default();
        };
        // Go before 2.1.1 announces every consumer as clustering. Only a push consumer that really
        // is one subscribes to its retries.
        let retries = (group.consume_type == ConsumeType::Passively).then(|| retry_topic(name));
        let shares = |member: &Member| {
            !member.is_broadcasting && retries.iter().all(|name| member.topics.contains_key(name))
        };
        let is_sender = |member: &Member| member.has_sent(request);
        let known = group.hashes(topic, is_sender);
        let mut own = group.subscriptions(topic, |hash| known.contains(&hash));
        // With a newer version, the member may have a filter that it has not announced yet.
        let is_known = own.iter().any(|own| own.data.version >= version);
        let may_be_sender = |member: &Member| known.is_empty() || is_sender(member);
        let sharing = group.hashes(topic, shares);
        let is_broadcasting = group
            .hashes(topic, |member| may_be_sender(member) && shares(member))
            .is_empty();
        if !is_known {
            own = group.subscriptions(topic, |hash| is_broadcasting || sharing.contains(&hash));
        }
        Sides {
            own,
            others: group.subscriptions(topic, |hash| sharing.contains(&hash)),
            is_broadcasting,
        }
    }

    /// Returns the subscriptions of the clustering members whose filter hash is not `own`.
    pub fn other_subscriptions(
        &self,
        name: &str,
        topic: &str,
        own: u64,
    ) -> Vec<Arc<SubscriptionData>> {
        let state = self.state.read();
        let differs = |group: &&Consumers| {
            let known = group.topics.get(topic);
            known.is_some_and(|known| known.filters.keys().any(|hash| *hash != own))
        };
        state
            .consumers
            .get(name)
            .filter(differs)
            .map_or(Vec::new(), |group| {
                let sharing = group.hashes(topic, |member| !member.is_broadcasting);
                group.subscriptions(topic, |hash| hash != own && sharing.contains(&hash))
            })
    }

    /// Returns each group and topic for which clustering members have different filters, sorted.
    /// With `only`, the other groups are omitted.
    pub fn conflicts(&self, only: Option<&str>) -> Vec<(String, String)> {
        let state = self.state.read();
        let groups: Vec<_> = match only {
            Some(group) => Vec::from_iter(state.consumers.get_key_value(group)),
            None => state.consumers.iter().collect(),
        };
        let mut conflicts = Vec::new();
        for (name, group) in groups {
            for (topic, known) in &group.topics {
                if known.filters.len() > 1
                    && group.hashes(topic, |member| !member.is_broadcasting).len() > 1
                {
                    conflicts.push((name.clone(), topic.clone()));
                }
            }
        }
        conflicts
    }
}
