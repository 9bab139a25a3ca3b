//! Samples the CPU time and resident memory of processes from `/proc`.

use procfs::ProcResult;
use procfs::process::Process;
use serde::Serialize;

/// A process's total CPU time (user and system) and current resident memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sample {
    pub pid: u32,
    pub cpu_us: u64,
    pub rss_bytes: u64,
}

/// A process's CPU time per message during a run, and its resident memory at the end.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Usage {
    pub pid: u32,
    pub cpu_us_per_message: f64,
    pub rss_bytes: u64,
}

/// Samples each process. The error names the first process that cannot be read.
pub(super) fn sample(pids: &[u32]) -> Result<Vec<Sample>, String> {
    let sample = |&pid: &u32| {
        sample_one(pid).map_err(|error| format!("cannot read process {pid} (--pids): {error}"))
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
        let error = sample(&[u32::MAX]).unwrap_err();
        assert!(error.contains("4294967295"), "{error}");
    }

    #[test]
    fn usage_is_the_difference_per_message() {
        let at = |cpu_us| Sample {
            pid: 7,
            cpu_us,
            rss_bytes: 4096,
        };
        let used = usage(&[at(1_000)], &[at(5_000)], 400);
        assert_eq!(used[0].cpu_us_per_message, 10.0);
        assert_eq!(usage(&[at(0)], &[at(10)], 0)[0].cpu_us_per_message, 10.0);
    }
}
