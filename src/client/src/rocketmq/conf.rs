//! The configuration of a RocketMQ broker or name server.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The name of a feature that neither an import nor a move can carry over.
pub const LMQ: &str = "light message queues (LMQ)";

/// The keys that move pending messages or consumer offsets to places that cannot be read.
pub const BY_KEY: [(&str, &str); 4] = [
    ("timerRocksDBEnable", "timers in RocksDB"),
    ("transRocksDBEnable", "transactions in RocksDB"),
    ("popConsumerKVServiceEnable", "POP state in RocksDB"),
    ("enableLmq", LMQ),
];

/// The keys and values of a RocketMQ broker's configuration. They are not validated.
#[derive(Clone, Debug, Default)]
pub struct BrokerConf(pub BTreeMap<String, String>);

impl BrokerConf {
    /// Returns the value of a key, unless it is missing or empty.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.0
            .get(key)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns whether a key is set to `true`.
    pub fn is_on(&self, key: &str) -> bool {
        self.value(key)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Returns the value of a key, or `None` if the key is missing or is not an integer.
    pub fn number(&self, key: &str) -> Option<i64> {
        self.value(key)?.parse().ok()
    }

    /// Returns `storePathRootDir`, which defaults to `~/store`.
    pub fn root(&self) -> PathBuf {
        let default = || std::env::home_dir().unwrap_or_default().join("store");
        self.value("storePathRootDir")
            .map_or_else(default, PathBuf::from)
    }
}
