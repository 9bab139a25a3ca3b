//! Priorities for lines on standard error, if that stream is systemd's journal.
//!
//! The journal takes the priority of a line from a prefix such as `<4>` (`sd-daemon(3)`). Without
//! the prefix, every line has the priority `info`.

use std::io::{self, Write};
use std::sync::LazyLock;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Whether standard error is the journal. A process with redirected output inherits the variable
/// too, so the device and the inode must match (`systemd.exec(5)`).
static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    rustix::fs::fstat(io::stderr())
        .is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
});

/// Standard error as the destination of the log.
pub(super) struct Stderr;

impl MakeWriter<'_> for Stderr {
    type Writer = Lines;

    fn make_writer(&self) -> Lines {
        Lines(Level::INFO)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Lines {
        Lines(*event.level())
    }
}

/// A writer to standard error for one level. Each write must consist of whole lines.
pub(super) struct Lines(Level);

impl Write for Lines {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let prefix = match self.0 {
            _ if !*IS_JOURNAL => return io::stderr().write_all(lines).map(|()| lines.len()),
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            _ => "<7>",
        };
        let mut stderr = io::stderr().lock();
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            stderr.write_all(&[prefix.as_bytes(), line].concat())?;
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Prints the error that ends this process. If the write fails, only the exit status reports it.
pub(crate) fn print_error(text: &str) {
    let _ = Lines(Level::ERROR).write_all(format!("quorumlog: {text}\n").as_bytes());
}
