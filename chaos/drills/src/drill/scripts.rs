//! The steps of one repetition of each drill. Every wait has a timeout. A group that does not
//! recover is reported as a finding, not as an error.
//!
//! The steps wait for the responses that a verdict needs, so a slow machine only makes them longer.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::error::DrillError;
use super::kind::{Kind, Verb};
use super::pauses::still_paused;
use super::state::{DrillState, HEALTHY_WITHIN};
use crate::cluster::View;
use crate::history::QUORUM_LOSS;
use crate::measure::speed::Speed;
use crate::measure::{self, LABEL, Measured, NODES};

/// The interval in which a fault or a repair took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct From {
    /// Time just before the fault or repair was started, in nanoseconds since the history began.
    pub start: u64,
    /// Time, in nanoseconds since the history began, at which the fault or repair had certainly
    /// taken effect. No later request was served in the old state.
    pub effective: u64,
}

impl std::convert::From<u64> for From {
    fn from(at: u64) -> From {
        From {
            start: at,
            effective: at,
        }
    }
}

/// An interval without a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    pub from: From,
    /// Time just before the nodes were restarted, in nanoseconds since the history began.
    pub until: u64,
    /// Name of the surviving node.
    pub survivor: String,
}

/// The record of one repetition. Times are nanoseconds on the history's clock.
#[derive(Clone, Debug, Default)]
pub struct Done {
    /// The affected nodes and their roles.
    pub hit: String,
    /// Start of the first fault, in nanoseconds since the history began.
    pub begun: u64,
    /// Start of the repair, if writes may be unable to resume without it.
    pub needed_repair: Option<u64>,
    pub lost: Option<Lost>,
    /// The interval in which the fault was active and a majority was still available.
    pub damaged: Option<(u64, u64)>,
    /// Time in nanoseconds from the start of the repair until all nodes had caught up.
    pub rejoin: Option<u64>,
    /// End of the repetition, in nanoseconds since the history began.
    pub until: u64,
    /// Whether a shell command injected the fault, in which case its exact time is unknown.
    pub by_command: bool,
    /// The machine's speed during the repetition.
    pub speed: Speed,
    /// The time in milliseconds to which the drill's limit for a write outage applies.
    pub outage_ms: Option<f64>,
    /// The reason why the drill stopped waiting for the group.
    pub problem: Option<String>,
    /// Whether a node exited unexpectedly.
    pub crashed: bool,
}

/// Interval at which the probe's samples are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long the probe keeps measuring after the service has recovered.
const AFTERWARDS: Duration = Duration::from_millis(250);
/// The shortest wait for the group, so that the report can show a recovery that exceeds its limit.
const PATIENCE_MIN_MS: f64 = 30_000.0;
/// Number of refusals for which the drill waits after the loss of the majority.
pub const REFUSALS: u64 = 30;
/// Time in milliseconds allowed for these refusals.
const REFUSALS_WITHIN_MS: f64 = 5_000.0;
/// How long the majority stays lost after these refusals. The survivor first holds writes for
/// `writeHoldTimeout`, so a shorter fault would show mostly unknown outcomes.
const REFUSING: Duration = Duration::from_secs(5);
/// Time in milliseconds allowed for the clients to resume: two route refreshes, and their timeouts.
const CLIENTS_WITHIN_MS: f64 = 70_000.0;
const MS: Duration = Duration::from_millis(1);

/// Runs repetition `number` of a drill, counted from 1.
pub async fn run(state: &mut DrillState, number: u32) -> Result<Done, DrillError> {
    let all: Vec<usize> = (0..state.group.nodes().len()).collect();
    let leader = state.group.leader().await?;
    match state.kind {
        Kind::LeaderKill | Kind::Transfer => replace_leader(state, leader).await,
        Kind::LeaderPause | Kind::LeaderIsolate | Kind::SlowDisk => {
            strike(state, &[leader], "leader", MS * 1500).await
        }
        Kind::SilentMachine => {
            // Any machine may hold the group address, or the connections of a load balancer.
            let node = state
                .last_silent
                .map_or(leader, |last| (last + 1) % all.len());
            state.last_silent = Some(node);
            let who = if node == leader { "leader" } else { "follower" };
            strike(state, &[node], who, MS * 1500).await
        }
        Kind::DiskFull => strike(state, &[leader], "leader", MS * 1000).await,
        Kind::PowerCut => strike(state, &all, "all", Duration::ZERO).await,
        Kind::FollowerLag => {
            let follower = (leader + 1) % all.len();
            strike(state, &[follower], "follower", MS * 2000).await
        }
        Kind::MajorityLoss => majority_loss(state, leader, number.is_multiple_of(2)).await,
        Kind::RollingRestart => {
            let mut done = Done::default();
            for at in all {
                let one = strike(state, &[at], "in turn", Duration::ZERO).await?;
                done.rejoin = done.rejoin.max(one.rejoin);
                done.begun = if at == 0 { one.begun } else { done.begun };
                (done.problem, done.crashed) = (one.problem, one.crashed);
                if done.problem.is_some() {
                    break;
                }
            }
            done.hit = "every node in turn".to_owned();
            Ok(done)
        }
    }
}

/// Kills or stops the leader, and restarts it. Fails if its term has not ended.
async fn replace_leader(state: &mut DrillState, leader: usize) -> Result<Done, DrillError> {
    let node = state.group.nodes()[leader].clone();
    let before = View::of(node.address, MS * 1000).await;
    let done = strike(state, &[leader], "leader", Duration::ZERO).await?;
    // A command that misses the leader can succeed too, and the drill would report no downtime.
    let after = View::of(node.address, MS * 1000).await;
    match (before, after) {
        (Ok(before), Ok(after)) if done.problem.is_none() && before.term == after.term => {
            Err(DrillError::NotReplaced(node.name))
        }
        _ => Ok(done),
    }
}

/// Injects the drill's fault into `nodes` for at least `hold`, and then repairs it. Waits for
/// writes to resume before the repair, or after it if the service cannot recover earlier.
async fn strike(
    state: &mut DrillState,
    nodes: &[usize],
    who: &str,
    hold: Duration,
) -> Result<Done, DrillError> {
    let (kind, begun) = (state.kind, Instant::now());
    let damage = damage(state, kind.damage(), nodes, who).await?;
    let mut done = Done {
        hit: match who {
            "all" => "all nodes".to_owned(),
            _ => format!("{} ({who})", names(state, nodes)),
        },
        begun: damage.start,
        ..Done::default()
    };
    let effective = Instant::now();
    if kind == Kind::SilentMachine {
        // A shell that receives no script succeeds too, and the drill would report no pause.
        let node = &state.group.nodes()[nodes[0]];
        if View::of(node.address, MS * 1000).await.is_ok() {
            return Err(DrillError::NotSilent(node.name.clone()));
        }
    }
    // A rolling restart starts each node again immediately.
    if !kind.ends_service() && kind != Kind::RollingRestart {
        done.problem = wait_acknowledged(state, damage.effective).await;
        sleep(AFTERWARDS).await;
    }
    if kind.outlasts_clients() && done.problem.is_none() {
        done.problem = wait_clients(state, effective).await;
    }
    sleep(hold.saturating_sub(begun.elapsed())).await;
    let back = state.meter.now();
    done.damaged = Some((damage.effective, back));
    repair(state, kind.damage(), nodes, &mut done).await?;
    if kind.ends_service() {
        done.needed_repair = Some(back);
        let waited = wait_acknowledged(state, back).await;
        done.problem = done.problem.or(waited);
    }
    sleep(AFTERWARDS).await;
    Ok(done)
}

/// Kills a minority of followers, then all other nodes but one, and restarts them all.
async fn majority_loss(
    state: &mut DrillState,
    leader: usize,
    kills_leader: bool,
) -> Result<Done, DrillError> {
    let kind = Kind::MajorityLoss;
    let count = state.group.nodes().len();
    let mut others: Vec<usize> = (0..count).filter(|at| *at != leader).collect();
    let (survivor, last_role, roles) = match others.last_mut().filter(|_| kills_leader) {
        Some(spared) => (
            std::mem::replace(spared, leader),
            "leader",
            "with the leader",
        ),
        None => (leader, "follower", "followers"),
    };
    let (first, last) = others.split_at((count - 1) / 2);
    let minority = damage(state, kind.damage(), first, "follower").await?;
    // A majority is still available, so writes must continue.
    sleep(MS * 300).await;
    let interrupted = wait_acknowledged(state, minority.effective).await;
    let majority = damage(state, kind.damage(), last, last_role).await?;
    state.recorder.fault_start(QUORUM_LOSS, &[]);
    sleep(MS * 1200).await;
    let survivor = state.group.nodes()[survivor].name.clone();
    wait_until(state, REFUSALS_WITHIN_MS, |all| {
        let recent = all.writes.iter().rev();
        let recent = recent.take_while(|sample| sample.done >= majority.effective);
        let recent = Vec::from_iter(recent.cloned());
        let counts = measure::counts_from_refusal(&recent, &survivor, majority.effective, u64::MAX);
        counts.is_some_and(|counts| counts.refused_by_contract >= REFUSALS)
    })
    .await;
    sleep(REFUSING).await;
    state.recorder.fault_end(QUORUM_LOSS);
    let back = state.meter.now();
    let mut done = Done {
        hit: format!("{} ({roles})", names(state, &others)),
        begun: minority.start,
        needed_repair: Some(back),
        lost: Some(Lost {
            from: majority,
            until: back,
            survivor,
        }),
        damaged: Some((minority.effective, majority.start)),
        problem: interrupted,
        ..Done::default()
    };
    // This ends the second kill in the history. The repair ends the first.
    state.recorder.fault_end(&kind.damage().key());
    repair(state, kind.damage(), &others, &mut done).await?;
    let waited = wait_acknowledged(state, back).await;
    done.problem = done.problem.or(waited);
    sleep(AFTERWARDS).await;
    Ok(done)
}

fn names(state: &DrillState, nodes: &[usize]) -> String {
    let all = state.group.nodes();
    let names: Vec<&str> = nodes.iter().map(|at| all[*at].name.as_str()).collect();
    names.join(", ")
}

/// Injects a fault and records it in the history.
async fn damage(
    state: &mut DrillState,
    verb: Verb,
    nodes: &[usize],
    who: &str,
) -> Result<From, DrillError> {
    let names = names(state, nodes);
    let words = match verb {
        Verb::CutPower => "power cut",
        Verb::FillDisk => "fill the disk of",
        Verb::StallDisk => "stall the disk of",
        _ => &verb.key(),
    };
    let label = match who {
        "all" => words.to_owned(),
        _ => format!("{words} {names} ({who})"),
    };
    let start = state.meter.now();
    let arguments = [(LABEL, label.as_str()), (NODES, &names)];
    state.recorder.fault_start(&verb.key(), &arguments);
    state.group.act(verb, nodes).await?;
    Ok(From {
        start,
        effective: state.meter.now(),
    })
}

/// Repairs a fault and waits until the group is healthy.
async fn repair(
    state: &mut DrillState,
    damage: Verb,
    nodes: &[usize],
    done: &mut Done,
) -> Result<(), DrillError> {
    let begun = state.meter.now();
    for verb in damage.repaired_by() {
        state.group.act(*verb, nodes).await?;
    }
    state.recorder.fault_end(&damage.key());
    let waiting = Instant::now();
    while let Some(why) = state.group.why_unhealthy().await {
        let ends = state.group.unexpected_ends();
        if !ends.is_empty() || !may_wait(state.speed(), waiting, millis(HEALTHY_WITHIN)) {
            let waited = waiting.elapsed().as_secs();
            done.problem = Some(format!(
                "the group is not healthy after {waited} s: {why}. {ends}"
            ));
            done.crashed = !ends.is_empty();
            return Ok(());
        }
        sleep(MS * 20).await;
    }
    done.rejoin = Some(state.meter.now() - begun);
    Ok(())
}

/// Waits for the acknowledgement of a write that began at or after `since`. Returns a description
/// of the problem if none arrives.
async fn wait_acknowledged(state: &DrillState, since: u64) -> Option<String> {
    let begun = Instant::now();
    let limit_ms = state.kind.recovers_within_ms();
    let resumed = wait_until(state, limit_ms, |all| all.acknowledged_since(since)).await;
    let waited = begun.elapsed().as_secs();
    (!resumed).then(|| format!("no write was acknowledged within {waited} s"))
}

/// Waits until every client that follows routes has completed an operation that began at or after
/// `since`. Returns a description of the problem if a client does not resume.
pub async fn wait_clients(state: &DrillState, since: Instant) -> Option<String> {
    let clients = state.clients.as_ref()?;
    loop {
        let paused = still_paused(&clients.ledger(), None, since)?;
        if !may_wait(state.speed(), since, CLIENTS_WITHIN_MS) {
            let waited = since.elapsed().as_secs();
            return Some(format!(
                "the group accepts writes, but {paused} has not resumed after {waited} s. Check \
                 the group address and the name servers"
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the samples of all clients satisfy `holds`, which normally takes at most `limit_ms`.
/// Returns false after giving up.
async fn wait_until(state: &DrillState, limit_ms: f64, holds: impl Fn(&Measured) -> bool) -> bool {
    let begun = Instant::now();
    while !state.meter.look_at_all(&holds) {
        if !may_wait(state.speed(), begun, limit_ms) {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// Returns whether a wait that started at `begun` continues. It ends only when the machine's speed
/// no longer explains the delay beyond `limit_ms`.
pub fn may_wait(speed: Speed, begun: Instant, limit_ms: f64) -> bool {
    millis(begun.elapsed()) <= speed.allowance_ms(limit_ms).max(PATIENCE_MIN_MS)
}

/// Converts a duration to milliseconds.
pub fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
