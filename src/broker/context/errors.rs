//! Error helpers that handlers share.

use crate::cluster::refusal::Refusal;
use crate::protocol::codes::response;
use crate::store::StoreError;

/// Longest part of a name that a remark quotes, bytes.
const REMARK_NAME_BYTES_MAX: usize = 512;

/// A name as remarks quote it: the start of it, if it is longer than any that is allowed.
pub fn truncate_for_remark(name: &str) -> &str {
    let end = name.floor_char_boundary(REMARK_NAME_BYTES_MAX);
    &name[..end]
}

/// Why a message is not stored: a response code and its remark.
pub type Refused = (i32, String);

/// Bytes that could not be read. An operator must know; the client comes again.
pub fn unreadable(error: StoreError) -> Refusal {
    tracing::error!(%error, "a queue cannot be read");
    (response::SYSTEM_ERROR, error.to_string()).into()
}
