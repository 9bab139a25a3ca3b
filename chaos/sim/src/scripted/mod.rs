//! Scripted tests on virtual time.
//!
//! A scripted test is an ordinary `async` test that starts servers with the harness of
//! `quorumlog-drills`. [`test()`] replaces the operating system below that harness: the servers run
//! in this thread, on a simulated loopback network on which a segment takes 1 ms. Configuration
//! files, logs and data directories are real files, so the test can read and change them. Disk
//! operations take no time.
//!
//! `chaos/sim/README.md` lists the variables that change a run.

mod files;
mod machine;
mod programs;

use std::env::{current_exe, var, var_os};
use std::hash::{BuildHasher, RandomState};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;

pub use self::files::FREE_BYTES;
use self::machine::Machine;
use crate::host::scheduler::{Scheduler, elapsed};

/// The variable that marks the process in which a test runs. Its value is random.
const IS_CHILD: &str = "TEST_IS_SIMULATED";
/// The start of the line with which that process reports a pass.
const PASSED: &str = "simulation passed: ";
/// Limit of simulated time, for a test that waits forever.
const DURATION_MAX: Duration = Duration::from_hours(2);
/// Limit of CPU time in seconds, for a test that never lets time advance.
const CPU_SECONDS_MAX: u64 = 300;

/// Runs the test `name` of this executable on virtual time. `body` returns the test's future.
///
/// The test runs in a process of its own, so that the broker's statics, such as its connection ids,
/// do not depend on other tests.
///
/// # Panics
///
/// Panics if the test or a server panics.
pub fn test(name: &str, body: fn() -> LocalBoxFuture<'static, ()>) {
    if var_os(IS_CHILD).is_some() {
        return simulate(body);
    }
    if is_real_time() {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        return runtime.block_on(body());
    }
    let id = format!("{:016x}", RandomState::new().hash_one(name));
    let summary = run_in_child(name, &id);
    if var_os("TEST_DETERMINISM").is_some() {
        assert_eq!(summary, run_in_child(name, &id), "two runs differ");
    }
}

/// Returns a new name for a temporary directory, or `None` outside a simulation.
///
/// Both runs of the determinism check get the same names, because the paths of configuration files
/// enter the log and its checksums.
pub fn unique_name() -> Option<String> {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let id = var(IS_CHILD).ok()?;
    Some(format!("{id}-{}", COUNT.fetch_add(1, Relaxed)))
}

/// Returns whether `TEST_CLOCK=real` is set.
pub fn is_real_time() -> bool {
    var("TEST_CLOCK").is_ok_and(|clock| clock == "real")
}

/// Runs one test in a new process, and returns its summary of the run.
fn run_in_child(name: &str, id: &str) -> String {
    let output = Command::new(current_exe().expect("the path of the tests"))
        .args(["--exact", name, "--include-ignored", "--nocapture"])
        .env(IS_CHILD, id)
        .env("TZ", "UTC")
        .output()
        .expect("the tests start");
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}{}", String::from_utf8_lossy(&output.stderr));
    let summary = printed.lines().find_map(|line| line.split_once(PASSED));
    match summary {
        Some((_, summary)) if output.status.success() => summary.to_owned(),
        _ => panic!("the simulation failed with {}", output.status),
    }
}

fn simulate(body: fn() -> LocalBoxFuture<'static, ()>) {
    crate::host::limits::install(CPU_SECONDS_MAX).expect("lower limits");
    let seed = var("TEST_SEED").map_or(1, |seed| seed.parse().expect("TEST_SEED is a number"));
    let (machine, mut scheduler) = (Machine::install(seed), Scheduler::new(seed));
    let (_, ended) = scheduler.spawn_with_output(async move { body().await });
    while ended.get().is_none() {
        assert!(elapsed() < DURATION_MAX, "the test does not end");
        machine.step(&mut scheduler);
    }
    println!("{PASSED}{:?}, traffic {:x}", elapsed(), machine.traffic());
}
