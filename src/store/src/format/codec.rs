//! Versioned bincode encoding of commands and of metadata in files.
//!
//! This is the only module of the store that uses bincode. Values that are read in place (records,
//! index entries, the deduplication window) have fixed layouts instead.

use bincode::Options;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Version byte that starts every encoded value. It does not follow the format level: a new level
/// adds tags, and existing values keep their bytes.
const VERSION: u8 = 1;

/// A decoding error. The cause is a bug, corruption or a newer format, so a retry cannot help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input has no bytes.
    #[error("the encoded value is empty: it has no version byte")]
    Empty,
    /// The first byte is not the version of this encoding.
    #[error("unsupported encoding version {found} (expected {VERSION})")]
    Version {
        /// The first byte.
        found: u8,
    },
    /// bincode has rejected the bytes after the version, for this reason.
    #[error("the encoded value is malformed: {0}")]
    Value(String),
}

/// Encodes a value, preceded by the version byte.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_into(&mut bytes, value);
    bytes
}

/// Like [`encode`], but appends to `bytes`.
pub(crate) fn encode_into<T: Serialize>(bytes: &mut Vec<u8>, value: &T) {
    bytes.push(VERSION);
    bincode::DefaultOptions::new()
        .serialize_into(bytes, value)
        .expect("plain data without a size limit always encodes into memory");
}

/// Decodes exactly one value. Allocation is bounded by the length of `bytes`.
///
/// # Errors
///
/// Fails if the version is unknown, or if the bytes are not exactly one value of `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (&version, value) = bytes.split_first().ok_or(CodecError::Empty)?;
    if version != VERSION {
        return Err(CodecError::Version { found: version });
    }
    bincode::DefaultOptions::new()
        .with_limit(value.len() as u64)
        .deserialize(value)
        .map_err(|error| CodecError::Value(error.to_string()))
}
