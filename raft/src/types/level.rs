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
    /// The highest released level.
    pub const LATEST: Level = Level(1);
    /// A level that exists only to test upgrades.
    #[cfg(feature = "testing")]
    pub const TEST: Level = Level::KNOWN;
    /// The highest level that this build has code for.
    pub const KNOWN: Level = Level(Level::LATEST.0 + cfg!(feature = "testing") as u16);

    /// Returns the highest level that this process reads. A test build reads the test level only if
    /// `QUORUMLOG_TEST_LEVEL` names that level.
    pub fn of_process() -> Level {
        #[cfg(feature = "testing")]
        if std::env::var("QUORUMLOG_TEST_LEVEL") == Ok(Level::TEST.to_string()) {
            return Level::TEST;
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
