//! The invariants of a round, as functions of the firewall rules and the observations.

use quorumlog_client::status::State;

use super::probe::Observation;
use crate::check::verdict::{Verdict, require};
use crate::host::tcp::{Machine, Rules};
use crate::member::address;

pub(super) const LIVENESS: &str = "I-40 a leader that can commit keeps accepting writes";
const READINESS: &str = "I-41 probes describe the node";
const ROUTES: &str = "I-42 routes and offsets follow the leader";
pub(super) const STATUS: &str = "I-43 the status names the missing links";
pub(super) const PLACEMENT: &str = "I-53 the leadership settles on the best able node";

/// The faults of a round.
pub(super) struct Faults {
    pub voters: usize,
    pub rules: Rules,
    /// The node whose process started under the rules. It takes a rejecting peer for a stopped one.
    pub restarted: Option<Machine>,
}

impl Faults {
    pub fn dials(&self, from: Machine, to: Machine) -> bool {
        !self.rules.contains_key(&(from, to))
    }

    pub fn dials_majority(&self, from: Machine) -> bool {
        (0..self.voters).filter(|to| self.dials(from, *to)).count() > self.voters / 2
    }

    /// Returns whether a `leader` with a full disk can hand over. It must dial a successor, and a
    /// majority with space that the successor dials.
    pub fn has_successor(&self, leader: Machine) -> bool {
        let dialed = || (0..self.voters).filter(|to| *to != leader && self.dials(leader, *to));
        dialed().any(|from| dialed().filter(|to| self.dials(from, *to)).count() > self.voters / 2)
    }

    /// A node learns of the leader from the leader itself, or from a peer that the leader dials.
    fn is_informed(&self, node: Machine, leader: Machine) -> bool {
        (0..self.voters).any(|peer| self.dials(node, peer) && self.dials(leader, peer))
    }

    /// Checks the observations of all nodes. `leader` is the leader of the highest term.
    pub fn check(&self, seen: &[Observation], leader: Machine, first_leader: Machine) -> Verdict {
        for (node, own) in seen.iter().enumerate() {
            let (health, accepts) = (&own.report.health, own.accepts_sends);
            let evidence = format!("n{node} accepts sends: {accepts}; {health}");
            let is_ready = own.report.is_ready_for_writes();
            let should_be_ready = accepts && self.dials(leader, node);
            require(is_ready == should_be_ready, READINESS, &evidence)?;
            let is_healthy = health.state == State::Healthy;
            require(!is_healthy || self.rules.is_empty(), STATUS, &evidence)?;
            for (from, to) in self.rules.keys() {
                let is_known =
                    self.dials(node, *from) && (self.dials(node, *to) || self.dials(*to, node));
                let is_named = health
                    .summary
                    .contains(&format!("n{from} cannot connect to n{to}"));
                let evidence = format!("n{from} to n{to}: {evidence}");
                require(is_named || !is_known, STATUS, evidence)?;
            }
            // An uninformed node may know that its routes are outdated, and cannot renew them.
            let may_refuse = !self.is_informed(node, leader);
            let has_route = own.route.is_some() || may_refuse;
            require(has_route, LIVENESS, format!("n{node} refuses a route"))?;
            if seen[leader].accepts_sends {
                let is_linked = self.dials(node, leader) && self.dials(leader, node);
                require(accepts || !is_linked, LIVENESS, &evidence)?;
                self.check_beside_leader(seen, node, leader, node == first_leader)?;
            }
        }
        Ok(())
    }

    /// Checks the reads and the routes of `node` while `leader` accepts sends.
    fn check_beside_leader(
        &self,
        seen: &[Observation],
        node: Machine,
        leader: Machine,
        has_led: bool,
    ) -> Verdict {
        let own = &seen[node];
        let is_restarted = self.restarted == Some(node);
        let evidence = format!("n{node} returns a stale offset");
        require(!own.has_stale_offset || is_restarted, ROUTES, evidence)?;
        let Some(route) = &own.route else {
            return Ok(());
        };
        let routed = |master: &String| {
            (0..self.voters).find(|to| master.starts_with(&format!("{}:", address(*to).ip())))
        };
        let mut masters = route
            .broker_datas
            .iter()
            .map(|broker| broker.broker_addrs.get(&0).and_then(routed));
        let evidence = format!(
            "n{leader} leads, and n{node} returns {:?}",
            route.broker_datas
        );
        if !self.is_informed(node, leader) {
            let claims_to_lead = has_led && masters.next() == Some(Some(node));
            return require(!claims_to_lead || is_restarted, ROUTES, evidence);
        }
        require(
            masters.all(|to| to.is_some_and(|to| seen[to].accepts_sends)),
            ROUTES,
            evidence,
        )?;
        let expected = own.report.reader().map(|_| true);
        let evidence = format!(
            "n{node} is ready for reads: {expected:?}; finds the newest message: {:?}",
            own.finds_newest
        );
        require(
            own.finds_newest == expected || own.finds_newest == Some(true),
            READINESS,
            evidence,
        )
    }
}
