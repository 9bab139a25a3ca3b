//! Message lookup by key or tag.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::protocol::message::Record;
use crate::store::format::pending::PendingMessage;
use crate::store::index::key_item::{KeyKind, WantedKeys};
use crate::store::state::keys;
use crate::store::{ReadLimits, Store, StoreError};

/// Maximum number of candidates that one search examines. Different keys may share a hash.
const EXAMINED_MAX: usize = 1024;
/// Maximum number of searches per lookup. A search is repeated if a pending message with the key
/// was delivered meanwhile, or if segments were deleted.
const SEARCHES_MAX: usize = 3;

/// The parameters of a lookup by key.
#[derive(Clone, Debug)]
pub struct KeyQuery {
    /// The topic to search, or `None` for all topics.
    pub topic: Option<String>,
    /// Whether `key` is a message key or a tag.
    pub kind: KeyKind,
    /// The exact key or tag.
    pub key: String,
    /// Range of store times, in Unix milliseconds.
    pub stored_ms: RangeInclusive<i64>,
    /// Limits on the number and total size of the messages returned.
    pub limits: ReadLimits,
}

impl KeyQuery {
    fn fits(&self, record: &Record<'_>) -> bool {
        let topic = record.real_topic();
        let hot = record.properties().hot();
        let has_key = match self.kind {
            KeyKind::Key => hot.all_keys().any(|key| key == self.key),
            KeyKind::UniqueKey => hot.unique_key == Some(&self.key),
            KeyKind::Tag => hot.tags == Some(&self.key),
        };
        has_key
            && self.topic.as_ref().is_none_or(|wanted| wanted == topic)
            && self.stored_ms.contains(&record.store_ms())
    }
}

impl Store {
    /// Returns the newest records that match a key query and that `selects` accepts, in log order.
    /// May block on disk I/O.
    pub(in crate::store) fn select_by_key(
        &self,
        query: &KeyQuery,
        selects: &dyn Fn(&Record<'_>) -> bool,
        store_host: SocketAddrV4,
    ) -> Result<Vec<Bytes>, StoreError> {
        // A search can miss a message that is delivered or moved concurrently: the original is no
        // longer pending or is deleted, and the copy is newer than the search.
        let (mut found, mut ended) = (Vec::new(), Vec::new());
        for _ in 0..SEARCHES_MAX {
            let ended_before = std::mem::take(&mut ended);
            let trimmed = self.shared.read().metadata.trimmed;
            found = self.search(query, selects, store_host, &mut ended)?;
            if ended == ended_before && trimmed == self.shared.read().metadata.trimmed {
                break;
            }
        }
        Ok(found)
    }

    /// Runs one search. Matches that are no longer pending are omitted and added to `ended`.
    fn search(
        &self,
        query: &KeyQuery,
        selects: &dyn Fn(&Record<'_>) -> bool,
        store_host: SocketAddrV4,
        ended: &mut Vec<PendingMessage>,
    ) -> Result<Vec<Bytes>, StoreError> {
        let topic = query.topic.as_deref();
        let wanted = WantedKeys::new(topic, query.kind, &query.key, &query.stored_ms);
        let state = self.shared.read();
        let (active, sealed) = (state.segment, state.sealed.clone());
        let chunks = state.keys.chunks(&wanted);
        drop(state);
        let mut found: Vec<Bytes> = Vec::new();
        let (mut bytes, mut left) = (0, EXAMINED_MAX);
        'segments: for segment in sealed.iter().map(Some).chain([None]).rev() {
            let keys = match segment {
                None => keys::newest(&chunks, &wanted, left),
                Some(sealed) => self
                    .shared
                    .with_index(sealed, |index| index.newest_keys(&wanted, left))?
                    .unwrap_or_default(),
            };
            let first = segment.map_or(active, |sealed| sealed.first);
            let all = keys.len() < left;
            let positions: BTreeSet<_> = keys.iter().map(|key| key.position_in(first)).collect();
            left -= positions.len();
            for position in positions.into_iter().rev() {
                if found.len() >= query.limits.messages_max {
                    break 'segments;
                }
                let Some(message) = self.message_at(position, store_host)? else {
                    continue; // The message's topic was deleted.
                };
                let record = Record::stored(&message);
                if !query.fits(&record) || !selects(&record) {
                    continue;
                }
                if let Some(pending) = PendingMessage::of(&record)
                    && !self.shared.read().is_pending(pending)
                {
                    ended.push(pending);
                    continue;
                }
                bytes += message.len();
                if bytes > query.limits.bytes_max && !found.is_empty() {
                    break 'segments;
                }
                found.push(message);
            }
            if !all {
                if found.is_empty() {
                    return Err(StoreError::TooManyKeys);
                }
                break;
            }
        }
        found.reverse();
        Ok(found)
    }
}
