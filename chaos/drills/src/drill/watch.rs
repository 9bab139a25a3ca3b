//! Measures any RocketMQ-compatible cluster without injecting faults. The operator injects them,
//! manually or with hook commands. Each broker group has its own probe and its own section of the
//! report. At the end, all messages are read back and checked.

mod discover;
mod summary;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use self::discover::Found;
use self::summary::Hooked;
use super::created::Resources;
use super::error::DrillError;
use super::external_cluster::commands::run_shell;
use super::judge::Judged;
use super::judge::claims::Claims;
use super::phase::{Meter, Phase, PhaseTarget, Settings, create_topic, unique_name};
use super::report::{Drill, Verdict};
use super::scripts::millis;
use crate::history::Recorder;
use crate::measure::speed::Speed;
use crate::measure::{LABEL, ROLE};
use crate::retry::retry;
use crate::wire::resolve;
use crate::workload::Node;

/// Parameters of [`watch()`].
#[derive(Clone, Debug)]
pub struct Watch {
    /// Name server addresses, as `HOST:PORT;HOST:PORT`.
    pub name_servers: String,
    /// Name of the broker group to watch. `None` watches all groups.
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
    /// One section per broker group. A group that could not be probed is inconclusive.
    pub drills: Vec<Drill>,
    /// The name and the implementation of each probed group.
    pub brokers: Vec<String>,
    /// The nodes of all probed groups.
    pub nodes: Vec<Node>,
}

const SERVICE_WITHIN: Duration = Duration::from_secs(60);
/// Time allowed for one more acknowledgement at the end of the watch period.
const LAST_WRITE_WITHIN: Duration = Duration::from_secs(3);
const ROUTE_EVERY: Duration = Duration::from_millis(250);

/// Probes the cluster for `what.length` or until `stop` completes. `progress` receives status lines
/// for the operator.
///
/// # Errors
///
/// Fails if the name servers do not respond, the topic exists, or no group can be probed. A group
/// cannot be probed if it has no master, the topic or the history cannot be created, or the group
/// acknowledges no write within 60 s.
pub async fn watch(
    what: &Watch,
    stop: impl Future<Output = ()>,
    mut progress: impl FnMut(&str),
) -> Result<Watched, DrillError> {
    let servers = resolve(&what.name_servers)?;
    let groups = discover::find(&servers, what.broker.as_deref()).await?;
    let topic = match &what.topic {
        Some(topic) if discover::has_topic(&servers, topic).await? => {
            return Err(DrillError::TopicExists(topic.clone()));
        }
        Some(topic) => topic.clone(),
        None => unique_name("watch"),
    };
    let begun = std::time::Instant::now();
    let start = async |(number, (broker, found)): (u32, (String, Result<Found, DrillError>))| {
        let meter = Meter::since(begun, false);
        let started = async { Probe::start(what, &servers, found?, &topic, number, meter).await };
        (broker, started.await)
    };
    let (mut probes, mut unprobed) = (Vec::new(), Vec::new());
    for (broker, started) in join_all((1..).zip(groups).map(start)).await {
        match started {
            Ok(probe) => probes.push(probe),
            Err(error) => unprobed.push((broker, error)),
        }
    }
    if probes.is_empty() {
        return Err(unprobed.swap_remove(0).1);
    }
    for Probe { found, .. } in &probes {
        let (broker, count) = (&found.broker, found.nodes.len());
        let master = &found.nodes[found.master].name;
        progress(&format!(
            "broker {broker} with {count} nodes, master {master}"
        ));
    }
    for (broker, error) in &unprobed {
        progress(&format!("broker {broker} is not probed: {error}"));
    }
    let recorders = Vec::from_iter(probes.iter().map(|probe| &*probe.phase.recorder));
    let mut hooked = Vec::new();
    tokio::select! {
        () = run_hooks(what, &recorders, &mut hooked, &mut progress) => {}
        () = stop => {}
    }
    let outages = join_all(probes.iter_mut().map(Probe::stop)).await;
    progress("reading all messages back");
    Ok(judge_all(probes, &unprobed, &hooked, outages.contains(&true)).await)
}

/// Reads all messages back, and builds one section of the report for each group.
async fn judge_all(
    probes: Vec<Probe>,
    unprobed: &[(String, DrillError)],
    hooked: &[Hooked],
    any_outage: bool,
) -> Watched {
    let groups = probes.len() + unprobed.len();
    let name = |broker: &str| match groups {
        1 => "watch".to_owned(),
        _ => format!("watch {broker}"),
    };
    let brokers = probes.iter().map(Probe::describe).collect();
    let nodes = Vec::from_iter(probes.iter().flat_map(|probe| probe.found.nodes.clone()));
    let judge = async |probe: Probe| Drill {
        name: name(&probe.found.broker),
        ..probe.judge(hooked, any_outage).await
    };
    let mut drills = join_all(probes.into_iter().map(judge)).await;
    drills.extend(unprobed.iter().map(|(broker, error)| Drill {
        name: name(broker),
        what: "The group could not be probed.".to_owned(),
        verdict: Verdict::Unjudged,
        reason: Some(error.to_string()),
        ..Drill::default()
    }));
    Watched {
        drills,
        brokers,
        nodes,
    }
}

/// The clients that measure one broker group.
struct Probe {
    found: Found,
    /// Whether the nodes run quorumlog, and are therefore checked against its guarantees.
    quorumlog: bool,
    meter: Meter,
    phase: Phase,
    /// Index of the current master.
    master: watch::Receiver<usize>,
    unprobed_master: Arc<OnceLock<String>>,
    /// End of the measurement on the meter's time axis, once the clients have stopped.
    until: u64,
    _following: JoinSet<()>,
}

impl Probe {
    /// Creates the topic, starts the clients, and waits for the first acknowledgement. `number`
    /// names the history file.
    async fn start(
        what: &Watch,
        servers: &[SocketAddr],
        found: Found,
        topic: &str,
        number: u32,
        meter: Meter,
    ) -> Result<Probe, DrillError> {
        let claims = Claims::of(&found.nodes).await;
        let quorumlog = claims.quorumlog;
        // An application may use a name that the operator chose, so that topic is kept.
        if what.topic.is_none() {
            let resources = Resources::topic(&found.nodes, servers, topic);
            what.settings.created.add(resources).await?;
        }
        create_topic(&found.nodes[found.master..=found.master], topic).await?;
        let (masters, master) = watch::channel(found.master);
        let target = PhaseTarget {
            nodes: found.nodes.clone(),
            name_servers: servers.to_vec(),
            master: (!quorumlog).then(|| master.clone()),
            claims,
            topic: topic.to_owned(),
        };
        let history = format!("watch-{number}");
        let mut phase = Phase::begin(target, &history, &what.settings, &meter).await?;
        let unprobed_master = Arc::new(OnceLock::new());
        let mut following = JoinSet::new();
        following.spawn(follow(
            servers.to_vec(),
            found.clone(),
            masters,
            Arc::clone(&unprobed_master),
            (!quorumlog).then(|| Arc::clone(&phase.recorder)),
        ));
        if !wait_service(&meter, 0, SERVICE_WITHIN).await {
            phase.stop_clients().await;
            return Err(DrillError::NoService(SERVICE_WITHIN));
        }
        Ok(Probe {
            found,
            quorumlog,
            meter,
            phase,
            master,
            unprobed_master,
            until: 0,
            _following: following,
        })
    }

    fn describe(&self) -> String {
        let kind = if self.quorumlog {
            "quorumlog"
        } else {
            "RocketMQ protocol"
        };
        format!("broker {} ({kind})", self.found.broker)
    }

    fn speed(&self) -> Speed {
        self.phase.speed.slowest(self.meter.stalls.speed())
    }

    /// Stops the clients, and returns whether the group had an outage.
    async fn stop(&mut self) -> bool {
        // A gap at the end of the watch period is a permanent outage only if it continues.
        let within = LAST_WRITE_WITHIN.mul_f64(self.speed().slowdown());
        wait_service(&self.meter, self.meter.now(), within.min(SERVICE_WITHIN)).await;
        // The ordinary clients may take seconds to stop, which must not count as an outage.
        self.until = self.meter.now();
        self.phase.stop_clients().await;
        self.meter
            .look(|measured| summary::has_outage(measured, self.until))
    }

    /// Reads all messages back, and builds the group's section of the report.
    async fn judge(self, hooked: &[Hooked], any_outage: bool) -> Drill {
        let (speed, probe_timeout) = (self.speed(), self.phase.probe_timeout);
        let (mut judged, leader) = (Judged::default(), *self.master.borrow());
        let outcome = self
            .phase
            .judge(leader, speed.slowdown(), &mut judged, true)
            .await;
        let judgement = summary::Judgement {
            judged,
            reason: outcome.err().map(|error| error.to_string()),
            unprobed_master: self.unprobed_master.get().cloned(),
            any_outage,
        };
        let report =
            |measured: &_| summary::report(&self.found, measured, hooked, self.until, judgement);
        Drill {
            speed,
            warning: speed.warning(),
            probe_timeout_ms: millis(probe_timeout),
            ..self.meter.look(report)
        }
    }
}

/// Polls the name servers for the current master. `unprobed_master` is set to the first master that
/// is not among the probed nodes. If `record` is given, the roles are written to the history, for
/// brokers that do not report their own role.
async fn follow(
    servers: Vec<SocketAddr>,
    found: Found,
    masters: watch::Sender<usize>,
    unprobed_master: Arc<OnceLock<String>>,
    record: Option<Arc<Recorder>>,
) {
    loop {
        let groups = discover::find(&servers, Some(&found.broker)).await;
        if let Some((_, Ok(now))) = groups.unwrap_or_default().pop() {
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
        any.ok_or(())
    };
    let served = retry(within, Duration::from_millis(20), acknowledged);
    served.await.is_ok()
}

/// Runs the hooks and waits until the watch period ends. If this future is dropped, a running hook
/// keeps running.
async fn run_hooks(
    what: &Watch,
    recorders: &[&Recorder],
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
            start: recorders.first().map_or(0, |recorder| recorder.now()),
            failed: Some(format!(
                "`{hook}` was still running at the end of the watch period"
            )),
            label: label.clone(),
        });
        for recorder in recorders {
            recorder.fault_start("hook", &[(LABEL, &label)]);
        }
        let failed = run_shell(hook, None).await.err();
        for recorder in recorders {
            recorder.fault_end("hook");
        }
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
                downtime_only: true,
                created: Default::default(),
            },
        };
        let recorders = [&Recorder::in_memory(|| 0)];
        let mut hooked = Vec::new();
        let second_started = tokio::sync::Notify::new();
        let mut progress = |line: &str| {
            if line == "hook: sleep 5" {
                second_started.notify_one();
            }
        };
        tokio::select! {
            biased;
            () = second_started.notified() => {}
            () = run_hooks(&what, &recorders, &mut hooked, &mut progress) => panic!("hooks ended"),
        }
        let failed: Vec<bool> = hooked.iter().map(|hook| hook.failed.is_some()).collect();
        assert_eq!(failed, [false, true]);
    }
}
