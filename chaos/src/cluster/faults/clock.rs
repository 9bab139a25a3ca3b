//! The wall clock as one process sees it: jumps while it runs. The monotonic clock and every other process
//! keep the real time. By the preloaded library libfaketime.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::cluster::{ClusterError, Launch};

/// The library's thread-safe form, where Debian's package `libfaketime` puts it.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// The wall clock of the processes that were started with [`WallClock::apply`].
#[derive(Debug)]
pub struct WallClock {
    path: PathBuf,
    written: AtomicU64,
}

impl WallClock {
    /// A clock that shows the real time until it jumps. The file `path` drives it.
    pub fn create(path: &Path) -> Result<WallClock, ClusterError> {
        fs_err::metadata(LIBRARY).map_err(ClusterError::io(format!(
            "{LIBRARY} (install the package faketime)"
        )))?;
        let clock = WallClock {
            path: path.to_owned(),
            written: AtomicU64::new(0),
        };
        clock.set("+0")?;
        Ok(clock)
    }

    /// What a process's environment needs to see this clock.
    pub fn environment(&self) -> Vec<(String, String)> {
        [
            ("LD_PRELOAD", LIBRARY.to_owned()),
            (
                "FAKETIME_TIMESTAMP_FILE",
                self.path.to_string_lossy().into_owned(),
            ),
            // A jump is seen at the next look at the clock.
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            // File times stay real, and a library that answers `stat` itself is one more thing to go wrong.
            ("NO_FAKE_STAT", "1".to_owned()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into()
    }

    /// Lets a node see this clock from its next start on.
    pub fn apply(&self, launch: &mut Launch) {
        launch.environment.extend(self.environment());
    }

    /// From now on the clock is `by` ahead of the real time.
    pub fn ahead(&self, by: Duration) -> Result<(), ClusterError> {
        self.set(&format!("+{}", by.as_secs()))
    }

    /// From now on the clock is `by` behind the real time.
    pub fn behind(&self, by: Duration) -> Result<(), ClusterError> {
        self.set(&format!("-{}", by.as_secs()))
    }

    /// Back to the real time.
    pub fn right(&self) -> Result<(), ClusterError> {
        self.set("+0")
    }

    /// The file is replaced as a whole: a half-written one would be taken for the year 1970.
    fn set(&self, offset: &str) -> Result<(), ClusterError> {
        let number = self.written.fetch_add(1, Ordering::Relaxed);
        let beside = self.path.with_extension(format!("{number}.tmp"));
        fs_err::write(&beside, format!("{offset}\n"))?;
        Ok(fs_err::rename(&beside, &self.path)?)
    }
}
