//! What operators have set through requests: keys of the configuration, and the name server's key-value table.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// These count in place of what the nodes' files say.
    pub config: BTreeMap<String, String>,
    /// Namespace, then key.
    pub key_values: BTreeMap<String, BTreeMap<String, String>>,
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
