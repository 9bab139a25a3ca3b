//! What a node does after its start to take part in the group's state: it learns the time, and opens its session.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorumlog_raft::{Role, epoch_of};
use tokio::time::{Instant, sleep};

use super::clock::Beginning;
use super::request::REPLY_WITHIN;
use super::{Cluster, wait_for_change};
use crate::store::Command;

const TRY_AGAIN: Duration = Duration::from_millis(50);
/// How long the others have to say what time it is.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// The state's time comes nearer to the wall clock by 1 ms in this time.
const ADJUST_EVERY: Duration = Duration::from_secs(1);
/// An operator is told when the two differ by more.
const APART_MS: i64 = 5_000;

/// Runs until the process ends.
pub async fn run(cluster: Cluster) {
    let mut view = cluster.group.view();
    while !learn_time(&cluster).await {
        wait_for_change(&mut view, TRY_AGAIN).await;
    }
    while !begin_epoch(&cluster).await {
        wait_for_change(&mut view, TRY_AGAIN).await;
    }
    cluster.clock.set_known();
    tokio::spawn(open_session(cluster.clone()));
    let mut was_apart = false;
    loop {
        sleep(ADJUST_EVERY).await;
        let behind_ms = cluster.clock.adjust();
        let is_apart = behind_ms.abs() > APART_MS;
        if !std::mem::replace(&mut was_apart, is_apart) && is_apart {
            tracing::warn!(
                behind_ms,
                "the group's clock and this machine's differ: timers and invisible times go by the group's (docs/protocol.md, Clocks)"
            );
        }
    }
}

/// With a master that took another one's place an epoch begins, before anything else is written.
async fn begin_epoch(cluster: &Cluster) -> bool {
    let epoch = {
        let view = cluster.group.view();
        let view = view.borrow();
        match view.leader {
            Some(leader) if leader == cluster.node() && view.voters.len() == 1 => {
                epoch_of(view.term)
            }
            Some(_) => return true,
            // With the only vote it leads soon.
            None => return view.voters.len() > 1,
        }
    };
    if epoch <= cluster.store.epoch() {
        return true;
    }
    let deadline = Instant::now() + REPLY_WITHIN;
    let command = Command::BeginEpoch { epoch };
    let begun = cluster.proposer.command(deadline, &command).await;
    begun.is_ok()
}

async fn learn_time(cluster: &Cluster) -> bool {
    let (leads, voters) = {
        let view = cluster.group.view();
        let view = view.borrow();
        (view.role == Role::Leader && view.ready, view.voters.clone())
    };
    let forwarding = &cluster.forwarding;
    let others = cluster.group.others().into_iter();
    // Learners are no part of a majority.
    let others = others.filter(|node| voters.len() <= 1 || voters.contains(node));
    let asked = others.map(|node| forwarding.ask_time(node, ANSWER_WITHIN));
    let mut asked: FuturesUnordered<_> = asked.collect();
    let mut others = Vec::new();
    loop {
        match cluster.clock.begin(leads, voters.len(), &others) {
            Beginning::Told(now_ms) => {
                cluster.clock.set(now_ms);
                return true;
            }
            Beginning::Anew(now_ms) => {
                cluster.clock.set(now_ms);
                // The first entry of this time: how long locks were not renewed is not known.
                let deadline = Instant::now() + REPLY_WITHIN;
                let renewed = cluster.proposer.command(deadline, &Command::RenewLocks);
                return renewed.await.is_ok();
            }
            Beginning::AskAgain => match asked.next().await {
                Some(answer) => others.extend(answer),
                None => return false,
            },
        }
    }
}

/// Opens this process's session in place of the one before.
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
        // This node's state may lag, and the command may have named an older session than the open one.
        if written.is_err() || !is_open() {
            sleep(TRY_AGAIN).await;
        }
    }
    cluster.session.opened(id);
}
