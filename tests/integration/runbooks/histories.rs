//! Choosing between two histories of one group.

use std::fs::rename;

use super::document::Runbook;
use super::site::{Mode, Site};
use crate::common::prelude::*;

/// Runs the group once with empty directories. The volumes end in `.old`, and all nodes are
/// stopped. Also returns the node with the longest old log.
async fn start_once_without_volumes() -> (Site, usize) {
    let keys = "autoCreateTopicEnable=false";
    let mut site = Site::start_in(&std::env::temp_dir(), Mode::DLedger, keys).await;
    // The leader stops last, so that it has every acknowledged message.
    let leader = site.in_sync().await;
    for at in [1, 2, 0].map(|distance| (leader + distance) % 3) {
        done(site.stop(at).await);
        rename(&site[at].store, site[at].store.with_extension("old")).unwrap();
    }
    (0..3).for_each(|at| done(site.start(at)));
    site.healthy().await;
    (0..3).for_each(|at| site.kill(at));
    (site, leader)
}

/// Returns the volumes of the nodes `returning`, and starts all nodes.
async fn return_volumes(site: &mut Site, returning: &[usize]) {
    for at in returning {
        done(site.destroy(*at));
        rename(site[*at].store.with_extension("old"), &site[*at].store).unwrap();
    }
    (0..3).for_each(|at| done(site.start(at)));
    site.status(Runbook::of("Resolve two histories").code("a different history"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn keep_the_history_of_the_majority() {
    let (mut site, leader) = start_once_without_volumes().await;
    return_volumes(&mut site, &[leader, (leader + 1) % 3]).await;
    site.load().await;
    done(site.destroy((leader + 2) % 3));
    done(site.start((leader + 2) % 3));
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn keep_the_history_of_the_refused_node() {
    let (mut site, leader) = start_once_without_volumes().await;
    return_volumes(&mut site, &[leader]).await;
    done(site.stop(leader).await);
    (1..3).for_each(|distance| done(site.destroy((leader + distance) % 3)));
    let runbook = Runbook::of("Resolve two histories");
    site.run(
        leader,
        &format!("{} --yes", runbook.code("quorumlog recover")),
    )
    .await;
    (0..3).for_each(|at| done(site.start(at)));
    site.finish().await;
}
