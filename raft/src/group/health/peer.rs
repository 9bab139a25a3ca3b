//! A leader's judgement of one peer. It is computed on demand, so that the gate does not react late.

use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::log::Log;
use crate::peer::Link;
use crate::thresholds::{NEAR_BYTES, REACHES_WITHIN, RESPONDS_WITHIN};

/// The state of a peer, as the leader of one term sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerHealth {
    pub contact: Contact,
    /// The age of the latest request that the peer has answered in this term, or [`Duration::MAX`].
    pub silence: Duration,
    pub replication: Replication,
    /// Whether the peer has rejected an entry, for example because its disk is full, and has not
    /// stored that entry since.
    pub rejects: bool,
    /// The bytes of the leader's log that the peer has not acknowledged.
    pub lag: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    Responds,
    /// The peer is connected, but has not responded for [`RESPONDS_WITHIN`] or a longer lease.
    Silent,
    Down,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replication {
    KeepsUp,
    /// The peer needs too long for the committed entries that it lacks.
    Behind,
    /// The peer has stored none of the entries that wait for it.
    Stalled,
}

/// The observations on one link.
#[derive(Clone, Copy, Debug, Default)]
struct Measurements {
    is_connected: bool,
    silence: Duration,
    is_stalled: bool,
    rejects: bool,
    lag: u64,
    lacks_committed: bool,
    /// The bytes per second at which the peer last stored a large amount, or 0.
    rate: f64,
}

impl PeerHealth {
    /// Evaluates the peer of `link`, for this node as the leader of `term` with this `lease`.
    pub fn of(link: &Link, log: &Log, term: u64, lease: Duration) -> PeerHealth {
        let matched = link.matched(term).unwrap_or_default();
        let grant = link.lease_grant(term);
        // A response to a request without entries states no position.
        let has_all = log.appended().is_none_or(|id| matched.index >= id.index);
        let rate = link.activity.lock().rate.unwrap_or_default();
        let measurements = Measurements {
            is_connected: link.connected_at().is_some(),
            silence: grant.map_or(Duration::MAX, |grant| grant.sent.elapsed()),
            is_stalled: link.is_stalled(term),
            rejects: link.is_rejecting(term),
            lag: match has_all {
                true => 0,
                false => log.end_position().saturating_sub(matched.end),
            },
            lacks_committed: log.committed().is_some_and(|id| matched.index < id.index),
            rate,
        };
        measurements.judge(lease)
    }

    /// Returns whether the peer's delays show its speed. A brief reconnection does not interrupt that
    /// measurement, because lossy links cause both.
    pub fn is_measurable(&self) -> bool {
        self.silence < RESPONDS_WITHIN && !self.rejects
    }
}

impl Measurements {
    fn judge(self, lease: Duration) -> PeerHealth {
        let is_recent = self.silence < RESPONDS_WITHIN && !sabotage::on(Sabotage::LateVoterMissing);
        let contact = match self.is_connected {
            false => Contact::Down,
            true if is_recent || self.silence < lease => Contact::Responds,
            true => Contact::Silent,
        };
        // Uncommitted entries make every peer lag. That is load, and no shortage of replicas.
        let is_behind = self.lacks_committed
            && self.lag > NEAR_BYTES
            && self.lag as f64 > self.rate * REACHES_WITHIN.as_secs_f64();
        let replication = if self.is_stalled && !sabotage::on(Sabotage::StalledVoterCounts) {
            Replication::Stalled
        } else if is_behind && !sabotage::on(Sabotage::RefillingVoterCounts) {
            Replication::Behind
        } else {
            Replication::KeepsUp
        };
        PeerHealth {
            contact,
            silence: self.silence,
            replication,
            rejects: self.rejects,
            lag: self.lag,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connected_peer_counts_for_a_second_or_a_longer_lease() {
        for (is_connected, age_ms, lease_ms, expected) in [
            (true, 299, 300, Contact::Responds),
            (true, 999, 300, Contact::Responds),
            (true, 1000, 300, Contact::Silent),
            (true, 2999, 3000, Contact::Responds),
            (true, 3000, 3000, Contact::Silent),
            (false, 0, 300, Contact::Down),
        ] {
            let [silence, lease] = [age_ms, lease_ms].map(Duration::from_millis);
            let measurements = Measurements {
                is_connected,
                silence,
                ..Measurements::default()
            };
            let found = measurements.judge(lease).contact;
            assert_eq!(found, expected, "a response after {silence:?}");
        }
    }

    #[test]
    fn a_peer_is_behind_if_it_lacks_committed_entries_and_cannot_reach_the_end_in_time() {
        for (lag, rate, lacks_committed, is_stalled, expected) in [
            (NEAR_BYTES, 0.0, true, false, Replication::KeepsUp),
            (5_000_000, 5e6, true, false, Replication::KeepsUp),
            (5_000_000, 4e6, false, false, Replication::KeepsUp),
            (5_000_000, 4e6, true, false, Replication::Behind),
            (5_000_000, 4e6, true, true, Replication::Stalled),
        ] {
            let measurements = Measurements {
                lag,
                rate,
                lacks_committed,
                is_stalled,
                ..Measurements::default()
            };
            let found = measurements.judge(Duration::ZERO).replication;
            assert_eq!(found, expected, "{measurements:?}");
        }
    }
}
