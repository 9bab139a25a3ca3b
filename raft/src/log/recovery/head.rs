//! The start of a segment file. It is the only part of most segments that recovery reads.

use std::io;

use bytes::{Bytes, BytesMut};
use quorumlog_runtime::env::LogFile;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::log::format::codec::{self, Kind};
use crate::log::format::header::{self, HEADER_BYTES, Header, Mark};

/// The bytes that are read after the header. No membership entry is longer.
const ENTRY_BYTES: u64 = 16 << 10;

/// The findings of one read at the start of a segment file.
pub(super) struct Head {
    pub header: Header,
    /// Length of the file in bytes.
    pub len: u64,
    /// The newest durable mark with its sequence number, unless both slots are damaged.
    pub mark: Option<(u64, Mark)>,
    pub has_backup_stamp: bool,
    /// False if the first entry is readable and not a membership.
    pub may_have_membership: bool,
}

/// Reads the header blocks and the start of the entries with one disk operation.
pub(super) fn read_bytes(file: &dyn LogFile) -> io::Result<Bytes> {
    file.disable_readahead();
    let mut bytes = BytesMut::new();
    match file.read_at(&mut bytes, (HEADER_BYTES + ENTRY_BYTES) as usize, 0) {
        Ok(_) => Ok(bytes.freeze()),
        // Unreadable entries are repaired after the log has opened.
        Err(_) => header::read_block(file).map(BytesMut::freeze),
    }
}

/// Returns the kind of the segment's first entry, or `None` if that entry is missing or damaged.
fn first_kind(bytes: &Bytes, header: &Header) -> Option<Kind> {
    let entries = bytes.get(HEADER_BYTES as usize..)?;
    let len = codec::decode_head(entries, header.capacity).ok()?.framed();
    if len > ENTRY_BYTES {
        // The frame is not verified, but both its length and its kind would have to be corrupt.
        return codec::unchecked_kind(entries);
    }
    let entry = bytes.slice_ref(entries.get(..len as usize)?);
    Some(codec::decode(&entry, header.group).ok()?.kind)
}

impl Head {
    /// Describes a file of `len` bytes that starts with `bytes`.
    pub fn new(header: Header, bytes: &Bytes, len: u64) -> Head {
        Head {
            header,
            len,
            mark: header::read_mark(bytes),
            has_backup_stamp: header::has_backup_stamp(bytes),
            may_have_membership: first_kind(bytes, &header)
                .is_none_or(|kind| kind == Kind::Membership),
        }
    }

    /// Returns whether the durable mark proves that this segment has all entries before `next`.
    ///
    /// `false` does not imply a gap. The last mark of a sealed segment is not fsynced, and version
    /// 1.0.0-rc.1 does not write it.
    pub fn is_marked_up_to(&self, next: &Header) -> bool {
        let is_last = |mark: Mark| mark.position == next.first && mark.last == next.prev;
        self.mark.is_some_and(|(_, mark)| is_last(mark)) || sabotage::on(Sabotage::GapUnchecked)
    }
}
