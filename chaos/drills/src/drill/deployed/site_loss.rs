//! The steps of the `site-loss` drill that concern the remote replica and the old site.
//!
//! The old site returns with its addresses and data. The drill needs no privileges, so it pauses
//! the new site instead of cutting a link. The old site acknowledges messages during that pause,
//! and the end of the pause is the contact between the sites.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rustix::process::Signal;
use serde::Deserialize;
use tempfile::TempDir;
use tokio::time::sleep;

use super::rig::{AFTERWARDS, Rig, failed, stalled};
use crate::cluster::{Broker, ClusterError, Deployment, View};
use crate::drill::scripts::millis;
use crate::wire::{Connection, Message, SendOptions};
use crate::workload::{Application, SendResult, Sent, Stream, body};

/// Time after the contact from which the old site must acknowledge nothing.
pub const FENCED_WITHIN: Duration = Duration::from_secs(5);
/// Time after [`FENCED_WITHIN`] for which the drill keeps sending to the old site.
const WATCHED: Duration = Duration::from_secs(2);
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
const SEND_INTERVAL: Duration = Duration::from_millis(50);
/// Name of the pause in the timeline.
const FAULT: &str = "pause";
/// Time in which a replica records its commit index on disk. A recovery keeps no later entry.
const COMMIT_RECORDED: Duration = Duration::from_secs(2);

/// The output of `quorumlog recover --json`.
#[derive(Deserialize)]
struct Recovered {
    last_entry: u64,
    queues: Vec<KeptQueue>,
}

#[derive(Deserialize)]
struct KeptQueue {
    topic: String,
    queue: i32,
    last_offset: i64,
}

/// Waits until `remote` has applied every entry that `leader` has appended so far, and has
/// recorded these entries as committed.
pub async fn wait_applied(rig: &mut Rig, leader: usize, remote: usize) -> Result<(), ClusterError> {
    let mut goal = None;
    let attempt = async |rig: &mut Rig| {
        let view = |at: usize| View::of(rig.brokers[at].address, Application::TIMEOUT);
        let views = tokio::try_join!(view(leader), view(remote));
        let (leader, remote) = views.map_err(failed("querying the replicas"))?;
        if remote.applied < *goal.get_or_insert(leader.appended) {
            let state = format!("{remote:?}");
            return Err(ClusterError::wrong("the remote replica lags", state));
        }
        Ok(())
    };
    rig.patiently(millis(rig.in_sync_within), attempt).await?;
    sleep(COMMIT_RECORDED).await;
    Ok(())
}

/// The voters that a repetition has lost. Dropping the value deletes their files.
pub struct OldSite {
    brokers: Deployment,
    /// The index of the last entry that the recovery has kept.
    last_kept: u64,
    /// The number of rounds of sends so far.
    rounds: u64,
    dir: TempDir,
}

impl OldSite {
    /// Takes the killed `voters` out of `group`, which gets empty brokers at new addresses.
    pub fn take(group: &mut Deployment, voters: &[usize]) -> Result<OldSite, ClusterError> {
        let dir = TempDir::with_prefix("quorumlog-drill-")?;
        let mut brokers = group.other_site(dir.path())?;
        group.move_to(voters, &mut brokers)?;
        Ok(OldSite {
            brokers,
            last_kept: 0,
            rounds: 0,
            dir,
        })
    }

    /// Recovers `group` from `remote`, and returns the last kept offset that the command reports
    /// for each queue. An empty broker becomes the next remote replica. No broker is started.
    pub async fn fail_over(
        &mut self,
        group: &mut Deployment,
        remote: usize,
    ) -> Result<BTreeMap<i32, i64>, ClusterError> {
        group.stop(remote).await?;
        group.configure_group(Some((remote + 1) % group.len()))?;
        let file = group[remote].file.display().to_string();
        let arguments = [
            "recover",
            "-c",
            &file,
            "--fence",
            "--reason=drill",
            "--yes",
            "--json",
        ];
        let output = group.run(&arguments).await?;
        let recovered: Recovered = serde_json::from_str(&output).map_err(|error| {
            ClusterError::wrong("reading the output of recover", error.to_string())
        })?;
        self.last_kept = recovered.last_entry;
        let queues = recovered.queues.into_iter();
        Ok(queues
            .filter(|kept| kept.topic == Application::TOPIC)
            .map(|kept| (kept.queue, kept.last_offset))
            .collect())
    }

    /// Starts the old site, lets it acknowledge messages, and brings the sites into contact.
    /// Returns the time from the contact to the old site's last acknowledgement, or zero.
    pub async fn bring_back(&mut self, rig: &Rig) -> Result<Duration, ClusterError> {
        let all: Vec<_> = (0..rig.brokers.len()).collect();
        rig.announce(FAULT, &all, |_| {
            "pause the new site, start the old site".to_owned()
        });
        rig.brokers.iter().try_for_each(Broker::pause)?;
        (0..self.brokers.len()).try_for_each(|at| self.brokers.start(at))?;
        self.brokers.wait_in_sync(rig.in_sync_within).await?;
        // Without an acknowledgement before the contact, the later silence would prove nothing.
        let started = Instant::now();
        while self.send_for(&rig.application, AFTERWARDS).await.is_none() {
            if started.elapsed() > rig.in_sync_within {
                return Err(stalled("the old site acknowledged nothing", started));
            }
        }
        let contact = Instant::now();
        for broker in rig.brokers.iter() {
            broker.signal(Signal::CONT)?;
        }
        rig.recorder.fault_end(FAULT);
        let last = self
            .send_for(&rig.application, FENCED_WITHIN + WATCHED)
            .await;
        Ok(last.map_or(Duration::ZERO, |last| last.duration_since(contact)))
    }

    /// Sends to every old node for `period`, and returns the time of the last acknowledgement.
    async fn send_for(&mut self, application: &Application, period: Duration) -> Option<Instant> {
        let begun = Instant::now();
        let mut last = None;
        while begun.elapsed() < period {
            self.rounds += 1;
            let sends = self.brokers.iter().map(|broker| {
                let key = format!("old{}-{}-{}", self.last_kept, broker.name, self.rounds);
                send(application, broker.address, key)
            });
            last = join_all(sends).await.into_iter().flatten().max().or(last);
            sleep(SEND_INTERVAL).await;
        }
        last
    }

    /// Stops the old site, and sends the messages that only its directories have to `group`.
    pub async fn resend(mut self, group: &Deployment) -> Result<(), ClusterError> {
        (0..self.brokers.len()).for_each(|at| self.brokers.kill(at));
        let first = self.last_kept.to_string();
        let file = self.dir.path().join("lost.jsonl");
        for broker in self.brokers.iter() {
            let store = broker.store.display().to_string();
            let dump = ["log", "dump", "--messages", "--from-entry", &first, &store];
            fs_err::write(&file, group.run(&dump).await?)?;
            let records = std::fs::File::open(&file)?;
            group
                .run_with_input(&["send", "--records"], records.into())
                .await?;
        }
        Ok(())
    }
}

/// Sends one message. If it is acknowledged, adds it to the ledger and returns the time.
async fn send(application: &Application, to: SocketAddr, key: String) -> Option<Instant> {
    let begun = Instant::now();
    let message = Message::new(Application::TOPIC, 0, &key, body(&key, 128));
    let broker = Connection::open(to, SEND_TIMEOUT).await.ok()?;
    let outcome = broker.send(&message, &SendOptions::default()).await;
    let mut ledger = application.ledger();
    // A separate stream keeps these sends out of the downtime.
    let mut sent = Sent::new(Stream::Ordered(0), &key, Some(to), begun, Some(outcome));
    if sent.result != SendResult::Ok {
        return None;
    }
    // The audit requires rising offsets, and those of the old site are from an earlier epoch.
    sent.place = None;
    let done = sent.done;
    ledger.sends.push(sent);
    Some(done)
}
