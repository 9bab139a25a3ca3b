//! The state of status reporting.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::UNIX_EPOCH;

use parking_lot::{Mutex, RwLock};
use quorumlog_client::status::BackupStatus;
use quorumlog_client::tls::Acceptor;

use super::address::AddressWatch;
use super::backlog::WitnessSpaces;
use crate::handlers::clients::Clients;
use crate::handlers::context::{Context, impl_feature};
use crate::handlers::retention::Retention;

/// The findings of leader placement.
#[derive(Clone, Debug, Default)]
pub(super) struct PlacementStatus {
    /// The names of the group's preferred leaders, best first.
    pub(super) preferred: Vec<String>,
    /// The reason why the leadership does not move, if it should move.
    pub(super) obstacle: Option<String>,
}

/// The source of a node's status reports.
pub struct Reporting {
    context: Arc<Context>,
    pub(super) clients: Arc<Clients>,
    pub(super) retention: Arc<Retention>,
    /// Locked while a runtime info request reads message ages, so a hung disk blocks at most one
    /// thread.
    pub(super) age_read_lock: Arc<tokio::sync::Mutex<()>>,
    pub(super) placement: RwLock<PlacementStatus>,
    /// The conflict with another broker group that each name server reports, by its address.
    pub(super) name_conflicts: RwLock<BTreeMap<String, String>>,
    pub(super) witness_spaces: WitnessSpaces,
    pub(super) address_watch: AddressWatch,
    /// The last known state of the scheduled backup, if this node takes it.
    pub(super) backup: Mutex<Option<BackupStatus>>,
    /// The machine that takes the scheduled backup, if it is another one.
    pub(super) backup_host: Mutex<Option<String>>,
    /// The TLS settings of the client ports, once they are open.
    tls: OnceLock<Arc<Acceptor>>,
}

impl_feature!(Reporting);

impl Reporting {
    pub(crate) fn new(
        context: Arc<Context>,
        clients: Arc<Clients>,
        retention: Arc<Retention>,
    ) -> Self {
        Reporting {
            age_read_lock: Arc::default(),
            placement: RwLock::default(),
            name_conflicts: RwLock::default(),
            witness_spaces: Arc::default(),
            address_watch: AddressWatch::default(),
            backup: Mutex::default(),
            backup_host: Mutex::default(),
            tls: OnceLock::new(),
            context,
            clients,
            retention,
        }
    }

    /// Adds the certificate of the client ports to all later reports.
    pub(crate) fn watch_certificate(&self, tls: &Arc<Acceptor>) {
        self.tls.get_or_init(|| tls.clone());
    }

    pub(super) fn certificate_expiry_seconds(&self) -> Option<u64> {
        let expiry = self.tls.get()?.expiry()?;
        Some(expiry.duration_since(UNIX_EPOCH).ok()?.as_secs())
    }

    /// Records a health probe from the keepalived of this machine.
    pub(crate) fn record_keepalived(&self) {
        self.address_watch.record_keepalived();
    }

    /// Records the findings of leader placement, and logs a new obstacle.
    pub(crate) fn set_placement(&self, preferred: Vec<String>, obstacle: Option<String>) {
        let mut status = self.placement.write();
        if let Some(why) = obstacle.as_ref().filter(|_| obstacle != status.obstacle) {
            tracing::info!("the leadership does not move: {why}");
        }
        *status = PlacementStatus {
            preferred,
            obstacle,
        };
    }

    /// Records the conflict that the name server `server` reports, and logs a new conflict.
    pub(crate) fn set_name_conflict(&self, server: &str, conflict: Option<&str>) {
        let mut known = self.name_conflicts.write();
        let Some(conflict) = conflict else {
            known.remove(server);
            return;
        };
        if !known.values().any(|logged| logged == conflict) {
            tracing::error!("{conflict}");
        }
        known.insert(server.to_string(), conflict.to_string());
    }
}
