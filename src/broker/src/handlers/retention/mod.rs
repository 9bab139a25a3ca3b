//! Retention of the log, and the recount of the limited parts of the state.

mod agreement;
pub(super) mod beginnings;
mod dead_letters;
pub(super) mod deletion;
pub(super) mod effect;
pub(super) mod expiry;
mod fence;
mod hindrance;
mod holders;
pub(super) mod late_readers;
pub(super) mod limits;
pub(super) mod new_topics;
pub(super) mod offsets;
pub(super) mod protection;
mod questions;
mod recount;
mod skipped;
pub(super) mod starts;
mod state;
mod streaks;

use quorumlog_runtime::tasks::Tasks;

pub(crate) use self::state::Retention;
use super::context::{Proposing, key_search};

pub(super) fn start_tasks(node: Proposing<Retention>, tasks: &Tasks) {
    tasks.spawn("recount quotas", recount::run(node.clone()));
    tasks.spawn("build the key index", key_search::build_runs(node.clone()));
    let poller = node.clone();
    let poll = async move { poller.voter_limits.poll(&poller).await };
    tasks.spawn("request retention limits", poll);
    tasks.spawn("find the holders of the log", holders::watch(node.clone()));
    tasks.spawn(
        "find the readers of new topics",
        new_topics::watch(node.clone()),
    );
    tasks.spawn("start late readers", late_readers::run(node.clone()));
    tasks.spawn("renew beginnings", beginnings::watch(node.clone()));
    tasks.spawn("observe filters", agreement::watch(node.clone()));
    tasks.spawn("delete old messages", deletion::run(node));
}
