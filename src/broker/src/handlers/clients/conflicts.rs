//! Keeps the members of a group from skipping each other's messages while their filters differ.
//!
//! The members share one offset for each queue, so a message that one member moves past is lost to
//! all. A read therefore ends before a message that only another member's filter matches. A pull
//! waits there until the filters agree. A pop leaves the message to a member that matches. A
//! rolling deployment that changes a filter thus pauses some queues.

use std::sync::Arc;

use quorumlog_api::{PopRequest, PullRequest};
use quorumlog_protocol::attributes::{FILTER_CONFLICT, SKIP};
use quorumlog_protocol::filter::{Dispute, Filter};
use quorumlog_protocol::names::{is_retry_topic, is_system_group};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::Clients;
use super::subscription::{SubscriptionData, compile, expression_hash, is_by_tag, own_expression};
use crate::routing::request::Request;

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
            // The client checks the tags again.
            (true, _) if is_by_tag(&pull.expression_type) => Filter::All,
            (true, _) | (false, 0) => usual,
            (false, _) => {
                let others = self.compiled(&sides.others);
                Filter::Disputed(Dispute { own, others }.into())
            }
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
        let own = vec![own];
        Filter::Disputed(Dispute { own, others }.into())
    }

    /// Returns each group and topic in which members wait for each other, sorted. With `only`, the
    /// other groups are omitted.
    pub fn filter_conflicts(&self, only: Option<&str>) -> Vec<(String, String)> {
        let mut conflicts = self.registry.conflicts(only);
        conflicts.retain(|(group, topic)| self.waits(group, topic));
        conflicts
    }
}
