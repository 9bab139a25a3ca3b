//! The configuration of the old broker, and other properties files of RocketMQ.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorumlog_config::raw_properties;

use super::files::read_small;
use crate::import::error::ImportError;

/// The keys and values of a RocketMQ broker's configuration. They are not validated.
#[derive(Clone, Debug, Default)]
pub struct BrokerConf(pub BTreeMap<String, String>);

impl BrokerConf {
    /// Reads a `broker.conf`. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or has an invalid escape sequence.
    pub fn load(path: &Path) -> Result<BrokerConf, ImportError> {
        let found = BrokerConf::load_if_present(path)?;
        found.ok_or_else(|| ImportError::read(path)(ErrorKind::NotFound.into()))
    }

    pub(super) fn load_if_present(path: &Path) -> Result<Option<BrokerConf>, ImportError> {
        let parse = |bytes: Vec<u8>| raw_properties(&String::from_utf8_lossy(&bytes));
        let parsed = read_small(path)?.map(parse).transpose();
        let keys = parsed.map_err(|line| ImportError::Damaged {
            path: path.to_path_buf(),
            place: format!("line {line}"),
            what: "an escape sequence is invalid".to_string(),
        })?;
        Ok(keys.map(BrokerConf))
    }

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
    pub(super) fn root(&self) -> PathBuf {
        let default = || std::env::home_dir().unwrap_or_default().join("store");
        self.value("storePathRootDir")
            .map_or_else(default, PathBuf::from)
    }
}
