//! Runs simulated processes in lockstep on one thread.
//!
//! Each process has its own Tokio runtime with a paused clock, which is the monotonic clock of the
//! process. A step runs the processes in turn, each until its clock has advanced by the length of
//! the step. Dropping a runtime ends all tasks of its process, as SIGKILL does.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::runtime::Runtime;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep};

thread_local! {
    /// Simulated time at the start of the current step.
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The running process, and the time on its clock at the start of the step.
    static RUNNING: Cell<Option<(ProcessId, Instant)>> = const { Cell::new(None) };
    static TASK_POLLS: Cell<u64> = const { Cell::new(0) };
}

/// Identifies a process. Ids are never reused, and processes run in the order of their ids.
pub type ProcessId = u64;

/// Returns the simulated time since the start of this thread's simulation.
pub fn elapsed() -> Duration {
    let running = RUNNING.get();
    NOW.get() + running.map_or(Duration::ZERO, |(_, begun)| begun.elapsed())
}

/// Returns the process that is running, or `None` between steps.
pub fn running() -> Option<ProcessId> {
    RUNNING.get().map(|(id, _)| id)
}

/// Returns the number of times that the processes of this thread have polled a spawned task.
pub fn task_polls() -> u64 {
    TASK_POLLS.get()
}

/// The processes of one simulation. A thread runs one simulation at a time.
pub struct Scheduler {
    seed: u64,
    processes: BTreeMap<ProcessId, Process>,
    next_id: ProcessId,
}

struct Process {
    /// The tasks that are not `Send`. They must be dropped within the runtime.
    local: LocalSet,
    runtime: Runtime,
    is_paused: bool,
    /// The time by which the clock jumps forward before the process next runs.
    behind: Duration,
}

impl Scheduler {
    /// Starts a simulation at time 0. `seed` determines Raft's random numbers on this thread, and
    /// the order in which `select!` polls its branches.
    pub fn new(seed: u64) -> Scheduler {
        quorumlog_runtime::env::random::seed_this_thread(seed ^ 0x0072_6166_7400);
        NOW.set(Duration::ZERO);
        RUNNING.set(None);
        Scheduler {
            seed,
            processes: BTreeMap::new(),
            next_id: 0,
        }
    }

    /// Like [`Scheduler::spawn`], but also returns the cell that receives the output of `main`.
    pub fn spawn_with_output<T: 'static>(
        &mut self,
        main: impl Future<Output = T> + 'static,
    ) -> (ProcessId, Rc<Cell<Option<T>>>) {
        let output = Rc::new(Cell::new(None));
        let shared = output.clone();
        let id = self.spawn(async move { shared.set(Some(main.await)) });
        (id, output)
    }

    /// Adds a process that runs `main` from the next step. The tasks that `main` spawns continue
    /// after it returns, until the process is killed.
    pub fn spawn(&mut self, main: impl Future<Output = ()> + 'static) -> ProcessId {
        let id = self.next_id;
        self.next_id += 1;
        let (runtime, local) = new_runtime(&[self.seed.to_le_bytes(), id.to_le_bytes()].concat());
        local.spawn_local(main);
        let process = Process {
            local,
            runtime,
            is_paused: false,
            // Statics such as the rate limits of log lines compare instants of different processes.
            behind: NOW.get(),
        };
        self.processes.insert(id, process);
        id
    }

    /// Drops all tasks of a process, if it exists. Their destructors run, so the caller must first
    /// revoke the files and sockets of the process.
    pub fn kill(&mut self, id: ProcessId) {
        if let Some(process) = self.processes.remove(&id) {
            let _entered = process.runtime.enter();
            drop(process.local);
        }
    }

    /// Calls `read` on the clock of a process. Between steps, it would otherwise see the real time.
    pub fn inspect<T>(&self, id: ProcessId, read: impl FnOnce() -> T) -> T {
        let _entered = self.processes[&id].runtime.enter();
        read()
    }

    /// Pauses or resumes a process. As after SIGSTOP, the clock of a paused process keeps running.
    pub fn set_paused(&mut self, id: ProcessId, is_paused: bool) {
        if let Some(process) = self.processes.get_mut(&id) {
            process.is_paused = is_paused;
        }
    }

    /// Returns whether a process exists and is paused.
    pub fn is_paused(&self, id: ProcessId) -> bool {
        let process = self.processes.get(&id);
        process.is_some_and(|process| process.is_paused)
    }

    /// Advances the clock of one process by whole milliseconds, in addition to the next step.
    pub fn advance_clock(&mut self, id: ProcessId, by: Duration) {
        if let Some(process) = self.processes.get_mut(&id) {
            process.behind += by;
        }
    }

    /// Runs each process for `length`, which must be whole milliseconds.
    ///
    /// # Panics
    ///
    /// Panics if a task of any process panics.
    pub fn step(&mut self, length: Duration) {
        for (id, process) in &mut self.processes {
            if process.is_paused {
                process.behind += length;
            } else {
                process.run(*id, length);
            }
        }
        NOW.set(NOW.get() + length);
    }
}

/// Creates a paused runtime in which `seed` orders `select!`, and a panic of a task propagates.
#[cfg(tokio_unstable)]
fn new_runtime(seed: &[u8]) -> (Runtime, LocalSet) {
    use tokio::runtime::{Builder, RngSeed, UnhandledPanic};
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .unhandled_panic(UnhandledPanic::ShutdownRuntime)
        .on_before_task_poll(|_| TASK_POLLS.set(TASK_POLLS.get() + 1))
        .rng_seed(RngSeed::from_bytes(seed))
        .build()
        .expect("a runtime without I/O needs no resources");
    let mut local = LocalSet::new();
    local.unhandled_panic(UnhandledPanic::ShutdownRuntime);
    (runtime, local)
}

#[cfg(not(tokio_unstable))]
fn new_runtime(_: &[u8]) -> (Runtime, LocalSet) {
    panic!("RUSTFLAGS replaces the flags of .cargo/config.toml. Add `--cfg tokio_unstable` to it");
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        while let Some(id) = self.processes.keys().next().copied() {
            self.kill(id);
        }
    }
}

impl Process {
    fn run(&mut self, id: ProcessId, length: Duration) {
        let behind = std::mem::take(&mut self.behind);
        if !behind.is_zero() {
            let _entered = self.runtime.enter();
            // The first poll advances the clock. The rest of the future only yields.
            let _yields = tokio::time::advance(behind).now_or_never();
        }
        self.runtime.block_on(async {
            let end = sleep(length);
            let _running = Running::set(id);
            self.local.run_until(end).await;
        });
    }
}

/// Marks a process as running until the value is dropped, also by a panic.
struct Running;

impl Running {
    fn set(id: ProcessId) -> Running {
        RUNNING.set(Some((id, Instant::now())));
        Running
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        RUNNING.set(None);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    /// A timer of 10 ms records the simulated time and the time on the clock of its process.
    #[test]
    fn timers_follow_pauses_clock_jumps_and_kills() {
        let (mut scheduler, ticks) = (Scheduler::new(1), Rc::new(RefCell::new(Vec::new())));
        let recorded = ticks.clone();
        let id = scheduler.spawn(async move {
            let begun = Instant::now();
            loop {
                sleep(Duration::from_millis(10)).await;
                let tick = (elapsed().as_millis(), begun.elapsed().as_millis());
                recorded.borrow_mut().push(tick);
            }
        });
        let run = |scheduler: &mut Scheduler, ms| {
            (0..ms).for_each(|_| scheduler.step(Duration::from_millis(1)));
        };
        run(&mut scheduler, 15);
        scheduler.set_paused(id, true);
        run(&mut scheduler, 85);
        scheduler.set_paused(id, false);
        run(&mut scheduler, 1);
        scheduler.advance_clock(id, Duration::from_millis(5));
        run(&mut scheduler, 9);
        scheduler.kill(id);
        run(&mut scheduler, 50);
        assert_eq!(*ticks.borrow(), [(10, 10), (100, 100), (105, 110)]);
    }
}
