//! Runs client programs as child processes. A program reports in JSON lines, and exits when its
//! standard input closes.

use std::ffi::OsString;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, OnceLock};
use std::time::Instant;

use crate::common::prelude::*;

/// Returns the Python of a virtual environment with the C++ client. The environment is created once
/// per build directory.
pub fn python() -> PathBuf {
    static MADE: OnceLock<PathBuf> = OnceLock::new();
    static MAKING: Mutex<()> = Mutex::new(());
    let _making = MAKING.lock().expect("no panic while installing");
    let make = || python_with("cpp-client", &scripts().join("requirements.txt"));
    MADE.get_or_init(make).clone()
}

/// Installs `requirements` in the virtual environment `name`, and returns its Python.
pub fn python_with(name: &str, requirements: &Path) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let python = dir.join("bin/python");
    if !python.exists() {
        run(Command::new("python3").args(["-m", "venv"]).arg(&dir));
    }
    let install = "-m pip install --quiet --disable-pip-version-check -r";
    run(Command::new(&python)
        .args(install.split(' '))
        .arg(requirements));
    python
}

/// Returns the class path of RocketMQ's client, name server and `mqadmin`. The jars are fetched
/// once per build directory.
pub fn java_libraries() -> PathBuf {
    static FETCHING: Mutex<()> = Mutex::new(());
    let _fetching = FETCHING.lock().expect("no panic while fetching");
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("java");
    let (asked_for, fetched) = (scripts().join("pom.xml"), dir.join("pom.xml"));
    let asked_for_text = std::fs::read(&asked_for).expect("the list of libraries");
    if std::fs::read(&fetched).ok().as_ref() != Some(&asked_for_text) {
        let mut to = OsString::from("-DoutputDirectory=");
        to.push(&dir);
        run(Command::new("mvn")
            .args(["--quiet", "--batch-mode", "--file"])
            .arg(asked_for)
            .arg("dependency:copy-dependencies")
            .arg(to));
        std::fs::write(fetched, asked_for_text).expect("a note of what was fetched");
    }
    dir.join("*")
}

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/integration/real_clients/programs")
}

fn run(command: &mut Command) {
    let what = format!("{command:?}");
    let output = Finished::from(command.output().expect(&what));
    assert!(output.succeeded(), "{what}: {:?}\n{output}", output.code);
}

/// A running client program and its reports so far.
pub struct Script {
    process: Running,
    input: Option<ChildStdin>,
    lines: Receiver<Value>,
    pub rows: Vec<Value>,
}

impl Script {
    /// Starts a Python script. Logs of the client itself go to `home`.
    pub fn python(name: &str, arguments: &[&str], home: &Path) -> Script {
        let mut command = Command::new(python());
        command.arg(scripts().join(name)).env("HOME", home);
        Script::start(command.args(arguments))
    }

    /// Starts a single-file Java program. Logs of the client itself go to `home`.
    pub fn java(name: &str, arguments: &[&str], home: &Path) -> Script {
        let mut user_home = OsString::from("-Duser.home=");
        user_home.push(home);
        let mut command = Command::new("java");
        command.arg("-Xmx256m").arg(user_home).arg("-cp");
        command.arg(java_libraries()).arg(scripts().join(name));
        Script::start(command.args(arguments))
    }

    /// Starts a program and waits until it reports that its client has started.
    fn start(command: &mut Command) -> Script {
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the script starts");
        let input = process.stdin.take();
        let output = BufReader::new(process.stdout.take().expect("piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                // The client's library prints lines of its own.
                if let Ok(row) = serde_json::from_str(&line)
                    && sender.send(row).is_err()
                {
                    return;
                }
            }
        });
        let mut script = Script {
            process: Running(process),
            input,
            lines,
            rows: Vec::new(),
        };
        script.wait(Duration::from_secs(60), |rows| {
            rows.iter().any(|row| row["started"] == true)
        });
        script.rows.clear();
        script
    }

    /// Collects pending reports without blocking, and returns the total number of reports.
    pub fn catch_up(&mut self) -> usize {
        self.rows.extend(self.lines.try_iter());
        self.rows.len()
    }

    /// Waits until the reports satisfy `enough`. Panics after `within`.
    pub fn wait(&mut self, within: Duration, enough: impl Fn(&[Value]) -> bool) {
        let begun = Instant::now();
        while !enough(&self.rows) {
            let left = within.saturating_sub(begun.elapsed());
            match self.lines.recv_timeout(left) {
                Ok(row) => self.rows.push(row),
                Err(RecvTimeoutError::Timeout) => {
                    panic!(
                        "after {within:?} only {} reports, the last: {:?}",
                        self.rows.len(),
                        self.rows.last()
                    )
                }
                Err(RecvTimeoutError::Disconnected) => {
                    panic!(
                        "the script ended after {} reports: {:?}",
                        self.rows.len(),
                        self.process.0.wait()
                    )
                }
            }
        }
    }

    /// Waits until the program reports `count` further sends with `SEND_OK`.
    pub fn wait_acknowledged(&mut self, within: Duration, count: usize) {
        let before = self.catch_up();
        self.wait(within, |rows| {
            let new = rows[before..].iter();
            new.filter(|row| row["reply"]["code"] == 0).count() >= count
        });
    }

    /// Closes the program's input, waits until it is done, and returns all its reports.
    pub fn finish(mut self) -> Vec<Value> {
        drop(self.input.take());
        self.wait(Duration::from_secs(60), |rows| {
            rows.last().is_some_and(|row| row["done"] == true)
        });
        self.rows.retain(|row| row["done"] != true);
        self.rows
    }
}
