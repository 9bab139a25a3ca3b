//! Runs `quorumlog cluster` on ports that nothing else uses.
//!
//! The command derives its ports from one base port. The harness cannot reserve that many ports, so
//! a start that finds a port in use is repeated with another base.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command};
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
    pub base_port: u32,
    /// The command's output, up to the point where the group was ready.
    pub output: String,
}

impl DemoGroup {
    /// Starts the group and waits until it has passed its self-check.
    pub fn start(arguments: &str) -> DemoGroup {
        let log = tempfile::NamedTempFile::new().expect("a temporary file");
        for attempt in 0.. {
            // These ports are above the ephemeral range, so a restarted node finds them free.
            let seed = std::process::id() + STARTS.fetch_add(1, Ordering::Relaxed);
            let base_port = 61_010 + seed % 100 * 40;
            let file = File::create(log.path()).expect("the output file");
            let process = Command::new("env")
                // The command would inherit an ignored SIGHUP from a test run under `nohup`.
                .arg("--default-signal=HUP")
                .arg(super::cli::server_program())
                .args(arguments.split(' '))
                .args(["--base-port", &base_port.to_string()])
                .stderr(file.try_clone().expect("the output file"))
                .stdout(file)
                .spawn()
                .expect("the binary starts");
            let mut group = DemoGroup {
                process,
                base_port,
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

    /// Returns the process ids of the nodes at their first start.
    pub fn pids(&self) -> Vec<u32> {
        let (_, pids) = self.output.split_once("(pids ").expect("the process ids");
        let (pids, _) = pids.split_once(')').expect("the end of the list");
        pids.split(", ").map(|pid| pid.parse().unwrap()).collect()
    }

    /// Returns the addresses in the table's column NAME SERVER, separated by `;`.
    pub fn name_servers(&self) -> String {
        let rows = self.output.lines().filter(|row| row.ends_with("/ 1,000"));
        let servers = rows.filter_map(|row| row.split_whitespace().nth_back(3));
        servers.collect::<Vec<_>>().join(";")
    }

    /// Sends a signal to the command, and waits for its exit.
    pub fn stop(&mut self, signal: Signal) {
        if let Ok(None) = self.process.try_wait() {
            let _ = kill_process(Pid::from_child(&self.process), signal);
            let _ = self.process.wait();
        }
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
        self.stop(Signal::TERM);
    }
}
