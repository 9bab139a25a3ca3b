//! The state of the built-in name server and of the lookups of other broker groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use quorumlog_api::{GroupLayout, GrpcAddresses};
use quorumlog_config::Config;
use tokio::time::Instant;

use super::registry::Registry;
use super::relayed::RelayedTopics;
use crate::handlers::context::{Context, impl_feature};

pub(crate) struct Naming {
    context: Arc<Context>,
    /// The other broker groups that have registered with the built-in name server.
    pub(super) brokers: Mutex<Registry>,
    /// The gRPC addresses of other broker groups by name, each with the time of the last query.
    pub(super) grpc_addresses: Mutex<BTreeMap<String, (Instant, GrpcAddresses)>>,
    /// The other broker groups of recently requested topics, each with the time of the lookup.
    pub(super) remote_layouts: Mutex<BTreeMap<String, (Instant, Vec<GroupLayout>)>>,
    pub(super) relayed: Mutex<RelayedTopics>,
    /// Whether the built-in name server may still lack a broker group. See `warm_up`.
    pub(super) lacks_groups: AtomicBool,
}

impl_feature!(Naming);

/// Returns whether other broker groups may share the node's name servers.
pub(super) fn is_in_cluster(config: &Config) -> bool {
    !config.name_servers.is_empty() && !config.is_remote()
}

impl Naming {
    pub fn new(context: Arc<Context>) -> Self {
        let config = &context.config;
        Naming {
            lacks_groups: AtomicBool::new(is_in_cluster(config) && config.namesrv_port != 0),
            brokers: Mutex::default(),
            grpc_addresses: Mutex::default(),
            remote_layouts: Mutex::default(),
            relayed: Mutex::default(),
            context,
        }
    }
}
