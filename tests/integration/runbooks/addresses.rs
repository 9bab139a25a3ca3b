//! Moving nodes to new addresses.

use super::document::Runbook;
use super::site::{Mode, PAIR, Site, controller_keys};
use crate::common::prelude::*;

/// Puts the current addresses of all voters into every file.
fn update_members(site: &Site, mode: Mode) {
    let runbook = Runbook::of("Move nodes to new addresses");
    let keys = match mode {
        Mode::DLedger => format!("{}={}", runbook.code("dLegerPeers"), site.peers(0..3)),
        Mode::Controller => controller_keys(site),
        Mode::Single | Mode::Pair(_) => String::new(),
    };
    site.iter().for_each(|broker| done(broker.configure(&keys)));
}

async fn move_all_and_then_one(mode: Mode) {
    let mut site = Site::start(mode).await;
    let count = site.len();
    for at in 0..count {
        done(site.stop(at).await);
    }
    // The order of the new addresses is the reverse of the old order.
    (0..count).rev().for_each(|at| done(site.relocate(at)));
    update_members(&site, mode);
    (0..count).for_each(|at| done(site.start(at)));
    site.healthy().await;
    site.load().await;

    let leader = site.in_sync().await;
    let moved = (leader + 1) % count;
    done(site.stop(moved).await);
    done(site.relocate(moved));
    update_members(&site, mode);
    done(site.start(moved));
    for step in 2..=count {
        site.restart((leader + step) % count, "").await;
        site.load().await;
    }
    site.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn move_a_dledger_group() {
    move_all_and_then_one(Mode::DLedger).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn move_a_group_in_controller_mode() {
    move_all_and_then_one(Mode::Controller).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn move_a_master_and_its_slave() {
    move_all_and_then_one(PAIR).await;
}
