//! Record of a run: the client history, and a hashed trace of all events. Two runs of the same seed
//! produce the same trace.

use std::fmt::{Debug, Display};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorumlog_drills::history::{Event, Recorder, nanos};

use crate::host::scheduler::elapsed;
use crate::host::tcp::Network;

/// History and trace of one run, shared by all its hosts.
pub struct Trace {
    /// Records the history. Each history event also becomes a line of the trace.
    pub(crate) recorder: Arc<Recorder>,
    lines: Arc<Mutex<Lines>>,
}

struct Lines {
    /// Timestamp of the latest line, in simulated nanoseconds. Timestamps strictly increase, so
    /// they define a total order of events.
    last: u64,
    /// FNV-1a hash of all trace lines so far.
    hash: u64,
    count: u64,
    file: Option<BufWriter<File>>,
    failed: Option<std::io::Error>,
}

impl Trace {
    /// Creates an empty trace. If `file` is given, all lines are also written to that file.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be created.
    pub fn new(file: Option<&Path>) -> std::io::Result<Trace> {
        let file = file.map(File::create).transpose()?;
        let lines = Arc::new(Mutex::new(Lines {
            last: 0,
            hash: 0xcbf2_9ce4_8422_2325,
            count: 0,
            file: file.map(BufWriter::new),
            failed: None,
        }));
        let (clock, events) = (lines.clone(), lines.clone());
        let recorder = Recorder::in_memory(move || lock(&clock).now()).watched(move |event| {
            let line = serde_json::to_string(event).expect("events are plain data");
            lock(&events).line(line);
        });
        Ok(Trace {
            recorder: Arc::new(recorder),
            lines,
        })
    }

    /// Appends a timestamped line that is not part of the history.
    pub(crate) fn note(&self, line: impl Display) {
        let mut lines = lock(&self.lines);
        let time = lines.now();
        lines.line(format_args!("{time} {line}"));
    }

    /// Appends the violation that ended the run, if any. Also appends a hash of all network
    /// traffic, so that runs with different traffic have different traces.
    pub(crate) fn note_end(&self, violation: Option<&impl Debug>, network: &Network) {
        if let Some(violation) = violation {
            self.note(format_args!("violation: {violation:?}"));
        }
        self.note(format_args!("traffic {:016x}", network.digest()));
    }

    /// Returns the history recorded so far.
    pub(crate) fn events(&self) -> Vec<Event> {
        self.recorder.events().expect("the history is in memory")
    }

    /// Returns the hash and the number of the lines so far.
    pub fn digest(&self) -> (u64, u64) {
        let lines = lock(&self.lines);
        (lines.hash, lines.count)
    }

    /// Flushes the trace file.
    ///
    /// # Errors
    ///
    /// Returns the first error that occurred while the file was written.
    pub fn finish(&self) -> std::io::Result<()> {
        let mut lines = lock(&self.lines);
        if let Some(error) = lines.failed.take() {
            return Err(error);
        }
        lines.file.as_mut().map_or(Ok(()), Write::flush)
    }
}

fn lock(lines: &Mutex<Lines>) -> MutexGuard<'_, Lines> {
    lines.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Lines {
    fn now(&mut self) -> u64 {
        self.last = nanos(elapsed()).max(self.last + 1);
        self.last
    }

    fn line(&mut self, line: impl Display) {
        let line = format!("{line}\n");
        for byte in line.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        self.count += 1;
        if self.failed.is_none()
            && let Some(file) = &mut self.file
        {
            self.failed = file.write_all(line.as_bytes()).err();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_lines_have_equal_hashes_and_times_never_repeat() {
        let run = |text: &str| {
            let trace = Trace::new(None).unwrap();
            trace.note("begin");
            trace.note(text);
            trace.recorder.heal();
            assert_eq!(trace.events()[0].t, 3);
            trace.digest()
        };
        assert_eq!(run("x"), run("x"));
        assert_ne!(run("x"), run("y"));
    }
}
