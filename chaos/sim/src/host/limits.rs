//! Resource limits that end a runaway simulation before it harms its host.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Limit of the heap in bytes. It includes the simulated disks.
pub const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// Limit of real time, long enough for a heavily loaded machine.
const WALL_CLOCK_MAX: Duration = Duration::from_secs(600);

/// Limits this process. `RLIMIT_CPU` ends a busy loop, `RLIMIT_DATA` ends a leak, and a watchdog
/// thread ends a deadlock. Lower limits that the process has inherited stay in effect.
///
/// # Errors
///
/// Returns the error of `setrlimit(2)`.
pub fn install(cpu_seconds: u64) -> std::io::Result<()> {
    for (resource, limit) in [
        (Resource::Cpu, cpu_seconds),
        (Resource::Data, MEMORY_BYTES_MAX),
    ] {
        let limit = Some(limit.min(getrlimit(resource).current.unwrap_or(u64::MAX)));
        setrlimit(
            resource,
            Rlimit {
                current: limit,
                maximum: limit,
            },
        )?;
    }
    std::thread::spawn(|| {
        std::thread::sleep(WALL_CLOCK_MAX);
        std::process::abort();
    });
    Ok(())
}
