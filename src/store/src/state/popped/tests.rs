use std::ops::Range;

use super::Available::{Again, From, NotBefore};
use super::*;
use crate::format::codec;
use crate::format::pop::PopQueue;

/// Group wall time minus log time.
const WALL: i64 = 1_800_000_000_000;

fn pop(now_ms: i64) -> Pop {
    Pop {
        group: "g".into(),
        topic: "t".into(),
        queues: 0..1,
        pop_ms: WALL + now_ms,
        now_ms,
        invisible_ms: 100,
        orderly: None,
        attempt: Some(now_ms as u64),
        holder: None,
    }
}

/// Returns an orderly pop that allows one retry.
fn orderly(now_ms: i64) -> Pop {
    Pop {
        orderly: Some(1),
        ..pop(now_ms)
    }
}

fn all(scanned: Range<i64>) -> PopSelection {
    PopSelection {
        queue: PopQueue::Topic(0),
        offsets: scanned.clone().collect(),
        scanned: Some(scanned),
    }
}

/// Returns the state after the pop `first` has taken messages 0, 1 and 2.
fn after(first: &Pop) -> Popped {
    let mut popped = Popped::default();
    assert_eq!(popped.take(first, &all(0..3)), [0; 3]);
    popped
}

/// Returns the offset and the number of failed deliveries of each due message.
fn due(popped: &Popped, now_ms: i64) -> Vec<(i64, i32)> {
    let due = popped.due(now_ms, true, 100).into_iter();
    due.map(|(at, held)| (at, held.next_retries())).collect()
}

#[test]
fn available_messages_depend_on_time_order_and_room() {
    let from = |offset, count| From { offset, count };
    // Columns: the first pop, the second pop, the end of the queue, room, the expected result.
    for (first, second, end, has_room, expected) in [
        (pop(0), pop(500), 3, true, NotBefore(i64::MAX)),
        (pop(0), pop(1), 5, true, from(3, 2)),
        (pop(0), pop(1), 5, false, NotBefore(1 + ROOM_POLL_MS)),
        (pop(0), orderly(500), 5, true, NotBefore(i64::MAX)),
        (orderly(0), orderly(100), 5, true, NotBefore(101)),
        (orderly(0), orderly(101), 5, true, from(0, 5)),
        (orderly(0), orderly(101), 5, false, from(0, 3)),
        (orderly(0), pop(1), 5, true, from(3, 2)),
    ] {
        let available = after(&first).available(&second, 3, end, has_room);
        assert_eq!(available, expected, "{first:?}, then {second:?}");
    }
}

#[test]
fn a_selection_must_match_what_is_available() {
    let from = |offset, count| From { offset, count };
    let with = |offsets: &[i64], scanned| PopSelection {
        offsets: offsets.to_vec(),
        scanned,
        ..all(0..0)
    };
    for (available, selection, expected) in [
        (from(3, 9), all(3..5), true),
        (from(3, 9), with(&[], Some(3..50)), true),
        (from(3, 9), all(0..5), false),
        (from(3, 1), all(3..5), false),
        (from(3, 99), all(3..36), false),
        (from(3, 9), with(&[], Some(3..51)), false),
        (from(3, 9), with(&[i64::MAX], Some(3..5)), false),
        (from(3, 9), with(&[3], None), false),
        (Again(vec![3, 4]), with(&[3], None), true),
        (Again(vec![3, 4]), with(&[5], None), false),
        (Again(vec![3, 4]), all(3..5), false),
        (NotBefore(0), all(3..5), false),
    ] {
        assert_eq!(available.permits(&selection, 50), expected, "{selection:?}");
    }
}

#[test]
fn messages_leave_a_batch_individually() {
    let mut popped = Popped::default();
    popped.take(&pop(0), &all(0..32));
    assert_eq!((popped.batches.len(), popped.committed(32)), (1, 32));
    assert!(popped.hide_until(0, WALL, 500, true));
    assert!(popped.hide_until(31, WALL, 500, false));
    (2..31).for_each(|offset| assert!(popped.acknowledge(offset, WALL)));
    assert_eq!(
        (due(&popped, 100), due(&popped, 101)),
        (vec![], vec![(1, 1)])
    );
    assert_eq!(due(&popped, 501), [(0, 0), (1, 1), (31, 1)]);
    assert_eq!(codec::decode(&codec::encode(&popped)), Ok(popped.clone()));
    for offset in [0, 1, 31] {
        assert!(popped.acknowledge(offset, WALL), "the receipt is unchanged");
    }
    assert_eq!(popped, Popped::default());
}

#[test]
fn a_receipt_is_matched_by_equality() {
    let mut popped = after(&pop(0));
    for other in [WALL - 1, WALL + 1] {
        assert!(!popped.hide_until(0, other, 5, false));
        assert!(!popped.acknowledge(0, other));
    }
    assert_eq!(popped, after(&pop(0)));
}

#[test]
fn an_orderly_batch_is_retried_in_place_until_its_attempts_are_used_up() {
    let mut popped = after(&orderly(0));
    assert!(popped.acknowledge(1, WALL) && popped.hide_until(2, WALL, 50, true));
    assert_eq!((popped.committed(3), due(&popped, 101)), (0, vec![]));
    // A removed queue gives up its batch when the last invisible time has ended.
    let of_removed = |now_ms| popped.due(now_ms, false, 9).len();
    assert_eq!((of_removed(100), of_removed(101)), (0, 2));
    assert_eq!(popped.take(&orderly(101), &all(0..3)), [1, 0, 0]);
    assert_eq!(due(&popped, 202), [(0, 2)]);
    assert_eq!(
        popped.available(&orderly(202), 3, 3, true),
        NotBefore(i64::MAX)
    );
    popped.remove(0);
    assert_eq!(popped.committed(3), 1);
}

#[test]
fn only_the_first_message_of_an_orderly_batch_uses_up_its_attempts() {
    let mut popped = after(&orderly(0));
    assert_eq!(popped.take(&orderly(101), &all(0..3)), [1; 3]);
    assert_eq!(due(&popped, 202), [(0, 2)]);
    popped.remove(0);
    popped.restart_orderly_attempts();
    assert_eq!(due(&popped, 202), []);
    assert_eq!(popped.take(&orderly(202), &all(1..3)), [0; 2]);
}

#[test]
fn a_repeated_attempt_does_not_cancel_a_postponement() {
    let mut popped = after(&pop(0));
    assert!(popped.hide_until(0, WALL, 9_000, false));
    assert_eq!(popped.repeated(&pop(0)), [1, 2]);
}

#[test]
fn a_repeated_attempt_gets_its_invisible_messages_without_a_retry() {
    for (first, expected) in [(pop(0), vec![2]), (orderly(0), vec![0, 2])] {
        let mut popped = after(&first);
        assert!(popped.hide_until(0, WALL, 10, false) && popped.acknowledge(1, WALL));
        let again = |now_ms| Pop {
            now_ms,
            pop_ms: WALL + now_ms,
            ..first.clone()
        };
        assert!(popped.repeated(&again(101)).is_empty());
        assert!(popped.repeated(&pop(50)).is_empty());
        let selection = PopSelection {
            offsets: popped.repeated(&again(50)),
            scanned: None,
            ..all(0..0)
        };
        assert_eq!(selection.offsets, expected);
        assert_eq!(popped.take(&again(50), &selection), vec![0; expected.len()]);
        assert!(popped.acknowledge(2, WALL + 50));
    }
}

#[test]
fn eviction_counts_as_a_failure_only_after_the_invisible_time() {
    for (first, expected) in [
        (pop(0), vec![(0, 1), (1, 0)]),
        (orderly(0), vec![(0, 1), (1, 0), (2, 0)]),
    ] {
        let mut popped = after(&first);
        assert!(popped.hide_until(0, WALL, 10, false) && popped.hide_until(2, WALL, 900, false));
        popped.evict_below(2, 50);
        assert_eq!(due(&popped, 50), expected);
        assert!(!popped.hide_until(1, WALL, 900, false));
    }
}

#[test]
fn an_offset_change_cancels_only_deliveries_that_it_supersedes() {
    for (first, offset, left) in [(pop(0), 9, 3), (pop(0), 1, 1), (orderly(0), 9, 0)] {
        let mut popped = after(&first);
        popped.move_offset(offset);
        assert_eq!(popped.len(), left, "{first:?} {offset}");
    }
}
