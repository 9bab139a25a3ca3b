//! The field `backup` of a group, and the secrets of its restic repository.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::error::{FolderError, require};

/// The file in the admin's folder with the password of all repositories.
pub(super) const RESTIC_PASSWORD: &str = "restic/password";
/// The file in the admin's folder with variables for restic, such as the credentials for S3.
pub(super) const RESTIC_ENVIRONMENT: &str = "restic/environment";
/// The files in the admin's folder with the private key for SFTP, and with the server's public key.
pub(super) const RESTIC_SSH: [&str; 2] = ["restic/ssh_key", "restic/known_hosts"];
const DIRECTORY: &str = "/backup/quorumlog";

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Backup {
    /// The id of the data node that takes the backups.
    pub node: String,
    /// The parent of the full copies on that node's machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    directory: Option<String>,
    /// The parent of the group's restic repository, which replaces the full copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    /// The limit of restic's upload rate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload_kib_per_second: Option<NonZeroU32>,
    /// A calendar event of systemd.
    pub schedule: String,
    pub keep: NonZeroU32,
    pub alert_after_hours: NonZeroU32,
}

impl Default for Backup {
    fn default() -> Backup {
        Backup {
            node: String::new(),
            directory: None,
            repository: None,
            upload_kib_per_second: None,
            schedule: "daily".into(),
            keep: NonZeroU32::new(7).expect("not zero"),
            alert_after_hours: NonZeroU32::new(30).expect("not zero"),
        }
    }
}

impl Backup {
    /// Returns the parent of the backups, if it is on the node's machine.
    pub fn directory(&self) -> Option<&str> {
        match &self.repository {
            Some(repository) => Some(repository.as_str()).filter(|path| path.starts_with('/')),
            None => Some(self.directory.as_deref().unwrap_or(DIRECTORY)),
        }
    }

    pub fn uses_sftp(&self) -> bool {
        let repository = self.repository.as_ref();
        repository.is_some_and(|repository| repository.starts_with("sftp:"))
    }

    /// Checks that the fields are safe in shell commands and units. No error shows a value.
    pub fn check(&self) -> Result<(), FolderError> {
        match &self.repository {
            Some(repository) => {
                let form = "either directory or repository";
                require(self.directory.is_none(), "backup.directory", form)?;
                let form = "an absolute path, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET, \
                            without special characters. Credentials belong in restic/environment";
                require(is_repository(repository), "backup.repository", form)?;
            }
            None => {
                let form = "an absolute path without special characters";
                require(
                    self.directory().is_some_and(is_path),
                    "backup.directory",
                    form,
                )?;
                let is_unset = self.upload_kib_per_second.is_none();
                require(
                    is_unset,
                    "backup.upload_kib_per_second",
                    "it only with a repository",
                )?;
            }
        }
        let is_event = has_only(&self.schedule, " *,./:~_-");
        require(is_event, "backup.schedule", "a calendar event of systemd")
    }
}

fn has_only(text: &str, signs: &str) -> bool {
    text.chars()
        .all(|sign| sign.is_ascii_alphanumeric() || signs.contains(sign))
}

fn is_path(text: &str) -> bool {
    text.starts_with('/') && has_only(text, "/._-")
}

/// Returns whether `text` is a supported location of restic that has no room for a password.
fn is_repository(text: &str) -> bool {
    let is_location = |text: &str| !text.is_empty() && has_only(text, "/._-:[]");
    match text.split_once(':') {
        Some(("s3", location)) => is_location(location),
        Some(("sftp", target)) => {
            let (user, location) = target.split_once('@').unwrap_or(("", target));
            has_only(user, "/._-") && is_location(location)
        }
        _ => is_path(text),
    }
}

/// Checks the texts of [`RESTIC_PASSWORD`] and [`RESTIC_ENVIRONMENT`].
///
/// A missing password is not generated. In a folder that was restored from Git, the new password
/// would replace the last copy of the old one on the node's machine.
pub(super) fn check_secrets(password: &str, environment: &str) -> Result<(), FolderError> {
    if password.trim().is_empty() {
        return Err(FolderError::NoResticPassword);
    }
    let is_valid = |line: &str| {
        line.split_once('=').is_some_and(|(name, value)| {
            let is_name = name.starts_with(char::is_alphabetic) && has_only(name, "_");
            is_name && !value.starts_with(['"', '\''])
        })
    };
    match settings(environment).find(|(_, line)| !is_valid(line)) {
        Some((number, _)) => Err(FolderError::ResticEnvironment(number)),
        None => Ok(()),
    }
}

/// Returns the numbered lines of [`RESTIC_ENVIRONMENT`], without comments and blank lines.
pub(super) fn settings(environment: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(environment.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_has_one_target_without_a_secret() {
        for (fields, expected) in [
            ("", Ok(Some("/backup/quorumlog"))),
            ("directory: /b", Ok(Some("/b"))),
            ("repository: /b, upload_kib_per_second: 1", Ok(Some("/b"))),
            ("repository: 'sftp:me@host:/b'", Ok(None)),
            ("repository: 'sftp://me@host:2222//b'", Ok(None)),
            ("repository: 's3:https://host:9000/bucket'", Ok(None)),
            (
                "repository: 's3:https://me:secret@host/b'",
                Err("repository"),
            ),
            ("repository: 'sftp://me:secret@host//b'", Err("repository")),
            ("repository: 'rest:https://host/secret'", Err("repository")),
            ("repository: \"/b'secret\"", Err("repository")),
            ("repository: 's3:'", Err("repository")),
            ("repository: b", Err("repository")),
            ("repository: /b, directory: /c", Err("directory")),
            ("directory: b", Err("directory")),
            ("upload_kib_per_second: 1", Err("upload_kib_per_second")),
        ] {
            let backup: Backup = serde_norway::from_str(&format!("{{{fields}}}")).unwrap();
            match (backup.check().map_err(|error| error.to_string()), expected) {
                (Ok(()), Ok(directory)) => assert_eq!(backup.directory(), directory),
                (Err(text), Err(field)) => {
                    assert!(text.starts_with(&format!("\"backup.{field}")), "{text}");
                    assert!(!text.contains("secret"), "{text}");
                }
                (found, _) => panic!("{fields}: {found:?}"),
            }
        }
    }

    #[test]
    fn the_secrets_are_checked_without_being_shown() {
        for (password, environment, expected) in [
            ("p\n", "# S3\n\nAWS_SECRET_ACCESS_KEY=a/b=\r\n", "valid"),
            ("\n", "", "restic/password"),
            ("p", "A=b\nsecret", "line 2"),
            ("p", "export A=secret", "line 1"),
            ("p", "A='secret'", "line 1"),
        ] {
            let error = check_secrets(password, environment).err();
            let text = error.map_or("valid".into(), |error| error.to_string());
            assert!(
                text.contains(expected) && !text.contains("secret"),
                "{text}"
            );
        }
    }
}
