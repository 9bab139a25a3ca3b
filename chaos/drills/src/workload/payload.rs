//! Self-verifying message bodies: the key and length, filler bytes derived from the key, and a CRC.
//! A corrupt, truncated or swapped body can be detected without a copy of the original.

use bytes::{BufMut, Bytes, BytesMut};

use crate::history::Got;
use crate::rng::Rng;
use crate::wire::Record;

/// Returns the body for `key`. It has `len` bytes, or more if the header and CRC need them.
pub fn body(key: &str, len: usize) -> Bytes {
    let head = key.len() + 1 + 8;
    let len = len.max(head + 4);
    let mut out = BytesMut::with_capacity(len);
    out.put_slice(key.as_bytes());
    out.put_u8(0);
    out.put_u64(len as u64);
    let mut filler = vec![0; len - head - 4];
    Rng::new(hash(key.as_bytes())).fill(&mut filler);
    out.put_slice(&filler);
    let crc = crc32fast::hash(&out);
    out.put_u32(crc);
    out.freeze()
}

/// The corruption of a body.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum BodyError {
    /// The body does not start with a key and a length.
    #[error("no header")]
    NoHeader,
    /// The length differs from the length in the header.
    #[error("{len} bytes instead of {expected}")]
    Length {
        /// The length of the body, in bytes.
        len: usize,
        /// The length in the header, in bytes.
        expected: usize,
    },
    /// The byte at this offset is wrong.
    #[error("byte {0} differs")]
    Byte(usize),
}

/// Verifies a body and returns its key.
///
/// # Errors
///
/// Fails if the body is malformed or damaged.
pub fn key_of(got: &[u8]) -> Result<String, BodyError> {
    let (key, expected) = header(got).ok_or(BodyError::NoHeader)?;
    let len = got.len();
    if len != expected {
        return Err(BodyError::Length { len, expected });
    }
    let made = body(key, expected);
    match made.iter().zip(got).position(|(made, got)| made != got) {
        Some(at) => Err(BodyError::Byte(at)),
        None => Ok(key.to_owned()),
    }
}

/// Parses the key and the length.
fn header(got: &[u8]) -> Option<(&str, usize)> {
    let end = got.iter().position(|byte| *byte == 0)?;
    let key = std::str::from_utf8(&got[..end]).ok()?;
    let len = got.get(end + 1..end + 9)?.try_into().ok()?;
    Some((key, usize::try_from(u64::from_be_bytes(len)).ok()?))
}

/// Returns the 64-bit FNV-1a hash, which histories store instead of a body.
pub fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Converts a record for the history. A corrupt or misplaced record gets a key that no client sent,
/// so the checker reports it.
pub fn got_of(record: &Record, topic: &str, queue: i32) -> Got {
    let key = match key_of(&record.body) {
        Err(error) => format!("damaged ({error}): {:?}", record.key()),
        Ok(key) if record.key() != Some(&key) => {
            format!("body of {key} under the key {:?}", record.key())
        }
        Ok(key) if record.topic != topic || record.queue != queue => {
            format!("{key} of {} {}", record.topic, record.queue)
        }
        Ok(key) => key,
    };
    Got {
        off: record.offset,
        key,
        hash: hash(&record.body),
        pos: record.position,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_yields_its_key_and_reveals_any_corruption() {
        let made = body("p0-17", 100);
        assert_eq!(made.len(), 100);
        assert_eq!(key_of(&made), Ok("p0-17".to_owned()));
        for at in 0..made.len() {
            let mut damaged = made.to_vec();
            damaged[at] ^= 0x10;
            assert!(key_of(&damaged).is_err(), "byte {at}");
            assert!(key_of(&made[..at]).is_err(), "cut at {at}");
        }
        assert_eq!(key_of(&body("k", 0)), Ok("k".to_owned()));
    }
}
