//! Injects faults into individual system calls of a process with strace: an error, a delay, or a
//! kill at the nth call. Dropping the guard ends the fault and detaches from the process.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use procfs::process::Task;
use quorumlog_drills::cluster::usage::{is_stopped, process};
use quorumlog_drills::cluster::{ClusterError, Launch};
use rustix::process::{Pid, Signal, kill_process};

const ATTACHED_WITHIN: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(5);

/// The effect on a matching system call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The call is skipped and returns the named error, such as `EIO`.
    Error(&'static str),
    /// The call is executed, and its return is delayed.
    Linger(Duration),
    /// The process is killed when it makes the call.
    Kill,
}

/// A fault for selected system calls.
#[derive(Clone, Debug)]
pub struct SyscallFault {
    /// Comma-separated system call names, such as `fdatasync` or `pwrite64,pwritev`.
    pub calls: String,
    pub effect: Effect,
    /// Which calls are affected: `1` the first, `3+` from the third on, `1+2` every second call.
    pub when: String,
    /// Restricts the fault to calls on these files. If empty, all files match.
    pub files: Vec<PathBuf>,
}

impl SyscallFault {
    /// Creates a fault that affects every call in `calls`.
    pub fn new(calls: &str, effect: Effect) -> SyscallFault {
        SyscallFault {
            calls: calls.to_owned(),
            effect,
            when: "1+".to_owned(),
            files: Vec::new(),
        }
    }

    /// Sets [`SyscallFault::when`].
    pub fn when(mut self, when: &str) -> SyscallFault {
        self.when = when.to_owned();
        self
    }

    /// Adds a file to [`SyscallFault::files`].
    pub fn on(mut self, file: &Path) -> SyscallFault {
        self.files.push(file.to_owned());
        self
    }

    /// Returns launch settings that start a node with the fault active. Calls are counted from the
    /// start, across all threads.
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

    /// Injects the fault into a running process. Blocks until all its threads are traced, or the
    /// fault has killed it.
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
        let mut injected = Injected {
            strace,
            pid,
            skips_calls: matches!(self.effect, Effect::Error(_)),
        };
        let begun = Instant::now();
        while !is_traced(pid) {
            let ended = injected.strace.try_wait().ok().flatten();
            if ended.is_some_and(|status| status.success()) {
                // The fault took effect immediately and killed the process.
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

/// Returns whether all threads of the process are traced.
fn is_traced(pid: u32) -> bool {
    let traced = |thread: Task| thread.status().is_ok_and(|status| status.tracerpid != 0);
    let threads = process(pid).and_then(|process| Ok(process.tasks()?));
    threads.is_ok_and(|threads| threads.flatten().all(traced))
}

/// A guard that keeps a system call fault active until it is dropped.
#[derive(Debug)]
pub struct Injected {
    strace: Child,
    pid: u32,
    skips_calls: bool,
}

impl Injected {
    /// Returns whether all threads are stopped, and none of them waits for strace.
    fn is_at_rest(&self) -> Result<bool, ClusterError> {
        let sleeps = || {
            let status = process(self.strace.id())?.status()?;
            let is_asleep = status.state.starts_with(['S', 'Z']);
            Ok::<_, ClusterError>(status.voluntary_ctxt_switches.filter(|_| is_asleep))
        };
        let before = sleeps()?;
        Ok(before.is_some() && is_stopped(self.pid)? && sleeps()? == before)
    }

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
        // A skipped call returns ENOSYS if strace detaches between its entry and its exit.
        if self.skips_calls {
            signal(self.pid, Signal::STOP);
            wait_until(|| self.is_at_rest().unwrap_or(true));
        }
        // On SIGINT, strace detaches from the process before it exits.
        signal(self.strace.id(), Signal::INT);
        wait_until(|| matches!(self.strace.try_wait(), Ok(Some(_))));
        let _ended = self.strace.kill();
        let _ended = self.strace.wait();
        if self.skips_calls {
            signal(self.pid, Signal::CONT);
        }
    }
}

/// Sends a signal to a process that may have exited.
fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
        let _exited = kill_process(pid, signal);
    }
}

/// Waits for a condition, for at most [`ATTACHED_WITHIN`].
fn wait_until(mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() && begun.elapsed() < ATTACHED_WITHIN {
        std::thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_a_missing_process() {
        let fault = SyscallFault::new("write", Effect::Error("EIO"));
        // Process ids are below 2^22.
        let error = fault.inject(1 << 30).unwrap_err().to_string();
        assert!(
            error.contains("1073741824") || error.contains("cannot be started"),
            "{error}"
        );
    }
}
