//! Unpacks the stores in `tests/stores`, and runs the import command.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::common::prelude::*;

pub const PATIENCE: Duration = Duration::from_secs(60);
pub const POLL: Duration = Duration::from_millis(50);

/// Returns a command for the program under test.
pub fn quorumlog() -> Command {
    Command::new(server_program())
}

/// Returns the parameters of a group that tolerates a busy machine and keeps old messages.
pub fn setup() -> Setup {
    Setup::default()
        .with_slow_elections()
        .with("fileReservedTime", "1000000")
}

/// Runs an import with `--json`, and returns its report. The exit status must agree with it.
pub fn report_of(command: &mut Command) -> Value {
    let output = command.arg("--json").output().expect("the command starts");
    let report: Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {output:?}"));
    let expected = i32::from(report["obstacles"] != Value::Array(Vec::new()));
    assert_eq!(output.status.code(), Some(expected), "{output:?}");
    report
}

/// A directory with the stores `n0`, `n1` and so on, `old.conf`, and `new.conf` of a single broker.
pub struct Site {
    dir: TempDir,
    /// The loss that every import accepts.
    pub accepted: Option<&'static str>,
}

impl Site {
    pub fn empty() -> Site {
        let site = Site {
            dir: crate::common::test_dir(),
            accepted: None,
        };
        let old = format!(
            "brokerClusterName=Old\nbrokerName=broker-a\nstorePathRootDir={}\n",
            site.path("n0").display()
        );
        let port = free_port();
        let new = format!(
            "brokerName=broker-a\nbrokerIP1=127.0.0.1\nlistenPort={port}\nnamesrvListenPort={}\n\
             storePathRootDir={}\ncleanFileForciblyEnable=false\ndiskSpaceWarningLevelRatio=100\n",
            port + 3,
            site.path("new").display()
        );
        site.write("old.conf", old);
        site.write("new.conf", new);
        site
    }

    pub fn unpack(name: &str) -> Site {
        let (mut site, mut tar) = (Site::empty(), Command::new("tar"));
        tar.arg("-xzf").arg(stored(&format!("{name}.tar.gz")));
        let status = tar.current_dir(site.path("")).status();
        assert!(status.expect("GNU tar").success());
        // This topic was created again and never used, so nothing proves its deletion.
        site.accepted = Some("Emptied");
        site
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
        std::fs::write(path, content).expect("a file");
    }

    pub fn edit(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = std::fs::read(self.path(name)).expect("a file");
        change(&mut bytes);
        self.write(name, bytes);
    }

    pub fn append(&self, name: &str, text: &str) {
        self.edit(name, |bytes| bytes.extend(text.as_bytes()));
    }

    /// Builds the command that imports into the node `conf`. Paths in `options` are relative.
    pub fn command_for(&self, conf: &Path, options: &str) -> Command {
        let mut command = quorumlog();
        command
            .args(["import", "--from", "old.conf", "-c"])
            .arg(conf);
        command.args(options.split_whitespace());
        command.args(self.accepted.map(|name| format!("--accept-loss={name}")));
        command.current_dir(self.path(""));
        command
    }

    pub fn command(&self, options: &str) -> Command {
        self.command_for(&self.path("new.conf"), options)
    }

    pub fn import(&self, options: &str) -> Value {
        report_of(&mut self.command(options))
    }
}

fn stored(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/stores")
        .join(name)
}

/// Returns what the broker of a store reported before it stopped.
pub fn recorded(name: &str) -> Value {
    let bytes = std::fs::read(stored(&format!("{name}.json"))).expect("a file");
    serde_json::from_slice(&bytes).expect("JSON")
}

/// Asserts that one line of the list `lines` contains all `parts`.
#[track_caller]
pub fn assert_line(lines: &Value, parts: &[&str]) {
    let mut all = lines
        .as_array()
        .expect("a list")
        .iter()
        .flat_map(Value::as_str);
    let found = all.any(|line| parts.iter().all(|part| line.contains(part)));
    assert!(found, "no line has {parts:?}: {lines:#}");
}
