//! Runs restic for one repository. No argument shows a secret.

use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use jiff::SignedDuration;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::system::{cannot_run, file_error};
use crate::error::CliError;

/// The longest wait while the schedule of another history has locked the repository.
const LOCK_TIMEOUT: Duration = Duration::from_hours(1);
/// A running restic renews its lock every five minutes.
const STALE_LOCK_AGE: SignedDuration = SignedDuration::from_mins(6);
/// The tag `run-SECONDS` has the start of a backup.
pub(super) const START_TAG: &str = "run-";

pub(super) struct Restic {
    pub repository: String,
    /// It has secrets.
    variables: Vec<(String, OsString)>,
    /// The options of every call.
    options: Vec<String>,
}

/// A snapshot that a schedule has written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Snapshot {
    /// The start of its backup, in seconds since the Unix epoch.
    pub begun: i64,
    /// The short id.
    pub id: String,
    pub tags: Vec<String>,
}

/// An element of the output of `restic snapshots --json`.
#[derive(Deserialize)]
struct SnapshotOutput {
    id: String,
    tags: Option<Vec<String>>,
}

impl Restic {
    /// Reads the login from the directory `secrets`. Does not open the repository.
    pub fn new(repository: &str, secrets: &Path, cache: &Path) -> Result<Restic, CliError> {
        let text = fs_err::read_to_string(secrets.join("environment")).map_err(file_error)?;
        let settings = text.lines().filter_map(|line| line.split_once('='));
        let own = [
            ("RESTIC_REPOSITORY", repository.into()),
            ("RESTIC_CACHE_DIR", cache.join("restic").into()),
            ("RESTIC_PASSWORD_FILE", secrets.join("password").into()),
        ];
        let variables = settings
            .map(|(name, value)| (name, OsString::from(value)))
            .chain(own)
            .map(|(name, value)| (name.to_string(), value));
        let has_key = secrets.join("ssh_key").exists();
        let sftp = has_key.then(|| format!("--option=sftp.command={}", ssh(repository, secrets)));
        Ok(Restic {
            repository: repository.into(),
            variables: variables.collect(),
            options: sftp.into_iter().collect(),
        })
    }

    /// Runs restic, and returns its output. Blocks for up to an hour on a locked repository.
    pub fn run(&self, words: &[&str]) -> Result<Vec<u8>, CliError> {
        self.call(words, Path::new("/"), Stdio::piped)
    }

    /// Like [`Restic::run`], in the directory `dir`. The output goes to that of this process.
    pub fn run_in(&self, dir: &Path, words: &[&str]) -> Result<(), CliError> {
        self.call(words, dir, Stdio::inherit).map(drop)
    }

    /// Like [`Restic::run`], and parses the output.
    pub fn json<T: DeserializeOwned>(&self, words: &[&str]) -> Result<T, CliError> {
        let output = self.run(&[words, &["--json"]].concat())?;
        serde_json::from_slice(&output).map_err(|error| {
            CliError::new(format!(
                "the output of `restic {}` is invalid: {error}. Use restic 0.14 or later",
                words[0]
            ))
        })
    }

    fn call(&self, words: &[&str], dir: &Path, stdout: fn() -> Stdio) -> Result<Vec<u8>, CliError> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            let done = Command::new("restic")
                .args(&self.options)
                .args(words)
                .envs(self.variables.iter().cloned())
                .current_dir(dir)
                .stdin(Stdio::null())
                .stdout(stdout())
                .output();
            // The node can remove the directory of the links at any time.
            let done = done.map_err(|error| match fs_err::metadata(dir) {
                Ok(_) => cannot_run("restic")(error),
                Err(missing) => file_error(missing),
            })?;
            let errors = String::from_utf8_lossy_owned(done.stderr);
            if done.status.success() {
                eprint!("{errors}");
                return Ok(done.stdout);
            }
            if !errors.contains("already locked") || Instant::now() >= deadline {
                return Err(CliError::new(format!(
                    "`restic {}` has failed ({}): {}\nCheck the repository {} and its login",
                    words[0],
                    done.status,
                    errors.trim(),
                    self.repository
                )));
            }
            eprint!("{errors}");
            if has_stale_lock(&errors)
                && let Err(error) = self.unlock()
            {
                note!("warning: {error}");
            }
            // With equal pauses, two schedules would collide again.
            let seconds = 1 + RandomState::new().hash_one(()) % 10;
            std::thread::sleep(Duration::from_secs(seconds));
        }
    }

    /// Removes the locks that restic takes for stale.
    pub fn unlock(&self) -> Result<(), CliError> {
        self.run(&["unlock", "--quiet"]).map(drop)
    }

    /// Checks the login, and creates a missing repository. `cache` holds the lock for that.
    pub fn open_or_create(&self, cache: &Path) -> Result<(), CliError> {
        // Two concurrent creations would leave a repository with two different keys.
        let lock = fs_err::File::create(cache.join("init.lock")).map_err(file_error)?;
        lock.lock().map_err(file_error)?;
        let Err(unopened) = self.run(&["cat", "config", "--no-lock"]) else {
            return Ok(());
        };
        let created = self.run(&["init", "--quiet"]).map(drop);
        created.map_err(|error| unopened.reworded(|cause| format!("{cause}\n{error}")))
    }

    /// Checks the login, and changes nothing. A missing repository is no error.
    pub fn try_login(&self) -> Result<(), CliError> {
        match self.run(&["cat", "config", "--no-lock", "--no-cache"]) {
            Err(error) if !is_missing(&error.to_string()) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the snapshots of all schedules that the `options` select, oldest first.
    pub fn snapshots(&self, options: &[&str]) -> Result<Vec<Snapshot>, CliError> {
        let found: Option<_> = self.json(&[&["snapshots"], options].concat())?;
        Ok(of_schedules(found.unwrap_or_default()))
    }
}

/// Omits the snapshots that someone has added by hand, so that no rotation deletes them.
fn of_schedules(found: Vec<SnapshotOutput>) -> Vec<Snapshot> {
    let parse = |SnapshotOutput { id, tags }| {
        let tags = tags?;
        let start = |tag: &String| {
            let digits = tag.strip_prefix(START_TAG)?;
            let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
            digits.parse().ok().filter(|_| is_number)
        };
        Some(Snapshot {
            begun: tags.iter().find_map(start)?,
            id: id.get(..8)?.to_string(),
            tags,
        })
    };
    let mut snapshots: Vec<_> = found.into_iter().filter_map(parse).collect();
    snapshots.sort();
    snapshots
}

/// Returns the command with which restic reaches the SFTP server of `repository`.
fn ssh(repository: &str, secrets: &Path) -> String {
    let before = |text: &str, end| text.split(end).next().unwrap_or_default().to_string();
    let server = match repository.strip_prefix("sftp://") {
        Some(url) => format!("ssh://{}", before(url, '/')),
        None => before(repository.trim_prefix("sftp:"), ':'),
    };
    let secrets = secrets.display();
    format!(
        "ssh -oBatchMode=yes -oIdentitiesOnly=yes -i {secrets}/ssh_key \
         -oUserKnownHostsFile={secrets}/known_hosts {server} -s sftp"
    )
}

/// Returns whether restic's `errors` name a lock that no running process would have.
fn has_stale_lock(errors: &str) -> bool {
    let age = |text: &str| text.split_once(" ago)")?.0.parse::<SignedDuration>().ok();
    let mut ages = errors.split('(').filter_map(age);
    ages.any(|age| age >= STALE_LOCK_AGE)
}

/// Returns whether restic's `errors` show a storage without a repository.
fn is_missing(errors: &str) -> bool {
    let errors = errors.to_lowercase();
    let lacks = |thing| errors.contains(&format!("{thing} does not exist"));
    errors.contains("no such file") || ["file", "key", "bucket", "repository"].iter().any(lacks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_snapshots_with_a_start_belong_to_a_schedule() {
        let output = r#"[
            {"id": "bbbbbbbb01", "tags": ["verified", "run-20"], "summary": {"id": "x"}},
            {"id": "cccccccc02", "hostname": "run-5"},
            {"id": "dddddddd03", "tags": ["verified", "run-book", "run--5", "run-+5"]},
            {"tags": ["run-3", "verified"], "id": "eeeeeeee04"}
        ]"#;
        let found = of_schedules(serde_json::from_str(output).unwrap());
        let found: Vec<_> = found.iter().map(|one| (one.begun, &*one.id)).collect();
        assert_eq!(found, [(3, "eeeeeeee"), (20, "bbbbbbbb")]);
    }

    #[test]
    fn a_lock_is_stale_after_it_has_missed_its_renewal() {
        for (age, expected) in [
            ("7ms", false),
            ("612.25µs", false),
            ("59.5s", false),
            ("5m59.999999999s", false),
            ("6m0.01s", true),
            ("26h3m1.123456789s", true),
            ("-7m2s", false),
        ] {
            let errors = format!(
                "repository is already locked by PID 7 on a by root (UID 0, GID 0)\n\
                 lock was created at 2027-01-08 11:00:00 ({age} ago)\n"
            );
            assert_eq!(has_stale_lock(&errors), expected, "{age}");
        }
    }

    #[test]
    fn a_wrong_login_is_not_a_missing_repository() {
        assert!(is_missing("Stat: The specified key does not exist."));
        assert!(is_missing("stat /b/config: no such file or directory"));
        assert!(!is_missing("Fatal: wrong password or no key found"));
        assert!(!is_missing("The Access Key Id you provided does not exist"));
    }

    #[test]
    fn both_forms_of_an_sftp_location_name_their_server() {
        for (repository, server) in [
            ("sftp:me@host:/b/a", " me@host "),
            ("sftp://me@[::1]:2222//b/a", " ssh://me@[::1]:2222 "),
        ] {
            let command = ssh(repository, Path::new("/etc"));
            assert!(command.contains(server), "{command}");
        }
    }
}
