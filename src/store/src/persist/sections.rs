//! The tagged sections of a checkpoint.
//!
//! A checkpoint has exactly the sections of its format level. The encoding of a released section
//! never changes, so new state needs a new section. That section starts with its default value
//! when the group reaches its level. `docs/internals/format.md` describes the content of each
//! section.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use bytes::BufMut;
use quorumlog_protocol::access::Users;
use quorumlog_raft::{Level, Position};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::files::Fields;
use crate::clock::ClockState;
use crate::error::Unsupported;
use crate::format::audit::AuditRecord;
use crate::format::codec;
use crate::format::command::{NodeInfo, QueueId, RequestMode, SubscriptionGroupConfig};
use crate::index::queue_item::QueueKey;
use crate::state::pending::transactions::OpenTransactions;
use crate::state::pending::transactions::endings::Endings;
use crate::state::pending::{PendingBytes, PendingTimers};
use crate::state::popped::groups::PopGroups;
use crate::state::popped::requeued::Requeued;
use crate::state::popped::table::PopTable;
use crate::state::queue::dead_letters::DeadLetters;
use crate::state::queue::losses::RecordedLosses;
use crate::state::sessions::Sessions;
use crate::state::sessions::replacements::Replacements;
use crate::state::settings::Settings;
use crate::state::timeline::Timeline;
use crate::state::{Lock, Metadata, TopicTombstone};

/// The tag that follows the last section. It has no length and no content.
pub(super) const END: u16 = 0;
pub(super) const MARK: u16 = 1;
pub(super) const WINDOW: u16 = 2;
pub(super) const TOPICS: u16 = 3;
/// The byte totals of the queues, in the order of [`TOPICS`]. Level 2 introduces the section.
pub(super) const QUEUE_BYTES: u16 = 33;

/// Defines the encoding of [`Metadata`]. A row has the tag, the level that introduces the section,
/// the field and the stored type. A field without a row does not compile.
macro_rules! sections {
    ($($(#[$attribute:meta])* $tag:literal, $since:ident => $field:ident: $stored:ty,)*) => {
        /// Appends the sections of `metadata` that exist at `level`.
        pub(super) fn put_metadata(bytes: &mut Vec<u8>, metadata: &Metadata, level: Level) {
            $($(#[$attribute])* if level >= Level::$since {
                put::<$stored>(bytes, $tag, &metadata.$field);
            })*
        }

        /// Removes and decodes the sections of the metadata.
        pub(super) fn take_metadata(sections: &mut Sections<'_>) -> io::Result<Metadata> {
            Ok(Metadata {
                $($(#[$attribute])* $field: sections.take_since::<$stored>($tag, Level::$since)?,)*
            })
        }
    };
}

sections! {
    4, FIRST => groups: BTreeMap<String, SubscriptionGroupConfig>,
    5, FIRST => nodes: BTreeMap<u64, NodeInfo>,
    6, FIRST => offsets: BTreeMap<String, BTreeMap<String, BTreeMap<i32, i64>>>,
    7, FIRST => resets: BTreeMap<String, BTreeMap<QueueId, bool>>,
    8, FIRST => locks: BTreeMap<String, BTreeMap<QueueId, Lock>>,
    9, FIRST => delay_progress: BTreeMap<u32, i64>,
    10, FIRST => timers: PendingTimers,
    11, FIRST => halves: OpenTransactions,
    12, FIRST => endings: Endings,
    13, FIRST => pending_bytes: PendingBytes,
    14, FIRST => popped: PopTable,
    15, FIRST => pop_groups: PopGroups,
    16, FIRST => requeued: Requeued,
    17, FIRST => deferred_trim: Option<(Position, Vec<(QueueKey, i64)>)>,
    18, FIRST => request_modes: BTreeMap<String, BTreeMap<String, RequestMode>>,
    19, FIRST => clock: ClockState,
    20, FIRST => trimmed: Position,
    21, FIRST => locks_swept_ms: i64,
    22, FIRST => sessions: Sessions,
    23, FIRST => replacements: Replacements,
    24, FIRST => settings: Settings,
    25, FIRST => users: Users,
    26, FIRST => setting_changes: VecDeque<AuditRecord>,
    27, FIRST => next_incarnation: u64,
    28, FIRST => first_offset: i64,
    29, FIRST => tombstones: VecDeque<TopicTombstone>,
    30, FIRST => dead_letters: DeadLetters,
    31, SECOND => timeline: Timeline,
    32, SECOND => losses: RecordedLosses,
    #[cfg(feature = "testing")]
    200, TEST => labels: BTreeMap<String, String>,
    #[cfg(feature = "testing")]
    201, TEST => entries: u64,
}

/// Appends a section: its tag, its length and its value.
pub(super) fn put<T: Serialize>(bytes: &mut Vec<u8>, tag: u16, value: &T) {
    bytes.put_u16_le(tag);
    bytes.put_u64_le(0);
    let start = bytes.len();
    codec::encode_into(bytes, value);
    let length = (bytes.len() - start) as u64;
    bytes[start - size_of::<u64>()..start].copy_from_slice(&length.to_le_bytes());
}

pub(super) fn damaged(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

/// The sections of a checkpoint that have not been decoded yet.
pub(super) struct Sections<'a> {
    pub level: Level,
    by_tag: BTreeMap<u16, &'a [u8]>,
    /// The deduplication keys, which follow the sections.
    pub keys: &'a [u8],
}

impl<'a> Sections<'a> {
    /// Returns `None` if a section is truncated or repeated.
    pub(super) fn split(mut fields: Fields<'a>, level: Level) -> Option<Sections<'a>> {
        let mut by_tag = BTreeMap::new();
        loop {
            let tag = u16::from_le_bytes(fields.array()?);
            if tag == END {
                return Some(Sections {
                    level,
                    by_tag,
                    keys: fields.0,
                });
            }
            let length = usize::try_from(fields.u64()?).ok()?;
            if by_tag.insert(tag, fields.take(length)?).is_some() {
                return None;
            }
        }
    }

    /// Removes and decodes a section.
    pub(super) fn take<T: DeserializeOwned>(&mut self, tag: u16) -> io::Result<T> {
        let Some(bytes) = self.by_tag.remove(&tag) else {
            return Err(damaged(format!("section {tag} is missing")));
        };
        codec::decode(bytes).map_err(|error| damaged(format!("section {tag}: {error}")))
    }

    pub(super) fn take_since<T: DeserializeOwned + Default>(
        &mut self,
        tag: u16,
        since: Level,
    ) -> io::Result<T> {
        match self.level >= since {
            true => self.take(tag),
            false => Ok(T::default()),
        }
    }

    /// Fails if a section is left. A replica that ignored the section would differ from the others.
    pub(super) fn finish(self) -> io::Result<()> {
        match self.by_tag.into_keys().next() {
            Some(tag) => Err(io::Error::other(Unsupported::Section(tag))),
            None => Ok(()),
        }
    }
}
