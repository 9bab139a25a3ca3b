//! The brokers on which a runbook is executed, with a running application.
//!
//! The methods panic on errors. The files of a failed test are kept for inspection.

use std::ops::{Deref, DerefMut, Range};
use std::path::{Path, PathBuf};
use std::time::Instant;

use quorumlog_drills::cluster::Deployment;
use quorumlog_drills::workload::{Application, Audit, SendResult, Sent};
use tempfile::TempDir;

use crate::common::keep_if_failing;
use crate::common::pair::until_master_is_lost;
use crate::common::prelude::*;

const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of sends with `SEND_OK` between two steps of a test.
const LOAD: usize = 50;

/// A replication mode, as `docs/guides/deployment.md` sets it up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Single,
    /// A master with this `brokerRole`, and one slave.
    Pair(&'static str),
    DLedger,
    Controller,
}

/// A `SYNC_MASTER` and its slave.
pub const PAIR: Mode = Mode::Pair("SYNC_MASTER");

pub struct Site {
    application: Application,
    brokers: Deployment,
    started: Instant,
    dir: TempDir,
}

impl Site {
    /// Starts the brokers and the application, and waits for the first messages.
    pub async fn start(mode: Mode) -> Site {
        Site::start_in(&std::env::temp_dir(), mode, "").await
    }

    /// Like [`Site::start`], with all files under `parent` and with additional `keys`.
    pub async fn start_in(parent: &Path, mode: Mode, keys: &str) -> Site {
        let mut dir = TempDir::with_prefix_in("quorumlog-test-", parent).expect("a directory");
        // A failed start keeps its files too.
        dir.disable_cleanup(true);
        let mut brokers = done(Deployment::create(Path::new(PROGRAM), dir.path()));
        match mode {
            Mode::Single => done(brokers.add(keys).and_then(|at| brokers.start(at))),
            Mode::Pair(role) => {
                let keys = format!("brokerRole={role}\nslaveReadEnable=true\n{keys}");
                done(brokers.start_master_and_slaves(2, &keys, PATIENCE).await);
            }
            Mode::DLedger => done(brokers.start_group(3, keys)),
            Mode::Controller => {
                (0..3).for_each(|at| assert_eq!(done(brokers.add(keys)), at));
                let keys = controller_keys(&brokers);
                for at in 0..3 {
                    done(brokers[at].configure(&keys));
                    done(brokers.start(at));
                }
            }
        }
        let leader = done(brokers.wait_in_sync(PATIENCE).await);
        let started = Instant::now();
        let application =
            Application::start(brokers.name_server, brokers[leader].address, PATIENCE);
        let site = Site {
            application: application.await.expect("the topic and the groups"),
            brokers,
            started,
            dir,
        };
        site.load().await;
        site
    }

    /// Returns the path that stands for `/backup` in the runbooks, and for other scratch files.
    pub fn scratch(&self) -> PathBuf {
        self.dir.path().join("scratch")
    }

    /// Runs a command of a runbook on the machine of broker `at`, and returns its output.
    pub async fn run(&mut self, at: usize, command: &str) -> String {
        let outcome = self.try_run(at, command).await;
        outcome.unwrap_or_else(|output| panic!("`{command}` failed on n{at}:\n{output}"))
    }

    /// Like [`Site::run`], but returns the output as an error if a shell command fails.
    pub async fn try_run(&mut self, at: usize, command: &str) -> Result<String, Finished> {
        let (file, store) = (
            self[at].file.to_string_lossy(),
            self[at].store.to_string_lossy(),
        );
        let command = command
            .replace("/backup", &self.scratch().to_string_lossy())
            .replace("/var/lib/quorumlog/store", &store)
            .replace("/etc/quorumlog/broker.conf", "FILE")
            .replace("FILE", &file);
        let outcome = match Vec::from_iter(command.split_whitespace()).as_slice() {
            ["systemctl", "stop", "quorumlog"] => self.brokers.stop(at).await,
            ["systemctl", "start", "quorumlog"] => self.brokers.start(at),
            ["quorumlog", serve @ ..] if serve.first() == Some(&"serve") => {
                self.brokers.start_with(at, serve)
            }
            _ => return self.shell(&command).await,
        };
        done(outcome);
        Ok(String::new())
    }

    async fn shell(&self, command: &str) -> Result<String, Finished> {
        let directory = Path::new(PROGRAM).parent().expect("a directory").display();
        let path = format!("{directory}:{}", std::env::var("PATH").unwrap_or_default());
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-c", command]).env("PATH", path);
        shell.env("NAMESRV_ADDR", self.name_server.to_string());
        let output = shell.stdin(std::process::Stdio::null()).output().await;
        Finished::from(output.expect("the shell starts")).into_result()
    }

    /// Kills the master, and waits until `slave` has recorded the loss.
    pub async fn lose_master(&mut self, master: usize, slave: usize) {
        self.kill(master);
        until_master_is_lost(&self[slave].store).await;
    }

    /// Stops a broker gracefully, and starts it with `keys` changed in its file.
    pub async fn restart(&mut self, at: usize, keys: &str) {
        done(self[at].configure(keys));
        done(self.brokers.stop(at).await);
        done(self.brokers.start(at));
    }

    /// Waits until all started brokers are in sync, and returns the index of the leader or master.
    pub async fn in_sync(&mut self) -> usize {
        done(self.brokers.wait_in_sync(PATIENCE).await)
    }

    /// Repeats `quorumlog status` until its output contains `text`, and returns the output.
    pub async fn status(&self, text: &str) -> String {
        self.status_where(|output| output.contains(text)).await
    }

    /// Repeats `quorumlog status` until it reports `healthy`, and returns its output.
    pub async fn healthy(&self) -> String {
        self.status_where(|output| output.starts_with("healthy"))
            .await
    }

    async fn status_where(&self, holds: impl Fn(&str) -> bool) -> String {
        let attempt = async || {
            let output = self.shell("quorumlog status").await;
            let output = output.unwrap_or_else(|failed| failed.to_string());
            holds(&output).then(|| output.clone()).ok_or(output)
        };
        let outcome = retry(PATIENCE, POLL_INTERVAL, attempt).await;
        outcome.unwrap_or_else(|output| panic!("unexpected status:\n{output}"))
    }

    /// Waits until the latest process of a broker has logged `text`.
    pub async fn logged(&self, at: usize, text: &str) {
        until(text, async || self[at].log().contains(text)).await;
    }

    pub async fn connect(&self, at: usize) -> Connection {
        let attempt = async || Connection::open(self[at].address, PATIENCE).await;
        until_ok("the broker listens", attempt).await
    }

    /// Waits until more sends have returned `SEND_OK`.
    pub async fn load(&self) {
        self.sends_return(LOAD, SendResult::Ok).await;
    }

    /// Waits until `count` more sends have had the given `result`.
    pub async fn sends_return(&self, count: usize, result: SendResult) {
        let reached = self.application.wait_for(count, result, PATIENCE).await;
        let last = self.application.sends_since(self.started).pop();
        assert!(
            reached,
            "sends do not return {result}; the last was {last:?}"
        );
    }

    /// Returns the completed sends, oldest first.
    pub fn sends(&self) -> Vec<Sent> {
        self.application.sends_since(self.started)
    }

    /// Asserts that the consumers have received every stored message, that no offset was reused,
    /// and that no message is stored without permission. Returns the audit.
    pub async fn audit(&self) -> Audit {
        let audit = self
            .application
            .audit(PATIENCE, PATIENCE)
            .await
            .expect("all messages");
        for (what, keys) in [
            ("missed by a consumer", &audit.missed),
            ("stored at a reused offset", &audit.reused_offsets),
            ("refused but stored", &audit.refused_but_stored),
            ("stored twice", &audit.duplicates),
        ] {
            assert!(keys.is_empty(), "{what}: {keys:?}");
        }
        audit
    }

    /// Asserts that the group is healthy and serves the application, and that nothing was lost.
    pub async fn finish(mut self) {
        let lost = self.lost().await;
        assert!(lost.is_empty(), "lost: {lost:?}");
    }

    /// Like [`Site::finish`], for a procedure that loses messages. The sends that overlap `may` can
    /// be lost, and the acknowledged sends within `must` are lost.
    pub async fn finish_losing(mut self, may: Range<Instant>, must: Range<Instant>) {
        let lost = self.lost().await;
        let is_outside = |sent: &&Sent| sent.done < may.start || sent.begun > may.end;
        let unexpected = Vec::from_iter(lost.iter().filter(is_outside));
        assert!(unexpected.is_empty(), "lost: {unexpected:?}");
        let count = |sends: &[Sent]| {
            let within = |sent: &&Sent| must.contains(&sent.begun) && must.contains(&sent.done);
            sends
                .iter()
                .filter(within)
                .filter(|sent| sent.result == SendResult::Ok)
                .count()
        };
        assert!(
            count(&lost) > 0,
            "the test did not cause the loss that it describes"
        );
        assert_eq!(count(&lost), count(&self.sends()));
    }

    async fn lost(&mut self) -> Vec<Sent> {
        self.in_sync().await;
        self.healthy().await;
        self.load().await;
        self.audit().await.lost
    }
}

/// Returns the keys of controller mode for the first three brokers.
pub fn controller_keys(brokers: &Deployment) -> String {
    let addresses = Vec::from_iter(brokers[..3].iter().map(|broker| broker.peer.to_string()));
    format!(
        "enableControllerMode=true\ncontrollerAddr={}",
        addresses.join(";")
    )
}

impl Deref for Site {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        &self.brokers
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Deployment {
        &mut self.brokers
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        keep_if_failing(&mut self.dir, &self.brokers);
    }
}
