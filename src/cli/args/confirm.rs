//! The options `--yes` and `--dry-run` of the destructive commands.

use std::io::IsTerminal;

use serde::Serialize;

use super::format::print;
use crate::CliError;

#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct Confirm {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Show what the command would do, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// The output of a dry run.
#[derive(Serialize)]
struct DryRun<T> {
    #[serde(flatten)]
    plan: T,
    dry_run: bool,
}

impl Confirm {
    /// Skips the confirmation unless this use of the command is destructive. Keeps a dry run.
    pub fn only_if(mut self, is_destructive: bool) -> Confirm {
        self.yes |= !is_destructive;
        self
    }

    /// Returns true if the command may perform `action`, such as "delete topic t". A dry run prints
    /// the action or the JSON object `plan`, and returns false. Blocks on the prompt.
    ///
    /// # Errors
    ///
    /// Fails if the operator declines, or if there is neither `--yes` nor a terminal.
    pub fn ask(
        &self,
        as_json: bool,
        plan: &impl Serialize,
        action: &str,
    ) -> Result<bool, CliError> {
        if self.dry_run {
            let plan = DryRun {
                plan,
                dry_run: true,
            };
            return print(as_json, &plan, &format!("dry run: would {action}")).map(|()| false);
        }
        if self.yes {
            return Ok(true);
        }
        // The prompt must not consume the input of a shell loop.
        if !std::io::stdin().is_terminal() {
            let text = format!("this would {action}. Add --yes to confirm");
            return Err(CliError::new(text));
        }
        let answer = prompt(&format!("This will {action}.\nContinue? [y/N] "));
        match answer.to_lowercase().as_str() {
            "y" | "yes" => Ok(true),
            _ => Err(not_confirmed()),
        }
    }

    /// Fails unless `--yes` is set or the operator types `word`. The caller has printed the
    /// consequences, and has handled a dry run. Blocks on the prompt.
    pub fn require_word(&self, word: &str) -> Result<(), CliError> {
        assert!(!self.dry_run, "a dry run ends before the confirmation");
        if self.yes || prompt(&format!("\nType `{word}` to continue: ")) == word {
            return Ok(());
        }
        Err(not_confirmed())
    }
}

/// Prints a question to standard error, and returns the answer. A failed read is an empty answer.
fn prompt(question: &str) -> String {
    eprint!("{}", crate::table::printable_lines(question));
    let line = quorumlog_runtime::input::read_line();
    line.unwrap_or_default().trim().to_string()
}

fn not_confirmed() -> CliError {
    CliError::new("the command was not confirmed, and nothing was changed. In a script, use --yes")
}
