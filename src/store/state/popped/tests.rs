use super::Available::{Again, New, NotBefore};
use super::*;

fn pop(pop_ms: i64) -> Pop {
    Pop {
        group: "g".into(),
        topic: "t".into(),
        pop_ms,
        invisible_ms: 100,
        orderly: false,
        attempt: None,
    }
}

fn orderly(pop_ms: i64, attempt: &str) -> Pop {
    Pop {
        orderly: true,
        attempt: Some(attempt.into()),
        ..pop(pop_ms)
    }
}

fn new(from: i64, next: i64) -> PopSelection {
    PopSelection {
        queue: 0,
        offsets: (from..next).collect(),
        new: Some((from, next)),
    }
}

fn again(offsets: &[i64]) -> PopSelection {
    PopSelection {
        queue: 0,
        offsets: offsets.to_vec(),
        new: None,
    }
}

/// Returns the state after the pop `first` has taken messages 0 and 1.
fn after(first: &Pop) -> Popped {
    let mut popped = Popped::default();
    assert_eq!(popped.take(first, &new(0, 2)), [Some(0), Some(0)]);
    popped
}

#[test]
fn available_messages_depend_on_time_order_and_attempt() {
    let table = [
        // The pop, the end of the queue, and the expected result.
        (pop(100), 2, NotBefore(101)),
        (pop(100), 5, New { from: 2, count: 3 }),
        (
            pop(100),
            1 << 40,
            New {
                from: 2,
                count: UNACKNOWLEDGED_MAX - 2,
            },
        ),
        (pop(101), 5, Again(vec![0, 1])),
        (orderly(100, "second"), 5, NotBefore(101)),
        (orderly(100, "first"), 5, Again(vec![0, 1])),
        (orderly(101, "second"), 5, Again(vec![0, 1])),
    ];
    for (pop, end, wanted) in table {
        assert_eq!(
            after(&orderly(0, "first")).available(&pop, end),
            wanted,
            "{pop:?}"
        );
    }
}

#[test]
fn only_one_of_two_concurrent_pops_gets_a_message() {
    let mut popped = after(&pop(0));
    assert_eq!(popped.take(&pop(0), &new(0, 3)), [None; 3]);
    assert!(popped.acknowledge(1, 0));
    assert_eq!(popped.take(&pop(101), &again(&[0, 1])), [Some(1), None]);
    assert_eq!(popped.take(&pop(101), &again(&[0])), [None]);
    assert_eq!(popped.take(&orderly(101, "a"), &new(2, 3)), [None]);
}

#[test]
fn a_message_that_always_fails_does_not_block_the_queue() {
    let mut popped = after(&pop(0));
    popped.take(&pop(101), &again(&[0, 1]));
    assert_eq!(popped.available(&pop(500), 3), New { from: 2, count: 1 });
    assert_eq!(popped.available(&pop(500), 2), Again(vec![0, 1]));
}

#[test]
fn the_committed_offset_stops_at_the_first_unacknowledged_message() {
    let mut popped = after(&pop(0));
    popped.acknowledge(1, 0);
    assert_eq!(popped.committed(), 0);
    popped.acknowledge(0, 0);
    assert_eq!(popped.committed(), 2);
    assert_eq!(popped.available(&pop(500), 2), NotBefore(i64::MAX));
}

#[test]
fn an_old_receipt_does_not_disturb_a_later_delivery() {
    for (second, is_acknowledged) in [(pop(101), true), (orderly(101, "a"), false)] {
        let mut popped = after(&pop(0));
        popped.take(&second, &again(&[0]));
        assert!(!popped.hide_until(0, 0, 102, false));
        assert_eq!(popped.acknowledge(0, 0), is_acknowledged);
    }
}

#[test]
fn suspended_deliveries_and_repeated_attempts_do_not_count_as_retries() {
    let mut popped = after(&orderly(0, "a"));
    assert_eq!(
        popped.take(&orderly(1, "a"), &again(&[0, 1])),
        [Some(0), Some(0)]
    );
    assert!(popped.hide_until(0, 1, 10, true));
    assert_eq!(
        popped.take(&orderly(102, "a"), &again(&[0, 1])),
        [Some(0), Some(1)]
    );
}
