//! Watches the group address.
//!
//! Each data node requests a status report through the address. A machine that holds the address
//! reaches its own node, so the responders also reveal a second holder.
//!
//! The result can degrade the group, but never makes it unavailable. The health probes would
//! otherwise fail, and they decide which machine gets the address.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::{Names, reasons};
use quorumlog_client::Connector;
use quorumlog_client::status::{AddressReport, Expected, GroupReport, Probe, probe};
use quorumlog_config::{AddressCheck, Config};
use tokio::time::{Instant, sleep};

use crate::handlers::context::Context;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit of the connect, and that of the request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a node must have responded to count as a holder, in ms. It exceeds the age
/// of any result, so the holders before and after a move never count together.
const HOLDS_AFTER_MS: u64 = 6_000;
/// The time without a probe after which keepalived counts as stopped. It probes every second.
const KEEPALIVED_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The observations of one node.
#[derive(Default)]
pub(super) struct AddressWatch {
    latest: Mutex<Option<Streak>>,
    keepalived_probed: Mutex<Option<Instant>>,
}

/// Consecutive probes with the same result.
#[derive(Clone)]
struct Streak {
    probe: Probe,
    first: Instant,
    last: Instant,
}

impl AddressWatch {
    /// Probes the address periodically. Returns only if the node does not check the address.
    pub(super) async fn run(&self, node: &Context) {
        let is_checked = node.config.address_check != AddressCheck::Off;
        let Some(address) = node.config.group_address.as_ref().filter(|_| is_checked) else {
            return;
        };
        let group = &node.routing.group;
        let connector = Connector::new(group.env().net.clone(), PROBE_TIMEOUT);
        loop {
            let expected = Expected {
                broker_name: &node.config.broker_name,
                group: &group.name(),
                log_id: group.log_id(),
            };
            self.record(probe(&connector, address, expected).await);
            sleep(PROBE_INTERVAL).await;
        }
    }

    fn record(&self, probe: Probe) {
        let mut latest = self.latest.lock();
        let responded = latest.as_ref().is_none_or(|streak| streak.probe.responds());
        match (responded, probe.responds()) {
            (true, false) => tracing::warn!("the group address does not work: {probe}"),
            (false, true) => tracing::info!("the group address works again: {probe}"),
            _ => {}
        }
        let last = Instant::now();
        let continued = latest.take().filter(|streak| streak.probe == probe);
        let first = continued.map_or(last, |streak| streak.first);
        *latest = Some(Streak { probe, first, last });
    }

    pub(super) fn record_keepalived(&self) {
        *self.keepalived_probed.lock() = Some(Instant::now());
    }

    pub(super) fn report(&self, config: &Config) -> Option<AddressReport> {
        let mut report = AddressReport {
            address: config
                .group_address
                .clone()
                .filter(|_| !config.is_remote())?,
            ..AddressReport::default()
        };
        if let Some(streak) = self.latest.lock().clone() {
            report.stable_ms = (streak.last - streak.first).as_millis() as u64;
            report.probe = Some(streak.probe);
        } else if config.address_check != AddressCheck::Off {
            report.probe = Some(Probe::Failed("the first probe has not ended".into()));
        }
        if config.address_check == AddressCheck::Keepalived {
            let probed = *self.keepalived_probed.lock();
            report.has_keepalived =
                Some(probed.is_some_and(|at| at.elapsed() < KEEPALIVED_SILENCE_MAX));
        }
        Some(report)
    }
}

/// The observations of all members about one address, as names of nodes.
#[derive(Default)]
struct Findings {
    is_checked: bool,
    without_response: Names,
    refused: Names,
    without_keepalived: Names,
    responders: BTreeSet<String>,
    holders: BTreeSet<String>,
    /// The addresses of responders that are no data nodes of the group.
    strangers: BTreeSet<String>,
}

impl Findings {
    fn add(&mut self, node: &str, seen: &AddressReport) {
        self.is_checked |= seen.probe.is_some();
        if seen.has_keepalived == Some(false) {
            self.without_keepalived.0.push(node.into());
        }
        match &seen.probe {
            Some(Probe::ServedBy(responder)) => {
                self.responders.insert(responder.clone());
                // A load balancer uses several nodes by design.
                if seen.has_keepalived.is_some() && seen.stable_ms >= HOLDS_AFTER_MS {
                    self.holders.insert(responder.clone());
                }
            }
            Some(Probe::Misdirected(server)) => {
                self.strangers.insert(server.clone());
            }
            Some(Probe::Failed(_)) => self.without_response.0.push(node.into()),
            Some(Probe::Refused(_)) => self.refused.0.push(node.into()),
            None => {}
        }
    }

    fn report(&self, address: &str, group: &mut GroupReport) {
        let names = |set: &BTreeSet<String>| set.iter().collect::<Names>();
        let health = &mut group.health;
        if !self.without_response.0.is_empty() {
            health.degrade(reasons::address_dead(address, &self.without_response));
        }
        if !self.strangers.is_empty() {
            health.degrade(reasons::address_misdirected(
                address,
                names(&self.strangers),
            ));
        }
        if !self.without_response.0.is_empty() || !self.strangers.is_empty() {
            health.advise(reasons::restore_address());
        }
        if self.holders.len() > 1 {
            health.degrade(reasons::several_holders(names(&self.holders), address));
            health.advise(reasons::check_vrrp(names(&self.holders)));
        }
        if !self.without_keepalived.0.is_empty() {
            health.degrade(reasons::keepalived_silent(&self.without_keepalived));
            health.advise(reasons::start_keepalived(&self.without_keepalived));
        }
        if !self.is_checked {
            group.notes.push(reasons::address_not_checked(address));
        } else if !self.responders.is_empty() {
            group
                .notes
                .push(reasons::address_served(address, names(&self.responders)));
        } else if !self.refused.0.is_empty() {
            // A member that is busy or starting refuses the probe too.
            health.mention(reasons::address_unverified(address, &self.refused));
        }
    }
}

/// Adds the state of the group address. During a change of the address, the group has two.
pub(super) fn amend(group: &mut GroupReport) {
    let mut by_address = BTreeMap::<String, Findings>::new();
    for report in group.reports() {
        if let Some(seen) = &report.group_address {
            let findings = by_address.entry(seen.address.clone()).or_default();
            findings.add(&report.name, seen);
        }
    }
    for (address, findings) in by_address {
        findings.report(&address, group);
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_client::status::{Health, State};

    use super::*;

    /// Parses the view of one node: the responder or the kind of failure, and then flags.
    fn seen(words: &str) -> AddressReport {
        let probe = match words.split('/').next().unwrap() {
            "off" => None,
            "failed" => Some(Probe::Failed(String::new())),
            "refused" => Some(Probe::Refused(String::new())),
            "stranger" => Some(Probe::Misdirected(String::new())),
            node => Some(Probe::ServedBy(node.into())),
        };
        let expects_keepalived = probe.is_some() && !words.contains("balanced");
        AddressReport {
            address: String::new(),
            probe,
            stable_ms: HOLDS_AFTER_MS - u64::from(words.contains("new")),
            has_keepalived: expects_keepalived.then_some(!words.contains("stopped")),
        }
    }

    #[test]
    fn each_state_of_the_address_has_its_reason() {
        for (views, problems, notes) in [
            ("n0 n0 n0", "", "address_served"),
            ("n0 n1/new n1/new", "", "address_served"),
            ("n0/balanced n1/balanced refused", "", "address_served"),
            ("refused refused", "address_unverified", ""),
            ("off off off", "", "address_not_checked"),
            ("failed off off", "address_dead", ""),
            ("n0 failed failed", "address_dead", "address_served"),
            ("n0 stranger n0", "address_misdirected", "address_served"),
            ("n0 n1 n0/new", "several_holders", "address_served"),
            ("n0 n0 n0/stopped", "keepalived_silent", "address_served"),
            ("failed/stopped", "address_dead keepalived_silent", ""),
        ] {
            let mut group = GroupReport {
                health: Health::new(State::Healthy, reasons::leads("n0", 3, 3)),
                cluster: String::new(),
                group: String::new(),
                mode: String::new(),
                seen_from: String::new(),
                leader: None,
                members: Vec::new(),
                notes: Vec::new(),
            };
            let mut findings = Findings::default();
            for view in views.split(' ') {
                findings.add("n0", &seen(view));
            }
            findings.report("a:1", &mut group);
            let codes = [&group.health.reasons[1..], &group.notes].map(|all| {
                let codes: Vec<_> = all.iter().map(|reason| reason.code.as_str()).collect();
                codes.join(" ")
            });
            assert_eq!(codes, [problems, notes], "{views}");
            let is_healthy = matches!(problems, "" | "address_unverified");
            assert_eq!(group.health.state == State::Healthy, is_healthy);
        }
    }
}
