//! Settings from which a cluster is started.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::history::Recorder;

/// The broker name of every group.
pub const BROKER: &str = "broker-a";

/// How a node's process is started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Launch {
    /// Words in front of the server's own (`strace -D ...`). What they start must become the server itself:
    /// signals go to the process that was started.
    pub wrapper: Vec<String>,
    pub environment: Vec<(String, String)>,
}

/// What differs from group to group.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The server's program.
    pub server: PathBuf,
    /// For configuration, logs and, where none is given, the nodes' own directories.
    pub dir: PathBuf,
    /// Configuration lines beyond the usual ones; a key given here replaces the usual one.
    pub overrides: Vec<(String, String)>,
    /// The nodes' own directories, in order.
    pub stores: Vec<PathBuf>,
    /// How the nodes' processes are started, in order.
    pub launch: Vec<Launch>,
    /// Where starts and ends of processes are recorded.
    pub recorder: Option<Arc<Recorder>>,
}

impl Setup {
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

    /// The value of a configuration line given here.
    pub fn value(&self, key: &str) -> Option<&str> {
        let mut lines = self.overrides.iter().rev();
        lines
            .find(|(name, _)| name == key)
            .map(|(_, value)| &**value)
    }

    /// With one more configuration line.
    pub fn with(mut self, key: &str, value: &str) -> Setup {
        self.overrides.push((key.to_owned(), value.to_owned()));
        self
    }
}
