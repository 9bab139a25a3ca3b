//! The commands in a cluster of several broker groups.

mod commands;
mod daily;
mod dead_letters;
mod how_to;
mod moves;
mod protection;
mod upgrades;

use std::process::Stdio;

use quorumlog_drills::cluster::Deployment;
use tempfile::TempDir;
use tokio::process::Command;

use crate::common::prelude::*;
use crate::common::test_dir;

const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const UNKNOWN: i32 = 3;

/// Starts a standalone name server without brokers.
fn deployment() -> (TempDir, Deployment) {
    let dir = test_dir();
    let deployment = Deployment::create(&server_program(), dir.path()).unwrap();
    (dir, deployment)
}

/// Runs commands with these environment variables.
struct Shell(Vec<(&'static str, String)>);

impl Shell {
    fn of(name_servers: impl ToString) -> Shell {
        Shell(vec![("NAMESRV_ADDR", name_servers.to_string())])
    }

    /// Returns standard output if the command has the exit status `status`, and prints every
    /// `expected` text to either stream.
    async fn attempt(&self, words: &str, status: i32, expected: &[&str]) -> Result<String, String> {
        let mut command = Command::new(server_program());
        command.args(words.split(' ')).envs(self.0.clone());
        let output = Finished::from(command.stdin(Stdio::null()).output().await.unwrap());
        if output.code == Some(status) && expected.iter().all(|text| output.contains(text)) {
            return Ok(output.stdout);
        }
        let actual = output.code;
        Err(format!(
            "`{words}`: expected {status} and {expected:?}, but got {actual:?}:\n{output}"
        ))
    }

    async fn run(&self, words: &str, status: i32, expected: &[&str]) -> String {
        let outcome = self.attempt(words, status, expected).await;
        outcome.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Repeats a command until it has the expected result.
    async fn until(&self, words: &str, status: i32, expected: &[&str]) -> String {
        let attempt = async || self.attempt(words, status, expected).await;
        let outcome = retry(PATIENCE, POLL_INTERVAL, attempt).await;
        outcome.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs a command with `--json`, and returns the value at `pointer` in each output line.
    async fn json(&self, words: &str, status: i32, pointer: &str) -> Value {
        let text = self.run(&format!("{words} --json"), status, &[]).await;
        let value = |line: &str| line.parse::<Value>().unwrap().pointer(pointer).cloned();
        text.lines().map(value).collect()
    }
}
