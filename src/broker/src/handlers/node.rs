//! A broker node: the shared context and the state of each feature.

use std::sync::Arc;

use super::admin::Admin;
use super::clients::Clients;
use super::context::{Context, impl_feature};
use super::naming::Naming;
use super::pending::Pending;
use super::placement::Placing;
use super::pop::Pops;
use super::produce::Produce;
use super::pull::Pulls;
use super::retention::Retention;
use super::status::Reporting;

/// One broker node. A feature can use only the features that are listed before it.
pub struct Node {
    context: Arc<Context>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) naming: Arc<Naming>,
    pub(super) pending: Arc<Pending>,
    pub(super) retention: Arc<Retention>,
    pub(super) produce: Arc<Produce>,
    pub(crate) pull: Arc<Pulls>,
    pub(super) pop: Arc<Pops>,
    pub(super) admin: Arc<Admin>,
    /// The source of the status reports.
    pub status: Arc<Reporting>,
    pub(super) placement: Arc<Placing>,
}

impl_feature!(Node);

impl Node {
    pub(super) fn new(context: Arc<Context>) -> Node {
        let shared = || context.clone();
        let clients = Arc::new(Clients::new(shared()));
        let naming = Arc::new(Naming::new(shared()));
        let pending = Arc::new(Pending::new(shared(), clients.clone()));
        let retention = Arc::new(Retention::new(
            shared(),
            clients.clone(),
            naming.clone(),
            pending.clone(),
        ));
        let status = Arc::new(Reporting::new(shared(), clients.clone(), retention.clone()));
        Node {
            produce: Produce::new(shared(), clients.clone(), pending.clone()).into(),
            pull: Pulls::new(shared(), clients.clone(), naming.clone(), retention.clone()).into(),
            pop: Pops::new(shared(), clients.clone(), retention.clone()).into(),
            admin: Admin::new(
                shared(),
                clients.clone(),
                pending.clone(),
                retention.clone(),
            )
            .into(),
            placement: Placing::new(shared(), status.clone()).into(),
            status,
            context,
            clients,
            naming,
            pending,
            retention,
        }
    }
}
