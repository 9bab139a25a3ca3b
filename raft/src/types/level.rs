//! Format levels. `group::membership::level` describes how a group changes its level.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A format level: a set of encodings and of rules for applying entries.
///
/// A program reads every level from [`Level::FIRST`] up to its maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Level(pub u16);

impl Level {
    /// The level of the first release, and of every new group.
    pub const FIRST: Level = Level(1);
    /// The level at which each topic has its own retention.
    pub const SECOND: Level = Level(2);
    /// The highest level that a release build reads.
    pub const LATEST: Level = Level::SECOND;
    /// A level that exists only to test upgrades.
    #[cfg(feature = "testing")]
    pub const TEST: Level = Level::KNOWN;
    /// The highest level that this build has code for.
    pub const KNOWN: Level = Level(Level::LATEST.0 + cfg!(feature = "testing") as u16);

    /// Returns the highest level that this process reads. In a test build, `QUORUMLOG_TEST_LEVEL` can
    /// name the test level, or the level of an earlier release.
    pub fn of_process() -> Level {
        #[cfg(feature = "testing")]
        if let Ok(Ok(level)) = std::env::var("QUORUMLOG_TEST_LEVEL").map(|text| text.parse()) {
            return Level(level).clamp(Level::FIRST, Level::TEST);
        }
        Level::LATEST
    }
}

impl Default for Level {
    fn default() -> Level {
        Level::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The format levels of a running node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Levels {
    /// The group's level at the node's last applied entry.
    pub applied: Level,
    /// The highest level that the node reads.
    pub max: Level,
}
