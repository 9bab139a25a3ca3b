use super::*;

#[test]
fn only_data_beyond_the_durable_mark_is_truncated() {
    use Decision::*;
    // Columns: end of the valid entries, stop reason, durable mark, expected decision.
    let table = [
        (100, Stop::Empty, 100, Keep),
        (100, Stop::Empty, 60, Keep),
        (100, Stop::Empty, 0, Keep),
        (0, Stop::Empty, 0, Keep),
        (100, Stop::Bad, 100, Truncate),
        (100, Stop::Bad, 60, Truncate),
        (0, Stop::Bad, 0, Truncate),
        (99, Stop::Bad, 100, Refuse),
        (99, Stop::Empty, 100, Refuse),
        (0, Stop::Empty, 1, Refuse),
        (0, Stop::Bad, 1, Refuse),
        (100, Stop::Unknown, 100, Refuse),
        (100, Stop::Unknown, 60, Refuse),
        (99, Stop::Unknown, 100, Refuse),
    ];
    for (end, stop, mark, expected) in table {
        let decision = decide(end, &stop, mark);
        assert_eq!(decision, expected, "end {end}, {stop:?}, mark {mark}");
    }
}
