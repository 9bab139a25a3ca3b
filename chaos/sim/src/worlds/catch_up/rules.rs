//! The invariants, as functions of the observations.

use quorumlog_client::status::{GroupReport, State};
use quorumlog_drills::wire::{Route, SendOutcome, WireError};

use super::client::Observation;
use crate::check::verdict::{Verdict, require};
use crate::host::tcp::Machine;
use crate::member::address;

const SERVICE: &str = "I-61 a ready node serves";
const ROUTES: &str = "I-62 routes are current";
pub(super) const AGREEMENT: &str = "I-63 the routes and the status agree with the probes";
const LAST_NODE: &str = "I-64 the last node returns routes and refusals";

/// The age in milliseconds from which a change is *due*: every ready node must reflect it.
pub(super) const DUE_AFTER_MS: u64 = 4000;
/// The time in milliseconds after which no route offers a node that fails its probe.
pub(super) const UNROUTED_AFTER_MS: u64 = 6000;

/// Returns the version of the state that a route shows.
pub(super) fn version_of(route: &Result<Route, WireError>) -> Option<i32> {
    let queues = route.as_ref().ok()?.queue_datas.iter();
    let counts = queues.map(|queues| queues.write_queue_nums);
    // One write front has no queues.
    counts.filter(|count| *count > 0).min()
}

impl Observation {
    /// Checks that the node has served the requests for which it was ready before and afterwards.
    pub fn check_service(&self, node: Machine) -> Verdict {
        let is_ready = self.reports.iter().all(GroupReport::is_ready_for_writes);
        let evidence = format!("n{node} is ready for writes, and returns {:?}", self.sent);
        require(!is_ready || self.sent.stored().is_some(), SERVICE, evidence)?;
        let is_ready = self.reports.iter().all(|report| report.reader().is_some());
        let evidence = format!("n{node} is ready for reads, and returns {:?}", self.pulled);
        require(!is_ready || self.pulled == Ok(0), SERVICE, evidence)
    }

    /// Checks that the route has the version `due`. Only a node with a broken link may have none.
    pub fn check_route(&self, node: Machine, due: i32, has_broken_link: bool) -> Verdict {
        let holds = version_of(&self.route).map_or(has_broken_link, |version| version >= due);
        let evidence = format!("{due} queues are due, and n{node} returns {:?}", self.route);
        require(holds, ROUTES, evidence)
    }

    /// Checks that the group is not healthy while the node `outdated` lacks a due change.
    pub fn check_not_healthy(&self, outdated: Machine) -> Verdict {
        let health = &self.reports[0].health;
        let evidence = format!("n{outdated} lacks a due change, and the group is {health}");
        require(health.state != State::Healthy, AGREEMENT, evidence)
    }

    /// Checks that the route does not offer the node `unready`.
    pub fn check_not_offered(&self, node: Machine, unready: Machine) -> Verdict {
        let host = format!("{}:", address(unready).ip());
        let brokers = self.route.iter().flat_map(|route| &route.broker_datas);
        let mut offered = brokers.flat_map(|broker| broker.broker_addrs.values());
        let is_offered = offered.any(|address| address.starts_with(&host));
        let evidence = format!(
            "n{unready} is not ready, and n{node} returns {:?}",
            self.route
        );
        require(!is_offered, AGREEMENT, evidence)
    }
}

/// Checks the responses of a node without a majority, which has known the version `known`.
pub(super) fn check_last_node(
    route: &Result<Route, WireError>,
    sent: &SendOutcome,
    known: Option<i32>,
) -> Verdict {
    let evidence = format!("the node has known {known:?} queues, and returns {route:?}");
    require(version_of(route) >= known, LAST_NODE, evidence)?;
    let is_refused = matches!(
        sent,
        SendOutcome::Fail { remark, .. } if remark.contains("in-sync replicas not enough")
    );
    require(is_refused, LAST_NODE, format!("a send returns {sent:?}"))
}
