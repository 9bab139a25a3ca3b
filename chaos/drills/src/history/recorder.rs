//! Records a history, either to a file with the machine's monotonic clock, or in memory with the
//! caller's clock for simulations.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use fs_err::File;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::{Call, Event, FaultResult, HistoryError, LogDump, What, nanos, read_first};

/// Records one history. All actors of a run share the recorder, and events are stored in time
/// order.
pub struct Recorder {
    clock: Clock,
    sink: Mutex<Sink>,
    watch: Option<Watch>,
}

/// A callback that receives every event.
type Watch = Box<dyn Fn(&Event) + Send + Sync>;

/// Returns nanoseconds since the start of the history. It must be monotonic.
type Clock = Box<dyn Fn() -> u64 + Send + Sync>;

struct Sink {
    ops: u64,
    to: To,
}

enum To {
    File {
        path: PathBuf,
        file: BufWriter<File>,
        /// The first write error. No event is written after it.
        failed: Option<std::io::Error>,
    },
    Memory(Vec<Event>),
}

impl fmt::Debug for Recorder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Recorder")
            .field("now", &self.now())
            .finish_non_exhaustive()
    }
}

impl Recorder {
    /// Creates a recorder that writes to `path`, replacing an existing file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be created.
    pub fn create(path: &Path) -> Result<Recorder, HistoryError> {
        Recorder::create_since(Instant::now(), path)
    }

    /// Like [`Recorder::create`], but measures time from `begun`, so that several histories can
    /// share one time axis.
    pub(crate) fn create_since(begun: Instant, path: &Path) -> Result<Recorder, HistoryError> {
        let file = File::create(path)?;
        let clock = move || nanos(begun.elapsed());
        Ok(Recorder::new(
            Box::new(clock),
            To::File {
                path: path.to_owned(),
                file: BufWriter::with_capacity(1 << 20, file),
                failed: None,
            },
        ))
    }

    /// Creates a recorder that keeps the history in memory. `clock` returns monotonic nanoseconds
    /// since the start. It is called under the recorder's lock and must not call the recorder.
    pub fn in_memory(clock: impl Fn() -> u64 + Send + Sync + 'static) -> Recorder {
        Recorder::new(Box::new(clock), To::Memory(Vec::new()))
    }

    fn new(clock: Clock, to: To) -> Recorder {
        let sink = Mutex::new(Sink { ops: 0, to });
        Recorder {
            clock,
            sink,
            watch: None,
        }
    }

    /// Passes every event to `watch`, in order. `watch` is called under the recorder's lock and
    /// must not call the recorder.
    pub fn watched(mut self, watch: impl Fn(&Event) + Send + Sync + 'static) -> Recorder {
        self.watch = Some(Box::new(watch));
        self
    }

    /// Returns the number of nanoseconds since the history began.
    pub fn now(&self) -> u64 {
        (self.clock)()
    }

    /// Records the invocation of an operation and returns its id. Call this before sending the
    /// request.
    pub fn invoke(&self, actor: &str, call: Call) -> u64 {
        self.write(actor, None, What::Invoke(call))
    }

    /// Records the outcome of operation `op`. Call this after receiving the response.
    pub fn complete(&self, actor: &str, op: u64, what: What) {
        self.write(actor, Some(op), what);
    }

    /// Records a node's report of its state. Observations of one node must not overlap: request the
    /// next only after recording the previous one.
    pub fn observe(&self, node: &str, table: BTreeMap<String, String>) {
        let node = node.to_owned();
        self.write("adm", None, What::Obs { node, table });
    }

    /// Records that a fault was injected, and returns the event's id.
    pub fn fault_start(&self, fault: &str, args: &[(&str, &str)]) -> u64 {
        self.fault(fault, args, FaultResult::Installed)
    }

    /// Records an attempt to inject a fault, and returns the event's id.
    pub fn fault(&self, fault: &str, args: &[(&str, &str)], result: FaultResult) -> u64 {
        let args = args
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let fault = fault.to_owned();
        let start = What::Start {
            fault,
            args,
            result,
        };
        self.write("nem", None, start)
    }

    /// Records the end of the most recently started active fault with this name.
    pub fn fault_end(&self, fault: &str) {
        let fault = fault.to_owned();
        self.write("nem", None, What::End { fault });
    }

    /// Records that all faults have ended and all nodes have been started.
    pub fn heal(&self) {
        self.write("nem", None, What::Heal);
    }

    /// Records that a node's process is about to be started.
    pub fn boot(&self, node: &str) {
        let node = node.to_owned();
        self.write("nem", None, What::Boot { node });
    }

    /// Records the exit of a node's process.
    pub fn exit(&self, node: &str, status: &str, expected: bool) {
        let (node, status) = (node.to_owned(), status.to_owned());
        let exit = What::Exit {
            node,
            status,
            expected,
        };
        self.write("nem", None, exit);
    }

    /// Records the log that was read offline from a stopped node.
    pub fn dump(&self, node: &str, log: LogDump) {
        let node = node.to_owned();
        self.write("offline", None, What::Dump { node, log });
    }

    /// Returns all events recorded so far. A history file is flushed and read back.
    ///
    /// # Errors
    ///
    /// Fails if an earlier write failed, or if the file cannot be read back.
    pub fn events(&self) -> Result<Vec<Event>, HistoryError> {
        let mut sink = self.sink();
        let (path, bytes) = match &mut sink.to {
            To::Memory(events) => return Ok(events.clone()),
            To::File { path, file, failed } => {
                if let Some(error) = failed.take() {
                    return Err(error.into());
                }
                file.flush()?;
                (path.clone(), file.get_ref().metadata()?.len())
            }
        };
        drop(sink);
        // Clients keep writing, so read only the flushed part. The rest may end in a partial line.
        read_first(&path, bytes)
    }

    fn sink(&self) -> MutexGuard<'_, Sink> {
        self.sink.lock()
    }

    fn write(&self, actor: &str, op: Option<u64>, what: What) -> u64 {
        let mut sink = self.sink();
        let op = op.unwrap_or_else(|| {
            sink.ops += 1;
            sink.ops
        });
        // Take the timestamp under the lock, so that lines are in time order.
        let event = Event {
            t: self.now(),
            a: actor.to_owned(),
            op,
            what,
        };
        if let Some(watch) = &self.watch {
            watch(&event);
        }
        match &mut sink.to {
            To::Memory(events) => events.push(event),
            To::File { failed, .. } if failed.is_some() => {}
            To::File { file, failed, .. } => {
                let written = serde_json::to_writer(&mut *file, &event)
                    .map_err(std::io::Error::from)
                    .and_then(|()| file.write_all(b"\n"));
                *failed = written.err();
            }
        }
        op
    }
}
