//! Tables of the evidence for each kind of consumer.

use super::Presence::{Absent, Found, Missing};
use super::*;

/// Parses a group of the topic `t`. A semicolon starts the next client, and `new/1=5` is the
/// offset 5 in queue 1 of the broker group `new`.
fn members(text: &str) -> Members {
    let mut members = Members::default();
    for (id, words) in text.split_terminator(';').enumerate() {
        let client = members.clients.entry(id.to_string()).or_default();
        for word in words.split_whitespace() {
            match word.split(['/', '=']).collect::<Vec<_>>()[..] {
                ["broadcasts"] => members.is_broadcasting = true,
                ["polls"] => members.polls = true,
                ["t" | "other"] => {
                    drop(members.subscriptions.insert(word.into(), Filter::default()))
                }
                ["connected"] => drop(client.brokers.insert("new".into())),
                [broker, id, offset] => {
                    let topic = client
                        .queues
                        .get_or_insert_default()
                        .entry("t".into())
                        .or_default();
                    let offsets = topic.entry(broker.into()).or_default();
                    offsets.insert(id.parse().unwrap(), offset.parse().unwrap());
                }
                _ => panic!("unknown word {word}"),
            }
        }
    }
    members
}

#[test]
fn a_consumer_has_found_the_queues_only_with_evidence() {
    for (text, expected) in [
        ("t new/0=0; new/1=-1", Found),
        ("t connected new/0=0; connected old/1=0", Missing(NO_QUEUES)),
        ("t connected new/0=0; connected", Found),
        ("t connected; t", Missing(NOT_CONNECTED)),
        ("other connected", Absent),
        ("polls other", Absent),
        ("polls connected old/0=7", Missing(NO_QUEUES)),
        ("polls new/0=0 new/1=0", Found),
        ("polls connected", Missing(UNREPORTED)),
        ("broadcasts t connected", Missing(UNREPORTED)),
        ("broadcasts t new/0=0; new/1=0", Missing(NO_QUEUES)),
        ("broadcasts t new/0=0 new/1=-1", Missing(NO_QUEUES)),
        ("broadcasts t new/0=0 new/1=0; old/0=0", Found),
        ("broadcasts polls t new/0=0 new/1=-1", Found),
    ] {
        let members = members(text);
        let reader = Reader {
            client: members.is_broadcasting.then(|| "0".into()),
            ..Reader::group("g")
        };
        assert_eq!(members.presence(&reader, "new", "t", 2), expected, "{text}");
    }
}

#[test]
fn only_a_broadcasting_consumer_is_remembered() {
    for (earlier, now, offsets) in [
        ("broadcasts old/0=1", "", &[1][..]),
        ("broadcasts old/0=1", "broadcasts", &[1]),
        ("broadcasts old/0=1; old/0=2", "broadcasts old/0=3", &[3, 2]),
        ("t old/0=1", "", &[]),
    ] {
        let mut current = members(now);
        current.remember(members(earlier));
        let found: Vec<_> = current
            .clients
            .values()
            .map(|client| client.offsets("old", "t")[&0])
            .collect();
        assert_eq!(found, offsets, "{earlier}, then {now}");
    }
}

#[test]
fn a_stored_offset_is_no_evidence_at_the_destination() {
    let unknown = Missing(UNREPORTED);
    // Each case: both queues, the first offset, the present offsets, the presence, the doubt.
    for (queue, first, now, presence, expected) in [
        (0..0, 0, [0, 0], Found, None),
        (0..0, 0, [0, 0], Absent, Some(NOT_CONNECTED)),
        (0..0, 0, [0, 0], unknown, Some(UNREPORTED)),
        (0..9, 0, [9, 0], Found, Some(NO_PROGRESS)),
        (0..9, 0, [1, 1], Found, None),
        (0..9, 0, [1, 1], Absent, None),
        (0..9, 0, [1, 1], unknown, None),
        (0..9, 5, [5, 5], Absent, Some(NOT_CONNECTED)),
        (0..9, 9, [9, 9], Absent, None),
        (0..9, 9, [9, 9], unknown, Some(UNREPORTED)),
        (4..9, 0, [4, 4], Found, Some(NO_PROGRESS)),
    ] {
        let reader = Reader::group("g");
        let topic = Consumption {
            read_queues: 2,
            queues: (0..3).map(|id| (id, queue.clone())).collect(),
            offsets: [(reader.clone(), (0..).zip(now).collect())].into(),
            ..Consumption::default()
        };
        let doubt = topic.doubt(
            &reader,
            presence,
            &[(0, first), (1, first)].into(),
            &topic.queues,
        );
        assert_eq!(doubt, expected, "{queue:?} {first} {now:?} {presence:?}");
    }
}

#[test]
fn skipped_and_recent_messages_are_neither_progress_nor_a_lack_of_it() {
    let reader = Reader::group("g");
    for (skipped, due, expected) in [(3, 9, Some(NO_PROGRESS)), (9, 9, None), (0, 0, None)] {
        let topic = Consumption {
            read_queues: 1,
            queues: [(0, 0..9)].into(),
            offsets: [(reader.clone(), [(0, skipped)].into())].into(),
            unskipped: [(reader.clone(), Offsets::new())].into(),
        };
        let doubt = topic.doubt(&reader, Found, &Offsets::new(), &[(0, 0..due)].into());
        assert_eq!(doubt, expected, "{skipped} {due}");
    }
}

#[test]
fn every_stored_message_is_lag_until_it_is_consumed() {
    let queues = BTreeMap::from([(0, 5..9), (1, 0..2), (2, 7..7)]);
    let mut topic = Consumption::default();
    for (name, what) in [
        ("%RETRY%g", "no consumer group"),
        ("%DLQ%g", "dead letters"),
    ] {
        assert_eq!(
            topic.backlog(name, &queues),
            [Backlog::new(what, Some(name), Some(6))]
        );
    }
    for (offsets, expected) in [
        (vec![], Some(6)),
        (vec![(0, 1), (1, 2)], Some(4)),
        (vec![(0, 99)], Some(2)),
        (vec![(0, 9), (1, 2)], None),
    ] {
        topic
            .offsets
            .insert(Reader::group("g"), offsets.into_iter().collect());
        assert_eq!(topic.lag(&queues).into_values().next(), expected);
    }
}
