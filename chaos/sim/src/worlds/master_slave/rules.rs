//! The rules that decide whether a loss or a reused offset is allowed. They are pure functions of
//! the recorded ground truth.
//!
//! Every time a broker becomes master, the simulation records a [`Takeover`]: what each directory
//! held, and whether the new master could reach it. A log *descends from* a takeover if it has an
//! entry of the takeover's term. An acknowledged message can be missing from a log only if the log
//! descends from a takeover that was entitled to proceed without every copy of the message.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_raft::log::base_name;

use super::clients::MessageId;
use super::plan::Machine;
use super::site::{DirectoryId, Log};

/// A documented reason why a broker may become master without a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exception {
    /// The operator destroyed every directory that held the message.
    Wiped,
    /// The replica was the master, and a reachable slave was running when it lost that master.
    LostMaster,
    /// The replica joined the old master after all reachable slaves had lost that master.
    JoinedLostMaster,
    /// A copy of the replica's directory answered in its place.
    CopiedDirectory,
    /// A restarted master that acknowledges without slaves waited for 30 s.
    Timeout,
    /// The operator passed `--alone`.
    Alone,
    /// The operator recovered the group from another directory or from a backup.
    Recovered,
    /// An empty master started a second log, because no replica with data was registered.
    SecondLog,
}

impl Exception {
    /// Returns the counter of the seeds in which the exception excuses a loss.
    pub fn loss_counter(self) -> String {
        format!("seeds_lost_{}", self.name())
    }

    /// Returns the counter of the seeds in which the exception excuses a reused offset.
    pub fn reuse_counter(self) -> String {
        format!("seeds_reused_{}", self.name())
    }

    /// Returns the name of the exception in coverage counters.
    pub fn name(self) -> &'static str {
        match self {
            Exception::Wiped => "wiped",
            Exception::LostMaster => "lost_master",
            Exception::JoinedLostMaster => "joined_lost_master",
            Exception::CopiedDirectory => "copied_directory",
            Exception::Timeout => "timeout",
            Exception::Alone => "alone",
            Exception::Recovered => "recovered",
            Exception::SecondLog => "second_log",
        }
    }
}

/// Relation of a directory to a broker that becomes master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The directory is the new master's own, or its process was reachable.
    Reachable,
    /// The directory was unreachable, and the new master was entitled to proceed without it.
    Waived(Exception),
    /// The directory was unreachable, and the new master should have waited for it.
    Unreachable,
}

/// A directory with data, at the time of a takeover.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub broker: Machine,
    pub standing: Standing,
    pub log: Log,
}

/// The start of a master's term.
#[derive(Clone, Debug)]
pub(super) struct Takeover {
    pub at_ms: u64,
    pub broker: Machine,
    pub directory: DirectoryId,
    pub term: u64,
    /// The new master's log. Its terms include `term`.
    pub log: Log,
    /// Whether the master's configuration lets it return `SEND_OK` without a slave.
    pub acknowledges_alone: bool,
    /// Whether a reachable directory had a copy, or an original, that was not reachable. The
    /// protocol cannot detect that such a directory is out of date.
    pub has_stand_in: bool,
    /// All directories with entries of the same log.
    pub replicas: BTreeMap<DirectoryId, Replica>,
}

/// A message that a master has committed.
#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub id: MessageId,
    /// Index of the takeover in whose term the message was stored.
    pub takeover: usize,
    pub at_ms: u64,
    /// The directories that existed when the message was stored or acknowledged.
    pub directories: BTreeSet<DirectoryId>,
}

impl Takeover {
    /// Returns whether `log` descends from this takeover.
    pub fn leads_to(&self, log: &Log) -> bool {
        self.log.name == log.name && log.terms.contains(&self.term)
    }

    /// Returns the exception under which this takeover could proceed without any copy of `message`,
    /// which the earlier takeover `master` stored before or after this one.
    fn may_lack(&self, message: &Stored, master: &Takeover) -> Option<Exception> {
        // A directory that is not listed was destroyed or empty.
        let waiver = |directory: &DirectoryId| match self.replicas.get(directory) {
            None => Some(Exception::Wiped),
            Some(replica) => match replica.standing {
                Standing::Waived(exception) => Some(exception),
                Standing::Reachable | Standing::Unreachable => None,
            },
        };
        let mut slaves = message.directories.iter();
        if !master.acknowledges_alone
            && !slaves.any(|slave| *slave != master.directory && waiver(slave).is_some())
        {
            // Every slave that can have confirmed the message was consulted.
            return None;
        }
        let holders = self.holders(message.id).map(|(directory, _)| directory);
        let waivers = holders.chain([&master.directory]).map(waiver);
        waivers.collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// Returns the exception under which this takeover could proceed without learning of the
    /// earlier takeover `rival`.
    fn may_ignore(&self, rival: &Takeover) -> Option<Exception> {
        let informed = self.replicas.values();
        let mut informed = informed.filter(|replica| rival.leads_to(&replica.log));
        informed.find_map(|replica| match replica.standing {
            Standing::Waived(exception) => Some(exception),
            Standing::Reachable | Standing::Unreachable => None,
        })
    }

    /// Returns the replicas that held a message at the time of this takeover.
    pub fn holders(&self, message: MessageId) -> impl Iterator<Item = (&DirectoryId, &Replica)> {
        let replicas = self.replicas.iter();
        replicas.filter(move |(_, replica)| replica.log.messages.contains(&message))
    }
}

/// Returns the exception that allows `log` to lack an acknowledged message, or `None` if the loss
/// is a violation. `takeovers` are in the order of time.
pub(super) fn allowed_loss(
    takeovers: &[Takeover],
    message: &Stored,
    log: &Log,
) -> Option<Exception> {
    let master = &takeovers[message.takeover];
    if base_name(&master.log.name) != base_name(&log.name) {
        return Some(Exception::SecondLog);
    }
    if master.log.name != log.name {
        return Some(Exception::Recovered);
    }
    let lacks = |takeover: &Takeover| {
        takeover.log.name == log.name
            && !takeover.leads_to(&master.log)
            && !takeover.log.messages.contains(&message.id)
    };
    let allows = |index: usize| {
        let rival = &takeovers[index];
        if index > message.takeover {
            return rival.may_lack(message, master);
        }
        // The master that stored the message came later, so its own history must explain why it
        // does not descend from the rival.
        let later = takeovers[index + 1..=message.takeover].iter();
        let mut own = later.filter(|takeover| takeover.leads_to(&master.log));
        own.find_map(|takeover| takeover.may_ignore(rival))
    };
    let rivals = || (0..takeovers.len()).filter(|index| lacks(&takeovers[*index]));
    let ancestors = || rivals().filter(|index| takeovers[*index].leads_to(log));
    ancestors().find_map(allows).or_else(|| {
        // A takeover that was later abandoned can have truncated every copy of the message.
        let first = ancestors().find(|index| takeovers[*index].at_ms > message.at_ms)?;
        let is_gone = takeovers[first].holders(message.id).next().is_none();
        let mut earlier = rivals().take_while(|index| is_gone && *index < first);
        earlier.find_map(allows)
    })
}

/// Returns whether an acknowledged message was lost with the latest master's whole term: the
/// operator destroyed every holder, and `log` belongs to an earlier master that was never replaced.
/// `survivors` are the logs of all remaining directories.
pub(super) fn is_destroyed(
    takeovers: &[Takeover],
    message: &Stored,
    log: &Log,
    survivors: &[Log],
) -> bool {
    let master = &takeovers[message.takeover];
    // Only a later term can make a replica truncate the message.
    let mut others = takeovers.iter().filter(|other| other.log.name == log.name);
    others.all(|other| other.term <= master.term)
        && !survivors.iter().any(|survivor| master.leads_to(survivor))
}

/// Returns the exception that allows two messages to have the same queue offset, or `None` if that
/// is a violation.
pub(super) fn allowed_reuse(takeovers: &[Takeover], a: &Stored, b: &Stored) -> Option<Exception> {
    let (a, b) = (&takeovers[a.takeover].log, &takeovers[b.takeover].log);
    if a.name != b.name {
        // A recovery never reuses an offset.
        return (base_name(&a.name) != base_name(&b.name)).then_some(Exception::SecondLog);
    }
    let mut forks = takeovers
        .iter()
        .filter(|other| other.leads_to(a) != other.leads_to(b));
    let is_hidden = forks.any(|takeover| takeover.has_stand_in);
    is_hidden.then_some(Exception::CopiedDirectory)
}

#[cfg(test)]
mod tests {
    use super::Exception::*;
    use super::Standing::*;
    use super::*;

    const MESSAGE: MessageId = 7;

    fn log(terms: &[u64], has_message: bool) -> Log {
        Log {
            terms: terms.iter().copied().collect(),
            messages: has_message.then_some(MESSAGE).into_iter().collect(),
            ..Log::default()
        }
    }

    /// Returns a takeover by `directory` whose log has `terms` and lacks the message.
    fn takeover(
        directory: DirectoryId,
        terms: &[u64],
        others: &[(DirectoryId, Standing, Log)],
    ) -> Takeover {
        let own = (directory, Reachable, log(terms, false));
        let replica = |(broker, standing, log)| {
            let replica = Replica {
                broker,
                standing,
                log,
            };
            (broker, replica)
        };
        let term = terms[terms.len() - 1];
        Takeover {
            at_ms: term * 1000,
            broker: directory,
            directory,
            term,
            log: log(terms, false),
            acknowledges_alone: false,
            has_stand_in: false,
            replicas: others.iter().cloned().chain([own]).map(replica).collect(),
        }
    }

    fn stored(takeover: usize) -> Stored {
        Stored {
            id: MESSAGE,
            takeover,
            at_ms: 1500,
            directories: [0, 1, 2].into(),
        }
    }

    /// Directory 0 is the master, directory 1 is promoted, and directory 2 is another slave.
    #[test]
    fn a_promotion_may_lack_a_message_only_if_every_copy_is_waived() {
        let (lost, alone) = (Waived(LostMaster), Waived(Alone));
        for (acknowledges_alone, master, slave, allowed) in [
            (false, Some(lost), Some((Reachable, true)), None),
            (false, Some(lost), Some((Unreachable, true)), None),
            (false, Some(lost), Some((alone, true)), Some(Alone)),
            (false, Some(Reachable), Some((alone, true)), None),
            (false, Some(lost), None, Some(LostMaster)),
            (false, None, None, Some(Wiped)),
            // The master acknowledged without a slave.
            (false, Some(lost), Some((Reachable, false)), None),
            (true, Some(lost), Some((Reachable, false)), Some(LostMaster)),
            (true, Some(Unreachable), Some((Reachable, false)), None),
            (true, Some(lost), Some((Reachable, true)), None),
        ] {
            let first = Takeover {
                acknowledges_alone,
                ..takeover(0, &[1], &[])
            };
            let old = master.map(|standing| (0, standing, log(&[1], true)));
            let other = slave.map(|(standing, has)| (2, standing, log(&[1], has)));
            let others: Vec<_> = old.into_iter().chain(other).collect();
            let takeovers = [first, takeover(1, &[1, 2], &others)];
            let verdict = allowed_loss(&takeovers, &stored(0), &log(&[1, 2], false));
            assert_eq!(verdict, allowed, "{master:?} {slave:?}");
            // The exception does not cover a log that does not descend from the promotion.
            assert_eq!(
                allowed_loss(&takeovers, &stored(0), &log(&[1], false)),
                None
            );
        }
    }

    #[test]
    fn a_replaced_master_may_restart_and_lose_messages_only_under_an_exception() {
        for (successor, allowed) in [
            (Reachable, None),
            (Unreachable, None),
            (Waived(Timeout), Some(Timeout)),
        ] {
            let takeovers = [
                takeover(0, &[1], &[]),
                takeover(1, &[1, 3], &[(0, Waived(LostMaster), log(&[1], false))]),
                takeover(0, &[1, 2], &[(1, successor, log(&[1, 3], false))]),
            ];
            let verdict = allowed_loss(&takeovers, &stored(2), &log(&[1, 3], false));
            assert_eq!(verdict, allowed);
        }
    }

    #[test]
    fn a_term_is_destroyed_only_without_a_survivor_and_without_a_later_term() {
        let mut takeovers = vec![takeover(0, &[1], &[]), takeover(1, &[1, 2], &[])];
        let old = log(&[1], false);
        let verdict = |takeovers: &[Takeover], other: Log| {
            is_destroyed(takeovers, &stored(1), &old, &[old.clone(), other])
        };
        assert!(verdict(&takeovers, log(&[1], false)));
        assert!(!verdict(&takeovers, log(&[1, 2], true)));
        takeovers.push(takeover(0, &[1, 3], &[]));
        assert!(!verdict(&takeovers, log(&[1], false)));
    }

    #[test]
    fn only_a_second_log_or_a_copied_directory_may_reuse_an_offset() {
        let mut takeovers = [takeover(0, &[1], &[]), takeover(1, &[1, 2], &[])];
        let verdict = |takeovers: &[Takeover]| allowed_reuse(takeovers, &stored(0), &stored(1));
        takeovers[0].has_stand_in = true;
        assert_eq!(verdict(&takeovers), None);
        takeovers[1].has_stand_in = true;
        assert_eq!(verdict(&takeovers), Some(CopiedDirectory));
        takeovers[1].log.name = "second".to_string();
        assert_eq!(verdict(&takeovers), Some(SecondLog));
        takeovers[1].log.name = ".recovered-5".to_string();
        assert_eq!(verdict(&takeovers), None);
    }
}
