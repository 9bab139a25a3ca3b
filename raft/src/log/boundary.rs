//! Decides which entries start a segment although the previous segment is not full.

use quorumlog_runtime::sabotage::{self, Sabotage};

use super::format::codec::Kind;
use crate::types::Position;

/// Returns the position up to which an entry's payload deletes the log, or 0.
///
/// Replicas can have different segment sizes, so this position can be in a follower's active
/// segment. The log then seals that segment, and every replica deletes only from sealed segments.
pub type TrimPosition = fn(&[u8]) -> Position;

/// Returns whether an entry must not join the non-empty segment that starts at `first`.
pub(super) fn starts_segment(
    kind: Kind,
    payload: &[u8],
    first: Position,
    trim_position: TrimPosition,
) -> bool {
    match kind {
        // The newest membership can then be found without scanning the log.
        Kind::Membership => true,
        Kind::Normal => trim_position(payload) > first && !sabotage::on(Sabotage::TrimInActive),
        Kind::Blank => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_membership_and_a_trim_within_the_segment_start_a_segment() {
        // Columns: the kind, the position of the trim, and the result for a segment at 100.
        for (kind, position, expected) in [
            (Kind::Membership, 0, true),
            (Kind::Normal, 0, false),
            (Kind::Normal, 100, false),
            (Kind::Normal, 101, true),
            (Kind::Blank, 101, false),
        ] {
            let starts = starts_segment(kind, &[position], 100, |payload| payload[0].into());
            assert_eq!(starts, expected, "{kind:?} {position}");
        }
    }
}
