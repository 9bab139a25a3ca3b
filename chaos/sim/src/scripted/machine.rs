//! The simulated machine of a scripted test: its processes, their signals and their output.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorumlog_drills::simulator::{self, SimulatedProcess, Simulator, Stream};
use quorumlog_raft::Level;
use quorumlog_runtime::env::{Env, WriterMode};
use rustix::process::Signal;
use tokio::sync::Notify;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use super::files::ProcessFiles;
use super::programs::{self, Context, Exit};
use crate::host::process::SimClock;
use crate::host::scheduler::{self, ProcessId, Scheduler, elapsed};
use crate::host::tcp::Network;

const STEP: Duration = Duration::from_millis(1);
/// Wall-clock time at the start of a test: 2026-06-01 12:00 UTC.
const WALL_START_MS: i64 = 1_780_315_200_000;
/// The number under which the network knows the sockets of the test itself.
const TEST: usize = 0;

/// Handle to the machine. Clones share the same state.
#[derive(Clone)]
pub(super) struct Machine {
    network: Network,
    /// All processes that were ever started.
    processes: Arc<Mutex<Vec<Arc<Process>>>>,
    /// The peer addresses that brokers in controller mode have reserved, with their owners.
    claims: Arc<Mutex<BTreeMap<String, usize>>>,
}

/// A server process. A restart replaces its tasks and files, as `execve` does.
struct Process {
    /// The number under which the network knows the sockets of the process.
    number: usize,
    machine: Machine,
    arguments: Vec<String>,
    level_max: Level,
    log: File,
    /// The control file of libfaketime, if the process was started with that library.
    clock_file: Option<PathBuf>,
    clock_offset: Arc<AtomicI64>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The tasks of the process, once the scheduler has them.
    tasks: Option<ProcessId>,
    files: ProcessFiles,
    stop: Arc<Notify>,
    is_paused: bool,
    exit: Option<Exit>,
    restarts: usize,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Machine {
    /// Creates the machine, and directs the harness and the log output of this process to it.
    pub fn install(seed: u64) -> Machine {
        let machine = Machine {
            network: Network::new(seed, 1),
            processes: Arc::default(),
            claims: Arc::default(),
        };
        simulator::install(Box::new(machine.clone()));
        let (output, filter) = (machine.clone(), EnvFilter::try_from_default_env());
        let time: fn(&mut Writer<'_>) -> _ = |line| write!(line, "{:.3}", elapsed().as_secs_f64());
        tracing_subscriber::fmt()
            .with_env_filter(filter.unwrap_or_else(|_| EnvFilter::new("info,openraft=off")))
            .with_target(false)
            .with_ansi(false)
            .with_timer(time)
            .with_writer(move || output.clone())
            .init();
        machine
    }

    /// Applies the starts, signals and exits of the previous step, and runs all processes for 1 ms.
    pub fn step(&self, scheduler: &mut Scheduler) {
        let processes = lock(&self.processes).clone();
        for process in processes {
            process.schedule(scheduler);
        }
        self.network.advance(elapsed().as_millis() as u64);
        scheduler.step(STEP);
    }

    /// Returns a hash of the times, connections and lengths of all segments so far.
    pub fn traffic(&self) -> u64 {
        self.network.digest()
    }
}

/// Appends to the log of the running process.
impl Write for Machine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let (processes, running) = (lock(&self.processes), scheduler::running());
        let is_running = |process: &&Arc<Process>| {
            let state = lock(&process.state);
            state.tasks == running && state.exit.is_none()
        };
        match running.and_then(|_| processes.iter().find(is_running)) {
            Some(process) => (&process.log).write(line),
            // The tasks and destructors of a killed process can run until the next step.
            None => Ok(line.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Simulator for Machine {
    fn spawn(&self, command: &Command, log: File) -> Box<dyn SimulatedProcess> {
        let mut variables = command.get_envs();
        let clock_file = variables.find(|(name, _)| *name == "FAKETIME_TIMESTAMP_FILE");
        let mut variables = command.get_envs();
        let level = variables.find(|(name, _)| *name == "QUORUMLOG_TEST_LEVEL");
        let level = level.and_then(|(_, value)| value?.to_str()?.parse().ok());
        let arguments = command.get_args().map(|word| word.display().to_string());
        let mut processes = lock(&self.processes);
        let process = Arc::new(Process {
            number: TEST + 1 + processes.len(),
            machine: self.clone(),
            arguments: arguments.collect(),
            level_max: level.map_or(Level::LATEST, Level),
            log,
            clock_file: clock_file.and_then(|(_, path)| path).map(PathBuf::from),
            clock_offset: Arc::default(),
            state: Mutex::default(),
        });
        processes.push(process.clone());
        Box::new(Child(process))
    }

    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async move { Ok(Box::new(self.network.loopback(TEST).dial(to).await?) as _) })
    }

    fn wall_ms(&self) -> i64 {
        WALL_START_MS + elapsed().as_millis() as i64
    }
}

impl Process {
    /// Brings the scheduler up to date with the state of the process.
    fn schedule(self: &Arc<Self>, scheduler: &mut Scheduler) {
        let mut state = lock(&self.state);
        if let Some(tasks) = state.tasks.filter(|_| state.exit.is_some()) {
            state.tasks = None;
            drop(state);
            return scheduler.kill(tasks);
        }
        match state.exit {
            Some(Exit::Status(_)) => return,
            Some(Exit::Restart) => {
                (state.exit, state.files) = (None, ProcessFiles::default());
                state.restarts += 1;
            }
            None => {}
        }
        self.read_clock();
        let tasks = match state.tasks {
            Some(tasks) => tasks,
            None => scheduler.spawn(self.clone().run(self.context(&state))),
        };
        state.tasks = Some(tasks);
        scheduler.set_paused(tasks, state.is_paused);
    }

    /// Reads the clock's offset in seconds, as libfaketime does.
    fn read_clock(&self) {
        let text = self.clock_file.as_ref().map(std::fs::read_to_string);
        if let Some(Ok(text)) = text {
            let seconds: i64 = text.trim().parse().expect("an offset in seconds");
            self.clock_offset.store(seconds * 1000, Ordering::Relaxed);
        }
    }

    fn context(self: &Arc<Self>, state: &State) -> Context {
        let interface = Arc::new(self.machine.network.loopback(self.number));
        let (claimant, exiting) = (self.clone(), self.clone());
        Context {
            env: Env {
                files: Arc::new(state.files.clone()),
                net: interface.clone(),
                ports: interface,
                clock: Arc::new(SimClock {
                    start_ms: WALL_START_MS,
                    offset: self.clock_offset.clone(),
                }),
                writer: WriterMode::Task,
            },
            level_max: self.level_max,
            is_restart: state.restarts > 0,
            stop: state.stop.clone(),
            claim: Box::new(move |address| claimant.claim(address)),
            exit: Box::new(move |exit| exiting.exit(exit)),
        }
    }

    async fn run(self: Arc<Self>, context: Context) {
        self.exit(programs::run(&self.arguments, context).await);
    }

    /// Reserves `address`. Returns false if another process has it.
    fn claim(&self, address: &str) -> bool {
        let mut claims = lock(&self.machine.claims);
        *claims.entry(address.to_owned()).or_insert(self.number) == self.number
    }

    /// Ends the process and releases its resources. Its tasks are dropped before the next step.
    fn exit(&self, exit: Exit) {
        let mut state = lock(&self.state);
        if matches!(state.exit, None | Some(Exit::Restart)) {
            state.exit = Some(exit);
            state.files.revoke();
            self.machine.network.close_all(self.number);
            lock(&self.machine.claims).retain(|_, owner| *owner != self.number);
        }
    }
}

struct Child(Arc<Process>);

impl SimulatedProcess for Child {
    fn signal(&self, signal: Signal) {
        let state = &self.0.state;
        match signal {
            Signal::KILL => self
                .0
                .exit(Exit::Status(ExitStatus::from_raw(signal.as_raw()))),
            Signal::STOP => lock(state).is_paused = true,
            Signal::CONT => lock(state).is_paused = false,
            Signal::TERM | Signal::INT => lock(state).stop.notify_one(),
            _ => panic!("{signal:?} is not simulated"),
        }
    }

    fn status(&self) -> Option<ExitStatus> {
        match lock(&self.0.state).exit {
            Some(Exit::Status(status)) => Some(status),
            Some(Exit::Restart) | None => None,
        }
    }
}
