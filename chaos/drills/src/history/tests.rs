//! Tests of recording and reading histories.

use super::sample::{send, stored};
use super::*;

#[test]
fn concurrent_writes_do_not_disturb_reading() {
    let dir = tempfile::tempdir().unwrap();
    let recorder = Recorder::create(&dir.path().join("h.jsonl")).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for _ in 0..100_000 {
                recorder.invoke("p0", send("k0"));
            }
        });
        while !writer.is_finished() {
            recorder.events().unwrap();
        }
    });
    assert_eq!(recorder.events().unwrap().len(), 100_000);
}

/// The recorded run contains every kind of event.
#[test]
fn a_recorded_run_is_written_as_it_was_read() {
    for line in include_str!("../checker/tests/good.jsonl").lines() {
        let event: Event = serde_json::from_str(line).unwrap();
        let again = serde_json::to_value(event).unwrap();
        let first: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!(again, first);
    }
}

#[test]
fn events_are_read_back_in_time_order() {
    let dir = tempfile::tempdir().unwrap();
    let recorder = Recorder::create(&dir.path().join("h.jsonl")).unwrap();
    recorder.boot("n0");
    let first = recorder.invoke("p0", send("k0"));
    let second = recorder.invoke("p1", send("k1"));
    recorder.complete("p1", second, stored(0));
    recorder.complete("p0", first, stored(1));
    recorder.fault("N1", &[(NODE, "n0")], FaultResult::Skipped);
    recorder.heal();
    let events = recorder.events().unwrap();
    assert!(events.is_sorted_by_key(|event| event.t));
    let ops = [events[1].op, events[2].op, events[3].op, events[4].op];
    assert_eq!(ops, [first, second, second, first]);
    assert_eq!(events[1].what, What::Invoke(send("k0")));
    assert_eq!(
        (&events[3].what, &events[6].what),
        (&stored(0), &What::Heal)
    );
    let skipped = FaultResult::Skipped;
    assert!(matches!(&events[5].what, What::Start { result, .. } if *result == skipped));
}

#[test]
fn an_invalid_line_is_reported_with_its_number() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("h.jsonl");
    fs_err::write(&path, "{\"t\":1}\n").unwrap();
    assert!(matches!(
        read(&path),
        Err(HistoryError::Line { line: 1, .. })
    ));
}

#[test]
fn a_start_without_a_result_is_an_installed_fault() {
    let line = r#"{"t":1,"a":"nem","op":1,"ev":"start","fault":"x","args":{}}"#;
    let event: Event = serde_json::from_str(line).unwrap();
    let What::Start { result, .. } = event.what else {
        panic!("{event:?}");
    };
    assert_eq!(result, FaultResult::Installed);
}

#[test]
fn a_dump_returns_the_term_and_hash_of_its_entries() {
    let log = LogDump {
        first: 10,
        terms: vec![(1, 10), (3, 12)],
        hashes: vec![7, 8, 9],
        ..LogDump::default()
    };
    assert_eq!(log.last(), Some(12));
    assert_eq!(log.entry(11), Some((1, 8)));
    assert_eq!(log.entry(12), Some((3, 9)));
    assert_eq!(log.entry(9), None);
    assert_eq!(log.entry(13), None);
    assert_eq!(LogDump::default().last(), None);
}
