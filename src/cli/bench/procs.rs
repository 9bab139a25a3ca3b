//! Samples the CPU time, resident memory and disk reads of processes from `/proc`.

use procfs::ProcResult;
use procfs::process::Process;
use serde::Serialize;

use crate::CliError;
use crate::table::thousands;

/// A process's total CPU time (user and system) and current resident memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sample {
    pub pid: u32,
    pub cpu_us: u64,
    pub rss_bytes: u64,
    /// The total bytes read from storage; `None` without the permission to read `/proc/PID/io`.
    pub disk_read_bytes: Option<u64>,
}

/// A process's CPU time per message during a run, and its resident memory at the end.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Usage {
    pub pid: u32,
    pub cpu_us_per_message: f64,
    pub rss_bytes: u64,
    /// The bytes read from storage during the run, if known. Page cache hits do not count.
    pub disk_read_bytes: Option<u64>,
}

/// Formats the CPU time of the `--pids` processes and of the load generator for a terminal.
pub(super) fn usage_lines(processes: &[Usage], own_cpu_us_per_message: f64) -> Vec<String> {
    let mib = |bytes: u64| bytes as f64 / (1024.0 * 1024.0);
    let total = total_cpu(processes);
    let total = total.map(|cpu| format!("  total CPU of --pids: {cpu:.2} us per message"));
    let each = processes.iter().map(|process| {
        let read = process.disk_read_bytes;
        let read = read.map(|bytes| format!(", {} bytes read from disk", thousands(bytes)));
        format!(
            "    pid {}: {:.2} us per message, {:.1} MiB resident{}",
            process.pid,
            process.cpu_us_per_message,
            mib(process.rss_bytes),
            read.unwrap_or_default()
        )
    });
    let own = format!("  CPU of the load generator: {own_cpu_us_per_message:.2} us per message");
    total.into_iter().chain(each).chain([own]).collect()
}

/// Returns the total CPU time per message in microseconds, or `None` if there are no processes.
pub(super) fn total_cpu(processes: &[Usage]) -> Option<f64> {
    let each = processes.iter().map(|process| process.cpu_us_per_message);
    each.reduce(|sum, cpu| sum + cpu)
}

/// Samples each process. The error names the first process that cannot be read.
pub(super) fn sample(pids: &[u32]) -> Result<Vec<Sample>, CliError> {
    let sample = |&pid: &u32| {
        sample_one(pid)
            .map_err(|error| CliError::new(format!("cannot read process {pid} (--pids): {error}")))
    };
    pids.iter().map(sample).collect()
}

fn sample_one(pid: u32) -> ProcResult<Sample> {
    let process = Process::new(pid.cast_signed())?;
    let stat = process.stat()?;
    Ok(Sample {
        pid,
        cpu_us: (stat.utime + stat.stime) * 1_000_000 / procfs::ticks_per_second(),
        rss_bytes: process.status()?.vmrss.unwrap_or(0) * 1024,
        disk_read_bytes: process.io().ok().map(|io| io.read_bytes),
    })
}

/// Computes each process's usage from two lists of samples that are in the same order.
pub(super) fn usage(before: &[Sample], after: &[Sample], messages: u64) -> Vec<Usage> {
    before
        .iter()
        .zip(after)
        .map(|(before, after)| Usage {
            pid: after.pid,
            cpu_us_per_message: per_message(after.cpu_us.saturating_sub(before.cpu_us), messages),
            rss_bytes: after.rss_bytes,
            disk_read_bytes: after
                .disk_read_bytes
                .zip(before.disk_read_bytes)
                .map(|(after, before)| after.saturating_sub(before)),
        })
        .collect()
}

fn per_message(cpu_us: u64, messages: u64) -> f64 {
    cpu_us as f64 / messages.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sampling_reads_this_process_and_names_a_missing_process() {
        let own = sample(&[std::process::id()]).unwrap();
        assert!(own[0].rss_bytes > 0);
        let error = sample(&[u32::MAX]).unwrap_err().to_string();
        assert!(error.contains("4294967295"), "{error}");
    }

    #[test]
    fn usage_is_the_difference_per_message() {
        let at = |cpu_us| Sample {
            pid: 7,
            cpu_us,
            rss_bytes: 4096,
            disk_read_bytes: Some(cpu_us * 2),
        };
        let used = usage(&[at(1_000)], &[at(5_000)], 400);
        assert_eq!(used[0].cpu_us_per_message, 10.0);
        assert_eq!(used[0].disk_read_bytes, Some(8_000));
        assert_eq!(usage(&[at(0)], &[at(10)], 0)[0].cpu_us_per_message, 10.0);
    }
}
