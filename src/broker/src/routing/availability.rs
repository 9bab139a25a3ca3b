//! Background task that measures the group's write availability. `stats::downtime` describes the
//! method.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_raft::{NodeId, Role};
use tokio::time::sleep;

use super::{PEER_QUERY_TIMEOUT, Routing, wait_for_change};

/// Name of the file in the data directory that holds this node's copy of the downtime ledger.
pub(crate) const FILE: &str = "downtime";
/// The interval at which a leader checks that it accepts sends.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which a follower copies the leader's ledger. An outage that begins with the loss
/// of the leader is overstated by up to this time.
const COPY_INTERVAL: Duration = Duration::from_millis(200);
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The duration in ms from which an outage is logged.
const LOGGED_FROM_MS: u64 = 250;

/// Maintains the downtime ledger and its file in the data directory `dir` until the Raft group
/// stops.
pub(crate) async fn run(routing: Routing, dir: PathBuf) {
    let path = dir.join(FILE);
    let env = routing.group.env().clone();
    let downtime = routing.downtime.clone();
    let files = env.files.clone();
    let file = path.clone();
    let load = move || downtime.load(&*files, &file);
    // Without the file, the peers' ledgers remain.
    let _ = env.writer.spawn_blocking(load).await;
    let mut view = routing.group.view();
    tokio::select! {
        biased;
        _ = view.wait_for(|view| view.role == Role::Stopped) => {}
        () = sample(&routing) => {}
        () = save(&routing, path) => {}
    }
}

async fn sample(routing: &Routing) {
    let group = &routing.group;
    let downtime = &routing.downtime;
    let mut view = group.view();
    let mut accepted = false;
    loop {
        let leader = view.borrow_and_update().leader;
        let now_ms = group.env().clock.boot_ms();
        let accepts = routing.check_accepts_sends().is_ok();
        if accepts && !(accepted && downtime.extend(now_ms)) {
            let peers = group.others().into_iter();
            join_all(peers.map(|peer| copy_ledger(routing, peer))).await;
            let outage_ms = downtime.end_outage(now_ms);
            if outage_ms >= LOGGED_FROM_MS {
                tracing::info!(outage_ms, "the group accepts writes again");
            }
        }
        accepted = accepts;
        let interval = match leader {
            Some(leader) if leader == routing.node() => SAMPLE_INTERVAL,
            Some(leader) => {
                copy_ledger(routing, leader).await;
                COPY_INTERVAL
            }
            None => COPY_INTERVAL,
        };
        wait_for_change(&mut view, interval).await;
    }
}

async fn copy_ledger(routing: &Routing, peer: NodeId) {
    let asked_ms = routing.group.env().clock.boot_ms();
    let ledger = routing.forwarding.ask_downtime(peer, PEER_QUERY_TIMEOUT);
    if let Some(ledger) = ledger.await {
        routing.downtime.merge(ledger, asked_ms);
    }
}

async fn save(routing: &Routing, path: PathBuf) {
    let env = routing.group.env();
    loop {
        sleep(SAVE_INTERVAL).await;
        let downtime = routing.downtime.clone();
        let files = env.files.clone();
        let path = path.clone();
        // A failure only makes the next outage appear longer. The log reports disk problems.
        let save = move || downtime.save(&*files, &path);
        let _ = env.writer.spawn_blocking(save).await;
    }
}
