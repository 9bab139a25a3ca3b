//! Tests of payload and outcome encoding: round trips and corrupted input.

use bytes::Bytes;
use quorumlog_runtime::crc::crc32c;

use super::world::{Message, topic};
use crate::Deduplication;
use crate::format::codec;
use crate::format::command;
use crate::format::describe::{self, Described};
use crate::format::entry::{decode_outcomes, encode_outcomes};
use crate::format::unit;
use crate::format::unit::{EntryOp, EntryOpErrorKind, EntryOps};
use crate::*;

fn payload() -> Bytes {
    let mut builder = EntryBuilder::new();
    Message::new("orders", 3, "one")
        .key("K1")
        .push(&mut builder);
    Message::new("orders", 1, "many")
        .batch(3)
        .numbered(Numbered {
            id: WriteId {
                session: 7,
                number: 5,
                lowest: 3,
                deadline: Deadline {
                    generation: 2,
                    ms: 900,
                },
            },
            after: Some(4),
        })
        .push(&mut builder);
    builder.push_command(&Command::PutTopic(topic("orders", 4)));
    builder.prefix(None, &[Command::Noop]).push_empty();
    Message::new("orders", 0, "late").push_delivery(&mut builder, 5, 77);
    builder.take()
}

/// Decodes a payload into a text description.
fn describe(payload: &[u8]) -> Result<Vec<String>, unit::EntryOpError> {
    let mut said = Vec::new();
    for unit in EntryOps::new(payload)? {
        let unit = unit?;
        said.push(match unit.op {
            EntryOp::Send {
                deduplicate,
                records,
            } => {
                let number = unit.attempt.map(|Numbered { id, after }| {
                    (
                        id.session,
                        id.number,
                        id.lowest,
                        after,
                        id.deadline.generation,
                        id.deadline.ms,
                    )
                });
                let mut text = format!(
                    "send {number:?} {}",
                    deduplicate == Deduplication::ByContent
                );
                for placed in records {
                    let record = placed?.record;
                    let body = String::from_utf8_lossy(record.body());
                    text += &format!(" {}/{} {body}", record.topic(), record.queue_id());
                }
                text
            }
            EntryOp::Delivery {
                pending, record, ..
            } => format!(
                "deliver {pending:?} {}",
                String::from_utf8_lossy(record.record.body())
            ),
            EntryOp::Requeue { from, .. } => format!("{from:?}"),
            EntryOp::Command(command) => format!("{command:?}"),
            EntryOp::Empty => format!("empty after {:?}", unit.first),
        });
    }
    Ok(said)
}

#[test]
fn operations_round_trip() {
    let expected = [
        "send None true orders/3 one".to_string(),
        "send Some((7, 5, 3, Some(4), 2, 900)) true orders/1 many orders/1 many#1 orders/1 many#2"
            .to_string(),
        format!("{:?}", Command::PutTopic(topic("orders", 4))),
        "empty after [Noop]".to_string(),
        "deliver Delayed { level: 5, offset: 77 } late".to_string(),
    ];
    assert_eq!(describe(&payload()).unwrap(), expected);
}

#[test]
fn each_record_is_preceded_by_its_crc() {
    let payload = payload();
    let mut seen = 0;
    for unit in EntryOps::new(&payload).unwrap() {
        let EntryOp::Send { records, .. } = unit.unwrap().op else {
            continue;
        };
        for placed in records {
            let placed = placed.unwrap();
            let bytes = &payload[placed.at..placed.at + placed.record.len()];
            let crc = payload[placed.at - 4..placed.at].try_into().unwrap();
            assert_eq!(crc32c(bytes), u32::from_le_bytes(crc));
            seen += 1;
        }
    }
    assert_eq!(seen, 4);
}

#[test]
fn a_builder_is_empty_after_its_payload_was_taken() {
    let mut builder = EntryBuilder::new();
    assert!(builder.is_empty() && builder.take().is_empty());
    Message::new("orders", 0, "a").push(&mut builder);
    let first = builder.take();
    assert!(builder.is_empty());
    assert_eq!((builder.len(), builder.units()), (0, 0));
    Message::new("orders", 0, "a").push(&mut builder);
    assert_eq!(builder.len(), first.len());
    assert_eq!(builder.take(), first);
}

#[test]
fn a_truncated_payload_is_an_error() {
    let payload = payload();
    for length in 0..payload.len() {
        assert!(describe(&payload[..length]).is_err(), "{length} bytes");
    }
    let mut longer = payload.to_vec();
    longer.push(0);
    assert_eq!(
        describe(&longer).unwrap_err().what,
        EntryOpErrorKind::Trailing(1)
    );
}

#[test]
fn a_payload_with_any_byte_changed_does_not_panic() {
    let payload = payload();
    for byte in 0..payload.len() {
        for bit in 0..8 {
            let mut changed = payload.to_vec();
            changed[byte] ^= 1 << bit;
            let _ = describe(&changed);
        }
    }
}

#[test]
#[should_panic(expected = "one send spans the queues orders/3 and orders/4")]
fn records_of_two_queues_never_make_one_unit() {
    Message::new("orders", 3, "a").with_records(|records| {
        let mut both = [records, records].concat();
        both[1].queue_id = 4;
        EntryBuilder::new().push_send(&both, Deduplication::ByContent);
    });
}

#[test]
fn outcomes_round_trip() {
    let stored = |duplicate| WriteOutcome::Stored {
        queue: 5,
        queue_offset: 1 << 40,
        position: 1 << 50,
        duplicate,
    };
    let outcomes = vec![
        stored(false),
        WriteOutcome::NoSuchTopic,
        stored(true),
        WriteOutcome::NoSuchQueue,
        WriteOutcome::TooLate,
        WriteOutcome::Repeated(stored(false).into()),
        WriteOutcome::NotNext,
        WriteOutcome::Command(CommandOutcome::Locked(vec![command::QueueId {
            topic: "orders".to_string(),
            queue: 3,
        }])),
        WriteOutcome::Command(CommandOutcome::Done),
    ];
    let bytes = encode_outcomes(&outcomes);
    assert_eq!(decode_outcomes(&bytes).unwrap(), outcomes);
    for length in 1..bytes.len() {
        if let Ok(fewer) = decode_outcomes(&bytes.slice(..length)) {
            assert!(fewer.len() < outcomes.len());
            assert_eq!(fewer, outcomes[..fewer.len()]);
        }
    }
    let mut other = bytes.to_vec();
    other[0] = 9;
    assert!(decode_outcomes(&Bytes::from(other)).is_err());
}

#[test]
fn a_codec_value_of_another_version_is_refused() {
    let mut bytes = codec::encode(&CommandOutcome::Done);
    assert_eq!(codec::decode(&bytes), Ok(CommandOutcome::Done));
    bytes[0] = 99;
    assert_eq!(
        codec::decode::<CommandOutcome>(&bytes),
        Err(codec::CodecError::Version { found: 99 })
    );
    assert_eq!(
        codec::decode::<CommandOutcome>(&[]),
        Err(codec::CodecError::Empty)
    );
}

#[test]
fn all_operations_are_described() {
    let payload = payload();
    let units = describe::describe(&payload).unwrap();
    assert!(matches!(&units[1], Described::Send(records) if records.len() == 3));
    let put = Command::PutTopic(topic("orders", 4));
    assert!(matches!(&units[2], Described::Command(command) if *command == put));
    let (level, offset) = (5, 77);
    let delayed = PendingMessage::Delayed { level, offset };
    assert!(matches!(units[5], Described::Delivery { pending, .. } if pending == delayed));
    assert_eq!(units[5].records()[0].topic(), "orders");
}

#[test]
fn a_corrupted_record_body_is_detected() {
    let start = memchr::memmem::find(&payload(), b"many").unwrap();
    for at in start..start + 4 {
        let mut bad = payload().to_vec();
        bad[at] ^= 1;
        let error = describe::describe(&bad).unwrap_err().to_string();
        assert!(error.contains("the record's checksum is wrong"), "{error}");
    }
}
