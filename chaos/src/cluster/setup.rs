//! Settings from which a cluster is started.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::history::Recorder;

/// The broker name of every test group.
pub const BROKER: &str = "broker-a";

/// Settings for starting a node's process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Launch {
    /// A command prefix, such as `strace -D ...`. The started process must become the server
    /// itself, because signals are sent to it.
    pub wrapper: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
}

/// The settings of one cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Path of the server binary.
    pub server: PathBuf,
    /// Directory for configuration files, logs, and data directories not listed in `stores`.
    pub dir: PathBuf,
    /// Configuration keys and values that add to or replace the defaults.
    pub overrides: Vec<(String, String)>,
    /// Data directories, by node index.
    pub stores: Vec<PathBuf>,
    /// Launch settings, by node index.
    pub launch: Vec<Launch>,
    /// Recorder for process starts and exits.
    pub recorder: Option<Arc<Recorder>>,
}

impl Setup {
    /// Creates the default settings for the binary `server`, with all files under `dir`.
    pub fn new(server: &Path, dir: &Path) -> Setup {
        Setup {
            server: server.to_owned(),
            dir: dir.to_owned(),
            overrides: Vec::new(),
            stores: Vec::new(),
            launch: Vec::new(),
            recorder: None,
        }
    }

    /// Returns the overriding value of a configuration key, if there is one.
    pub fn value(&self, key: &str) -> Option<&str> {
        let mut lines = self.overrides.iter().rev();
        lines
            .find(|(name, _)| name == key)
            .map(|(_, value)| &**value)
    }

    /// Overrides a configuration key.
    pub fn with(mut self, key: &str, value: &str) -> Setup {
        self.overrides.push((key.to_owned(), value.to_owned()));
        self
    }
}
