//! `quorumlog secret`: creates the cluster secret, and rotates it in three steps.
//!
//! A node presents the first secret of its file and accepts both. The steps are `[old, new]`,
//! `[new, old]` and `[new]`, so nodes that are one step apart accept each other.

use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorumlog_client::tls::generate_secret;
use tempfile::NamedTempFile;

use crate::{CliError, CliResult};

/// The comments that record the last step in the file.
const STEP_1: &str = "# rotation step 1 of 3: the new secret is accepted";
const STEP_2: &str = "# rotation step 2 of 3: the new secret is presented";

#[derive(clap::Args, Debug)]
pub(crate) struct SecretArgs {
    /// The file for clusterSecretFile
    file: PathBuf,
    /// Take the next of the three steps that replace the secret in an existing file
    #[arg(long)]
    rotate: bool,
}

pub(crate) fn run(args: &SecretArgs) -> CliResult {
    let file = args.file.display();
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            CliError::new(format!("{file} exists. Replace its secret with --rotate"))
        }
        _ => CliError::new(format!("{file}: {error}. Check the path and its owner")),
    };
    let new = generate_secret().map_err(failed)?;
    if !args.rotate {
        let created = draft(&args.file, &format!("{new}\n")).map_err(failed)?;
        created
            .persist_noclobber(&args.file)
            .map_err(|failure| failed(failure.error))?;
        println!(
            "created {file}. Copy it to every node and name server, and set clusterSecretFile"
        );
        return Ok(ExitCode::SUCCESS);
    }
    let current = quorumlog_runtime::input::read_text(&args.file).map_err(failed)?;
    let (step, text) = next_step(&current, &new).ok_or_else(|| {
        CliError::new(format!(
            "{file} is not at a step of a rotation. Keep only the secret that the nodes present"
        ))
    })?;
    replace(&args.file, &text).map_err(failed)?;
    let then = if step < 3 {
        "Then run this command again"
    } else {
        "The old secret is then rejected"
    };
    println!(
        "step {step} of 3: copy {file} to every node and name server, and restart them one at a \
         time. {then}"
    );
    Ok(ExitCode::SUCCESS)
}

/// Returns the number of the next step of a rotation, and the file's text after that step.
fn next_step(current: &str, new: &str) -> Option<(u8, String)> {
    let lines = || current.lines().map(str::trim);
    let secrets = Vec::from_iter(lines().filter(|line| !line.is_empty() && !line.starts_with('#')));
    let is_at = |step| lines().any(|line| line == step);
    match secrets[..] {
        [old] => Some((1, format!("{STEP_1}\n{old}\n{new}\n"))),
        [old, new] if is_at(STEP_1) => Some((2, format!("{STEP_2}\n{new}\n{old}\n"))),
        [new, _] if is_at(STEP_2) => Some((3, format!("{new}\n"))),
        _ => None,
    }
}

/// Writes a durable temporary file next to `path` that only its owner can read.
fn draft(path: &Path, text: &str) -> io::Result<NamedTempFile> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let mut file = NamedTempFile::new_in(dir.unwrap_or(Path::new(".")))?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file)
}

/// Replaces the text of a file atomically. The file keeps its owner and its mode.
pub(super) fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize()?;
    let (before, file) = (path.metadata()?, draft(&path, text)?);
    fchown(file.as_file(), Some(before.uid()), Some(before.gid()))?;
    file.as_file().set_permissions(before.permissions())?;
    file.persist(&path)?;
    Ok(())
}
