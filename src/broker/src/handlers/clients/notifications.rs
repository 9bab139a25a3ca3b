//! Rebalance notifications to the members of consumer groups.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{ClientChannel, Language, Sdk, ServerCommand};
use quorumlog_protocol::body::MessageModel;
use quorumlog_runtime::tasks::detach;
use tokio::time::{Instant, sleep, sleep_until};

use super::Clients;

/// The delay of the second rebalance notification to a new C++ consumer. See [`notify_again`].
const NOTIFY_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The time within which all nodes behind a group address know of a change of members.
const SHARED_WITHIN: Duration = Duration::from_millis(500);

/// Asks the members of each group to rebalance. Notifications to a large group are coalesced.
#[expect(clippy::disallowed_methods, reason = "ends with one timer")]
pub(super) fn notify_members_changed(node: &Clients, groups: &[String]) {
    for group in groups {
        let due = node.registry.plan_notification(group);
        let Some(due) = due.filter(|_| wants_notifications(node, group)) else {
            continue;
        };
        let (clients, group) = (node.registry.clone(), group.clone());
        let notify_all = move || {
            for client in clients.connected_consumers(&group) {
                notify(&*client.channel, &group);
            }
        };
        let is_due = due <= Instant::now();
        if is_due {
            notify_all();
        }
        // A member's first rebalance may still have received the old members from another node.
        let repeats = node.config.group_address.is_some();
        if !is_due || repeats {
            detach(async move {
                sleep_until(if repeats { due + SHARED_WITHIN } else { due }).await;
                notify_all();
            });
        }
    }
}

/// Sends a second, delayed rebalance notification to a C++ consumer that has just joined.
///
/// The client's first rebalance races with its heartbeats, which open connections to all brokers
/// and write fronts. If both need the same connection, the rebalance fails and the client consumes
/// nothing for 10 s.
#[expect(clippy::disallowed_methods, reason = "ends with one timer")]
pub(super) fn notify_again(
    node: &Clients,
    joined: &Arc<dyn ClientChannel>,
    version: Sdk,
    mut groups: Vec<String>,
) {
    groups.retain(|group| wants_notifications(node, group));
    if version.language != Language::CPP || groups.is_empty() {
        return;
    }
    let joined = joined.clone();
    detach(async move {
        sleep(NOTIFY_AGAIN_AFTER).await;
        groups.iter().for_each(|group| notify(&*joined, group));
    });
}

/// Returns whether the group consumes in clustering mode and has rebalance notifications enabled.
fn wants_notifications(node: &Clients, group: &str) -> bool {
    let consumer = node.registry.consumer(group);
    let shares = consumer.is_some_and(|data| data.message_model != MessageModel::Broadcasting);
    let config = node.store.group(group);
    shares && config.is_none_or(|config| config.notify_changes)
}

fn notify(client: &dyn ClientChannel, group: &str) {
    let group = group.to_string();
    client.push(ServerCommand::ConsumersChanged { group });
}
