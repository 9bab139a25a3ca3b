//! Decoder for the stored message records that a pull returns. It verifies all lengths, the magic
//! number and the body CRC, which are the first signs of a corrupt log.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::{Buf, Bytes, TryGetError};

use super::frame::take;

const MAGIC_V1: u32 = 0xDAA3_20A7;
const MAGIC_V2: u32 = 0xDAA3_20AB;
const SYS_BORN_V6: i32 = 1 << 4;
const SYS_STORE_V6: i32 = 1 << 5;

/// An error in decoding a record.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record is truncated.
    #[error("truncated record: {0}")]
    Short(#[from] TryGetError),
    /// The magic number is unknown.
    #[error("unknown record magic {0:#010x}")]
    Magic(u32),
    /// The record is longer than its fields.
    #[error("the record size is {announced}, but its fields take {taken} bytes")]
    Size {
        /// The value of the record's size field, in bytes.
        announced: usize,
        /// Total size of the fields, in bytes.
        taken: usize,
    },
    /// The body does not match its CRC.
    #[error("body CRC {stored:#010x} does not match {computed:#010x} at queue offset {offset}")]
    Crc {
        /// The CRC in the record.
        stored: u32,
        /// The CRC of the body.
        computed: u32,
        /// Queue offset of the record.
        offset: i64,
    },
}

/// A stored message (RocketMQ's `MessageExt`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Queue id.
    pub queue: i32,
    /// Application-defined flag.
    pub flag: i32,
    /// Queue offset.
    pub offset: i64,
    /// Position in the commit log, in bytes.
    pub position: i64,
    /// System flag bits (RocketMQ's `MessageSysFlag`).
    pub sys_flag: i32,
    /// The producer's timestamp, in milliseconds since the Unix epoch.
    pub born_ms: i64,
    /// The producer's address.
    pub born_host: SocketAddr,
    /// The broker's timestamp, in milliseconds since the Unix epoch.
    pub store_ms: i64,
    /// The broker's address.
    pub store_host: SocketAddr,
    /// Number of earlier deliveries that failed.
    pub reconsume_times: i32,
    /// Message body.
    pub body: Bytes,
    /// Topic name.
    pub topic: String,
    /// Message properties.
    pub properties: BTreeMap<String, String>,
    /// Size of the whole record, in bytes.
    pub size: usize,
}

impl Record {
    /// Returns the value of a message property.
    pub fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str)
    }

    /// Returns the unique id that the producer assigned (`UNIQ_KEY`).
    pub fn key(&self) -> Option<&str> {
        self.property("UNIQ_KEY")
    }
}

/// Decodes the concatenated records in a response body.
///
/// # Errors
///
/// Fails if any record is truncated or corrupt.
pub fn decode_records(mut body: Bytes) -> Result<Vec<Record>, RecordError> {
    let mut records = Vec::new();
    while !body.is_empty() {
        let size = body.clone().try_get_u32()?;
        records.push(decode(take(&mut body, size as usize)?)?);
    }
    Ok(records)
}

fn decode(mut bytes: Bytes) -> Result<Record, RecordError> {
    let size = bytes.len();
    let _size = bytes.try_get_u32()?;
    let magic = bytes.try_get_u32()?;
    if magic != MAGIC_V1 && magic != MAGIC_V2 {
        return Err(RecordError::Magic(magic));
    }
    let crc = bytes.try_get_u32()?;
    let queue = bytes.try_get_i32()?;
    let flag = bytes.try_get_i32()?;
    let offset = bytes.try_get_i64()?;
    let position = bytes.try_get_i64()?;
    let sys_flag = bytes.try_get_i32()?;
    let born_ms = bytes.try_get_i64()?;
    let born_host = host(&mut bytes, sys_flag & SYS_BORN_V6 != 0)?;
    let store_ms = bytes.try_get_i64()?;
    let store_host = host(&mut bytes, sys_flag & SYS_STORE_V6 != 0)?;
    let reconsume_times = bytes.try_get_i32()?;
    let _prepared_offset = bytes.try_get_i64()?;
    let len = bytes.try_get_u32()?;
    let body = take(&mut bytes, len as usize)?;
    let len = match magic {
        MAGIC_V1 => bytes.try_get_u8()?.into(),
        _ => bytes.try_get_u16()?,
    };
    let topic = take(&mut bytes, len.into())?;
    let len = bytes.try_get_u16()?;
    let properties = take(&mut bytes, len.into())?;
    if !bytes.is_empty() {
        return Err(RecordError::Size {
            announced: size,
            taken: size - bytes.len(),
        });
    }
    let computed = crc32fast::hash(&body) & 0x7fff_ffff;
    if computed != crc {
        return Err(RecordError::Crc {
            stored: crc,
            computed,
            offset,
        });
    }
    Ok(Record {
        queue,
        flag,
        offset,
        position,
        sys_flag,
        born_ms,
        born_host,
        store_ms,
        store_host,
        reconsume_times,
        body,
        topic: String::from_utf8_lossy(&topic).into_owned(),
        properties: parse_properties(&String::from_utf8_lossy(&properties)),
        size,
    })
}

fn host(bytes: &mut Bytes, v6: bool) -> Result<SocketAddr, TryGetError> {
    let ip = if v6 {
        IpAddr::V6(Ipv6Addr::from(bytes.try_get_u128()?))
    } else {
        IpAddr::V4(Ipv4Addr::from(bytes.try_get_u32()?))
    };
    Ok(SocketAddr::new(ip, bytes.try_get_i32()? as u16))
}

/// Parses repeated `name 0x01 value 0x02` pairs. The last value of a name wins, and pairs with an
/// empty name or value are ignored.
pub(super) fn parse_properties(text: &str) -> BTreeMap<String, String> {
    text.split('\u{2}')
        .filter_map(|pair| pair.split_once('\u{1}'))
        .filter(|(name, value)| !name.is_empty() && !value.is_empty())
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Encodes message properties.
pub(crate) fn properties_text<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut text = String::new();
    for (name, value) in pairs {
        text.push_str(name);
        text.push('\u{1}');
        text.push_str(value);
        text.push('\u{2}');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::sample::record;

    #[test]
    fn a_test_vector_from_rocketmq_decodes() {
        let mut two = record();
        two.extend(record());
        let records = decode_records(two.into()).unwrap();
        assert_eq!(records.len(), 2);
        let record = &records[0];
        assert_eq!((record.queue, record.offset, record.position), (3, 5, 1000));
        assert_eq!(record.topic, "T");
        assert_eq!(record.body.as_ref(), b"hi");
        assert_eq!(record.property("TAGS"), Some("A"));
        assert_eq!(record.born_host, "10.0.0.9:4000".parse().unwrap());
        assert_eq!(record.store_host, "10.0.0.1:10911".parse().unwrap());
        assert_eq!(record.store_ms, 1_700_000_000_001);
        assert_eq!(record.size, 101);
    }

    #[test]
    fn truncation_and_body_corruption_are_detected() {
        let whole = record();
        for len in 1..whole.len() {
            assert!(decode_records(Bytes::copy_from_slice(&whole[..len])).is_err());
            let mut shorter = whole[..len].to_vec();
            if len >= 4 {
                shorter[..4].copy_from_slice(&(len as u32).to_be_bytes());
                assert!(decode_records(shorter.into()).is_err(), "cut at {len}");
            }
        }
        let mut damaged = whole;
        damaged[88] ^= 1;
        assert!(matches!(
            decode_records(damaged.into()),
            Err(RecordError::Crc { offset: 5, .. })
        ));
    }

    #[test]
    fn properties_keep_the_last_value_and_drop_the_empty_ones() {
        let parsed = parse_properties("a\u{1}1\u{2}a\u{1}2\u{2}b\u{1}\u{2}junk\u{2}c\u{1}3");
        assert_eq!(
            parsed.into_iter().collect::<Vec<_>>(),
            [("a".into(), "2".into()), ("c".into(), "3".into())]
        );
    }
}
