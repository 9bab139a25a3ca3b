//! The broker's obligation to deliver one stored message to one consumer group.
//!
//! An obligation is *open* until the client tries to acknowledge the message, or until the message
//! is dead-lettered or lawfully deleted. The obligation is then *released*: the group need not
//! receive the message again. It is *discharged* once the message is certainly consumed or deleted:
//! the group must not receive the message again. A request with an unknown outcome leaves an
//! obligation released but not discharged. All times are simulated milliseconds.

/// The location of one stored copy of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub topic: String,
    pub queue: i32,
    pub offset: i64,
    /// Position in the commit log. It identifies the copy.
    pub position: i64,
}

#[derive(Clone, Debug)]
pub(super) struct Obligation {
    /// The message's place in the topic.
    pub original: Place,
    /// The place of the latest copy: the original or a retry. `None` while a message that was sent
    /// back is pending.
    pub latest: Option<Place>,
    /// The time at which the latest copy was stored.
    pub copied_ms: u64,
    /// Whether the client knows that the latest copy is in flight.
    pub is_popped: bool,
    /// The position of the first message of the batch in which the client last popped the message.
    pub batch_position: i64,
    /// The earliest time of the next delivery.
    pub hidden_until_ms: u64,
    /// Whether an offset reset or an unknown outcome allows further deliveries of any copy.
    pub may_repeat: bool,
    /// Whether retention has selected the latest copy before the group read it.
    has_expired: bool,
    copies: i64,
    stored_ms: u64,
    released_ms: Option<u64>,
    discharged_ms: Option<u64>,
}

impl Obligation {
    pub fn new(original: Place, now_ms: u64) -> Obligation {
        Obligation {
            latest: Some(original.clone()),
            batch_position: original.position,
            original,
            copied_ms: now_ms,
            is_popped: false,
            hidden_until_ms: 0,
            may_repeat: false,
            has_expired: false,
            copies: 1,
            stored_ms: now_ms,
            released_ms: None,
            discharged_ms: None,
        }
    }

    pub fn is_open(&self) -> bool {
        self.released_ms.is_none()
    }

    pub fn is_latest(&self, position: i64) -> bool {
        self.latest
            .as_ref()
            .is_some_and(|latest| latest.position == position)
    }

    /// Returns whether any delivery for a request that began at `since_ms` is a violation.
    pub fn forbids_delivery(&self, since_ms: u64) -> bool {
        !self.may_repeat && self.discharged_ms.is_some_and(|at_ms| at_ms < since_ms)
    }

    pub fn release(&mut self, now_ms: u64) {
        self.released_ms.get_or_insert(now_ms);
    }

    pub fn discharge(&mut self, now_ms: u64) {
        self.release(now_ms);
        self.discharged_ms.get_or_insert(now_ms);
    }

    /// Opens the obligation again, because its dead letter was resent.
    pub fn reopen(&mut self, now_ms: u64) {
        (self.released_ms, self.discharged_ms) = (None, None);
        (self.stored_ms, self.hidden_until_ms) = (now_ms, 0);
    }

    /// Records a copy in a retry queue.
    pub fn retry_at(&mut self, place: Place, now_ms: u64) {
        (self.latest, self.copied_ms) = (Some(place), now_ms);
        (self.is_popped, self.has_expired) = (false, false);
        self.copies += 1;
    }

    /// Records that retention will delete the log below `position`. `unread` returns the offset
    /// that the group had in the queue of a place before that decision.
    ///
    /// Retention may delete a message that the group has not read. Any other obligation stays open.
    pub fn expire(&mut self, position: i64, unread: impl Fn(&Place) -> i64, now_ms: u64) {
        let is_unread = |at: &Place| at.position < position && at.offset >= unread(at);
        self.has_expired |= self.latest.as_ref().is_some_and(is_unread) && !self.is_popped;
        // A reset may have made the original the only unconsumed copy.
        if self.has_expired || (self.may_repeat && self.original.position < position) {
            self.release(now_ms);
        }
    }

    /// Records that retention has deleted the log below `position`. Returns `false` if that has
    /// dropped a message that the group must still receive.
    pub fn trim(&mut self, position: i64, now_ms: u64) -> bool {
        let is_deleted = self
            .latest
            .as_ref()
            .is_some_and(|at| at.position < position);
        if is_deleted && self.has_expired {
            self.discharge(now_ms);
        }
        !(is_deleted && self.is_open())
    }

    /// Returns the least and the most that the message can add to a lag that is computed at some
    /// moment from `from_ms` to now.
    pub fn lag_bounds(&self, from_ms: u64) -> (i64, i64) {
        let least = self.is_open() && self.stored_ms < from_ms;
        let most = match self.may_repeat {
            true => self.copies,
            false => i64::from(!self.forbids_delivery(from_ms)),
        };
        (least.into(), most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(position: i64) -> Place {
        Place {
            topic: "t".into(),
            queue: 0,
            offset: 5,
            position,
        }
    }

    #[test]
    fn retention_ends_an_obligation_only_if_the_group_has_not_read_the_message() {
        type Change = fn(&mut Obligation);
        let retried: Change = |owed| owed.retry_at(place(200), 0);
        // Columns: the state, the trimmed position, the group's offset, and the bounds of the lag
        // afterwards. The message is at position 100 and at offset 5. Rows 2 and 3 drop it.
        let table: [(Change, _, _, _); 8] = [
            (|_| {}, 101, 5, (0, 0)),
            (|_| {}, 100, 5, (1, 1)),
            (|_| {}, 101, 6, (1, 1)),
            (|owed| owed.is_popped = true, 101, 5, (1, 1)),
            (|owed| owed.latest = None, 101, 5, (1, 1)),
            (|owed| owed.may_repeat = true, 101, 6, (0, 1)),
            (retried, 101, 5, (1, 1)),
            (retried, 201, 5, (0, 0)),
        ];
        for (row, (change, position, unread, bounds)) in table.into_iter().enumerate() {
            let mut obligation = Obligation::new(place(100), 0);
            change(&mut obligation);
            obligation.expire(position, |_| unread, 1);
            assert_eq!(
                obligation.trim(position, 1),
                ![2, 3].contains(&row),
                "row {row}"
            );
            assert_eq!(obligation.lag_bounds(2), bounds, "row {row}");
        }
    }

    #[test]
    fn the_lag_is_exact_unless_the_message_changes_during_the_query() {
        let mut obligation = Obligation::new(place(0), 10);
        assert_eq!(obligation.lag_bounds(10), (0, 1));
        obligation.retry_at(place(1), 11);
        assert_eq!(obligation.lag_bounds(11), (1, 1));
        obligation.release(20);
        assert_eq!(obligation.lag_bounds(25), (0, 1));
        obligation.discharge(30);
        assert_eq!(obligation.lag_bounds(30), (0, 1));
        assert_eq!(obligation.lag_bounds(31), (0, 0));
        obligation.may_repeat = true;
        assert_eq!(obligation.lag_bounds(31), (0, 2));
    }
}
