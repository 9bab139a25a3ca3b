//! The parts of a status report about retention.

use quorumlog_config::RetentionConfig;
use quorumlog_config::live::Values;
use quorumlog_protocol::patterns::GroupPatterns;
use serde::{Deserialize, Serialize};

/// The name of the consumer groups that a silent broker group may have, in `disposableGroups` and in
/// the metrics.
pub const UNKNOWN_READERS: &str = "unknown-readers";

/// The findings of one node about the consumer groups that hold the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProtectionReport {
    /// The number of protected groups.
    pub groups: u64,
    /// The names of the `holders`.
    pub holding: Vec<String>,
    /// Some protected groups that permit broadcasting, whose offsets the broker does not know.
    pub broadcasting: Vec<String>,
    /// Always empty. The field is part of format level 1.
    pub older_nodes: Vec<String>,
    /// Some groups that hold segments which are due for deletion. Those that hold the oldest
    /// segment come first. On a tight disk, that segment counts as due for protected groups.
    pub holders: Vec<LogHolder>,
    /// The number of all such groups.
    pub holder_count: u64,
    /// The value of `disposableGroups` that would also release the holders with a common prefix.
    pub suggested_patterns: Option<String>,
    /// Some abandoned groups.
    pub abandoned: Vec<String>,
    /// The number of all abandoned groups.
    pub abandoned_count: u64,
    /// The `fileReservedTime` that fits on the disk at the recent rate, if the present one does not.
    pub fitting_hours: Option<u32>,
    /// The cause and the remedy, if this leader lets no message expire because of the readers in
    /// other broker groups.
    pub unknown_readers: Option<String>,
}

/// A consumer group whose unread messages keep retention from deleting segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHolder {
    /// The group's name.
    pub group: String,
    /// The topics of those messages.
    pub topics: Vec<String>,
    /// The size of the due segments that the group holds.
    pub bytes: u64,
}

impl LogHolder {
    /// Returns the shell command that releases the messages.
    pub fn release_command(&self) -> String {
        let mut words = vec!["quorumlog", "group", "release", &self.group];
        words.extend(self.topics.iter().flat_map(|topic| ["--topic", topic]));
        // Only a NUL cannot be quoted, and no valid name has one.
        shlex::try_join(words).unwrap_or_default()
    }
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// `disposableGroups`. A node without that key deletes the unread messages of all groups.
    #[serde(default)]
    pub disposable_groups: Option<String>,
}

impl RetentionLimits {
    /// The limits that permit no deletion.
    pub const KEEP_ALL: RetentionLimits = RetentionLimits {
        hours: u32::MAX,
        bytes: None,
        force_enabled: false,
        dead_letters: u64::MAX,
        disposable_groups: Some(String::new()),
    };

    /// Returns the limits in a node's configuration.
    pub fn of(keys: &RetentionConfig) -> RetentionLimits {
        RetentionLimits {
            hours: keys.hours,
            bytes: keys.bytes,
            force_enabled: keys.force_enabled,
            dead_letters: keys.dead_letters,
            disposable_groups: Some(keys.disposable_groups.to_string()),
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
            disposable_groups: value("disposableGroups").cloned(),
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
        if let Some(list) = self.disposable_groups
            && !overrides.contains_key("disposableGroups")
        {
            let patterns = GroupPatterns::parse(&list).unwrap_or_default();
            keys.disposable_groups = keys.disposable_groups.common(&patterns);
        }
        keys.dead_letters = keys.dead_letters.max(self.dead_letters);
        keys.bytes = keys
            .bytes
            .zip(self.bytes)
            .map(|(own, other)| own.max(other));
    }
}
