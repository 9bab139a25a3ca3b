//! Error helpers that handlers share.

use quorumlog_api::{Cause, Failure};
use quorumlog_store::StoreError;

use crate::routing::request::Request;

/// The maximum number of bytes of a name that a remark quotes.
const REMARK_NAME_BYTES_MAX: usize = 512;

/// Truncates a client-supplied name for use in a remark. Valid names are never truncated.
pub(crate) fn truncate_for_remark(name: &str) -> &str {
    let end = name.floor_char_boundary(REMARK_NAME_BYTES_MAX);
    &name[..end]
}

/// Logs a failed read of the store for the operator, and converts it into a refusal.
pub(crate) fn unreadable(error: StoreError) -> Failure {
    tracing::error!(%error, "cannot read messages from a queue");
    Cause::Failed.refusal(error.to_string())
}

/// Returns the refusal of a pull or pop whose consumer offset exceeds a limit.
pub(crate) fn no_room_for_offset(request: &Request, cause: impl std::fmt::Display) -> Failure {
    let remark = format!("the group's offset cannot be stored: {cause}");
    match request.forwarded_by {
        None => Failure::Busy(remark),
        // The forwarding node would repeat a busy request until the client times out, and the
        // client would never receive the cause.
        Some(_) => Cause::Failed.refusal(remark),
    }
}
