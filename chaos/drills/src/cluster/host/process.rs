//! Launcher for server processes, shared by scenarios, drills, tests and `quorumlog cluster`.

use std::io;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::{owner, usage};
use crate::simulator::{self, SimulatedProcess};

/// The environment variable that names the process that started a server. Leftover cleanup uses it
/// to find paused servers, which cannot notice that their parent has exited.
pub(in crate::cluster) const OWNER: &str = "QUORUMLOG_CHAOS_OWNER";

const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps `command` from inheriting the variables that override configuration keys. In a broker's
/// container, they would point a temporary node at the data directory of the real node.
pub(in crate::cluster) fn without_inherited_keys(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        let is_explicit = command.get_envs().any(|(set, _)| set == name);
        // The mutation tests select a deliberate bug with `QUORUMLOG_SABOTAGE`.
        let bytes = name.as_encoded_bytes();
        let is_key = bytes.starts_with(b"QUORUMLOG_") && !bytes.ends_with(b"_SABOTAGE");
        if is_key && !is_explicit {
            command.env_remove(name);
        }
    }
    command
}

/// A running broker or name server. Dropping it kills the process and waits for the exit.
pub struct ServerProcess(Process);

enum Process {
    Real(Child),
    Simulated(Box<dyn SimulatedProcess>),
}

impl ServerProcess {
    /// Starts `command` and appends its output to the file `log`.
    ///
    /// Standard input is a pipe from this process, so a broker that runs with `--with-parent` stops
    /// when this process exits for any reason.
    ///
    /// # Errors
    ///
    /// Fails if the log cannot be opened or the program cannot be started.
    pub fn spawn(command: &mut Command, log: &Path) -> io::Result<ServerProcess> {
        let mut options = fs_err::OpenOptions::new();
        let log = options.create(true).append(true).open(log)?.into_file();
        if let Some(simulator) = simulator::installed() {
            let process = simulator.spawn(command, log);
            return Ok(ServerProcess(Process::Simulated(process)));
        }
        without_inherited_keys(command)
            .env(OWNER, owner::name("node"))
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .map(|child| ServerProcess(Process::Real(child)))
    }

    /// Returns the process id, or 0 for a simulated process.
    pub fn id(&self) -> u32 {
        match &self.0 {
            Process::Real(child) => child.id(),
            Process::Simulated(_) => 0,
        }
    }

    /// Sends a signal. Do not call this after the exit status was returned: the id may be reused.
    ///
    /// # Errors
    ///
    /// Returns the error of `kill(2)`.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match &self.0 {
            Process::Real(child) => kill_process(Pid::from_child(child), signal)?,
            Process::Simulated(process) => process.signal(signal),
        }
        Ok(())
    }

    /// Sends SIGSTOP and blocks until no thread of the process is running.
    ///
    /// # Errors
    ///
    /// Fails if the process is gone or is still running after two seconds.
    pub fn pause(&self) -> io::Result<()> {
        self.signal(Signal::STOP)?;
        if let Process::Simulated(_) = self.0 {
            return Ok(());
        }
        // All threads keep running until one thread is scheduled and handles the signal.
        let started = Instant::now();
        while !usage::is_stopped(self.id()).map_err(io::Error::other)? {
            if started.elapsed() > PAUSE_TIMEOUT {
                return Err(io::ErrorKind::TimedOut.into());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Returns the exit status if the process has exited. Does not block.
    ///
    /// # Errors
    ///
    /// Returns the error of `waitpid(2)`.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        match &mut self.0 {
            Process::Real(child) => child.try_wait(),
            Process::Simulated(process) => Ok(process.status()),
        }
    }

    /// Blocks until a killed process exits, and returns its exit status.
    pub(crate) fn wait(&mut self) -> io::Result<ExitStatus> {
        match &mut self.0 {
            Process::Real(child) => child.wait(),
            Process::Simulated(process) => process.status().ok_or(io::ErrorKind::WouldBlock.into()),
        }
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        match &mut self.0 {
            // Both calls fail only if the process has already exited.
            Process::Real(child) => drop((child.kill(), child.wait())),
            Process::Simulated(process) => process.signal(Signal::KILL),
        }
    }
}
