//! The keys that say when old messages are deleted, with RocketMQ's defaults.

use std::time::Duration;

use super::ConfigError;
use super::read::Source;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionConfig {
    /// `fileReservedTime`: messages have expired after so many hours.
    pub hours: u32,
    /// `deleteWhen`: the hours of the local day in which expired messages are deleted.
    pub delete_hours: Vec<u32>,
    /// `diskMaxUsedSpaceRatio`: above this percentage they are deleted at any hour.
    pub expired_percent: u8,
    /// `diskSpaceCleanForciblyRatio`: above it the oldest ones are, expired or not.
    pub forced_percent: u8,
    /// `cleanFileForciblyEnable`.
    pub forces: bool,
    /// `diskSpaceWarningLevelRatio`: above it messages are refused.
    pub refused_percent: u8,
    /// `fileReservedBytes`: what lies further back in the log is deleted.
    pub bytes: Option<u64>,
    /// `cleanResourceInterval`.
    pub interval: Duration,
    /// `catchUpBytesPerSecond`: how fast a replica that is far behind may gain on its leader while writes go on.
    pub catch_up_rate: u64,
}

pub(super) fn read(source: &Source<'_>) -> Result<RetentionConfig, ConfigError> {
    let percent = |key, default| {
        source
            .number(key, 10, 100)
            .map(|set| set.unwrap_or(default) as u8)
    };
    Ok(RetentionConfig {
        hours: source
            .number("fileReservedTime", 0, i32::MAX as u64)?
            .unwrap_or(72) as u32,
        delete_hours: delete_hours(source)?,
        expired_percent: percent("diskMaxUsedSpaceRatio", 75)?,
        forced_percent: percent("diskSpaceCleanForciblyRatio", 85)?,
        forces: source.flag("cleanFileForciblyEnable", true)?,
        refused_percent: percent("diskSpaceWarningLevelRatio", 90)?,
        bytes: source.number("fileReservedBytes", 1 << 20, u64::MAX / 2)?,
        interval: source.millis("cleanResourceInterval", 10, 300_000, 1_000)?,
        catch_up_rate: source
            .number("catchUpBytesPerSecond", 1 << 20, 1 << 40)?
            .unwrap_or(32 << 20),
    })
}

fn delete_hours(source: &Source<'_>) -> Result<Vec<u32>, ConfigError> {
    const KEY: &str = "deleteWhen";
    let value = source.value(KEY).unwrap_or("04");
    let hours = value
        .split_terminator(';')
        .map(|hour| hour.trim().parse().ok().filter(|hour| *hour < 24));
    hours.collect::<Option<_>>().ok_or_else(|| {
        source.error(
            KEY,
            &format!("{KEY}={value} is no list of hours"),
            "Write hours from 00 to 23 with ; between them, like 04;16",
        )
    })
}
