//! Message ids: the broker's offset message id and the producer's unique key. Both consist of 32
//! upper-case hex digits, so only their content distinguishes them.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

const ID_BYTES: usize = 16;

/// Returns the offset message id, which encodes the store host and the log position.
pub fn offset_message_id(store_host: SocketAddrV4, position: u64) -> String {
    offset_message_ids(store_host, &[position])
}

/// Returns the offset message ids of a batch, separated by commas.
pub fn offset_message_ids(store_host: SocketAddrV4, positions: &[u64]) -> String {
    let mut id = [0; ID_BYTES];
    id[..4].copy_from_slice(&store_host.ip().octets());
    id[4..8].copy_from_slice(&u32::from(store_host.port()).to_be_bytes());
    let mut text = Vec::with_capacity(positions.len() * (2 * ID_BYTES + 1));
    for position in positions {
        id[8..].copy_from_slice(&position.to_be_bytes());
        text.extend_from_slice(&digits(&id));
        text.push(b',');
    }
    text.pop();
    String::from_utf8(text).expect("hex digits are ASCII")
}

/// Decodes the store host and the log position from an offset message id.
///
/// Returns `None` unless `id` has 32 hex digits, a port below 65536 and a position that fits an
/// `i64`. Most unique keys fail the port check.
pub fn parse_offset_message_id(id: &str) -> Option<(SocketAddrV4, u64)> {
    let digits = id.as_bytes();
    if digits.len() != 2 * ID_BYTES {
        return None;
    }
    let mut bytes = [0u8; ID_BYTES];
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        *byte = hex_digit(pair[0])? << 4 | hex_digit(pair[1])?;
    }
    let [a, b, c, d, p0, p1, p2, p3, position @ ..] = bytes;
    let port = u16::try_from(u32::from_be_bytes([p0, p1, p2, p3])).ok()?;
    let position = u64::from_be_bytes(position);
    i64::try_from(position).ok()?;
    Some((SocketAddrV4::new(Ipv4Addr::new(a, b, c, d), port), position))
}

/// The process id, cached to avoid a system call per message.
static PROCESS_ID: LazyLock<u16> = LazyLock::new(|| std::process::id() as u16);

/// Number of unique keys that this process has generated.
static UNIQUE_KEYS: AtomicU64 = AtomicU64::new(0);

/// Generates a `UNIQ_KEY` for a message that arrived without one.
///
/// The layout is RocketMQ's: IP address, process id (16 bits), a per-process value (32),
/// milliseconds since the start of the month (32) and a counter (16). Tools read the milliseconds
/// as the message's time. The per-process value here is the port and 16 more counter bits, so keys
/// stay unique beyond 65,536 per millisecond.
pub fn new_unique_key(host: SocketAddrV4, wall_ms: i64) -> String {
    let count = UNIQUE_KEYS.fetch_add(1, Ordering::Relaxed);
    let mut id = [0; ID_BYTES];
    id[..4].copy_from_slice(&host.ip().octets());
    id[4..6].copy_from_slice(&PROCESS_ID.to_be_bytes());
    id[6..8].copy_from_slice(&host.port().to_be_bytes());
    id[8..10].copy_from_slice(&((count >> 16) as u16).to_be_bytes());
    id[10..14].copy_from_slice(&ms_of_month(wall_ms).to_be_bytes());
    id[14..].copy_from_slice(&(count as u16).to_be_bytes());
    hex(&id)
}

/// Derives a `UNIQ_KEY` from a send's session and sequence number, so that every node that may
/// store the send generates the same key.
pub fn unique_key_of(sender: SocketAddrV4, born_ms: i64, session: u64, number: u64) -> String {
    let mut id = [0; ID_BYTES];
    id[..4].copy_from_slice(&sender.ip().octets());
    id[4..10].copy_from_slice(&(session ^ number >> 16).to_be_bytes()[2..]);
    id[10..14].copy_from_slice(&ms_of_month(born_ms).to_be_bytes());
    id[14..].copy_from_slice(&(number as u16).to_be_bytes());
    hex(&id)
}

/// Returns the milliseconds since the start of the month in UTC.
pub(super) fn ms_of_month(wall_ms: i64) -> u32 {
    const DAY_MS: i64 = 24 * 60 * 60 * 1000;
    let day = wall_ms.div_euclid(DAY_MS);
    // Count years from March, so that the leap day comes last. Every five months then have 153
    // days, which gives the day of the month from the day of the year.
    let day_of_era = (day + 719_468).rem_euclid(146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day_of_month = day_of_year - (153 * month + 2) / 5;
    let ms = day_of_month * DAY_MS + wall_ms.rem_euclid(DAY_MS);
    u32::try_from(ms).expect("31 days have fewer than 2^32 ms")
}

fn hex(bytes: &[u8; ID_BYTES]) -> String {
    String::from_utf8(digits(bytes).into()).expect("hex digits are ASCII")
}

fn digits(bytes: &[u8; ID_BYTES]) -> [u8; 2 * ID_BYTES] {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    let mut text = [0; 2 * ID_BYTES];
    for (pair, byte) in text.as_chunks_mut::<2>().0.iter_mut().zip(bytes) {
        pair[0] = DIGITS[usize::from(byte >> 4)];
        pair[1] = DIGITS[usize::from(byte & 15)];
    }
    text
}

fn hex_digit(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'A'..=b'F' => Some(digit - b'A' + 10),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}
