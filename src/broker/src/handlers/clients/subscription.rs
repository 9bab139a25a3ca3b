//! Selects the filter of a pull: the pull's own expression, or the subscription from the group's
//! heartbeats. `protocol::filter` evaluates the expressions.

use std::sync::{Arc, OnceLock};

use quorumlog_api::{Cause, Failure, Language, PullRequest};
use quorumlog_protocol::body::Subscription;
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::sql::Sql;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum length of a filter expression, in bytes. Expressions stay in memory while their
/// group is connected or their pull waits.
pub(crate) const EXPRESSION_BYTES_MAX: usize = 64 * 1024;

/// This node's registration of a group's subscription to a topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Registered {
    /// Whether at least one consumer of the group is connected.
    pub group: bool,
    /// Whether the group consumes in broadcasting mode.
    pub broadcasting: bool,
    /// Whether the members are push consumers, which commit their offsets automatically.
    pub is_push: bool,
    /// The subscription with the newest version.
    pub subscription: Option<Arc<SubscriptionData>>,
    /// Whether the members have different filters.
    pub has_conflict: bool,
}

/// A subscription from a heartbeat, with its cached filter.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SubscriptionData {
    pub data: Subscription,
    /// The compiled filter. It is compiled by the first pull that needs the filter, and shared by
    /// all later pulls.
    filter: OnceLock<Result<Filter, Failure>>,
    /// Set when a pull has a newer subscription version. The next heartbeat response then requests
    /// the full subscriptions.
    outdated: OnceLock<()>,
}

impl SubscriptionData {
    pub fn new(data: Subscription) -> SubscriptionData {
        SubscriptionData {
            data,
            filter: OnceLock::new(),
            outdated: OnceLock::new(),
        }
    }

    pub fn is_outdated(&self) -> bool {
        self.outdated.get().is_some()
    }

    /// Returns the compiled filter. `sql` is `enablePropertyFilter`, which can change at run time,
    /// so the cached result does not depend on it.
    pub fn filter(&self, sql: bool) -> Result<Filter, Failure> {
        check_enabled(&self.data.expression_type, sql)?;
        let compile = || compile(&self.data.expression_type, &self.data.expression, true);
        self.filter.get_or_init(compile).clone()
    }
}

/// Returns whether an expression type denotes a tag filter. An empty type means `TAG`.
pub(crate) fn is_by_tag(expression_type: &str) -> bool {
    matches!(expression_type, "" | "TAG")
}

/// Returns whether an expression selects every message.
pub(crate) fn selects_all(expression: &str) -> bool {
    matches!(expression.trim(), "" | "*")
}

/// Identifies the filter of a subscription.
pub(crate) fn filter_hash(data: &Subscription) -> u64 {
    expression_hash(&data.expression_type, &data.expression)
}

/// Identifies a filter. The order and the spacing of tags have no effect.
pub(crate) fn expression_hash(expression_type: &str, text: &str) -> u64 {
    let text = text.trim();
    if !is_by_tag(expression_type) {
        return xxh3_64(text.as_bytes());
    }
    let tags = text.split("||").map(str::trim);
    let tags = tags.filter(|tag| !tag.is_empty() && text != "*");
    let mut hashes = Vec::from_iter(tags.map(|tag| xxh3_64(tag.as_bytes())));
    hashes.sort_unstable();
    hashes.dedup();
    hashes.into_iter().fold(1, u64::wrapping_add)
}

fn check_enabled(expression_type: &str, sql: bool) -> Result<(), Failure> {
    if sql || is_by_tag(expression_type) {
        return Ok(());
    }
    let remark = format!(
        "The broker does not support consumer to filter message by {expression_type}: SQL92 needs \
         enablePropertyFilter=true"
    );
    Err(Cause::Disabled.refusal(remark))
}

/// Compiles a filter expression. `sql` is `enablePropertyFilter`.
pub(crate) fn compile(expression_type: &str, text: &str, sql: bool) -> Result<Filter, Failure> {
    check_enabled(expression_type, sql)?;
    let compiled = match expression_type {
        _ if text.len() > EXPRESSION_BYTES_MAX => Err(format!(
            "an expression may have at most {EXPRESSION_BYTES_MAX} bytes, but this one has {}",
            text.len()
        )),
        "" | "TAG" => Filter::tags(text).map_err(|error| error.to_string()),
        "SQL92" => match Sql::parse(text) {
            Ok(sql) => Ok(Filter::Sql(Arc::new(sql))),
            Err(error) => Err(error.to_string()),
        },
        _ => Err(format!(
            "expressionType must be TAG or SQL92, not {expression_type}"
        )),
    };
    compiled.map_err(|why| {
        let remark = format!("parse the consumer's subscription failed: {why}");
        Cause::InvalidFilter.refusal(remark)
    })
}

/// Returns the expression that a pull carries. The Go client sends an empty one with every pull.
pub(crate) fn own_expression(pull: &PullRequest) -> Option<&str> {
    pull.expression
        .as_deref()
        .filter(|text| !text.trim().is_empty())
}

/// Returns the filter of a pull. `broadcast_enable` is the group's setting, and `sql` is
/// `enablePropertyFilter`.
///
/// If the pull has the subscription flag, its own expression applies. Otherwise the registered
/// subscription applies, provided that it is not older than the pull's version. A newer pull is
/// served with its own expression if it has one, because a Java client raises the version at a
/// rebalance and may skip the heartbeat.
pub(crate) fn filter_of(
    pull: &PullRequest,
    registered: &Registered,
    broadcast_enable: bool,
    sql: bool,
) -> Result<Filter, Failure> {
    let own_filter = |text| compile(&pull.expression_type, text, sql);
    let text = own_expression(pull);
    if pull.overrides_subscription {
        return match (text, &registered.subscription) {
            (Some(text), _) => own_filter(text),
            (None, Some(known)) => known.filter(sql),
            // RocketMQ treats a missing expression as "*". Pull consumers register no subscription.
            (None, None) => own_filter("*"),
        };
    }
    if !registered.group {
        return Err(Cause::SubscriptionNotFound.refusal("the consumer's group info not exist"));
    }
    if registered.broadcasting && !broadcast_enable {
        let remark = format!(
            "the consumer group[{}] can not consume by broadcast way",
            pull.group
        );
        return Err(Cause::BroadcastForbidden.refusal(remark));
    }
    let Some(known) = &registered.subscription else {
        return Err(Cause::SubscriptionNotFound.refusal("the consumer's subscription not exist"));
    };
    if known.data.version >= pull.subscription_version {
        return known.filter(sql);
    }
    known.outdated.get_or_init(|| ());
    match text {
        Some(text) => own_filter(text),
        None => Err(Cause::SubscriptionOutdated.refusal("the consumer's subscription not latest")),
    }
}

/// Returns whether a pull may be served unfiltered while its client's heartbeat is outstanding.
///
/// A recently restarted leader would otherwise reject whole groups until their next heartbeat. This
/// is safe only for tag filters of Java clients, which check the tags again on their side.
pub(crate) fn may_serve_unfiltered(
    refusal: &Failure,
    pull: &PullRequest,
    language: Language,
) -> bool {
    let is_unknown = matches!(
        refusal.cause(),
        Some(Cause::SubscriptionNotFound | Cause::SubscriptionOutdated)
    );
    is_unknown && is_by_tag(&pull.expression_type) && language == Language::JAVA
}

#[cfg(test)]
mod tests;
