//! Runs `quorumlog cluster` on ports that nothing else uses.
//!
//! The command derives its ports from one base port, and some are 10,000 or more away from it. The
//! harness cannot reserve those, so a start that finds a port in use is repeated with another base.

use std::fs::File;
use std::path::Path;
use std::process::Child;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Generous, because other tests share the machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The number of starts in this process, so that concurrent tests choose different ports.
static STARTS: AtomicU32 = AtomicU32::new(0);

/// A running `quorumlog cluster`. Dropping it stops the nodes.
pub struct DemoGroup {
    process: Child,
    /// The command's output, up to the point where the group was ready.
    pub output: String,
}

impl DemoGroup {
    /// Starts the group and waits until it has passed its self-check.
    pub fn start(arguments: &str) -> DemoGroup {
        let log = tempfile::NamedTempFile::new().expect("a temporary file");
        for attempt in 0.. {
            // These base ports keep all ports of the group above the range of the harness.
            let seed = std::process::id() + STARTS.fetch_add(1, Ordering::Relaxed);
            let base_port = 52_100 + seed % 20 * 30;
            let file = File::create(log.path()).expect("the output file");
            let process = super::cli::cli(arguments)
                .args(["--base-port", &base_port.to_string()])
                .stderr(file.try_clone().expect("the output file"))
                .stdout(file)
                .spawn()
                .expect("the binary starts");
            let mut group = DemoGroup {
                process,
                output: String::new(),
            };
            if group.wait_until_ready(log.path()) {
                return group;
            }
            // The command checks its ports before it starts any node. Other failures are real.
            let port_in_use = group.output.contains("--base-port");
            assert!(port_in_use && attempt < 10, "{}", group.output);
        }
        unreachable!("the attempts are bounded")
    }

    /// Returns false if the command has exited instead.
    fn wait_until_ready(&mut self, log: &Path) -> bool {
        let started = Instant::now();
        loop {
            let has_exited = self.process.try_wait().expect("a status").is_some();
            self.output = std::fs::read_to_string(log).expect("the output");
            if has_exited || self.output.contains("Ctrl-C") {
                return !has_exited;
            }
            assert!(started.elapsed() < TIMEOUT, "not ready:\n{}", self.output);
            sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for DemoGroup {
    fn drop(&mut self) {
        if let Ok(None) = self.process.try_wait() {
            let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
            let _ = self.process.wait();
        }
    }
}
