//! Entry point of the `quorumlog` executable: runs the command and prints its error, if any.

mod cli;

use std::process::ExitCode;

use self::cli::Cli;

fn main() -> ExitCode {
    quorumlog::limits::limit_malloc_arenas();
    match quorumlog_raft::sabotage::warning() {
        Ok(None) => {}
        Ok(Some(warning)) => eprintln!("quorumlog: {warning}"),
        Err(error) => {
            eprintln!("quorumlog: {error}");
            return ExitCode::FAILURE;
        }
    }
    match Cli::of_process().run() {
        Ok(code) => code,
        Err(error) => {
            eprintln!("quorumlog: {error}");
            error.exit_code()
        }
    }
}
