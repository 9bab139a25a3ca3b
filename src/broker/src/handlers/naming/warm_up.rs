//! The start of a built-in name server in a cluster that already has other broker groups.
//!
//! Those groups register only after their files list the new name server. Until then, it would deny
//! their topics, and producers would create these topics again in its own group. It therefore
//! refuses clients while another built-in name server knows all its groups and more. Clients then
//! ask the next name server. A name server that does not respond cannot help them, and is ignored.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_client::{ClientError, ClusterInfo, RawRequest};
use quorumlog_protocol::codes::request as code;
use tokio::time::{Instant, sleep, timeout};

use super::Naming;
use super::endpoints::{ALLOWS_PARTIAL, LOCAL_GROUP};
use super::queues::{ANSWER_WITHIN, connector};
use super::rule::{LEADER_ID, group_of};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time after which a wait is logged.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The names of the other broker groups that have a master.
type Groups = BTreeSet<String>;

/// The response of a name server in `namesrvAddr`.
struct Table {
    /// The group whose node runs the name server, if it is a built-in one.
    host: Option<String>,
    groups: Groups,
}

/// Waits until this name server lacks no group, and then opens it to clients. Never returns.
pub(super) async fn run(node: Arc<Naming>) {
    let mut warn_at = Some(Instant::now() + WARN_AFTER);
    while let Some(missing) = missing_groups(&node).await {
        if warn_at.take_if(|at| *at < Instant::now()).is_some() {
            tracing::warn!(
                ?missing,
                "this name server refuses clients until these broker groups register. Add it to \
                 their namesrvAddr"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
    node.lacks_groups.store(false, Ordering::Relaxed);
    std::future::pending().await
}

async fn missing_groups(node: &Naming) -> Option<Groups> {
    let config = node.live();
    let ask = async |server| {
        timeout(ANSWER_WITHIN, table_at(node, server))
            .await
            .ok()?
            .ok()
    };
    let tables = join_all(config.name_servers.iter().map(|server| ask(server))).await;
    let brokers = node.brokers.lock().brokers().into_iter();
    let led = brokers.filter(|broker| broker.addresses.contains_key(&LEADER_ID));
    let own = others(node, led.map(|broker| broker.name));
    awaited(&node.config.broker_name, &own, &tables)
}

/// Returns the groups that a name server of the group `name` waits for, if it knows the groups
/// `own`. `tables` has `None` for each name server that has not responded.
fn awaited(name: &str, own: &Groups, tables: &[Option<Table>]) -> Option<Groups> {
    // No group registers with a name server that not even its own group lists.
    let is_foreign = |table: &Table| table.host.as_deref() != Some(name);
    if tables
        .iter()
        .all(|table| table.as_ref().is_some_and(is_foreign))
    {
        return None;
    }
    // The brokers at a separate name server need not belong to this cluster.
    let mut built_in = tables.iter().flatten().filter(|table| table.host.is_some());
    let better = built_in.find(|table| table.groups.is_superset(own) && table.groups != *own)?;
    Some(&better.groups - own)
}

async fn table_at(node: &Naming, server: &str) -> Result<Table, ClientError> {
    let request = RawRequest::new(code::GET_BROKER_CLUSTER_INFO)
        .with(ALLOWS_PARTIAL, true)
        .with(LOCAL_GROUP, true);
    let reply = connector(node)
        .connect(server)
        .await?
        .call(&request)
        .await?;
    let brokers = ClusterInfo::of(&reply)?.broker_addr_table.into_iter();
    let led = brokers.filter(|(_, broker)| broker.broker_addrs.contains_key(&0));
    Ok(Table {
        host: reply.ext.text(LOCAL_GROUP).map(String::from),
        groups: others(node, led.map(|(name, _)| name)),
    })
}

/// Omits the write fronts, and the node's own group.
fn others(node: &Naming, names: impl Iterator<Item = String>) -> Groups {
    let is_other = |name: &String| group_of(name) == name && *name != node.config.broker_name;
    names.filter(is_other).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(letters: &str) -> Groups {
        letters.chars().map(String::from).collect()
    }

    #[test]
    fn a_listed_name_server_waits_for_the_groups_of_a_better_built_in_one() {
        // The node belongs to `n`. A table is HOST:GROUPS, or `-` without a response.
        for (own, tables, expected) in [
            ("", "n: a:a", "a"),
            ("a", "n:a a:ab", "b"),
            ("", "- a:a", "a"),
            ("a", "n:a a:a", ""),
            ("b", "n:b a:a", ""),
            ("", "n: -", ""),
            ("", "a:a", ""),
            ("", "n: :a", ""),
        ] {
            let table = |text: &str| {
                let (host, letters) = text.split_once(':')?;
                Some(Table {
                    host: groups(host).pop_first(),
                    groups: groups(letters),
                })
            };
            let parsed: Vec<_> = tables.split(' ').map(table).collect();
            let found = awaited("n", &groups(own), &parsed).unwrap_or_default();
            assert_eq!(found, groups(expected), "{own} and {tables}");
        }
    }
}
