//! Checks of a running group that deletes unread messages, before its upgrade to this version.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorumlog_api::version::deletes_unread;
use quorumlog_client::status::{FORCED_DELETION, GroupReport, depends_on_forced_deletion};
use quorumlog_client::{ClientError, Connection, Connector, admin};
use quorumlog_config::Config;
use quorumlog_protocol::names::{is_retry_topic, is_system_group};
use serde::de::IgnoredAny;

use super::finding::{Finding, Level};
use crate::client::call_with;

const CHECK: &str = "upgrade";

/// Returns no finding unless the node at `own` runs such a version. Blocks.
pub(super) fn findings(
    config: &Config,
    group: &GroupReport,
    connector: &Connector,
    own: SocketAddr,
) -> Vec<Finding> {
    let has_data = !config.is_witness;
    if !(has_data
        && group
            .own()
            .is_some_and(|own| deletes_unread(&own.program.version)))
    {
        return Vec::new();
    }
    let mut findings = Vec::new();
    if depends_on_forced_deletion(group.reports(), &config.retention) {
        let fact = "only forced deletion keeps the disks from filling, and this version has it off \
                    by default. After the upgrade, the group would refuse sends";
        let advice = format!(
            "Enlarge the disks, or lower fileReservedTime. To go on deleting unread messages, \
             write {FORCED_DELETION} into the file of every data node"
        );
        findings.push(Level::Fail.finding(CHECK, fact, &advice));
    }
    let stopped = call_with(connector, &own.to_string(), async |node| {
        stopped_readers(node, config).await
    });
    findings.push(match stopped {
        Ok(stopped) if stopped.is_empty() => {
            Level::Ok.finding(CHECK, "no stopped consumer group would hold the log", "")
        }
        Ok(stopped) => Level::Warn.finding(
            CHECK,
            format!(
                "after the upgrade, these consumer groups without consumers hold the log: {}",
                stopped.join(", ")
            ),
            "Start their consumers, delete them, or list them in disposableGroups",
        ),
        Err(error) => Level::Warn.finding(
            CHECK,
            format!("cannot list the consumer groups that would hold the log: {error}"),
            "Run this command as a user that may list them, or read `quorumlog group list`",
        ),
    });
    findings
}

/// Describes each group that has no consumer, and would keep unread messages.
async fn stopped_readers(node: &Connection, config: &Config) -> Result<Vec<String>, ClientError> {
    let mut stopped = Vec::new();
    let groups = node.ask(&admin::groups()).await?.subscription_group_table;
    for group in groups.keys() {
        if is_system_group(group)
            || config.retention.disposable_groups.matches(group)
            || node
                .ask(&admin::consumers::<IgnoredAny>(group))
                .await?
                .is_some()
        {
            continue;
        }
        let mut topics = BTreeMap::<String, (i64, Vec<i32>)>::new();
        for (queue, progress) in node.ask(&admin::progress(group, None)).await?.value {
            let (lag, queues) = topics.entry(queue.topic).or_default();
            *lag += progress.lag();
            queues.push(queue.queue_id);
        }
        for (topic, (lag, queues)) in topics {
            if lag > 0
                && !is_retry_topic(&topic)
                && !node.is_abandoned(group, &topic, queues).await?
            {
                stopped.push(format!("{group} ({lag} unread in {topic})"));
            }
        }
    }
    Ok(stopped)
}
