//! Records the voters' peer addresses in the data directory, so that a recovery can check them.
//!
//! The operator often replaces the voters in the file before a recovery, and a service manager may
//! start the node with that file. A start therefore only adds addresses. The node drops the
//! earlier addresses when it has caught up with a leader.

use std::collections::BTreeSet;
use std::path::Path;

use quorumlog_config::{Config, check_address};
use quorumlog_raft::Group;
use quorumlog_raft::env::Files;
use quorumlog_raft::log::AddressList;
use quorumlog_raft::tasks::Tasks;

/// Returns the voters that the file names. In master/slave mode, it names only this broker.
fn configured(config: &Config) -> BTreeSet<String> {
    let mut voters: BTreeSet<String> = match (&config.main_site, &config.controllers) {
        (Some(site), _) => site.voters.values().cloned().collect(),
        (None, Some(list)) => list.split(';').map(String::from).collect(),
        (None, None) => config.group.peers.values().cloned().collect(),
    };
    // A single broker has no peer address.
    voters.retain(|address| check_address(address).is_ok());
    voters
}

/// Records the voters of a node that has started. Blocks on disk I/O.
pub(super) fn record(config: &Config, group: &Group, tasks: &Tasks) {
    let files = group.env().files.clone();
    let dir = config.dir.clone();
    let voters = configured(config);
    let recorded = AddressList::Voters.read(&*files, &dir).unwrap_or_default();
    if !voters.is_subset(&recorded) {
        write(&*files, &dir, &(&voters | &recorded));
    }
    if !recorded.is_subset(&voters) {
        let writer = group.env().writer;
        let mut view = group.view();
        tasks.spawn_finite("drop earlier voters", async move {
            let has_caught_up = view.wait_for(|view| view.replayed).await.is_ok();
            if has_caught_up {
                let forget = move || write(&*files, &dir, &voters);
                let _ = writer.spawn_blocking(forget).await;
            }
        });
    }
}

/// Only logs a failure, so that a node can start on a full disk.
fn write(files: &dyn Files, dir: &Path, voters: &BTreeSet<String>) {
    if let Err(error) = AddressList::Voters.write(files, dir, voters) {
        tracing::warn!(%error, "cannot write the file `voter-list`: a recovery needs --old-peers");
    }
}
