//! Replicated settings that operators change through requests.

mod placement;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::placement::PlacementState;

/// The namespace of the key-value table in which the broker records when consumer groups began to
/// read. Its values contain log positions.
pub const READER_BEGINNINGS: &str = "QUORUMLOG_READER_BEGINNINGS";

/// Configuration overrides, leader placement and the name server's key-value table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Configuration values, by key, that override the nodes' configuration files.
    pub config: BTreeMap<String, String>,
    /// The name server's values, by namespace and key.
    pub key_values: BTreeMap<String, BTreeMap<String, String>>,
    /// The nodes in maintenance, and the back-off of automatic transfers.
    pub placement: PlacementState,
}

impl Settings {
    pub(crate) fn set_key_value(&mut self, namespace: String, key: String, value: Option<String>) {
        let table = self.key_values.entry(namespace.clone()).or_default();
        match value {
            Some(value) => table.insert(key, value),
            None => table.remove(&key),
        };
        if table.is_empty() {
            self.key_values.remove(&namespace);
        }
    }
}
