use super::*;

#[test]
fn a_level_is_read_only_when_a_message_may_be_due() {
    let next = |offset, due_ms| Some(Next { offset, due_ms });
    let table = [
        // next, progress, end, now, to be read
        (None, 0, 0, 100, false),
        (None, 5, 5, 100, false),
        (None, 0, 1, 100, true),
        (next(0, 200), 0, 1, 100, false),
        (next(0, 200), 0, 1, 200, true),
        // Another leader has delivered the cached message in the meantime.
        (next(0, 200), 1, 2, 100, true),
    ];
    for (next, progress, end, now_ms, wanted) in table {
        assert_eq!(
            is_to_be_read(next, progress, end, now_ms),
            wanted,
            "{next:?} {progress} {end} {now_ms}"
        );
    }
}

#[test]
fn a_level_that_is_no_longer_configured_uses_the_last_delay() {
    let levels = [1, 5].map(Duration::from_secs);
    let delays = [0, 1, 2, 17].map(|index| delay_of(&levels, index).as_secs());
    assert_eq!(delays, [1, 5, 5, 5]);
}
