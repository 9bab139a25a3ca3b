//! Checks of the requests that a peer sends to this node.

use quorumlog_store::{Deadline, OPEN_NUMBERS_MAX, WriteId};

use super::wire::{BATCH_WRITES_MAX, PeerRequest, WireError};

/// The highest deadline in ms, and the highest number of a write. Arithmetic on it cannot overflow.
const NUMBER_MAX: u64 = 1 << 53;

/// Checks a request of a peer, and returns the reason if no correct node sends it.
pub(in crate::routing) fn check(request: &PeerRequest) -> Result<(), WireError> {
    match request {
        PeerRequest::Forward(_, forwarded)
            if forwarded.id.is_some_and(|id| !is_plausible(id.deadline)) =>
        {
            Err(WireError::Deadline)
        }
        PeerRequest::Batch(batch) if batch.writes.len() > BATCH_WRITES_MAX => {
            Err(WireError::LongBatch)
        }
        PeerRequest::Batch(batch) if !batch.writes.iter().all(|write| is_valid(write.id)) => {
            Err(WireError::WriteId)
        }
        _ => Ok(()),
    }
}

fn is_plausible(deadline: Deadline) -> bool {
    (0..=NUMBER_MAX as i64).contains(&deadline.ms)
}

fn is_valid(id: WriteId) -> bool {
    let distance = id.number.checked_sub(id.lowest);
    id.number <= NUMBER_MAX
        && distance.is_some_and(|distance| distance < OPEN_NUMBERS_MAX)
        && is_plausible(id.deadline)
}
