//! Entry point of the `quorumlog` executable: runs the command and prints its error, if any.

mod cli;

use std::process::ExitCode;

use clap::Parser;

use self::cli::Cli;

/// Limits glibc to one memory arena per core, from two to four, unless `MALLOC_ARENA_MAX` is set.
///
/// By default, each thread gets an arena that keeps its freed memory. Large requests move between
/// many threads, so the process would grow to twice the memory that it uses.
#[cfg(target_env = "gnu")]
#[expect(
    unsafe_code,
    reason = "`mallopt` has no safe wrapper, and accepts any arguments"
)]
fn limit_malloc_arenas() {
    use std::ffi::c_int;
    const M_ARENA_MAX: c_int = -8;
    unsafe extern "C" {
        safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
    }
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        mallopt(M_ARENA_MAX, cores.clamp(2, 4) as c_int);
    }
}

fn main() -> ExitCode {
    #[cfg(target_env = "gnu")]
    limit_malloc_arenas();
    match quorumlog_raft::sabotage::warning() {
        Ok(None) => {}
        Ok(Some(warning)) => eprintln!("quorumlog: {warning}"),
        Err(error) => {
            eprintln!("quorumlog: {error}");
            return ExitCode::FAILURE;
        }
    }
    match Cli::parse().run() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("quorumlog: {error}");
            error.exit_code()
        }
    }
}
