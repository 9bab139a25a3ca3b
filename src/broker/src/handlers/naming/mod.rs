//! The name server: topic routes, the cluster table and broker registration.
//!
//! One implementation serves both the port that is built into each node and `quorumlog namesrv`.
//! It merges the answers of two kinds of registrant:
//!
//! - The local group (`local_group`, `route`) is the Raft group of the node that hosts the name
//!   server. Its routes are computed from Raft's state on each request, so they are correct as soon
//!   as a leader is elected, and it never sends a registration.
//! - Remote brokers (`naming::registry`) register over a connection, as they do with RocketMQ.
//!
//! The built-in name server has both kinds, and `quorumlog namesrv` has only remote brokers.
//! `rule` chooses the addresses for both kinds, and `claims` detects groups that share a name.
//! `endpoints` holds the request table for both. `registration` and `queues` are the broker's side
//! of the name servers in `namesrvAddr`.

mod claims;
mod endpoints;
mod key_values;
mod layout;
mod local_group;
mod queues;
mod readers;
mod registration;
mod registry;
mod relayed;
mod route;
mod rule;
mod server;
mod state;
pub(super) mod system_topics;
mod warm_up;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumlog_runtime::tasks::Tasks;

pub(crate) use self::claims::{CLAIM_INTERVAL, NameClaim};
pub(crate) use self::endpoints::{
    ALL_TOPICS, ALLOWS_PARTIAL, CLAIM, CONFLICT, GROUP_ADDRESS, IS_QUORUMLOG, LISTED,
    LOCAL_GROUP_ENDPOINTS, LOST_MAJORITY, MEMBERSHIP, TOPICS_BEFORE, TOPICS_FROM, WAS_REPLICATED,
    common_endpoints,
};
pub(crate) use self::layout::relay_recall;
pub(crate) use self::local_group::relay_route;
pub(crate) use self::queues::{has_other_groups, read_queues};
pub(crate) use self::readers::{BrokerGroups, Inquiry};
pub use self::registration::BrokerName;
pub(crate) use self::registration::{Registration, ServerKind, registration};
pub(crate) use self::server::{NameServer, Standalone, expire_brokers};
pub(crate) use self::state::Naming;
use crate::routing::endpoint::Endpoint;

pub(super) const ENDPOINTS: &[&[Endpoint<Naming>]] = &[layout::ENDPOINTS];

pub(super) fn start_tasks(node: Arc<Naming>, tasks: &Tasks) {
    tasks.spawn("keep system topics", system_topics::run(node.clone()));
    if node.lacks_groups.load(Ordering::Relaxed) {
        tasks.spawn("warm up the name server", warm_up::run(node.clone()));
    }
    if node.config.namesrv_port != 0 {
        let expiry = async move { match expire_brokers(&*node).await {} };
        tasks.spawn("expire brokers", expiry);
    }
}
