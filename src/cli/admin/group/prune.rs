//! `quorumlog group prune`: deletes the groups that a consumer would create again as they are.
//!
//! Broadcasting consumers often take a new name at each start, and leave such a group behind.

use std::collections::BTreeMap;

use quorumlog_client::admin;
use quorumlog_protocol::names;
use serde_json::{Value, json};

use super::manage::delete_at;
use crate::CliError;
use crate::admin::broker::{Broker, messages};
use crate::admin::cluster::Cluster;
use crate::admin::output::counted;
use crate::args::Confirm;

/// Returns each group, and whether it has the settings of an automatically created group.
fn groups_of(broker: &Broker) -> Result<BTreeMap<String, bool>, CliError> {
    let mut defaults = broker
        .ask(&admin::group("quorumlog-prune"))?
        .ok_or_else(|| {
            CliError::new("consumers may not create groups here, so use `quorumlog group delete`")
        })?;
    let all = broker.group_configs()?;
    let modes = broker
        .ask(&admin::request_modes())?
        .message_request_mode_map;
    let compared = all.into_iter().map(|(name, settings)| {
        defaults["groupName"] = json!(name);
        let has_mode = modes.values().any(|groups| groups.contains_key(&name));
        (name, settings == defaults && !has_mode)
    });
    Ok(compared.collect())
}

fn is_used_at(broker: &Broker, group: &str) -> Result<bool, CliError> {
    for topic in [names::retry_topic(group), names::dlq_topic(group)] {
        if broker.find_topic(&topic)?.is_some()
            && broker
                .queues(&topic)?
                .iter()
                .any(|queue| messages(queue) > 0)
        {
            return Ok(true);
        }
    }
    // A deletion also orphans the transactions of a producer group with the same name.
    let transactions = admin::transactions::<Value>(group, 0..i64::MAX);
    Ok(broker.consumers(group)?.0 > 0
        || !broker.progress(group, None)?.is_empty()
        || broker.ask(&transactions)?["open"] != 0)
}

fn is_unused(cluster: &Cluster, group: &str) -> Result<bool, CliError> {
    let found = cluster.ask(|broker| is_used_at(broker, group))?;
    cluster.require_all()?;
    Ok(found.iter().all(|(_, is_used)| !is_used))
}

pub(super) fn run(cluster: &Cluster, confirm: Confirm) -> Result<(), CliError> {
    let mut found = cluster.ask(groups_of)?;
    cluster.require_all()?;
    let mut all = BTreeMap::new();
    for (group, is_default) in found.iter().flat_map(|(_, groups)| groups) {
        *all.entry(group.clone()).or_insert(true) &= is_default;
    }
    let mut unused = Vec::new();
    for (group, is_default) in all {
        if is_default && !names::is_system_group(&group) && is_unused(cluster, &group)? {
            unused.push(group);
        }
    }
    let count = |groups: &[String]| counted(groups.len() as i64, "unused group");
    let action = format!("delete {} ({})", count(&unused), unused.join(", "));
    if !unused.is_empty()
        && !cluster.confirm(confirm, &found, &json!({"groups": unused}), &action)?
    {
        return Ok(());
    }
    let mut deleted = Vec::new();
    for group in unused {
        // A consumer may have started since.
        if is_unused(cluster, &group)? {
            cluster.apply_to(&mut found, |broker, _| delete_at(broker, &group))?;
            deleted.push(group);
        }
    }
    cluster.print(
        &json!({"groups": deleted}),
        &format!("deleted {}", count(&deleted)),
    )
}
