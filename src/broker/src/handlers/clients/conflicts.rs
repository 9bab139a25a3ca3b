//! Keeps the members of a group from skipping each other's messages while their filters differ.
//!
//! The members share one offset for each queue, so a message that one member moves past is lost to
//! all. A read therefore ends before a message that only another member's filter matches. A pull
//! waits there until the filters agree. A pop leaves the message to a member that matches. A
//! rolling deployment that changes a filter thus pauses some queues.

use std::sync::Arc;

use quorumlog_api::{Language, PopRequest, PullRequest};
use quorumlog_protocol::attributes::{FILTER_CONFLICT, SKIP};
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::names::{is_retry_topic, is_system_group};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::Clients;
use super::subscription::{SubscriptionData, compile, expression_hash, is_by_tag, own_expression};
use crate::routing::request::Request;

/// Returns whether the client filters the messages of a pull again.
fn checks_tags(request: &Request, pull: &PullRequest) -> bool {
    request.caller.sdk.language == Language::JAVA && is_by_tag(&pull.expression_type)
}

impl Clients {
    /// Returns whether the members of a group wait for each other in a topic.
    fn waits(&self, group: &str, topic: &str) -> bool {
        let settings = self.store.group(group).map(|group| group.attributes);
        let skips =
            settings.is_some_and(|all| all.get(FILTER_CONFLICT).is_some_and(|value| value == SKIP));
        !(skips
            || is_system_group(group)
            || is_retry_topic(topic)
            || sabotage::on(Sabotage::OtherFiltersIgnored))
    }

    /// A member whose filter does not compile receives nothing, so no message waits for it.
    fn compiled(&self, subscriptions: &[Arc<SubscriptionData>]) -> Vec<Filter> {
        let sql = self.live().property_filter;
        let filters = subscriptions.iter().map(|known| known.filter(sql));
        filters.flatten().collect()
    }

    /// Returns the filter of a pull in a group with different filters. `usual` is the filter that
    /// RocketMQ would apply, which can be that of another member.
    pub fn filter_in_conflict(
        &self,
        request: &Request,
        pull: &PullRequest,
        usual: Filter,
    ) -> Filter {
        let (group, topic) = (&pull.group, &pull.topic);
        if !self.waits(group, topic) {
            return usual;
        }
        let version = pull.subscription_version;
        let sides = self.registry.sides_of_pull(group, topic, request, version);
        let sql = self.live().property_filter;
        let mut own = match own_expression(pull) {
            Some(text) => Vec::from_iter(compile(&pull.expression_type, text, sql)),
            None => self.compiled(&sides.own),
        };
        match (sides.is_broadcasting, own.len()) {
            (true, 1) => own.remove(0),
            (true, _) if checks_tags(request, pull) => Filter::All,
            (true, _) | (false, 0) => usual,
            (false, _) => Filter::disputed(own, self.compiled(&sides.others)),
        }
    }

    /// Returns the filter of a pull in a group whose known members all have the filter `usual`.
    ///
    /// After a restart, a member can pull before its first heartbeat. It may want more than `usual`
    /// matches, so its pull skips nothing.
    pub fn filter_in_agreement(
        &self,
        request: &Request,
        pull: &PullRequest,
        usual: Filter,
    ) -> Filter {
        let is_unannounced = || {
            let mut channel = request.channel.iter();
            channel.any(|channel| !self.registry.is_registered(channel.id(), &pull.group, true))
        };
        let is_known = usual == Filter::All || own_expression(pull).is_some() || !is_unannounced();
        if is_known || !self.waits(&pull.group, &pull.topic) {
            usual
        } else if checks_tags(request, pull) {
            Filter::All
        } else {
            Filter::disputed(vec![usual], vec![Filter::All])
        }
    }

    /// Returns the filter of a pop whose own expression compiles to `own`.
    pub fn filter_of_pop(&self, pop: &PopRequest, own: Filter) -> Filter {
        if own == Filter::All {
            return own;
        }
        let (group, topic) = (&pop.source.group, &pop.source.topic);
        let hash = expression_hash(&pop.expression_type, &pop.expression);
        let others = self.compiled(&self.registry.other_subscriptions(group, topic, hash));
        if others.is_empty() || !self.waits(group, topic) {
            return own;
        }
        Filter::disputed(vec![own], others)
    }

    /// Returns each group and topic in which members wait for each other, sorted. With `only`, the
    /// other groups are omitted.
    pub fn filter_conflicts(&self, only: Option<&str>) -> Vec<(String, String)> {
        let mut conflicts = self.registry.conflicts(only);
        conflicts.retain(|(group, topic)| self.waits(group, topic));
        conflicts
    }
}
