//! Runs system commands such as `ip`, `nft` and `mount`, and reports their standard error on
//! failure.

use std::io::Write as _;
use std::process::Stdio;

use crate::cluster::ClusterError;

/// A program and its arguments.
pub struct Command {
    command: std::process::Command,
    input: Vec<u8>,
}

/// Prepares a call of `program`. `words` contains its space-separated arguments.
pub fn tool(program: &str, words: &str) -> Command {
    let mut command = std::process::Command::new(program);
    command.args(words.split_whitespace());
    Command {
        command,
        input: Vec::new(),
    }
}

impl Command {
    /// Adds one argument without splitting it.
    pub fn arg(mut self, arg: impl AsRef<std::ffi::OsStr>) -> Command {
        self.command.arg(arg);
        self
    }

    /// Adds space-separated arguments.
    pub fn words(mut self, words: &str) -> Command {
        self.command.args(words.split_whitespace());
        self
    }

    /// Sets the program's standard input.
    pub fn input(mut self, input: &str) -> Command {
        self.input = input.as_bytes().to_vec();
        self
    }

    /// Runs the command, blocking until it exits.
    ///
    /// # Errors
    ///
    /// Fails if the command cannot start or exits with a non-zero status.
    pub fn run(self) -> Result<(), ClusterError> {
        self.output().map(drop)
    }

    /// Runs the command, blocking until it exits, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Fails if the command cannot start or exits with a non-zero status.
    pub fn output(mut self) -> Result<String, ClusterError> {
        let text = format!("{:?}", self.command).replace('"', "");
        let mut child = self
            .command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(ClusterError::io(format!("`{text}` cannot be started")))?;
        if let Some(mut stdin) = child.stdin.take() {
            // If the program does not read its input, its exit status is the more useful error.
            let _unread = stdin.write_all(&self.input);
        }
        let output = child
            .wait_with_output()
            .map_err(ClusterError::io(format!("`{text}`")))?;
        if !output.status.success() {
            return Err(ClusterError::Tool {
                command: text,
                status: output.status,
                stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            });
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}
