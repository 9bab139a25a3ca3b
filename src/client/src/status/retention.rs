//! The parts of a status report about retention.

use quorumlog_config::RetentionConfig;
use quorumlog_config::live::Values;
use serde::{Deserialize, Serialize};

/// The findings of one node about the protected groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProtectionReport {
    /// The number of protected groups.
    pub groups: u64,
    /// Some groups that keep the oldest segment, if it is due for deletion or the disk is tight.
    pub holding: Vec<String>,
    /// Some protected groups that permit broadcasting, whose offsets the broker does not know.
    pub broadcasting: Vec<String>,
    /// Always empty. The field is part of format level 1.
    pub older_nodes: Vec<String>,
}

/// The prospect of a forced deletion on one disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeletionEffect {
    /// The space of the latest deletion has not returned yet.
    Awaited,
    /// Deletions have freed nothing, and the disk is above `diskSpaceCleanForciblyRatio`.
    FreesNothing,
    /// A deletion can help, or the disk needs none.
    #[default]
    #[serde(other)]
    Frees,
}

/// The keys in a node's file that decide which messages may be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionLimits {
    /// `fileReservedTime`, in hours.
    pub hours: u32,
    /// `fileReservedBytes`, if the size is limited.
    pub bytes: Option<u64>,
    /// `cleanFileForciblyEnable`.
    pub force_enabled: bool,
    /// `deadLetterReservedCount`.
    #[serde(default)]
    pub dead_letters: u64,
}

impl RetentionLimits {
    /// The limits that permit no deletion.
    pub const KEEP_ALL: RetentionLimits = RetentionLimits {
        hours: u32::MAX,
        bytes: None,
        force_enabled: false,
        dead_letters: u64::MAX,
    };

    /// Returns the limits in a node's configuration.
    pub fn of(keys: &RetentionConfig) -> RetentionLimits {
        RetentionLimits {
            hours: keys.hours,
            bytes: keys.bytes,
            force_enabled: keys.force_enabled,
            dead_letters: keys.dead_letters,
        }
    }

    /// Parses [`RetentionConfig::announced`]. A stored announcement may have no limits.
    pub fn from_announced(settings: &[(String, String)]) -> Option<RetentionLimits> {
        let value = |name: &str| Some(&settings.iter().find(|(key, _)| key == name)?.1);
        Some(RetentionLimits {
            hours: value("fileReservedTime")?.parse().ok()?,
            bytes: value("fileReservedBytes")?.parse().ok(),
            force_enabled: value("cleanFileForciblyEnable")?.parse().ok()?,
            dead_letters: value("deadLetterReservedCount")
                .map_or(Ok(0), |count| count.parse())
                .ok()?,
        })
    }

    /// Changes `keys` to keep all that these limits keep. A key in `overrides` was set at run time
    /// for the whole group, so the value in the voter's file has no effect.
    pub fn restrain(self, keys: &mut RetentionConfig, overrides: &Values) {
        if !overrides.contains_key("fileReservedTime") {
            keys.hours = keys.hours.max(self.hours);
        }
        if !overrides.contains_key("cleanFileForciblyEnable") {
            keys.force_enabled &= self.force_enabled;
        }
        keys.dead_letters = keys.dead_letters.max(self.dead_letters);
        keys.bytes = keys
            .bytes
            .zip(self.bytes)
            .map(|(own, other)| own.max(other));
    }
}
