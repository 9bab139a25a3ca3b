//! The steps by which a started node becomes able to write.
//!
//! The node learns log time and opens its send session. Each step is retried until it succeeds.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorumlog_raft::Role;
use tokio::time::{Instant, sleep};

use super::clock::InitialTime;
use super::request::REPLY_WITHIN;
use super::{Cluster, wait_for_change};
use crate::store::Command;

const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The timeout of a time query to a peer.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval at which log time is adjusted by 1 ms toward the system clock.
const SLEW_INTERVAL: Duration = Duration::from_secs(1);
/// The difference in ms between log time and the system clock above which a warning is logged.
const SKEW_WARNING_MS: i64 = 5_000;

/// Performs the startup steps, and then keeps slewing the clock. Never returns.
pub(crate) async fn run(cluster: Cluster) {
    let mut view = cluster.group.view();
    while !learn_time(&cluster).await {
        wait_for_change(&mut view, RETRY_DELAY).await;
    }
    cluster.clock.set_known();
    tokio::spawn(open_session(cluster.clone()));
    let mut was_skewed = false;
    loop {
        sleep(SLEW_INTERVAL).await;
        let behind_ms = cluster.clock.adjust();
        let is_skewed = behind_ms.abs() > SKEW_WARNING_MS;
        if !std::mem::replace(&mut was_skewed, is_skewed) && is_skewed {
            tracing::warn!(
                behind_ms,
                "the group's replicated clock differs from this machine's system clock; timers and invisible times follow the group's clock (docs/durability.md#clocks)"
            );
        }
    }
}

async fn learn_time(cluster: &Cluster) -> bool {
    let (leads, voters) = {
        let view = cluster.group.view();
        let view = view.borrow();
        (view.role == Role::Leader && view.ready, view.voters.clone())
    };
    let forwarding = &cluster.forwarding;
    let others = cluster.group.others().into_iter();
    // Learners do not count toward a majority.
    let others = others.filter(|node| voters.len() <= 1 || voters.contains(node));
    let queries = others.map(|node| forwarding.ask_time(node, QUERY_TIMEOUT));
    let mut queries: FuturesUnordered<_> = queries.collect();
    let mut others = Vec::new();
    loop {
        match cluster.clock.initial_time(leads, voters.len(), &others) {
            InitialTime::FromPeer(now_ms) => {
                cluster.clock.set(now_ms);
                return true;
            }
            InitialTime::FromSystemClocks(now_ms) => {
                cluster.clock.set(now_ms);
                // Log time may have jumped, so renew all locks before any of them can expire.
                let deadline = Instant::now() + REPLY_WITHIN;
                let renewed = cluster.proposer.command(deadline, &Command::RenewLocks);
                return renewed.await.is_ok();
            }
            InitialTime::Undecided => match queries.next().await {
                Some(answer) => others.extend(answer),
                None => return false,
            },
        }
    }
}

/// Opens this process's send session, which replaces the node's previous session.
async fn open_session(cluster: Cluster) {
    let node = cluster.node();
    let id = cluster.group.incarnation();
    let is_open = || cluster.store.session_of(node) == Some(id);
    while !is_open() {
        let command = Command::OpenSession {
            node,
            id,
            replaces: cluster.store.session_of(node),
        };
        let deadline = Instant::now() + REPLY_WITHIN;
        let written = cluster.write(&command, deadline).await;
        if let Ok(applied) = written {
            cluster.group.wait_applied(applied, REPLY_WITHIN).await;
        }
        // If the local state lagged, `replaces` named an outdated session and had no effect.
        if written.is_err() || !is_open() {
            sleep(RETRY_DELAY).await;
        }
    }
    cluster.session.opened(id);
}
