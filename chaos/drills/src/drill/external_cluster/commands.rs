//! Fault and repair commands for one node of an external cluster.
//!
//! Only one command runs at a time, and a command runs to completion even if its caller is
//! cancelled. Pending repairs are tracked, so they can be run however the drill ends.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::sync::Mutex;

use crate::drill::kind::Verb;

/// Timeout of a command. It is longer than the shutdown of a slow node.
pub const COMMAND_WITHIN: Duration = Duration::from_secs(60);

/// A shell command that failed or timed out.
#[derive(Debug, thiserror::Error)]
#[error("`{command}` {why}")]
pub struct CommandError {
    command: String,
    why: String,
}

/// The commands of one node. Clones share the pending repairs.
#[derive(Clone, Debug, Default)]
pub struct Commands {
    known: BTreeMap<Verb, String>,
    /// The pending repairs. The lock is held while a command runs.
    due: Arc<Mutex<Vec<Verb>>>,
}

impl Commands {
    pub fn new(known: BTreeMap<Verb, String>) -> Commands {
        Commands {
            known,
            due: Arc::default(),
        }
    }

    pub fn get(&self, verb: Verb) -> Option<&str> {
        self.known.get(&verb).map(String::as_str)
    }

    /// Runs the command for `verb` and waits for it to exit.
    pub async fn run(&self, verb: Verb) -> Result<(), CommandError> {
        let mut due = Arc::clone(&self.due).lock_owned().await;
        let command = self.get(verb).unwrap_or_default().to_owned();
        // The command runs in its own task, so that it cannot be cancelled. A fault that took
        // effect after its repair would never be undone.
        let running = tokio::spawn(async move {
            // Record the repair first: a failed command may have had a partial effect.
            due.retain(|repair| !verb.repaired_by().contains(repair));
            due.extend(verb.repaired_by());
            run_shell(&command, Some(COMMAND_WITHIN)).await?;
            due.retain(|repair| *repair != verb);
            Ok(())
        });
        match running.await {
            Ok(done) => done,
            // The task is never aborted, so the error is a panic.
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Waits for a running command, then runs the pending repairs and returns the failures.
    pub async fn repair(&self, announce: impl Fn(&str)) -> Vec<CommandError> {
        let due = self.due.lock().await.clone();
        let mut failed = Vec::new();
        for verb in due {
            announce(self.get(verb).unwrap_or_default());
            failed.extend(self.run(verb).await.err());
        }
        failed
    }
}

/// Runs `sh -c COMMAND` and waits for it to exit, killing it after `within`.
///
/// The command may be a repair, so it must survive Ctrl-C. It therefore runs in its own process
/// group, and it ignores SIGPIPE, which it would get in `quorumlog drill ... | tee`.
pub(crate) async fn run_shell(command: &str, within: Option<Duration>) -> Result<(), CommandError> {
    let failed = |why: String| CommandError {
        command: command.to_owned(),
        why,
    };
    let mut child = tokio::process::Command::new("sh")
        .arg("-c")
        .arg(format!("trap '' PIPE\n{command}"))
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
        .map_err(|error| failed(format!("could not be started: {error}")))?;
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let ended = match within {
        Some(within) => tokio::time::timeout(within, child.wait()).await,
        None => Ok(child.wait().await),
    };
    match ended {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(failed(format!("failed with {status}"))),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Err(_) => {
            if let Some(group) = group {
                // This fails only if the process group has just exited.
                let _killed = kill_process_group(group, Signal::KILL);
            }
            Err(failed(format!(
                "did not finish within {:?} and was killed",
                within.unwrap_or_default()
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::ValueEnum;
    use futures_util::FutureExt as _;

    use super::*;

    /// Returns commands that append their verb to a file. The commands in `failing` then fail.
    fn commands(dir: &Path, failing: &[Verb]) -> Commands {
        let log = dir.join("log");
        let command = |verb: Verb| {
            let end = if failing.contains(&verb) {
                "; false"
            } else {
                ""
            };
            (
                verb,
                format!("sleep 0.1; echo {} >> {}{end}", verb.key(), log.display()),
            )
        };
        Commands::new(
            Verb::value_variants()
                .iter()
                .copied()
                .map(command)
                .collect(),
        )
    }

    fn log(dir: &Path) -> Vec<String> {
        let text = fs_err::read_to_string(dir.join("log")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn each_pending_repair_runs_exactly_once() {
        for (name, done, failing, expected) in [
            ("nothing", &[][..], &[][..], &[][..]),
            ("paused", &[Verb::Pause], &[], &["resume"]),
            (
                "repaired by the drill",
                &[Verb::Pause, Verb::Resume],
                &[],
                &[],
            ),
            ("no power", &[Verb::CutPower], &[], &["powerOn", "start"]),
            (
                "powered on but not started",
                &[Verb::CutPower, Verb::PowerOn],
                &[],
                &["start"],
            ),
            (
                "the fault command failed halfway",
                &[Verb::FillDisk],
                &[Verb::FillDisk],
                &["freeDisk"],
            ),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let commands = commands(dir.path(), failing);
            for verb in done {
                let _may_fail = commands.run(*verb).await;
            }
            for _ in 0..2 {
                assert!(commands.repair(|_| ()).await.is_empty(), "{name}");
            }
            assert_eq!(log(dir.path())[done.len()..], *expected, "{name}");
        }
    }

    #[tokio::test]
    async fn a_repair_waits_for_a_fault_command_whose_caller_was_cancelled() {
        let dir = tempfile::tempdir().unwrap();
        let commands = commands(dir.path(), &[]);
        // The first poll starts the command.
        assert!(commands.run(Verb::Pause).now_or_never().is_none());
        assert!(commands.repair(|_| ()).await.is_empty());
        assert_eq!(log(dir.path()), ["pause", "resume"]);
    }

    #[tokio::test]
    async fn a_failed_repair_is_reported_and_stays_pending() {
        let dir = tempfile::tempdir().unwrap();
        let commands = commands(dir.path(), &[Verb::Start]);
        commands.run(Verb::Kill).await.unwrap();
        for _ in 0..2 {
            let failed = commands.repair(|_| ()).await;
            let [error] = failed.as_slice() else {
                panic!("{failed:?}");
            };
            assert!(error.to_string().contains("echo start"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_command_that_fails_or_takes_too_long_is_an_error() {
        assert!(run_shell("true", None).await.is_ok());
        let unread = run_shell("kill -PIPE $$", None).await;
        assert!(unread.is_ok(), "the command must ignore SIGPIPE");
        let error = run_shell("exit 3", None).await.unwrap_err().to_string();
        assert!(
            error.starts_with("`exit 3` failed with exit status: 3"),
            "{error}"
        );
        let within = Some(Duration::from_millis(50));
        assert!(run_shell("sleep 60", within).await.is_err());
    }
}
