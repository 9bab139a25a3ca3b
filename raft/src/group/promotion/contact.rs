//! A slave's contact with its master, and the durable record of losing it.
//!
//! A slave that was in sync when its master stopped responding lacks at most the last few seconds
//! of the log. It records that in the file `lost-master`, which allows a takeover without the
//! master. A slave that was down or behind at the time has no record, because it cannot determine
//! what it lacks.
//!
//! A master that restarts waits 30 s for its slaves before it may acknowledge without them. The
//! record therefore stays valid only while the slave keeps running, apart from shorter
//! interruptions.

use std::time::Duration;

use quorumlog_runtime::env::Clock;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

use crate::group::health::progress::CommitHistory;
use crate::thresholds::LAG_MAX;
use crate::types::EntryId;

/// Longest time in milliseconds for which a [`LossRecord`] stays valid without a renewal.
const ABSENCE_MAX_MS: u64 = 25_000;
/// Interval between the renewals of a [`LossRecord`], in milliseconds.
const RENEWAL_MS: u64 = 3000;

/// The record that the master of `term` stopped responding, and had not returned by the given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LossRecord {
    pub term: u64,
    /// The system time, in Unix milliseconds.
    pub wall_ms: u64,
    /// The time since the machine booted, in milliseconds.
    pub boot_ms: u64,
}

impl LossRecord {
    pub fn now(term: u64, clock: &dyn Clock) -> LossRecord {
        LossRecord {
            term,
            wall_ms: clock.wall_ms().cast_unsigned(),
            boot_ms: clock.boot_ms().cast_unsigned(),
        }
    }

    /// Returns the age in milliseconds by the less favourable clock. The system time can step, and
    /// the other clock restarts with the machine.
    fn age_ms(self, now: LossRecord) -> u64 {
        now.wall_ms
            .abs_diff(self.wall_ms)
            .max(now.boot_ms.wrapping_sub(self.boot_ms))
    }

    /// Returns the record to keep at `now`, or `None` if the master may have returned unnoticed.
    pub fn renewed(self, now: LossRecord) -> Option<LossRecord> {
        match self.age_ms(now) {
            ..RENEWAL_MS => Some(self),
            RENEWAL_MS..ABSENCE_MAX_MS => Some(now),
            _ => sabotage::on(Sabotage::LossRecordKept).then_some(now),
        }
    }
}

/// Detects a suspension of this process, during which its master may have continued alone.
#[derive(Debug, Default)]
pub(super) struct Suspension {
    last_run_ms: Option<u64>,
    resumed_ms: Option<u64>,
}

impl Suspension {
    /// Returns the `state` to act on at the uptime `boot_ms`. After a suspension, the slave counts
    /// as behind until it has been in sync after reading the old requests in its socket.
    pub fn correct(&mut self, state: State, boot_ms: u64) -> State {
        let since = |earlier_ms: u64| boot_ms.saturating_sub(earlier_ms);
        if self.last_run_ms.replace(boot_ms).map(since) >= Some(ABSENCE_MAX_MS) {
            self.resumed_ms = Some(boot_ms);
        }
        self.resumed_ms
            .take_if(|at| state == State::InSync && since(*at) >= LAG_MAX.as_millis() as u64);
        self.resumed_ms.map_or(state, |_| State::Behind)
    }
}

/// The requests that this process has received from its latest master.
#[derive(Debug, Default)]
pub(super) struct Contact {
    /// The master's term, or 0 if no master has contacted this process.
    term: u64,
    /// The time of the last request, or `None` if the connection has closed since.
    heard: Option<Instant>,
    /// The commit indexes of that master.
    commits: CommitHistory,
}

/// The state of a slave's contact with its master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// No master has contacted this process.
    Unknown,
    Behind,
    InSync,
    /// The master is unreachable, and the slave was behind.
    LostBehind,
    /// The master of this term stopped responding while the slave was in sync.
    LostInSync(u64),
}

impl Contact {
    /// Records a request from the master of `term`, with that master's commit index.
    pub fn record(&mut self, term: u64, committed: Option<u64>, now: Instant) {
        if term < self.term {
            return;
        }
        if term > self.term {
            self.commits = CommitHistory::default();
        }
        (self.term, self.heard) = (term, Some(now));
        self.commits.record(committed.unwrap_or_default(), now);
    }

    pub fn disconnected(&mut self) {
        self.heard = None;
    }

    /// Returns the state of a slave whose log ends with `last`. The master counts as lost after
    /// `timeout` without a request.
    pub fn state(&self, last: Option<EntryId>, timeout: Duration, now: Instant) -> State {
        let Some(committed) = self.commits.oldest_within_lag() else {
            return State::Unknown;
        };
        let in_sync = last.is_some_and(|last| last.term == self.term && last.index >= committed);
        match (self.heard.is_some_and(|at| now - at < timeout), in_sync) {
            (true, true) => State::InSync,
            (true, false) => State::Behind,
            (false, true) => State::LostInSync(self.term),
            (false, false) => State::LostBehind,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(300);

    #[test]
    fn only_a_slave_with_the_recent_commits_of_its_master_is_in_sync() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut contact = Contact::default();
        assert_eq!(contact.state(None, TIMEOUT, start), State::Unknown);
        // The master of term 5 commits one entry per millisecond.
        for ms in (0..=5000).step_by(50) {
            contact.record(5, Some(ms), at(ms));
        }
        contact.record(3, Some(9000), at(5200));
        for ((term, index), ms, expected) in [
            ((5, 5000), 5100, State::InSync),
            ((5, 2050), 5100, State::InSync),
            ((5, 1900), 5100, State::Behind),
            ((3, 5000), 5100, State::Behind),
            ((5, 2050), 5300, State::LostInSync(5)),
            ((5, 2050), 60_000, State::LostInSync(5)),
            ((5, 1900), 60_000, State::LostBehind),
        ] {
            let state = contact.state(Some(EntryId { term, index }), TIMEOUT, at(ms));
            assert_eq!(state, expected, "{term}/{index} at {ms} ms");
        }
    }

    #[test]
    fn a_closed_connection_counts_immediately_and_a_new_term_starts_afresh() {
        let now = Instant::now();
        let last = Some(EntryId { term: 5, index: 9 });
        let mut contact = Contact::default();
        contact.record(5, Some(9), now);
        contact.disconnected();
        assert_eq!(contact.state(last, TIMEOUT, now), State::LostInSync(5));
        contact.record(7, None, now);
        contact.disconnected();
        assert_eq!(contact.state(last, TIMEOUT, now), State::LostBehind);
    }

    #[test]
    fn a_suspended_slave_has_no_loss_record_until_it_is_in_sync_again() {
        use State::*;
        let mut suspension = Suspension::default();
        for (second, state, corrected) in [
            (100, InSync, InSync),
            (200, InSync, Behind),
            (204, LostInSync(1), Behind),
            (205, InSync, InSync),
            (206, LostInSync(1), LostInSync(1)),
        ] {
            assert_eq!(
                suspension.correct(state, second * 1000),
                corrected,
                "{second}"
            );
        }
    }

    #[test]
    fn a_loss_record_expires_by_either_clock() {
        let at = |wall: u64, boot: u64| LossRecord {
            term: 1,
            wall_ms: wall * 1000,
            boot_ms: boot * 1000,
        };
        for (now, kept) in [
            (at(901, 101), Some(at(900, 100))),
            (at(924, 124), Some(at(924, 124))),
            (at(925, 101), None),
            (at(901, 125), None),
            (at(910, 5), None),
        ] {
            assert_eq!(at(900, 100).renewed(now), kept, "{now:?}");
        }
    }
}
