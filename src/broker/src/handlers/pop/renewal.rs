//! Automatic renewal of the invisible time, for consumers that do not manage it themselves.
//!
//! 1. A pop names its client as the *holder*, and takes the messages for a short invisible time.
//! 2. The node that has delivered the messages renews them, for up to three hours, once it has
//!    evidence that the client has received them. Without evidence, a short time applies.
//! 3. The messages are released when the holder leaves its group. They are also released when the
//!    leader has not found the holder among the members on any node for [`ABSENCE_MAX`].
//!
//! Holders are replicated state, so messages that are being processed stay invisible through a
//! leader change. A wrong decision can only cause an early redelivery.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumlog_api::{Caller, ClientResponse, Failure, REPLY_WITHIN, ReleaseRequest, RenewRequest};
use quorumlog_raft::WriteKind;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::Command;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::Pops;
use super::acks::queue_receipt;
use crate::handlers::clients::consumer_list::all_members;
use crate::handlers::context::Proposing;
use crate::routing::endpoint::{Endpoint, Prepared, client};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Pops>] = &[
    client!(Renew => write renew, State, done),
    client!(Release => write release, State, done),
];

/// The time in ms that a leaving consumer has for its last acknowledgements.
const RELEASE_DELAY_MS: i64 = 1_000;
/// The time without a connection after which a holder has failed. It spans three heartbeats.
const ABSENCE_MAX: Duration = Duration::from_secs(30);
const SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the value that stands for a client in the replicated state.
pub(super) fn holder_of(client_id: &str) -> u64 {
    xxh3_64(client_id.as_bytes())
}

/// Proposes the renewal of the messages that are still in flight. Usually there are none.
fn renew(node: &Pops, _: &Request, request: &RenewRequest) -> Result<Prepared, Failure> {
    let mut receipts = Vec::from_iter(request.messages.iter().cloned().map(queue_receipt));
    receipts.retain(|receipt| {
        let find = |offset: &i64| {
            node.store
                .in_flight(&receipt.group, &receipt.topic, receipt.queue, *offset)
        };
        receipt.offsets.iter().find_map(find).is_some()
    });
    if receipts.is_empty() {
        return Ok(ClientResponse::Done.into());
    }
    let until_ms = node.log_time_ms() + i64::from(request.invisible_ms);
    Ok(Command::Renew { receipts, until_ms }.into())
}

fn release(node: &Pops, _: &Request, request: &ReleaseRequest) -> Result<Prepared, Failure> {
    let holder = holder_of(&request.client_id);
    if !node.store.is_holder(&request.group, holder) {
        return Ok(ClientResponse::Done.into());
    }
    Ok(release_command(node, &request.group, holder, true).into())
}

fn release_command(node: &Pops, group: &str, holder: u64, suspend: bool) -> Command {
    Command::Release {
        group: group.to_string(),
        holder,
        until_ms: node.log_time_ms() + RELEASE_DELAY_MS,
        suspend,
    }
}

/// Releases the messages of failed holders while this node is the leader. Never returns.
pub(crate) async fn run(node: Proposing<Pops>) {
    let mut absent_since = BTreeMap::new();
    loop {
        sleep(SCAN_INTERVAL).await;
        let since = |key| {
            let known = absent_since.get(&key).copied();
            (key, known.unwrap_or_else(Instant::now))
        };
        absent_since = absent_holders(&node).await.into_iter().map(since).collect();
        for ((group, holder), since) in &absent_since {
            if since.elapsed() >= ABSENCE_MAX || sabotage::on(Sabotage::LiveHolderReleased) {
                let command = release_command(&node, group, *holder, false);
                let written = node
                    .proposer
                    .command(Instant::now() + REPLY_WITHIN, &command);
                // After a failure, the next scan finds the holder again.
                if let Err(error) = written.await {
                    tracing::debug!(%error, "cannot release the messages of a failed holder");
                }
            }
        }
    }
}

/// Returns the holders that are not members of their groups. Only the leader finds any, so a new
/// leader starts every absence anew.
async fn absent_holders(node: &Pops) -> BTreeSet<(String, u64)> {
    if !node.routing.accepts(WriteKind::State) {
        return BTreeSet::new();
    }
    let mut holders = node.store.holders();
    // Fault injection: treats every holder as failed.
    if sabotage::on(Sabotage::LiveHolderReleased) {
        return holders;
    }
    for group in BTreeSet::from_iter(holders.iter().map(|(group, _)| group.clone())) {
        for member in all_members(&node.clients, Caller::NODE, &group).await {
            holders.remove(&(group.clone(), holder_of(&member)));
        }
    }
    holders
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::recorded::Samples;

    #[test]
    fn the_hash_of_a_holder_is_frozen() {
        let mut samples = Samples::default();
        samples.add("client", &super::holder_of("client").to_be_bytes());
        samples.assert_recorded("level-1/pop-holder.txt");
    }
}
