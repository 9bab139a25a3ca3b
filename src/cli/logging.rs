//! Where a node's lines go: standard error or files that take turns, as text or as JSON.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use super::CliError;
use quorumlog::config::LoggingConfig;

/// `RUST_LOG` decides how much. openraft is silent unless asked for: what an operator must know of it, a dead core above all,
/// is said by our own lines.
pub(super) fn start(keys: &LoggingConfig) -> Result<(), CliError> {
    let writer = match &keys.file {
        None => BoxMakeWriter::new(io::stderr),
        Some(path) => match Rotating::open(path, keys) {
            Ok(file) => BoxMakeWriter::new(Mutex::new(file)),
            // A node with a full disk serves reads, and votes.
            Err(error) if quorumlog_raft::env::is_full(&error) => BoxMakeWriter::new(io::stderr),
            Err(error) => {
                let path = path.display();
                return Err(CliError::new(format!(
                    "{path} cannot be written: {error}. Give this user the right to, or change logFile"
                )));
            }
        },
    };
    let filter =
        EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info,openraft=off"));
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_target(false)
        .with_ansi(keys.file.is_none() && io::stderr().is_terminal())
        .with_writer(writer)
        // Would be told to standard error, with a panic where that fails.
        .log_internal_errors(false);
    // Only a second subscriber in one process can fail, and then the first one logs.
    drop(if keys.json {
        lines.json().flatten_event(true).try_init()
    } else {
        lines.try_init()
    });
    Ok(())
}

/// The file that is being written (0), or an older one: `broker.log.1`, `broker.log.2`.
pub(super) fn numbered(path: &Path, number: u64) -> PathBuf {
    match number {
        0 => path.into(),
        _ => path.with_added_extension(number.to_string()),
    }
}

struct Rotating {
    path: PathBuf,
    keys: LoggingConfig,
    file: File,
}

impl Rotating {
    fn open(path: &Path, keys: &LoggingConfig) -> io::Result<Rotating> {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Rotating {
            path: path.into(),
            keys: keys.clone(),
            file,
        })
    }

    fn rotate(&mut self) -> io::Result<()> {
        let name = |number| numbered(&self.path, number);
        // Up to the first gap, so that an attempt that failed halfway costs no further file.
        let last = self.keys.files - 1;
        let free = (0..last)
            .find(|number| !name(*number).exists())
            .unwrap_or(last);
        for number in (0..free).rev() {
            std::fs::rename(name(number), name(number + 1))?;
        }
        *self = Rotating::open(&self.path, &self.keys)?;
        Ok(())
    }
}

impl Write for Rotating {
    /// Gets one whole line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let length = self.file.metadata()?.len();
        if length > 0 && length + line.len() as u64 > self.keys.file_bytes_max {
            // Else the old file grows on.
            let _ = self.rotate();
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_take_turns_by_whole_lines_and_the_oldest_goes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("logs/broker.log");
        let keys = LoggingConfig {
            file_bytes_max: 5,
            files: 3,
            ..LoggingConfig::default()
        };
        for run in [1..=5, 6..=9] {
            let mut file = Rotating::open(&path, &keys).unwrap();
            run.for_each(|line| file.write_all(format!("{line}\n").as_bytes()).unwrap());
        }
        let files =
            (0..9).filter_map(|number| std::fs::read_to_string(numbered(&path, number)).ok());
        assert_eq!(files.collect::<Vec<_>>(), ["9\n", "7\n8\n", "5\n6\n"]);
    }
}
