//! The terms of a log, and the stamps that distinguish the leaders of equal terms.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};

/// Maximum number of terms that a node remembers. All of them must fit into a handshake.
pub(crate) const TERMS_MAX: usize = 2000;

/// The payload of a leader's first entry, which identifies that leader's process and term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// A random number.
    pub id: u64,
    /// The leader's system time, in Unix milliseconds. It is only displayed.
    pub wall_ms: i64,
}

impl Stamp {
    /// Encodes the payload of a blank entry.
    pub(crate) fn encode(stamp: Option<Stamp>) -> Bytes {
        let fields = stamp.map(|stamp| [stamp.id.to_le_bytes(), stamp.wall_ms.to_le_bytes()]);
        fields.map_or_else(Bytes::new, |fields| fields.concat().into())
    }

    /// Decodes the payload of a blank entry. Returns `None` unless it has 16 bytes.
    pub(crate) fn decode(payload: &[u8]) -> Option<Stamp> {
        let (id, wall_ms) = payload.split_first_chunk()?;
        Some(Stamp {
            id: u64::from_le_bytes(*id),
            wall_ms: i64::from_le_bytes(wall_ms.try_into().ok()?),
        })
    }
}

/// The entries of one term in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Term {
    pub term: u64,
    /// Index of the term's first entry.
    pub first: u64,
    /// The id in the term's stamp, or 0 if no elected leader wrote the term.
    pub stamp: u64,
}

/// The terms that have entries in a log, including purged entries. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The first stamp of the log, and the index of its entry.
    pub(crate) origin: Option<(Stamp, u64)>,
    /// The last [`TERMS_MAX`] terms, oldest first.
    #[serde(serialize_with = "Vec::serialize", deserialize_with = "read_terms")]
    pub(crate) recent: Arc<Vec<Term>>,
}

fn read_terms<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<Vec<Term>>, D::Error> {
    Vec::deserialize(from).map(Arc::new)
}

impl Terms {
    /// Records the next entry of the log.
    pub fn record(&mut self, term: u64, index: u64, stamp: Option<Stamp>) {
        if self.last().is_some_and(|last| last.term >= term) {
            return;
        }
        self.origin = self.origin.or(stamp.map(|stamp| (stamp, index)));
        let recent = Arc::make_mut(&mut self.recent);
        if recent.len() >= TERMS_MAX {
            recent.remove(0);
        }
        recent.push(Term {
            term,
            first: index,
            stamp: stamp.map_or(0, |stamp| stamp.id),
        });
    }

    /// Removes the terms that begin after the index `keep`.
    pub(crate) fn truncate_after(&mut self, keep: Option<u64>) {
        self.origin.take_if(|(_, index)| Some(*index) > keep);
        Arc::make_mut(&mut self.recent).retain(|term| Some(term.first) <= keep);
    }

    pub(crate) fn last(&self) -> Option<Term> {
        self.recent.last().copied()
    }

    /// Returns the term of the entry at `index`, or `None` if it is too old. The last term has no
    /// end.
    pub(crate) fn at(&self, index: u64) -> Option<Term> {
        let begun = self.recent.partition_point(|term| term.first <= index);
        self.recent[..begun].last().copied()
    }
}
