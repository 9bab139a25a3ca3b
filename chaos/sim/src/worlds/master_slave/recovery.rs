//! Liveness: after the faults have ended, the group accepts writes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use futures_util::FutureExt;
use quorumlog_broker::handlers::status::{remedy, report};
use quorumlog_client::status::NodeReport;

use super::plan::{Ending, Machine};
use super::processes::ConfiguredRole;
use super::site::name;
use super::world::World;
use crate::check::verdict::Violation;
use crate::driver::Driver;

const RECOVERS: &str = "I-27 a healed group accepts writes, or status names the remedy";

/// Time in milliseconds after a change in which the brokers may still change their roles.
const SETTLES_WITHIN_MS: u64 = 3000;
/// Time limit in milliseconds for the group to acknowledge and deliver a new message.
const SERVES_WITHIN_MS: u64 = 20_000;
/// Time in milliseconds within which a new master registers, and its slaves and clients find it.
const NEW_MASTER_MS: u64 = 5000;
/// Time in milliseconds after which a name server drops a broker whose machine is gone.
const EXPIRES_AFTER_MS: u64 = 130_000;
/// Number of remedies that the operator applies: a conflict, a promotion and a refused start.
const REMEDIES_MAX: u32 = 3;

impl World {
    /// Heals all faults, and returns the master once the group serves.
    pub(super) fn recover(&mut self) -> Result<Machine, Violation> {
        self.heal();
        if self.lacks_a_second_broker() {
            self.add_slave();
        }
        for attempt in 0.. {
            if let Some(master) = self.await_service(0)? {
                return Ok(master);
            }
            // The operator of a strict run accepts no loss. All brokers are reachable, so only the
            // old address of a broker that lost power and moved can block a promotion.
            if self.site.plan.is_strict && self.advises_a_loss() {
                self.counts.add("strict_waits_for_expiry");
                if let Some(master) = self.await_service(EXPIRES_AFTER_MS)? {
                    return Ok(master);
                }
                if self.advises_a_loss() {
                    break;
                }
            }
            // A master that has just ended its wait for the slaves has had no time to serve.
            let latest = self.checker.takeovers.all.last();
            let is_new =
                latest.is_some_and(|takeover| takeover.at_ms + NEW_MASTER_MS > self.site.now_ms);
            if attempt == REMEDIES_MAX || !(self.apply_remedy() || is_new) {
                break;
            }
            // The remedy may have promoted the only broker into a role that needs a slave.
            if self.lacks_a_second_broker() {
                self.add_slave();
            }
        }
        let brokers = Vec::from_iter(self.site.brokers().map(|broker| self.describe(broker)));
        Err(Violation {
            invariant: RECOVERS.to_string(),
            evidence: format!("{:?}\n{}", self.site.plan.mode, brokers.join("\n")),
        })
    }

    /// Returns whether only one broker is left, in a mode in which `SEND_OK` needs two.
    fn lacks_a_second_broker(&self) -> bool {
        let brokers = Vec::from_iter(self.site.brokers());
        matches!(brokers[..], [only] if !self.site.acknowledges_alone(self.site.servers[only].role))
    }

    fn has_data(&self) -> bool {
        let log = |broker| self.site.directory(broker)?.log();
        self.site.brokers().any(|broker| log(broker).is_some())
    }

    /// Returns the status reports of the brokers that run a node.
    fn reports(&self) -> Vec<(Machine, NodeReport)> {
        let report = |broker: Machine| {
            let control = &self.site.servers[broker].process.as_ref()?.handle.control;
            let _runtime = control.runtime.get()?.enter();
            let report = report::of_node(&control.running.get()?.node.status).now_or_never()?;
            Some((broker, report))
        };
        self.site.brokers().filter_map(report).collect()
    }

    /// Returns whether `status` advises a promotion with `--alone`.
    fn advises_a_loss(&self) -> bool {
        let (_, reports): (Vec<_>, Vec<_>) = self.reports().into_iter().unzip();
        remedy::of(&reports).is_some_and(|remedy| remedy.accepts_loss)
    }

    /// Does what `status` or a broker's refusal to start advises. Returns false if there is no
    /// advice.
    fn apply_remedy(&mut self) -> bool {
        let (brokers, reports): (Vec<_>, Vec<_>) = self.reports().into_iter().unzip();
        if !self.has_data() && !brokers.is_empty() {
            // These brokers have an identity but no log, and advise a start with empty directories.
            brokers.iter().for_each(|broker| self.wipe(*broker, 0));
            return true;
        }
        let has_conflict = reports.iter().any(|report| !report.conflicts.is_empty());
        let remedy = remedy::of(&reports);
        self.note(format_args!("remedy: {remedy:?}, conflict: {has_conflict}"));
        if has_conflict && self.site.plan.is_strict {
            // No directory was copied or destroyed, so there is nothing to discard.
            return false;
        }
        let mut is_applied = has_conflict && self.resolve_conflicts();
        if let Some(remedy) = remedy.filter(|_| !is_applied)
            && let Some(at) = reports
                .iter()
                .position(|node| node.address == remedy.address)
        {
            self.counts.add("remedies");
            if remedy.accepts_loss {
                self.counts.add("remedies_with_alone");
            }
            self.kill(brokers[at], false);
            if let Some(directory) = self.site.directory(brokers[at]) {
                directory.request_promotion(remedy.accepts_loss);
            }
            self.demote_all();
            let server = &mut self.site.servers[brokers[at]];
            (server.role, server.alone) = (ConfiguredRole::Master, remedy.accepts_loss);
            self.restart(brokers[at], Ending::Stop, 0);
            return true;
        }
        // An empty master that refuses to start advises running it as a slave. If no broker has
        // data, the operator must configure a master, and confirm its new log.
        let is_first_start = brokers.is_empty();
        for broker in Vec::from_iter(self.site.brokers().filter(|id| !brokers.contains(id))) {
            let role = if is_first_start && !is_applied {
                ConfiguredRole::Master
            } else {
                ConfiguredRole::Slave
            };
            let server = &mut self.site.servers[broker];
            server.alone = role == ConfiguredRole::Master;
            if std::mem::replace(&mut server.role, role) != role || server.alone {
                self.restart(broker, Ending::Stop, 0);
                is_applied = true;
            }
        }
        is_applied
    }

    /// Keeps the log of the latest master and one directory per identity, and restarts the other
    /// brokers as empty slaves. Returns whether there was such a broker.
    fn resolve_conflicts(&mut self) -> bool {
        let site = &self.site;
        let logs = site
            .brokers()
            .filter_map(|broker| Some((broker, site.directory(broker)?.log()?)));
        let mut logs = Vec::from_iter(logs);
        let leading = &self.checker.takeovers.leading;
        logs.sort_by_key(|(broker, log)| {
            let last = log.terms.last().copied();
            Reverse((leading.get(broker).copied(), last, log.messages.len()))
        });
        let mut kept = BTreeSet::new();
        let surplus = logs
            .iter()
            .filter(|(_, log)| log.name != logs[0].1.name || !kept.insert(log.node));
        let mut surplus = Vec::from_iter(surplus.map(|(broker, _)| *broker));
        // A broker without a log can still have the identity of another log or of another broker.
        let reports = self.reports().into_iter();
        let empty = reports
            .filter(|(_, report)| report.log.appended.is_none() && !report.conflicts.is_empty());
        surplus.extend(empty.map(|(broker, _)| broker));
        surplus.dedup();
        for broker in &surplus {
            self.counts.add("resolved_conflicts");
            self.site.servers[*broker].role = ConfiguredRole::Slave;
            self.wipe(*broker, 0);
        }
        !surplus.is_empty()
    }

    /// Steps until one master acknowledges new messages and the consumer receives them. The time
    /// limit is extended by `extra_ms`.
    fn await_service(&mut self, extra_ms: u64) -> Result<Option<Machine>, Violation> {
        let since_ms = self.site.now_ms + SETTLES_WITHIN_MS;
        // If all data is gone, a new master must wait until the old brokers are no longer listed.
        let expiry_ms = if self.has_data() { 0 } else { EXPIRES_AFTER_MS };
        let late_ms = self.site.now_ms + SERVES_WITHIN_MS + expiry_ms + extra_ms;
        while self.site.now_ms < late_ms {
            self.step()?;
            if let Some((master, _)) = self.checker.serving_master(since_ms)
                && self.checker.has_consumed_since(since_ms)
            {
                return Ok(Some(master));
            }
        }
        Ok(None)
    }

    fn describe(&self, broker: Machine) -> String {
        let server = &self.site.servers[broker];
        let log = self.site.directory(broker).and_then(|dir| dir.log());
        let log = log.map(|log| (log.name, log.node, log.terms.last().copied(), log.members));
        let state = match self.site.running(broker) {
            Some(running) => format!("{:?}", running.group.view().borrow().role),
            None if server.process.is_some() => "starting".to_string(),
            None => format!("refused: {:?}", server.refusal),
        };
        let (name, ip, role) = (name(broker), server.ip, server.role);
        let report = self.reports().into_iter().find(|(id, _)| *id == broker);
        let status = report.map(|(_, report)| (report.promotion, report.conflicts));
        format!("{name} at {ip} as {role:?} is {state}; log {log:?}; status {status:?}")
    }
}
