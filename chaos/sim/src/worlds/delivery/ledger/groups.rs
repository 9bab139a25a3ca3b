//! Checks of a message between its arrival in the topic and its end in each consumer group.

use quorumlog_drills::wire::{Popped, Record};

use super::{
    DROPPED, DeadLetter, EARLY, LAG, LOG_TOLERANCE_MS, Ledger, MessageId, UNWANTED, id_of,
};
use crate::worlds::delivery::obligation::{Obligation, Place};
use crate::worlds::delivery::plan::{Action, Group, RETRIES_MAX, Retention};

impl Ledger {
    /// Calls `change` with an obligation and the current time. The obligation is missing if the
    /// message was deleted with its topic before the observer could read it.
    fn change(&mut self, group: Group, id: MessageId, change: impl FnOnce(&mut Obligation, u64)) {
        if let Some(obligation) = self.obligations.get_mut(&(group, id)) {
            change(obligation, self.now_ms);
        }
    }

    fn violate_obligation(&mut self, invariant: &str, group: Group, id: MessageId, what: &str) {
        let obligation = self.obligations.get(&(group, id));
        let evidence = format!("m{id} {what} in {group:?}: {obligation:?}");
        self.violate(invariant, evidence);
    }

    /// Records a message that was stored in a retry topic of a group.
    pub fn retry(&mut self, group: Group, record: &Record, place: Place) {
        let id = id_of(record);
        self.note(format_args!("m{id} is copied to {place:?}"));
        self.counts.add("retries");
        let obligation = self.obligations.get(&(group, id));
        let may_be_early = obligation.is_some_and(|owed| self.may_retry_early(group, owed));
        self.change(group, id, |obligation, now_ms| {
            obligation.retry_at(place, now_ms);
            if may_be_early {
                obligation.hidden_until_ms = 0;
            }
        });
    }

    /// Returns whether the broker may end the invisible time of a popped message: retention needs
    /// a segment of its batch, its queue was removed, or the group has switched to pull.
    fn may_retry_early(&self, group: Group, obligation: &Obligation) -> bool {
        let Some(place) = &obligation.latest else {
            return false;
        };
        let has_expired = match self.retention {
            Retention::Unlimited => false,
            Retention::Bytes(bytes) => obligation.batch_position as u64 + bytes <= self.log.1,
            Retention::Expired => true,
        };
        has_expired
            || self.actions.iter().any(|action| match action {
                Action::Resize(queues) => place.queue >= *queues,
                Action::SwitchToPull => group == Group::Pop,
                _ => false,
            })
    }

    /// Records a message that was stored in the dead-letter queue of a group.
    pub fn dead_letter(&mut self, group: Group, record: &Record) {
        let (id, retries) = (id_of(record), record.reconsume_times);
        self.note(format_args!("m{id} is dead-lettered in {group:?}"));
        self.counts.add("dead_letters");
        if retries < RETRIES_MAX {
            let what = format!("is dead-lettered after {retries} retries");
            self.violate_obligation(DROPPED, group, id, &what);
        }
        self.change(group, id, Obligation::discharge);
        let letter = DeadLetter {
            id,
            position: record.position,
            may_be_resent: false,
            may_be_purged: false,
        };
        self.dead_letters.insert((group, record.offset), letter);
    }

    /// Records that retention will delete the log below `position`. `unread` returns the offset
    /// that a group had in the queue of a place before that decision.
    pub fn expire(&mut self, position: u64, unread: impl Fn(Group, &Place) -> i64) {
        self.note(format_args!("the log expires below {position}"));
        self.expired = position;
        for ((group, _), obligation) in &mut self.obligations {
            obligation.expire(position as i64, |place| unread(*group, place), self.now_ms);
        }
    }

    /// Records that retention has deleted the log below `position`.
    pub fn trim(&mut self, position: u64) {
        self.note(format_args!("the log is trimmed to {position}"));
        self.counts.add("trims");
        let deleted = self.log.0 as i64..position as i64;
        let mut open = self.obligations.values().filter(|owed| owed.is_open());
        if open.any(|owed| deleted.contains(&owed.original.position)) {
            self.counts.add("trims_of_unacknowledged");
        }
        self.log.0 = position;
        let mut dropped = None;
        for (key, obligation) in &mut self.obligations {
            if !obligation.trim(position as i64, self.now_ms) {
                dropped = Some(*key);
            }
        }
        if let Some((group, id)) = dropped {
            self.violate_obligation(DROPPED, group, id, "is deleted while it is in flight");
        }
    }

    /// Records a message in the response to a pull or a pop that began at `asked_ms`.
    pub fn receive(&mut self, group: Group, record: &Record, asked_ms: u64) {
        let (id, position) = (id_of(record), record.position);
        self.note(format_args!(
            "m{id} is received by {group:?} from {position}"
        ));
        let Some(obligation) = self.obligations.get(&(group, id)) else {
            return;
        };
        if obligation.forbids_delivery(asked_ms) {
            self.violate_obligation(UNWANTED, group, id, "is delivered again");
        } else if !obligation.may_repeat
            && self.now_ms + LOG_TOLERANCE_MS < obligation.hidden_until_ms
        {
            self.violate_obligation(EARLY, group, id, "is not yet visible");
        }
    }

    /// Records that the messages of one queue are invisible for `for_ms` after a pop that began at
    /// `asked_ms`.
    pub fn pop(&mut self, group: Group, batch: &[Popped], asked_ms: u64, for_ms: u64) {
        for (index, Popped { record, .. }) in batch.iter().enumerate() {
            self.receive(group, record, asked_ms);
            self.change(group, id_of(record), |obligation, _| {
                // The response is outdated if the message has been copied since the pop.
                if obligation.is_latest(record.position) {
                    // A later and smaller orderly pop returns the rest of a batch to its queue.
                    obligation.is_popped = group != Group::Orderly || index == 0;
                    obligation.batch_position = batch[0].record.position;
                    obligation.hidden_until_ms = asked_ms.max(obligation.copied_ms) + for_ms;
                }
            });
        }
    }

    /// Records a request to keep a popped message invisible until `until_ms`.
    pub fn hide(&mut self, group: Group, record: &Record, until_ms: u64, is_confirmed: bool) {
        let id = id_of(record);
        self.note(format_args!(
            "m{id} is hidden until {until_ms} in {group:?}: {is_confirmed}"
        ));
        self.change(group, id, |obligation, _| {
            obligation.hidden_until_ms = if is_confirmed && obligation.is_latest(record.position) {
                until_ms
            } else {
                until_ms.min(obligation.hidden_until_ms)
            };
        });
    }

    /// Records that the consumer has processed a message.
    pub fn consume(&mut self, group: Group, record: &Record) {
        let id = id_of(record);
        self.note(format_args!("m{id} is consumed by {group:?}"));
        self.change(group, id, Obligation::release);
    }

    /// Records that the broker has confirmed the acknowledgement of a popped message.
    pub fn acknowledge(&mut self, group: Group, record: &Record) {
        let id = id_of(record);
        self.note(format_args!("m{id} is acknowledged in {group:?}"));
        self.counts.add("acknowledged_pops");
        self.change(group, id, |obligation, now_ms| {
            // A late acknowledgement need not cancel a retry.
            if obligation.is_latest(record.position) {
                obligation.discharge(now_ms);
            }
        });
    }

    /// Records that a consumer is about to send a message back with the given delay.
    pub fn send_back(&mut self, group: Group, record: &Record, delay_ms: u64) {
        let id = id_of(record);
        self.note(format_args!("m{id} is sent back by {group:?}"));
        self.counts.add("sent_back");
        self.change(group, id, |obligation, now_ms| {
            (obligation.latest, obligation.hidden_until_ms) = (None, now_ms + delay_ms);
        });
    }

    /// Records that a send-back has failed or has an unknown outcome. The consumer then processes
    /// the message itself, as RocketMQ's clients do.
    pub fn send_back_failed(&mut self, group: Group, record: &Record) {
        self.consume(group, record);
        self.change(group, id_of(record), |owed, _| owed.may_repeat = true);
    }

    /// Checks the lag in the response to a request that began at `asked_ms`.
    pub fn check_lag(&mut self, group: Group, asked_ms: u64, lag: i64) {
        self.note(format_args!("{group:?} has a lag of {lag}"));
        let Some((least, most)) = self.lag_bounds(group, asked_ms) else {
            return;
        };
        self.counts.add("lag_checks");
        if least == most {
            self.counts.add("exact_lag_checks");
        }
        if !(least..=most).contains(&lag) {
            let of_group = self.obligations.range((group, 0)..=(group, usize::MAX));
            let counted = of_group.filter(|(_, owed)| owed.lag_bounds(asked_ms).1 > 0);
            let ids = Vec::from_iter(counted.map(|((_, id), _)| id));
            let evidence = format!("{group:?} has a lag of {lag}, not {least} to {most}: {ids:?}");
            self.violate(LAG, evidence);
        }
    }

    /// Returns the least and the most lag that a group can have had since `from_ms`, if the ledger
    /// knows them.
    fn lag_bounds(&self, group: Group, from_ms: u64) -> Option<(i64, i64)> {
        if group == Group::Pull {
            let backlog = &self.pull_backlog;
            let lag = backlog.offsets.iter().map(|(from, end)| end - from).sum();
            return (backlog.changed_ms < from_ms).then_some((lag, lag));
        }
        if group == Group::Pop && self.actions.contains(&Action::SwitchToPull) {
            return None;
        }
        let of_group = self.obligations.range((group, 0)..=(group, usize::MAX));
        let bounds = of_group.map(|(_, obligation)| obligation.lag_bounds(from_ms));
        Some(bounds.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1)))
    }
}
