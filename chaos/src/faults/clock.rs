//! Makes the wall clock of one process jump, by preloading libfaketime. The monotonic clock and all
//! other processes keep the real time.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorumlog_drills::cluster::{ClusterError, Launch};
use quorumlog_drills::simulator;

/// Path of the thread-safe library in Debian's `libfaketime` package.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// The wall clock of the processes started with [`WallClock::apply`].
#[derive(Debug)]
pub struct WallClock {
    path: PathBuf,
    written: AtomicU64,
}

impl WallClock {
    /// Creates a clock that initially shows the real time. The control file is written at `path`.
    ///
    /// # Errors
    ///
    /// Fails if libfaketime is missing, or if the control file cannot be written.
    pub fn create(path: &Path) -> Result<WallClock, ClusterError> {
        // A simulator reads the control file itself.
        if simulator::installed().is_none() {
            let what = format!("{LIBRARY} (install the package faketime)");
            fs_err::metadata(LIBRARY).map_err(ClusterError::io(what))?;
        }
        let clock = WallClock {
            path: path.to_owned(),
            written: AtomicU64::new(0),
        };
        clock.set("+0")?;
        Ok(clock)
    }

    /// Returns the environment variables that make a process use this clock.
    pub fn environment(&self) -> Vec<(String, String)> {
        [
            ("LD_PRELOAD", LIBRARY.to_owned()),
            (
                "FAKETIME_TIMESTAMP_FILE",
                self.path.to_string_lossy().into_owned(),
            ),
            // Make a jump visible at the next clock read.
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            // Keep file times real, because intercepting `stat` is an unnecessary risk.
            ("NO_FAKE_STAT", "1".to_owned()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into()
    }

    /// Makes a node use this clock from its next start.
    pub fn apply(&self, launch: &mut Launch) {
        launch.environment.extend(self.environment());
    }

    /// Sets the clock `by` ahead of the real time.
    ///
    /// # Errors
    ///
    /// Fails if the control file cannot be written.
    pub fn ahead(&self, by: Duration) -> Result<(), ClusterError> {
        self.set(&format!("+{}", by.as_secs()))
    }

    /// Sets the clock `by` behind the real time.
    ///
    /// # Errors
    ///
    /// Fails if the control file cannot be written.
    pub fn behind(&self, by: Duration) -> Result<(), ClusterError> {
        self.set(&format!("-{}", by.as_secs()))
    }

    /// Resets the clock to the real time.
    ///
    /// # Errors
    ///
    /// Fails if the control file cannot be written.
    pub fn right(&self) -> Result<(), ClusterError> {
        self.set("+0")
    }

    /// Replaces the control file atomically. A partly written file would set the clock to 1970.
    fn set(&self, offset: &str) -> Result<(), ClusterError> {
        let number = self.written.fetch_add(1, Ordering::Relaxed);
        let beside = self.path.with_extension(format!("{number}.tmp"));
        fs_err::write(&beside, format!("{offset}\n"))?;
        Ok(fs_err::rename(&beside, &self.path)?)
    }
}
