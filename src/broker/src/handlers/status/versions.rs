//! Reports the members whose version is too old to share a group with this node, or to keep unread
//! messages.
//!
//! The finding leaves the state of the group unchanged. The remedy is a rolling change, which waits
//! for `healthy` after each node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::version::{OLDEST_PEER, is_too_old};
use quorumlog_api::{Reason, reasons};
use quorumlog_client::status::{GroupReport, NodeReport, older_candidates};
use tokio::time::sleep;

use super::Reporting;
use crate::routing::PEER_QUERY_TIMEOUT;

/// The interval at which a node looks for new connections.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

fn finding(member: &NodeReport) -> Option<Reason> {
    is_too_old(&member.program.version)
        .then(|| reasons::version_too_old(&member.label, &member.program.version))
}

/// Adds the findings to the report of a group.
pub(super) fn amend(group: &mut GroupReport) {
    let mut findings: Vec<Reason> = group.reports().filter_map(finding).collect();
    if findings.is_empty() {
        findings = older_candidates(group.reports());
    } else {
        group.health.advise(reasons::upgrade_in_steps(OLDEST_PEER));
    }
    for finding in findings {
        group.health.mention(finding);
    }
}

/// Logs the finding once for each connection to a member. Never returns.
pub(super) async fn watch(node: Arc<Reporting>) {
    let (routing, mut checked) = (&node.routing, BTreeMap::new());
    loop {
        sleep(POLL_INTERVAL).await;
        let members = routing.group.view().borrow().members.clone();
        checked.retain(|member, _| members.contains(member));
        for member in members {
            if let Some(connected_at) = routing.group.connectivity().connected_at(member)
                && checked.get(&member) != Some(&connected_at)
                && let Some(report) = routing.report_of(member, PEER_QUERY_TIMEOUT).await
            {
                checked.insert(member, connected_at);
                if let Some(finding) = finding(&report) {
                    tracing::warn!("{finding}. {}", reasons::upgrade_in_steps(OLDEST_PEER));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn summary_with(versions: [&str; 2]) -> String {
        let members = [0, 1].map(|at| {
            let report = json!({"label": format!("n{at}"), "version": versions[at]});
            json!({"name": "", "label": "", "votes": true, "report": report})
        });
        let mut group: GroupReport = from_value(json!({
            "health": {"state": "healthy", "summary": "n0 leads", "advice": ""},
            "cluster": "", "group": "", "mode": "", "seen_from": "n0", "members": members,
        }))
        .unwrap();
        amend(&mut group);
        group.health.to_string()
    }

    #[test]
    fn a_member_of_an_earlier_release_is_named() {
        assert_eq!(summary_with(["2.0.0", "2.0.0-dev"]), "healthy: n0 leads");
        let text = summary_with(["2.0.0", "1.3.0"]);
        assert!(
            text.ends_with("n1 runs version 1.3.0, which deletes unread messages while it leads"),
            "{text}"
        );
        let text = summary_with(["2.0.0", "1.2.0"]);
        let start = "healthy: n0 leads; n1 runs version 1.2.0, which is too old. A rolling upgrade";
        assert!(text.starts_with(start), "{text}");
    }
}
