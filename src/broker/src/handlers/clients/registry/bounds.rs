//! Limits on the memory that heartbeats can occupy in the client registry.

use quorumlog_limits::Exceeded;
use quorumlog_protocol::body::{Heartbeat, Subscription};

use crate::handlers::clients::subscription::EXPRESSION_BYTES_MAX;

/// The maximum number of producer and consumer groups in one heartbeat.
pub(crate) const GROUPS_PER_CLIENT_MAX: usize = 1_000;
/// The maximum number of topics that a consumer may subscribe to in one group.
pub(crate) const TOPICS_PER_GROUP_MAX: usize = 10_000;
/// The approximate memory of a registration in bytes, not counting its names and subscriptions. A
/// registration is a combination of client, group and connection.
pub(super) const REGISTRATION_BYTES: usize = 1_536;
/// The approximate memory overhead of a subscription in bytes, not counting its strings.
const SUBSCRIPTION_BYTES: usize = 384;
/// The maximum length of a client id, group name, topic name or expression type, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 1_024;

/// The reason why a heartbeat was rejected. Only `Full` can succeed on a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClientsError {
    #[error("a client may join at most {GROUPS_PER_CLIENT_MAX} groups")]
    Groups,
    #[error("a consumer may subscribe to at most {TOPICS_PER_GROUP_MAX} topics")]
    Topics,
    #[error("a client id, group name or topic name may have at most {NAME_BYTES_MAX} bytes")]
    Name,
    #[error("a subscription expression may have at most {EXPRESSION_BYTES_MAX} bytes")]
    Expression,
    #[error(transparent)]
    Full(#[from] Exceeded),
}

/// Returns the approximate memory of a group's subscription. A compiled filter is several times as
/// large as its text.
pub(super) fn subscription_bytes(data: &Subscription) -> u64 {
    let text = 2 * data.topic.len() + 8 * data.expression.len() + data.expression_type.len();
    (SUBSCRIPTION_BYTES + text) as u64
}

/// Returns the approximate memory of the topic names of one member.
pub(super) fn topic_list_bytes(subscriptions: &[Subscription]) -> u64 {
    subscriptions
        .iter()
        .map(|data| 64 + data.topic.len() as u64)
        .sum()
}

/// Checks the length of a client-supplied name that the broker will store.
pub(crate) fn check_name(name: &str) -> Result<(), ClientsError> {
    if name.len() <= NAME_BYTES_MAX {
        Ok(())
    } else {
        Err(ClientsError::Name)
    }
}

pub(super) fn check_bounds(heartbeat: &Heartbeat) -> Result<(), ClientsError> {
    let groups = heartbeat.producer_groups.len() + heartbeat.consumers.len();
    if groups > GROUPS_PER_CLIENT_MAX {
        return Err(ClientsError::Groups);
    }
    check_name(&heartbeat.client_id)?;
    for group in &heartbeat.producer_groups {
        check_name(group)?;
    }
    for data in &heartbeat.consumers {
        check_name(&data.group)?;
        if data.subscriptions.len() > TOPICS_PER_GROUP_MAX {
            return Err(ClientsError::Topics);
        }
        for subscription in &data.subscriptions {
            check_name(&subscription.topic)?;
            check_name(&subscription.expression_type)?;
            if subscription.expression.len() > EXPRESSION_BYTES_MAX {
                return Err(ClientsError::Expression);
            }
        }
    }
    Ok(())
}
