//! Safety invariants of master/slave mode. They are checked when a broker becomes master, when a
//! client receives a response, and at the end of the run.

use std::collections::{BTreeMap, BTreeSet};

use super::clients::{MessageId, Observation};
use super::plan::Machine;
use super::rules::{Exception, Standing, Stored, allowed_loss, allowed_reuse, is_destroyed};
use super::site::{DirectoryId, Log, Site, name};
use super::takeovers::{REACHABLE_AFTER_MS, Takeovers, describe, has_lasted};
use crate::check::counts::Counters;
use crate::check::verdict::{Verdict, Violation, violated};

const NO_LOSS: &str = "I-24 an acknowledged message survives a change of master";
const ONE_MASTER: &str = "I-25 a replaced master stops acknowledging";
const UNIQUE_OFFSETS: &str = "I-26 a queue offset is never reused";

/// Longest time in milliseconds for which two masters that reach one name server may acknowledge.
pub(super) const TWO_MASTERS_MS: u64 = 5000;

/// Checks the safety invariants against all earlier observations of the run.
#[derive(Default)]
pub(super) struct Checker {
    pub takeovers: Takeovers,
    /// Whether no exception excuses a loss or a reused offset.
    is_strict: bool,
    /// Number of takeovers that have been checked.
    checked: usize,
    stored: BTreeMap<MessageId, Stored>,
    /// For a message, the other masters that had shared a name server with its master for too long
    /// when it was stored: their takeovers, and the time at which the bound expired.
    rivals: BTreeMap<MessageId, Vec<(usize, u64)>>,
    acknowledged: BTreeSet<MessageId>,
    /// The message of each takeover that was acknowledged last.
    last_acknowledged: BTreeMap<usize, MessageId>,
    offsets: BTreeMap<i64, BTreeSet<MessageId>>,
    pulled: BTreeSet<MessageId>,
}

impl Checker {
    pub fn new(is_strict: bool) -> Checker {
        Checker {
            is_strict,
            ..Checker::default()
        }
    }

    /// Examines the events of the last step.
    pub fn step(&mut self, site: &Site, counts: &mut Counters) -> Verdict {
        let before = self.takeovers.leading.clone();
        self.takeovers.observe(site);
        self.count_fencing(site, &before, counts);
        while self.checked < self.takeovers.all.len() {
            self.check_takeover(site, self.checked, counts)?;
            self.checked += 1;
        }
        for observation in site.observations.take() {
            match observation {
                Observation::Applied {
                    broker,
                    term,
                    message,
                } => self.applied(site, broker, term, message),
                Observation::Sent {
                    message,
                    offset,
                    is_ok,
                } => {
                    site.trace.note(format_args!("{observation:?}"));
                    self.check_offset(message, offset, counts)?;
                    if is_ok {
                        self.count(counts, "acknowledged");
                        self.check_acknowledgement(site, message)?;
                    }
                }
                Observation::Pulled { message, offset } => {
                    site.trace.note(format_args!("{observation:?}"));
                    counts.add("pulled");
                    self.pulled.insert(message);
                    self.check_offset(message, offset, counts)?;
                }
            }
        }
        Ok(())
    }

    /// Counts an event. A strict run also counts it as `strict_name`.
    fn count(&self, counts: &mut Counters, name: &str) {
        counts.add(name);
        if self.is_strict {
            counts.add(&format!("strict_{name}"));
        }
    }

    /// Counts the masters that stepped down while only a name server could inform them.
    fn count_fencing(&self, site: &Site, before: &BTreeMap<Machine, usize>, counts: &mut Counters) {
        for master in before.keys().copied() {
            let mut others = site.brokers().filter(|other| *other != master);
            if !self.takeovers.leading.contains_key(&master)
                && site.up_since(master).is_some()
                && others.all(|other| site.link_since(master, other).is_none())
            {
                counts.add("fenced_by_name_server");
            }
        }
    }

    /// Counts a takeover by its kind, and checks that a new log was allowed to begin.
    fn check_takeover(&self, site: &Site, index: usize, counts: &mut Counters) -> Verdict {
        let (earlier, takeover) = (&self.takeovers.all[..index], &self.takeovers.all[index]);
        let Some(previous) = earlier.iter().rfind(|other| other.leads_to(&takeover.log)) else {
            counts.add(if index == 0 {
                "first_logs"
            } else {
                "second_logs"
            });
            return self.check_new_log(site, index);
        };
        let old_master = takeover.replicas.get(&previous.directory);
        self.count(
            counts,
            match old_master.map(|replica| replica.standing) {
                _ if previous.directory == takeover.directory => "master_restarts",
                Some(Standing::Reachable) => "handovers",
                _ => "promotions_without_master",
            },
        );
        for replica in takeover.replicas.values() {
            if let Standing::Waived(exception) = replica.standing {
                counts.add(&format!("waived_{}", exception.name()));
            }
        }
        Ok(())
    }

    /// An empty master may begin a log only if a name server knows no replica with data.
    fn check_new_log(&self, site: &Site, index: usize) -> Verdict {
        let takeover = &self.takeovers.all[index];
        if self.is_strict && index > 0 {
            return violated(NO_LOSS, format!("second log {}", describe(takeover)));
        }
        let master = takeover.broker;
        let has_asked = self.takeovers.saw_name_server.contains(&master);
        let lasts = |since| has_lasted(site, since, REACHABLE_AFTER_MS);
        let log_of = |broker| site.directory(broker).and_then(|directory| directory.log());
        // A recovery also begins a log, and keeps the messages.
        let kept = log_of(master).map(|log| log.messages).unwrap_or_default();
        let missing = &self.acknowledged - &kept;
        for broker in site.brokers().filter(|broker| *broker != master) {
            let has_data = log_of(broker).is_some_and(|log| !log.messages.is_disjoint(&missing));
            let why = if !has_asked && site.up_since(master).is_some() {
                "it has not reached any name server"
            } else if lasts(site.up_since(broker))
                && lasts(site.share_name_server_since(master, broker))
            {
                "both reach the same name server"
            } else {
                continue;
            };
            if has_data {
                let (takeover, broker) = (describe(takeover), name(broker));
                let evidence =
                    format!("new log {takeover}: {broker} has acknowledged messages, and {why}");
                return violated(NO_LOSS, evidence);
            }
        }
        Ok(())
    }

    /// Records a message when its master applies it.
    fn applied(&mut self, site: &Site, broker: Machine, term: u64, id: MessageId) {
        if self.stored.contains_key(&id) {
            return;
        }
        let all = &self.takeovers.all;
        let of_term = (0..all.len()).filter(|index| all[*index].term == term);
        let Some(takeover) = of_term.max_by_key(|index| all[*index].broker == broker) else {
            return;
        };
        let rival = |(other, index): (&Machine, &usize)| {
            let since = site.share_name_server_since(broker, *other)?;
            let bound_ms = since.max(all[*index].at_ms).max(all[takeover].at_ms) + TWO_MASTERS_MS;
            let is_rival = *index != takeover && all[*index].log.name == all[takeover].log.name;
            (is_rival && bound_ms < site.now_ms).then_some((*index, bound_ms))
        };
        let rivals = self.takeovers.leading.iter().filter_map(rival);
        self.rivals.insert(id, rivals.collect());
        let stored = Stored {
            id,
            takeover,
            at_ms: site.now_ms,
            directories: directories(site).collect(),
        };
        self.stored.insert(id, stored);
    }

    fn check_offset(&mut self, id: MessageId, offset: i64, counts: &mut Counters) -> Verdict {
        let Some(message) = self.stored.get(&id) else {
            let evidence = format!("no master has committed message {id} at offset {offset}");
            return violated("I-2 a client sees only committed messages", evidence);
        };
        let messages = self.offsets.entry(offset).or_default();
        if !messages.insert(id) {
            return Ok(());
        }
        let others = Vec::from_iter(messages.iter().copied().filter(|other| *other != id));
        for other in others.iter().map(|other| &self.stored[other]) {
            let allowed = allowed_reuse(&self.takeovers.all, message, other);
            let Some(exception) = allowed.filter(|_| !self.is_strict) else {
                let (first, second) = (self.describe(other), self.describe(message));
                let evidence = format!("offset {offset} has {first}\nand {second}");
                return violated(UNIQUE_OFFSETS, evidence);
            };
            counts.mark(&exception.reuse_counter());
        }
        Ok(())
    }

    fn check_acknowledgement(&mut self, site: &Site, id: MessageId) -> Verdict {
        self.acknowledged.insert(id);
        if let Some(message) = self.stored.get_mut(&id) {
            message.directories.extend(directories(site));
        }
        let (message, all) = (&self.stored[&id], &self.takeovers.all);
        let master = &all[message.takeover];
        for (rival, bound_ms) in &self.rivals[&id] {
            let last = self.last_acknowledged.get(rival);
            let acknowledges = last.is_some_and(|last| self.stored[last].at_ms > *bound_ms);
            if acknowledges || all[*rival].term > master.term {
                let (message, rival) = (self.describe(message), describe(&all[*rival]));
                let since_ms = bound_ms - TWO_MASTERS_MS;
                let evidence = format!(
                    "SEND_OK for {message}\nalthough its master has shared a name server since \
                     {since_ms} ms with the master of the takeover {rival}"
                );
                return violated(ONE_MASTER, evidence);
            }
        }
        if self
            .last_acknowledged
            .insert(message.takeover, id)
            .is_some()
        {
            return Ok(());
        }
        // A master's first acknowledgement commits the group to its log. Checking it now keeps a
        // later exception from hiding a violation.
        let earlier = self.acknowledged.iter().map(|id| &self.stored[id]);
        let earlier = earlier.filter(|sent| sent.at_ms < master.at_ms);
        for message in earlier.filter(|sent| all[sent.takeover].term <= master.term) {
            self.check_survival(message, &master.log)?;
        }
        Ok(())
    }

    /// Returns the exception under which `log` lacks `message`, or `None` if it has the message.
    fn check_survival(&self, message: &Stored, log: &Log) -> Result<Option<Exception>, Violation> {
        if log.messages.contains(&message.id) {
            return Ok(None);
        }
        let allowed = allowed_loss(&self.takeovers.all, message, log).filter(|_| !self.is_strict);
        if allowed.is_none() {
            let mut evidence = format!("lost {}", self.describe(message));
            let master = &self.takeovers.all[message.takeover];
            let ancestors = self
                .takeovers
                .all
                .iter()
                .filter(|other| other.leads_to(log));
            for takeover in ancestors.filter(|other| !other.leads_to(&master.log)) {
                let holders = takeover.holders(message.id);
                let holders = Vec::from_iter(holders.map(|(_, replica)| name(replica.broker)));
                evidence += &format!(
                    "\nheld by {holders:?} at the takeover {}",
                    describe(takeover)
                );
            }
            violated(NO_LOSS, evidence)?;
        }
        Ok(allowed)
    }

    /// Returns a master that has acknowledged a message stored after `since_ms`, if no other master
    /// of its log remains. Also returns that message.
    pub fn serving_master(&self, since_ms: u64) -> Option<(Machine, MessageId)> {
        let Takeovers { all, leading, .. } = &self.takeovers;
        let serves = |(master, index): (&Machine, &usize)| {
            let last = *self.last_acknowledged.get(index)?;
            let rivals = leading.values();
            let rivals = rivals.filter(|other| all[**other].log.name == all[*index].log.name);
            (self.stored[&last].at_ms > since_ms && rivals.count() == 1).then_some((*master, last))
        };
        leading.iter().filter_map(serves).max_by_key(|(_, id)| *id)
    }

    /// Returns whether the consumer has received a message that was stored after `since_ms`.
    pub fn has_consumed_since(&self, since_ms: u64) -> bool {
        let last = self.pulled.last();
        last.is_some_and(|last| self.stored[last].at_ms > since_ms)
    }

    /// Checks the log of the final master against all acknowledged messages.
    pub fn finish(&self, site: &Site, log: &Log, counts: &mut Counters) -> Verdict {
        let all = &self.takeovers.all;
        // A consumer that has followed an abandoned master has offsets that mean nothing here. In
        // a strict run, even that consumer must receive every acknowledged message.
        let is_linear = self.is_strict
            || all
                .iter()
                .all(|other| other.leads_to(log) && !other.has_stand_in);
        let consumed_ms = self.pulled.iter().map(|id| self.stored[id].at_ms).max();
        let survivors = Vec::from_iter(
            site.brokers()
                .filter_map(|broker| site.directory(broker)?.log()),
        );
        for message in self.acknowledged.iter().map(|id| &self.stored[id]) {
            let exception = match !self.is_strict && is_destroyed(all, message, log, &survivors) {
                true if all[message.takeover].log.name == log.name => Some(Exception::Wiped),
                _ => self.check_survival(message, log)?,
            };
            if let Some(exception) = exception {
                counts.add("lost");
                counts.mark(&exception.loss_counter());
                counts.mark("seeds_with_losses");
            } else if is_linear
                && Some(message.at_ms) < consumed_ms
                && !self.pulled.contains(&message.id)
            {
                let evidence = format!("the consumer skipped {}", self.describe(message));
                return violated(UNIQUE_OFFSETS, evidence);
            }
        }
        if is_linear {
            counts.mark("seeds_with_checked_consumer");
        }
        Ok(())
    }

    fn describe(&self, message: &Stored) -> String {
        let takeover = describe(&self.takeovers.all[message.takeover]);
        let Stored { id, at_ms, .. } = message;
        format!("message {id}, stored at {at_ms} ms after the takeover {takeover}")
    }
}

fn directories(site: &Site) -> impl Iterator<Item = DirectoryId> {
    site.servers.iter().filter_map(|server| server.directory)
}
