//! Failures of single system calls of a running process, by strace: an error, a delay, a kill
//! at the nth call. Ends when the guard is dropped; the process then goes on untouched.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use procfs::process::Task;

use crate::cluster::host::usage::process;
use crate::cluster::{ClusterError, Launch};

const ATTACHED_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(5);

/// What happens to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It is not made and returns this error, by name: `EIO`.
    Error(&'static str),
    /// It is made, and comes back late.
    Linger(Duration),
    /// The process is killed when it makes the call.
    Kill,
}

/// Which calls fail, and how.
#[derive(Clone, Debug)]
pub struct SyscallFault {
    /// As strace names them, with commas between: `fdatasync`, `pwrite64,pwritev`.
    pub calls: String,
    pub effect: Effect,
    /// `1` the first, `3+` from the third on, `1+2` every other one.
    pub when: String,
    /// Only calls on these files; empty: on any.
    pub files: Vec<PathBuf>,
}

impl SyscallFault {
    /// Every call of these.
    pub fn new(calls: &str, effect: Effect) -> SyscallFault {
        SyscallFault {
            calls: calls.to_owned(),
            effect,
            when: "1+".to_owned(),
            files: Vec::new(),
        }
    }

    /// Only some of them, see [`SyscallFault::when`].
    pub fn when(mut self, when: &str) -> SyscallFault {
        self.when = when.to_owned();
        self
    }

    /// Only on this file; more than one may be named.
    pub fn on(mut self, file: &Path) -> SyscallFault {
        self.files.push(file.to_owned());
        self
    }

    /// Starts a node with the fault in place; calls are counted from its start, all threads together.
    pub fn launch(&self) -> Launch {
        // `-D`: the tracer is the grandchild, so that signals reach the node itself.
        let strace = ["strace", "-D", "-f", "-qqq", "-o", "/dev/null"].map(str::to_owned);
        Launch {
            wrapper: [strace.to_vec(), self.arguments()].concat(),
            environment: Vec::new(),
        }
    }

    fn arguments(&self) -> Vec<String> {
        let effect = match &self.effect {
            Effect::Error(name) => format!("error={name}"),
            Effect::Linger(by) => format!("delay_exit={}", by.as_micros()),
            Effect::Kill => "signal=SIGKILL".to_owned(),
        };
        let mut arguments = vec![
            "-e".to_owned(),
            format!("trace={}", self.calls),
            "-e".to_owned(),
            format!("inject={}:{effect}:when={}", self.calls, self.when),
        ];
        for file in &self.files {
            arguments.push("-P".to_owned());
            arguments.push(file.to_string_lossy().into_owned());
        }
        arguments
    }

    /// Puts the fault into a running process. Returns when all of its threads are watched, or when it has ended
    /// by the fault already.
    pub fn inject(&self, pid: u32) -> Result<Injected, ClusterError> {
        let mut command = Command::new("strace");
        command
            .args(["-f", "-qq", "-o", "/dev/null", "-p", &pid.to_string()])
            .args(self.arguments());
        let strace = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(ClusterError::io("strace cannot be started"))?;
        let mut injected = Injected { strace };
        let begun = Instant::now();
        while !is_traced(pid) {
            let ended = injected.strace.try_wait().ok().flatten();
            if ended.is_some_and(|status| status.success()) {
                // The fault took hold at once, and the process is no more.
                return Ok(injected);
            }
            if ended.is_some() || begun.elapsed() > ATTACHED_WITHIN {
                let words = injected.words();
                return Err(ClusterError::wrong(
                    format!("strace on process {pid}"),
                    words,
                ));
            }
            std::thread::sleep(POLL);
        }
        Ok(injected)
    }
}

/// Are all threads of the process being traced?
fn is_traced(pid: u32) -> bool {
    let traced = |thread: Task| thread.status().is_ok_and(|status| status.tracerpid != 0);
    let threads = process(pid).and_then(|process| Ok(process.tasks()?));
    threads.is_ok_and(|threads| threads.flatten().all(traced))
}

/// A fault in place while this lives.
#[derive(Debug)]
pub struct Injected {
    strace: Child,
}

impl Injected {
    fn words(&mut self) -> String {
        let _ended = self.strace.kill();
        let mut words = String::new();
        if let Some(mut errors) = self.strace.stderr.take() {
            let _read = std::io::Read::read_to_string(&mut errors, &mut words);
        }
        words.trim().to_owned()
    }
}

impl Drop for Injected {
    fn drop(&mut self) {
        if let Ok(Some(_)) = self.strace.try_wait() {
            return;
        }
        // By a signal that it can handle, strace lets the process go first.
        let pid = rustix::process::Pid::from_child(&self.strace);
        let _asked = rustix::process::kill_process(pid, rustix::process::Signal::INT);
        let begun = Instant::now();
        while begun.elapsed() < ATTACHED_WITHIN {
            if let Ok(Some(_)) = self.strace.try_wait() {
                return;
            }
            std::thread::sleep(POLL);
        }
        let _ended = self.strace.kill();
        let _ended = self.strace.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_not_there_is_named() {
        let fault = SyscallFault::new("write", Effect::Error("EIO"));
        // Process ids are below 2^22.
        let error = fault.inject(1 << 30).unwrap_err().to_string();
        assert!(
            error.contains("1073741824") || error.contains("cannot be started"),
            "{error}"
        );
    }
}
