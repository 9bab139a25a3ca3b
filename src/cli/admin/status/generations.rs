//! Comparison of the generations that run under one broker name.
//!
//! This machine may reach two sites that cannot reach each other. No node then reports the other
//! site, and terms and log positions are comparable only within one generation.

use std::collections::BTreeMap;

use quorumlog_api::reasons;
use quorumlog_client::status::Health;
use quorumlog_raft::log::{base_name, is_rehearsal, supersedes};

use super::nodes::{NodeStatus, best_informed, reports};

/// The nodes of earlier generations and of rehearsals, by the name of their Raft group.
pub(super) type Others = BTreeMap<String, Vec<NodeStatus>>;

/// Returns the name of the latest generation. A rehearsal ranks below its original.
pub(super) fn latest(nodes: &[NodeStatus]) -> Option<String> {
    let mut latest: &str = &best_informed(nodes)?.1.group;
    for report in reports(nodes) {
        let name = report.group.as_str();
        let is_original = !is_rehearsal(name) && base_name(name) == base_name(latest);
        if supersedes(name, latest) || (is_rehearsal(latest) && is_original) {
            latest = name;
        }
    }
    Some(latest.to_string())
}

/// Removes and returns the nodes that have data of another generation than `latest`.
pub(super) fn split_off(nodes: &mut Vec<NodeStatus>, latest: &str) -> Others {
    let mut others = Others::new();
    for node in std::mem::take(nodes) {
        // An empty node has no generation until it joins a group.
        let report = node.report.as_ref().ok();
        let with_data = report.filter(|report| report.log.appended.is_some());
        match with_data.map(|report| report.group.clone()) {
            Some(name) if name != latest && base_name(&name) == base_name(latest) => {
                others.entry(name).or_default().push(node);
            }
            _ => nodes.push(node),
        }
    }
    others
}

/// Adds `others` to the health of the generation `latest`, which is not healthy beside them.
pub(super) fn amend(mut health: Health, latest: &str, others: &Others) -> Health {
    for name in others.keys() {
        health.degrade(reasons::two_generations(latest, name));
        health.advise(if is_rehearsal(name) {
            reasons::isolate_rehearsal(name)
        } else {
            reasons::stop_generation(name)
        });
    }
    health
}

#[cfg(test)]
mod tests {
    use quorumlog_client::status::{LogReport, NodeReport, State};

    use super::*;

    fn node(group: &str, term: u64, appended: Option<u64>) -> NodeStatus {
        NodeStatus {
            address: format!("h:{term}"),
            report: Ok(NodeReport {
                group: group.to_string(),
                term,
                log: LogReport {
                    appended,
                    ..LogReport::default()
                },
                ..NodeReport::default()
            }),
        }
    }

    #[test]
    fn a_second_generation_degrades_the_latest_whatever_its_term() {
        let new = "g.recovered-5";
        for (other, appended, state) in [
            ("g", Some(1), State::Degraded),
            ("g.recovered-4", Some(1), State::Degraded),
            ("g.recovered-rehearsal-6", Some(1), State::Degraded),
            ("g", None, State::Healthy),
            (new, Some(1), State::Healthy),
        ] {
            let mut nodes = vec![node(new, 2, Some(1)), node(other, 9, appended)];
            assert_eq!(latest(&nodes).as_deref(), Some(new));
            let others = split_off(&mut nodes, new);
            assert_eq!(nodes.len() + others.len(), 2);
            let healthy = Health::new(State::Healthy, reasons::leads("n0", 1, 1));
            let health = amend(healthy, new, &others);
            assert_eq!(health.state, state, "{other}");
            let both = format!("{new}, and nodes of {other} ");
            assert_eq!(health.summary.contains(&both), state == State::Degraded);
        }
    }
}
