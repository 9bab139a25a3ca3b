//! The commands that hurt and mend one node of a given group. One runs at a time, each comes to its end even when nobody
//! waits for it any more, and the repairs that are due are kept: whatever ends a drill, they can still be run.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::sync::Mutex;

use crate::drill::kind::Verb;

/// Longer than a slow node takes to stop.
pub const COMMAND_WITHIN: Duration = Duration::from_secs(60);

/// A command that did not work.
#[derive(Debug, thiserror::Error)]
#[error("`{command}` {why}")]
pub struct CommandError {
    command: String,
    why: String,
}

/// One node's commands. Clones share what is due.
#[derive(Clone, Debug, Default)]
pub struct Commands {
    known: BTreeMap<Verb, String>,
    /// Locked while a command runs.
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

    /// Runs a command and waits for its success.
    pub async fn run(&self, verb: Verb) -> Result<(), CommandError> {
        let mut due = Arc::clone(&self.due).lock_owned().await;
        let command = self.get(verb).unwrap_or_default().to_owned();
        // Damage that took effect behind its repair would stay: so nothing is stopped halfway.
        let running = tokio::spawn(async move {
            // Before it runs: a command that fails may have done half of it.
            due.retain(|mending| !verb.mended_by().contains(mending));
            due.extend(verb.mended_by());
            run_shell(&command, Some(COMMAND_WITHIN)).await?;
            due.retain(|mending| *mending != verb);
            Ok(())
        });
        match running.await {
            Ok(done) => done,
            // Nobody aborts it.
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Runs the repairs that are due, behind a command that is under way; gives those that failed.
    pub async fn mend(&self, tell: impl Fn(&str)) -> Vec<CommandError> {
        let due = self.due.lock().await.clone();
        let mut failed = Vec::new();
        for verb in due {
            tell(self.get(verb).unwrap_or_default());
            failed.extend(self.run(verb).await.err());
        }
        failed
    }
}

/// Runs `sh -c COMMAND` and waits for its success. It has a process group of its own, so that Ctrl-C in a terminal
/// reaches the drill and not the command; and it goes on when nobody reads what it prints any more, as after Ctrl-C in
/// `quorumlog drill ... | tee`: it may be the repair.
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
        .map_err(|error| failed(format!("cannot be started: {error}")))?;
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let ended = match within {
        Some(within) => tokio::time::timeout(within, child.wait()).await,
        None => Ok(child.wait().await),
    };
    match ended {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(failed(format!("ended with {status}"))),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Err(_) => {
            if let Some(group) = group {
                // It fails only for a group that has just ended.
                let _killed = kill_process_group(group, Signal::KILL);
            }
            Err(failed(format!(
                "had not ended within {:?}, and was killed",
                within.unwrap_or_default()
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::ValueEnum;

    use super::*;

    /// Commands that write their verb into a file; those of `failing` do so and fail.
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
    async fn what_was_done_is_mended_once_and_what_is_mended_is_left_alone() {
        for (name, done, failing, expected) in [
            ("nothing", &[][..], &[][..], &[][..]),
            ("paused", &[Verb::Pause], &[], &["resume"]),
            (
                "mended by the drill",
                &[Verb::Pause, Verb::Resume],
                &[],
                &[],
            ),
            ("no power", &[Verb::CutPower], &[], &["powerOn", "start"]),
            (
                "power and no start",
                &[Verb::CutPower, Verb::PowerOn],
                &[],
                &["start"],
            ),
            (
                "done by half",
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
                assert!(commands.mend(|_| ()).await.is_empty(), "{name}");
            }
            assert_eq!(log(dir.path())[done.len()..], *expected, "{name}");
        }
    }

    #[tokio::test]
    async fn a_repair_waits_for_damage_that_nobody_waits_for_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let commands = commands(dir.path(), &[]);
        let dropped = tokio::time::timeout(Duration::from_millis(20), commands.run(Verb::Pause));
        assert!(dropped.await.is_err());
        assert!(commands.mend(|_| ()).await.is_empty());
        assert_eq!(log(dir.path()), ["pause", "resume"]);
    }

    #[tokio::test]
    async fn a_repair_that_fails_stays_due_and_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let commands = commands(dir.path(), &[Verb::Start]);
        commands.run(Verb::Kill).await.unwrap();
        for _ in 0..2 {
            let failed = commands.mend(|_| ()).await;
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
        assert!(unread.is_ok(), "nobody reads what it prints");
        let error = run_shell("exit 3", None).await.unwrap_err().to_string();
        assert!(
            error.starts_with("`exit 3` ended with exit status: 3"),
            "{error}"
        );
        let within = Some(Duration::from_millis(50));
        assert!(run_shell("sleep 60", within).await.is_err());
    }
}
