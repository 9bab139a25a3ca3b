//! Log output: standard error or size-rotated files, as text or as JSON.

pub(super) mod journal;

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex};

use quorumlog_config::{LoggingConfig, PROFILE};
use tracing::field::{Field, Visit};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::{RecordFields, VisitOutput};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultVisitor, Writer};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::fmt::writer::MakeWriterExt;

use super::CliError;

/// The version, the build profile and the format levels, as in the first log line.
pub(super) static VERSION: LazyLock<String> = LazyLock::new(|| {
    let build = match PROFILE {
        _ if cfg!(feature = "sabotage") => "sabotage build: never for use".to_owned(),
        "dev" => "dev profile: not for production or benchmarks".to_owned(),
        profile => format!("{profile} profile"),
    };
    let (version, level) = (
        env!("CARGO_PKG_VERSION"),
        quorumlog_raft::Level::of_process(),
    );
    format!("{version} ({build}), reads format levels up to {level}")
});

/// Installs the global log subscriber, and logs the version. `RUST_LOG` sets the level.
///
/// openraft's own log is off by default, because quorumlog logs the Raft events that matter to an
/// operator, including a failure of the Raft core. Fails if the log file cannot be opened for any
/// reason other than a full disk.
///
/// With `master_slave`, text lines omit the field `node`, whose values are internal in that mode.
pub(super) fn start(keys: &LoggingConfig, master_slave: bool) -> Result<(), CliError> {
    let mut writer = writer(keys.file.as_deref(), keys)?;
    if let Some(path) = &keys.audit_file {
        let audit = self::writer(Some(path), keys)?.with_filter(|line| line.target() == "audit");
        writer = BoxMakeWriter::new(writer.and(audit));
    }
    // A later directive replaces an earlier one. `RUST_LOG` must not switch the audit lines off.
    let levels = std::env::var("RUST_LOG")
        .unwrap_or_default()
        .replace(", ", ",");
    let filter = EnvFilter::new(format!("info,openraft=off,{levels},audit=info"));
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_target(false)
        .with_ansi(keys.file.is_none() && keys.audit_file.is_none() && io::stderr().is_terminal())
        .with_writer(writer)
        // The subscriber would print its own errors to standard error, and panic if that fails.
        .log_internal_errors(false);
    // This fails only if a subscriber is already installed, and that subscriber keeps logging.
    drop(if keys.json {
        lines.json().flatten_event(true).try_init()
    } else if master_slave {
        lines.fmt_fields(WithoutNodeNames(())).try_init()
    } else {
        lines.try_init()
    });
    tracing::info!("quorumlog {}", *VERSION);
    tracing::debug!(levels, "debug logging is on");
    Ok(())
}

/// Opens a log file, or standard error if there is no `path`.
fn writer(path: Option<&Path>, keys: &LoggingConfig) -> Result<BoxMakeWriter, CliError> {
    match path.map(|path| (path.display(), Rotating::open(path, keys))) {
        None => Ok(BoxMakeWriter::new(journal::Stderr)),
        Some((_, Ok(file))) => Ok(BoxMakeWriter::new(Mutex::new(file))),
        // A node with a full disk must still start, because it can serve reads and vote.
        Some((_, Err(error))) if quorumlog_runtime::env::is_full(&error) => {
            Ok(BoxMakeWriter::new(journal::Stderr))
        }
        Some((path, Err(error))) => Err(CliError::new(format!(
            "cannot write {path}: {error}. Grant this user write access, or change logFile or \
             auditLogFile"
        ))),
    }
}

/// A field formatter, and its visitor, that skip the field `node`.
struct WithoutNodeNames<V>(V);

impl<'w> FormatFields<'w> for WithoutNodeNames<()> {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut visitor = WithoutNodeNames(DefaultVisitor::new(writer, true));
        fields.record(&mut visitor);
        visitor.0.finish()
    }
}

impl<V: Visit> Visit for WithoutNodeNames<V> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() != "node" {
            self.0.record_debug(field, value);
        }
    }
}

/// Returns the path of a log file: `broker.log` for number 0, `broker.log.1` for number 1, etc.
pub(super) fn numbered(path: &Path, number: u64) -> PathBuf {
    match number {
        0 => path.into(),
        _ => path.with_added_extension(number.to_string()),
    }
}

/// A log file that is rotated before a line would make it exceed the configured size.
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
        // Shift files only up to the first unused number, so that a retry after a partial rotation
        // does not delete another file.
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
    /// Writes one complete log line, so that rotation never splits a line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let length = self.file.metadata()?.len();
        if length > 0 && length + line.len() as u64 > self.keys.file_bytes_max {
            // If rotation fails, the current file keeps growing.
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
    fn rotation_keeps_lines_whole_and_deletes_the_oldest_file() {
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
