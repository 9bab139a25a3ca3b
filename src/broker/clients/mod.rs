//! Connected producers and consumers: heartbeats, group membership and subscriptions.

pub(super) mod consumer_list;
pub(super) mod heartbeat;
pub(super) mod lag;
pub(super) mod membership;
pub(super) mod notifications;
pub(super) mod registry;
pub(super) mod subscription;
