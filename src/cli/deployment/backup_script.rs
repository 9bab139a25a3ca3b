//! The file `backup/run`, which the unit of a scheduled backup runs.
//!
//! The file passes the settings to `quorumlog scheduled-backup`. Version 1.3.0 lacks that command.
//! Its file, the *former script*, does all the work itself, and works with both programs.

use super::backup::Backup;
use super::nodes::{Node, http_address};
use super::template::fill;

/// The name of the file in a host's folder.
pub(super) const FILE: &str = "backup/run";
const TEMPLATE: &str = include_str!("templates/backup-run");
/// The places at which the former script has its settings. Earlier scripts lack the last line.
const FORMER_SETTINGS: &str = "directory='@DIRECTORY@'
repository='@REPOSITORY@'
name='@NAME@'
'http://@HTTP@/readyz
tail -n +@KEEP@ |
--limit-upload '@RATE@'
'@HOURS@' \"$others\"
--earlier-backups";

pub(super) fn render(backup: &Backup, node: &Node) -> String {
    with_settings(TEMPLATE, backup, node)
}

/// Returns whether `script` needs a program with the command `scheduled-backup`.
pub(super) fn needs_command(script: &str) -> bool {
    script.contains(" scheduled-backup ")
}

/// Returns whether `script` is a former script with exactly the settings of `backup` on `node`.
pub(super) fn is_former(script: &str, backup: &Backup, node: &Node) -> bool {
    let settings = with_settings(FORMER_SETTINGS, backup, node);
    settings.lines().all(|setting| script.contains(setting))
}

/// Returns a text that passes for the former script.
#[cfg(test)]
pub(super) fn former(backup: &Backup, node: &Node) -> String {
    with_settings(FORMER_SETTINGS, backup, node)
}

fn with_settings(template: &str, backup: &Backup, node: &Node) -> String {
    let repository = backup.repository.as_deref().unwrap_or_default();
    // For restic, 0 means no limit.
    let rate = backup.upload_kib_per_second.map_or(0, u32::from);
    fill(
        template,
        &[
            ("NAME", &node.config.broker_name),
            ("HTTP", &http_address(node)),
            ("DIRECTORY", backup.directory().unwrap_or_default()),
            ("REPOSITORY", repository),
            ("RATE", &rate.to_string()),
            ("HOURS", &backup.alert_after_hours.to_string()),
            ("KEEP", &backup.keep.to_string()),
        ],
    )
}
