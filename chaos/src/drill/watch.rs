//! Measures any RocketMQ-compatible group without injecting faults. The operator injects them,
//! manually or with hook commands. At the end, all messages are read back and checked.

mod discover;
mod summary;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use self::discover::Found;
use self::summary::Hooked;
use super::claims::Claims;
use super::error::DrillError;
use super::external_cluster::commands::run_shell;
use super::judge::Judged;
use super::phase::{Meter, Phase, PhaseTarget, Settings, create_topic, new_topic};
use super::report::Drill;
use super::scripts::millis;
use crate::history::Recorder;
use crate::measure::{LABEL, ROLE};
use crate::retry::retry;
use crate::wire::resolve;
use crate::workload::Node;

/// Parameters of [`watch()`].
#[derive(Clone, Debug)]
pub struct Watch {
    /// Name server addresses, as `HOST:PORT;HOST:PORT`.
    pub name_servers: String,
    /// Name of the broker to watch. Required if the cluster has several brokers.
    pub broker: Option<String>,
    /// Topic to create, which must not exist yet. `None` generates a name.
    pub topic: Option<String>,
    /// How long to measure the cluster.
    pub length: Duration,
    /// Shell commands that inject faults. They start at even intervals and have no timeout.
    pub hooks: Vec<String>,
    /// Settings of the probe and the output directory.
    pub settings: Settings,
}

/// The result of [`watch()`].
pub struct Watched {
    pub drill: Drill,
    pub broker: String,
    pub nodes: Vec<Node>,
    /// Whether the nodes run quorumlog, and were therefore checked against its guarantees.
    pub quorumlog: bool,
}

const SERVICE_WITHIN: Duration = Duration::from_secs(60);
/// Time allowed for one more acknowledgement at the end of the watch period.
const LAST_WRITE_WITHIN: Duration = Duration::from_secs(3);
const ROUTE_EVERY: Duration = Duration::from_millis(250);

/// Probes a group for `what.length` or until `stop` completes. `progress` receives status lines for
/// the operator.
///
/// # Errors
///
/// Fails if the broker cannot be found, the topic or the history cannot be created, or the group
/// acknowledges no write within 60 s.
pub async fn watch(
    what: &Watch,
    stop: impl Future<Output = ()>,
    mut progress: impl FnMut(&str),
) -> Result<Watched, DrillError> {
    let servers = resolve(&what.name_servers).map_err(DrillError::NameServer)?;
    let found = discover::find(&servers, what.broker.as_deref()).await?;
    let claims = Claims::of(&found.nodes).await;
    let quorumlog = claims.quorumlog;
    progress(&format!(
        "broker {} with {} nodes, master {}",
        found.broker,
        found.nodes.len(),
        found.nodes[found.master].name
    ));
    let topic = match &what.topic {
        Some(topic) if discover::has_topic(&servers, topic).await? => {
            return Err(DrillError::TopicExists(topic.clone()));
        }
        Some(topic) => topic.clone(),
        None => new_topic("watch"),
    };
    create_topic(&found.nodes[found.master..=found.master], &topic).await?;
    let (masters, master) = watch::channel(found.master);
    let target = PhaseTarget {
        nodes: found.nodes.clone(),
        master: (!quorumlog).then(|| master.clone()),
        claims,
        topic,
    };
    let meter = Meter::start(false);
    let mut phase = Phase::begin(target, "watch-1", &what.settings, &meter).await?;
    let recorder = Arc::clone(&phase.recorder);
    let unprobed_master = Arc::new(OnceLock::new());
    let mut tasks = JoinSet::new();
    tasks.spawn(follow(
        servers,
        found.clone(),
        masters,
        Arc::clone(&unprobed_master),
        (!quorumlog).then(|| Arc::clone(&recorder)),
    ));
    let served = wait_service(&meter, 0, SERVICE_WITHIN).await;
    let (calibrated, probe_timeout) = (phase.speed, phase.probe_timeout);
    let speed = || calibrated.slowest(meter.stalls.speed());
    let mut hooked = Vec::new();
    if served {
        tokio::select! {
            () = run_hooks(what, &recorder, &mut hooked, &mut progress) => {}
            () = stop => {}
        }
        // A gap at the end of the watch period is a permanent outage only if it continues.
        let within = LAST_WRITE_WITHIN.mul_f64(speed().slowdown());
        wait_service(&meter, meter.now(), within.min(SERVICE_WITHIN)).await;
    }
    // The ordinary clients may take seconds to stop, which must not count as an outage.
    let until = meter.now();
    phase.stop_clients().await;
    if !served {
        return Err(DrillError::NoService(SERVICE_WITHIN));
    }
    progress("reading all messages back");
    let mut judged = Judged::default();
    let leader = *master.borrow();
    let speed = speed();
    let judgement = phase
        .judge(leader, speed.slowdown(), &mut judged, true)
        .await;
    tasks.shutdown().await;
    let judgement = summary::Judgement {
        judged,
        reason: judgement.err().map(|error| error.to_string()),
        unprobed_master: unprobed_master.get().cloned(),
    };
    let drill = meter.look(|measured| summary::report(&found, measured, &hooked, until, judgement));
    Ok(Watched {
        drill: Drill {
            speed,
            warning: speed.warning(),
            probe_timeout_ms: millis(probe_timeout),
            ..drill
        },
        broker: found.broker,
        nodes: found.nodes,
        quorumlog,
    })
}

/// Polls the name servers for the current master. `unprobed_master` is set to the first master that is not
/// among the probed nodes. If `record` is given, the roles are written to the history, for brokers
/// that do not report their own role.
async fn follow(
    servers: Vec<SocketAddr>,
    found: Found,
    masters: watch::Sender<usize>,
    unprobed_master: Arc<OnceLock<String>>,
    record: Option<Arc<Recorder>>,
) {
    loop {
        if let Ok(now) = discover::find(&servers, Some(&found.broker)).await {
            let master = &now.nodes[now.master].name;
            match found.nodes.iter().position(|node| node.name == *master) {
                Some(at) => {
                    masters.send_if_modified(|master| std::mem::replace(master, at) != at);
                }
                None => drop(unprobed_master.get_or_init(|| master.clone())),
            }
            if let Some(recorder) = &record {
                for node in &found.nodes {
                    let leads = node.name == *master;
                    let role = if leads { "leader" } else { "follower" };
                    recorder.observe(&node.name, [(ROLE.to_owned(), role.to_owned())].into());
                }
            }
        }
        sleep(ROUTE_EVERY).await;
    }
}

/// Waits until the probe has an acknowledgement for a write that began at or after `since`.
async fn wait_service(meter: &Meter, since: u64, within: Duration) -> bool {
    let acknowledged = async || {
        let any = meter.look(|measured| measured.acknowledged_since(since));
        any.then_some(()).ok_or(())
    };
    let served = retry(within, Duration::from_millis(20), acknowledged);
    served.await.is_ok()
}

/// Runs the hooks and waits until the watch period ends. If this future is dropped, a running hook
/// keeps running.
async fn run_hooks(
    what: &Watch,
    recorder: &Recorder,
    hooked: &mut Vec<Hooked>,
    progress: &mut impl FnMut(&str),
) {
    let begun = Instant::now();
    let pause = what.length / (what.hooks.len() as u32 + 1);
    for (number, hook) in (1u32..).zip(&what.hooks) {
        sleep_until(begun + pause * number).await;
        let label = format!("hook: {hook}");
        progress(&label);
        let at = hooked.len();
        hooked.push(Hooked {
            start: recorder.now(),
            failed: Some(format!(
                "`{hook}` was still running at the end of the watch period"
            )),
            label: label.clone(),
        });
        recorder.fault_start("hook", &[(LABEL, &label)]);
        let failed = run_shell(hook, None).await.err();
        recorder.fault_end("hook");
        let failed = failed.map(|error| error.to_string());
        if let Some(why) = &failed {
            progress(why);
        }
        hooked[at].failed = failed;
    }
    sleep_until(begun + what.length).await;
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[tokio::test]
    async fn a_hook_still_running_at_the_end_is_reported_as_failed() {
        let what = Watch {
            name_servers: String::new(),
            broker: None,
            topic: None,
            length: Duration::from_millis(30),
            hooks: vec!["true".to_owned(), "sleep 5".to_owned()],
            settings: Settings {
                repeat: 1,
                rate: 200,
                probe_timeout: Duration::from_millis(50),
                seed: 1,
                out: PathBuf::new(),
                keep_histories: true,
            },
        };
        let recorder = Recorder::in_memory(|| 0);
        let mut hooked = Vec::new();
        let mut progress = |_: &str| ();
        let hooks = run_hooks(&what, &recorder, &mut hooked, &mut progress);
        let ended = tokio::time::timeout(Duration::from_secs(2), hooks).await;
        assert!(ended.is_err());
        let failed: Vec<bool> = hooked.iter().map(|hook| hook.failed.is_some()).collect();
        assert_eq!(failed, [false, true]);
    }
}
