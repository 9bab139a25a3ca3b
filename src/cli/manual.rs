//! `quorumlog man` and `quorumlog completions`, both generated from the `--help` definitions.

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap_complete::Shell;

use super::{CliError, CliResult};

/// Prints the main manual page, or writes one page per command to `dir`.
pub(super) fn man(command: Command, dir: Option<&Path>) -> CliResult {
    finish(match dir {
        Some(dir) => {
            std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(command, dir))
        }
        None => clap_mangen::Man::new(command).render(&mut io::stdout()),
    })
}

pub(super) fn completions(mut command: Command, shell: Shell) -> CliResult {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "quorumlog", &mut script);
    finish(io::stdout().write_all(&script))
}

fn finish(written: io::Result<()>) -> CliResult {
    match written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(CliError::new(format!(
            "cannot write the output: {error}. Choose another destination"
        ))),
        _ => Ok(ExitCode::SUCCESS),
    }
}
