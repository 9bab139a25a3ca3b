//! `quorumlog bench disk`: measures the latency of a synchronous append and the throughput of large
//! synchronous writes.
//!
//! These two values bound the performance of a broker that calls fsync before it acknowledges.

use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorumlog_raft::log::Zeroing;
use quorumlog_runtime::env::Env;
use serde::Serialize;

use super::args::DiskArgs;
use super::report::Latency;
use crate::{CliError, CliResult};

const APPEND_BYTES: usize = 1024;
const BLOCK_BYTES: usize = 1024 * 1024;
/// The size in bytes of the test file, which is preallocated like a log segment. Writes wrap around
/// at its end.
const FILE_BYTES: u64 = 256 * 1024 * 1024;

#[derive(Debug, PartialEq, Serialize)]
struct DiskReport {
    dir: String,
    /// The build profile of this program.
    profiles: String,
    appends: u64,
    append_bytes: usize,
    /// The latency of a 1 KiB append followed by fdatasync.
    append: Latency,
    blocks: u64,
    /// The throughput of 1 MiB writes, each followed by fdatasync, in 10^6 bytes per second.
    synced_mb_per_s: f64,
}

pub(super) fn run(args: &DiskArgs) -> CliResult {
    let file = Scratch::new(&args.dir)?;
    let limit = Duration::from_secs_f64(args.duration.max(0.1));
    let fail = |error: std::io::Error| {
        CliError::new(format!("cannot write {}: {error}", file.path.display()))
    };
    let appended = appends_like_the_log(&file, limit).map_err(fail)?;
    let blocks = synced_writes(&file.file, BLOCK_BYTES, limit, |_| Ok(())).map_err(fail)?;
    let report = DiskReport {
        dir: args.dir.display().to_string(),
        profiles: super::target::profiles(&[]),
        appends: appended.micros.len(),
        append_bytes: APPEND_BYTES,
        append: Latency::of(&appended.micros),
        blocks: blocks.micros.len(),
        synced_mb_per_s: blocks.micros.len() as f64 * BLOCK_BYTES as f64 / blocks.seconds / 1e6,
    };
    match serde_json::to_string(&report) {
        Ok(text) if args.json => println!("{text}"),
        _ => println!("{}", text(&report)),
    }
    Ok(ExitCode::SUCCESS)
}

fn text(report: &DiskReport) -> String {
    format!(
        "disk of {}\n  1 KiB append + fdatasync, preallocated: p50 {:.3} ms  p99 {:.3} ms  max \
         {:.3} ms  ({} writes)\n  1 MiB writes, each with fdatasync: {:.0} MB/s  ({} writes)\n  {}",
        report.dir,
        report.append.p50_ms,
        report.append.p99_ms,
        report.append.max_ms,
        report.appends,
        report.synced_mb_per_s,
        report.blocks,
        report.profiles
    )
}

/// Appends to `file` with fdatasync for the duration `limit`, and returns the p99 latency. Blocks.
pub fn sync_p99(file: &File, limit: Duration) -> std::io::Result<Duration> {
    let appended = synced_writes(file, APPEND_BYTES, limit, |_| Ok(()))?;
    Ok(Duration::from_micros(
        appended.micros.value_at_quantile(0.99),
    ))
}

/// Measures small appends, with zeros ahead of them where the log writer would write zeros.
fn appends_like_the_log(scratch: &Scratch, limit: Duration) -> std::io::Result<Measured> {
    let files = Env::real().files;
    let file = files.open(&scratch.path, false)?;
    let is_zeroed = files.overwrites_in_place(&scratch.path);
    let mut zeroing = Zeroing::new(FILE_BYTES, 0);
    synced_writes(&scratch.file, APPEND_BYTES, limit, |batch| {
        zeroing.record(batch);
        let range = zeroing.next_range().filter(|_| is_zeroed);
        range.map_or(Ok(()), |range| Zeroing::write(&*file, false, range))
    })
}

struct Measured {
    micros: Histogram<u64>,
    seconds: f64,
}

/// Calls `after_sync` with the file offsets of each write.
fn synced_writes(
    file: &File,
    bytes: usize,
    limit: Duration,
    mut after_sync: impl FnMut(Range<u64>) -> std::io::Result<()>,
) -> std::io::Result<Measured> {
    let block = vec![0x5a; bytes];
    let mut micros =
        Histogram::new_with_bounds(1, 120_000_000, 3).map_err(std::io::Error::other)?;
    let start = Instant::now();
    let mut offset = 0;
    while start.elapsed() < limit {
        let started = Instant::now();
        file.write_all_at(&block, offset)?;
        file.sync_data()?;
        micros.saturating_record((started.elapsed().as_micros() as u64).max(1));
        after_sync(offset..offset + bytes as u64)?;
        offset = (offset + bytes as u64) % FILE_BYTES;
    }
    Ok(Measured {
        micros,
        seconds: start.elapsed().as_secs_f64().max(1e-9),
    })
}

/// A preallocated test file, which is deleted on drop.
struct Scratch {
    path: PathBuf,
    file: File,
}

impl Scratch {
    fn new(dir: &Path) -> Result<Scratch, CliError> {
        let path = dir.join(format!("quorumlog-bench-{}.tmp", std::process::id()));
        let fail = |error: std::io::Error| {
            CliError::new(format!(
                "cannot create {}: {error}. Specify a writable directory with 256 MiB free (--dir)",
                path.display()
            ))
        };
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .open(&path)
            .map_err(fail)?;
        let scratch = Scratch {
            path: path.clone(),
            file,
        };
        let flags = rustix::fs::FallocateFlags::empty();
        rustix::fs::fallocate(&scratch.file, flags, 0, FILE_BYTES)
            .map_err(std::io::Error::from)
            .and_then(|()| scratch.file.sync_all())
            .map_err(fail)?;
        Ok(scratch)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // The file may already have been deleted.
        let _ = std::fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_test_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let args = DiskArgs {
            dir: dir.path().to_path_buf(),
            duration: 0.1,
            json: true,
        };
        assert_eq!(run(&args).unwrap(), ExitCode::SUCCESS);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_error_for_a_missing_directory_names_the_path_and_the_flag() {
        let args = DiskArgs {
            dir: "/no/such/dir".into(),
            duration: 0.1,
            json: false,
        };
        let error = run(&args).unwrap_err().to_string();
        assert!(
            error.contains("/no/such/dir") && error.contains("--dir"),
            "{error}"
        );
    }
}
