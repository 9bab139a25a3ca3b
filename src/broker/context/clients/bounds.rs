//! How much a client may make this node keep of it. Counting the registrations that are taken is `state`'s.

use crate::broker::context::subscription::EXPRESSION_BYTES_MAX;
use crate::protocol::body::Heartbeat;

/// Groups that one heartbeat may name, producers and consumers together.
pub const GROUPS_PER_CLIENT_MAX: usize = 1_000;
/// Topics that a consumer may subscribe to in one group.
pub const TOPICS_PER_GROUP_MAX: usize = 10_000;
/// Places (client, group, connection) that a node keeps. Subscriptions take room, too: each
/// [`BYTES_PER_REGISTRATION`] of them count as one registration more.
pub const REGISTRATIONS_MAX: usize = 200_000;
pub(super) const BYTES_PER_REGISTRATION: usize = 1_024;
/// What a subscription takes beside its texts, about.
pub(super) const SUBSCRIPTION_BYTES: usize = 128;
/// Longest name in a heartbeat, bytes: client id, group, topic, expression type.
pub const NAME_BYTES_MAX: usize = 1_024;

/// Why a heartbeat was not registered. A retry helps once others have left (`Full`), else never.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientsError {
    #[error("a client may be in {GROUPS_PER_CLIENT_MAX} groups at most")]
    Groups,
    #[error("a consumer may subscribe to {TOPICS_PER_GROUP_MAX} topics at most")]
    Topics,
    #[error("names of clients, groups and topics may have {NAME_BYTES_MAX} bytes at most")]
    Name,
    #[error("the expression of a subscription may have {EXPRESSION_BYTES_MAX} bytes at most")]
    Expression,
    #[error("this node has {REGISTRATIONS_MAX} registrations for clients; all are taken")]
    Full,
}

/// Checks a name that a client gives and that is kept.
pub fn check_name(name: &str) -> Result<(), ClientsError> {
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
