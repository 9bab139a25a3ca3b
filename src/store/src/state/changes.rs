//! Tracks the rows of the route cache that changed since the cache was last written.
//!
//! Only keys are tracked, and only up to a limit, so memory use is bounded.

use std::collections::BTreeSet;

/// Maximum number of tracked keys per table. Beyond it, the whole table is rewritten.
const NAMES_MAX: usize = 10_000;

/// The changed rows of one table.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rows<K> {
    Some(BTreeSet<K>),
    All,
}

impl<K: Ord> Default for Rows<K> {
    fn default() -> Self {
        Rows::Some(BTreeSet::new())
    }
}

impl<K: Ord> Rows<K> {
    pub(crate) fn add(&mut self, key: K) {
        if let Rows::Some(keys) = self {
            keys.insert(key);
            if keys.len() > NAMES_MAX {
                *self = Rows::All;
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Rows::Some(keys) if keys.is_empty())
    }
}

#[derive(Default)]
pub(crate) struct Changes {
    pub topics: Rows<String>,
    pub nodes: Rows<u64>,
}

impl Changes {
    /// Marks all rows as changed, for a cache whose contents are unknown.
    pub(crate) fn all() -> Changes {
        Changes {
            topics: Rows::All,
            nodes: Rows::All,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.nodes.is_empty()
    }
}
