//! Records the voters' peer addresses in the data directory, so that a recovery can check them.
//!
//! The operator often replaces the voters in the file before a recovery, and a service manager may
//! start the node with that file. A start therefore only adds addresses. The node drops the
//! earlier addresses when it has caught up with a leader.
//!
//! The earlier addresses also lead a cloned node to its original. See [`check_not_cloned`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_config::{Config, check_address};
use quorumlog_raft::log::{AddressList, Identity};
use quorumlog_raft::offline::LogEnd;
use quorumlog_raft::{Group, NodeName, roll_call_with_log_id};
use quorumlog_runtime::env::{Env, Files};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::StartError;

/// The interval at which the scrub checks the other small files.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The longest delay of a start by an earlier address, including the lookup of its name.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The treatment of the recorded addresses that the configuration lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Earlier {
    Keep,
    Drop,
}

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

/// Checks that the `owner` of this data directory does not run at an earlier address of the voters.
///
/// A cloned group with new peer addresses elects its own leader, and registers under the original's
/// `brokerName`. It would then receive the original's sends. Without a name server, it is harmless.
///
/// # Errors
///
/// Fails if a process with this node's identity and with its log answers a roll call.
pub(super) async fn check_not_cloned(
    config: &Config,
    env: &Env,
    owner: &Identity,
) -> Result<(), StartError> {
    if config.name_servers.is_empty() || sabotage::on(Sabotage::CloneRegisters) {
        return Ok(());
    }
    let recorded = AddressList::Voters.read(&*env.files, &config.dir);
    let earlier = &recorded.unwrap_or_default() - &configured(config);
    let own = config.group.peers.get(&config.group.node);
    let own_log = LogEnd::log_id_of(&*env.files, &config.dir);
    let ask = async |address: &String| {
        let call = roll_call_with_log_id(&*env.net, own?, address, ANSWER_WITHIN);
        let (answer, log) = timeout(ANSWER_WITHIN, call).await.ok()?.ok()?;
        // After a move, another group of the same name may have taken over the addresses.
        if own_log
            .zip(log)
            .is_some_and(|(ours, theirs)| ours != theirs)
        {
            return None;
        }
        // Other ids prove nothing: an earlier address may be another name of a current peer.
        let is_original = answer.node == owner.node && answer.group == owner.group;
        (is_original && !answer.is_blank).then(|| address.clone())
    };
    let originals = join_all(earlier.iter().map(ask)).await;
    match originals.into_iter().flatten().next() {
        Some(original) => Err(StartError::Cloned {
            dir: config.dir.clone(),
            node: NodeName(owner.node),
            original,
        }),
        None => Ok(()),
    }
}

/// Adds the voters of a node that has started. Blocks on disk I/O.
pub(super) fn record(config: &Config, files: &dyn Files) {
    update(config, files, Earlier::Keep);
}

/// Follows the `loaded` configuration, and repairs the file. It has no checksum, so a flipped bit
/// could hide an old voter from a recovery. Never returns.
pub(super) async fn maintain(group: Group, mut loaded: watch::Receiver<Arc<Config>>) {
    let (env, mut view) = (group.env(), group.view());
    let mut earlier = Earlier::Keep;
    loop {
        let expects_change = tokio::select! {
            biased;
            Ok(()) = loaded.changed() => true,
            Ok(_) = view.wait_for(|view| view.replayed), if earlier == Earlier::Keep => {
                earlier = Earlier::Drop;
                true
            }
            () = sleep(CHECK_INTERVAL) => false,
        };
        let (config, files) = (loaded.borrow().clone(), env.files.clone());
        let check = move || update(&config, &*files, earlier);
        if env.writer.spawn_blocking(check).await.unwrap_or(false) && !expects_change {
            tracing::warn!("repaired the file `voter-list` from the configuration");
        }
    }
}

/// Returns whether it has changed the file. Only logs a failure, so that a node can start on a full
/// disk.
fn update(config: &Config, files: &dyn Files, earlier: Earlier) -> bool {
    let recorded = AddressList::Voters.read(files, &config.dir);
    let recorded = recorded.unwrap_or_default();
    let voters = match earlier {
        Earlier::Keep => &configured(config) | &recorded,
        Earlier::Drop => configured(config),
    };
    if voters == recorded {
        return false;
    }
    let written = AddressList::Voters.write(files, &config.dir, &voters);
    if let Err(error) = &written {
        tracing::warn!(%error, "cannot write the file `voter-list`: a recovery needs --old-peers");
    }
    written.is_ok()
}
