//! Runs the `quorumlog` program and other commands.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Child, Command, Output};

/// The program of this build.
pub const PROGRAM: &str = env!("CARGO_BIN_EXE_quorumlog");

/// Returns the program that `TEST_SERVER` names, such as a release build, to run in place of this
/// build.
pub fn other_server() -> Option<PathBuf> {
    std::env::var_os("TEST_SERVER").map(PathBuf::from)
}

/// Returns [`other_server`], or else [`PROGRAM`].
pub fn server_program() -> PathBuf {
    other_server().unwrap_or_else(|| PROGRAM.into())
}

/// Returns a `quorumlog` command with the arguments `words`, which spaces separate.
pub fn cli(words: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(words.split(' '));
    command
}

/// Runs `quorumlog` with arguments that include paths. See [`Finished::into_result`].
pub fn quorumlog(arguments: &[&dyn AsRef<OsStr>]) -> Result<String, Finished> {
    Command::new(PROGRAM).args(arguments).finish().into_result()
}

pub trait Finish {
    /// Runs the command without input, and blocks until it exits.
    fn finish(&mut self) -> Finished;
}

impl Finish for Command {
    fn finish(&mut self) -> Finished {
        self.output().expect("the program starts").into()
    }
}

/// The exit code and the output of a command. It is displayed as both output streams.
#[derive(Debug, thiserror::Error)]
#[error("{stdout}{stderr}")]
pub struct Finished {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl From<Output> for Finished {
    fn from(output: Output) -> Finished {
        Finished {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into(),
            stderr: String::from_utf8_lossy(&output.stderr).into(),
        }
    }
}

impl Finished {
    pub fn succeeded(&self) -> bool {
        self.code == Some(0)
    }

    /// Returns whether either output stream contains `text`.
    pub fn contains(&self, text: &str) -> bool {
        self.to_string().contains(text)
    }

    /// Returns both output streams if the command has succeeded.
    pub fn into_result(self) -> Result<String, Finished> {
        self.succeeded().then(|| self.to_string()).ok_or(self)
    }
}

/// A process that is killed on drop.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Both calls fail if the process has already exited.
        let _ended = self.0.kill();
        let _ended = self.0.wait();
    }
}
