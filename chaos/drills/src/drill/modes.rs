//! The replication mode drill (`quorumlog drill modes`).
//!
//! The drill starts the brokers of one mode and injects each fault in turn while an application
//! sends and consumes. After each recovery it reads the topic back and checks that no acknowledged
//! message is missing (unless the mode allows that), no refused message is stored, no offset is
//! reused, and the consumers have missed nothing.

mod plan;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::TryFutureExt as _;
use rustix::process::Signal;
use tokio::time::sleep;

use self::plan::Fault;
pub use self::plan::{MODES, Mode};
use super::deployed::rig::{Layout, Rig, failed};
use super::expectations::never;
use super::report::Verdict;
use crate::cluster::ClusterError;
use crate::measure::speed::Speed;
use crate::wire::{Connection, Message, SendOptions, Topic, WireError};
use crate::workload::{Audit, SendResult, Sent};

/// The duration of each fault. It exceeds the 2.5 s after which a replica counts as unreachable.
const FAULT_DURATION: Duration = Duration::from_secs(4);
/// The largest factor by which a slow machine extends a fault.
const EXTENSION_MAX: f64 = 4.0;
/// The value of `haMaxGapNotInSync`, in bytes.
const MAX_GAP_BYTES: usize = 8 << 20;
/// The data that a lagging replica misses, in MiB. It exceeds [`MAX_GAP_BYTES`].
const LAG_MIB: usize = 12;
/// The topic for that data.
const BALLAST: &str = "ballast";
const BALLAST_TIMEOUT: Duration = Duration::from_secs(30);
/// A slow replica is paused for the first time, and then runs for the second. Its leader needs
/// four seconds to notice that, so the fault lasts for longer than the others.
const SLOW_CYCLE: [Duration; 2] = [Duration::from_millis(450), Duration::from_millis(50)];
const SLOW_CYCLES: usize = 16;
/// The time after which a leader has forgotten the speed of a dead replica.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(7);

/// The behaviour of one mode under one fault, as text for the report.
#[derive(Default)]
pub struct FaultReport {
    /// The name of the injected fault.
    pub fault: &'static str,
    /// The longest interval in which no message was stored.
    pub outage: String,
    /// The number of sends with each result.
    pub send_results: String,
    /// The result of reading the topic back after the recovery, or the error that prevented it.
    pub data: String,
    /// Whether the mode kept all of its guarantees.
    pub verdict: Verdict,
    /// The machine's speed during the fault.
    pub speed: Speed,
}

/// Runs the drill for one mode with the broker program `server`. Returns one report per fault, up
/// to the first fault that could not be evaluated.
pub async fn run(server: &Path, mode: &Mode) -> Vec<FaultReport> {
    let keys = format!("haMaxGapNotInSync={MAX_GAP_BYTES}\n{}", mode.config);
    let brokers = Rig::start(server, mode.layout, mode.brokers, &keys);
    let mut rig = match brokers.and_then(Rig::with_clients).await {
        Ok(rig) => rig,
        Err(error) => return vec![aborted("none", &error)],
    };
    let mut reports = Vec::new();
    for (fault, name) in mode.faults() {
        let outcome = drill_fault(&mut rig, mode, fault).await;
        let is_aborted = outcome.is_err();
        reports.push(FaultReport {
            fault: name,
            speed: rig.speed(),
            ..outcome.unwrap_or_else(|error| aborted(name, &error))
        });
        if is_aborted {
            break;
        }
    }
    reports
}

fn aborted(fault: &'static str, error: &ClusterError) -> FaultReport {
    FaultReport {
        fault,
        data: error.to_string(),
        verdict: match error {
            ClusterError::Ended { .. } => Verdict::Broken,
            _ => Verdict::Unjudged,
        },
        ..FaultReport::default()
    }
}

async fn drill_fault(
    rig: &mut Rig,
    mode: &Mode,
    fault: Fault,
) -> Result<FaultReport, ClusterError> {
    rig.calibrate().await?;
    let leader = rig.wait_in_sync().await?;
    let followers = Vec::from_iter((0..mode.brokers).filter(|at| *at != leader));
    let (first, start) = (followers[0], Instant::now());
    let slow = match mode.layout {
        Layout::MasterSlave => &followers[..],
        _ => &followers[..1],
    };
    match fault {
        Fault::KillOne => rig.brokers.kill(first),
        Fault::KillTwo => rig.kill(&followers),
        Fault::PauseOne => rig.brokers[first].signal(Signal::STOP)?,
        Fault::FallBehind => fall_behind(rig, leader, first).await?,
        Fault::SlowDown => slow_down(rig, slow).await?,
        Fault::KillLeader => {
            rig.brokers.kill(leader);
            if mode.layout == Layout::MasterSlave {
                rig.promote(first, leader, mode.master_role()).await?;
            }
        }
    }
    if fault != Fault::SlowDown {
        sleep(FAULT_DURATION.mul_f64(rig.speed().slowdown().min(EXTENSION_MAX))).await;
    }
    let sends = rig.application.sends_since(start);
    let outage = outage(&sends, start, Instant::now());
    rig.brokers[first].signal(Signal::CONT)?;
    if fault == Fault::SlowDown {
        // A replica that was removed for slowness returns after 30 s, or after its restart.
        rig.kill(slow);
        sleep(FORGOTTEN_AFTER).await;
    }
    rig.repair().await?;
    let may_lose = mode.may_lose && fault == Fault::KillLeader;
    let (data, verdict) = check_data(&rig.audit().await?, may_lose, rig.speed());
    Ok(FaultReport {
        outage,
        send_results: count_results(&sends),
        data,
        verdict,
        ..FaultReport::default()
    })
}

/// Lets the `replicas` respond, but store each entry late. That needs no privileges.
async fn slow_down(rig: &Rig, replicas: &[usize]) -> Result<(), ClusterError> {
    for _ in 0..SLOW_CYCLES {
        for (signal, time) in [Signal::STOP, Signal::CONT].into_iter().zip(SLOW_CYCLE) {
            replicas
                .iter()
                .try_for_each(|at| rig.brokers[*at].signal(signal))?;
            sleep(time).await;
        }
    }
    Ok(())
}

/// Pauses `replica` while the leader stores [`LAG_MIB`] of messages.
async fn fall_behind(rig: &Rig, leader: usize, replica: usize) -> Result<(), ClusterError> {
    let prepare = async {
        let leader = Connection::open(rig.brokers[leader].address, BALLAST_TIMEOUT).await?;
        leader.create_topic(&Topic::new(BALLAST, 1)).await?;
        Ok::<_, WireError>(leader)
    };
    let leader = prepare.await.map_err(failed("creating a topic"))?;
    rig.brokers[replica].signal(Signal::STOP)?;
    for number in 0..LAG_MIB {
        let message = Message::new(BALLAST, 0, &format!("large {number}"), vec![7; 1 << 20]);
        let message = message.with_property("WAIT", "false");
        // Some modes reject these sends once the replica is out of sync.
        let _outcome = leader.send(&message, &SendOptions::default()).await;
    }
    rig.brokers[replica].signal(Signal::CONT)
}

/// Describes and judges an audit. `may_lose` allows the loss of acknowledged messages.
fn check_data(audit: &Audit, may_lose: bool, speed: Speed) -> (String, Verdict) {
    use Verdict::{Broken, Held};
    let lost = if may_lose { Held } else { Broken };
    let missed = if audit.consumers_finished {
        Broken
    } else {
        never(speed)
    };
    let mut findings = vec![
        (audit.lost.len(), "acknowledged lost", lost),
        (audit.refused_but_stored.len(), "refused but stored", Broken),
        (audit.duplicates.len(), "stored twice", Broken),
        (audit.reused_offsets.len(), "offsets reused", Broken),
        (audit.missed.len(), "missed by a consumer", missed),
    ];
    findings.retain(|(count, ..)| *count > 0);
    if findings.is_empty() {
        return ("nothing lost, no offset reused".to_owned(), Verdict::Held);
    }
    let texts = findings
        .iter()
        .map(|(count, what, _)| format!("{count} {what}"));
    let verdict = Verdict::of(findings.iter().map(|(.., verdict)| *verdict));
    (Vec::from_iter(texts).join(", "), verdict)
}

/// Formats the longest interval between `start` and `end` in which no message was stored.
fn outage(sends: &[Sent], start: Instant, end: Instant) -> String {
    let (mut last, mut longest) = (start, Duration::ZERO);
    for sent in sends.iter().filter(|sent| sent.place.is_some()) {
        longest = longest.max(sent.done.saturating_duration_since(last));
        last = sent.done;
    }
    let ongoing = end.saturating_duration_since(last);
    if ongoing * 10 > (end - start) * 9 {
        "until recovery".to_string()
    } else {
        format!("{:.1} s", longest.max(ongoing).as_secs_f64())
    }
}

fn count_results(sends: &[Sent]) -> String {
    let mut counts: BTreeMap<SendResult, usize> = BTreeMap::new();
    for sent in sends
        .iter()
        .filter(|sent| sent.result != SendResult::NoMaster)
    {
        *counts.entry(sent.result).or_default() += 1;
    }
    let counts = counts.into_iter();
    Vec::from_iter(counts.map(|(result, count)| format!("{count} {result}"))).join(", ")
}
