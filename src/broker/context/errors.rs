//! Error helpers that handlers share.

use crate::api::{Cause, Refusal};
use crate::store::StoreError;

/// Longest part of a name that a remark quotes, bytes.
const REMARK_NAME_BYTES_MAX: usize = 512;

/// A name as remarks quote it: the start of it, if it is longer than any that is allowed.
pub fn truncate_for_remark(name: &str) -> &str {
    let end = name.floor_char_boundary(REMARK_NAME_BYTES_MAX);
    &name[..end]
}

/// Bytes that could not be read. An operator must know; the client comes again.
pub fn unreadable(error: StoreError) -> Refusal {
    tracing::error!(%error, "a queue cannot be read");
    Cause::Failed.refusal(error.to_string())
}
