//! Which messages of a queue a pull wants: whether the expression comes from the pull or from what the
//! group's consumers announced. Leaves the expressions themselves to `protocol::filter`.

use std::sync::{Arc, OnceLock};

use crate::api::{Cause, Language, PullRequest, Refusal};
use crate::protocol::body::Subscription;
use crate::protocol::filter::Filter;
use crate::protocol::sql::Sql;

/// Longest expression, bytes: it is kept as long as a group is connected or a pull is held.
pub const EXPRESSION_BYTES_MAX: usize = 64 * 1024;

/// What this node knows of a group's subscription to a topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Registered {
    /// At least one consumer of the group is connected.
    pub group: bool,
    /// The group consumes by broadcasting.
    pub broadcasting: bool,
    /// A member has come with a heartbeat that left its subscriptions out.
    pub awaits_subscriptions: bool,
    pub subscription: Option<Arc<SubscriptionData>>,
}

/// A subscription as a consumer announced it.
#[derive(Clone, Debug, PartialEq)]
pub struct SubscriptionData {
    pub data: Subscription,
    /// Compiled at the first pull that needs it; the pulls share it, however many wait.
    filter: OnceLock<Result<Filter, Refusal>>,
    /// Set by a pull with a newer version, which a heartbeat without subscriptions would never tell.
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

    pub fn filter(&self, sql: bool) -> Result<Filter, Refusal> {
        let compile = || compile(&self.data.expression_type, &self.data.expression, sql);
        self.filter.get_or_init(compile).clone()
    }
}

/// The filter that an expression stands for. An empty type is TAG; `sql` is `enablePropertyFilter`.
pub fn compile(expression_type: &str, text: &str, sql: bool) -> Result<Filter, Refusal> {
    let compiled = match expression_type {
        _ if text.len() > EXPRESSION_BYTES_MAX => Err(format!(
            "an expression may have {EXPRESSION_BYTES_MAX} bytes at most, but has {}",
            text.len()
        )),
        "" | "TAG" => Filter::tags(text).map_err(|error| error.to_string()),
        _ if !sql => {
            let remark = format!(
                "The broker does not support consumer to filter message by {expression_type}: SQL92 needs enablePropertyFilter=true"
            );
            return Err(Cause::Disabled.refusal(remark));
        }
        "SQL92" => match Sql::parse(text) {
            Ok(sql) => Ok(Filter::Sql(Arc::new(sql))),
            Err(error) => Err(error.to_string()),
        },
        _ => Err(format!(
            "expressionType is TAG or SQL92, not {expression_type}"
        )),
    };
    compiled.map_err(|why| {
        let remark = format!("parse the consumer's subscription failed: {why}");
        Cause::InvalidFilter.refusal(remark)
    })
}

/// The filter of a pull. `broadcast_enable` is the group's setting, `sql` the broker's.
///
/// With the subscription bit the pull's own text counts. Without it, what the consumers announced counts,
/// and it must not be older than the pull's version, unless the pull carries the newer text: a Java client
/// raises its version at a rebalance and may skip the heartbeat that would have told us. A text that is
/// empty says nothing (the Go client sends one with every pull).
pub fn filter_of(
    pull: &PullRequest,
    registered: &Registered,
    broadcast_enable: bool,
    sql: bool,
) -> Result<Filter, Refusal> {
    let own_filter = |text| compile(&pull.expression_type, text, sql);
    let text = pull
        .expression
        .as_deref()
        .filter(|text| !text.trim().is_empty());
    if pull.overrides_subscription {
        return match (text, &registered.subscription) {
            (Some(text), _) => own_filter(text),
            (None, Some(known)) => known.filter(sql),
            // RocketMQ reads a missing text as everything: pull consumers are not announced.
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

/// May a pull be refused only because its client's heartbeat has not come yet? A new leader that was restarted shortly
/// before would refuse whole groups until then. Java's clients look at the tags again themselves, the others not always.
pub fn is_late(refusal: &Refusal, pull: &PullRequest, language: Language) -> bool {
    let is_unknown = matches!(
        refusal.cause(),
        Some(Cause::SubscriptionNotFound | Cause::SubscriptionOutdated)
    );
    let by_tag = matches!(pull.expression_type.as_str(), "" | "TAG");
    is_unknown && by_tag && language == Language::JAVA
}

#[cfg(test)]
mod tests;
