//! Decodes and verifies entry payloads for offline log tools.

use super::command::Command;
use super::entry::RECORD_PREFIX_BYTES;
use super::pending::PendingMessage;
use super::unit::{EntryOp, EntryOpError, EntryOps, PlacedRecord};
use crate::protocol::message::Record;

/// One decoded operation of an entry payload.
#[derive(Clone, Debug)]
pub enum Described<'a> {
    /// The messages of one send request.
    Send(Vec<Record<'a>>),
    /// The delivery of a pending message.
    Delivery {
        /// The pending message that the delivery ends.
        pending: PendingMessage,
        /// The copy that is stored in place of the pending message.
        record: Record<'a>,
    },
    /// The copy of a popped message in a retry or dead-letter topic.
    Requeue(Record<'a>),
    /// A metadata change.
    Command(Command),
}

impl<'a> Described<'a> {
    /// Returns the message records of the operation.
    pub fn records(&self) -> &[Record<'a>] {
        match self {
            Described::Send(records) => records,
            Described::Delivery { record, .. } | Described::Requeue(record) => {
                std::slice::from_ref(record)
            }
            Described::Command(_) => &[],
        }
    }
}

/// Decodes all operations of a payload, and verifies the checksums of their records.
///
/// # Errors
///
/// Returns a description of the first damage, with its byte offset in the payload.
pub fn describe(payload: &[u8]) -> Result<Vec<Described<'_>>, String> {
    let text = |error: EntryOpError| error.to_string();
    let mut described = Vec::new();
    for unit in EntryOps::new(payload).map_err(text)? {
        let unit = unit.map_err(text)?;
        described.extend(unit.first.into_iter().map(Described::Command));
        described.push(match unit.op {
            EntryOp::Send { records, .. } => records
                .map(|placed| checked(payload, placed.map_err(text)?))
                .collect::<Result<Vec<_>, _>>()
                .map(Described::Send)?,
            EntryOp::Delivery {
                pending, record, ..
            } => Described::Delivery {
                pending,
                record: checked(payload, record)?,
            },
            EntryOp::Requeue { record, .. } => Described::Requeue(checked(payload, record)?),
            EntryOp::Command(command) => Described::Command(command),
            EntryOp::Empty => Described::Command(Command::Noop),
        });
    }
    Ok(described)
}

/// Returns the record if both its CRC32C and the CRC32 of its body match.
fn checked<'a>(payload: &'a [u8], placed: PlacedRecord<'a>) -> Result<Record<'a>, String> {
    let PlacedRecord { at, record } = placed;
    let damaged = |what: &str| format!("payload byte {at}: {what}");
    let bytes = &payload[at..at + record.len()];
    let prefix = &payload[at - RECORD_PREFIX_BYTES..at];
    if prefix != crc32c::crc32c(bytes).to_le_bytes() {
        return Err(damaged("the record's checksum is wrong"));
    }
    // RocketMQ stores only the low 31 bits of the body CRC.
    if record.body_crc() != crc32fast::hash(record.body()) & 0x7fff_ffff {
        return Err(damaged("the body's checksum is wrong"));
    }
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::message::NewRecord;
    use crate::store::EntryBuilder;
    use std::net::{Ipv4Addr, SocketAddrV4};

    fn payload() -> Vec<u8> {
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1);
        let record = NewRecord {
            topic: "T",
            queue_id: 1,
            flag: 0,
            sys_flag: 0,
            born_ms: 1,
            born_host: host,
            store_ms: 2,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: b"body",
            properties: b"",
        };
        let mut builder = EntryBuilder::new();
        builder.push_send(
            &[record.clone(), record.clone()],
            crate::store::Deduplication::Off,
        );
        builder.push_delivery(
            PendingMessage::Delayed {
                level: 3,
                offset: 7,
            },
            0,
            &record,
        );
        builder.push_command(&Command::DeleteTopic { name: "X".into() });
        builder.take().to_vec()
    }

    #[test]
    fn all_operations_are_described() {
        let payload = payload();
        let units = describe(&payload).unwrap();
        assert!(matches!(&units[0], Described::Send(records) if records.len() == 2));
        assert!(matches!(
            &units[1],
            Described::Delivery { pending: PendingMessage::Delayed { level: 3, offset: 7 }, record } if record.topic() == "T"
        ));
        assert!(
            matches!(&units[2], Described::Command(Command::DeleteTopic { name }) if name == "X")
        );
    }

    #[test]
    fn a_corrupted_record_body_is_detected() {
        let good = payload();
        let start = memchr::memmem::find(&good, b"body").unwrap();
        for at in start..start + 4 {
            let mut bad = good.clone();
            bad[at] ^= 1;
            let error = describe(&bad).unwrap_err();
            assert!(error.contains("the record's checksum is wrong"), "{error}");
        }
    }
}
