//! Records each [`Takeover`] with the ground truth of its moment.
//!
//! Only the fact that a node leads, and its term, come from the node. Reachability, the operator's
//! flags and the contents of the disks come from the [`Site`].

use std::collections::{BTreeMap, BTreeSet};

use super::plan::{BROKERS, Machine};
use super::processes::HA_PORT;
use super::rules::{Exception, Replica, Standing, Takeover};
use super::site::{DirectoryId, Log, Site, name};
use crate::host::broker::NodeHandles;

/// A replica counts as reachable once it has been reachable for this long, in milliseconds. That
/// gives it time to start, to register, and to retry both once.
pub(super) const REACHABLE_AFTER_MS: u64 = 2000;
/// A slave counts as connected once its master has been reachable for this long, in milliseconds.
const CONNECTED_AFTER_MS: u64 = 5000;
/// Time for which a restarted master that acknowledges alone waits for its slaves, in milliseconds.
const SLAVE_WAIT_MS: u64 = 30_000;

/// The takeovers of a run, and the state that is needed to judge the next one.
#[derive(Default)]
pub(super) struct Takeovers {
    /// All takeovers in the order of time. The other fields hold indexes into this list.
    pub all: Vec<Takeover>,
    /// The takeover of each broker that currently leads.
    pub leading: BTreeMap<Machine, usize>,
    /// The masters that each broker's current process could reach in the last step.
    in_touch: BTreeMap<Machine, BTreeSet<usize>>,
    /// The masters that became unreachable while a process was running on each directory.
    lost: BTreeMap<DirectoryId, BTreeSet<usize>>,
    /// The last time at which a process ran on each directory, in milliseconds.
    last_run_ms: BTreeMap<DirectoryId, u64>,
    /// The brokers whose current process has been able to reach a name server.
    pub saw_name_server: BTreeSet<Machine>,
}

impl Takeovers {
    /// Updates the state after a step.
    pub fn observe(&mut self, site: &Site) {
        for broker in BROKERS {
            let term = site.running(broker).and_then(NodeHandles::leader_term);
            if term != self.leading.get(&broker).map(|index| self.all[*index].term) {
                if self.leading.remove(&broker).is_some() {
                    site.trace
                        .note(format_args!("{} no longer leads", name(broker)));
                }
                if let Some(term) = term {
                    self.record(site, broker, term);
                    self.leading.insert(broker, self.all.len() - 1);
                }
            }
        }
        for broker in BROKERS.filter(|broker| site.up_since(*broker).is_some()) {
            self.observe_masters(site, broker);
            if !self.saw_name_server.contains(&broker)
                && site.share_name_server_since(broker, broker).is_some()
            {
                self.saw_name_server.insert(broker);
            }
        }
    }

    /// Tracks which masters a running broker reaches and loses.
    fn observe_masters(&mut self, site: &Site, slave: Machine) {
        let Some(directory) = site.servers[slave].directory else {
            return;
        };
        let lost = self.lost.entry(directory).or_default();
        // A lost master can have returned and continued alone while the slave was stopped.
        if has_lasted(
            site,
            self.last_run_ms.insert(directory, site.now_ms),
            SLAVE_WAIT_MS,
        ) {
            lost.clear();
        }
        let in_touch = self.in_touch.entry(slave).or_default();
        in_touch.retain(|index| {
            let master = self.all[*index].broker;
            let stays = self.leading.get(&master) == Some(index)
                && site.link_since(slave, master).is_some();
            if !stays {
                lost.insert(*index);
            }
            stays
        });
        for (master, index) in self.leading.iter().filter(|(master, _)| **master != slave) {
            if site.link_since(slave, *master).is_some() {
                in_touch.insert(*index);
            }
            let connected_since = || {
                let since = site.reachable_since(*master, slave)?;
                let since = since.max(site.share_name_server_since(*master, slave)?);
                Some(since.max(self.all[*index].at_ms))
            };
            if !lost.is_empty() && has_lasted(site, connected_since(), CONNECTED_AFTER_MS) {
                lost.retain(|lost| !self.all[*lost].leads_to(&self.all[*index].log));
            }
        }
    }

    /// Must be called before the process of a broker is removed.
    pub fn process_ends(&mut self, site: &Site, broker: Machine) {
        // A process can end after it has begun a new term on disk, but before it was seen to lead.
        if let Some(log) = site.directory(broker).and_then(|directory| directory.log())
            && let Some(term) = log.terms.last()
            && !(self.all.iter())
                .any(|other| other.log.name == log.name && other.log.terms.contains(term))
        {
            self.record(site, broker, *term);
        }
        self.leading.remove(&broker);
        self.in_touch.remove(&broker);
        self.saw_name_server.remove(&broker);
    }

    /// Notes that a directory was copied, with its record of lost masters.
    pub fn copied(&mut self, from: DirectoryId, to: DirectoryId) {
        let lost = self.lost.get(&from).cloned().unwrap_or_default();
        self.lost.insert(to, lost);
    }

    fn record(&mut self, site: &Site, broker: Machine, term: u64) {
        let server = &site.servers[broker];
        let (Some(directory), Some(process)) = (server.directory, &server.process) else {
            unreachable!("only a running broker can lead");
        };
        let mut log = site.directories[directory].log().unwrap_or_default();
        log.terms.insert(term);
        let mut takeover = Takeover {
            at_ms: site.now_ms,
            broker,
            directory,
            term,
            acknowledges_alone: site.acknowledges_alone(process.role),
            has_stand_in: false,
            replicas: replicas(site, broker, &log),
            log,
        };
        let is_restart = self.all.iter().rfind(|other| other.leads_to(&takeover.log));
        let is_restart = is_restart.is_some_and(|last| are_copies(site, last.directory, directory));
        let has_waited = has_lasted(site, Some(process.started_ms), SLAVE_WAIT_MS);
        let accepted = if process.alone {
            Some(Exception::Alone)
        } else {
            (is_restart && takeover.acknowledges_alone && has_waited).then_some(Exception::Timeout)
        };
        self.waive(site, &mut takeover, accepted);
        site.trace
            .note(format_args!("takeover {}", describe(&takeover)));
        self.all.push(takeover);
    }

    /// Applies the exceptions to the unreachable replicas of a takeover. `accepted` is an exception
    /// that covers all of them.
    fn waive(&self, site: &Site, takeover: &mut Takeover, accepted: Option<Exception>) {
        let with = |standing| {
            let replicas = takeover.replicas.iter();
            let replicas = replicas.filter(|(_, replica)| replica.standing == standing);
            BTreeSet::from_iter(replicas.map(|(directory, _)| *directory))
        };
        let (reachable, unreachable) = (with(Standing::Reachable), with(Standing::Unreachable));
        let has_copy_outside = |directory: DirectoryId, set: &BTreeSet<DirectoryId>| {
            let mut all = 0..site.directories.len();
            all.any(|other| are_copies(site, other, directory) && !set.contains(&other))
        };
        takeover.has_stand_in = reachable
            .iter()
            .any(|dir| has_copy_outside(*dir, &reachable));
        let lost = reachable.iter().filter_map(|slave| self.lost.get(slave));
        let lost = Vec::from_iter(lost.flatten().map(|index| self.all[*index].directory));
        for (directory, replica) in &mut takeover.replicas {
            let exception = if replica.standing == Standing::Reachable {
                None
            } else if lost.iter().any(|dir| are_copies(site, *dir, *directory)) {
                Some(Exception::LostMaster)
            } else if !lost.is_empty() && !takeover.log.members.contains_key(&replica.log.node) {
                Some(Exception::JoinedLostMaster)
            } else if has_copy_outside(*directory, &unreachable) {
                Some(Exception::CopiedDirectory)
            } else {
                accepted
            };
            replica.standing = exception.map_or(replica.standing, Standing::Waived);
        }
    }
}

/// Returns whether two directories are the same or have the same original.
fn are_copies(site: &Site, a: DirectoryId, b: DirectoryId) -> bool {
    site.directories[a].original == site.directories[b].original
}

/// Returns whether a condition that has held `since` a time has lasted for `duration_ms`.
pub(super) fn has_lasted(site: &Site, since: Option<u64>, duration_ms: u64) -> bool {
    since.is_some_and(|since| since + duration_ms <= site.now_ms)
}

/// Returns the replicas of `log` as the broker `candidate` finds them, before any exception.
///
/// A replica is reachable if the candidate can connect to it, and can learn its address from its
/// own log or from a name server.
fn replicas(site: &Site, candidate: Machine, log: &Log) -> BTreeMap<DirectoryId, Replica> {
    let lasts = |since| has_lasted(site, since, REACHABLE_AFTER_MS);
    let replica = |broker: Machine| {
        let server = &site.servers[broker];
        let own = site.directory(broker)?.log()?;
        let is_listed = log.members.get(&own.node) == Some(&format!("{}:{HA_PORT}", server.ip));
        let is_known = is_listed || lasts(site.share_name_server_since(candidate, broker));
        let is_reachable = is_known && lasts(site.reachable_since(candidate, broker));
        let standing = if broker == candidate || is_reachable {
            Standing::Reachable
        } else {
            Standing::Unreachable
        };
        let replica = Replica {
            broker,
            standing,
            log: own,
        };
        (replica.log.name == log.name).then_some((server.directory?, replica))
    };
    site.brokers().filter_map(replica).collect()
}

/// Describes a takeover for the trace and for evidence.
pub(super) fn describe(takeover: &Takeover) -> String {
    let replicas = takeover.replicas.values().map(|replica| {
        let (name, messages) = (name(replica.broker), replica.log.messages.len());
        format!("{name} {:?} with {messages} messages", replica.standing)
    });
    format!(
        "by {} at {} ms in term {} of log {} ({})",
        name(takeover.broker),
        takeover.at_ms,
        takeover.term,
        takeover.log.name,
        Vec::from_iter(replicas).join(", ")
    )
}
