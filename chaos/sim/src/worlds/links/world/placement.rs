//! The last part of a run: a preferred leader has a handicap, and then recovers.

use std::time::Duration;

use quorumlog_drills::wire::Frame;
use quorumlog_protocol::codes::request;

use super::World;
use crate::check::verdict::{Verdict, require};
use crate::host::simulation::Ending;
use crate::host::tcp::{Firewall, Machine};
use crate::host::voter::RESERVE;
use crate::worlds::links::plan::Handicap;
use crate::worlds::links::rules::PLACEMENT;

/// Seconds in which a recovered node must lead. They cover the second back-off.
const RETURN_SECONDS: u64 = 65;

impl World {
    pub(super) fn place(&mut self, handicap: Handicap) -> Verdict {
        self.voters.trace.note(format_args!("{handicap:?}"));
        self.counts.add("placements");
        let node = (self.voters.leader + 1) % self.plan.voters;
        self.impose(handicap, node)?;
        self.check_stable(handicap, node)?;
        self.voters.nodes[node]
            .disk
            .set_pace(Duration::ZERO, Duration::from_millis(2));
        self.set_maintenance(node, false)?;
        self.heal()?;
        self.prefer(node)?;
        let deadline_ms = self.voters.now_ms + RETURN_SECONDS * 1000;
        while self.voters.leader != node {
            let evidence = format!("n{node} does not lead after {handicap:?}");
            require(self.voters.now_ms < deadline_ms, PLACEMENT, evidence)?;
            self.wait(500)?;
        }
        self.heal()?;
        self.set_maintenance(node, true)?;
        self.wait(3000)?;
        require(
            self.voters.leader != node,
            PLACEMENT,
            "a node in maintenance leads",
        )
    }

    fn impose(&mut self, handicap: Handicap, node: Machine) -> Verdict {
        match handicap {
            Handicap::CrashesAsLeader | Handicap::CrashesOften | Handicap::FullDisk => {}
            Handicap::SlowDisk => {
                let [from, below] = [200, 600].map(Duration::from_millis);
                self.voters.nodes[node].disk.set_pace(from, below);
            }
            Handicap::MissingLink(from, to) => {
                let [from, to] = [from, to].map(|at| (self.voters.leader + at) % self.plan.voters);
                self.network()
                    .set_firewall([((from, to), Firewall::Drops)].into());
            }
            Handicap::Maintenance => self.set_maintenance(node, true)?,
            Handicap::Conflict => {
                self.prefers_next = true;
                for member in &mut self.voters.nodes {
                    member.take_down(Ending::Crash, 0);
                }
                self.wait(1000)?;
                return self.heal();
            }
        }
        self.prefer(node)
    }

    /// Checks that the leadership stays in place. Only a crash after a transfer is unforeseeable,
    /// and the back-off must then limit the transfers.
    fn check_stable(&mut self, handicap: Handicap, node: Machine) -> Verdict {
        let is_foreseeable = handicap != Handicap::CrashesAsLeader;
        let (term, mut transfers) = (self.voters.term, 0);
        for second in 0..if is_foreseeable { 20 } else { 55 } {
            let (leads, now_ms) = (self.voters.leader == node, self.voters.now_ms);
            let member = &mut self.voters.nodes[node];
            match handicap {
                Handicap::CrashesAsLeader if leads && member.running().is_some() => {
                    transfers += 1;
                    member.take_down(Ending::Crash, now_ms + 3000);
                }
                Handicap::CrashesOften if second % 6 == 0 => member.take_down(Ending::Crash, 0),
                Handicap::FullDisk => member
                    .disk
                    .set_free((second % 8 < 4).then_some(RESERVE / 8 * 7)),
                _ => {}
            }
            self.wait(1000)?;
        }
        let elections = self.voters.term - term;
        let is_stable = if is_foreseeable {
            elections == 0
        } else {
            transfers == 2
        };
        let evidence = format!("{handicap:?}: {elections} terms, {transfers} transfers to n{node}");
        require(is_stable, PLACEMENT, evidence)
    }

    fn prefer(&mut self, node: Machine) -> Verdict {
        let request = Frame::request(request::UPDATE_BROKER_CONFIG);
        self.administer(request.with_body(format!("preferredLeaderId=n{node}")))
    }

    fn set_maintenance(&mut self, node: Machine, begins: bool) -> Verdict {
        let request = Frame::request(request::SET_MAINTENANCE).with("node", format!("n{node}"));
        self.administer(request.with("begins", begins))
    }

    fn administer(&mut self, request: Frame) -> Verdict {
        let evidence = format!("the request {} has failed", request.code);
        let response = self.ask(self.client.clone().call(self.voters.leader, request))?;
        require(response.is_some(), PLACEMENT, evidence)
    }
}
