//! Decides the steps that move a topic between a RocketMQ group and a quorumlog group without
//! reordering a key. This module does no I/O.
//!
//! The source first rejects all sends. The destination opens only after every consumer group has
//! consumed the source's queues, and no route offers them. At most one group accepts sends at any
//! time, so the order does not depend on when a client refreshes its route. Each step follows from
//! the state of the servers alone, so a move can be interrupted, repeated and reversed.
//!
//! Neither broker enforces a topic's `perm` for remoting sends. RocketMQ rejects a send only if the
//! broker is read-only and the topic has `order=true` (`AbstractSendMessageProcessor.msgCheck`).
//! quorumlog rejects a send if the topic has no write queues. Only its leader makes that check, so
//! a lagging node cannot accept a send.
//!
//! A send that has passed that check is assumed to be stored within the quiet time, or never.
//!
//! If further groups have the topic, [`pin`] keeps their keys in place.

use std::ops::Range;
use std::time::Duration;

use super::evidence::{Consumption, Queues};
use super::pin::{self, Listing, Pin, PinError, Place};

/// The settings of one RocketMQ replica that decide whether it accepts the sends of a topic.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplicaFence {
    /// Whether the topic has `order=true`.
    pub is_marked: bool,
    /// Whether `brokerPermission` lacks the write bit.
    pub is_read_only: bool,
}

impl ReplicaFence {
    /// Returns whether the replica rejects the topic's sends.
    pub fn holds(&self) -> bool {
        self.is_marked && self.is_read_only
    }
}

/// The observed state of one topic.
#[derive(Debug, Default)]
pub(super) struct Handover {
    pub old_name: String,
    pub new_name: String,
    /// The number of write queues in the old group.
    pub queues: i32,
    /// The registered replicas of the old group, with the leader first.
    pub old: Vec<ReplicaFence>,
    /// The number of `dLegerPeers` of the old group, or 0 in other modes.
    pub old_peers: usize,
    /// Whether the old group takes `order` only from `ORDER_TOPIC_CONFIG`.
    pub is_version_4: bool,
    /// Whether the new group has the topic.
    pub is_copied: bool,
    /// Whether the topic has write queues in the new group.
    pub is_new_open: bool,
    /// Whether any route lacks the new group altogether.
    pub is_new_unlisted: bool,
    /// The write queues at each name server.
    pub listings: Vec<Listing>,
    /// Whether the source has rejected sends for the quiet time, and all its sends are consumed.
    pub is_drained: bool,
}

/// The next action for a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HandoverStep {
    /// Store the list of write queues at the name servers.
    Pin,
    /// Set `order=true` on the replicas of the old group.
    Mark,
    /// Wait for a registration of the new group.
    AwaitRoutes,
    /// Make the source reject sends.
    Close,
    /// Wait until the source has drained.
    AwaitConsumers,
    /// Give the topic its write queues in the new group.
    Open,
    /// The move is complete. On the way back, the old group may accept sends again.
    Done,
}

/// A reason why a topic cannot be moved in order.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandoverError {
    /// Closing one of several groups would move keys between the others.
    #[error(transparent)]
    Pin(#[from] PinError),
    /// Both groups accept sends.
    #[error(
        "both groups accept its sends, so keys may already be out of order. Run this command with \
         --undo, and then without it. Each old group needs a new group of its own"
    )]
    BothOpen,
    /// The new group accepts sends although the old group has not drained.
    #[error(
        "another tool opened it in the new group before the old group had drained, so keys may be \
         out of order. Stop the updates of the topic, and repeat the command"
    )]
    OpenedEarly,
    /// A replica cannot be made read-only.
    #[error(
        "a member of dLegerPeers is not registered, and would accept sends as a later leader. \
         Start all replicas of the old group"
    )]
    MissingReplica,
}

impl Handover {
    /// Returns whether the leader of the old group rejects the topic's sends.
    pub fn is_old_closed(&self) -> bool {
        self.old.first().is_some_and(ReplicaFence::holds)
    }

    /// Returns whether the source rejects the topic's sends under any leader. A follower can lead
    /// between two observations. The source of an undo is the new group.
    pub fn is_fenced(&self, is_undo: bool) -> bool {
        if is_undo {
            !self.is_new_open
        } else {
            self.is_old_closed() && self.old.iter().all(ReplicaFence::holds)
        }
    }

    /// Returns whether the topic has moved, but a replica of the old group would accept its sends.
    /// An undo closes the new group first, so the replicas that it reopens do not count.
    pub fn has_lost_fence(&self) -> bool {
        self.is_new_open && !self.is_fenced(false)
    }

    fn is_offered(&self, broker: &str) -> bool {
        self.listings
            .iter()
            .any(|listing| listing.live.contains(broker))
    }

    /// Returns the list of write queues that the name servers must have.
    pub fn pin(&self, is_undo: bool) -> Result<Pin, HandoverError> {
        let old = (self.old_name.as_str(), !self.is_old_closed());
        let new = (self.new_name.as_str(), self.is_new_open);
        let [(source, is_source_open), (destination, is_destination_open)] =
            if is_undo { [new, old] } else { [old, new] };
        let place = Place {
            source,
            destination,
            queues: self.queues,
            is_source_open,
            is_destination_open,
            needs_entry: self.is_version_4 && !is_undo,
        };
        Ok(pin::decide(&self.listings, place)?)
    }

    /// Returns the next step towards the new group.
    ///
    /// # Errors
    ///
    /// Fails if the order cannot be kept.
    pub fn forward(&self) -> Result<HandoverStep, HandoverError> {
        if !self.is_old_closed() && self.is_new_open {
            return Err(HandoverError::BothOpen);
        }
        // The leader is closed last, so a replica that fails later need not prolong the pause.
        if !self.is_old_closed() && self.old.len() < self.old_peers.max(1) {
            return Err(HandoverError::MissingReplica);
        }
        Ok(if self.pin(false)?.is_due {
            HandoverStep::Pin
        } else if self.old.iter().any(|replica| !replica.is_marked) {
            HandoverStep::Mark
        } else if self.is_new_unlisted {
            HandoverStep::AwaitRoutes
        } else if self.is_offered(&self.old_name) || !self.old.iter().all(ReplicaFence::holds) {
            // A repetition makes RocketMQ register again, which corrects a stale route.
            HandoverStep::Close
        } else if self.is_new_open && self.is_offered(&self.new_name) {
            HandoverStep::Done
        } else if self.is_new_open {
            HandoverStep::AwaitRoutes
        } else if self.is_drained {
            HandoverStep::Open
        } else {
            HandoverStep::AwaitConsumers
        })
    }

    /// Returns the next step back towards the old group.
    pub fn backward(&self) -> Result<HandoverStep, HandoverError> {
        Ok(if self.pin(true)?.is_due {
            HandoverStep::Pin
        } else if self.is_new_open {
            HandoverStep::Close
        } else if self.is_offered(&self.new_name) {
            HandoverStep::AwaitRoutes
        } else if self.is_drained {
            HandoverStep::Done
        } else {
            HandoverStep::AwaitConsumers
        })
    }
}

/// The pause of a topic, as one command has observed it on the way to the new group. One
/// observation cannot show who opened the topic. Keep this state after a failed observation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pause {
    /// The topic has not been seen closed in the new group. An earlier command may have opened it.
    #[default]
    Unknown,
    /// The topic must stay closed in the new group.
    Draining,
    /// The topic has drained, so a request that opens it may be in flight.
    Drained,
}

impl Pause {
    /// Continues with the next observation.
    ///
    /// # Errors
    ///
    /// Fails if the topic has opened before it was seen drained.
    pub fn observe(&mut self, state: &Handover) -> Result<(), HandoverError> {
        *self = match (*self, state.is_new_open) {
            (Pause::Draining, true) => return Err(HandoverError::OpenedEarly),
            (Pause::Drained, _) | (Pause::Unknown, true) => *self,
            _ if state.is_drained => Pause::Drained,
            _ => Pause::Draining,
        };
        Ok(())
    }
}

/// Returns the step to take now, given the next step of each topic.
///
/// One setting closes all topics at RocketMQ, so every topic must be prepared first. A drained
/// topic opens without waiting for the consumers of other topics.
pub(super) fn first_step(steps: &[HandoverStep]) -> HandoverStep {
    use HandoverStep::{AwaitConsumers, AwaitRoutes, Close, Done, Mark, Open, Pin};
    let mut by_priority = [Open, Pin, Mark, AwaitRoutes, Close, AwaitConsumers].into_iter();
    by_priority
        .find(|step| steps.contains(step))
        .unwrap_or(Done)
}

/// One observation of a topic at the leader of the source.
#[derive(Debug)]
pub(super) struct Reading<'a> {
    /// The address of the leader.
    pub leader: &'a str,
    /// The times before the first request and after the last response, on a monotonic clock.
    pub time: Range<Duration>,
    /// The result of [`Handover::is_fenced`].
    pub is_fenced: bool,
    /// Whether the queues showed all messages of the log. It must be read before `queues`.
    pub is_dispatched: bool,
    /// The offsets of the stored messages, by queue id.
    pub queues: &'a Queues,
}

/// A period in which the source has rejected the sends of a topic under one leader. It decides
/// when the topic has drained. Discard it after a failed observation.
#[derive(Debug, Default)]
pub(super) struct QuietPeriod {
    leader: String,
    since: Option<Duration>,
    final_queues: Option<Queues>,
}

impl QuietPeriod {
    /// Continues the period with the next observation, or restarts the period.
    pub fn observe(&mut self, reading: &Reading<'_>, quiet_time: Duration) {
        if !reading.is_fenced || self.leader != reading.leader {
            *self = QuietPeriod {
                leader: reading.leader.to_string(),
                ..QuietPeriod::default()
            };
        }
        if !reading.is_fenced {
            return;
        }
        // The duration of a slow observation must not count as quiet time.
        let since = *self.since.get_or_insert(reading.time.end);
        let is_quiet = reading.time.start > since + quiet_time;
        // The ends are taken once. Otherwise timers that keep falling due would prolong the pause
        // without a limit.
        if self.final_queues.is_none() && is_quiet && reading.is_dispatched {
            self.final_queues = Some(reading.queues.clone());
        }
    }

    /// Returns the queues after the quiet time. They contain all acknowledged sends.
    pub fn final_queues(&self) -> Option<&Queues> {
        self.final_queues.as_ref()
    }

    /// Returns whether each consumer group has consumed the final queues, or is abandoned.
    pub fn is_drained(&self, now: &Consumption, is_abandoned: impl Fn(&str) -> bool) -> bool {
        self.final_queues().is_some_and(|queues| {
            now.lag(queues)
                .keys()
                .all(|reader| is_abandoned(&reader.group))
        })
    }
}

#[cfg(test)]
mod tests;
