//! The task with which a recovered node fences the addresses in its fence list.
//!
//! The calls to an address end only when the operator dismisses it. A successful call is not
//! enough: an earlier snapshot of a fenced volume can start again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_runtime::env::Env;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::log::{AddressList, base_name};
use crate::peer::{Identity, OldMember, fencing_call};

const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// The results of a node's latest round of fencing calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fencing {
    /// The result for each listed address.
    pub found: BTreeMap<String, OldMember>,
    /// The earlier generation that this process has ever found running, by listed address.
    pub met: BTreeMap<String, String>,
    /// The error of reading the list. The node then calls the addresses of the previous round.
    pub unreadable: Option<String>,
}

/// Calls the listed addresses, and publishes the results.
pub(crate) async fn run(
    dir: PathBuf,
    env: Env,
    us: Identity,
    results: watch::Sender<Fencing>,
) -> ! {
    // A group that was never recovered has no predecessor.
    let name = us.group.get();
    us.group.changed_from(base_name(&name)).await;
    let mut addresses = BTreeSet::new();
    let mut now = Fencing::default();
    loop {
        let files = env.files.clone();
        let dir = dir.clone();
        let read = env
            .writer
            .spawn_blocking(move || AddressList::Fence.read(&*files, &dir));
        now.unreadable = None;
        match read.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(listed) => addresses = listed,
            Err(error) => now.unreadable = Some(error.to_string()),
        }
        let mut calls = Vec::new();
        for address in &addresses {
            calls.push(fencing_call(&*env.net, &us, address));
        }
        let found = join_all(calls).await;
        now.found = addresses.iter().cloned().zip(found).collect();
        now.met.retain(|address, _| addresses.contains(address));
        for (address, found) in &now.found {
            if let OldMember::Earlier(group) = found
                && now.met.insert(address.clone(), group.clone()).is_none()
            {
                tracing::warn!("fencing the node of the earlier generation {group} at {address}");
            }
            if let OldMember::OtherLog(group) = found
                && results.borrow().found.get(address) != Some(found)
            {
                tracing::error!(
                    "a node of {group} with another log runs at {address}, and both groups can \
                     acknowledge messages. Stop one group, and keep its data \
                     (docs/guides/runbooks.md#fence-the-old-group)"
                );
            }
        }
        results.send_replace(now.clone());
        sleep(ROUND_PAUSE).await;
    }
}
