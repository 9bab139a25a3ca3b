//! Encoding and zero-copy decoding of a message record, as in RocketMQ's `MessageDecoder`.

use std::net::{Ipv4Addr, SocketAddrV4};

use bytes::{BufMut, Bytes, BytesMut};

use super::properties::Properties;
use super::{
    PROPERTIES_BYTES_MAX, SYS_FLAG_BORN_HOST_V6, SYS_FLAG_STORE_HOST_V6, TOPIC_BYTES_MAX, property,
};
use crate::names::is_pending_topic;

/// Magic of a record with a one-byte topic length.
const MAGIC_V1: u32 = 0xDAA3_20A7;
/// Magic of a record with a two-byte topic length.
const MAGIC_V2: u32 = 0xDAA3_20AB;
/// Maximum topic length in bytes of a v1 record, whose length byte is signed.
const TOPIC_BYTES_MAX_V1: usize = 127;

// Byte offsets of the fixed fields in a record with IPv4 hosts.
const AT_MAGIC: usize = 4;
const AT_BODY_CRC: usize = 8;
const AT_QUEUE_ID: usize = 12;
const AT_FLAG: usize = 16;
const AT_QUEUE_OFFSET: usize = 20;
const AT_PHYSICAL_OFFSET: usize = 28;
const AT_SYS_FLAG: usize = 36;
const AT_BORN_MS: usize = 40;
const AT_BORN_HOST: usize = 48;
const AT_STORE_MS: usize = 56;
const AT_STORE_HOST: usize = 64;
const AT_RECONSUME_TIMES: usize = 72;
const AT_PREPARED_OFFSET: usize = 76;
const AT_BODY_LEN: usize = 84;
const AT_BODY: usize = 88;
/// Minimum length of a record in bytes: the fixed fields, a one-byte topic length and the
/// properties length.
const RECORD_BYTES_MIN: usize = AT_BODY + 1 + 2;

/// The fields of a record that is to be encoded.
#[derive(Clone, Debug)]
pub struct NewRecord<'a> {
    /// The topic in which the record is stored.
    pub topic: &'a str,
    /// Queue id within the topic.
    pub queue_id: i32,
    /// The application-defined flag.
    pub flag: i32,
    /// RocketMQ's `sysFlag`.
    pub sys_flag: i32,
    /// The producer's timestamp, in Unix milliseconds.
    pub born_ms: i64,
    /// The producer's address.
    pub born_host: SocketAddrV4,
    /// The broker's timestamp, in Unix milliseconds.
    pub store_ms: i64,
    /// The broker's address.
    pub store_host: SocketAddrV4,
    /// Number of earlier attempts to consume the message.
    pub reconsume_times: i32,
    /// The log position of the half message, if this is a committed transactional message. After
    /// retention has moved a pending message: the original queue offset plus 1 of a timer message,
    /// or the due time of a delayed message in log time.
    pub prepared_transaction_offset: i64,
    /// The message body.
    pub body: &'a [u8],
    /// The encoded properties.
    pub properties: &'a [u8],
}

/// A record or batch cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The input ends at the given byte offset, inside a record.
    #[error("the record is truncated at byte {0}")]
    Short(usize),
    /// The magic number is unknown.
    #[error("the record has an invalid magic number {0:#010x}")]
    Magic(u32),
    /// The named field has an invalid value.
    #[error("the record's field {0} is out of bounds")]
    Field(&'static str),
}

/// A validated record, borrowed from a buffer. All accessors are cheap and infallible.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    bytes: &'a [u8],
    // The variable-length parts, which `parse` locates.
    body: &'a [u8],
    topic: &'a str,
    properties: &'a [u8],
}

#[cfg(any(test, feature = "testing"))]
impl NewRecord<'static> {
    /// Returns a small record for tests: topic `T`, queue 3, tag `A`, body `hi`.
    pub fn sample() -> Self {
        NewRecord {
            topic: "T",
            queue_id: 3,
            flag: 0,
            sys_flag: 0,
            born_ms: 1_700_000_000_000,
            born_host: SocketAddrV4::new([10, 0, 0, 9].into(), 4000),
            store_ms: 1_700_000_000_001,
            store_host: SocketAddrV4::new([10, 0, 0, 1].into(), 10911),
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: b"hi",
            properties: b"TAGS\x01A\x02",
        }
    }
}

impl NewRecord<'_> {
    /// Returns the length of the encoded record.
    pub fn encoded_len(&self) -> usize {
        let topic_len_bytes = if self.is_v1() { 1 } else { 2 };
        AT_BODY + self.body.len() + topic_len_bytes + self.topic.len() + 2 + self.properties.len()
    }

    fn is_v1(&self) -> bool {
        self.topic.len() <= TOPIC_BYTES_MAX_V1
    }

    /// Appends the encoded record to `out`, with zero as queue offset and physical offset. A topic
    /// above 127 bytes selects the v2 format. The IPv6 bits of `sys_flag` are cleared.
    ///
    /// # Panics
    ///
    /// Panics if the topic exceeds [`TOPIC_BYTES_MAX`], the properties exceed
    /// [`PROPERTIES_BYTES_MAX`], or the record reaches 2 GiB. Callers must check these limits first
    /// and reject the request.
    pub fn encode(&self, out: &mut BytesMut) {
        assert!(self.topic.len() <= TOPIC_BYTES_MAX, "topic too long");
        assert!(
            self.properties.len() <= PROPERTIES_BYTES_MAX,
            "properties too long"
        );
        let len = self.encoded_len();
        assert!(i32::try_from(len).is_ok(), "record too long");
        let mut head = [0u8; AT_BODY];
        let mut put = |at: usize, field: &[u8]| head[at..at + field.len()].copy_from_slice(field);
        put(0, &(len as u32).to_be_bytes());
        let magic = if self.is_v1() { MAGIC_V1 } else { MAGIC_V2 };
        put(AT_MAGIC, &magic.to_be_bytes());
        put(AT_BODY_CRC, &body_crc(self.body).to_be_bytes());
        put(AT_QUEUE_ID, &self.queue_id.to_be_bytes());
        put(AT_FLAG, &self.flag.to_be_bytes());
        // The queue offset and the physical offset stay zero until a read fills them in.
        let sys_flag = self.sys_flag & !(SYS_FLAG_BORN_HOST_V6 | SYS_FLAG_STORE_HOST_V6);
        put(AT_SYS_FLAG, &sys_flag.to_be_bytes());
        put(AT_BORN_MS, &self.born_ms.to_be_bytes());
        put(AT_BORN_HOST, &host_bytes(self.born_host));
        put(AT_STORE_MS, &self.store_ms.to_be_bytes());
        put(AT_STORE_HOST, &host_bytes(self.store_host));
        put(AT_RECONSUME_TIMES, &self.reconsume_times.to_be_bytes());
        put(
            AT_PREPARED_OFFSET,
            &self.prepared_transaction_offset.to_be_bytes(),
        );
        put(AT_BODY_LEN, &(self.body.len() as u32).to_be_bytes());

        out.reserve(len);
        out.put_slice(&head);
        out.put_slice(self.body);
        if self.is_v1() {
            out.put_u8(self.topic.len() as u8);
        } else {
            out.put_u16(self.topic.len() as u16);
        }
        out.put_slice(self.topic.as_bytes());
        out.put_u16(self.properties.len() as u16);
        out.put_slice(self.properties);
    }
}

/// Returns the CRC-32 (IEEE) of a body with the top bit cleared, as RocketMQ stores it.
pub fn body_crc(body: &[u8]) -> u32 {
    crc32fast::hash(body) & 0x7fff_ffff
}

/// Encodes a host field: the IP address, then the port as 32 bits.
fn host_bytes(host: SocketAddrV4) -> [u8; 8] {
    let mut field = [0; 8];
    field[..4].copy_from_slice(&host.ip().octets());
    field[4..].copy_from_slice(&u32::from(host.port()).to_be_bytes());
    field
}

impl<'a> Record<'a> {
    /// Decodes the record at the start of `bytes`. Trailing bytes are ignored. The body's CRC is
    /// not verified: see [`Record::body_matches_crc`].
    ///
    /// # Errors
    ///
    /// Fails if the record is truncated, has an unknown magic, or has lengths that do not add up.
    /// Also fails for IPv6 hosts, which this broker never writes.
    pub fn parse(bytes: &'a [u8]) -> Result<Record<'a>, RecordError> {
        let head = bytes
            .get(..AT_BODY_CRC)
            .ok_or(RecordError::Short(bytes.len()))?;
        let magic = u32::from_be_bytes(array(head, AT_MAGIC));
        if magic != MAGIC_V1 && magic != MAGIC_V2 {
            return Err(RecordError::Magic(magic));
        }
        let size = length(array(head, 0), "total size")?;
        if size < RECORD_BYTES_MIN {
            return Err(RecordError::Field("total size"));
        }
        let bytes = bytes.get(..size).ok_or(RecordError::Short(bytes.len()))?;
        let v6 = SYS_FLAG_BORN_HOST_V6 | SYS_FLAG_STORE_HOST_V6;
        if i32::from_be_bytes(array(bytes, AT_SYS_FLAG)) & v6 != 0 {
            return Err(RecordError::Field("host"));
        }
        let body_len = length(array(bytes, AT_BODY_LEN), "body length")?;
        let (body, rest) =
            split(&bytes[AT_BODY..], body_len).ok_or(RecordError::Field("body length"))?;
        let (topic_len, rest) = if magic == MAGIC_V1 {
            let (len, rest) = split(rest, 1).ok_or(RecordError::Field("topic length"))?;
            (usize::from(len[0]), rest)
        } else {
            let (len, rest) = split(rest, 2).ok_or(RecordError::Field("topic length"))?;
            (usize::from(u16::from_be_bytes(array(len, 0))), rest)
        };
        let (topic, rest) = split(rest, topic_len).ok_or(RecordError::Field("topic length"))?;
        let topic = std::str::from_utf8(topic).map_err(|_| RecordError::Field("topic"))?;
        let (len, properties) = split(rest, 2).ok_or(RecordError::Field("properties length"))?;
        let properties_len = usize::from(u16::from_be_bytes(array(len, 0)));
        if properties_len > PROPERTIES_BYTES_MAX || properties_len != properties.len() {
            return Err(RecordError::Field("properties length"));
        }
        Ok(Record {
            bytes,
            body,
            topic,
            properties,
        })
    }

    /// Decodes a record that the store has returned and therefore validated.
    ///
    /// # Panics
    ///
    /// Panics if `message` is not a valid record.
    pub fn stored(message: &'a [u8]) -> Record<'a> {
        Record::parse(message).expect("the store returns only valid records")
    }

    /// Returns the length of the record in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns `false`, because a record always has its fixed fields.
    pub fn is_empty(&self) -> bool {
        false
    }

    /// Returns the encoded record.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns the stored CRC-32 (IEEE) of the body, whose top bit is cleared.
    pub fn body_crc(&self) -> u32 {
        u32::from_be_bytes(array(self.bytes, AT_BODY_CRC))
    }

    /// Returns whether the body matches the stored CRC. Reads the whole body.
    pub fn body_matches_crc(&self) -> bool {
        body_crc(self.body) == self.body_crc()
    }

    /// Returns the queue id.
    pub fn queue_id(&self) -> i32 {
        self.i32_at(AT_QUEUE_ID)
    }

    /// Returns the application-defined flag.
    pub fn flag(&self) -> i32 {
        self.i32_at(AT_FLAG)
    }

    /// Returns the queue offset, which is zero until [`fill_in`] has set it.
    pub fn queue_offset(&self) -> i64 {
        self.i64_at(AT_QUEUE_OFFSET)
    }

    /// Returns the log position, which is zero until [`fill_in`] has set it.
    pub fn physical_offset(&self) -> i64 {
        self.i64_at(AT_PHYSICAL_OFFSET)
    }

    /// Returns RocketMQ's `sysFlag`.
    pub fn sys_flag(&self) -> i32 {
        self.i32_at(AT_SYS_FLAG)
    }

    /// Returns the producer's timestamp, in Unix milliseconds.
    pub fn born_ms(&self) -> i64 {
        self.i64_at(AT_BORN_MS)
    }

    /// Returns the producer's address.
    pub fn born_host(&self) -> SocketAddrV4 {
        self.host_at(AT_BORN_HOST)
    }

    /// Returns the broker's timestamp, in Unix milliseconds.
    pub fn store_ms(&self) -> i64 {
        self.i64_at(AT_STORE_MS)
    }

    /// Returns the broker's address.
    pub fn store_host(&self) -> SocketAddrV4 {
        self.host_at(AT_STORE_HOST)
    }

    /// Returns the number of earlier attempts to consume the message.
    pub fn reconsume_times(&self) -> i32 {
        self.i32_at(AT_RECONSUME_TIMES)
    }

    /// Returns the position of the half message, if this is a committed transactional message. See
    /// [`NewRecord::prepared_transaction_offset`] for its meaning in a pending message.
    pub fn prepared_transaction_offset(&self) -> i64 {
        self.i64_at(AT_PREPARED_OFFSET)
    }

    /// Returns the message body.
    pub fn body(&self) -> &'a [u8] {
        self.body
    }

    /// Returns the topic in which the record is stored.
    pub fn topic(&self) -> &'a str {
        self.topic
    }

    /// Returns the message's properties.
    pub fn properties(&self) -> Properties<'a> {
        Properties(self.properties)
    }

    /// Returns the destination topic of a pending message, and [`Record::topic`] for other
    /// messages.
    pub fn real_topic(&self) -> &'a str {
        if is_pending_topic(self.topic) {
            self.properties()
                .value(property::REAL_TOPIC)
                .unwrap_or_default()
        } else {
            self.topic
        }
    }

    /// Returns the fixed fields as the basis of a copy. Topic, body and properties are empty.
    pub fn fixed_fields(&self) -> NewRecord<'static> {
        NewRecord {
            topic: "",
            queue_id: self.queue_id(),
            flag: self.flag(),
            sys_flag: self.sys_flag(),
            born_ms: self.born_ms(),
            born_host: self.born_host(),
            store_ms: self.store_ms(),
            store_host: self.store_host(),
            reconsume_times: self.reconsume_times(),
            prepared_transaction_offset: self.prepared_transaction_offset(),
            body: &[],
            properties: &[],
        }
    }

    /// Encodes a pending message as a record of its destination topic and queue, for a client.
    ///
    /// # Panics
    ///
    /// Panics if `properties` exceeds [`PROPERTIES_BYTES_MAX`].
    pub fn in_real_topic(&self, queue_offset: i64, properties: &[u8]) -> Bytes {
        let mut shown = BytesMut::new();
        let record = NewRecord {
            topic: self.real_topic(),
            queue_id: self.properties().number(property::REAL_QID).unwrap_or(0),
            body: self.body,
            properties,
            ..self.fixed_fields()
        };
        record.encode(&mut shown);
        fill_in(
            &mut shown,
            queue_offset,
            self.physical_offset(),
            self.store_host(),
        );
        shown.freeze()
    }

    fn i32_at(&self, at: usize) -> i32 {
        i32::from_be_bytes(array(self.bytes, at))
    }

    fn i64_at(&self, at: usize) -> i64 {
        i64::from_be_bytes(array(self.bytes, at))
    }

    fn host_at(&self, at: usize) -> SocketAddrV4 {
        let ip: [u8; 4] = array(self.bytes, at);
        // The field has 32 bits and a port has 16. Any higher bits are dropped.
        let port = u32::from_be_bytes(array(self.bytes, at + 4)) as u16;
        SocketAddrV4::new(Ipv4Addr::from(ip), port)
    }
}

/// Copies `N` bytes at offset `at`. The caller must have checked the bounds.
fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}

/// Decodes a signed 32-bit length, and rejects negative values.
pub(super) fn length(field: [u8; 4], name: &'static str) -> Result<usize, RecordError> {
    usize::try_from(i32::from_be_bytes(field)).map_err(|_| RecordError::Field(name))
}

/// Splits off the first `len` bytes. Returns `None` if there are fewer.
pub(super) fn split(bytes: &[u8], len: usize) -> Option<(&[u8], &[u8])> {
    bytes.split_at_checked(len)
}

/// Replaces the topic of a record with a name of the same length.
///
/// # Panics
///
/// Panics if `record` is not a valid record, or if the lengths of the names differ.
pub fn rename_topic(record: &mut [u8], topic: &str) {
    let old = Record::stored(record);
    let end = old.len() - old.properties.len() - 2;
    let start = end - old.topic.len();
    record[start..end].copy_from_slice(topic.as_bytes());
}

/// Sets the queue offset, the physical offset (log position) and the store host in a record that
/// was copied from the log.
///
/// # Panics
///
/// Panics if `record` is shorter than the fixed fields.
pub fn fill_in(record: &mut [u8], queue_offset: i64, position: i64, store_host: SocketAddrV4) {
    let head = &mut record[..AT_BODY];
    head[AT_QUEUE_OFFSET..AT_PHYSICAL_OFFSET].copy_from_slice(&queue_offset.to_be_bytes());
    head[AT_PHYSICAL_OFFSET..AT_SYS_FLAG].copy_from_slice(&position.to_be_bytes());
    head[AT_STORE_HOST..AT_RECONSUME_TIMES].copy_from_slice(&host_bytes(store_host));
}

/// Sets the number of earlier consumption attempts in a copy of a record.
pub fn set_reconsume_times(record: &mut [u8], times: i32) {
    record[AT_RECONSUME_TIMES..AT_PREPARED_OFFSET].copy_from_slice(&times.to_be_bytes());
}

/// Splits the concatenated records that a store read has returned.
pub fn split_records(mut found: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        (!found.is_empty()).then(|| found.split_to(Record::stored(&found).len()))
    })
}

/// Decodes concatenated records, such as the body of a pull response. Decoding stops at the first
/// error, which is then the last element.
pub fn records(body: &Bytes) -> Vec<Result<Record<'_>, RecordError>> {
    let mut rest: &[u8] = body;
    let mut found = Vec::new();
    while !rest.is_empty() {
        match Record::parse(rest) {
            Ok(record) => {
                rest = &rest[record.len()..];
                found.push(Ok(record));
            }
            Err(error) => {
                found.push(Err(error));
                break;
            }
        }
    }
    found
}
